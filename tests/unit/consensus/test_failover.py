"""The rules for a backup's takeover, and for the certificates that name backups."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from consensus import succession
from consensus.blocks import FailoverStatement, RenewTx, SuspendTx, encode_tx, failover_tx
from consensus.certificates import YEAR_MS, Backup
from consensus.membership import Member, MemberState
from consensus.quorum import QuorumSetting
from tests.support.chain_builder import CREATED_MS, ChainBuilder, certificate, key, peer, queen, root, swarm
from tests.support.outcomes import raises
from tests.support.replica_group import proposal_tx
from tests.support.replica_harness import ReplicaHarness, accusation
from wire.errors import ProtocolViolation, RemoteError, Stale
from wire.ids import peer_id_of

CLOSE = 7, bytes([7]) * 32


def spare(name: str, rank: int = 0, **changed: Any) -> Backup:
    """A backup of a swarm."""
    node = peer_id_of(key(name, "spare node", rank).public)
    made = Backup(key(name, "spare", rank).public, node, rank, CREATED_MS + YEAR_MS)
    return replace(made, **changed)


class Queens:
    """Four queens that govern; the last of them has two backups."""

    def __init__(self, size: int = 4) -> None:
        self.harness = ReplicaHarness(size)
        self.gone = self.harness.order[-1]
        self.harness.append(self.renewal(spare(self.gone), spare(self.gone, 1)))

    @property
    def member(self) -> Member:
        return self.harness.member(self.gone)

    def renewal(self, *backups: Backup, later: int = 1, **changed: Any) -> bytes:
        says = {"backups": backups, "not_after_ms": CREATED_MS + YEAR_MS + later, **changed}
        return encode_tx(RenewTx(certificate(self.harness.federation, self.gone, **says)))

    def accused(self, *by: str, of: str = "", made: int = 0, term: int = 1) -> tuple[bytes, ...]:
        says = {"term": term, "made_ms": self.harness.wall_ms + made}
        return tuple(accusation(self.harness, who, of or self.gone, **says) for who in by or self.harness.order[:2])

    def failover(self, accusations: tuple[bytes, ...], rank: int = 0, **changed: Any) -> bytes:
        statement = FailoverStatement(
            self.harness.federation, swarm(self.gone), self.member.term + 1, *CLOSE, self.harness.wall_ms
        )
        return failover_tx(replace(statement, **changed), key(self.gone, "spare", rank), accusations)


@pytest.fixture
def fed() -> Queens:
    return Queens()


def test_the_backup_is_the_queen_of_the_next_term(fed: Queens) -> None:
    before = fed.harness.chain.epoch
    fed.harness.append(fed.failover(fed.accused()))
    member, chain = fed.member, fed.harness.chain
    assert (member.state, member.term, member.weight) == (MemberState.TAKING_OVER, 2, 1)
    assert (member.queen_key, member.peer) == (spare(fed.gone).key, spare(fed.gone).peer)
    assert chain.close_of(member.swarm, 1) == CLOSE, "the old term's log ends there"
    assert chain.epoch == before + 1
    voter = chain.validators().validator(member.swarm)
    assert voter is not None
    assert (voter.key, voter.term, chain.validators().total) == (member.queen_key, 2, 4)
    assert [backup.peer for backup in member.backups] == [spare(fed.gone, 1).peer, peer(fed.gone)]
    assert member.backups[-1].key == queen(fed.gone).public, "whom it replaced may take over another time"
    by_backup = chain.state.membership.by_backup
    assert by_backup(peer(fed.gone)) == by_backup(member.backups[0].peer) == member  # type: ignore[arg-type]
    assert by_backup(member.peer) is None


def test_transactions_of_a_replaced_queen_are_stale_and_not_an_offence(fed: Queens) -> None:
    proposal, _ = proposal_tx(fed.harness.federation, fed.gone, 1, fed.harness.wall_ms)
    fed.harness.check(proposal)
    fed.harness.append(fed.failover(fed.accused()))
    with raises(Stale, "gamma", "not a voter"):
        fed.harness.check(proposal)
    with pytest.raises(Stale, match="an earlier term"):
        fed.harness.check(fed.harness.builder.leave(fed.gone))
    with pytest.raises(Stale, match="an earlier term"):
        fed.harness.check(fed.harness.builder.promote(fed.gone))
    assert fed.harness.chain.queen_key(swarm(fed.gone), 1) == queen(fed.gone).public, "old batches still verify"


def test_a_backup_that_takes_over_becomes_active_by_a_promotion(fed: Queens) -> None:
    fed.harness.append(fed.failover(fed.accused()))
    chain = fed.harness.chain
    membership = chain.state.membership.promote(swarm(fed.gone))
    assert membership.everyone[swarm(fed.gone)].state is MemberState.ACTIVE
    assert membership.weighed().validators(0).total == chain.validators().total


def test_failover_of_a_suspended_queen_leaves_the_member_suspended(fed: Queens) -> None:
    fed.harness.append(encode_tx(SuspendTx(fed.accused())))
    fed.harness.append(fed.failover(()))
    assert (fed.member.state, fed.member.term) == (MemberState.SUSPENDED, 2)


def test_a_backup_that_fails_during_its_takeover_is_replaced_by_the_next(fed: Queens) -> None:
    fed.harness.append(fed.failover(fed.accused()))
    fed.harness.append(fed.failover(fed.accused(term=2), rank=1))
    assert (fed.member.state, fed.member.term) == (MemberState.TAKING_OVER, 3)
    assert [backup.rank for backup in fed.member.backups] == [2, 3]


AHEAD, OLD = 2 * succession.CLOCKS_APART_MS, -succession.FAILOVER_FOR_MS


@pytest.mark.parametrize(
    ("make", "why"),
    [
        pytest.param(lambda t: t.failover(t.accused(), term=1), "not for the swarm's next term", id="no new term"),
        pytest.param(lambda t: t.failover(t.accused(), term=3), "not for the swarm's next term", id="a skipped term"),
        pytest.param(
            lambda t: t.failover(t.accused(), swarm=bytes(16)), "not for the swarm's next term", id="a stranger"
        ),
        pytest.param(lambda t: t.failover(t.accused(), federation=bytes(32)), "signature", id="a federation"),
        pytest.param(
            lambda t: t.failover(t.accused(), rank=2), "not currently a registered backup", id="nobody's backup"
        ),
        pytest.param(
            lambda t: t.failover(t.accused(t.harness.order[0])),
            "accusers do not have enough voting weight",
            id="one accuser",
        ),
        pytest.param(lambda t: t.failover(()), "no accusations", id="no accuser"),
        pytest.param(
            lambda t: t.failover(t.accused(of=t.harness.order[2])), "accuse a different swarm", id="of another"
        ),
        pytest.param(
            lambda t: t.failover(t.accused(made=AHEAD)), "accusation has a timestamp in the future", id="ahead"
        ),
        pytest.param(lambda t: t.failover(t.accused(made=OLD)), "accusation is too old", id="old"),
        pytest.param(
            lambda t: t.failover(t.accused(), made_ms=t.harness.wall_ms + AHEAD), "in the future", id="early"
        ),
        pytest.param(
            lambda t: t.failover(t.accused(), made_ms=t.harness.wall_ms + OLD), "statement is too old", id="late"
        ),
    ],
)
def test_invalid_failover_is_refused(fed: Queens, make: Any, why: str) -> None:
    with pytest.raises(RemoteError, match=why):
        fed.harness.check(make(fed))


def test_a_backup_with_an_expired_certificate_cannot_take_over(fed: Queens) -> None:
    fed.harness.append(fed.renewal(spare(fed.gone, not_after_ms=fed.harness.wall_ms), later=2))
    with raises(Stale, "backup of", "has expired"):
        fed.harness.check(fed.failover(fed.accused()))


def test_a_member_that_was_put_in_quarantine_is_not_replaced(fed: Queens) -> None:
    chain = fed.harness.chain
    quarantined = chain.state.membership.put(swarm(fed.gone), MemberState.QUARANTINED)
    chain.state = type(chain.state)(quarantined, chain.standing, chain.epoch)
    with raises(Stale, "cannot fail over", "not a voter"):
        fed.harness.check(fed.failover(()))


def test_one_of_two_backups_wins(fed: Queens) -> None:
    accused = fed.accused()
    first, second = fed.failover(accused), fed.failover(accused, rank=1)
    with pytest.raises(Stale, match="another queen"):
        fed.harness.append(first, second)
    fed.harness.append(second)
    with pytest.raises(Stale, match="another queen"):
        fed.harness.check(first)


def test_there_is_no_failover_while_the_creator_governs() -> None:
    builder = ChainBuilder()
    statement = FailoverStatement(builder.federation, swarm("alpha"), 2, *CLOSE, builder.now_ms)
    with pytest.raises(ProtocolViolation, match="creator still governs"):
        builder.check(failover_tx(statement, key("alpha", "spare", 0), ()))


# certificates that name backups


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        pytest.param({"later": 0}, "must expire later", id="not later"),
        pytest.param({"not_after_ms": 1}, "has expired", id="expired"),
        pytest.param({"term": 2}, "does not match the current term and queen", id="term"),
        pytest.param({"queen_key": key("x").public}, "does not match the current term and queen", id="queen"),
        pytest.param({"peer": peer("x")}, "does not match the current term and queen", id="node"),
        pytest.param({"name": "x"}, "cannot change the swarm's root key or name", id="name"),
    ],
)
def test_invalid_renewal_is_refused(fed: Queens, changes: dict[str, Any], why: str) -> None:
    with pytest.raises(RemoteError, match=why):
        fed.harness.check(fed.renewal(**{"later": 2, **changes}))


def test_a_renewal_replaces_the_backups_and_the_hash(fed: Queens) -> None:
    hashes = {fed.harness.chain.state.membership.state_hash}
    fed.harness.append(fed.renewal(spare(fed.gone, 1), later=2))
    hashes.add(fed.harness.chain.state.membership.state_hash)
    assert fed.member.backups == (spare(fed.gone, 1),)
    assert fed.harness.chain.state.membership.by_backup(spare(fed.gone).peer) is None
    fed.harness.append(fed.renewal(later=3))
    hashes.add(fed.harness.chain.state.membership.state_hash)
    assert fed.member.backups == ()
    assert len(hashes) == 3


def test_a_node_has_only_one_role_in_one_swarm(fed: Queens) -> None:
    mine, other = spare(fed.gone), fed.harness.order[0]
    with pytest.raises(ProtocolViolation, match="names a node twice"):
        fed.harness.check(fed.renewal(mine, mine, later=2))
    with pytest.raises(ProtocolViolation, match="names a node twice"):
        fed.harness.check(fed.renewal(replace(mine, peer=peer(fed.gone)), later=2))
    with pytest.raises(ProtocolViolation, match="for another member already"):
        fed.harness.check(fed.renewal(replace(mine, peer=peer(other)), later=2))
    membership = fed.harness.chain.state.membership
    builder = fed.harness.builder
    for changed in ({"peer": mine.peer}, {"backups": (mine,)}):
        with pytest.raises(ProtocolViolation, match="for another member already"):
            membership.join(builder.parsed("omega", **changed), MemberState.LEARNER, None, None)
        with pytest.raises(ProtocolViolation, match="for another member already"):
            membership.bump(builder.parsed(other, 2, **changed), CLOSE)
    gone = membership.put(swarm(fed.gone), MemberState.EXPELLED)
    assert gone.by_backup(mine.peer) is None
    taken = gone.join(builder.parsed("omega", peer=mine.peer), MemberState.LEARNER, None, None)
    with pytest.raises(ProtocolViolation, match="another member meanwhile"):
        taken.readmit(swarm(fed.gone))


def test_a_new_term_by_the_root_key_names_its_own_backups() -> None:
    builder = ChainBuilder()
    builder.order(builder.approve("beta", backups=(spare("beta"),)))
    assert builder.chain.member(swarm("beta")).backups == (spare("beta"),)  # type: ignore[union-attr]
    builder.order(builder.bump("beta", term=2))
    assert builder.chain.member(swarm("beta")).backups == ()  # type: ignore[union-attr]
    assert builder.chain.state.membership.setting is QuorumSetting.AUTO
    assert root("beta").public == builder.chain.member(swarm("beta")).root_key  # type: ignore[union-attr]
