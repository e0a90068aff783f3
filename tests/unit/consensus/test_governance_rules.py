"""Governance transactions (proposals, ballots, evidence, handover) are validated, with a message for each refusal."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from consensus import transactions
from consensus.blocks import (
    BallotTx,
    GovernTx,
    ProposalTx,
    QuarantineTx,
    SupportStatement,
    decode_tx,
    encode_tx,
    join_tx,
)
from consensus.genesis import Params
from consensus.governance.actions import full_name
from consensus.governance.proposals import BallotBody, Choice, ProposalBody, Subject
from consensus.governance.state import MAX_OPEN_OF_ONE
from consensus.membership import MemberState
from consensus.transactions import MAX_DEADLINE_MS
from tests.support.chain_builder import ChainBuilder, queen, swarm
from tests.support.replica_group import ballot_tx, governed_builder, proposal_tx
from tests.support.replica_harness import ReplicaHarness, contradiction
from wire import cbor, cose
from wire.errors import RemoteError, Stale
from wire.ids import sha256
from wire.types import ContentType

Make = Callable[[ReplicaHarness], bytes]
DETAILS = cbor.encode({"kind": "task", "target": "t1", "priority": "high"})


# proposals


def propose(signer: str = "alpha", **changes: Any) -> Make:
    """A proposal of alpha. `changes` override its fields."""

    def make(harness: ReplicaHarness) -> bytes:
        says: dict[str, Any] = {
            "federation": harness.federation,
            "proposal": sha256(b"proposal")[:16],
            "proposer": swarm("alpha"),
            "term": 1,
            "subject": Subject.PRIORITY_CHANGE,
            "action": "set_priority",
            "details": DETAILS,
            "created_ms": harness.wall_ms,
            "deadline_ms": harness.wall_ms + 1,
        }
        body = ProposalBody(**{**says, **{k: v(harness) if callable(v) else v for k, v in changes.items()}})
        sealed = cose.seal(ContentType.PROPOSAL, cbor.encode_struct(body), queen(signer), harness.federation)
        return encode_tx(ProposalTx(sealed))

    return make


def lasting(**changes: Any) -> Make:
    """A proposal that is open for a few blocks."""
    return propose(deadline_ms=lambda c: c.wall_ms + 99, **changes)


def ordered(tx: Make, *txs: Make) -> Make:
    """Return a maker of `tx` that first appends a block with `txs`."""

    def make(harness: ReplicaHarness) -> bytes:
        harness.append(*(other(harness) for other in txs))
        harness.wall_ms = max(harness.wall_ms, harness.chain.time_ms)
        return tx(harness)

    return make


PROPOSALS = [
    pytest.param(propose("beta"), "not signed by a queen of its swarm", id="signed by another queen"),
    pytest.param(propose("eve", proposer=swarm("eve")), "not signed by a queen of its swarm", id="by a stranger"),
    pytest.param(propose(term=2), "has not reached yet", id="of a term to come"),
    pytest.param(propose(federation=bytes(32)), "another federation", id="of another federation"),
    pytest.param(ordered(lasting(), lasting()), "already on the chain", id="one that is open"),
    pytest.param(propose(deadline_ms=lambda c: c.wall_ms), "proposal's deadline has passed", id="too late"),
    pytest.param(
        propose(deadline_ms=lambda c: c.wall_ms + MAX_DEADLINE_MS + 1), "at most 7 days", id="a deadline too far away"
    ),
    pytest.param(propose(action="dance"), "unknown action 'dance'", id="an unknown action"),
    pytest.param(
        propose(subject=Subject.FEDERATION_POLICY), "subject PRIORITY_CHANGE", id="an action of another subject"
    ),
    pytest.param(propose(details=cbor.encode({})), "invalid details", id="details that lack a field"),
    pytest.param(propose(details=cbor.encode([1])), "must be a map", id="details that are no map"),
    pytest.param(propose(details=b"\xff"), "not CBOR", id="details that nobody can read"),
    pytest.param(lambda c: encode_tx(ProposalTx(b"\xff")), "COSE", id="no envelope"),
]


@pytest.mark.parametrize(("make", "why"), PROPOSALS)
def test_invalid_proposal_is_refused(harness: ReplicaHarness, make: Make, why: str) -> None:
    tx = make(harness)
    with pytest.raises(RemoteError, match=why):
        harness.check(tx)


@pytest.mark.parametrize("ahead", [1, MAX_DEADLINE_MS])
def test_a_proposal_is_open_from_its_block_on(harness: ReplicaHarness, ahead: int) -> None:
    tx = propose(deadline_ms=lambda c: c.wall_ms + ahead)(harness)
    harness.append(tx)
    [entry] = harness.chain.standing.open.values()
    assert (entry.height, entry.proposal.proposer) == (harness.chain.height, swarm("alpha"))


def test_a_custom_action_needs_rules_7_and_changes_nothing_by_itself(harness: ReplicaHarness) -> None:
    def approve(number: int, tx: bytes, raw: bytes) -> None:
        harness.append(tx, *(ballot_tx(harness.federation, name, number, raw) for name in harness.order))

    custom = lasting(subject=Subject.CUSTOM, action="deploy", details=b'{"v":2}', proposal=sha256(b"proposal 2")[:16])
    with pytest.raises(RemoteError, match="rules version 7"):
        harness.check(custom(harness))
    approve(1, *proposal_tx(harness.federation, "alpha", 1, harness.wall_ms, "set_protocol_version", version=7))
    voters, tx = harness.chain.validators().validators, custom(harness)
    approve(2, tx, decode_tx(tx).proposal)
    outcome = harness.chain.standing.outcomes[sha256(b"proposal 2")[:16]]
    assert (outcome.status, outcome.void, full_name(outcome.proposal.body)) == ("APPROVED", "", "custom:deploy")
    assert (harness.chain.validators().validators, len(harness.chain.standing.directives)) == (voters, 0)
    heights = [height for height, _ in harness.chain.backwards(outcome.height)]
    assert heights == list(range(outcome.height, 0, -1))


def test_decided_proposal_cannot_be_resubmitted(harness: ReplicaHarness) -> None:
    tx, *ballots = harness.ballots()
    harness.append(tx, *ballots[:3])
    with pytest.raises(Stale, match="already on the chain"):
        harness.check(tx)


@pytest.mark.parametrize(
    ("open_", "of_one", "refused"),
    [
        pytest.param(MAX_OPEN_OF_ONE - 1, True, False, id="fifteen of one swarm"),
        pytest.param(MAX_OPEN_OF_ONE, True, True, id="sixteen of one swarm"),
        pytest.param(MAX_OPEN_OF_ONE, False, False, id="sixteen of several"),
    ],
)
def test_a_swarms_open_proposals_are_capped(harness: ReplicaHarness, open_: int, of_one: bool, refused: bool) -> None:
    names = ["alpha"] if of_one else harness.order
    proposers = [names[number % len(names)] for number in range(open_)]
    txs = [proposal_tx(harness.federation, name, at, harness.wall_ms)[0] for at, name in enumerate(proposers)]
    harness.append(*txs)
    tx = lasting()(harness)
    if not refused:
        harness.check(tx)
        return
    with pytest.raises(Stale, match="too many proposals"):
        harness.check(tx)


def test_the_total_of_open_proposals_is_limited(harness: ReplicaHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "MAX_OPEN", 3)
    for number, name in enumerate(harness.order[:3]):
        harness.check(lasting()(harness))
        harness.append(proposal_tx(harness.federation, name, number, harness.wall_ms)[0])
    with pytest.raises(Stale, match="too many proposals"):
        harness.check(lasting()(harness))


# ballots


def vote(signer: str = "beta", **changes: Any) -> Make:
    """A ballot of beta on alpha's proposal. `changes` override its fields."""

    def make(harness: ReplicaHarness) -> bytes:
        [entry] = harness.chain.standing.open.values()
        says: dict[str, Any] = {
            "federation": harness.federation,
            "proposal": entry.proposal.id,
            "proposal_hash": entry.proposal.hash,
            "voter": swarm("beta"),
            "term": 1,
            "choice": Choice.APPROVE,
            "weight": 99,
            "reasoning": "",
        }
        body = cbor.encode_struct(BallotBody(**{**says, **changes}))
        return encode_tx(BallotTx(cose.seal(ContentType.BALLOT, body, queen(signer), harness.federation)))

    return make


BALLOTS = [
    pytest.param(vote("gamma"), "not signed by a queen of its swarm", id="signed by another queen"),
    pytest.param(vote("eve", voter=swarm("eve")), "not signed by a queen of its swarm", id="by a stranger"),
    pytest.param(vote(term=2), "has not reached yet", id="of a term to come"),
    pytest.param(vote(federation=bytes(32)), "another federation", id="of another federation"),
    pytest.param(vote(proposal=bytes(16)), "not open", id="on no proposal"),
    pytest.param(vote(proposal_hash=bytes(32)), "different proposal with the same ID", id="on another proposal"),
    pytest.param(ordered(vote(choice=Choice.REJECT), vote()), "already voted", id="a second one"),
    pytest.param(lambda c: encode_tx(BallotTx(b"\xff")), "COSE", id="no envelope"),
]


@pytest.mark.parametrize(("make", "why"), BALLOTS)
def test_invalid_ballot_is_refused(harness: ReplicaHarness, make: Make, why: str) -> None:
    harness.append(lasting()(harness))
    tx = make(harness)
    with pytest.raises(RemoteError, match=why):
        harness.check(tx)


def test_a_ballot_counts_for_its_voter(harness: ReplicaHarness) -> None:
    harness.append(lasting()(harness))
    harness.append(vote(choice=Choice.ABSTAIN)(harness))
    [entry] = harness.chain.standing.open.values()
    assert entry.ballots == {swarm("beta"): Choice.ABSTAIN}


# evidence


def evidence(name: str, term: int = 1) -> Make:
    return lambda harness: contradiction(harness, name, term)


def test_convicted_member_loses_its_weight_but_remains_a_member(harness: ReplicaHarness) -> None:
    harness.append(contradiction(harness, "beta"))
    member = harness.member("beta")
    assert (member.state, member.weight) == (MemberState.QUARANTINED, 0)
    assert harness.chain.validators().position(swarm("beta")) is None


@pytest.mark.parametrize("guest", ["x1", "x2", "x3", "x4"])
def test_evidence_convicts_every_swarm_that_names_the_key(guest: str) -> None:
    """Evidence convicts every swarm that names the key. An accomplice may name a voter's queen key, and its swarm id
    may sort before or after the voter's.
    """
    builder = governed_builder(["alpha", "beta", "gamma", "delta"], Params(admission="open"))
    harness = ReplicaHarness(builder=builder)
    accomplice = join_tx(None, builder.certificate(guest, queen_key=queen("beta").public), None)
    harness.append(accomplice)
    harness.append(contradiction(harness, "beta"))
    states = {member.name: member.state for member in harness.chain.members()}
    assert states["beta"] is states[guest] is MemberState.QUARANTINED
    assert states["alpha"] is states["gamma"] is MemberState.ACTIVE


@pytest.mark.parametrize(
    ("make", "why"),
    [
        pytest.param(evidence("eve"), "does not belong to a current queen", id="a stranger's key"),
        pytest.param(evidence("beta", 2), "does not belong to a current queen", id="a key that never was"),
        pytest.param(
            ordered(evidence("beta"), lambda c: c.builder.leave("beta")),
            "does not belong to a current queen",
            id="one who left",
        ),
        pytest.param(
            ordered(evidence("beta"), lambda c: c.builder.bump("beta", 2)),
            "does not belong to a current queen",
            id="a key of before",
        ),
        pytest.param(ordered(evidence("beta"), evidence("beta")), "already quarantined", id="once more"),
    ],
)
def test_evidence_that_comes_too_late_is_refused(harness: ReplicaHarness, make: Make, why: str) -> None:
    tx = make(harness)
    with pytest.raises(Stale, match=why):
        harness.check(tx)


# handing over


def govern(*names: str, **changes: Any) -> Callable[[ChainBuilder], bytes]:
    def make(builder: ChainBuilder) -> bytes:
        return encode_tx(GovernTx(tuple(statement(builder, name, **changes) for name in names)))

    return make


def statement(builder: ChainBuilder, name: str, signer: str | None = None, **changes: Any) -> bytes:
    says = {"federation": builder.federation, "swarm": swarm(name), "term": 1}
    body = cbor.encode_struct(SupportStatement(**{**says, **changes}))
    return cose.seal(ContentType.SUPPORT, body, queen(signer or name), builder.federation)


@pytest.fixture
def builder() -> ChainBuilder:
    """alpha governs, beta and gamma are active, and delta is a learner."""
    builder = ChainBuilder()
    builder.order(*(builder.join(name) for name in ("beta", "gamma", "delta")))
    builder.order(builder.promote("beta"), builder.promote("gamma"))
    return builder


def test_ready_members_become_voters_and_the_others_learners(builder: ChainBuilder) -> None:
    epoch = builder.chain.epoch
    builder.order(govern("beta")(builder))
    assert builder.chain.governed
    assert builder.chain.epoch == epoch + 1
    voters = {validator.swarm for validator in builder.chain.validators().validators}
    assert voters == {swarm("alpha"), swarm("beta")}
    states = {member.name: member.state for member in builder.chain.members()}
    assert states["gamma"] is states["delta"] is MemberState.LEARNER


@pytest.mark.parametrize(
    ("make", "why"),
    [
        pytest.param(
            govern("beta", signer="gamma"), "not signed by the member's queen", id="signed by another queen"
        ),
        pytest.param(govern("eve"), "not signed by the member's queen", id="a stranger"),
        pytest.param(govern("beta", term=2), "not signed by the member's queen", id="another term"),
        pytest.param(govern("delta"), "without voting weight", id="a learner"),
        pytest.param(govern("beta", federation=bytes(32)), "another federation", id="another federation"),
    ],
)
def test_invalid_support_is_refused(builder: ChainBuilder, make: Callable[[ChainBuilder], bytes], why: str) -> None:
    with pytest.raises(RemoteError, match=why):
        builder.check(make(builder))


def test_handover_happens_only_once(harness: ReplicaHarness) -> None:
    with pytest.raises(Stale, match="already been transferred"):
        harness.check(encode_tx(GovernTx(())))


@pytest.mark.parametrize(
    "make",
    [
        pytest.param(lambda r: proposal_tx(r.federation, "alpha", 1, r.now_ms)[0], id="a proposal"),
        pytest.param(lambda r: ballot_tx(r.federation, "alpha", 1, b"x"), id="a ballot"),
        pytest.param(lambda r: encode_tx(QuarantineTx(b"x", b"y")), id="evidence"),
    ],
)
def test_while_the_creator_governs_there_is_nothing_to_vote_on(
    builder: ChainBuilder, make: Callable[[ChainBuilder], bytes]
) -> None:
    with pytest.raises(RemoteError, match="creator still governs"):
        builder.check(make(builder))


def test_once_the_queens_govern_the_creator_may_leave_and_approves_nobody(harness: ReplicaHarness) -> None:
    harness.check(harness.builder.leave("alpha"))
    vote_only = governed_builder(["alpha", "beta"], Params(admission="vote"))
    with pytest.raises(RemoteError, match="requires a vote"):
        vote_only.check(vote_only.approve("eve"))
