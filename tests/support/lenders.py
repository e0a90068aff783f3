"""Helpers for tests of lenders in the small world: placing a task, speaking for agents, and watching messages."""

from __future__ import annotations

from typing import Any

import msgspec

from mesh.protocol.agent_io import Mode, Pool
from mesh.protocol.commands import Success
from mesh.protocol.effects import Send
from mesh.protocol.events import Notice
from mesh.protocol.outbox import pack
from mesh.protocol.trace import TraceKind
from mesh.protocol.work.commands import Drain, GetAgents, TaskShow, TaskSubmit, TaskWait
from mesh.protocol.work.transfers import Transfers
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import Town
from tests.support.small_world import Host
from wire import cbor
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.time import SECOND
from wire.types import Channel, MessageType

Row = dict[str, Any]


def pool(**terms: Any) -> Pool:
    return Pool(**{"type": "indexer", "command": ("work",), "mode": Mode.LINES, **terms})


def lenders(**pools: Pool) -> tuple[Town, SimulatedAgents]:
    """Alpha, beta, gamma and all that are named; a task takes ten seconds."""
    town = Town(*dict.fromkeys(("alpha", "beta", "gamma", *pools)))
    agents = SimulatedAgents(town, {name: (one,) for name, one in pools.items()})
    town.form()
    town.world.run(3 * SECOND)
    agents.takes = 10 * SECOND
    return town, agents


def ask(town: Town, name: str, operation: Any) -> Row:
    outcome = town.world.ask(town[name], operation, 120 * SECOND)
    assert isinstance(outcome, Success), outcome
    return msgspec.json.decode(msgspec.json.encode(dict(outcome.result)))


def submit(town: Town, name: str = "alpha", **fields: Any) -> Row:
    """Submit a task, and give it a moment to start."""
    task = ask(town, name, TaskSubmit(type="indexer", **fields))
    town.world.run(SECOND // 4)
    return shown(town, task, name)


def shown(town: Town, task: Row, name: str = "alpha") -> Row:
    return ask(town, name, TaskShow(task=task["id"]))


def ended(town: Town, task: Row, name: str = "alpha") -> Row:
    return ask(town, name, TaskWait(task=task["id"], wait_s=60))


def start_at(town: Town, lender: str, **fields: Any) -> Row:
    """Start a task of alpha at `lender` without `--to`, which would keep it there."""
    others = [name for name in town.pools if name != lender]
    for name in others:
        ask(town, name, Drain())
    task = submit(town, **fields)
    assert task["swarm"] == lender, task
    for name in others:
        ask(town, name, Drain(undo=True))
    return task


def tell(town: Town, name: str, notice: msgspec.Struct) -> None:
    """A report of the runtime, and a moment for what follows."""
    town.world.deliver(town[name], Notice(body=notice))
    town.world.run(SECOND // 4)


def forge(town: Town, sender: str, to: str, kind: MessageType, body: msgspec.Struct) -> None:
    """A message that the sender's own node would not send."""
    town.world.hear(town[to], town[sender], Channel.MESH, pack(kind, body))
    town.world.run(SECOND // 4)


def restart(town: Town, name: str) -> None:
    town.world.crash(town[name])
    town.world.start(town[name])
    town.world.run(4 * SECOND)


def pass_days(town: Town, days: float) -> None:
    """Set all wall clocks forward."""
    for name, host in town.hosts.items():
        host.clock_skew_ms += int(days * 24 * 3600 * 1000)
        ask(town, name, GetAgents())  # a node reads its clock with each event


def needed(town: Town, name: str) -> set[bytes]:
    """The directories that the next sweep would keep."""
    finders = town.node(name).services.find(Transfers)._finders
    return {root for find in finders.values() for root in find(town.world.now)}


def traced(town: Town, name: str, kind: TraceKind) -> list[Any]:
    return [record.fields for record in town[name].trace if record.kind is kind]


class Tap:
    """Records all messages from now on."""

    def __init__(self, town: Town) -> None:
        self._town = town
        self._seen: list[tuple[PeerId, int, bytes]] = []
        town.world.tamper = self._record

    def _record(self, host: Host, peer: PeerId, effect: Send) -> bytes:
        self._seen.append((peer, *unpack_message(effect.message)))
        return effect.message

    def to(self, name: str, kind: MessageType, body: type[Any]) -> list[Any]:
        wanted = self._town[name].peer, kind
        return [cbor.decode_as(payload, body) for peer, code, payload in self._seen if (peer, code) == wanted]
