"""Simulated links: conditions affect messages, and partitions, hangups and exits affect connections."""

from __future__ import annotations

import pytest

from chaos.faults.dispatch import heal, perform
from chaos.scenarios.actions import Clog, Cut, Hangup, Link, Roam
from chaos.simulator.links import MAX_WAITING, Conditions
from chaos.simulator.trace import Kind
from chaos.simulator.world import SECOND, World
from mesh.protocol.events import AddressesChanged, DialFailed, PeerUp
from mesh.protocol.peers.relaying import relayed_address
from tests.support.outcomes import mentions
from tests.support.quiet_world import arrivals, awake, heard, losses, meet, quiet, recorder, say
from wire.types import Channel

MANY = [b"%d" % number for number in range(200)]
EVERYONE = ("s1", "s2", "s3")


def way(world: World, source: str = "s1", target: str = "s2") -> Conditions:
    return world.links.conditions(world.hosts[source], world.hosts[target])


def pair() -> World:
    """Three hosts, of which s1 and s2 are linked."""
    world = quiet(3)
    meet(world, "s1", "s2")
    return world


def delays(world: World, count: int = 200) -> list[int]:
    """Send this many messages one at a time, and return the delay of each."""
    sent = []
    for number in range(count):
        world.run(world.now + SECOND)
        sent.append(world.now)
        say(world, "s1", "s2", b"%d" % number)
    world.run(world.now + SECOND)
    return [came - went for went, came in zip(sent, arrivals(world, "s2"), strict=True)]


@pytest.fixture
def world() -> World:
    return pair()


def test_delays_stay_between_the_base_delay_and_the_base_plus_jitter(world: World) -> None:
    way(world).delay, way(world).jitter = 10_000, 5_000
    found = delays(world)
    assert min(found) >= 10_000
    assert max(found) < 15_000
    assert min(found) < 10_500 < 14_500 < max(found)


def test_without_jitter_all_delays_are_equal(world: World) -> None:
    way(world).delay, way(world).jitter = 700, 0
    assert set(delays(world, 10)) == {700}


def test_each_direction_is_a_separate_path(world: World) -> None:
    way(world).delay, way(world).jitter = 400_000, 0
    assert way(world, "s2", "s1").delay != 400_000
    say(world, "s1", "s2", b"there")
    say(world, "s2", "s1", b"back")
    world.run(world.now + SECOND // 10)
    assert (heard(world, "s1"), heard(world, "s2")) == ([b"back"], [])


def test_limited_bandwidth_queues_messages(world: World) -> None:
    way(world).delay, way(world).jitter, way(world).bytes_per_s = 0, 0, 1_000
    began = world.now
    say(world, "s1", "s2", bytes(100), bytes(50))
    world.run(world.now + 2 * SECOND)
    say(world, "s1", "s2", bytes(10))
    world.run(world.now + SECOND)
    assert [at - began for at in arrivals(world, "s2")] == [100_000, 150_000, 2_010_000]


def test_a_stream_is_ordered_and_channels_do_not_block_each_other(world: World) -> None:
    way(world).jitter = 300_000
    say(world, "s1", "s2", *MANY)
    world.run(world.now + SECOND)
    assert heard(world, "s2") == MANY
    say(world, "s1", "s2", *MANY[:50], channel=Channel.MESH)
    say(world, "s1", "s2", *MANY[50:100], channel=Channel.SYNC)
    world.run(world.now + SECOND)
    mixed = heard(world, "s2")[len(MANY) :]
    assert mixed != MANY[:100]
    assert sorted(mixed) == sorted(MANY[:100])


def test_a_lossy_channel_drops_messages_at_about_its_rate(world: World) -> None:
    way(world).loss = 0.3
    say(world, "s1", "s2", *MANY)
    world.run(world.now + SECOND)
    got = heard(world, "s2")
    assert 110 < len(got) < 170
    assert got == [message for message in MANY if message in set(got)]
    assert losses(world, "s2") == []


@pytest.mark.parametrize(
    ("channel", "loss", "corrupt"),
    [(Channel.SYNC, 1.0, 0.0), (Channel.JOIN, 1.0, 0.0), (Channel.MESH, 0.0, 1.0)],
    ids=["a lane that drops nothing", "also for joins", "a cipher that does not check out"],
)
def test_loss_or_corruption_on_a_reliable_channel_breaks_the_connection(
    channel: Channel, loss: float, corrupt: float
) -> None:
    world = pair()
    way(world).loss, way(world).corrupt = loss, corrupt
    say(world, "s1", "s2", b"x", channel=channel)
    world.run(world.now + SECOND)
    assert heard(world, "s2") == []
    assert (losses(world, "s1"), losses(world, "s2")) == (
        ["the connection broke"],
        ["the peer closed the connection"],
    )
    assert [record.values[1] for record in world.trace.records if record.kind is Kind.LOST] == [
        "the connection broke"
    ]


# cuts


def test_messages_sent_into_a_partition_arrive_when_it_heals(world: World) -> None:
    perform(world, Cut(at_ms=0, sources=("s1",), targets=("s2",), for_ms=3_000))
    say(world, "s1", "s2", b"one", b"two")
    say(world, "s2", "s1", b"three")
    world.run(world.now + 2_999_000)
    assert (heard(world, "s1"), heard(world, "s2")) == ([], [])
    world.run(world.now + SECOND)
    assert (heard(world, "s1"), heard(world, "s2")) == ([b"three"], [b"one", b"two"])


def test_one_way_cut_leaves_the_other_direction_open(world: World) -> None:
    perform(world, Cut(at_ms=0, sources=("s1",), targets=("s2",), for_ms=3_000, both=False))
    say(world, "s1", "s2", b"there")
    say(world, "s2", "s1", b"back")
    world.run(world.now + SECOND)
    assert (heard(world, "s1"), heard(world, "s2")) == ([b"back"], [])


def test_a_bridge_host_reaches_both_sides_of_a_partition() -> None:
    world = quiet(3)
    meet(world, *EVERYONE)
    perform(world, Cut(at_ms=0, sources=("s1",), targets=("s3",), for_ms=3_000))
    for source, target in (("s1", "s2"), ("s2", "s3"), ("s3", "s2"), ("s1", "s3"), ("s3", "s1")):
        say(world, source, target, f"{source}>{target}".encode())
    world.run(world.now + SECOND)
    assert [heard(world, name) for name in EVERYONE] == [[], [b"s1>s2", b"s3>s2"], [b"s2>s3"]]


def test_two_cuts_on_one_path_must_both_heal(world: World) -> None:
    perform(world, Cut(at_ms=0, sources=("s1",), targets=("s2",), for_ms=1_000))
    perform(world, Cut(at_ms=0, sources=("s1",), targets=("s2", "s3"), for_ms=5_000))
    say(world, "s1", "s2", b"x")
    world.run(world.now + 4 * SECOND)
    assert heard(world, "s2") == []
    world.run(world.now + 2 * SECOND)
    assert heard(world, "s2") == [b"x"]


def test_a_flapping_link_delivers_waiting_messages_each_time_it_opens(world: World) -> None:
    for number in range(3):
        world.later(
            600_000 * number,
            lambda: perform(world, Cut(at_ms=0, sources=("s1",), targets=("s2",), for_ms=300)),
        )
        world.later(600_000 * number + 100_000, lambda number=number: say(world, "s1", "s2", b"%d" % number))
    began = world.now
    world.run(world.now + 3 * SECOND)
    assert heard(world, "s2") == [b"0", b"1", b"2"]
    assert [(at - began) // 100_000 for at in arrivals(world, "s2")] == [3, 9, 15]


@pytest.mark.long
@pytest.mark.parametrize("channel", [Channel.MESH, Channel.SYNC], ids=["one that drops", "one that drops nothing"])
def test_a_partition_fills_a_channels_queue(world: World, channel: Channel) -> None:
    """When a partition fills a queue, the mesh channel drops new messages. Other channels close the link."""
    perform(world, Cut(at_ms=0, sources=("s1",), targets=("s2",), for_ms=3_000))
    say(world, "s1", "s2", *[b"x"] * (MAX_WAITING + 1), channel=channel)
    world.run(world.now + SECOND)
    kept = channel is Channel.MESH
    assert [mentions(loss, "not reading", f"{channel}") for loss in losses(world, "s1")] == ([] if kept else [True])
    world.run(world.now + 5 * SECOND)
    assert len(heard(world, "s2")) == (MAX_WAITING if kept else 0)


def test_a_clogged_path_buffers_everything_and_releases_it_in_order(world: World) -> None:
    perform(world, Clog(at_ms=0, sources=("s1",), targets=("s2",), for_ms=3_000))
    began = world.now
    for number in range(5):
        world.later(500_000 * number, lambda number=number: say(world, "s1", "s2", b"%d" % number))
    say(world, "s2", "s1", b"back")
    world.run(began + 2_999_000)
    assert (heard(world, "s1"), heard(world, "s2")) == ([b"back"], [])
    say(world, "s1", "s2", b"5")
    world.run(began + 4 * SECOND)
    assert heard(world, "s2") == [b"%d" % number for number in range(6)]
    assert {(at - began) // 100_000 for at in arrivals(world, "s2")} == {30}
    say(world, "s1", "s2", b"soon")
    world.run(world.now + 100_000)
    assert heard(world, "s2")[-1] == b"soon"


@pytest.mark.parametrize(
    ("clog", "cut"), [(1_000, 5_000), (5_000, 1_000)], ids=["the cut is longer", "the clog is longer"]
)
def test_a_clogged_and_cut_link_opens_when_both_faults_have_ended(world: World, clog: int, cut: int) -> None:
    perform(world, Clog(at_ms=0, sources=("s1",), targets=("s2",), for_ms=clog))
    perform(world, Clog(at_ms=0, sources=("s1",), targets=("s2",), for_ms=clog))
    perform(world, Cut(at_ms=0, sources=("s1",), targets=("s2",), for_ms=cut))
    say(world, "s1", "s2", b"x")
    world.run(world.now + 4 * SECOND)
    assert heard(world, "s2") == []
    world.run(world.now + 2 * SECOND)
    assert heard(world, "s2") == [b"x"]


def test_a_healed_link_cannot_be_clogged_again(world: World) -> None:
    perform(world, Clog(at_ms=0, sources=("s1",), targets=("s2",), for_ms=90_000))
    say(world, "s1", "s2", b"waits")
    heal(world, [world.hosts["s1"], world.hosts["s2"]])
    perform(world, Clog(at_ms=0, sources=("s1",), targets=("s2",), for_ms=90_000))
    say(world, "s1", "s2", b"goes")
    world.run(world.now + SECOND)
    assert heard(world, "s2") == [b"waits", b"goes"]


# the actions


def test_link_conditions_apply_in_both_directions_and_end_in_time(world: World) -> None:
    good = way(world, "s2", "s3").delay
    perform(world, Link(at_ms=0, sources=("s1",), targets=("s2",), for_ms=1_000, delay_ms=30, loss=0.5, reorder=0.25))
    for one, other in (("s1", "s2"), ("s2", "s1")):
        assert (way(world, one, other).delay, way(world, one, other).loss) == (30_000, 0.5)
        assert way(world, one, other).reorder == 0.25
    assert way(world, "s2", "s3").delay == good
    world.run(world.now + 1_000_000)
    assert (way(world).delay, way(world).loss, way(world).reorder) == (good, 0.0, 0.0)


def test_a_healed_link_cannot_be_cut_or_degraded_again(world: World) -> None:
    perform(world, Cut(at_ms=0, sources=("s1",), targets=("s2", "s3"), for_ms=90_000))
    perform(world, Link(at_ms=0, sources=("s1",), targets=("s2",), for_ms=90_000, loss=1.0))
    say(world, "s1", "s2", b"waits")
    heal(world, [world.hosts["s1"], world.hosts["s2"]])
    perform(world, Cut(at_ms=0, sources=("s1",), targets=("s2",), for_ms=90_000))
    perform(world, Link(at_ms=0, sources=("s1",), targets=("s2",), for_ms=90_000, loss=1.0))
    say(world, "s1", "s2", b"goes")
    world.run(world.now + SECOND)
    assert heard(world, "s2") == [b"waits", b"goes"]
    assert not way(world, "s1", "s3").open  # a host outside the core is unchanged
    world.run(world.now + 100 * SECOND)
    assert way(world).open


def test_hangup_breaks_the_connection_and_leaves_the_path_open(world: World) -> None:
    perform(world, Hangup(at_ms=0, host="s1", other="s2"))
    world.run(world.now + SECOND)
    assert (losses(world, "s1"), losses(world, "s2")) == (
        ["the connection broke"],
        ["the peer closed the connection"],
    )
    meet(world, "s1", "s2")
    say(world, "s1", "s2", b"again")
    world.run(world.now + SECOND)
    assert heard(world, "s2") == [b"again"]


# connections


def dialled(world: World, address: str = "") -> list[str]:
    """Return the events of `s1` when it dials `s2`."""
    target = world.hosts["s2"]
    world.links.dial(world.hosts["s1"], target.peer, (address or target.address,))
    world.run(world.now + 10 * SECOND)
    events = [event for _, event in recorder(world, "s1").told]
    return [event.cause if isinstance(event, DialFailed) else type(event).__name__ for event in events]


def test_both_ends_are_notified_of_a_link() -> None:
    world = quiet(2)
    assert dialled(world) == ["PeerUp"]
    ((_, there),) = recorder(world, "s2").told
    assert isinstance(there, PeerUp)
    assert (there.peer, there.inbound) == (world.hosts["s1"].peer, True)


def test_a_dial_fails_for_a_wrong_peer_an_unknown_address_or_a_stopped_process() -> None:
    world = quiet(3)
    assert dialled(world, world.hosts["s3"].address) == ["refused"]
    recorder(world, "s1").told.clear()
    assert dialled(world, "/ip4/10.9.9.9/tcp/1") == ["timed out"]
    recorder(world, "s1").told.clear()
    world.hosts["s2"].process = None
    assert dialled(world) == ["refused"]


@pytest.mark.parametrize(("source", "target"), [("s1", "s2"), ("s2", "s1")])
def test_a_dial_times_out_across_a_one_way_partition_in_either_direction(source: str, target: str) -> None:
    world = quiet(2)
    perform(world, Cut(at_ms=0, sources=(source,), targets=(target,), for_ms=60_000, both=False))
    assert dialled(world) == ["timed out"]


def test_peers_notice_a_dead_process_unless_its_power_was_cut() -> None:
    for silently, missed in ((False, ["the peer's process has stopped"]), (True, [])):
        world = pair()
        world.links.gone(world.hosts["s1"], silently=silently)
        world.hosts["s1"].process = None
        world.run(world.now + 60 * SECOND)
        assert losses(world, "s2") == missed


def test_sending_on_a_half_open_link_reveals_that_it_is_closed(world: World) -> None:
    world.links.gone(world.hosts["s1"], silently=True)
    awake(world, world.hosts["s1"])
    say(world, "s2", "s1", b"are you there?")
    world.run(world.now + SECOND)
    (loss,) = losses(world, "s2")
    assert "no record" in loss
    assert heard(world, "s1") == []


def test_half_open_link_is_replaced_by_a_new_connection(world: World) -> None:
    world.links.gone(world.hosts["s1"], silently=True)
    awake(world, world.hosts["s1"])
    assert dialled(world) == ["PeerUp"]
    assert losses(world, "s2") == ["replaced by a new connection"]


# addresses that change, and carriers


def test_a_message_to_an_old_address_is_lost_without_notice_to_the_sender(world: World) -> None:
    old = world.hosts["s2"].address
    perform(world, Roam(at_ms=0, host="s2"))
    say(world, "s1", "s2", b"lost")
    world.run(world.now + 60 * SECOND)
    assert heard(world, "s2") == []
    assert (losses(world, "s1"), losses(world, "s2")) == ([], ["the host's address has changed"])
    new = world.hosts["s2"].address
    assert [event for _, event in recorder(world, "s2").told if isinstance(event, AddressesChanged)] == [
        AddressesChanged(addresses=(new,))
    ]
    assert (world.at_address(old), world.at_address(new)) == (None, world.hosts["s2"])


def test_dead_link_is_replaced_by_a_new_connection(world: World) -> None:
    perform(world, Roam(at_ms=0, host="s1"))
    world.run(world.now + 2 * SECOND)
    recorder(world, "s1").told.clear()
    assert dialled(world) == ["PeerUp"]
    assert losses(world, "s2") == ["replaced by a new connection"]
    say(world, "s2", "s1", b"again")
    world.run(world.now + SECOND)
    assert heard(world, "s1") == [b"again"]


def carried() -> World:
    """Return a world in which `s1` and `s2` accept no connections, and are linked through `s3`."""
    world = quiet(3, closed=("s1", "s2"))
    meet(world, "s1", "s3")
    meet(world, "s2", "s3")
    assert dialled(world, relayed_address(world.hosts["s3"].peer)) == ["PeerUp"]
    for name in EVERYONE:
        recorder(world, name).told.clear()
    return world


def test_a_relayed_connection_ends_when_the_relay_loses_the_other_end() -> None:
    world = carried()
    say(world, "s1", "s2", b"hello")
    world.run(world.now + SECOND)
    assert heard(world, "s2") == [b"hello"]
    world.links.disconnect(world.hosts["s3"], world.hosts["s1"].peer, "no answer")
    world.run(world.now + SECOND)
    relayed, direct = sorted(losses(world, "s1"), key=lambda loss: "relaying" not in loss)
    assert "to the relaying member" in relayed
    assert "peer closed" in direct
    (loss,) = losses(world, "s2")
    assert "relaying member lost" in loss


def test_a_member_that_silently_changes_address_stops_relaying() -> None:
    world = carried()
    perform(world, Roam(at_ms=0, host="s3"))
    say(world, "s1", "s2", b"lost")
    world.run(world.now + 60 * SECOND)
    assert (heard(world, "s2"), losses(world, "s1"), losses(world, "s2")) == ([], [], [])
    world.links.disconnect(world.hosts["s1"], world.hosts["s3"].peer, "no answer")
    world.run(world.now + SECOND)
    direct, relayed = losses(world, "s1")
    assert direct == "no answer"
    assert "to the relaying member" in relayed
