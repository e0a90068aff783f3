"""Eligible backups on full nodes: listing and dropping, the operator's view, the planned switch, and rules 9."""

import pytest

from consensus.certificates import YEAR_MS
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import FailureKind, GetMembers, Leave, Success, SwitchQueen
from mesh.protocol.config import VotingPolicy
from mesh.protocol.failover.eligibility import Eligibility
from tests.support.claimed_releases import claim_releases
from tests.support.governed import NAMES, refused, result, sim_of, status
from tests.support.outcomes import failed_with, mentions
from tests.unit.protocol.failover.test_backup import keys_at, member_of, put
from wire.time import SECOND


def with_backup(size=3, version=9):
    sim, queen = sim_of(size, version=version), NAMES[size - 1]
    spare = sim.add_backup(queen, 0)
    sim.name_backups(queen, spare)
    sim.world.run(3 * SECOND)
    return sim, queen, spare


def eligible(sim, swarm):
    rows = result(sim.world.ask(sim["alpha"], GetMembers()))["members"]
    return [backup["eligible"] for row in rows if row["swarm"] == swarm for backup in row["backups"]]


def warnings(sim, name):
    return " ".join(status(sim, name)["warnings"])


def awaited(sim, name):
    return sim.node(name).services.find(Eligibility).awaited(sim.world.now)


def switch(sim, queen, successor):
    return sim.world.ask(sim[queen], SwitchQueen(peer_id=sim.swarms[successor].peer), limit=60 * SECOND)


def test_a_backup_is_dropped_only_when_a_change_waits_for_it_and_is_listed_again():
    sim, queen, spare = with_backup()
    assert (eligible(sim, queen), warnings(sim, queen).count("eligible")) == ([True], 0)
    sim.world.crash(sim[spare])
    sim.world.run(4 * SECOND)
    assert eligible(sim, queen) == [True]
    assert isinstance(put(sim, queen, "plan"), Success)
    assert member_of(sim, queen, queen).eligible.peers == ()
    assert "no backup of gamma is eligible" in warnings(sim, queen)
    sim.world.start(sim[spare])
    sim.world.run_until(lambda: member_of(sim, queen, queen).eligible.peers, 20 * SECOND)
    assert keys_at(sim, spare, "plan")


@pytest.mark.long
def test_without_an_eligible_backup_the_swarm_waits_and_every_member_says_why():
    sim, queen, spare = with_backup()
    sim.world.crash(sim[spare])
    assert isinstance(put(sim, queen, "plan"), Success)
    sim.world.crash(sim[queen])
    sim.world.start(sim[spare])
    sim.world.run(40 * SECOND)
    assert member_of(sim, queen).term == 1
    for name in "alpha", "beta", spare:
        assert mentions(warnings(sim, name), "no backup of gamma is eligible", "recover --new-term", "loses")


@pytest.mark.long
def test_a_proposed_backup_is_still_awaited_after_a_restart():
    sim, queen, spare = with_backup()
    sim.world.crash(sim[spare])
    assert isinstance(put(sim, queen, "plan"), Success)
    for name in "alpha", "beta":
        sim.world.crash(sim[name])
    sim.world.start(sim[spare])
    sim.world.run(10 * SECOND)
    sim.world.crash(sim[spare])
    sim.restart(queen)
    assert member_of(sim, queen, queen).eligible.peers == ()
    assert awaited(sim, queen) == {sim.swarms[spare].peer}


@pytest.mark.long
def test_a_queen_that_cannot_be_replaced_waits_for_no_backup():
    sim, queen, _ = with_backup()
    result(sim.world.ask(sim["beta"], Leave()))
    sim.world.run(2 * SECOND)
    assert (eligible(sim, queen), awaited(sim, queen)) == ([False], set())
    assert "too few for a quorum" in warnings(sim, queen)


@pytest.mark.long
def test_under_older_rules_a_write_fails_until_the_absent_backup_is_removed():
    sim, queen, spare = with_backup(version=8)
    sim.world.crash(sim[spare])
    assert failed_with(put(sim, queen, "plan"), FailureKind.NO_QUORUM, "may still take effect", "backup rm")
    sim.name_backups(queen)
    assert isinstance(put(sim, queen, "plan"), Success)


@pytest.mark.matrix
@pytest.mark.parametrize("size", [2, 3])
def test_a_planned_switch_and_the_switch_back_lose_nothing(size):
    sim, queen, spare = with_backup(size)
    for term, (old, new) in enumerate([(queen, spare), (spare, queen)], 2):
        assert isinstance(put(sim, old, f"before {term}"), Success)
        assert result(switch(sim, old, new)) == {"swarm": queen, "term": term, "queen": sim.swarms[new].peer}
        sim.world.run_until(lambda new=new: sim.node(new).context.signing, 20 * SECOND)
        sim.world.run(3 * SECOND)
        assert keys_at(sim, new, f"before {term}")
        assert status(sim, old)["role"] == "backup"


@pytest.mark.long
def test_a_switch_to_an_absent_backup_is_refused_or_cancelled():
    sim, queen, spare = with_backup()
    assert "not a backup" in refused(switch(sim, queen, "alpha")).message
    assert "NotLeader" in refused(switch(sim, spare, spare)).message
    sim.node(spare).context.lacks_copy = True
    assert "cancelled" in refused(switch(sim, queen, spare)).message
    sim.world.crash(sim[spare])
    sim.world.run(10 * SECOND)
    assert "not connected" in refused(switch(sim, queen, spare)).message
    assert isinstance(put(sim, queen, "plan"), Success)


@pytest.mark.long
def test_a_former_queen_that_is_no_longer_a_backup_is_not_overwritten():
    sim, queen, spare = with_backup()
    backup = sim.swarms[spare].named()
    sim.world.crash(sim[queen])
    sim.world.run_until(lambda: sim.node(spare).context.signing, 30 * SECOND)
    sim.world.crash(sim[spare])
    sim.begin_term(queen, 3)
    sim.world.run_until(lambda: member_of(sim, queen).term == 3, 30 * SECOND)
    sim.settle()
    failure = refused(sim.world.ask(sim[queen], sim.renewal(queen, YEAR_MS + sim.world.now, backups=(backup,))))
    assert mentions(failure.message, "was a queen", "keep its home")


@pytest.mark.long
def test_a_backup_remembers_across_a_restart_that_its_failover_may_be_ordered():
    sim, queen, spare = with_backup()
    assert isinstance(put(sim, queen, "plan"), Success)
    sim.world.crash(sim[queen])
    sim.world.run_until(lambda: sim.node(spare).context.closing_at is not None, 30 * SECOND)
    closing_at = sim.node(spare).context.closing_at
    for name in "alpha", "beta":
        sim.world.crash(sim[name])
    sim.world.run(SECOND)
    sim.restart(spare)
    assert sim.node(spare).context.closing_at == closing_at
    sim.world.run(80 * SECOND)
    assert sim.node(spare).context.closing_at is None


@pytest.mark.long
def test_the_voters_adopt_rules_9_once_they_have_seen_every_node_upgraded(monkeypatch):
    sim, claimed = sim_of(4, None), claim_releases(monkeypatch)
    sim.config = NodeConfig(voting=VotingPolicy(routine=True))
    claimed["beta"] = "zenmesh/0.11.0"
    for name in NAMES[:4]:
        sim.restart(name)
    sim.settle()
    spare = sim.add_backup("delta", 0)
    sim.name_backups("delta", spare)
    sim.world.run(10 * SECOND)
    sim.world.stop(sim["beta"])
    sim.world.run(40 * SECOND)
    assert status(sim, "alpha")["consensus"]["protocol_version"] == 8
    assert "on this release: beta." in warnings(sim, "alpha")

    for node in sim.nodes():
        node.context.old_relays = ("hub",)
    del claimed["beta"]
    sim.world.start(sim["beta"])
    sim.node("beta").context.old_relays = ("hub",)
    sim.world.run(40 * SECOND)
    assert "on this release: the relay hub." in warnings(sim, "alpha")

    for node in sim.nodes():
        node.context.old_relays = ()
    sim.world.run_until(lambda: member_of(sim, "delta").eligible.peers, 30 * SECOND)
    assert "rules version" not in warnings(sim, "alpha")
