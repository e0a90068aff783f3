"""Reconstructs each task's attempts from the nodes' trace records, and finds the faults that affected each attempt.

The borrower's records show when each attempt was started and abandoned. The lender's records show how long the agent
really ran, and which checkpoints and once-only actions it produced. No scenario is needed, so this also works for
tasks that an application submitted through its own client. This module is pure, and all times are in microseconds.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from chaos.timeline.events import NodeEvent
from mesh.protocol.trace import TraceKind

KINDS = frozenset((TraceKind.TASK, TraceKind.LEASE, TraceKind.CHECKPOINT, TraceKind.EFFECT))
# The outcomes of an attempt, in addition to the states of a task.
LOST, MOVED, SUPERSEDED = "LOST", "MOVED", "SUPERSEDED"


class Outage(NamedTuple):
    """A fault and its duration.

    A network fault affects the links between `hosts` and `peers`. Any other fault has no `peers`, and affects the
    processes on `hosts`. `is_down` means that those processes, and their agents, have exited.
    """

    begin: int
    end: int
    text: str
    hosts: Sequence[str]
    peers: Sequence[str] = ()
    is_down: bool = False

    def affects(self, borrower: str, lender: str) -> bool:
        """Return True if the fault affects either node, or the link between the two."""
        if not self.peers:
            return borrower in self.hosts or lender in self.hosts
        ends = ((borrower, lender), (lender, borrower))
        return borrower != lender and any(one in self.hosts and other in self.peers for one, other in ends)


@dataclass(slots=True)
class Attempt:
    """One attempt at a task on one lender. An attempt that migrates continues as a new `Attempt`."""

    number: int
    lender: str
    record: int
    queued: int  # when the task began to wait for this attempt
    began: int
    ended: int | None = None  # according to the borrower
    stopped: int | None = None  # when the agent stopped working on the task, according to the lender
    finished: bool = False  # the agent returned a result to its lender
    lender_traced: bool = False
    outcome: str = "RUNNING"
    why: str = ""
    steps: list[NodeEvent] = field(default_factory=list)  # its checkpoints and once-only actions
    faults: list[Outage] = field(default_factory=list)


@dataclass(slots=True)
class TaskHistory:
    """A task and its attempts. `queued` is the last time at which the task entered the borrower's queue."""

    id: str
    borrower: str
    queued: int
    type: str = ""
    state: str = "QUEUED"
    attempts: list[Attempt] = field(default_factory=list)

    def is_retried_after(self, fault: Outage) -> bool:
        """Return True if `fault` disturbed an attempt, and the borrower then abandoned that attempt and retried."""
        return any(fault in attempt.faults and attempt.outcome == LOST for attempt in self.attempts[:-1])

    def is_disturbed_by(self, fault: Outage) -> bool:
        return any(fault in attempt.faults for attempt in self.attempts)


def task_histories(events: Iterable[NodeEvent], outages: Sequence[Outage], end: int) -> list[TaskHistory]:
    """Return the history of each task that appears in `events`. The events must be sorted by time.

    Each attempt in a history lists the faults that disturbed it. A fault is listed if it was active while the attempt
    was running or waiting to start. The fault must also have affected the borrower, the lender, or the link between
    them.
    """
    events = list(events)
    tasks: dict[str, TaskHistory] = {}
    for event in events:
        if event.kind == TraceKind.TASK and (id_ := event.fields.get("id")):
            _apply(tasks.setdefault(id_, TaskHistory(id_, event.host, event.at)), event)
    busy: dict[tuple[str, str], Attempt] = {}  # by lender and lease
    for event in events:
        if event.kind == TraceKind.LEASE and "borrower" in event.fields:  # only lenders record this field
            lease = event.host, event.fields.get("id", "")
            if (previous := busy.pop(lease, None)) is not None:
                previous.stopped, previous.finished = event.at, event.fields.get("why") == "done"
            if event.fields.get("state") == "BUSY" and (attempt := _attempt_of(tasks, event)):
                busy[lease], attempt.lender_traced = attempt, True
        elif event.kind in (TraceKind.CHECKPOINT, TraceKind.EFFECT) and (attempt := _attempt_of(tasks, event)):
            is_repeated = bool(attempt.steps) and attempt.steps[-1].fields == event.fields  # a waiting agent polls
            if not is_repeated:
                attempt.steps.append(event)
    for task in tasks.values():
        for attempt in task.attempts:
            _add_faults(task, attempt, outages, end)
        if task.state == "DONE" and any(attempt.finished for attempt in task.attempts[:-1]):
            last = task.attempts[-1]
            if last.lender_traced and not last.finished:
                last.outcome, last.why = SUPERSEDED, "an earlier attempt's result arrived"
    return list(tasks.values())


def _apply(task: TaskHistory, event: NodeEvent) -> None:
    """Update a task's history with one of its borrower's state transitions."""
    fields, last = event.fields, task.attempts[-1] if task.attempts else None
    was, task.state = task.state, fields.get("state", "")
    task.type = fields.get("type", task.type)
    lender, why = fields.get("swarm", ""), fields.get("why", "")
    if task.state != "RUNNING":
        task.queued = event.at
        if last is not None and was == "RUNNING":
            last.ended, last.why = event.at, why
            last.outcome = LOST if task.state == "QUEUED" else task.state
    elif "attempt" in fields or last is None:
        number = int(fields["attempt"]) if fields.get("attempt", "").isdecimal() else 1
        if last is not None and last.number == number:  # the lender returned that attempt without starting it
            task.attempts.pop()
        task.attempts.append(Attempt(number, lender, event.record, task.queued, event.at))
    elif lender == last.lender:  # the lender reconnected before another attempt started
        last.ended, last.outcome, last.why = None, "RUNNING", ""
    else:
        last.ended, last.outcome, last.why = event.at, MOVED, f"to {lender}"
        task.attempts.append(Attempt(last.number, lender, event.record, event.at, event.at))


def _attempt_of(tasks: dict[str, TaskHistory], event: NodeEvent) -> Attempt | None:
    """Return the attempt that a lease, checkpoint or effect trace record refers to, or None if there is none.

    A lease record contains only the task ID. The other records contain a run ID, in the format `TASK.ATTEMPT-RANDOM`.
    """
    id_, _, number = event.fields.get("run", event.fields.get("task", "")).partition("-")[0].partition(".")
    attempts = tasks[id_].attempts if id_ in tasks else []
    matching = [one for one in attempts if str(one.number) == number or (not number and one.lender == event.host)]
    matching = [one for one in matching if one.lender == event.host] or matching
    return next((one for one in reversed(matching) if one.began <= event.at), matching[0] if matching else None)


def _add_faults(task: TaskHistory, attempt: Attempt, outages: Sequence[Outage], end: int) -> None:
    """Add to `attempt` the faults that disturbed it.

    If one of those faults ended the lender's process, also record that the agent stopped at the time of that fault.
    """
    ended = end if attempt.ended is None else attempt.ended
    for outage in outages:
        if outage.begin <= ended and attempt.queued < outage.end and outage.affects(task.borrower, attempt.lender):
            attempt.faults.append(outage)
        if outage.is_down and attempt.lender in outage.hosts and outage.begin >= attempt.began:
            attempt.stopped = outage.begin if attempt.stopped is None else min(attempt.stopped, outage.begin)
    if attempt.stopped is None and attempt.lender_traced:
        attempt.stopped = end
