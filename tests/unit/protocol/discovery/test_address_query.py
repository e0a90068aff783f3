"""Nodes ask for the addresses of unreachable members, and answer such queries."""

from __future__ import annotations

import pytest

from mesh.protocol.discovery.address_query import TIMER, AddressQuery
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.effects import Dial, Send
from mesh.protocol.events import PeerDown
from mesh.protocol.messages import MAX_SOUGHT, Seek, Sought
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from tests.support.small_swarms import SimFederation
from wire import cbor
from wire.frame import unpack_message
from wire.ids import PeerId, SwarmId, swarm_id_of
from wire.time import SECOND
from wire.types import MessageType


@pytest.fixture
def sim() -> SimFederation:
    sim = SimFederation("alpha", "beta", "gamma")
    sim.form()
    sim.world.run(2 * SECOND)
    return sim


def swarm(sim: SimFederation, name: str) -> SwarmId:
    return swarm_id_of(sim.swarms[name].root.public)


def link(sim: SimFederation, name: str, other: str) -> Link:
    found = sim.node(name).context.links.of_swarm(swarm(sim, other))
    assert found is not None
    return found


def sent(out: Outbox, kind: MessageType) -> list[bytes]:
    messages = [unpack_message(effect.message) for effect in out.effects if isinstance(effect, Send)]
    return [payload for code, payload in messages if code == kind]


def answers(sim: SimFederation, seek: Seek, now: int | None = None) -> list[bytes]:
    """Return alpha's answer to beta."""
    out = Outbox()
    node = sim.node("alpha")
    node.services.find(AddressQuery).on_seek(
        link(sim, "alpha", "beta"), seek, sim.world.now if now is None else now, out
    )
    return sent(out, MessageType.DISCOVERY)


def about(sim: SimFederation, *names: str, newest: int = 0) -> Seek:
    return Seek(members=tuple(Sought(swarm=swarm(sim, name), timestamp_ms=newest) for name in names))


def test_the_answer_is_the_announcement_as_received(sim: SimFederation) -> None:
    known = sim.node("alpha").services.find(Announcing).announcements[swarm(sim, "gamma")]
    assert answers(sim, about(sim, "gamma")) == [known.raw]


def test_an_announcement_that_the_querier_already_has_is_not_sent(sim: SimFederation) -> None:
    known = sim.node("alpha").services.find(Announcing).announcements[swarm(sim, "gamma")].body.timestamp_ms
    assert answers(sim, about(sim, "gamma", newest=known)) == []
    assert len(answers(sim, about(sim, "gamma", newest=known - 1), sim.world.now + SECOND)) == 1


def test_a_query_about_an_unknown_swarm_gets_no_answer(sim: SimFederation) -> None:
    stranger = Seek(members=(Sought(swarm=bytes(16), timestamp_ms=0),))
    assert answers(sim, stranger) == []


def test_excessive_queries_are_not_answered(sim: SimFederation) -> None:
    now, pause = sim.world.now, sim.node("alpha").context.config.seek_pause // 2
    assert len(answers(sim, about(sim, "gamma"), now)) == 1
    assert answers(sim, about(sim, "gamma"), now + pause - 1) == []
    assert sim.node("alpha").context.counters["seeks_too_often"] == 1
    assert len(answers(sim, about(sim, "gamma"), now + pause)) == 1


def test_no_queries_are_sent_when_all_members_are_connected(sim: SimFederation) -> None:
    node, out = sim.node("alpha"), Outbox()
    assert node.context.timers.when(TIMER) is None
    node.services.find(AddressQuery).search(sim.world.now + SECOND, out)
    assert out.effects == []


def test_node_queries_others_for_a_lost_member_and_sends_its_known_version(sim: SimFederation) -> None:
    node, gamma = sim.node("alpha"), swarm(sim, "gamma")
    node.handle(PeerDown(peer=sim["gamma"].peer, reason="gone"), sim.world.now)
    out, now = Outbox(), sim.world.now + SECOND
    node.services.find(AddressQuery).search(now, out)
    assert sent(out, MessageType.SEEK) == []  # it is being dialled at an address that has not failed yet
    node.context.dialer.failed(sim["gamma"].peer, "refused", now)
    node.services.find(AddressQuery).search(now + SECOND, out)
    (payload,) = sent(out, MessageType.SEEK)
    held = node.services.find(Announcing).announcements[gamma].body.timestamp_ms
    assert cbor.decode_as(payload, Seek) == Seek(members=(Sought(swarm=gamma, timestamp_ms=held),))


def test_queries_on_new_links_are_rate_limited(sim: SimFederation) -> None:
    node, now = sim.node("alpha"), sim.world.now + 10 * SECOND
    node.handle(PeerDown(peer=sim["gamma"].peer, reason="gone"), now)
    node.context.dialer.failed(sim["gamma"].peer, "refused", now)
    out, pause = Outbox(), node.context.config.seek_pause
    for at in (now, now + 1, now + pause - 1, now + pause):
        node.services.find(AddressQuery).linked(link(sim, "alpha", "beta"), at, out)
    assert len(sent(out, MessageType.SEEK)) == 2


def test_a_node_with_few_links_dials_one_missing_member(sim: SimFederation) -> None:
    node, now = sim.node("alpha"), sim.world.now + 10 * SECOND
    for name in ("beta", "gamma"):
        node.handle(PeerDown(peer=sim[name].peer, reason="gone"), now)
    out = Outbox()
    node.services.find(AddressQuery).search(now, out)
    dials = [effect.peer for effect in out.effects if isinstance(effect, Dial)]
    assert len(dials) == 1
    assert dials[0] in {sim["beta"].peer, sim["gamma"].peer}


def test_a_query_names_a_limited_number_of_members(sim: SimFederation) -> None:
    node, out = sim.node("alpha"), Outbox()
    lost = [sim["beta"].peer] * (MAX_SOUGHT + 5)
    node.context.dialer.lost_track = lambda: lost  # type: ignore[method-assign]
    node.services.find(AddressQuery).linked(link(sim, "alpha", "gamma"), sim.world.now + 10 * SECOND, out)
    (payload,) = sent(out, MessageType.SEEK)
    assert len(cbor.decode_as(payload, Seek).members) == MAX_SOUGHT


@pytest.mark.long
def test_newcomer_learns_all_addresses_from_its_first_link() -> None:
    sim = SimFederation("alpha", "beta", "gamma", "delta")
    sim.form()
    sim.world.run(SECOND)
    node = sim.node("delta")
    assert set(node.services.find(Announcing).announcements) == {
        swarm(sim, name) for name in ("alpha", "beta", "gamma")
    }
    assert len(node.context.links.members()) == 3


def test_a_node_without_links_dials_the_peers_in_its_address_book(sim: SimFederation) -> None:
    """After a disk loss, the node's chain may be too short to list the members, so it uses its address book."""
    node, now, stranger = sim.node("alpha"), sim.world.now + 10 * SECOND, PeerId("stranger")
    node.context.dialer.learn(stranger, ["/ip4/10.9.9.9/tcp/1"], "bootstrap", now)
    out = Outbox()
    node.services.find(AddressQuery).search(now, out)
    assert (out.effects, node.context.timers.when(TIMER)) == ([], None)
    for name in ("beta", "gamma"):
        node.handle(PeerDown(peer=sim[name].peer, reason="gone"), now)
    node.context.dialer.want([], now)
    dialled: list[PeerId] = []
    for second in (1, 2, 3):
        assert node.context.timers.when(TIMER) is not None
        out = Outbox()
        node.services.find(AddressQuery).search(now + second * SECOND, out)
        dialled += [effect.peer for effect in out.effects if isinstance(effect, Dial)]
    assert sorted(dialled) == sorted([stranger, sim["beta"].peer, sim["gamma"].peer])
