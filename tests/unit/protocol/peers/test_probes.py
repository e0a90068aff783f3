"""The two ends of a link take turns to probe, and notice silence in time."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest

from lending.protocol.config import NodeConfig
from mesh.protocol.messages import Hello, Ping
from mesh.protocol.peers.links import Link, Links
from mesh.protocol.peers.relaying import relayed_address
from wire.ids import PeerId, SwarmId
from wire.time import SECOND

CONFIG = NodeConfig()
PERIOD = CONFIG.profile.probe
HELLO = Hello(1, bytes(32), bytes(16), 1, bytes(16), 0, 0, bytes(32), 0, None, "x", "test")


def greeted(links: Links, *, inbound: bool = False, name: str = "a") -> Link:
    """A link on which both sides have just said HELLO."""
    link = links.up(PeerId(name), "", inbound, 0)
    links.belongs(link, SwarmId(name.encode() * 16))
    links.heard(link, HELLO)
    return link


def established(links: Links, name: str = "a") -> Link:
    """A link on which it is our turn to probe now."""
    link = greeted(links, name=name)
    links.ask(link.peer, 0)
    return link


def pong(links: Links, link: Link, now: int) -> bool:
    return links.pong(link, Ping(link.ping_nonce, 0, 0, bytes(32)), 0, now)


@pytest.mark.parametrize(("inbound", "first"), [(False, PERIOD), (True, PERIOD + PERIOD // 4)])
def test_the_dialling_end_sends_the_first_ping_after_hello(inbound: bool, first: int) -> None:
    links = Links(CONFIG)
    link = greeted(links, inbound=inbound)
    assert links.next_deadline() == first
    assert links.due_pings(first - 1) == ([], [])
    assert links.due_pings(first) == ([link], [])


def test_after_a_pong_a_node_waits_for_the_other_end_to_ping() -> None:
    links = Links(CONFIG)
    link = established(links)
    links.due_pings(0)
    assert pong(links, link, 1_000)
    assert links.next_deadline() == PERIOD + PERIOD // 4


def test_a_pinged_node_pings_back_a_period_later() -> None:
    links = Links(CONFIG)
    link = greeted(links, inbound=True)
    links.pinged(link, PERIOD // 2)
    assert links.next_deadline() == PERIOD // 2 + PERIOD


def test_both_ends_share_one_ping_per_period() -> None:
    ends = [Links(CONFIG), Links(CONFIG)]
    sides = [greeted(ends[0]), greeted(ends[1], inbound=True)]
    asked = [0, 0]
    while (now := min(end.next_deadline() or 0 for end in ends)) <= 21 * PERIOD:
        for own, other in ((0, 1), (1, 0)):
            for link in ends[own].due_pings(now)[0]:
                asked[own] += 1
                ends[other].pinged(sides[other], now + 500)
                assert pong(ends[own], link, now + 1_000)
    assert asked == [10, 10]


def test_unanswered_ping_is_repeated_even_if_the_peer_keeps_pinging() -> None:
    links = Links(CONFIG)
    link = established(links)
    links.due_pings(0)
    links.pinged(link, PERIOD // 2)
    assert links.next_deadline() == PERIOD
    assert links.due_pings(PERIOD) == ([link], [])
    assert link.missed == 1


def test_a_peer_that_keeps_pinging_is_pinged_after_three_periods() -> None:
    links = Links(CONFIG)
    link = established(links)
    links.due_pings(0)
    assert pong(links, link, 1_000)
    for step in range(1, 30):
        links.pinged(link, step * PERIOD // 10)
    assert links.next_deadline() == 3 * PERIOD


def test_unanswered_ping_is_repeated_with_backoff_until_the_link_is_lost() -> None:
    links = Links(CONFIG)
    link = established(links)
    asks, waits, gives_up = ([link], []), ([], []), ([], [link])
    outcomes = [links.due_pings(number * PERIOD) for number in range(2 * CONFIG.profile.missed_probes + 1)]
    assert outcomes == [asks, asks, waits, asks, waits, waits, gives_up]


def test_a_peer_that_missed_pings_is_pinged_again_once_it_is_heard_from() -> None:
    """The peer's answer to the last ping was lost. Without another ping, the link would be closed."""
    links = Links(CONFIG)
    link = established(links)
    for number in range(5):
        links.due_pings(number * PERIOD)
    asked = []
    for number in range(5, 10):
        link.last_heard = number * PERIOD
        asked += [number] * len(links.due_pings(number * PERIOD)[0])
    assert asked == [7]
    assert pong(links, link, 9 * PERIOD + 1_000)
    assert link.missed == 0


@pytest.mark.parametrize(("carrier_answers", "misses"), [(False, 1), (True, 2)])
def test_a_relayed_connection_closes_sooner_if_the_relay_is_silent_too(carrier_answers: bool, misses: int) -> None:
    links = Links(CONFIG)
    carrier, link = established(links, "carrier"), established(links)
    link.address = relayed_address(carrier.peer)
    for number in range(2 * CONFIG.profile.missed_probes + 1):
        asked, lost = links.due_pings(number * PERIOD)
        if carrier in asked and carrier_answers:
            assert pong(links, carrier, number * PERIOD + 1_000)
        if link in lost:
            break
    assert link.missed == misses * CONFIG.profile.missed_probes


def test_pong_that_takes_longer_than_a_period_still_counts() -> None:
    links = Links(CONFIG)
    link = established(links)
    for number in range(3):
        links.due_pings(number * PERIOD)
    assert pong(links, link, 2 * PERIOD + PERIOD // 2)
    assert (link.missed, link.rtt) == (0, PERIOD + PERIOD // 2)


def test_local_lag_does_not_count_as_a_missed_ping() -> None:
    links = Links(CONFIG)
    link = established(links)
    links.due_pings(0)
    for late, missed in ((PERIOD // 4, 0), (PERIOD // 4 - 1, 1)):
        at = links.next_deadline()
        assert at is not None
        assert links.due_pings(at + late) == ([link], [])
        assert link.missed == missed


def test_pong_resets_the_count_of_missed_pings() -> None:
    links = Links(CONFIG)
    link = established(links)
    links.due_pings(0)
    links.due_pings(PERIOD)
    assert pong(links, link, PERIOD + 1_000)
    assert link.missed == 0


def test_late_pong_is_timestamped_at_its_ping() -> None:
    links = Links(CONFIG)
    link = established(links)
    links.due_pings(7)
    links.due_pings(PERIOD + 7)
    assert links.pong(link, Ping(link.ping_nonce - 1, 0, 0, bytes(32)), 0, PERIOD + 1_000)
    assert (link.ping_sent, link.missed, link.acked, link.clock_offset_ms) == (None, 0, 7, None)
    assert [pong(links, link, PERIOD + 2_000) for _ in range(2)] == [True, False]
    assert link.acked == PERIOD + 7


@pytest.mark.parametrize("offset", [-1, 1])
def test_unsolicited_pong_is_ignored(offset: int) -> None:
    links = Links(CONFIG)
    link = established(links)
    links.due_pings(0)
    pong(links, link, 1_000)
    links.due_pings(2 * PERIOD)
    assert not links.pong(link, Ping(link.ping_nonce + offset, 0, 0, bytes(32)), 0, 2 * PERIOD + 1_000)
    assert link.ping_sent == 2 * PERIOD


@pytest.mark.parametrize(
    ("held", "slow", "round_trip", "timeout"),
    [
        pytest.param(12, 3, PERIOD // 2, 2 * PERIOD, id="most are slow"),
        pytest.param(12, 2, PERIOD // 2, PERIOD, id="two are slow"),
        pytest.param(12, 5, 60 * PERIOD, 10 * PERIOD, id="bounded"),
        pytest.param(8, 5, PERIOD // 2, PERIOD, id="a small federation"),
    ],
)
def test_the_timeout_follows_the_round_trips(held: int, slow: int, round_trip: int, timeout: int) -> None:
    links = Links(CONFIG)
    every = [established(links, chr(ord("a") + number)) for number in range(held)]
    links.due_pings(0)
    for number, link in enumerate(every):
        pong(links, link, round_trip if number >= held - slow else 1_000)
    assert links.timeout == timeout


@pytest.mark.parametrize(
    ("links_held", "period"),
    [
        pytest.param(1, PERIOD, id="few"),
        pytest.param(32, PERIOD, id="as many as the bound allows"),
        pytest.param(64, 2 * PERIOD, id="twice as many"),
    ],
)
def test_the_period_is_longer_with_many_links(links_held: int, period: int) -> None:
    assert PERIOD == SECOND
    links = Links(replace(CONFIG, profile=replace(CONFIG.profile, pings_per_second=16)))
    for number in range(links_held):
        established(links, name=chr(ord("!") + number))
    assert links.ping_period() == period


def test_an_unanswered_ping_is_repeated_after_the_period_of_the_profile() -> None:
    links = Links(CONFIG)
    link = established(links)
    for number in range(8 * CONFIG.profile.pings_per_second):
        links.pinged(greeted(links, name=chr(ord("b") + number), inbound=True), 100 * PERIOD)
    assert links.ping_period() > 4 * PERIOD
    assert links.due_pings(0)[0] == [link]
    assert links.next_deadline() == PERIOD
    assert links.due_pings(PERIOD)[0] == [link]
    assert pong(links, link, PERIOD + 1)
    assert link.next_ping > PERIOD + links.ping_period()


def test_pings_due_about_the_same_time_leave_together() -> None:
    links = Links(CONFIG)
    first, second, third = (established(links, name=name) for name in "abc")
    second.next_ping, third.next_ping = PERIOD // 20, PERIOD // 2
    assert links.due_pings(0) == ([first, second], [])
    assert links.next_deadline() == PERIOD // 2
    assert links.due_pings(PERIOD // 2) == ([third], [])


def test_flapping_backups_do_not_keep_a_node_in_the_linking_state() -> None:
    links = Links(CONFIG)
    for now in (0, 60 * SECOND):
        for number in range(9):  # a queen and eight backups
            link = links.up(PeerId(str(number)), "", True, now)
            links.belongs(link, SwarmId(bytes(16)), queen=number == 0)
            links.heard(link, HELLO)
        assert links.linking(now) == (now == 0)
        for link in links.all():
            links.down(link.peer)


@pytest.mark.parametrize(
    ("software", "expected"),
    [("zenmesh/0.11.0", True), ("zenmesh/0.12.0.dev0", False), ("zenmesh/1.0.0", False), ("another-peer/1", True)],
)
def test_only_a_connected_peer_counts_as_running_the_previous_release(software, expected):
    links = Links(CONFIG)
    link = greeted(links)
    links.heard(link, msgspec.structs.replace(link.hello, software=software))
    assert links.runs_previous_release(link.peer) == expected
    links.down(link.peer)
    assert not links.runs_previous_release(link.peer)
    links.up(link.peer, "/ip4/127.0.0.1/tcp/1", inbound=True, now=0)
    assert not links.runs_previous_release(link.peer)
