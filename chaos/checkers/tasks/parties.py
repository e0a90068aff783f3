"""Property A7: only a node involved in a task can report its result, request its effects, use its lease or move it.

A node is involved once the borrower, or another involved node, has sent it the task. An involved node that is hostile
can forward the task to any other node. In that case, the checker only verifies that a forged result is attributed to
the node that forged it.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.faults.forged_work import FORGED, false_result
from chaos.simulator.host import Running
from chaos.simulator.world import World
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.agent_io import RunTask
from lending.protocol.messages.task_messages import EffectAnswer, TaskOrder
from lending.protocol.migration.messages import MoveAnswer, MoveRequest
from mesh.protocol.effects import Effect, Instruct, Persist, RecordKind, Send
from mesh.protocol.events import InEvent, MessageReceived
from wire import cbor
from wire.frame import code_of, unpack_message
from wire.ids import PeerId
from wire.types import MessageType

_WORDS = (MessageType.TASK, MessageType.MOVE_REQUEST, MessageType.MOVE_ANSWER, MessageType.EFFECT_ANSWER)


class Authorized(Checker):
    """Checks that a node acts on a task only if the node is involved in that task.

    To determine which nodes are involved, the checker records where each task was sent.
    """

    name = "authorized"
    judges = (Send, Instruct)
    words = frozenset(word.value for word in _WORDS)

    def __init__(self) -> None:
        self._parties: dict[str, list[PeerId]] = {}  # by task
        self._reserved = False  # in this step, a node has agreed to a move

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Instruct(order=RunTask(task=task)) if task == FORGED:
                yield "the node ran a task on another borrower's lease"
            case Send(peer=peer, message=message):
                kind, body = unpack_message(message)
                if kind == MessageType.TASK:
                    self._sent(cbor.decode_as(body, TaskOrder), process, peer)
                elif kind == MessageType.MOVE_REQUEST:
                    self._sent(cbor.decode_as(body, MoveRequest).order, process, peer)
                elif kind == MessageType.MOVE_ANSWER:
                    self._reserved = bool(cbor.decode_as(body, MoveAnswer).agent)
                elif (answer := cbor.decode_as(body, EffectAnswer)).granted:
                    yield from self._check(world, task_of(answer.run), peer, "granted an effect of")

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        reserved, self._reserved = self._reserved, False
        if reserved and isinstance(event, MessageReceived) and code_of(event.message) == MessageType.MOVE_REQUEST:
            request = cbor.decode_as(unpack_message(event.message)[1], MoveRequest)
            yield from self._check(world, request.order.task, event.peer, "accepted a move of")

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if record.kind is RecordKind.TASK:
            task = cbor.decode_as(record.body, Task)
            if process.host.peer not in (parties := self._parties.setdefault(task.id, [])):
                # The borrower's own agent may run it, and continue after a takeover.
                parties.append(process.host.peer)
            for host in world.hosts.values():
                if task.value == false_result(host.name):
                    yield from self._check(world, task.id, host.peer, "accepted the result of")
                    if task.at != host.name:
                        yield f"the node attributed a result from {host.name} to {task.at}"

    def _sent(self, order: TaskOrder, process: Running, to: PeerId) -> None:
        self._parties.setdefault(order.task, []).extend((process.host.peer, to))

    def _check(self, world: World, task: str, peer: PeerId, verb: str) -> Iterator[str]:
        parties = self._parties.get(task, [])
        if peer not in parties and not any(host.byzantine for party in parties for host in world.instances(party)):
            yield (
                f"the node {verb} task {task[:8]} on behalf of {world.instances(peer)[0].name}, which never had that"
                " task"
            )
