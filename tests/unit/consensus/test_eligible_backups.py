"""Under rules 9, only a backup that its queen has listed takes over, and the list never outlives its basis."""

import pytest
from msgspec.structs import astuple, replace

from consensus import snapshot
from consensus.blocks import EligibleStatement, eligible_tx, leave_tx
from tests.support.chain_builder import key, queen, swarm
from tests.support.outcomes import raises
from tests.support.replica_group import NAMES, governed_builder
from tests.support.replica_harness import ReplicaHarness
from tests.unit.consensus.test_failover import Queens, spare
from wire.errors import BadSignature, ProtocolViolation, Stale


class Listing(Queens):
    def __init__(self, size=3, version=9):
        self.harness = ReplicaHarness(builder=governed_builder(list(NAMES[:size]), version=version))
        self.gone = self.harness.order[-1]
        self.first, self.second = spare(self.gone), spare(self.gone, 1)
        self.harness.append(self.renewal(self.first, self.second))

    @property
    def eligible(self):
        return astuple(self.member.eligible)

    def listing(self, *backups, successor=None, signer=None, **changed):
        peers, number = tuple(backup.peer for backup in backups), self.member.eligible.number + 1
        statement = EligibleStatement(
            self.harness.federation, swarm(self.gone), 1, number, peers, successor and successor.peer
        )
        return eligible_tx(replace(statement, **changed), signer or queen(self.gone))


@pytest.fixture
def fed():
    return Listing()


def test_only_a_listed_backup_takes_over_and_the_new_term_lists_none(fed):
    with raises(Stale, "not eligible"):
        fed.harness.check(fed.failover(fed.accused()))
    fed.harness.append(fed.listing(fed.second))
    assert fed.eligible == (1, (fed.second.peer,), None)
    with raises(Stale, "not eligible"):
        fed.harness.check(fed.failover(fed.accused()))
    with raises(ProtocolViolation, "no accusations"):
        fed.harness.check(fed.failover((), rank=1))
    fed.harness.append(fed.failover(fed.accused(), rank=1))
    assert fed.member.peer == fed.second.peer
    assert fed.eligible == (0, (), None)


def test_a_drop_defeats_a_failover_in_the_same_block(fed):
    fed.harness.append(fed.listing(fed.first))
    with raises(Stale, "not eligible"):
        fed.harness.append(fed.listing(), fed.failover(fed.accused()))


def test_a_new_term_by_the_root_key_lists_none(fed):
    fed.harness.append(fed.listing(fed.first))
    fed.harness.append(fed.harness.writer().bump(fed.gone, 2, backups=(fed.first,)))
    assert fed.eligible == (0, (), None)


def test_a_list_cannot_be_replayed(fed):
    added = fed.listing(fed.first)
    fed.harness.append(added)
    fed.harness.append(fed.listing())
    with raises(Stale, "not the next one"):
        fed.harness.check(added)


@pytest.mark.parametrize(
    ("changed", "error", "text"),
    [
        ({"term": 2}, Stale, "not the next one"),
        ({"number": 2}, Stale, "not the next one"),
        ({"swarm": bytes(16)}, Stale, "not the next one"),
        ({"signer": key("anyone")}, BadSignature, "not signed by the member's queen"),
        ({"backups": (spare("other").peer,)}, Stale, "not a backup"),
        ({"successor": spare("other")}, Stale, "not a backup"),
    ],
)
def test_an_invalid_list_is_refused(fed, changed, error, text):
    with raises(error, text):
        fed.harness.check(fed.listing(fed.first, **changed))


def test_older_rules_have_no_list_and_admit_any_backup():
    fed = Listing(version=8)
    with raises(ProtocolViolation, "requires rules version 9"):
        fed.harness.check(fed.listing(fed.first))
    fed.harness.check(fed.failover(fed.accused()))


def test_a_renewal_keeps_the_list_but_a_removed_backup_does_not_return_to_it(fed):
    fed.harness.append(fed.listing(fed.first, fed.second))
    fed.harness.append(fed.renewal(fed.first, fed.second, later=2))
    assert fed.eligible == (1, (fed.first.peer, fed.second.peer), None)
    signed_earlier = fed.listing(fed.first, fed.second)
    fed.harness.append(fed.renewal(fed.second, later=3))
    fed.harness.append(fed.renewal(fed.first, fed.second, later=4))
    assert fed.eligible == (2, (fed.second.peer,), None)
    with raises(Stale, "not the next one"):
        fed.harness.check(signed_earlier)


def test_eligibility_does_not_survive_three_voters_becoming_two_and_three_again(fed):
    harness = fed.harness
    harness.append(fed.listing(fed.first))
    signed_by_three = fed.listing(fed.first, fed.second)
    leaver = harness.order[0]
    harness.append(leave_tx(harness.federation, swarm(leaver), 1, queen(leaver)))
    assert fed.eligible == (2, (), None)
    signed_by_two = fed.listing(fed.first)
    with raises(Stale, "could not confirm a takeover"):
        harness.check(signed_by_two)
    harness.append(harness.writer().approve("newcomer"))
    harness.append(harness.writer().promote("newcomer"))
    assert len(harness.chain.validators()) == 3
    assert fed.eligible == (3, (), None)
    for stale in signed_by_three, signed_by_two:
        with raises(Stale, "not the next one"):
            harness.check(stale)
    harness.check(fed.listing(fed.first))


def test_a_successor_needs_no_accusations_even_with_two_voters():
    fed = Listing(2)
    fed.harness.append(fed.listing(successor=fed.second))
    with raises(Stale, "not eligible"):
        fed.harness.check(fed.failover(()))
    fed.harness.append(fed.failover((), rank=1))
    assert (fed.member.term, fed.member.peer) == (2, fed.second.peer)


def test_the_list_is_in_the_state_hash_and_in_snapshots(fed):
    chain, before = fed.harness.chain, fed.harness.chain.state.hash
    fed.harness.append(fed.listing(fed.first, successor=fed.second))
    state, _ = snapshot.decode(snapshot.encode(chain.state, whole=True), chain.genesis, chain.epoch)
    assert astuple(state.membership.everyone[swarm(fed.gone)].eligible) == (1, (fed.first.peer,), fed.second.peer)
    assert state.hash == chain.state.hash != before
