"""A hosted session keeps the state of its successful turns until its caller removes it, and no longer.

Each turn appends its task's ID to the state. An owner that has lost records is exempt, but its callers are not.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.checkers.workers.hosted_records import has_kept_records, is_honest
from chaos.simulator.host import Running
from chaos.simulator.world import World
from chaos.workloads.refunds import Removal, Turn
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.effects import Persist, RecordKind
from mesh.protocol.events import InEvent
from wire import cbor


class ErasedOnRemoval(Checker):
    """Compares the state that each turn reads with the turns that have succeeded, and with the users' removals."""

    name = "hosted-sessions"

    def __init__(self) -> None:
        self._checked = 0  # the number of turns
        self._turns: dict[str, Turn] = {}  # by task, until it has succeeded
        self._states: dict[tuple[str, str, str], list[str]] = {}  # by owner, caller and session
        self._succeeded: dict[str, int] = {}  # the time, by task
        self._used: set[tuple[str, Removal]] = set()  # the removals that an owner can no longer apply

    def persisted(self, world: World, process: Running, record: Persist) -> None:
        if record.kind is RecordKind.TASK and self._turns:
            task = cbor.decode_as(record.body, Task)
            if task.state is TaskState.DONE and (turn := self._turns.pop(task.id, None)):
                self._states[turn.owner, turn.ticket.caller, turn.session] = [*turn.state, task.id]
                self._succeeded[task.id] = world.now

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        for turn in world.refunds.turns[self._checked :]:
            self._turns[turn.task] = turn
            if has_kept_records(world, turn.owner) and is_honest(world, turn.ticket.caller):
                yield from (f"{turn.ticket} in {turn.session} {problem}" for problem in self._judge(world, turn))
        self._checked = len(world.refunds.turns)

    def _judge(self, world: World, turn: Turn) -> Iterator[str]:
        caller, key = turn.ticket.caller, (turn.owner, turn.ticket.caller, turn.session)
        removals = world.refunds.removals.get((caller, turn.session), [])
        unused = [one for one in removals if (turn.owner, one) not in self._used]
        expected, self._states[key] = self._states.get(key, []), turn.state
        if turn.state[: len(expected)] != expected:
            if turn.state or not unused:
                yield f"lacks the state of task {expected[-1][:8]} at {turn.owner}, although nobody has removed it"
            self._used.update((turn.owner, one) for one in unused[:1])
        submitted = world.refunds.story(turn.ticket).submitted
        for removal in (one for one in removals if one.confirmed is not None and one.confirmed <= submitted):
            self._used.add((turn.owner, removal))
            old = [id_ for id_ in turn.state if self._succeeded.get(id_, removal.asked) < removal.asked]
            if old and has_kept_records(world, caller):
                yield f"has the state of task {old[0][:8]}, which was removed"
