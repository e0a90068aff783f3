"""Simulated gossip travels hop by hop, so faulty relays have an effect. Heartbeats repeat it later."""

from __future__ import annotations

import pytest

from chaos.faults.dispatch import perform
from chaos.scenarios.actions import Clog, Cut
from chaos.simulator.gossip import DEGREE_HIGH, HEARTBEAT, WINDOW
from chaos.simulator.trace import Kind
from chaos.simulator.world import SECOND, World
from mesh.protocol.events import GossipReceived, StreamOffence
from tests.support.quiet_world import TOPIC, gossip_of, meet, quiet, recorder
from wire.errors import Offence

CHAIN = ("s1", "s2", "s3")  # s1 and s3 are connected only through s2


def chain() -> World:
    world = quiet(3)
    meet(world, "s1", "s2")
    meet(world, "s2", "s3")
    subscribe(world, *CHAIN)
    return world


def circle(count: int = 3) -> World:
    world = quiet(count)
    meet(world, *world.hosts)
    subscribe(world, *world.hosts)
    return world


def subscribe(world: World, *names: str) -> None:
    for name in names:
        world.gossip.subscribe(world.hosts[name], TOPIC)


def publish(world: World, name: str, *messages: bytes) -> None:
    for message in messages:
        world.gossip.publish(world.hosts[name], TOPIC, message)


def soon(world: World) -> None:
    """Run long enough for the gossip mesh to deliver, but stop before a heartbeat repeats any message."""
    world.run(world.now + HEARTBEAT // 20)


@pytest.fixture
def world() -> World:
    return chain()


def test_gossip_reaches_an_unlinked_host_through_a_relay(world: World) -> None:
    publish(world, "s1", b"news")
    soon(world)
    assert [gossip_of(world, name) for name in CHAIN] == [[], [b"news"], [b"news"]]
    ((_, event),) = [entry for entry in recorder(world, "s3").told if isinstance(entry[1], GossipReceived)]
    assert event.forwarder == world.hosts["s1"].peer


def test_gossip_is_delivered_once_however_many_hosts_forward_it() -> None:
    world = circle(5)
    publish(world, "s1", b"news")
    world.run(world.now + 10 * SECOND)
    assert [gossip_of(world, name) for name in world.hosts] == [[], *[[b"news"]] * 4]


def test_relay_drops_inauthentic_gossip(world: World) -> None:
    recorder(world, "s2").refuses = (b"news",)
    publish(world, "s1", b"news")
    world.run(world.now + 10 * SECOND)
    assert [gossip_of(world, name) for name in CHAIN] == [[], [], []]


def test_relay_blames_the_sender_of_garbage(world: World) -> None:
    recorder(world, "s3").hates = (b"garbage",)
    publish(world, "s1", b"garbage")
    soon(world)
    (offence,) = [event for _, event in recorder(world, "s3").told if isinstance(event, StreamOffence)]
    assert (offence.peer, offence.offence) == (world.hosts["s2"].peer, Offence.DECODE)
    assert "garbage" in offence.detail


def test_gossip_does_not_reach_a_host_whose_relay_is_cut_off(world: World) -> None:
    perform(world, Cut(at_ms=0, sources=("s2",), targets=("s3",), for_ms=1_500))
    publish(world, "s1", b"news")
    soon(world)
    assert gossip_of(world, "s2") == [b"news"]
    assert gossip_of(world, "s3") == []
    world.run(world.now + WINDOW * HEARTBEAT)
    assert gossip_of(world, "s3") == []  # it is in the mesh, which gets each message only once


def test_gossip_is_delayed_but_not_lost_on_a_clogged_path(world: World) -> None:
    perform(world, Clog(at_ms=0, sources=("s2",), targets=("s3",), for_ms=WINDOW * HEARTBEAT // 1_000 + 2_000))
    publish(world, "s1", b"one")
    publish(world, "s1", b"two")
    world.run(world.now + WINDOW * HEARTBEAT + 1_500_000)
    assert sorted(gossip_of(world, "s2")) == [b"one", b"two"]
    assert gossip_of(world, "s3") == []
    world.run(world.now + 1_000_000)
    assert sorted(gossip_of(world, "s3")) == [b"one", b"two"]


def test_host_outside_the_mesh_learns_of_gossip_from_heartbeats() -> None:
    """Every first hop is lost. Hosts outside the mesh learn of the message later, and forward it."""
    world = circle(DEGREE_HIGH + 4)
    ways = [world.links.conditions(world.hosts["s1"], other) for other in list(world.hosts.values())[1:]]
    for way in ways:
        way.loss = 1.0
    publish(world, "s1", b"news")
    soon(world)
    for way in ways:
        way.loss = 0.0
    assert not any(gossip_of(world, name) for name in world.hosts)
    world.run(world.now + WINDOW * HEARTBEAT)
    assert [gossip_of(world, name) for name in world.hosts] == [[], *[[b"news"]] * len(ways)]


@pytest.mark.parametrize("dead", ["down", "paused", "not trusted", "left"])
def test_a_host_that_takes_no_part_relays_nothing(world: World, dead: str) -> None:
    middle = world.hosts["s2"]
    match dead:
        case "down":
            middle.process = None
        case "paused":
            recorder(world, "s2").paused = True
        case "not trusted":
            world.links.trust(middle, world.hosts["s1"].peer, False)
        case _:
            world.gossip.gone(middle)
    publish(world, "s1", b"news")
    soon(world)
    assert gossip_of(world, "s3") == []


def test_a_host_that_does_not_take_part_publishes_nothing(world: World) -> None:
    world.gossip.gone(world.hosts["s1"])
    publish(world, "s1", b"news")
    soon(world)
    assert gossip_of(world, "s2") == []


def test_lossy_path_drops_some_hops_and_a_corrupt_path_drops_all() -> None:
    for worse in ("loss", "corrupt"):
        world = chain()
        setattr(world.links.conditions(world.hosts["s1"], world.hosts["s2"]), worse, 1.0)
        publish(world, "s1", b"news")
        soon(world)
        assert gossip_of(world, "s2") == []


def test_duplicate_is_detected_and_not_delivered(world: World) -> None:
    world.links.conditions(world.hosts["s1"], world.hosts["s2"]).duplicate = 1.0
    publish(world, "s1", b"news")
    world.run(world.now + SECOND // 2)
    assert gossip_of(world, "s2") == [b"news"]
    arrived = [record.host for record in world.trace.records if record.kind is Kind.ARRIVED and record.host == "s2"]
    assert len(arrived) == 1


def test_reordering_path_lets_messages_overtake_each_other(world: World) -> None:
    messages = [b"%d" % number for number in range(20)]
    publish(world, "s1", *messages)
    world.run(world.now + SECOND // 2)
    world.links.conditions(world.hosts["s1"], world.hosts["s2"]).reorder = 0.5
    publish(world, "s1", *messages)
    world.run(world.now + SECOND // 2)
    got = gossip_of(world, "s2")[20:]
    assert sorted(got) == sorted(messages)
    assert got != messages
