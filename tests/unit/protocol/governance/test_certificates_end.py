"""Certificates expire: nodes warn, the chain records it, and an operator restores the vote."""

from __future__ import annotations

from typing import Any

import pytest

from consensus.certificates import YEAR_MS
from consensus.membership import MemberState
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import GetMembers, GetStatus
from mesh.protocol.governance import expiry
from mesh.protocol.governance.expiry import DAY_MS
from mesh.protocol.governance.replica_driver import ReplicaDriver
from tests.support.governed import propose, result, sim_of, voting
from tests.support.outcomes import mentions
from tests.support.small_swarms import CREATORS_RULE, SimFederation, formed
from tests.support.small_world import WALL_START_MS
from wire.time import MILLISECOND, SECOND


def aged(size: int, **lives_ms: int) -> SimFederation:
    """A governed federation in which some certificates have these short lifetimes."""
    return sim_of(size, lives_ms=lives_ms)


def warnings(sim: SimFederation, name: str, ask: Any = None) -> list[str]:
    found = result(sim.world.ask(sim[name], ask or GetStatus()))["warnings"]
    return [str(line) for line in found if line.startswith(("the certificate", "the backup"))]


def renew(sim: SimFederation, name: str, until_ms: int) -> dict[str, Any]:
    """Renew with a swarm's root key, as `zenmesh renew` does."""
    return dict(result(sim.world.ask(sim[name], sim.renewal(name, until_ms - WALL_START_MS), limit=60 * SECOND)))


def state(sim: SimFederation, at: str, of: str) -> MemberState:
    member = sim.node(at).context.chain.member_by_name(of)
    assert member is not None
    return member.state


def test_everyone_is_warned_a_month_before_expiry_with_the_renewal_command() -> None:
    sim = aged(3, beta=29 * DAY_MS, gamma=31 * DAY_MS)
    command = "run `zenmesh renew` with the root key"
    (mine,) = warnings(sim, "beta")
    assert mentions(mine, "this swarm", "29 day(s)", command)
    theirs = f"the certificate of beta expires in 29 day(s): its operator must {command}"
    assert warnings(sim, "alpha") == warnings(sim, "alpha", GetMembers()) == [theirs]
    renewed = renew(sim, "beta", WALL_START_MS + YEAR_MS)
    assert (renewed["state"], renewed["expires_ms"]) == ("ACTIVE", WALL_START_MS + YEAR_MS)
    assert warnings(sim, "beta") == []


def test_an_expiring_backup_is_reported_only_to_its_own_operator() -> None:
    sim = formed("alpha", "beta")
    name = sim.add_backup("beta")
    sim.name_backups("beta", name)
    member = sim.node("beta").context.chain.member_by_name("beta")
    assert member is not None
    later = sim.world.now + (YEAR_MS - 3 * DAY_MS) * MILLISECOND
    own, backup, other = expiry.warnings(sim.node("beta").context, later)
    assert "alpha" in other
    assert "this swarm expires in" in own
    assert mentions(backup, f"backup {member.backups[0].peer}", "3 day(s)", "`zenmesh backup add`")


@pytest.mark.long
def test_an_expiry_is_recorded_once_and_the_root_key_restores_the_vote() -> None:
    sim = aged(4, delta=60_000)
    height = sim.node("alpha").context.chain.height
    sim.world.run_until(lambda: state(sim, "alpha", "delta") is MemberState.EXPIRED, 90 * SECOND)
    sim.world.run_until(sim.equal)
    assert sim.node("alpha").context.chain.height == height + 1, "four said so, and it was ordered once"
    health = {row["swarm"]: row["health"] for row in result(sim.world.ask(sim["alpha"], GetMembers()))["members"]}
    assert health["delta"] == {"state": "expired", "since_ms": WALL_START_MS + 60_000, "accused_by": []}
    assert "has expired" in warnings(sim, "delta")[0]
    assert not sim.node("delta").services.find(ReplicaDriver).replica.voting
    assert result(propose(sim, "alpha"))["status"] == "APPROVED"
    renewed = renew(sim, "delta", WALL_START_MS + YEAR_MS)
    assert renewed["state"] == "ACTIVE"
    sim.world.run_until(lambda: sim.node("delta").services.find(ReplicaDriver).replica.voting)
    assert result(propose(sim, "delta", kind="task", target="t2", priority="low"))["status"] == "APPROVED"
    assert all(not node.context.counters["offences"] for node in sim.nodes())


@pytest.mark.long
def test_two_members_keep_their_votes_after_their_certificates_end() -> None:
    sim = aged(2, alpha=60_000, beta=60_000)
    sim.world.run(200 * SECOND)
    assert state(sim, "alpha", "beta") is state(sim, "beta", "alpha") is MemberState.ACTIVE
    assert result(propose(sim, "alpha"))["status"] == "APPROVED"
    assert renew(sim, "alpha", WALL_START_MS + YEAR_MS)["state"] == "ACTIVE"


@pytest.mark.long
def test_no_expiry_is_reported_while_the_creator_governs() -> None:
    sim = formed("alpha", "beta", lives_ms={"beta": 10_000})
    sim.world.run(60 * SECOND)
    assert state(sim, "alpha", "beta") is MemberState.ACTIVE
    assert "has expired" in warnings(sim, "beta")[0]


@pytest.mark.long
def test_member_expired_at_the_handover_has_a_month_to_renew() -> None:
    """Expiry was not enforced under the creator. No member may lose its vote before its operator can act."""
    sim = formed("alpha", "beta", "gamma", config=CREATORS_RULE, lives_ms={"alpha": 5_000, "beta": 5_000})
    sim.world.run(60 * SECOND)
    assert len([line for line in warnings(sim, "beta") if "has expired" in line]) == 2
    sim.config = NodeConfig(govern_patience=60 * SECOND)
    for name in ("alpha", "beta", "gamma"):
        sim.world.stop(sim[name])
        sim.world.start(sim[name])
    sim.world.run_until(lambda: all(voting(node) for node in sim.nodes()))
    sim.world.run(120 * SECOND)
    assert all(voting(node) for node in sim.nodes())
    command = "run `zenmesh renew` with the root key"
    mine, theirs = warnings(sim, "beta")
    assert mentions(mine, "this swarm", "30 day(s)", command)
    assert mentions(theirs, "alpha", "30 day(s)", "its operator", command)
    assert renew(sim, "beta", WALL_START_MS + YEAR_MS)["state"] == "ACTIVE"
    assert warnings(sim, "beta") == [theirs]
    assert not any(node.context.counters["offences"] for node in sim.nodes())


@pytest.mark.long
def test_an_expired_certificate_leaves_no_deadline_in_the_past() -> None:
    sim = aged(3, gamma=20_000)
    ended = sim.world.now + 60 * SECOND
    node = sim.node("alpha")
    node.tick(ended)
    assert node.next_deadline() > ended


@pytest.mark.long
def test_expired_member_can_renew_while_another_is_offline() -> None:
    sim = aged(3, gamma=30_000)
    sim.world.stop(sim["beta"])
    sim.world.stop(sim["gamma"])
    sim.world.run(50 * SECOND)
    sim.world.start(sim["gamma"])
    sim.world.run(40 * SECOND)
    assert renew(sim, "gamma", WALL_START_MS + YEAR_MS)["state"] == "ACTIVE"


@pytest.mark.long
def test_expired_certificate_keeps_its_vote_only_while_the_quorum_needs_it() -> None:
    sim = aged(3, gamma=30_000)
    sim.world.stop(sim["beta"])
    sim.world.run(50 * SECOND)
    assert result(propose(sim, "alpha"))["status"] == "APPROVED"
    sim.world.start(sim["beta"])
    sim.world.run_until(lambda: state(sim, "alpha", "gamma") is MemberState.EXPIRED)
