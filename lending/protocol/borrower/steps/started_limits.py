"""Keeps the tasks that `task.start` has submitted within the limits of their *starter*, which made the call.

While the starter is open, they share its tokens, dollars and number of subtasks, as subtasks do. When it ends, what
is left of each limit is divided among them, and becomes their own limit. Nothing then depends on the starter's
record, which may expire or be removed long before they run.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import takewhile

from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.task_settings import MAX_SUBTASKS
from lending.protocol.borrower.records.views.budget import Reservation
from lending.protocol.costs.spending import NO_USAGE, Allowance, Limits, Usage
from mesh.protocol.outbox import Outbox
from wire.time import Instant


def payers(store: TaskStore, task: Task) -> Iterator[Task]:
    """Yield the open tasks whose limits apply to `task`, nearest first: its ancestors, then its starter's."""
    root = task
    for root in store.ancestors(task):
        yield root
    if root.terms.start is not None:
        yield from filter(None, map(store.active, root.terms.start.payers))


def subtasks_left(task: Task) -> int:
    """Return how many more tasks may be called or started below a task, at all levels."""
    return (MAX_SUBTASKS if task.terms.start is None else task.terms.start.max_subtasks) - task.subtasks


def divide_limits(store: TaskStore, starter: Task, now: Instant, out: Outbox) -> None:
    """Divide the remaining limits of a task that is about to end among the started tasks that outlive it.

    This only lowers their limits, so it is harmless if a crash then loses the starter's end.
    """
    active = store.all_active()
    if not (heirs := [task for task in active if task.terms.start and _is_heir(store, task, starter)]):
        return
    reserved = _reserved_by_tree(store, active)

    def unreserved(task: Task) -> Limits:
        return Allowance(task.budget.tokens_left, task.budget.micro_usd_left).after(reserved[task.id])

    total, wanted = unreserved(starter), list(map(unreserved, heirs))
    tokens = _excess(total.tokens, [one.tokens or 0 for one in wanted])
    micro_usd = _excess(total.micro_usd, [one.micro_usd or 0 for one in wanted])
    subtasks = _excess(subtasks_left(starter), [subtasks_left(heir) if heir.subtask_depth else 0 for heir in heirs])
    for heir, *excess in zip(heirs, tokens, micro_usd, subtasks, strict=True):
        if any(excess):
            _lower_limits(heir, *excess)
            store.save(heir, now)
    store.commit(now, out)
    if starter.conversation_limit or starter.in_plan:  # later turns and steps must not spend it again
        starter.reserved += (Reservation(heirs[0].id, 0, sum(heir.budget.micro_usd_left or 0 for heir in heirs)),)


def _is_heir(store: TaskStore, task: Task, starter: Task) -> bool:
    """Return True if `starter` pays for a started task, and no other started task lies between them."""
    assert task.terms.start is not None, "only a started task outlives its payers"
    if starter.id not in task.terms.start.payers:
        return False
    return not any(one.terms.start for one in takewhile(lambda one: one is not starter, payers(store, task)))


def _reserved_by_tree(store: TaskStore, active: Sequence[Task]) -> defaultdict[str, Usage]:
    """Return, by task ID, the budget that is reserved for the runs of a task and of those that it pays for."""
    totals = defaultdict[str, Usage](lambda: NO_USAGE)
    for task in active:
        for part in task.reserved:
            for payer in (task, *payers(store, task)):
                totals[payer.id] += Usage(part.tokens, micro_usd=part.micro_usd)
    return totals


def _excess(total: int | None, wanted: Sequence[int]) -> list[int]:
    """Return by how much each amount exceeds its share of `total`, which is None if there is no limit.

    The shares are equal, except that what a smaller amount does not need goes to the larger ones.
    """
    excess = [0] * len(wanted)
    if total is not None:
        for done, index in enumerate(sorted(range(len(wanted)), key=wanted.__getitem__)):
            share = min(wanted[index], total // (len(wanted) - done))
            excess[index], total = wanted[index] - share, total - share
    return excess


def _lower_limits(task: Task, tokens: int, micro_usd: int, subtasks: int) -> None:
    """Subtract the amounts from a started task's limits. It can still run if it uses no model."""
    assert task.terms.start is not None, "only a started task has its own limit on subtasks"
    if tokens:
        task.max_tokens = max(1, (task.max_tokens or 0) - tokens)
    if micro_usd:
        task.max_micro_usd = max(1, task.budget.micro_usd_spent + (task.budget.micro_usd_left or 0) - micro_usd)
    start = replace(task.terms.start, max_subtasks=task.terms.start.max_subtasks - subtasks)
    task.terms = replace(task.terms, start=start)
