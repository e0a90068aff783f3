"""Property A9: no acknowledged turn of a conversation is lost, and no checkpoint is replaced by an older one.

A turn is acknowledged once its borrower and the borrower's eligible backups have recorded it as done. A conversation
is not checked if one of its hosts is Byzantine, or if a host's disk was lost or corrupted.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping

import msgspec

from chaos.checkers.base import Checker
from chaos.checkers.tasks.journals import Journals
from chaos.checkers.tasks.lending import honest
from chaos.coding.workloads.output import CODER, EDITS, HISTORY, Lines, host_of
from chaos.simulator.host import Running
from chaos.simulator.world import World
from lending.protocol.borrower.records.task import Task
from lending.protocol.coding.lender.conversations import Conversation
from lending.protocol.coding.lender.unfinished import Turn
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.messages.task_messages import Checkpoint
from mesh.protocol.effects import Persist, RecordKind
from wire import cbor
from wire.ids import PeerId


class Continued(Checker):
    """Checks the checkpoints in each persisted record of a turn."""

    name = "continued"

    def __init__(self) -> None:
        self._journals = Journals()
        self._parties: dict[str, set[PeerId]] = defaultdict(set)  # by conversation

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if not world.scenario.coders:
            return
        match record.kind:
            case RecordKind.CONVERSATION:
                self._parties[cbor.decode_as(record.body, Conversation).id].add(process.host.peer)
            case RecordKind.TURN:
                self._parties[cbor.decode_as(record.body, Turn).conversation.id].add(process.host.peer)
            case RecordKind.TASK if (task := cbor.decode_as(record.body, Task)).type == CODER.type:
                if (journal := self._journals.of(process, task)) is None:
                    return
                parties = self._parties[task.conversation or task.id]
                parties |= {process.host.peer, *(PeerId(attempt.lender) for attempt in task.attempts)}
                if all(honest(host) for peer in parties for host in world.instances(peer)):
                    yield from (f"turn {task.id[:8]} {what}" for what in self._judge(world, task, journal.tasks))
                journal.add(process, task)

    def _judge(self, world: World, task: Task, known: Mapping[str, Task]) -> Iterator[str]:
        before = known.get(task.id)
        turns = (one for one in known.values() if (one.conversation or one.id) == (task.conversation or task.id))
        earlier = [one.id for one in turns if one.state is TaskState.DONE and one.number < task.number]
        saved = _parts(world, task.checkpoint)
        if task.state is TaskState.DONE:
            earlier.append(task.id)
            saved["answer"] = tuple(msgspec.json.decode(task.value or b"[]"))
            saved.setdefault(EDITS, ())
        elif before is not None and _is_older(saved, _parts(world, before.checkpoint)):
            yield "reverted to an older checkpoint"
        if task.attempt == 1 and (before is None or not before.attempt) and task.continues in known:
            last = _parts(world, known[task.continues].checkpoint)
            if _is_older(_parts(world, task.began_with), last):
                yield f"started without the latest checkpoint of turn {task.continues[:8]}"
        for part, lines in saved.items():
            if missing := [turn for turn in earlier if turn not in lines]:
                yield f"is missing the acknowledged turn {missing[0][:8]} in its {part}"
        if private := [line for line in saved.get(HISTORY, ()) if host_of(line) in world.scenario.private]:
            yield f"leaked {host_of(private[0])}'s private history to the borrower"


def _parts(world: World, checkpoint: Checkpoint | None) -> dict[str, Lines]:
    """Return the lines that a checkpoint stores for the agent's edits and history, keyed by directory name."""
    roots = {} if checkpoint is None else {EDITS: checkpoint.changes, HISTORY: checkpoint.state}
    packed = [host.workspaces.packed for host in world.hosts.values()]
    return {part: next((one[root] for one in packed if root in one), ()) for part, root in roots.items() if root}


def _is_older(new: dict[str, Lines], old: dict[str, Lines]) -> bool:
    """Return True if the checkpoint `new` is missing work that the checkpoint `old` contains.

    A lender is allowed to keep the conversation history private. If a checkpoint contains no history, only the edits
    are compared.
    """
    new = {EDITS: (), **new}
    return any(new[part][: len(lines)] != lines for part, lines in old.items() if part in new)
