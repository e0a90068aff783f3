"""Full nodes detect members that are killed, cut off, falsely accused, or back again."""

from __future__ import annotations

import pytest

from chaos.simulator.links import DIAL_TIMEOUT
from consensus.accusations import Accusation, seal_accusation
from consensus.blocks import SuspendTx, encode_tx
from consensus.membership import MemberState
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import Failure, FailureKind, Propose, Success
from mesh.protocol.effects import RecordKind
from mesh.protocol.failover.detector import TIMER, Detector, Health
from mesh.protocol.trace import TraceKind
from tests.support.governed import NAMES, propose, settled, suspend
from tests.support.small_swarms import CREATORS_RULE, SimFederation
from wire.frame import pack_message
from wire.ids import SwarmId
from wire.time import SECOND
from wire.types import Channel, MessageType

CONFIG = NodeConfig()
CONFIRMED_WITHIN = 9 * SECOND


def swarm(sim: SimFederation, name: str) -> SwarmId:
    return sim.node(name).context.me.swarm


def health(sim: SimFederation, name: str, of: SwarmId) -> Health:
    return sim.node(name).services.find(Detector).health(of, sim.world.now)


def state(sim: SimFederation, name: str, of: SwarmId) -> MemberState:
    member = sim.node(name).context.chain.member(of)
    assert member is not None
    return member.state


def traced(sim: SimFederation, kind: TraceKind) -> list[tuple[str, str]]:
    """Return pairs of the recording host and the member that its record names."""
    return [
        (name, str(next(iter(record.fields.values()))))
        for name in NAMES
        if name in sim.swarms
        for record in sim[name].trace
        if record.kind is kind
    ]


@pytest.mark.long
@pytest.mark.parametrize("size", [3, 4, 5])
def test_a_member_that_is_killed_is_confirmed_failed_everywhere_and_keeps_its_vote(size: int) -> None:
    sim = settled(size)
    gone, others = swarm(sim, NAMES[size - 1]), NAMES[: size - 1]
    sim.world.crash(sim[NAMES[size - 1]])
    sim.world.run_until(
        lambda: all(health(sim, name, gone) is Health.FAILED for name in others), limit=CONFIRMED_WITHIN
    )
    logged = traced(sim, TraceKind.SUSPECTED)
    sim.world.run(80 * SECOND)
    assert {(state(sim, name, gone), health(sim, name, gone)) for name in others} == {
        (MemberState.ACTIVE, Health.FAILED)
    }
    assert traced(sim, TraceKind.SUSPECTED) == logged
    assert {about for _, about in traced(sim, TraceKind.FAILED)} == {NAMES[size - 1]}


@pytest.mark.long
def test_a_member_that_was_suspended_comes_back_by_proving_that_it_is_alive() -> None:
    sim = settled(3)
    gone = swarm(sim, "gamma")
    sim.world.crash(sim["gamma"])
    suspend(sim, "gamma")
    sim.world.start(sim["gamma"])
    sim.world.run_until(lambda: state(sim, "alpha", gone) is MemberState.ACTIVE, limit=30 * SECOND)
    sim.world.run(2 * CONFIG.accuse_again)
    assert state(sim, "alpha", gone) is MemberState.ACTIVE, "what was said before does not count afterwards"
    assert health(sim, "alpha", gone) is Health.ACTIVE


@pytest.mark.long
def test_four_members_still_need_three_votes_while_one_is_suspended() -> None:
    sim = settled(4)
    sim.world.crash(sim["delta"])
    suspend(sim, "delta")
    assert isinstance(propose(sim, "alpha"), Success)
    sim.world.crash(sim["gamma"])
    sim.world.run(2 * CONFIG.profile.contact_window)
    command = Propose(subject="PRIORITY_CHANGE", action="set_priority", details={}, deadline_s=5, wait=True)
    refused = sim.world.ask(sim["alpha"], command)
    assert isinstance(refused, Failure)
    assert refused.kind is FailureKind.NO_QUORUM


def test_two_disconnected_members_probe_through_a_third_and_accuse_nobody() -> None:
    sim = settled(3)
    sim.world.partition([sim["alpha"]], [sim["beta"]])
    sim.world.run(60 * SECOND)
    assert health(sim, "alpha", swarm(sim, "beta")) is Health.ACTIVE
    assert traced(sim, TraceKind.SUSPECTED) == []


@pytest.mark.long
def test_isolated_minority_suspects_the_others_but_confirms_no_failure() -> None:
    sim = settled(5)
    few, many = NAMES[:2], NAMES[2:]
    sim.world.partition([sim[name] for name in few], [sim[name] for name in many])
    sim.world.run(20 * SECOND)
    assert all(health(sim, name, swarm(sim, "gamma")) is Health.SUSPECTED for name in few)
    assert all(health(sim, name, swarm(sim, "alpha")) is Health.FAILED for name in many)
    sim.world.heal()
    sim.world.run(30 * SECOND)
    assert all(health(sim, name, swarm(sim, other)) is Health.ACTIVE for name in NAMES for other in NAMES)


@pytest.mark.long
def test_a_member_that_was_cut_off_does_not_count_that_time_as_silence_of_others() -> None:
    sim = settled(4)
    sim.world.partition([sim["delta"]], [sim[name] for name in NAMES[:3]])
    sim.world.run(40 * SECOND)
    sim.world.heal()
    sim.world.partition([sim["delta"]], [sim["alpha"]])  # the link to alpha comes back a little later
    sim.world.run(2 * SECOND)
    sim.world.heal()
    sim.world.run(30 * SECOND)
    assert [about for name, about in traced(sim, TraceKind.SUSPECTED) if name == "delta"] == []


@pytest.mark.long
def test_old_accusations_do_not_fail_a_member_that_answers_again() -> None:
    sim = settled(4)
    sim.world.partition([sim["alpha"]], [sim[name] for name in NAMES[1:4]])
    sim.world.run(20 * SECOND)
    sim.world.heal()
    sim.world.run_until(lambda: all(health(sim, name, swarm(sim, "alpha")) is Health.ACTIVE for name in NAMES[1:4]))
    sim.world.run(2 * SECOND)
    before = traced(sim, TraceKind.FAILED)
    assert {name for name, _ in before} == set(NAMES[1:4])
    sim.world.run(60 * SECOND)
    assert traced(sim, TraceKind.FAILED) == before


def slander(
    sim: SimFederation, liar: str, victim: str, incarnation: int = 0, to: str | None = None, ahead_ms: int = 0
) -> None:
    """`liar` falsely accuses `victim`, to one member or to all, with a date this far ahead."""
    context = sim.node(liar).context
    accused = context.chain.state.membership.by_name(victim)
    assert accused is not None
    body = Accusation(
        federation=context.federation,
        epoch=context.chain.epoch,
        accuser=context.me.swarm,
        accused=accused.swarm,
        term=1,
        incarnation=incarnation,
        seq=0,
        head=bytes(32),
        made_ms=context.wall_ms(sim.world.now) + ahead_ms,
    )
    raw = seal_accusation(body, context.me.queen_key)
    message = pack_message(MessageType.ACCUSE, raw)
    for name in sim.swarms if to is None else (to,):
        if name != liar and sim[name].machine is not None:
            sim.world.hear(sim[name], sim[liar], Channel.PRIORITY, message)


@pytest.mark.long
def test_falsely_accused_member_refutes_the_accusation() -> None:
    sim = settled(4)
    victim = swarm(sim, "beta")
    slander(sim, "alpha", "beta")
    sim.world.run(2 * SECOND)
    assert sim.node("beta").context.incarnation == 1
    assert traced(sim, TraceKind.REFUTED) == [("beta", "alpha")]
    slander(sim, "alpha", "beta", to="gamma")
    assert sim.node("gamma").context.counters["accusations_refuted"] == 1
    sim.world.run(2 * CONFIG.accuse_again)
    assert all(health(sim, name, victim) is Health.ACTIVE for name in NAMES[:4])
    assert traced(sim, TraceKind.FAILED) == []


def test_accusations_add_up_even_if_a_member_missed_a_refutation() -> None:
    """beta refuted and died while gamma was down. The accusations of alpha and gamma must still add up."""
    sim = settled(3)
    victim = swarm(sim, "beta")
    slander(sim, "alpha", "beta")
    sim.world.run(2 * SECOND)
    sim.world.crash(sim["gamma"])
    sim.world.crash(sim["beta"])
    sim.world.start(sim["gamma"])
    both = ("alpha", "gamma")
    sim.world.run_until(lambda: all(health(sim, name, victim) is Health.FAILED for name in both), 9 * SECOND)


def test_incarnation_is_persisted_before_it_is_sent() -> None:
    sim = settled(3)
    slander(sim, "alpha", "beta")
    assert [kind for kind, _ in sim["beta"].records].count(RecordKind.INCARNATION) == 1
    sim.world.crash(sim["beta"])
    sim.world.start(sim["beta"])
    assert sim.node("beta").context.incarnation == 1
    sim.world.run(5 * SECOND)
    slander(sim, "alpha", "beta", incarnation=1)
    assert sim.node("beta").context.incarnation == 2


def accusers(sim: SimFederation, name: str, of: SwarmId) -> tuple[SwarmId, ...]:
    return sim.node(name).services.find(Detector).accusers(of, sim.world.now)


@pytest.mark.long
def test_refutation_interrupted_by_a_crash_is_sent_after_the_restart(monkeypatch) -> None:
    """Gossip right after a start is lost, because GossipSub does not know its peers' topics yet."""
    sim = settled(4)
    monkeypatch.setattr(sim.world.gossip, "publish", lambda host, topic, message: None)
    victim = swarm(sim, "beta")
    slander(sim, "alpha", "beta")
    sim.world.crash(sim["beta"])
    assert accusers(sim, "gamma", victim) == (swarm(sim, "alpha"),)
    sim.world.start(sim["beta"])
    sim.world.run_until(lambda: not any(accusers(sim, name, victim) for name in ("gamma", "delta")), 3 * SECOND)


def test_a_refutation_reaches_a_member_that_had_no_link_then() -> None:
    sim = settled(4)
    victim = swarm(sim, "beta")
    slander(sim, "alpha", "beta")
    sim.world.partition([sim["gamma"]], [sim[name] for name in ("alpha", "beta", "delta")])
    sim.world.run(SECOND)
    assert (accusers(sim, "gamma", victim), accusers(sim, "delta", victim)) == ((swarm(sim, "alpha"),), ())
    sim.world.heal()
    sim.world.run_until(lambda: not accusers(sim, "gamma", victim), DIAL_TIMEOUT + 3 * SECOND)


@pytest.mark.long
@pytest.mark.parametrize("incarnation", [(1 << 63) - 1, 1 << 62, (1 << 20) + 2])
def test_an_accusation_with_a_huge_incarnation_is_ignored(incarnation: int) -> None:
    """An accusation with a huge incarnation is ignored. A heartbeat that exceeded it would get its sender banned."""
    sim = settled(4)
    slander(sim, "alpha", "beta")
    slander(sim, "alpha", "beta", incarnation=incarnation)
    assert sim.node("beta").context.incarnation == 1
    assert sim.node("beta").context.counters["accusations_absurd"] == 1
    slander(sim, "alpha", "beta", incarnation=(1 << 20) + 1)
    assert sim.node("beta").context.incarnation == (1 << 20) + 2, "a damaged disk may have forgotten so many"
    sim.world.run(30 * SECOND)
    assert all(sim.node(name).context.counters["offence_decode"] == 0 for name in NAMES[:4])


@pytest.mark.long
@pytest.mark.parametrize(
    ("incarnation", "ahead_ms"),
    [
        pytest.param(5, 0, id="of an incarnation that nobody reached"),
        pytest.param(0, 3_600_000, id="from the future"),
        pytest.param(0, 9_999, id="from the future by the clock of some"),
        pytest.param(5, 3_600_000, id="both"),
    ],
)
def test_dishonest_accuser_does_not_invalidate_the_other_accusations(incarnation: int, ahead_ms: int) -> None:
    sim = settled(4)
    gone, honest = swarm(sim, "delta"), NAMES[1:3]
    sim["beta"].clock_skew_ms = -1_000
    sim.world.crash(sim["delta"])
    for _ in range(10):
        slander(sim, "alpha", "delta", incarnation, ahead_ms=ahead_ms)
        sim.world.run(2 * SECOND)
    for node in map(sim.node, honest):
        time_ms = node.context.chain_ms(sim.world.now)
        evidence = node.services.find(Detector).evidence(gone, time_ms)
        node.context.chain.check_transaction(encode_tx(SuspendTx(evidence.accusations)), time_ms - 1_000)


def test_failure_detection_is_off_while_the_creator_governs() -> None:
    sim = SimFederation("alpha", "beta", config=CREATORS_RULE)
    sim.form()
    sim.world.run(5 * SECOND)
    sim.world.crash(sim["beta"])
    sim.world.run(20 * SECOND)
    assert sim.node("alpha").context.timers.when(TIMER) is None
    assert traced(sim, TraceKind.SUSPECTED) == []
