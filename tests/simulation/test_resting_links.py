"""In a large federation most links rest (they carry no regular PINGs), and nodes still notice every failure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from chaos.faults.dispatch import perform
from chaos.scenarios.actions import Clog, Cut, Lag, Left, Link, Task
from chaos.scenarios.scenario import Scenario
from chaos.simulator.host import Host
from chaos.simulator.world import SECOND, World
from mesh.protocol.commands import FailureKind, Propose, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import QuorumState, common_reach
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.events import MessageReceived
from mesh.protocol.failover.detector import Detector, Health
from mesh.protocol.failover.watchlist import Watchlist
from mesh.protocol.messages import ProbeReport, ProbeRequest
from mesh.protocol.node.dispatch import Dispatch
from mesh.protocol.outbox import pack
from mesh.protocol.replication.quorum_contact import QuorumContact
from tests.support import images
from tests.support.small_world import NoTrace
from wire.types import Channel, MessageType

PROPOSAL = Propose(
    subject="FEDERATION_POLICY", action="set_parameter", details={"name": "entries_per_owner", "value": 20_000}
)


@images.cached
def at_rest(swarms: int = 14, **settings: Any) -> tuple[World, list[Host]]:
    """Start a governed world, and run it for ten seconds. Return it, and its hosts in ring order (by peer id)."""
    world = World(Scenario(seed=1, swarms=swarms, govern=True, **settings))
    world.trace = NoTrace()
    for host in world.hosts.values():
        world.start(host)
    world.run(10 * SECOND)
    return world, sorted(world.hosts.values(), key=lambda host: host.peer)


def context(host: Host) -> Context:
    return host.process.node.context


def now(world: World, host: Host) -> int:
    return host.clocks.monotonic(world.now)


def within(world: World, seconds: float, holds: Callable[[], bool]) -> bool:
    return world.run_until(holds, world.now + int(seconds * SECOND))


def cut(world: World, one: Sequence[Host], other: Sequence[Host]) -> None:
    sources, targets = (tuple(host.name for host in side) for side in (one, other))
    perform(world, Cut(at_ms=0, sources=sources, targets=targets, for_ms=100_000))


def health(world: World, host: Host, of: Host) -> Health:
    return host.process.node.services.find(Detector).health(of.home.swarm, now(world, host))


def received(hosts: Sequence[Host], kind: str = "") -> int:
    counters = (context(host).counters for host in hosts)
    return sum(count for one in counters for name, count in one.items() if name.startswith(f"received_{kind}"))


def test_idle_node_receives_no_more_messages_with_20_members_than_with_5() -> None:
    rates = []
    for swarms in (5, 20):
        world, hosts = at_rest(swarms)
        before = received(hosts)
        world.run(75 * SECOND)
        rates.append((received(hosts) - before) / swarms)
        assert {common_reach(context(host), now(world, host)).weight for host in hosts} == {swarms}
    assert rates[1] < 1.1 * rates[0]


def test_power_loss_is_detected_as_quickly_as_in_a_small_federation() -> None:
    world, (victim, *others) = at_rest()
    world.crashed(victim, "power cut", Left.POWER_CUT)
    assert within(world, 4.75, lambda: all(health(world, host, victim) is Health.FAILED for host in others))


def test_both_halves_of_the_ring_notice_a_partition() -> None:
    world, hosts = at_rest()
    cut(world, hosts[:7], hosts[7:])
    world.run(world.now + 7 * SECOND)
    assert {common_reach(context(host), now(world, host)).weight for host in hosts} == {7}


def test_a_path_that_breaks_between_two_members_is_found_and_nobody_is_accused() -> None:
    world, hosts = at_rest()
    one, other = hosts[0], hosts[7]
    link = context(one).links.get(other.peer)
    cut(world, [one], [other])
    assert within(world, 45, lambda: context(one).links.get(other.peer) is not link)
    assert received(hosts, "accuse") == 0


def test_false_alarms_cost_one_ping_per_period_and_cause_no_suspicion() -> None:
    world, hosts = at_rest()
    host, liar, victim = hosts[0], hosts[1], hosts[7]
    link = context(host).links.get(victim.peer)
    pings, alarm = link.ping_nonce, pack(MessageType.PROBE_ALARM, ProbeRequest(swarm=victim.home.swarm))
    for _ in range(50):
        host.process.feed(MessageReceived(peer=liar.peer, channel=Channel.PRIORITY, message=alarm))
        assert not within(world, 0.1, lambda: health(world, host, victim) is not Health.ACTIVE)
    assert 3 <= link.ping_nonce - pings <= 6


def test_node_accepts_a_proposal_only_if_a_quorum_is_currently_answering() -> None:
    world, (lone, *others) = at_rest(20)
    cut(world, [lone], others)
    assert common_reach(context(lone), now(world, lone)).state is QuorumState.QUORATE
    refused, taken = world.ask(lone, PROPOSAL), world.ask(others[9], PROPOSAL)
    assert within(world, 10, lambda: refused in lone.replies and taken in others[9].replies)
    assert lone.replies[refused].kind is FailureKind.NO_QUORUM
    assert isinstance(others[9].replies[taken], Success)


def test_a_queen_keeps_its_quorum_until_its_backup_follows_it() -> None:
    world, hosts = at_rest(backups=("s3",))
    queen, backup = world.hosts["s3"], next(host for host in hosts if host.home.term == 0)
    contact = queen.process.node.services.find(QuorumContact)
    assert not within(world, 10, lambda: contact.closed(now(world, queen)))
    world.crashed(queen, "power cut", Left.POWER_CUT)
    assert within(world, 15, lambda: context(backup).signing)


def test_borrower_and_lender_watch_each_other_while_they_work() -> None:
    world, hosts = at_rest(agents=("s1",))
    lender = world.hosts["s1"]
    borrower = hosts[hosts.index(lender) - 7]
    ends = context(lender).links.get(borrower.peer), context(borrower).links.get(lender.peer)
    perform(world, Task(at_ms=0, host=borrower.name))
    world.run(world.now + SECOND)
    assert not context(borrower).counters["tasks_done"]
    assert within(world, 90, lambda: any(link.resting for link in ends))
    assert context(borrower).counters["tasks_done"]
    assert within(world, 90, lambda: all(link.resting for link in ends))


def test_the_end_of_a_task_replaces_pings_for_a_while_and_a_cut_is_still_noticed() -> None:
    world, hosts = at_rest(agents=("s1",))
    lender = world.hosts["s1"]
    borrower = hosts[hosts.index(lender) - 7]
    link = context(borrower).links.get(lender.peer)
    perform(world, Task(at_ms=0, host=borrower.name))
    assert within(world, 90, lambda: context(borrower).counters["tasks_done"] == 1)
    assert within(world, 4, lambda: link.resting)
    cut(world, [borrower], [lender])
    assert within(world, 9, lambda: link.missed > 0)


def test_overloaded_nodes_recover_and_detect_failures_as_quickly_as_before() -> None:
    world, hosts = at_rest()
    before = received(hosts)
    world.run(world.now + 20 * SECOND)
    idle = received(hosts) - before
    for host in hosts:
        perform(world, Lag(at_ms=0, host=host.name, ms=1_200, for_ms=40_000))
    world.run(world.now + 20 * SECOND)
    before = received(hosts)
    world.run(world.now + 20 * SECOND)
    assert received(hosts) - before <= idle
    assert received(hosts, "accuse") == 0
    assert within(world, 50, lambda: not any(context(host).links.slow for host in hosts))
    cut(world, hosts[:1], hosts[1:])
    assert within(world, 6, lambda: {health(world, host, hosts[0]) for host in hosts[1:]} == {Health.FAILED})


def test_a_long_partition_is_not_probed_every_period() -> None:
    world, hosts = at_rest(20)
    cut(world, hosts[:10], hosts[10:])
    world.run(world.now + 36 * SECOND)
    before = received(hosts, "probe_request")
    world.run(world.now + 16 * SECOND)
    assert 0 < received(hosts, "probe_request") - before <= 20 * 10


def test_one_collector_forwards_the_accusations_that_confirm_a_failure() -> None:
    world, (victim, *others) = at_rest()
    world.crashed(victim, "killed")
    assert within(world, 4, lambda: all(health(world, host, victim) is Health.FAILED for host in others))
    world.run(world.now + 5 * SECOND)
    assert sorted(received([host], "accuse") for host in others) == [7] * 12 + [12]


def test_a_failure_is_confirmed_though_its_collector_withholds_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Detector, "_collect", lambda *_: None)
    world, (victim, *others) = at_rest()
    world.crashed(victim, "killed")
    assert within(world, 7, lambda: all(health(world, host, victim) is Health.FAILED for host in others))


def test_three_neighbours_that_lose_power_together_are_all_found() -> None:
    world, hosts = at_rest()
    for victim in hosts[:3]:
        world.crashed(victim, "power cut", Left.POWER_CUT)
    assert within(world, 7, lambda: {health(world, a, b) for a in hosts[3:] for b in hosts[:3]} == {Health.FAILED})


def test_voters_that_stay_away_keep_their_votes_and_cost_few_messages() -> None:
    world, hosts = at_rest(10)
    dead, live = hosts[:3], hosts[3:]
    for victim in dead:
        world.crashed(victim, "killed")
    world.run(world.now + 70 * SECOND)
    accused, asked = received(live[:1], "accuse"), received(live, "probe_request")
    world.run(world.now + 30 * SECOND)
    assert 0 < received(live[:1], "accuse") - accused <= len(dead) * len(live)
    assert 0 < received(live, "probe_request") - asked <= len(dead) * len(live) * 3 * 2, "three links, every 16 s"
    assert {health(world, host, victim) for host in live for victim in dead} == {Health.FAILED}
    assert {len(context(host).chain.validators()) for host in live} == {10}


def test_half_of_the_voters_submit_nothing_and_settle_when_the_others_return() -> None:
    world, hosts = at_rest(10)
    for victim in hosts[:5]:
        world.crashed(victim, "killed")
    world.run(world.now + 80 * SECOND)
    assert received(hosts[5:], "tx_submit") == 0
    for victim in hosts[:5]:
        world.start(victim)
    assert within(world, 15, lambda: {health(world, a, b) for a in hosts for b in hosts} == {Health.ACTIVE})
    assert {len(context(host).chain.validators()) for host in hosts} == {10}


def test_announcements_of_a_large_full_mesh_use_no_gossip(monkeypatch: pytest.MonkeyPatch) -> None:
    gossiped = []
    monkeypatch.setattr(Dispatch, "gossip", lambda self, topic, message, now, out: gossiped.append(message))
    _, hosts = at_rest()
    assert gossiped == []
    assert {len(host.process.node.services.find(Announcing).announcements) for host in hosts} == {13}


def test_returning_nodes_wait_for_stragglers_and_then_accuse_at_most_eight() -> None:
    world, hosts = at_rest(24)
    dead, returning, live = hosts[:9], hosts[9:21], hosts[21:]
    for victim in (*dead, *returning):
        world.crashed(victim, "killed")
    world.run(world.now + 10 * SECOND)
    for victim in returning:
        world.start(victim)
        world.run(world.now + (4 * SECOND if victim in returning[-3:] else SECOND // 10))
    assert received(live, "accuse") == 0
    first_eight = Counter({Health.FAILED: 8, Health.SUSPECTED: 1})
    assert within(world, 30, lambda: Counter(health(world, live[0], victim) for victim in dead) == first_eight)


def test_false_reports_of_one_member_do_not_prevent_a_failover() -> None:
    world, hosts = at_rest(backups=("s3",))
    queen, liar, backup = world.hosts["s3"], world.hosts["s5"], next(host for host in hosts if host.home.term == 0)
    world.crashed(queen, "power cut", Left.POWER_CUT)
    report = pack(MessageType.PROBE_REPORT, ProbeReport(swarm=queen.home.swarm))
    for _ in range(40):
        for host in (one for one in hosts if one not in (queen, liar)):
            host.process.feed(MessageReceived(peer=liar.peer, channel=Channel.PRIORITY, message=report))
        world.run(world.now + SECOND // 2)
    assert context(backup).signing


def test_a_queen_with_a_backup_writes_though_answers_take_almost_two_seconds() -> None:
    world, hosts = at_rest(20, backups=("s3",))
    queen, names = world.hosts["s3"], tuple(host.name for host in hosts)
    perform(world, Link(at_ms=0, sources=names, targets=names, for_ms=100_000, delay_ms=900))
    world.run(world.now + 15 * SECOND)
    contact = queen.process.node.services.find(QuorumContact)
    assert context(queen).links.slow
    assert not within(world, 20, lambda: contact.closed(now(world, queen)))


def test_links_that_never_rest_stay_in_reach_while_the_timeout_is_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Watchlist, "_needed", lambda self, link, now: True)
    world, hosts = at_rest(11)
    names = tuple(host.name for host in hosts)
    perform(world, Clog(at_ms=0, sources=names, targets=names, for_ms=4_000))
    world.run(world.now + 7 * SECOND)
    assert all(context(host).links.slow for host in hosts)
    for _ in range(40):
        world.run(world.now + SECOND // 2)
        assert {common_reach(context(host), now(world, host)).weight for host in hosts} == {11}
