"""Valid and violating traces for `decided`, `certified`, `tallied`, `convicted`, `alone` and `prompt`."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from chaos.checkers import Checker
from chaos.checkers.consensus.certified import Certified
from chaos.checkers.consensus.convicted import Convicted
from chaos.checkers.consensus.decided import Decided
from chaos.checkers.consensus.minority import MinorityRefuses
from chaos.checkers.consensus.progress import Progress
from chaos.checkers.consensus.tallied import Tallied
from consensus.bft.messages import CertificateNews, Phase
from consensus.blocks import Block, ProposalTx, decode_tx
from consensus.genesis import Params
from consensus.governance.proposals import Choice, open_proposal
from consensus.governance.state import GovernanceState, OpenProposal, Outcome
from consensus.governance.tally import Status, Tally
from consensus.membership import MemberState
from mesh.protocol.commands import Failure, FailureKind, MemoryPut, Propose, Success
from mesh.protocol.effects import Effect, Reply, Trace
from mesh.protocol.events import MessageReceived
from mesh.protocol.trace import TraceKind, TraceRecord
from tests.support.hand_made import Asks, CheckerHarness, Ends, Happening, Is, Releases, Rule, Steps, each_rule
from tests.support.hand_made_votes import (
    CHAIN,
    FEDERATION,
    HEIGHT,
    HOMES,
    NOW_MS,
    GovernedHarness,
    Holds,
    Keeps,
    ballot,
    block,
    certificate,
    core,
    member,
    mind,
    proposal,
    sent,
)
from wire import cbor, keys
from wire.types import Channel, MessageType

(ID, ASKED), (_, OTHER) = proposal(1), proposal(2)
A, B = block(ASKED), block(OTHER)
ALL = ("s1", "s2", "s3")


def proof(raw: bytes, *signers: str, view: int = 0, epoch: int = CHAIN.epoch) -> bytes:
    return certificate(core(raw, view, epoch), *(signers or ALL))


ASTRAY = cbor.encode_struct(replace(cbor.decode_as(A, Block, 1 << 20), prev_state_hash=bytes(32)))
DECIDED = {
    "one block at a height": Rule(
        good=(Holds("s1", A, proof(A)), Holds("s2", A, proof(A, "s2", "s3", "s4"))),
        bad=(Holds("s1", A, proof(A)), Holds("s2", B, proof(B))),
        said=("the node's block at height 8 differs from that of other nodes",),
    ),
    "that may be": Rule(
        good=(Is("s1", byzantine=True), Holds("s1", ASTRAY, proof(ASTRAY)), Holds("s2", A, proof(A))),
        bad=(Holds("s1", ASTRAY, proof(ASTRAY)),),
        said=("block 8 is invalid: block's previous state hash does not match this node's state",),
    ),
    "as long as few enough lie": Rule(
        good=(
            Is("s3", byzantine=True), Is("s4", robbed=True), Holds("s1", A, proof(A)), Holds("s2", B, proof(B)),
        ),
        bad=(Is("s3", byzantine=True), Holds("s1", A, proof(A)), Holds("s2", B, proof(B))),
        said=("the node's block at height 8 differs from that of other nodes",),
    ),
}  # fmt: skip


def news(raw: bytes, *signers: str, phase: Phase = Phase.COMMIT) -> Happening:
    shown = certificate(core(raw), *signers, phase=phase)
    return sent("s1", MessageType.CERTIFICATE, cbor.encode_struct(CertificateNews(phase, shown)))


CERTIFIED = {
    "a block is certified by a quorum": Rule(
        good=(Holds("s1", A, proof(A, "s2", "s3", "s4")),),
        bad=(Holds("s1", A, proof(A, "s2", "s3")),),
        said=(
            "block 8 is not certified: the certificate's signers have 2 of 4 voting weight, but a quorum requires 3",
        ),
    ),
    "of its epoch": Rule(
        good=(Holds("s1", A, proof(A, view=3)),),
        bad=(Holds("s1", A, proof(A, epoch=6)),),
        said=("block 8 is not certified: expected epoch 7, got 6",),
    ),
    "for that very block": Rule(
        good=(Holds("s1", B, proof(B)),),
        bad=(Holds("s1", A, proof(B)),),
        said=("block 8 has another block's certificate",),
    ),
    "by their commits": Rule(
        good=(news(A, *ALL), news(A, *ALL, phase=Phase.PREPARE)),
        bad=(Holds("s1", A, certificate(core(A), *ALL, phase=Phase.PREPARE)),),
        said=("block 8 is not certified: bad signature on application/zenmesh.commit+cbor;v=1 for this federation",),
    ),
    "also what is handed on": Rule(
        good=(Is("s1", byzantine=True), news(A, "s1")),
        bad=(news(A, "s1", "s4"),),
        said=(
            "the node sent an invalid certificate for height 8: the certificate's signers have 2 of 4 voting weight,"
            " but a quorum requires 3",
        ),
    ),
}


def outcome(status: Status, approve: int, reject: int = 0, height: int = HEIGHT) -> dict[str, object]:
    """The state of a chain that holds this one decision."""
    asked = open_proposal(_raw(ASKED), FEDERATION, keys.verify)[0]
    tally = Tally(approve=approve, reject=reject, abstain=0, total=4)
    closed = Outcome(proposal=asked, status=status, tally=tally, height=height, time_ms=NOW_MS)
    return {"standing": GovernanceState(params=Params(), governed=True, outcomes={ID: closed})}


def still_open() -> dict[str, object]:
    asked = open_proposal(_raw(ASKED), FEDERATION, keys.verify)[0]
    return {
        "standing": GovernanceState(
            params=Params(), governed=True, open={ID: OpenProposal(proposal=asked, height=HEIGHT)}
        )
    }


def _raw(tx: bytes) -> bytes:
    body = decode_tx(tx)
    assert isinstance(body, ProposalTx)
    return body.proposal


FOR = [ballot(ASKED, who) for who in ALL]
YES, NO = block(ASKED, *FOR), block(ASKED, *(ballot(ASKED, who, Choice.REJECT) for who in ALL[:2]))
HEAVY = block(ASKED, ballot(ASKED, "s1", weight=100), ballot(ASKED, "s2", Choice.REJECT))
NAME = f"proposal {ID.hex()[:8]}"
TALLIED = {
    "what most approve is approved": Rule(
        good=(Holds("s1", YES, proof(YES), outcome(Status.APPROVED, 3)),),
        bad=(Holds("s1", YES, proof(YES), outcome(Status.REJECTED, 3)),),
        said=(
            f"{NAME} is REJECTED at block 8 (3 for, 0 against, 0 abstaining, out of 4), "
            "but according to its ballots it should be APPROVED at block 8 "
            "(3 for, 0 against, 0 abstaining, out of 4)",
        ),
    ),
    "what cannot be approved any more is rejected": Rule(
        good=(Holds("s1", NO, proof(NO), outcome(Status.REJECTED, 0, 2)),),
        bad=(Holds("s1", NO, proof(NO), still_open()),),
        said=(f"{NAME} is open, but according to its ballots it should be REJECTED",),
    ),
    "a ballot weighs what its voter does": Rule(
        good=(Holds("s1", HEAVY, proof(HEAVY), still_open()),),
        bad=(Holds("s1", HEAVY, proof(HEAVY), outcome(Status.APPROVED, 100, 1)),),
        said=(
            f"{NAME} is APPROVED at block 8 (100 for, 1 against, 0 abstaining, out of 4), "
            "but according to its ballots it should be open",
        ),
    ),
    "a tally is right to the last weight": Rule(
        good=(Is("s1", byzantine=True), Holds("s1", YES, proof(YES), outcome(Status.APPROVED, 4))),
        bad=(Holds("s1", YES, proof(YES), outcome(Status.APPROVED, 4)),),
        said=(
            f"{NAME} is APPROVED at block 8 (4 for, 0 against, 0 abstaining, out of 4), "
            "but according to its ballots it should be APPROVED at block 8 "
            "(3 for, 0 against, 0 abstaining, out of 4)",
        ),
    ),
}


def standing_of(name: str, state: MemberState) -> dict[str, object]:
    return {"states": [member(name, state)]}


def noted(kind: TraceKind, **fields: str) -> Effect:
    return Trace(record=TraceRecord(kind=kind, fields=fields))


EVIDENCE = Releases("s1", noted(TraceKind.EQUIVOCATION, swarm="s2"))
BEFORE = dataclasses.replace(HOMES["s2"], queen=keys.SigningKey(bytes(32)))  # another key has the vote of s2
PARDONED = (
    Is("s2", byzantine=True),
    EVIDENCE,
    Holds("s1", A, proof(A), standing_of("s2", MemberState.QUARANTINED)),
    Holds("s1", A, proof(A), standing_of("s2", MemberState.ACTIVE)),
)
CONVICTED = {
    "nobody honest is in quarantine": Rule(
        good=(
            Is("s2", byzantine=True),
            Holds("s1", A, proof(A), standing_of("s2", MemberState.QUARANTINED)),
            Holds("s3", A, proof(A), standing_of("s1", MemberState.EXPELLED)),
        ),
        bad=(
            Holds("s1", A, proof(A), standing_of("s2", MemberState.QUARANTINED)),
            Holds("s3", A, proof(A), standing_of("s2", MemberState.QUARANTINED)),
        ),
        said=("honest member s2 is quarantined",),
    ),
    "who contradicted itself is": Rule(
        good=(Is("s2", byzantine=True), EVIDENCE, Ends("s3", "s4")),
        bad=(Is("s2", byzantine=True), EVIDENCE, Ends("s1", "s3", "s4")),
        said=("s2 can still vote, although s1 saw it equivocate",),
    ),
    "but not for what the queen before it said": Rule(
        good=(Is("s2", byzantine=True, home=BEFORE), EVIDENCE, Ends("s1", "s3", "s4")),
        bad=(Is("s2", byzantine=True), EVIDENCE, Ends("s1", "s3", "s4")),
        said=("s2 can still vote, although s1 saw it equivocate",),
    ),
    "evidence is of use once, and what is said after a pardon is new": Rule(
        good=(*PARDONED, Ends("s1", "s3", "s4")),
        bad=(*PARDONED, EVIDENCE, Ends("s1", "s3", "s4")),
        said=("s2 can still vote, although s1 saw it equivocate",),
    ),
    "nor is what is seen of who is in quarantine": Rule(
        good=(*PARDONED[:-1], EVIDENCE, PARDONED[-1], Ends("s1", "s3", "s4")),
        bad=(*PARDONED[:1], EVIDENCE, PARDONED[-1], Ends("s1", "s3", "s4")),
        said=("s2 can still vote, although s1 saw it equivocate",),
    ),
}

PROPOSAL = Propose(subject="PRIORITY_CHANGE", action="set_priority", details={})
DONE, REFUSED = Success(), Failure(kind=FailureKind.NO_QUORUM, message="alone")


@dataclass(frozen=True, slots=True)
class Hears:
    """A trace step in which `host` handles a message from `source` at the time `at_s`."""

    host: str
    source: str
    at_s: float

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        harness.world.now = int(self.at_s * 1e6)
        event = MessageReceived(peer=HOMES[self.source].peer, channel=Channel.PRIORITY, message=b"")
        return harness.checker.stepped(harness.world, harness.process(self.host), event)


def answered(outcome: Success | Failure) -> Happening:
    return Releases("s1", Reply(request_id=1, outcome=outcome))


ALONE = {
    "yes is said in reach of a quorum": Rule(
        good=(Hears("s1", "s2", 1), Hears("s1", "s3", 2), Asks("s1", 1, PROPOSAL), answered(DONE)),
        bad=(Hears("s1", "s2", 1), Asks("s1", 1, PROPOSAL), answered(DONE)),
        said=("the node accepted propose without a quorum: only 2 of 4 voting weight is reachable",),
    ),
    "of those who were heard lately": Rule(
        good=(Hears("s1", "s2", 1), Hears("s1", "s3", 5.9), Asks("s1", 1, PROPOSAL), answered(DONE)),
        bad=(Hears("s1", "s2", 1), Hears("s1", "s3", 6.1), Asks("s1", 1, PROPOSAL), answered(DONE)),
        said=("the node accepted propose without a quorum: only 2 of 4 voting weight is reachable",),
    ),
    "of a moment between question and answer": Rule(
        good=(
            Hears("s1", "s2", 1), Hears("s1", "s3", 1), Asks("s1", 1, PROPOSAL), Hears("s1", "s2", 9), answered(DONE),
        ),
        bad=(
            Hears("s1", "s2", 1), Hears("s1", "s3", 1), Hears("s1", "s2", 9), Asks("s1", 1, PROPOSAL), answered(DONE),
        ),
        said=("the node accepted propose without a quorum: only 2 of 4 voting weight is reachable",),
    ),
    "who is alone says no, and writes": Rule(
        good=(
            Asks("s1", 1, PROPOSAL), answered(REFUSED), Asks("s1", 1, MemoryPut(key="k", value=b"1")), answered(DONE),
        ),
        bad=(Asks("s1", 1, PROPOSAL), answered(DONE)),
        said=("the node accepted propose without a quorum: only 1 of 4 voting weight is reachable",),
    ),
}  # fmt: skip


def gives_up(host: str, patience_us: int) -> Happening:
    fields = {"step": "view_left", "detail": f"{patience_us} us"}
    return Releases(host, noted(TraceKind.CONSENSUS, **fields))


CHANGE = Keeps("s1", mind("s1").view_change(1, CHAIN.height, CHAIN.head_hash))
PROMPT = {
    "what was submitted is decided": Rule(
        good=(Steps("s1", {"submitted": 1}), Ends("s1", "s2")),
        bad=(Steps("s1", {"submitted": 1}), Ends("s1", "s2", "s3")),
        said=("s1 is still waiting for 1 of its own transactions, although a quorum is connected",),
    ),
    "what was proposed is closed": Rule(
        good=(Is("s4", rotten=True), Steps("s1", {}, still_open()), Ends("s1", "s2", "s4")),
        bad=(Steps("s1", {}, still_open()), Ends("s1", "s2", "s4")),
        said=(f"s1 is still waiting for {NAME} (set_priority), although a quorum is connected",),
    ),
    "a view gets twice as long as the one before it": Rule(
        good=(CHANGE, gives_up("s1", 2_000_000), CHANGE, gives_up("s1", 4_000_000)),
        bad=(CHANGE, gives_up("s1", 4_000_000)),
        said=("the next view's timeout of 4 s is too long for 1 failed views since the last decision",),
    ),
}


@pytest.mark.matrix
@each_rule(
    {
        Decided: DECIDED,
        Certified: CERTIFIED,
        Tallied: TALLIED,
        Convicted: CONVICTED,
        MinorityRefuses: ALONE,
        Progress: PROMPT,
    }
)
def test_only_a_trace_that_breaks_the_rule_is_reported(checker: type[Checker], rule: Rule) -> None:
    rule.check(checker, GovernedHarness)
