"""The status shows each member's health, with its time and source, and whether a quorum is reachable."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from bootstrap.daemon.gauges import gauges_of
from consensus.blocks import Core, QuarantineTx, encode_tx
from consensus.membership import MemberState
from mesh.protocol.commands import GetMembers, GetStatus
from mesh.protocol.core.reachability import CARRY, REMEDY, Power, QuorumState, Reach
from mesh.protocol.failover.detector import Detector, Health
from mesh.protocol.failover.health import HealthBook
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.outbox import Outbox
from tests.support.governed import propose, result, settled, suspend
from tests.support.outcomes import mentions
from tests.support.small_swarms import CREATORS_RULE, SimFederation
from tests.support.small_world import WALL_START_MS
from wire import cbor, cose
from wire.ids import PublicKey, SwarmId, sha256, swarm_id_of
from wire.time import SECOND
from wire.types import ContentType


def health(sim: SimFederation, name: str, of: str) -> Any:
    """Return a member's health at a node. The status and the list of members must agree."""
    shown = []
    for operation in (GetStatus(), GetMembers()):
        rows: Any = result(sim.world.ask(sim[name], operation))["members"]
        shown += [row["health"] for row in rows if row["swarm"] == of]
    assert shown[0] == shown[1]
    return shown[0]


def quorum(sim: SimFederation, name: str) -> Any:
    return result(sim.world.ask(sim[name], GetStatus()))["quorum"]


def wall_ms(sim: SimFederation) -> int:
    return WALL_START_MS + sim.world.now // 1000


def swarm_of(sim: SimFederation, name: str) -> SwarmId:
    return swarm_id_of(sim.swarms[name].root.public)


def state_of(sim: SimFederation, name: str) -> MemberState:
    member = sim.node("alpha").context.chain.member(swarm_of(sim, name))
    assert member is not None
    return member.state


ACTIVE = {"state": "active", "since_ms": None, "accused_by": []}


@pytest.mark.long
def test_health_follows_a_member_from_active_to_suspended_and_back() -> None:
    sim = settled(4)
    assert [health(sim, "alpha", name) for name in ("alpha", "beta", "gamma", "delta")] == [ACTIVE] * 4
    swarm, killed_ms = swarm_of(sim, "delta"), wall_ms(sim)
    sim.world.crash(sim["delta"])
    detector = sim.node("alpha").services.find(Detector)
    sim.world.run_until(lambda: detector.health(swarm, sim.world.now) is Health.FAILED)
    failed = health(sim, "alpha", "delta")
    assert failed["state"] == "failed"
    assert abs(failed["since_ms"] - wall_ms(sim)) < 100, "since it was confirmed, which was just now"
    assert set(failed["accused_by"]) <= {"alpha", "beta", "gamma"}
    assert len(failed["accused_by"]) >= 2, "more than half of three"
    suspend(sim, "delta")
    sim.world.run(SECOND)
    suspended = health(sim, "beta", "delta")
    assert suspended["state"] == "suspended"
    assert killed_ms < suspended["since_ms"] <= wall_ms(sim)
    assert len(suspended["accused_by"]) >= 2
    assert health(sim, "gamma", "delta") == suspended, "the chain says so: everybody shows the same"
    sim.world.crash(sim["beta"])
    sim.world.start(sim["beta"])
    sim.world.run(5 * SECOND)
    assert health(sim, "beta", "delta") == suspended, "after a start too"
    sim.world.start(sim["delta"])
    sim.world.run_until(lambda: state_of(sim, "delta") is MemberState.ACTIVE, limit=30 * SECOND)
    sim.world.run(SECOND)
    assert health(sim, "alpha", "delta") == ACTIVE


def test_a_member_that_is_cut_off_shows_whom_it_suspects_and_accuses_nobody() -> None:
    sim = settled(3)
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    cut_ms = wall_ms(sim)
    sim.world.run(10 * SECOND)
    seen = health(sim, "alpha", "beta")
    assert (seen["state"], seen["accused_by"]) == ("suspected", [])
    assert abs(seen["since_ms"] - cut_ms) <= 1_000, "since it is silent, not since it is suspected"


def test_equivocating_member_is_shown_as_quarantined_from_the_convicting_block() -> None:
    sim = settled(4)
    context = sim.node("alpha").context
    cores = [Core(context.federation, 3, 0, 99, sha256(block)) for block in (b"one", b"other")]
    key = sim.node("delta").context.me.queen_key
    sealed = [cose.seal(ContentType.PREPARE, cbor.encode_struct(core), key, context.federation) for core in cores]
    sim.node("alpha").services.find(ReplicaDriver).submit(encode_tx(QuarantineTx(*sealed)), sim.world.now, Outbox())
    sim.world.run_until(lambda: state_of(sim, "delta") is MemberState.QUARANTINED)
    at_ms = wall_ms(sim)
    sim.world.run(SECOND)
    seen = health(sim, "beta", "delta")
    assert (seen["state"], seen["accused_by"]) == ("quarantined", [])
    assert at_ms - 2_000 <= seen["since_ms"] <= at_ms
    member = context.chain.member(swarm_of(sim, "delta"))
    assert member is not None
    later = replace(
        member, term=2, terms={**member.terms, 2: replace(member.terms[1], queen_key=PublicKey(bytes(32)))}
    )
    book = HealthBook(context, sim.node("alpha").services.find(Detector))
    assert book.of(later, sim.world.now) == seen, "a new term is no acquittal"


def test_nobody_is_shown_as_watched_while_the_creator_governs() -> None:
    sim = SimFederation("alpha", "beta", config=CREATORS_RULE)
    sim.form()
    assert [health(sim, "alpha", name) for name in ("alpha", "beta")] == [None, None]


def test_a_member_that_has_no_vote_is_not_watched() -> None:
    sim = settled(4)
    result(propose(sim, "alpha", "expel", swarm=swarm_of(sim, "delta").hex(), reason="it lies"))
    (row,) = [row for row in result(sim.world.ask(sim["alpha"], GetMembers()))["members"] if row["swarm"] == "delta"]
    assert (row["state"], row["health"]) == ("EXPELLED", None)


def test_gauges_count_members_by_health() -> None:
    sim = settled(3)
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    sim.world.run(10 * SECOND)
    book = HealthBook(sim.node("alpha").context, sim.node("alpha").services.find(Detector))
    assert book.counts(sim.world.now) == dict.fromkeys(Health, 0) | {Health.ACTIVE: 1, Health.SUSPECTED: 2}
    gauges = gauges_of(sim.node("alpha"))
    assert {f"node_members_{word.name.lower()}" for word in Health} <= gauges.keys()


# the quorum


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("size", "gone", "state", "can"),
    [
        (3, 0, "QUORATE", ["decide", "promise", "own"]),
        (3, 1, "QUORATE", ["decide", "promise", "own"]),
        (3, 2, "MINORITY", ["own"]),
        (4, 1, "QUORATE", ["decide", "promise", "own"]),
        (4, 2, "MINORITY", ["own"]),
        (5, 1, "QUORATE", ["decide", "promise", "own"]),
        (5, 2, "DEGRADED", ["promise", "own"]),
        (5, 3, "MINORITY", ["own"]),
    ],
)
def test_node_capabilities_depend_on_the_reachable_weight(size: int, gone: int, state: str, can: list[str]) -> None:
    sim = settled(size)
    names = ("epsilon", "delta", "gamma", "beta")[-(size - 1) :][:gone]
    for name in names:
        sim.world.crash(sim[name])
    sim.world.run(10 * SECOND)
    seen = quorum(sim, "alpha")
    assert (seen["state"], seen["can"], seen["weight"], seen["total"]) == (state, can, size - gone, size)
    if state == "QUORATE":
        assert seen["remedy"] is None
    else:
        assert seen["reason"].endswith("waiting for " + ", ".join(n for n in _order(sim) if n in names))
        assert seen["remedy"] == REMEDY


def _order(sim: SimFederation) -> list[str]:
    return [member.name for member in sim.node("alpha").context.chain.members()]


@pytest.mark.long
def test_member_cannot_decide_if_its_peers_cannot_reach_each_other() -> None:
    sim = settled(4)
    sim.world.partition([sim["beta"]], [sim["gamma"]], [sim["delta"]])
    sim.world.run(10 * SECOND)
    seen = quorum(sim, "alpha")
    assert (seen["state"], seen["weight"], seen["total"], seen["remedy"]) == ("DEGRADED", 4, 4, CARRY)
    apart = ", ".join(name for name in _order(sim) if name != "alpha")
    assert mentions(seen["reason"], "too few voters", f": {apart} cannot")
    sim.world.heal()
    sim.world.run(10 * SECOND)
    assert quorum(sim, "alpha")["state"] == "QUORATE"


@pytest.mark.long
def test_a_suspended_member_that_still_counts_is_listed_as_awaited() -> None:
    sim = settled(4)
    sim.world.crash(sim["delta"])
    suspend(sim, "delta")
    assert quorum(sim, "alpha")["state"] == "QUORATE"
    sim.world.crash(sim["gamma"])
    sim.world.run(10 * SECOND)
    seen = quorum(sim, "alpha")
    assert (seen["state"], seen["weight"], seen["needed"], seen["total"]) == ("MINORITY", 2, 3, 4)
    assert seen["reason"].endswith("waiting for gamma, delta (suspended)")


@pytest.mark.parametrize("state", QuorumState)
def test_only_a_quorate_node_has_no_refusal_and_every_node_may_write_its_own_data(state: QuorumState) -> None:
    seen = Reach(state=state, weight=1, total=3, needed=2, silent=("beta",))
    assert (seen.refusal == "") == (Power.DECIDE in state.powers) == (state is QuorumState.QUORATE)
    assert Power.OWN in state.powers
