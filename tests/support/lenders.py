"""Helpers for tests of simulated lenders: they place tasks, fake agents' reports, and record messages."""

from __future__ import annotations

from typing import Any

import msgspec

from lending.protocol.commands.task_commands import Drain, GetAgents, TaskShow, TaskSubmit, TaskWait
from lending.protocol.effects.agent_io import Mode, Pool
from lending.protocol.shared.messages import FleetBundle
from lending.protocol.transfers.service import Transfers
from mesh.protocol.commands import Success
from mesh.protocol.effects import Send
from mesh.protocol.events import Notice
from mesh.protocol.outbox import pack
from mesh.protocol.trace import TraceKind
from tests.support import images
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from tests.support.small_world import Host
from wire import cbor
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.time import SECOND
from wire.types import Channel, MessageType

Row = dict[str, Any]


def pool(**terms: Any) -> Pool:
    usual = {"type": "indexer", "command": ("work",), "mode": Mode.LINES, "uses_model": "model_api" in terms}
    return Pool(**usual | terms)


def coder(**terms: Any) -> Pool:
    return pool(**{"mode": Mode.ACP, "preset": "claude", **terms})


@images.cached
def lenders(**pools: Pool) -> tuple[SimFederation, SimulatedAgents]:
    """Form a federation of alpha, beta, gamma and the named swarms. A task takes ten seconds."""
    sim = SimFederation(*dict.fromkeys(("alpha", "beta", "gamma", *pools)))
    agents = SimulatedAgents(sim, {name: (one,) for name, one in pools.items()})
    sim.form()
    sim.world.run(3 * SECOND)
    agents.takes = 10 * SECOND
    return sim, agents


def ask(sim: SimFederation, name: str, operation: Any) -> Row:
    outcome = sim.world.ask(sim[name], operation, 120 * SECOND)
    assert isinstance(outcome, Success), outcome
    return msgspec.json.decode(msgspec.json.encode(dict(outcome.result)))


def submit(sim: SimFederation, name: str = "alpha", **fields: Any) -> Row:
    """Submit a task, and give it a moment to start."""
    task = ask(sim, name, TaskSubmit(type="indexer", **fields))
    sim.world.run(SECOND // 4)
    return shown(sim, task, name)


def shown(sim: SimFederation, task: Row, name: str = "alpha") -> Row:
    return ask(sim, name, TaskShow(task=task["id"]))


def ended(sim: SimFederation, task: Row, name: str = "alpha") -> Row:
    return ask(sim, name, TaskWait(task=task["id"], wait_s=60))


def start_at(sim: SimFederation, lender: str, **fields: Any) -> Row:
    """Start a task of alpha at `lender` without `--to`, which would keep it there."""
    others = [name for name in sim.pools if name != lender]
    for name in others:
        ask(sim, name, Drain())
    task = submit(sim, **fields)
    assert task["swarm"] == lender, task
    for name in others:
        ask(sim, name, Drain(undo=True))
    return task


def tell(sim: SimFederation, name: str, notice: msgspec.Struct) -> None:
    """Deliver a report of the runtime, and let a moment pass."""
    sim.world.deliver(sim[name], Notice(body=notice))
    sim.world.run(SECOND // 4)


def forge(sim: SimFederation, sender: str, to: str, kind: MessageType, body: msgspec.Struct) -> None:
    """Deliver a message that the sender's own node would not send."""
    sim.world.hear(sim[to], sim[sender], Channel.MESH, pack(kind, body))
    sim.world.run(SECOND // 4)


def restart(sim: SimFederation, name: str) -> None:
    sim.restart(name)
    sim.world.run(4 * SECOND)


def pass_days(sim: SimFederation, days: float) -> None:
    """Set all wall clocks forward."""
    for name, host in sim.hosts.items():
        host.clock_skew_ms += int(days * 24 * 3600 * 1000)
        ask(sim, name, GetAgents())  # a node reads its clock with each event


def needed(sim: SimFederation, name: str) -> set[bytes]:
    """Return the root hashes of the directories that the next sweep of the chunk store would keep."""
    finders = sim.node(name).services.find(Transfers)._finders
    return {root for find in finders.values() for root in find(sim.world.now)}


def traced(sim: SimFederation, name: str, kind: TraceKind) -> list[Any]:
    return [record.fields for record in sim[name].trace if record.kind is kind]


def unbundled(message: bytes) -> list[tuple[int, bytes]]:
    """Return the type and payload of a message, or of each message in a FLEET_BUNDLE."""
    code, payload = unpack_message(message)
    if code != MessageType.FLEET_BUNDLE:
        return [(code, payload)]
    return [(kind, cbor.encode_struct(body)) for kind, body in cbor.decode_as(payload, FleetBundle).messages()]


class Tap:
    """Records all messages from now on."""

    def __init__(self, sim: SimFederation) -> None:
        self._sim = sim
        self._seen: list[tuple[PeerId, int, bytes]] = []
        sim.world.tamper = self._record

    def _record(self, host: Host, peer: PeerId, effect: Send) -> bytes:
        self._seen += [(peer, *one) for one in unbundled(effect.message)]
        return effect.message

    def kinds(self, name: str) -> set[MessageType]:
        return {MessageType(code) for peer, code, _ in self._seen if peer == self._sim[name].peer}

    def to(self, name: str, kind: MessageType, body: type[Any]) -> list[Any]:
        wanted = self._sim[name].peer, kind
        return [cbor.decode_as(payload, body) for peer, code, payload in self._seen if (peer, code) == wanted]
