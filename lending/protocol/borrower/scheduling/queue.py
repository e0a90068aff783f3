"""The tasks that are waiting for an agent, grouped by the kind of agent that they need.

The scheduler examines groups rather than individual tasks, so its cost does not grow with the number of tasks that
have the same requirements.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from dataclasses import dataclass, field
from operator import attrgetter

from lending.protocol.borrower.leases.offers import Requirements
from lending.protocol.borrower.records.attempt import is_resumed, last_schema
from lending.protocol.borrower.records.task import Task
from zenmesh.codes import Code

_NUMBER = attrgetter("number")


@dataclass(slots=True)
class Group:
    """Queued tasks with the same priority and requirements, oldest first."""

    want: Requirements
    tasks: list[Task] = field(default_factory=list)
    reason: str = ""  # why they wait
    revision: int = 0  # counts the changes of `reason`, and adds to the revision of each task
    absent: int = 0  # how long all lenders that can continue these tasks have been unreachable


class Queue:
    """The tasks that could start now. Tasks that are backing off are excluded."""

    def __init__(self) -> None:
        self._groups: dict[Requirements, Group] = {}
        self._group_of: dict[str, Group] = {}
        self.since_ms: dict[str, int] = {}  # when each task began to wait, by the wall clock
        self._turns: dict[bytes, int] = {}  # when each caller of a hosted agent was last served; b"" is this node

    def __len__(self) -> int:
        return len(self._group_of)

    def put(self, task: Task, want: Requirements, since_ms: int = 0) -> None:
        """Add a task that has been waiting since `since_ms`, or move it to another group."""
        since_ms = self.since_ms.get(task.id, since_ms)
        self.discard(task)
        self.since_ms[task.id] = since_ms
        group = self._group_of[task.id] = self._groups.setdefault(want, Group(want))
        insort(group.tasks, task, key=_NUMBER)

    def discard(self, task: Task) -> None:
        group = self._group_of.pop(task.id, None)
        if group is None:
            return
        del self.since_ms[task.id]
        task.revision += group.revision
        del group.tasks[bisect_left(group.tasks, task.number, key=_NUMBER)]
        if not group.tasks:
            del self._groups[group.want]

    def group_of(self, task: Task) -> Group | None:
        return self._group_of.get(task.id)

    def groups(self) -> list[Group]:
        """Return all task groups, sorted so that the group with the most urgent task comes first.

        The callers of hosted agents take turns with each other and with this node, whatever their priorities.
        """
        return sorted(self._groups.values(), key=lambda group: (self._turns.get(group.want.caller, 0), _rank(group)))

    def note_turn(self, task: Task) -> None:
        """Record that a task has received an agent."""
        self._turns[task.terms.caller] = max(self._turns.values(), default=0) + 1


def _rank(group: Group) -> tuple[int, bool, int]:
    """Return a group's sort key, based on its oldest task.

    A task that crashed its agent sorts last among tasks of the same priority, because it may crash the next agent
    too.
    """
    task = group.tasks[0]
    urgency, number = task.rank
    return urgency, bool(group.want.failed and task.lost), number


def needs_enforced_limit(task: Task) -> bool:
    """Return True if a task may run only where its spending limit is enforced.

    A hosted agent's work spends the money of its owner, so a limit that only another team has set is exempt. A task
    with the warning `limit_unenforced` was accepted by 0.11.
    """
    if task.terms.caller and not task.terms.has_owners_limit:
        return False
    if task.budget.tokens_left is None and task.budget.micro_usd_left is None:
        return False
    return all(warning.code != Code.LIMIT_UNENFORCED for warning in task.own_warnings)


def requirements_of(task: Task, *, picky: bool = False) -> Requirements:
    """Return a task's requirements for an agent.

    If `picky` is true, the requirements exclude every lender at which the task has already failed.
    """
    schema = bytes.fromhex(task.terms.schema)
    mismatches = () if schema else tuple(sorted({one.schema for one in task.attempts if one.was_mismatch}))
    return Requirements(
        name="",
        type=task.type,
        budget_milli=task.budget_milli,
        lease=task.lease,
        avoid=task.lender,
        swarms=task.swarms,
        despite_block=task.despite_block,
        while_trusted=task.terms.while_trusted,
        hosted=None if task.may_be_hosted else False,
        has_files=task.may_be_hosted and task.own_files is not None,
        caller=task.terms.caller,
        is_limited=needs_enforced_limit(task),
        is_resumed=is_resumed(task.attempts, is_cleanup=bool(task.cleans_up)),
        failed=tuple(sorted({one.lender for one in task.attempts if one.unfit or (one.failed and picky)})),
        choices=task.choices,
        image=task.project.image if task.project else "",
        schema=schema,
        mismatches=mismatches,
        revision=task.code_revision or 1,
        is_suspect=task.is_suspect,
        began=last_schema(task.attempts) if mismatches else b"",
        prefers=task.prefers if picky and not task.attempts else "",
        priority=task.priority,
        conversation=task.conversation if task.keeper else "",
        pinned_lender=task.keeper,
        coding_agent="" if task.keeper or task.checkpoint is None else task.checkpoint.coding_agent,
        works_on=task.works_on or (False if task.brings_files else None),
    )
