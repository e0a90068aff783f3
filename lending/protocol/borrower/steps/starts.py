"""Defines what a task that `task.start` has submitted inherits from its *starter*, the task that made the call.

The task is derived from its starter like a subtask, but has no parent. It is therefore not cancelled with its
starter, its questions and failures are its own, and it is listed, retried and removed like a submitted task.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.task_settings import Start
from lending.protocol.borrower.steps.started_limits import payers


def detach(store: TaskStore, task: Task, starter: Task, me: bytes) -> None:
    """Turn a new subtask into a started task."""
    chain = [starter, *store.ancestors(starter)]
    start = Start(
        by=starter.id,
        payers=tuple(one.id for one in payers(store, task)),
        lenders=tuple(lenders_above(chain)),
        may_use_open_agents=may_use_open_agents(chain[-1], me),
    )
    task.parent, task.terms = "", replace(task.terms, start=start)


def start_of_cleanup(store: TaskStore, subtask: Task, me: bytes) -> Start:
    """Return what a subtask's cleanup, which has no parent, keeps from the tasks above it. Raises StoreError."""
    chain = [subtask]
    while chain[-1].parent and (parent := store.get(chain[-1].parent)) is not None:
        chain.append(parent)
    is_allowed = not chain[-1].parent and may_use_open_agents(chain[-1], me)
    return Start(by="", payers=(), lenders=tuple(lenders_above(chain)), may_use_open_agents=is_allowed)


def lenders_above(chain: Sequence[Task]) -> list[str]:
    """Return the lenders that can influence a new subtask. `chain` is its parent and the parent's ancestors."""
    earlier = start.lenders if (start := chain[-1].terms.start) else ()
    return list(dict.fromkeys((*(task.lender for task in chain if task.lender), *earlier)))


def may_use_open_agents(root: Task, me: bytes) -> bool:
    """Return True if the user has named this swarm with `--to`. A started task's swarms are an agent's choice."""
    if root.terms.start is not None:
        return root.terms.start.may_use_open_agents
    return me in root.swarms and not root.terms.is_hosted


def copy_schedule(task: Task, earlier: Task) -> None:
    """Give a task that reruns or cleans up `earlier` the same starter. A rerun also keeps a future start time."""
    starts_ms = earlier.terms.starts_ms if earlier.terms.starts_ms > task.submitted_ms and not task.cleans_up else 0
    if starts_ms or earlier.terms.start:
        task.terms = replace(task.terms, starts_ms=starts_ms, start=earlier.terms.start)
