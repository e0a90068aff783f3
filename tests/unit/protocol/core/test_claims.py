"""Members tell a starting node how much of its log they hold. An unproven claim cannot block it for ever."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from mesh.protocol.commands import MemoryPut, Success
from mesh.protocol.effects import Send
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.messages import Hello, Ping
from mesh.protocol.outbox import pack
from mesh.protocol.replication.own_log_check import FORGOTTEN_FILE, save_doubt
from tests.support.governed import propose, put, read_only, result, sim_of
from tests.support.small_swarms import SimFederation, formed
from tests.support.small_world import Host
from wire import cbor
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.time import SECOND
from wire.types import Channel, MessageType


@dataclass(frozen=True, slots=True)
class Lie:
    """A false claim of `beta` about a node's own log, and the expected result."""

    says: dict[str, object]
    shown: str

    def __call__(self, host: Host, peer: PeerId, effect: Send) -> bytes:
        code, payload = unpack_message(effect.message)
        if host.name != "beta" or code != MessageType.HELLO:
            return effect.message
        said = cbor.decode_as(payload, Hello)
        other = None if said.yours is None else replace(said.yours, **self.says)
        return pack(MessageType.HELLO, replace(said, yours=other))


HEADS = Lie({"head": bytes(32)}, "beta has a different record")
TERMS = Lie({"term": 5}, "beta reports that this swarm is in term 5")
either = pytest.mark.parametrize("lie", [HEADS, TERMS], ids=["another record", "a newer term"])


def without_sync(lie: Lie) -> Callable[[Host, PeerId, Send], bytes | None]:
    """Tell the lie, and drop beta's sync messages, so that nobody can check it."""
    return lambda host, peer, sent: (
        None if host.name == "beta" and sent.channel is Channel.SYNC else lie(host, peer, sent)
    )


@pytest.fixture
def sim() -> SimFederation:
    """Three swarms that all hold a write of gamma."""
    sim = formed("alpha", "beta", "gamma")
    put(sim, "gamma")
    sim.world.run(5 * SECOND)
    return sim


@pytest.mark.matrix
@either
def test_a_false_claim_keeps_a_node_read_only_until_it_is_checked(sim: SimFederation, lie: Lie) -> None:
    sim.world.crash(sim["alpha"])  # so no other node reports what it holds
    sim.world.crash(sim["gamma"])
    sim.world.tamper = lie
    sim.world.start(sim["gamma"])
    sim.world.run_until(lambda: lie.shown in read_only(sim, "gamma"))
    sim.world.run_until(lambda: read_only(sim, "gamma") == "")
    assert isinstance(sim.world.ask(sim["gamma"], MemoryPut(key="k", value=b"2")), Success)


@pytest.mark.long
@either
def test_a_claim_that_cannot_be_checked_keeps_a_node_read_only(sim: SimFederation, lie: Lie) -> None:
    """The node stays read-only while it cannot check a claim about its log, because all sync messages are lost."""
    sim.world.crash(sim["alpha"])
    sim.world.crash(sim["gamma"])
    sim.world.tamper = without_sync(lie)
    sim.world.start(sim["gamma"])
    sim.world.run(120 * SECOND)
    assert lie.shown in read_only(sim, "gamma")


@pytest.mark.matrix
@either
def test_the_claim_of_a_peer_ends_when_it_leaves(sim: SimFederation, lie: Lie) -> None:
    sim.world.crash(sim["alpha"])
    sim.world.crash(sim["gamma"])
    sim.world.tamper = lambda host, peer, effect: None if effect.channel is Channel.SYNC else lie(host, peer, effect)
    sim.world.start(sim["gamma"])
    sim.world.run_until(lambda: lie.shown in read_only(sim, "gamma"))
    sim.world.crash(sim["beta"])
    sim.world.run_until(lambda: read_only(sim, "gamma") == "")


@pytest.mark.matrix
@either
def test_a_node_that_may_sign_ignores_claims_without_proof(sim: SimFederation, lie: Lie) -> None:
    sim.world.crash(sim["beta"])
    sim.world.tamper = lie
    sim.world.start(sim["beta"])
    sim.world.run(5 * SECOND)
    assert read_only(sim, "gamma") == ""


@pytest.mark.long
@pytest.mark.parametrize("lie", [HEADS, TERMS, Lie({"seq": 101}, "fetching")], ids=["head", "term", "longer"])
def test_an_unproven_claim_by_one_of_four_members_blocks_a_node_only_briefly(lie: Lie) -> None:
    sim = sim_of(4)
    result(sim.world.ask(sim["gamma"], MemoryPut(key="k", value=b"1")))
    sim.world.run(2 * SECOND)
    sim.world.crash(sim["delta"])  # so the majority that answers must include the liar
    sim.world.crash(sim["gamma"])
    sim.world.tamper = without_sync(lie)
    sim.world.start(sim["gamma"])
    sim.world.run_until(lambda: lie.shown in read_only(sim, "gamma"))
    sim.world.run_until(lambda: read_only(sim, "gamma") == "", limit=12 * SECOND)
    assert not sim.node("gamma").services.find(ReplicaDriver).abstaining


@pytest.mark.long
def test_height_claimed_by_one_member_does_not_cost_a_damaged_queen_its_vote() -> None:
    sim = sim_of(4)
    shows: dict[int, type[Hello | Ping]] = {MessageType.HELLO: Hello, MessageType.PING: Ping, MessageType.PONG: Ping}

    def boast(host: Host, peer: PeerId, effect: Send) -> bytes | None:
        code, payload = unpack_message(effect.message)
        if host.name != "beta" or code not in shows:
            return effect.message
        return pack(MessageType(code), replace(cbor.decode_as(payload, shows[code]), height=1 << 40))

    sim.world.tamper = boast
    sim.world.crash(sim["gamma"])
    sim["gamma"].files |= {FORGOTTEN_FILE: save_doubt(True)}
    sim.world.start(sim["gamma"])
    sim.world.run(15 * SECOND)
    assert sim.node("gamma").services.find(ReplicaDriver).abstaining
    swarm = sim.node("beta").context.me.swarm.hex()
    for weight in (2, 1):
        result(propose(sim, "delta"))
        propose(sim, "delta", "set_weight", swarm=swarm, weight=weight)
    sim.world.run_until(lambda: not sim.node("gamma").services.find(ReplicaDriver).abstaining)
