"""Summarizes a simulated or live run from the nodes' trace records. This module is pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from chaos.scenarios.actions import AnyAction
from mesh.protocol.trace import TraceKind

TOO_LATE = "it is scheduled at or after the end of faults_s"
NO_AGENT = "no agent accepted the task"
NO_LINK = "it does not specify two different hosts"
_OUTCOMES = ("APPROVED", "REJECTED", "EXPIRED")


@dataclass(slots=True)
class _Task:
    state: str = "QUEUED"
    attempts: int = 0
    lent: bool = False


@dataclass(slots=True)
class Summary:
    """The tasks, moves, decisions and leaders of a run, and the actions that had no effect."""

    _tasks: dict[str, _Task] = field(default_factory=dict)
    _moves: dict[str, str] = field(default_factory=dict)  # the last state of each
    _decisions: dict[str, str] = field(default_factory=dict)  # the outcome of each proposal
    _leaders: list[tuple[int, str]] = field(default_factory=list)
    _skipped: dict[int, tuple[AnyAction, str]] = field(default_factory=dict)  # by identity: actions may be equal

    def note(self, swarm: str, kind: str, fields: Mapping[str, Any]) -> None:
        """Add a trace record from one of the nodes of `swarm`. Duplicate records are counted only once."""
        if kind == TraceKind.TASK:
            task = self._tasks.setdefault(fields["id"], _Task())
            task.state = fields["state"]
            task.attempts = max(task.attempts, fields.get("attempt", 0))
            task.lent |= fields.get("swarm", swarm) != swarm
        elif kind == TraceKind.MOVE and fields["state"] in ("REQUEST", "DONE", "ABORTED"):
            self._moves[fields["id"]] = fields["state"]
        elif kind == TraceKind.PROPOSAL and fields["step"] in _OUTCOMES:
            self._decisions[fields["proposal"]] = fields["step"]

    def leads(self, at_ms: int, leader: str | None) -> None:
        """Record the current leader. None means that the nodes do not agree."""
        if leader is not None and not (self._leaders and self._leaders[-1][1] == leader):
            self._leaders.append((at_ms, leader))

    def skip(self, action: AnyAction, why: str) -> None:
        """Record that an action has had no effect so far, and why."""
        self._skipped[id(action)] = action, why

    def did(self, action: AnyAction) -> None:
        """Record that an action has taken effect, undoing any earlier `skip`."""
        self._skipped.pop(id(action), None)

    def never_ran(self, task: str) -> bool:
        """Return True if the task with this ID was never assigned an agent and was not cancelled."""
        return self._tasks.get(task) in (_Task(state="QUEUED"), _Task(state="FAILED"))

    def as_json(self) -> dict[str, Any]:
        tasks = self._tasks.values()
        states = Counter(task.state for task in tasks)
        moves, decisions = Counter(self._moves.values()), Counter(self._decisions.values())
        return {
            "tasks": {
                "submitted": len(tasks),
                "done": states["DONE"],
                "failed": states["FAILED"],
                "cancelled": states["CANCELLED"],
                "unfinished": states["QUEUED"] + states["RUNNING"],
                "lent": sum(task.lent for task in tasks),
                "retried": sum(task.attempts > 1 for task in tasks),
            },
            "moves": {"done": moves["DONE"], "aborted": moves["ABORTED"], "unfinished": moves["REQUEST"]},
            "decisions": {outcome.lower(): decisions[outcome] for outcome in _OUTCOMES},
            "leaders": [{"at_ms": at_ms, "swarm": swarm} for at_ms, swarm in self._leaders],
            "did_nothing": [
                {"do": action.__struct_config__.tag, "at_ms": action.at_ms, "why": why}
                for action, why in sorted(self._skipped.values(), key=lambda skipped: skipped[0].at_ms)
            ],
        }
