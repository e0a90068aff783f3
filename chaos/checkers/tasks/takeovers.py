"""Property A13: backups receive their queen's tasks, a new queen keeps them, and the old one assigns no more work.

A takeover may lose whatever the backup had not stored. Checkers that follow a single borrower's records therefore
skip work that spans a takeover (`chaos.checkers.federation.succession.Origins`). This checker requires the new queen
to keep only the tasks that were already on its own disk.

A swarm is exempt if one of its hosts is Byzantine, or has a lost or corrupted disk.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.checkers.replication.convergence import forked
from chaos.checkers.tasks.lending import is_sound
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from lending.protocol.backups.copy import Copy
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import HOSTED_CHOICE, Effect
from lending.protocol.effects.archive_io import Search
from lending.protocol.lender.lending import Lending
from lending.protocol.messages.task_messages import TaskOrder
from mesh.protocol.effects import Effect as AnyEffect
from mesh.protocol.effects import Persist, RecordKind, Subscribe
from mesh.protocol.events import InEvent, MessageReceived
from wire import cbor
from wire.frame import code_of, unpack_message
from wire.types import MessageType

_ALL = 1 << 62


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

    def releasing(self, world: World, process: Running, effect: AnyEffect) -> Iterator[str]:
        self._read_copy(process)  # a crash may have left a partially stored copy
        return iter(())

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
