"""A backup on full nodes: it is named, follows silently, takes over, and becomes queen."""

from __future__ import annotations

from copy import deepcopy

import pytest

from consensus.membership import Member, MemberState
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import Failure, FailureKind, GetMembers, MemoryGet, MemoryPut, Success
from mesh.protocol.core.claims import includes_honest_member
from mesh.protocol.effects import Reply
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.node.status import Status
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.own_log_check import FORGOTTEN_FILE, OwnLogCheck, Verdict
from mesh.protocol.replication.quorum_contact import QuorumContact
from mesh.protocol.replication.signing import Signing
from mesh.protocol.trace import TraceKind
from tests.support.governed import NAMES, contradiction, propose, refused, result, sim_of, suspend
from tests.support.outcomes import failed_with, mentions
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

ACTIVE_WITHIN = 20 * SECOND


def sim_with_backups(size: int, *ranks: int) -> tuple[SimFederation, str, list[str]]:
    """Return a governed federation, its last queen, and the machines of its backups."""
    sim, gone = sim_of(size, version=9), NAMES[size - 1]
    spares = [sim.add_backup(gone, rank) for rank in ranks or (0,)]
    sim.name_backups(gone, *spares)
    sim.world.run(5 * SECOND)
    return sim, gone, spares


def member_of(sim: SimFederation, name: str, host: str = "alpha") -> Member:
    found = sim.node(host).context.chain.member_by_name(name)
    assert found is not None
    return found


def taken_over(sim: SimFederation, name: str, hosts: list[str], term: int = 2) -> bool:
    members = [member_of(sim, name, host) for host in hosts]
    return all(member.term == term and member.state is MemberState.ACTIVE for member in members)


def health_of(sim: SimFederation, name: str, host: str = "alpha") -> str:
    """A member's health as `host` shows it."""
    row = sim.node(host).services.find(Status).health.of(member_of(sim, name, host), sim.world.now)
    assert row is not None
    return str(row["state"])


def put(sim: SimFederation, name: str, key: str) -> object:
    return sim.world.ask(sim[name], MemoryPut(key=key, value=b"1"))


def keys_at(sim: SimFederation, host: str, key: str) -> bool:
    return isinstance(sim.world.ask(sim[host], MemoryGet(key=key)), Success)


def test_backup_replicates_and_refuses_queen_only_operations() -> None:
    sim, gone, (spare,) = sim_with_backups(3)
    assert isinstance(put(sim, gone, "plan"), Success)
    sim.world.run(2 * SECOND)
    assert keys_at(sim, spare, "plan")
    outcome = put(sim, spare, "mine")
    assert isinstance(outcome, Failure)
    assert failed_with(outcome, FailureKind.REJECTED, "NotLeader", "is a backup")
    assert sim[gone].address in outcome.message, "where to ask instead"
    assert "NotLeader" in refused(propose(sim, spare)).message
    assert sim.node(spare).lifecycle is Lifecycle.OPERATIONAL
    rows: object = result(sim.world.ask(sim["alpha"], GetMembers()))["members"]
    assert isinstance(rows, list)
    named = {row["swarm"]: [backup["peer_id"] for backup in row["backups"]] for row in rows}
    assert named == {"alpha": [], "beta": [], gone: [sim.swarms[spare].peer]}
    assert result(propose(sim, "alpha"))["status"] == "APPROVED"


@pytest.mark.long
@pytest.mark.parametrize("size", [3, 4, 5])
def test_a_killed_queen_is_replaced(size: int) -> None:
    sim, gone, (spare,) = sim_with_backups(size)
    assert isinstance(put(sim, gone, "plan"), Success)
    sim.world.run(2 * SECOND)
    sim.world.crash(sim[gone])
    others = [*NAMES[: size - 1], spare]
    sim.world.run_until(lambda: member_of(sim, gone).state is MemberState.TAKING_OVER, limit=ACTIVE_WITHIN)
    sim.world.run_until(lambda: health_of(sim, gone) != "failed", limit=ACTIVE_WITHIN)
    assert health_of(sim, gone) == "taking over"
    sim.world.run_until(lambda: taken_over(sim, gone, others), limit=ACTIVE_WITHIN)
    assert member_of(sim, gone).peer == sim.swarms[spare].peer
    sim.settle()
    assert isinstance(put(sim, spare, "more"), Success)
    sim.world.run(2 * SECOND)
    assert keys_at(sim, "alpha", "plan")
    assert keys_at(sim, "alpha", "more")
    assert result(propose(sim, spare))["status"] == "APPROVED", "the new queen votes and proposes"
    assert health_of(sim, gone, spare) == "active", "the new queen has nothing against her own swarm"


@pytest.mark.long
def test_the_old_queen_comes_back_as_a_backup_of_the_new_one() -> None:
    sim, gone, (spare,) = sim_with_backups(3)
    sim.world.crash(sim[gone])
    sim.world.run_until(lambda: taken_over(sim, gone, ["alpha", "beta", spare]), limit=ACTIVE_WITHIN)
    assert isinstance(put(sim, spare, "new"), Success)
    sim.world.start(sim[gone])
    sim.world.run_until(lambda: sim.node(gone).context.backup() is not None)
    sim.world.run(5 * SECOND)
    assert keys_at(sim, gone, "new"), "it follows its successor"
    outcome = put(sim, gone, "old")
    assert isinstance(outcome, Failure)
    assert failed_with(outcome, FailureKind.REJECTED, "backup took over", "term 1", "term 2")
    assert "backup switch" in outcome.message
    assert sim.node(gone).lifecycle is Lifecycle.RECOVERING
    assert TraceKind.FENCED in [record.kind for record in sim[gone].trace]
    sim.world.crash(sim[spare])
    sim.world.run_until(lambda: taken_over(sim, gone, ["alpha", "beta", gone], term=3), limit=ACTIVE_WITHIN)
    assert isinstance(put(sim, gone, "again"), Success), "and takes over in its turn"


@pytest.mark.long
def test_a_queen_in_a_later_term_abstains_after_a_disk_rollback() -> None:
    """Only the queen's log of the current term shows a rollback, however long its log of an earlier term is."""
    sim, gone, (spare,) = sim_with_backups(4)
    for key in ("a", "b", "c"):
        assert isinstance(put(sim, gone, key), Success)
    sim.world.crash(sim[gone])
    others = ["alpha", "beta", "gamma"]
    sim.world.run_until(lambda: taken_over(sim, gone, [*others, spare]), limit=ACTIVE_WITHIN)
    sim.world.start(sim[gone])
    sim.world.run_until(lambda: sim.node(gone).context.backup() is not None)
    sim.world.run(5 * SECOND)
    before = deepcopy(sim[gone].disk)
    sim.world.crash(sim[spare])
    sim.world.run_until(lambda: taken_over(sim, gone, [*others, gone], term=3), limit=ACTIVE_WITHIN)
    assert isinstance(put(sim, gone, "again"), Success)
    sim.world.run(2 * SECOND)
    sim.world.crash(sim[gone])
    sim[gone].disk = before
    sim.world.start(sim[gone])
    sim.world.run_until(lambda: sim.node(gone).services.find(OwnLogCheck).confirmed)
    sim.world.run(10 * SECOND)
    assert keys_at(sim, gone, "again")
    assert sim.node(gone).context.me.term == 3
    assert sim.node(gone).services.find(ReplicaDriver).abstaining


@pytest.mark.long
def test_backup_killed_during_sync_does_not_suspect_lost_votes() -> None:
    """A backup that is killed while it syncs must not suspect lost votes, or it would abstain after a takeover."""
    sim, gone, (spare,) = sim_with_backups(4)
    sim.world.crash(sim[spare])
    assert isinstance(put(sim, gone, "missed"), Success)
    sim.world.start(sim[spare])
    sim.world.run_until(lambda: sim.node(spare).services.find(OwnLogCheck).verdict is Verdict.CATCHING_UP)
    sim.world.crash(sim[spare])
    assert FORGOTTEN_FILE not in sim[spare].files
    sim.world.start(sim[spare])
    sim.world.run_until(lambda: keys_at(sim, spare, "missed"))
    assert not sim.node(spare).services.find(OwnLogCheck).forgetful


@pytest.mark.long
def test_a_replaced_queen_that_lied_is_convicted_when_it_is_queen_again() -> None:
    sim, gone, (spare,) = sim_with_backups(4)
    swarm, proof = member_of(sim, gone).swarm, contradiction(sim, gone)
    sim.world.crash(sim[gone])
    others = ["alpha", "beta", "gamma"]
    sim.world.run_until(lambda: taken_over(sim, gone, [*others, spare]), limit=ACTIVE_WITHIN)
    alpha = sim.node("alpha")
    alpha.services.find(ReplicaDriver)._convict(swarm, *proof, sim.world.now, Outbox())
    assert alpha.context.counters["evidence_unused"] == 1
    sim.world.start(sim[gone])
    sim.world.run_until(lambda: sim.node(gone).context.backup() is not None)
    assert member_of(sim, gone).state is MemberState.ACTIVE, "her successor has done nothing"
    sim.world.run(5 * SECOND)
    sim.world.crash(sim[spare])
    sim.world.run_until(lambda: member_of(sim, gone).term == 3, limit=ACTIVE_WITHIN)
    sim.world.run_until(lambda: member_of(sim, gone).state is MemberState.QUARANTINED, limit=ACTIVE_WITHIN)


@pytest.mark.long
def test_a_backup_ignores_the_claims_of_its_quarantined_queen() -> None:
    """A quarantined queen's claims are ignored, or it could claim forever that the backup lacks part of its log."""
    sim, gone, (spare,) = sim_with_backups(4)
    context, swarm = sim.node(spare).context, member_of(sim, gone).swarm
    assert includes_honest_member(context, [swarm])
    sim.node("alpha").services.find(ReplicaDriver)._convict(swarm, *contradiction(sim, gone), sim.world.now, Outbox())
    sim.world.run_until(lambda: getattr(context.chain.member(swarm), "state", None) is MemberState.QUARANTINED)
    assert not includes_honest_member(context, [swarm])


@pytest.mark.long
def test_the_first_backup_takes_over_and_the_second_if_the_first_is_gone() -> None:
    sim, gone, (first, second) = sim_with_backups(3, 0, 1)
    sim.world.crash(sim[gone])
    sim.world.run_until(lambda: taken_over(sim, gone, ["alpha", "beta", first, second]), limit=ACTIVE_WITHIN)
    assert member_of(sim, gone).peer == sim.swarms[first].peer
    sim.world.run(5 * SECOND)
    sim.world.crash(sim[first])
    sim.world.run_until(lambda: taken_over(sim, gone, ["alpha", "beta", second], term=3), limit=ACTIVE_WITHIN)
    assert member_of(sim, gone).peer == sim.swarms[second].peer


@pytest.mark.long
@pytest.mark.parametrize("suspended", [False, True])
def test_a_backup_that_comes_late_takes_over(suspended: bool) -> None:
    sim, gone, (spare,) = sim_with_backups(4)
    sim.world.crash(sim[spare])
    sim.world.crash(sim[gone])
    if suspended:
        suspend(sim, gone)
    else:
        sim.world.run(200 * SECOND)  # the first accusations have expired
    sim.world.start(sim[spare])
    sim.world.run_until(lambda: taken_over(sim, gone, ["alpha", spare]), limit=2 * ACTIVE_WITHIN)


@pytest.mark.long
def test_a_backup_that_is_restarted_after_it_took_over_is_queen() -> None:
    sim, gone, (spare,) = sim_with_backups(3)
    sim.world.crash(sim[gone])
    sim.world.run_until(lambda: member_of(sim, gone).state is MemberState.TAKING_OVER, limit=ACTIVE_WITHIN)
    sim.world.crash(sim[spare])
    sim.world.start(sim[spare])
    assert isinstance(put(sim, spare, "early"), Failure), "the guard begins anew"
    sim.world.run_until(lambda: taken_over(sim, gone, ["alpha", "beta", spare]), limit=ACTIVE_WITHIN)
    sim.world.run(2 * SECOND)
    assert isinstance(put(sim, spare, "new"), Success)


@pytest.mark.long
def test_nobody_takes_over_without_a_quorum_or_from_a_queen_that_answers() -> None:
    sim, gone, (spare,) = sim_with_backups(3)
    sim.world.run(60 * SECOND)
    assert member_of(sim, gone).term == 1
    sim.world.crash(sim[gone])
    sim.world.crash(sim["beta"])
    sim.world.run(60 * SECOND)
    assert member_of(sim, gone).term == member_of(sim, gone, spare).term == 1


@pytest.mark.long
def test_queen_with_a_backup_refuses_writes_once_it_may_have_been_replaced() -> None:
    sim, gone, (spare,) = sim_with_backups(3)
    sim.world.partition([sim[gone]], [sim[name] for name in ("alpha", "beta", spare)])
    fenced_at = sim.world.now + sim.node(gone).context.config.profile.fence
    assert failed_with(put(sim, gone, "soon"), FailureKind.NO_QUORUM, "may still take effect"), "its backup lacks it"
    sim.world.run_until(lambda: sim.world.now > fenced_at + SECOND)
    outcome = put(sim, gone, "late")
    assert isinstance(outcome, Failure)
    assert failed_with(outcome, FailureKind.REJECTED, "quorum for 5 s", "may have taken over")
    assert not keys_at(sim, gone, "late")
    sim.world.run_until(lambda: member_of(sim, gone).term == 2, limit=ACTIVE_WITHIN)
    assert isinstance(put(sim, spare, "early"), Failure), "its guard ends after the fence of the other one"
    sim.world.run_until(lambda: taken_over(sim, gone, ["alpha", "beta", spare]), limit=ACTIVE_WITHIN)
    sim.world.heal()
    sim.world.run_until(lambda: sim.node(gone).context.backup() is not None)
    assert "NotLeader" in refused(sim.world.ask(sim[gone], MemoryPut(key="again", value=b"1"))).message


def restart(sim: SimFederation, name: str) -> None:
    """Restart a node. Return when it has all its links again, well before the first ping is due on them."""
    linked = sim.node(name).context.links.others(sim.node(name).context.me.swarm)
    sim.world.stop(sim[name])
    sim.world.start(sim[name])
    context = sim.node(name).context
    sim.world.run_until(lambda: context.signing and context.links.others(context.me.swarm) == linked)
    sim.world.run(SECOND // 10)


@pytest.mark.long
def test_a_queen_with_new_links_writes_right_after_naming_a_backup() -> None:
    sim = sim_of(3)
    spare = sim.add_backup("gamma")
    sim.world.run(10 * SECOND)
    restart(sim, "gamma")
    sim.certify_backups("gamma", spare)
    result(put(sim, "gamma", "plan"))


@pytest.mark.long
def test_queen_with_idle_links_writes_right_after_naming_a_backup() -> None:
    sim = SimFederation(*(f"s{number}" for number in range(12)), config=NodeConfig(probed_links=4))
    sim.form()
    spare = sim.add_backup("s5")
    sim.world.run(20 * SECOND)
    assert len(sim.node("s5").context.links.resting()) > 4
    sim.certify_backups("s5", spare)
    result(put(sim, "s5", "plan"))


@pytest.mark.long
def test_a_queen_with_a_backup_writes_one_round_trip_after_a_restart() -> None:
    sim, queen, _ = sim_with_backups(3)
    restart(sim, queen)
    result(put(sim, queen, "plan"))


def test_an_answer_still_counts_when_its_sender_has_applied_another_block_since() -> None:
    sim, queen, _ = sim_with_backups(3)
    node = sim.node(queen)
    links = [link for link in node.context.links.members() if link.queen]
    end = max(link.acked for link in links) + node.context.config.profile.fence  # two of three are a quorum
    for link in links:
        link.height += 1
    assert not node.services.find(QuorumContact).closed(end)
    assert node.services.find(QuorumContact).closed(end + 1)


@pytest.mark.long
def test_without_a_backup_an_isolated_queen_continues_alone() -> None:
    sim = sim_of(3)
    sim.world.crash(sim["alpha"])
    sim.world.crash(sim["beta"])
    sim.world.run(60 * SECOND)
    assert isinstance(put(sim, "gamma", "alone"), Success)


@pytest.mark.long
def test_reply_after_the_quorum_contact_expires_becomes_a_failure() -> None:
    sim, gone, _ = sim_with_backups(3)
    node = sim.node(gone)
    until = node.services.find(QuorumContact).until(sim.world.now)
    assert until is not None
    reply = Reply(request_id=1, outcome=Success(), until=until)
    assert isinstance(reply.at(until), Success)
    assert refused(reply.at(until + 1)).kind is FailureKind.NO_QUORUM
    assert isinstance(Reply(request_id=1, outcome=Success()).at(until + 1), Success)


def test_answers_from_a_later_height_count_once_its_blocks_are_known() -> None:
    sim, gone, _ = sim_with_backups(3)
    node = sim.node(gone)
    for link in node.context.links.members():
        link.height += 1
    sim.world.run(node.context.config.profile.fence + SECOND)
    assert node.services.find(QuorumContact).closed(sim.world.now)
    for link in node.context.links.members():
        link.height -= 1
    assert not node.services.find(QuorumContact).closed(sim.world.now)


@pytest.mark.long
def test_a_successor_signs_nothing_until_the_fence_of_the_old_queen_has_passed() -> None:
    sim, gone, (spare,) = sim_with_backups(3)
    sim.world.crash(sim[gone])
    node = sim.node(spare)
    sim.world.run_until(lambda: node.context.me.term == 2, limit=ACTIVE_WITHIN)
    began, fence = sim.world.now, node.context.config.profile.fence
    assert mentions(node.services.find(Signing).read_only_reason(began), "taking over", "gamma", "term 2")
    assert isinstance(put(sim, spare, "early"), Failure)
    sim.world.run_until(lambda: node.context.signing)
    assert sim.world.now - began > fence


@pytest.mark.long
def test_a_backup_withdraws_its_failover_request_once_the_queen_answers() -> None:
    sim, gone, (spare,) = sim_with_backups(4)
    sim.world.crash(sim["alpha"])
    sim.world.partition([sim[gone]], [sim[name] for name in ("alpha", "beta", "gamma", spare)])
    sim.world.run_until(lambda: sim.node(spare).services.find(ReplicaDriver).submitted == 1, limit=ACTIVE_WITHIN)
    sim.world.heal(sim[gone], sim[spare])
    sim.world.run_until(lambda: sim.node(spare).services.find(ReplicaDriver).submitted == 0, limit=10 * SECOND)
    assert member_of(sim, gone, "beta").term == 1
