"""Summarizes a simulated or live run from the nodes' trace records. This module is pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from chaos.scenarios.actions import AnyAction, Move, Propose
from chaos.scenarios.scenario import Scenario
from mesh.protocol.trace import TraceKind

TOO_LATE = "the action is scheduled at or after the end of the fault period (faults_s)"
NO_AGENT = "no agent accepted the task"
NO_LINK = "the action does not specify two different hosts"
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
    _missed: list[tuple[AnyAction, str]] = field(default_factory=list)
    _started: list[tuple[AnyAction, str]] = field(default_factory=list)  # with the ID of what each action started
    _originals: dict[int, tuple[AnyAction, AnyAction]] = field(default_factory=dict)  # by the aimed copy's identity
    causes: dict[int, AnyAction] = field(default_factory=dict)  # in a live run: the action behind the Nth fault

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
        """Record that an action has taken effect, even if it was recorded as skipped earlier."""
        self._skipped.pop(id(action), None)

    def aimed(self, action: AnyAction, copy: AnyAction) -> None:
        """Record that `copy` was derived from `action` by replacing roles, such as "leader", with host names.

        Any problem with the copy is then reported against the original action.
        """
        self._originals[id(copy)] = action, copy  # keeping the copy prevents its identity from being reused

    def miss(self, action: AnyAction, why: str) -> None:
        """Record that an action was performed, but did not achieve its purpose."""
        self._missed.append((action, why))

    def started(self, action: AnyAction, id_: str) -> None:
        """Record the ID of the task, move or proposal that an action started, so that its outcome can be checked."""
        self._started.append((action, id_))

    def untested(self, scenario: Scenario, written: Sequence[AnyAction] | None) -> list[str]:
        """Return a message for each action in `written` that had no effect or did not achieve its purpose.

        The messages are in chronological order. `written` contains the actions that the user wrote. For a generated
        scenario, `written` is None and the result is empty.
        """
        if written is None:
            return []
        if not (scenario.actions or scenario.writes_per_minute or scenario.tasks_per_minute or scenario.expect):
            return ["the scenario has no actions and no load"]
        unfinished = [(action, why) for action, id_ in self._started if (why := self._shortfall(action, id_))]
        problems = [
            *((action, f"had no effect: {why}") for action, why in self._skipped.values()),
            *((action, f"did not achieve its purpose: {why}") for action, why in (*self._missed, *unfinished)),
        ]
        identities = set(map(id, written))
        reasons: dict[int, tuple[int, str]] = {}
        for performed, problem in problems:
            action = self._original(performed)
            if id(action) in identities:
                text = f"{action.__struct_config__.tag} at {action.at_ms} ms {problem}"
                reasons.setdefault(id(action), (action.at_ms, text))
        return [text for _, text in sorted(reasons.values())]

    def _original(self, performed: AnyAction) -> AnyAction:
        return self._originals.get(id(performed), (performed,))[0]

    def _shortfall(self, action: AnyAction, id_: str) -> str:
        """Return why the task, move or proposal with this ID did not achieve its purpose, or "" if it did."""
        if isinstance(action, Move):
            problems = {"DONE": "", "ABORTED": "the move was aborted"}
            return problems.get(self._moves.get(id_, ""), "the move did not finish")
        if isinstance(action, Propose):
            problems = {"APPROVED": "", "REJECTED": "", "EXPIRED": "the proposal expired"}
            return problems.get(self._decisions.get(id_, ""), "the proposal was not decided")
        return NO_AGENT if self.never_ran(id_) else ""

    def never_ran(self, task: str) -> bool:
        """Return True if the task with this ID was never assigned an agent and was not cancelled."""
        return self._tasks.get(task) in (_Task(state="QUEUED"), _Task(state="FAILED"))

    def as_json(self, written: Sequence[AnyAction] | None = None) -> dict[str, Any]:
        """Return the summary as a JSON object. `written` contains the actions that the user wrote, if any."""
        identities = set(map(id, written or ()))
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
                {
                    "do": action.__struct_config__.tag,
                    "at_ms": action.at_ms,
                    "why": why,
                    "generated": id(self._original(action)) not in identities,
                }
                for action, why in sorted(self._skipped.values(), key=lambda skipped: skipped[0].at_ms)
            ],
        }
