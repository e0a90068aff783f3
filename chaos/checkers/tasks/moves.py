"""Properties A4 to A6: a run executes on at most one node, only that node can hand it off, and every move finishes.

The source node stops all processes of the run, persists the handoff, and only then sends it. The run then belongs to
the destination, which resumes from exactly the checkpoint that the handoff specifies.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.checkers.tasks.lending import honest
from chaos.simulator.host import Host, Running
from chaos.simulator.world import World
from lending.protocol.effects.agent_io import RunTask, ThawRun
from lending.protocol.lender.roster import borrower_of
from lending.protocol.migration.messages import MoveHandoff
from lending.protocol.migration.source import Handoff, Moves
from lending.protocol.migration.target import Arrivals
from mesh.protocol.effects import Effect, Instruct, Persist, RecordKind, Send, Subscribe
from wire import cbor
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.types import MessageType


class Moved(Checker):
    """Records each handoff of a run from one node to another, and checks the invariants of those moves."""

    name = "moved"
    judges = (Subscribe, Send, Instruct)  # Subscribe marks the start of a process
    words = frozenset({MessageType.MOVE_HANDOFF.value})

    def __init__(self) -> None:
        self._written: dict[bytes, Handoff] = {}  # by move ID
        self._given: dict[str, Handoff] = {}  # by run: its last handoff
        self._last: dict[tuple[str, bytes], Handoff] = {}  # the same by name and swarm, so across takeovers

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if record.kind is RecordKind.MOVE:
            yield from self._gives(world, process, cbor.decode_as(record.body, Handoff))

    def _gives(self, world: World, process: Running, handoff: Handoff) -> Iterator[str]:
        if handoff.move in self._written:
            return
        run, borrower = handoff.run, world.host_of(borrower_of(handoff.run))
        key = (run, b"") if borrower is None else (run.partition("@")[0], borrower.home.swarm)
        before = self._last.get(key)
        if process.workers.at_work(run):
            yield f"the node handed off {run} while still running it"
        if before is not None and (before.destination != process.host.peer or handoff.epoch <= before.epoch):
            yield (
                f"the node handed off {run} at epoch {handoff.epoch}, but {before.to} owns it as of epoch"
                f" {before.epoch}"
            )
        self._written[handoff.move] = self._given[run] = self._last[key] = handoff

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        match effect:
            case Subscribe():
                for kind, body in process.node.services.find(Moves).records():
                    if kind is RecordKind.MOVE:
                        yield from self._gives(world, process, cbor.decode_as(body, Handoff))
            case Send(message=message):
                said = cbor.decode_as(unpack_message(message)[1], MoveHandoff)
                if said.move not in self._written:
                    yield "HANDOFF was sent before it was durable"
            case Instruct(order=RunTask(run=run) | ThawRun(run=run) as order):
                yield from self._begins(world, process, run, order)

    def _begins(self, world: World, process: Running, run: str, order: RunTask | ThawRun) -> Iterator[str]:
        borrower = world.host_of(PeerId(run.partition("@")[2]))
        if borrower is None or not honest(borrower):
            return  # a faulty borrower may forget where its task runs, and start it at two lenders
        for host in world.hosts.values():
            if host.process not in (None, process) and host.process.workers.at_work(run):
                yield f"{run} is running on both this node and {host.name}"
        given = self._given.get(run)
        if isinstance(order, RunTask) and order.checkpoint is not None and given is None:
            yield f"the node resumed {run}, which was never handed off"
        elif given is not None and given.destination != process.host.peer:
            yield f"the node is running {run}, which belongs to {given.to}"
        elif given is not None and isinstance(order, RunTask):
            if order.epoch < given.epoch:
                yield f"the node is running {run} at epoch {order.epoch}, but received it at epoch {given.epoch}"
            if order.checkpoint != given.root:
                yield f"the node did not resume {run} from the checkpoint at which it stopped"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        for host, what in moving(world, core):
            yield f"{host.name}: {what}"


def moving(world: World, core: Sequence[Host]) -> list[tuple[Host, str]]:
    """Return a (host, description) pair for each unfinished move between the healed hosts in `core`."""
    peers = {host.peer for host in core}
    return [
        (host, what)
        for host in core
        if host.process is not None and host.honest
        for services in [host.process.node.services]
        for peer, what in (*services.find(Moves).under_way(), *services.find(Arrivals).under_way())
        if peer in peers
    ]
