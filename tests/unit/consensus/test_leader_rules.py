"""The leader and its timers: proposing, forwarding, retransmission and deadlines."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from consensus.bft.effects import Decided, Fetch, Note, NoteKind, Say, Submit
from consensus.bft.messages import CertificateNews, Phase
from consensus.bft.replica_state import ReplicaConfig
from consensus.blocks import Block
from tests.support.chain_builder import swarm
from tests.support.replica_harness import ReplicaHarness
from wire import cbor
from wire.errors import Overloaded, RemoteError
from wire.time import seconds
from wire.types import MessageType

PRE_PREPARE, PREPARE, COMMIT = MessageType.PRE_PREPARE, MessageType.PREPARE, MessageType.COMMIT
CERTIFICATE = MessageType.CERTIFICATE


@pytest.fixture
def leader() -> ReplicaHarness:
    """The leader of view 0 among four."""
    return ReplicaHarness(at=0)


def txs(harness: ReplicaHarness) -> list[tuple[bytes, ...]]:
    """Return the transactions of each block that the replica just proposed."""
    return [cbor.decode_as(block, Block).txs for block in harness.proposed()]


def propose(harness: ReplicaHarness) -> bytes:
    harness.submit(harness.proposal_tx())
    harness.tick(0.01)
    [block] = harness.proposed()
    return block


# proposing


def test_a_proposal_without_ballots_is_ordered_after_the_batch_delay(leader: ReplicaHarness) -> None:
    tx = leader.proposal_tx()
    assert leader.submit(tx) == []
    assert leader.replica.next_deadline(leader.now, leader.wall_ms) == leader.now + seconds(0.01)
    leader.tick(0.009)
    assert txs(leader) == []
    leader.tick(0.001)
    assert txs(leader) == [(tx,)]
    assert [note.kind for note in leader.of(Note)] == [NoteKind.PROPOSED]
    assert leader.says(PREPARE), "a leader accepts its own block"


@pytest.mark.parametrize(("round_s", "waits_s"), [(0.001, 0.01), (0.1, 0.1), (5.0, 0.25)])
def test_leader_waits_one_round_for_ballots(leader: ReplicaHarness, round_s: float, waits_s: float) -> None:
    for tx in leader.ballots()[:4]:
        leader.submit(tx)
    core = leader.core(*leader.proposed())
    leader.now += seconds(round_s)
    for phase in (Phase.PREPARE, Phase.COMMIT):
        leader.votes(phase, core)
    assert leader.height == core.height + 1, "decided, after one round"
    leader.submit(leader.proposal_tx(2))
    assert txs(leader) == []
    leader.tick(waits_s - 0.001)
    assert txs(leader) == []
    leader.tick(0.001)
    assert len(txs(leader)) == 1


def test_a_deciding_ballot_is_proposed_immediately(leader: ReplicaHarness) -> None:
    tx, *ballots = leader.ballots()
    for each in (tx, *ballots[:2]):
        leader.submit(each)
        assert txs(leader) == []
    leader.submit(ballots[2])
    assert txs(leader) == [(tx, *ballots[:3])]


def test_a_transaction_that_needs_no_ballots_is_proposed_immediately(leader: ReplicaHarness) -> None:
    tx = leader.builder.leave("beta")
    leader.submit(tx)
    assert txs(leader) == [(tx,)]


def test_a_follower_keeps_transactions_and_proposes_nothing(leader: ReplicaHarness) -> None:
    other = ReplicaHarness(at=1)
    other.submit(other.builder.leave("beta"))
    assert other.proposed() == []
    assert (other.replica.pending, other.replica.waits_for(other.builder.leave("beta"), other.wall_ms)) == (1, True)


def test_leader_proposes_one_block_per_view_and_height(leader: ReplicaHarness) -> None:
    block = propose(leader)
    leader.submit(leader.builder.leave("beta"))
    assert leader.proposed() == []
    leader.grow(block)
    assert txs(leader) == [(leader.builder.leave("beta"),)]


def test_a_leader_proposes_nothing_before_its_view_has_begun(harness: ReplicaHarness) -> None:
    harness.time_out()
    harness.submit(harness.builder.leave("beta"))
    assert harness.proposed() == []
    harness.call_with_two(1)
    assert txs(harness) == [(harness.proposal_tx(1000 + harness.height), harness.builder.leave("beta"))]


def test_an_invalid_transaction_is_refused_and_an_expired_one_is_dropped(leader: ReplicaHarness) -> None:
    """A transaction is valid on arrival, but invalid when its block is made."""
    with pytest.raises(RemoteError, match="not signed"):
        leader.submit(leader.builder.leave("eve"))
    leader.submit(leader.proposal_tx())
    assert leader.replica.pending == 1
    leader.wall_ms += 3_600_000
    leader.tick(0.01)
    assert leader.proposed() == []
    assert leader.replica.pending == 0


def test_deadline_produces_an_empty_block(leader: ReplicaHarness) -> None:
    leader.grow(leader.block())
    assert leader.replica.next_deadline(leader.now, leader.wall_ms) == leader.now + 60_000_000
    leader.wall_ms += 60_000
    leader.tick(60)
    assert txs(leader) == [()]


def test_a_full_pool_refuses_transactions() -> None:
    harness = ReplicaHarness(config=ReplicaConfig(pool=2))
    for number in (1, 2):
        harness.submit(harness.proposal_tx(number))
    with pytest.raises(Overloaded):
        harness.submit(harness.proposal_tx(3))


# certificates


def test_a_prepare_certificate_causes_a_commit_vote(harness: ReplicaHarness) -> None:
    block = harness.offer()
    harness.hear(CERTIFICATE, harness.news(Phase.PREPARE, harness.locked(block).certificate))
    assert harness.says(COMMIT)


def test_a_certificate_without_its_block_locks_nothing(harness: ReplicaHarness) -> None:
    assert harness.hear(CERTIFICATE, harness.news(Phase.PREPARE, harness.locked(harness.block()).certificate)) == []


def test_a_commit_certificate_decides_the_block(harness: ReplicaHarness) -> None:
    block = harness.offer()
    certificate = harness.certificate(Phase.COMMIT, harness.core(block, view=3))
    harness.hear(CERTIFICATE, harness.news(Phase.COMMIT, certificate))
    assert harness.of(Decided) == [Decided(block, certificate)]


def test_a_missing_block_is_fetched_from_the_sender_of_its_commit_certificate(harness: ReplicaHarness) -> None:
    certificate = harness.certificate(Phase.COMMIT, harness.core(harness.block()))
    harness.hear(CERTIFICATE, harness.news(Phase.COMMIT, certificate), harness.others[2])
    assert harness.of(Fetch) == [Fetch(swarm(harness.others[2]))]


@pytest.mark.parametrize(
    ("news", "why"),
    [
        pytest.param(
            lambda c: c.news(Phase.PRE_PREPARE, c.certificate(Phase.PRE_PREPARE, c.core(c.block()))),
            "not valid for the PRE_PREPARE phase",
            id="of PRE_PREPARE",
        ),
        pytest.param(
            lambda c: c.news(Phase.COMMIT, c.locked(c.block()).certificate), "bad signature", id="PREPARE as COMMIT"
        ),
        pytest.param(
            lambda c: c.news(Phase.PREPARE, c.certificate(Phase.COMMIT, c.core(c.block()))),
            "bad signature",
            id="COMMIT as PREPARE",
        ),
        pytest.param(
            lambda c: c.news(Phase.COMMIT, c.certificate(Phase.COMMIT, c.core(c.block(), federation=bytes(32)))),
            "another federation",
            id="another federation's",
        ),
        pytest.param(lambda c: c.news(Phase.COMMIT, b"\xff"), "not CBOR", id="no certificate"),
    ],
)
def test_invalid_certificate_is_blamed_on_its_sender(
    leader: ReplicaHarness, news: Callable[[ReplicaHarness], bytes], why: str
) -> None:
    leader.hear(CERTIFICATE, news(leader), leader.others[0])
    assert why in leader.blamed
    assert not leader.of(Decided)


# many validators: votes go to the leader


@pytest.fixture
def crowd() -> Callable[[int], ReplicaHarness]:
    """Four validators in the mode for large federations, where votes go only to the leader."""
    return lambda at: ReplicaHarness(at=at, config=ReplicaConfig(all_to_all=3))


def told(harness: ReplicaHarness, kind: MessageType) -> list[bytes | None]:
    return [say.to for say in harness.of(Say) if say.message is kind]


def test_in_a_large_group_votes_go_only_to_the_leader(crowd: Callable[[int], ReplicaHarness]) -> None:
    harness = crowd(1)
    block = harness.offer()
    assert told(harness, PREPARE) == [swarm(harness.leader())]
    harness.hear(CERTIFICATE, harness.news(Phase.PREPARE, harness.locked(block).certificate))
    assert told(harness, COMMIT) == [swarm(harness.leader())]


def test_in_a_large_group_the_leader_broadcasts_the_certificates(crowd: Callable[[int], ReplicaHarness]) -> None:
    harness = crowd(0)
    block = propose(harness)
    assert told(harness, PREPARE) == [], "nobody sends to itself"
    core = harness.core(block)
    for phase in (Phase.PREPARE, Phase.COMMIT):
        harness.votes(phase, core, harness.others[:2])
        [body] = harness.says(CERTIFICATE)
        news = cbor.decode_as(body, CertificateNews)
        assert (news.phase, told(harness, CERTIFICATE)) == (phase, [None])
    assert harness.of(Decided)


def test_in_a_small_group_votes_are_broadcast_and_no_certificate_is_sent(leader: ReplicaHarness) -> None:
    core = leader.core(propose(leader))
    for phase in (Phase.PREPARE, Phase.COMMIT):
        leader.votes(phase, core, leader.others[:2])
        assert not leader.says(CERTIFICATE)
        assert set(told(leader, MessageType.COMMIT)) <= {None}


def test_proposals_and_votes_are_resent_until_the_block_is_decided() -> None:
    leader = ReplicaHarness(at=0, config=ReplicaConfig(repeat=seconds(0.1)))
    block = propose(leader)
    said = [*leader.says(PRE_PREPARE), *leader.says(PREPARE)]
    for _ in range(3):
        assert leader.tick(0.08) == []
        leader.tick(0.02)
        assert [*leader.says(PRE_PREPARE), *leader.says(PREPARE)] == said
    leader.grow(block)
    assert leader.tick(0.2) == []


def test_in_a_large_group_votes_are_rarely_rebroadcast() -> None:
    follower = ReplicaHarness(size=7, at=1, config=ReplicaConfig(repeat=seconds(0.1), repeat_to_all=6))
    follower.hear(PRE_PREPARE, follower.pre_prepare(follower.block()), follower.leader())
    receivers = []
    for _ in range(5):
        follower.tick(0.1)
        receivers += [said.to for said in follower.of(Say)]
    leader = follower.replica.leader().swarm
    assert receivers == [leader, leader, leader, None, leader]


def test_pending_transactions_are_forwarded_to_the_leader_oldest_first() -> None:
    config = ReplicaConfig(repeat=seconds(0.1), submit_again=2)
    follower, leader = ReplicaHarness(at=1, config=config), ReplicaHarness(at=0, config=config)
    waiting = follower.ballots()
    for tx in waiting[:3]:
        assert follower.submit(tx) == []
    assert follower.tick(0.08) == []
    follower.submit(waiting[3])
    handed = []
    for _ in range(4):
        follower.tick(0.1)
        handed.append(follower.of(Submit))
    to = follower.replica.leader().swarm
    assert handed == [[Submit(tx, to) for tx in late] for late in (waiting[:2], waiting[2:4], [], [])], "each once"
    leader.submit(waiting[0])
    leader.tick(0.1)
    assert leader.of(Submit) == []


def test_leader_resends_its_new_view_message(harness: ReplicaHarness) -> None:
    harness.time_out()
    harness.call_with_two(1)
    body = harness.says(MessageType.NEW_VIEW)
    harness.tick(0.5)
    assert set(harness.says(MessageType.NEW_VIEW)) == set(body)


def test_a_newly_linked_validator_gets_the_current_proposal_and_vote(leader: ReplicaHarness) -> None:
    propose(leader)
    said = leader.says(PRE_PREPARE) + leader.says(PREPARE)
    leader.met(leader.others[1])
    assert leader.says(PRE_PREPARE) + leader.says(PREPARE) == said
    assert {say.to for say in leader.of(Say)} == {swarm(leader.others[1])}
    assert leader.met("a stranger") == []
