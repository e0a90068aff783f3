"""Property A13: backups receive their queen's tasks, a new queen keeps them, and the old one assigns no more work.

A takeover loses nothing that a queen has acknowledged, to a user or to a lender. `Survives` checks tasks, their
outcomes and their messages. Steps, answers, sessions, actions, memory and published messages have their own checkers.

A swarm is exempt if one of its hosts is Byzantine, or has a lost or corrupted disk.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker, PerProcess, current_queen
from chaos.checkers.replication.convergence import forked
from chaos.checkers.tasks.lending import is_sound
from chaos.simulator.federation import TERM
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from lending.protocol.backups.copy import Copy
from lending.protocol.borrower.mailbox.operations import TaskSend
from lending.protocol.borrower.mailbox.service import Mailboxes
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import ENDED, HOSTED_CHOICE, Effect
from lending.protocol.commands.task_commands import TaskStop, TaskSubmit, TaskWait
from lending.protocol.effects.archive_io import Search
from lending.protocol.lender.lending import Lending
from lending.protocol.messages.task_messages import TaskOrder
from mesh.protocol.commands import Operation, Success
from mesh.protocol.effects import Effect as AnyEffect
from mesh.protocol.effects import Persist, RecordKind, Reply, Send, Subscribe
from mesh.protocol.events import InEvent, MessageReceived
from wire import cbor
from wire.frame import code_of, unpack_message
from wire.types import MessageType
from zenmesh.codes import Code

_ALL = 1 << 62
_ACKNOWLEDGED = (TaskSubmit, TaskStop, TaskSend, TaskWait)


class Inherited(Checker):
    """Checks that a backup keeps its stored tasks and effects when it takes over as queen."""

    name = "inherited"
    judges = (Subscribe,)  # it marks the start of a process

    def __init__(self) -> None:
        self._copied: dict[str, list[str]] = {}  # by host: the open tasks of its copy, while it was a backup
        self._granted: dict[tuple[str, str, str], str] = {}  # by host, task key and effect key: the run

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        host, context = process.host, process.node.context
        if record.kind is RecordKind.COPIED:
            self._read_copy(process)
        elif record.kind is RecordKind.EFFECT and world.scenario.backups:
            effect = cbor.decode_as(record.body, Effect)
            # A record without a run, such as the gap that a lost message leaves, has granted nothing.
            before = self._granted.get(key := (host.name, effect.task_key, effect.key)) or effect.run
            self._granted[key] = effect.run
            if before != effect.run and effect.key != HOSTED_CHOICE and context.queen and is_sound(world, host):
                yield f"the node granted {effect.key!r} to {effect.run}, although it had recorded a grant to {before}"

    def releasing(self, world: World, process: Running, effect: AnyEffect) -> None:
        self._read_copy(process)  # a crash may have left a partially stored copy

    def _read_copy(self, process: Running) -> None:
        if process.node.context.backup() is not None:
            self._copied[process.host.name] = process.node.services.find(Copy).open_tasks()

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        if type(event) is not MessageReceived or event.peer not in process.node.context.successors():
            return
        if code_of(event.message) == MessageType.TASK and all(one.honest for one in world.instances(event.peer)):
            run = cbor.decode_as(unpack_message(event.message)[1], TaskOrder).run
            if any(one.order.run == run for one in process.node.services.find(Lending)._roster.runs.values()):
                yield f"the node accepted run {run} from an old queen after learning that the queen had been replaced"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for host in core:
            if host.process is not None and host.process.node.context.queen and is_sound(world, host):
                store = host.process.node.services.find(TaskStore)
                if lost := [id_ for id_ in self._copied.get(host.name, ()) if store.get(id_) is None]:
                    yield f"{host.name} had a copy of task {lost[0][:8]}, but lost it in the takeover"
        yield from unsettled(world, core)


class Survives(Checker):
    """Checks at the start of each term that the new queen has what the earlier queens have acknowledged."""

    name = "survives"
    judges = (Reply, Send)
    words = frozenset({MessageType.TASK})

    def __init__(self) -> None:
        self._asked: PerProcess[dict[int, Operation]] = PerProcess(dict)
        self._tasks: dict[tuple[bytes, str], str] = {}  # by swarm and ID: the state, if the task had ended
        self._messages: dict[tuple[bytes, str, str], None] = {}  # the swarm, the task's ID and the message's key
        self._terms: dict[bytes, int] = {}  # the latest that was checked

    def asking(self, world: World, process: Running, request: int, operation: Operation) -> None:
        if process.host.swarm_name in world.scenario.backups and isinstance(operation, _ACKNOWLEDGED):
            self._asked.of(process)[request] = operation

    def releasing(self, world: World, process: Running, effect: AnyEffect) -> Iterator[str]:
        swarm = process.host.home.swarm
        if process.host.swarm_name not in world.scenario.backups or process.node.context.backup() is not None:
            return
        if isinstance(effect, Send):
            order = cbor.decode_as(unpack_message(effect.message)[1], TaskOrder)
            self._tasks.setdefault((swarm, order.task), "")
        elif isinstance(effect, Reply) and (asked := self._asked.of(process).pop(effect.request_id, None)):
            if not isinstance(effect.outcome, Success):
                return
            id_, state = str(effect.outcome.result["id"]), str(effect.outcome.result["state"])
            self._tasks[swarm, id_] = state if state in ENDED else self._tasks.get((swarm, id_), "")
            if isinstance(asked, TaskSend) and asked.key:
                self._messages[swarm, id_, asked.key] = None
        if process.node.context.me.term < self._terms.get(swarm, 0):  # a replaced queen has spoken late
            yield from self._compare(world, current_queen(world, process.host).process)

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        context = process.node.context
        if world.scenario.backups and context.queen and context.me.term > self._terms.get(context.me.swarm, TERM):
            self._terms[context.me.swarm] = context.me.term
            yield from self._compare(world, process)

    def _compare(self, world: World, queen: Running | None) -> Iterator[str]:
        if queen is None or not queen.node.context.queen or not is_sound(world, queen.host):
            return
        store, mailboxes = queen.node.services.find(TaskStore), queen.node.services.find(Mailboxes)
        for (swarm, id_), state in self._tasks.items():
            if swarm != queen.host.home.swarm:
                continue
            if (task := store.get(id_)) is None or task.code == Code.QUEEN_REPLACED:
                yield f"{queen.host.name} took over without task {id_[:8]}"
            elif state not in ("", task.state):
                yield f"task {id_[:8]} was reported as {state}, but is {task.state} after a takeover"
        for swarm, id_, key in self._messages:
            task = store.get(id_) if swarm == queen.host.home.swarm else None
            if task is not None and key not in (message.key for message in mailboxes.read(task)):
                yield f"{queen.host.name} took over without the message {key!r} of task {id_[:8]}"


def unsettled(world: World, core: Sequence[Host]) -> list[str]:
    """Return a message for each unfinished part of a failover among the hosts in `core`.

    This covers backups that are missing a task, and agents that are still working for an old queen.
    """
    found: list[str] = []
    running = [host.process for host in core if host.process is not None] if world.scenario.backups else []
    banned = forked(core) if running else set()
    for queen in running:
        if not (queen.node.context.queen and is_sound(world, queen.host)):
            continue
        for other in running:
            speak = banned.isdisjoint((queen.host.home.swarm, other.host.home.swarm)) and other.host.honest
            if other is not queen and speak and world.links.linked(queen.host, other.host):
                found += (*_uncopied(world, queen, other), *_orphans(queen, other))
    return found


def _uncopied(world: World, queen: Running, backup: Running) -> Iterator[str]:
    named = backup.node.context.backup()
    wall_ms = queen.node.context.chain_ms(queen.host.clocks.monotonic(world.now))
    if named in queen.node.context.own_backups() and named is not None and named.not_after_ms > wall_ms:
        store, open_ = backup.node.services.find(TaskStore), backup.node.services.find(Copy).open_tasks()
        for task in queen.node.services.find(TaskStore).search(Search(), _ALL):
            if store.get(task.id) is None if task.ended else task.id not in open_:
                yield f"{backup.host.name} never received task {task.id[:8]} from its queen"


def _orphans(queen: Running, lender: Running) -> Iterator[str]:
    store, earlier = queen.node.services.find(TaskStore), lender.node.context.speaks_for(queen.host.peer)[1:]
    for run in lender.node.services.find(Lending)._roster.runs.values():
        if run.borrower in earlier and store.get(run.order.task) is None:
            yield (
                f"{lender.host.name} is still running task {run.order.task[:8]}, but the new queen {queen.host.name}"
                " has no record of it"
            )
