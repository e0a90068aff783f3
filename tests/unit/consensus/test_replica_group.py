"""Replicas agree on each block despite leader failures, crashes, partitions, loss and twins."""

from __future__ import annotations

import pytest

from consensus import evidence
from consensus.bft.effects import NoteKind
from consensus.bft.messages import Vote, open_core
from consensus.governance.tally import Status
from tests.support.chain_builder import queen, swarm
from tests.support.replica_group import Member, ReplicaGroup, ballot_tx, proposal_tx
from wire import cbor, keys
from wire.ids import sha256
from wire.rng import Rng
from wire.types import MessageType

STORIES = 12


def leader_of(group: ReplicaGroup) -> str:
    return next(name for name in group.names if swarm(name) == group.members[name].replica.leader().swarm)


def agree(group: ReplicaGroup) -> bool:
    """Return True if each replica's chain is a prefix of the longest one."""
    chains = [[block for block, _ in member.chain.all_blocks()] for member in group.members.values()]
    longest = max(chains, key=len)
    return all(chain == longest[: len(chain)] for chain in chains)


@pytest.mark.parametrize("size", [1, 2, 3, 4, 7, 10, 20])
def test_all_replicas_decide_in_view_zero(size: int) -> None:
    group = ReplicaGroup(size)
    group.put(1)
    assert group.run_until(lambda: group.decided(1), limit_s=5)
    assert {m.replica.view for m in group.members.values()} == {0}
    assert all(not member.blames for member in group.members.values())


def test_in_a_large_group_votes_go_through_the_leader() -> None:
    few, many = ReplicaGroup(6), ReplicaGroup(7)
    for group in (few, many):
        group.put(1)
        group.run_until(lambda group=group: group.decided(1), limit_s=5)
    assert few.sent > 2 * 5 * 5
    assert many.sent < 8 * 7


@pytest.mark.parametrize(("size", "down"), [(3, 1), (4, 1), (5, 1), (7, 2), (10, 3)])
def test_a_quorum_decides_without_its_leaders(size: int, down: int) -> None:
    group = ReplicaGroup(size)
    for _ in range(down):
        group.crash(leader_of(group))
    group.put(1)
    assert group.run_until(lambda: group.decided(1), limit_s=60)
    assert agree(group)


@pytest.mark.parametrize(("size", "down"), [(2, 1), (3, 2), (4, 2), (5, 2), (7, 3)])
def test_less_than_a_quorum_decides_nothing(size: int, down: int) -> None:
    group = ReplicaGroup(size)
    height = group.builder.chain.height
    for name in group.names[:down]:
        group.crash(name)
    group.put(1)
    group.run(120)
    assert group.heights() == {height}


def test_a_block_that_may_have_been_decided_is_proposed_again() -> None:
    """Only one replica gets the COMMITs of view 0, and is then cut off. The next leader must propose the
    same block.
    """
    group = ReplicaGroup(4)
    knowing = next(name for name in group.names if name != leader_of(group))

    def only_to_one(source: Member, target: Member, kind: MessageType, body: bytes) -> bytes | None:
        if kind is not MessageType.COMMIT or target.name == knowing:
            return body
        return body if open_core(cbor.decode_as(body, Vote).core, group.federation).view else None

    group.filter = only_to_one
    group.put(1)
    height = group.builder.chain.height + 1
    assert group.run_until(lambda: group.members[knowing].chain.height == height, limit_s=5)
    group.partition([knowing], [name for name in group.names if name != knowing])
    assert group.run_until(lambda: all(m.chain.height >= height for m in group.members.values()), limit_s=60)
    assert agree(group)
    assert any(note.kind is NoteKind.VIEW_ENTERED for _, note in group.notes)


def test_a_twin_that_proposes_two_blocks_is_convicted_by_evidence() -> None:
    group = ReplicaGroup(4)
    lead = leader_of(group)
    twin = group.twin(lead)
    sides = [name for name in group.names if name != lead]
    group.crash(sides[2])
    group.partition([lead, sides[0]], [twin.name, sides[1]])
    for number, name in ((1, lead), (2, twin.name)):
        tx, _ = proposal_tx(group.federation, group.names[0], number, group.wall_ms)
        group.submit(name, tx)
    group.run(0.5)
    group.heal()
    group.run_until(lambda: bool(group.convicted), limit_s=20)
    _, proof = group.convicted[0]
    assert agree(group)
    assert evidence.convicted(proof.first, proof.second, group.federation, keys.verify) == queen(lead).public


BASIC = (0, 1, 5, 6, 7)  # three and four replicas, and each larger group with a twin
FURTHER_SEED = pytest.mark.covered_by(
    "tests/unit/consensus/test_replica_group.py::test_replicas_agree_despite_loss_crashes_partitions_and_twins"
)


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=[FURTHER_SEED] * (seed not in BASIC)) for seed in range(STORIES)]
)
def test_replicas_agree_despite_loss_crashes_partitions_and_twins(seed: int) -> None:
    """The replicas never disagree, and all decide once the faults end."""
    rng = Rng(seed)
    group = ReplicaGroup((3, 4, 5, 7)[seed % 4], seed=seed, lose=(0.0, 0.05, 0.2)[rng.randbelow(3)])
    doubled = group.names[-1] if seed % 8 >= 4 and len(group.names) > 3 else None
    if doubled:
        group.twin(doubled)
    for number in range(1, 16):
        group.put(number)
        happens(group, rng)
        group.run(rng.random() * 2)
        assert agree(group)
    group.lose = 0.0
    for name in [name for name, member in group.members.items() if not member.up]:
        group.restart(name)
    group.heal()
    group.put(99)
    honest = [member for name, member in group.members.items() if doubled is None or not name.startswith(doubled)]
    id_ = sha256(b"proposal 99")[:16]
    assert group.run_until(lambda: all(id_ in member.chain.standing.outcomes for member in honest), limit_s=200)
    assert agree(group)
    assert all(member.chain.standing.outcomes[id_].status is Status.APPROVED for member in honest)
    assert doubled or all(not member.blames for member in honest)


def happens(group: ReplicaGroup, rng: Rng) -> None:
    names = list(group.members)
    match rng.randbelow(6):
        case 0:
            group.crash(names[rng.randbelow(len(names))])
        case 1:
            for name in [name for name in names if not group.members[name].up]:
                group.restart(name)
        case 2:
            sides: tuple[list[str], list[str]] = ([], [])
            for name in names:
                sides[rng.randbelow(2)].append(name)
            group.partition(*sides)
        case 3:
            group.heal()
        case _:
            pass


def test_abstaining_replica_signs_nothing_until_it_may_vote() -> None:
    group = ReplicaGroup(4)
    lead, height = leader_of(group), group.builder.chain.height
    replica = group.members[lead].replica
    replica.abstain(True)
    assert replica.abstains
    group.put(1)
    others = [member for name, member in group.members.items() if name != lead]
    assert group.run_until(lambda: all(member.chain.height > height for member in others), limit_s=60)
    assert group.members[lead].journal == []
    assert not replica.voting
    replica.abstain(False)
    group.crash(others[0].name)
    group.put(2)
    assert group.run_until(lambda: group.decided(2), limit_s=60)
    assert group.members[lead].journal != []
    assert agree(group)


def test_isolated_replica_does_not_advance_views_ahead_of_the_others() -> None:
    """An isolated replica asks for the next view only, until a quorum reaches that view. So it can vote as soon as it
    is reconnected.
    """
    group = ReplicaGroup(4)
    alone, gone = [name for name in group.names if name != leader_of(group)][:2]
    group.partition([alone], [name for name in group.names if name != alone])
    group.put(1)
    group.run(120)
    assert group.members[alone].replica.view == 1
    group.crash(gone)
    group.heal()
    group.put(2)
    assert group.run_until(lambda: group.decided(2), limit_s=10)


def test_leader_gets_the_full_timeout_once_a_quorum_joins_its_view() -> None:
    group = ReplicaGroup(4)
    lead = leader_of(group)
    group.crash(lead)
    late = next(name for name in group.names if name != lead)
    group.partition([late], [name for name in group.names if name != late])
    group.put(1)
    group.run(20)
    group.heal()
    assert group.run_until(lambda: group.decided(1), limit_s=10)
    assert {m.replica.view for m in group.members.values() if m.up} <= {1, 2}


@pytest.mark.parametrize("size", [4, 7])
def test_a_transaction_sent_to_one_replica_is_ordered_without_a_view_change(size: int) -> None:
    """A replica forwards a transaction that only it received. Otherwise a sender could make it leave the view."""
    group = ReplicaGroup(size)
    one = next(name for name in group.names if name != leader_of(group))
    group.put(1, at=[one])
    assert group.run_until(lambda: group.decided(1), limit_s=1)
    group.run(10)
    assert {(m.replica.view, m.replica.entered) for m in group.members.values()} == {(0, True)}


def test_expired_transactions_trigger_no_view_change() -> None:
    """Expired transactions trigger no view change. This one expires in the pools before it reaches the leader."""
    group = ReplicaGroup(4)
    lead = leader_of(group)
    group.partition(*[[name] for name in group.names])
    tx, _ = proposal_tx(group.federation, group.names[0], 1, group.wall_ms)
    for name in group.names:
        if name != lead:
            group.submit(name, tx)
    group.run(200)  # its deadline is a minute away
    group.heal()
    group.run(200)
    replicas = [member.replica for member in group.members.values()]
    assert [replica.pending for replica in replicas if not replica.entered] in ([], [0, 0, 0])
    views = {replica.view for replica in replicas}
    group.run(500)
    assert {replica.view for replica in replicas} == views


def test_view_change_from_an_earlier_epoch_is_not_an_offence() -> None:
    """A member that does not yet know of its expulsion still sends view changes for its last epoch."""
    group = ReplicaGroup(4)
    lead = leader_of(group)
    away = next(name for name in group.names if name != lead)
    group.partition([away], [name for name in group.names if name != away])
    others = [name for name in group.names if name != away]
    details = {"swarm": swarm(away).hex(), "reason": "it is silent"}
    tx, raw = proposal_tx(group.federation, lead, 1, group.wall_ms, "expel", **details)
    for name in others:
        for one in (tx, *(ballot_tx(group.federation, voter, 1, raw) for voter in others)):
            group.submit(name, one)
    group.submit(away, proposal_tx(group.federation, lead, 2, group.wall_ms)[0])
    assert group.run_until(lambda: group.members[lead].chain.member(swarm(away)) is None, limit_s=5)
    group.run(10)
    assert group.members[away].replica.view == 1
    group.heal()
    group.run(10)
    assert [member.blames for member in group.members.values()] == [[], [], [], []]
