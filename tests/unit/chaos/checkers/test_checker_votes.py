"""Valid and violating traces for the checkers `one-vote`, `vote-first`, `onward` and `bound`."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from chaos.checkers import Checker
from chaos.checkers.consensus.monotonic_views import MonotonicViews
from chaos.checkers.consensus.one_vote import OneVote
from chaos.checkers.consensus.view_change import ViewChangeSafety
from chaos.checkers.consensus.vote_first import VoteFirst
from consensus.bft.messages import Phase, ViewChange
from consensus.bft.safety import Signed, VoteRecord
from consensus.blocks import Block
from consensus.governance.proposals import Choice
from mesh.protocol.effects import RecordKind, Subscribe
from mesh.protocol.messages import BlockRecord, ChainBlocks
from tests.support.hand_made import Is, Persists, Releases, Rule, Steps, each_rule
from tests.support.hand_made_votes import (
    CHAIN,
    HEIGHT,
    GovernedHarness,
    Keeps,
    Says,
    ballot,
    block,
    certificate,
    core,
    mind,
    proposal,
    sent,
)
from wire import cbor
from wire.types import MessageType

(_, ASKED), (_, OTHER) = proposal(1), proposal(2)
A, B = block(ASKED), block(OTHER)
STARTS = Releases("s1", Subscribe(topic="state"))


def prepared(raw: bytes, view: int = 0, who: str = "s1") -> Signed:
    return mind(who).prepare(core(raw, view), raw)


def committed(raw: bytes, view: int = 0, *signers: str, who: str = "s1") -> Signed:
    voted = core(raw, view)
    proof = certificate(voted, *(signers or ("s1", "s2", "s3")), phase=Phase.PREPARE)
    return mind(who).commit(voted, proof, raw)


def changed(view: int, who: str = "s1", locked: bytes | None = None) -> Signed:
    """A VIEW_CHANGE, optionally with a lock from view 0."""
    rules = mind(who)
    if locked is not None:
        voted = core(locked)
        rules.commit(voted, certificate(voted, "s1", "s2", "s3", phase=Phase.PREPARE), locked)
    return rules.view_change(view, CHAIN.height, CHAIN.head_hash)


def begun(view: int, leader: str, *changes: Signed, locked: bytes | None = None) -> Signed:
    """Return a NEW_VIEW that contains these VIEW_CHANGE messages."""
    headers = tuple(cbor.decode_as(change.body, ViewChange).header for change in changes)
    rules = mind(leader)
    rules.view = view
    proof = None if locked is None else certificate(core(locked), "s1", "s2", "s3", phase=Phase.PREPARE)
    return rules.new_view(view, headers, proof, locked)


ONE_VOTE = {
    "one block in one place": Rule(
        good=(Says("s1", prepared(A)), Says("s1", prepared(A)), Says("s1", prepared(B, view=1))),
        bad=(Says("s1", prepared(A)), Says("s1", prepared(B))),
        said=("the node sent PREPARE of view 0, epoch 7 for two different blocks at height 8",),
    ),
    "each phase is a place": Rule(
        good=(Says("s1", prepared(A)), Says("s1", committed(A)), Says("s2", prepared(B, who="s2"))),
        bad=(Says("s1", committed(A)), Says("s1", prepared(A)), Says("s1", committed(B))),
        said=("the node sent COMMIT of view 0, epoch 7 for two different blocks at height 8",),
    ),
    "what is repeated is the same to the last byte": Rule(
        good=(Says("s1", changed(1)), Says("s1", changed(1)), Says("s1", changed(2))),
        bad=(Says("s1", changed(1)), Says("s1", changed(1, locked=A))),
        said=("the node sent two different versions of VIEW_CHANGE of view 1, epoch 7",),
    ),
    "who hands on what another said says nothing": Rule(
        good=(Says("s1", prepared(A, who="s2")), Says("s1", prepared(B, who="s2")), Says("s1", changed(1, "s3"))),
        bad=(Says("s2", prepared(A, who="s2")), Says("s2", prepared(B, who="s2"))),
        said=("the node sent PREPARE of view 0, epoch 7 for two different blocks at height 8",),
    ),
    "a ballot is final": Rule(
        good=(
            sent("s1", MessageType.TX_SUBMIT, ballot(ASKED, "s1")),
            sent("s1", MessageType.TX_SUBMIT, ballot(ASKED, "s1")),
            sent("s1", MessageType.TX_SUBMIT, ballot(OTHER, "s1", Choice.REJECT)),
            sent("s1", MessageType.TX_SUBMIT, ballot(ASKED, "s2", Choice.REJECT)),
        ),
        bad=(
            sent("s1", MessageType.TX_SUBMIT, ballot(ASKED, "s1")),
            sent("s1", MessageType.TX_SUBMIT, ballot(ASKED, "s1", Choice.REJECT)),
        ),
        said=(f"the node voted twice on proposal {proposal(1)[0].hex()[:8]}",),
    ),
    "twins have two minds, and one that was robbed": Rule(
        good=(Is("s1", byzantine=True), Is("s2", robbed=True), Says("s1", prepared(A)), Says("s1", prepared(B))),
        bad=(Is("s1", rotten=True), Says("s1", prepared(A)), Says("s1", prepared(B))),
        said=("the node sent PREPARE of view 0, epoch 7 for two different blocks at height 8",),
    ),
}


def kept_as(signed: Signed, **changes: bytes | None) -> Signed:
    """Return a copy of `signed` whose journal record has these fields changed."""
    assert signed.record is not None
    record = replace(cbor.decode_as(signed.record, VoteRecord, 1 << 22), **changes)
    return Signed(signed.message, signed.body, cbor.encode_struct(record))


CAST = ballot(ASKED, "s1")
LAST = BlockRecord(*CHAIN.blocks(CHAIN.height, 0)[0])


def page(height: int, state: bytes | None = None) -> bytes:
    """A block record on disk. With `state`, it is the target of a state sync."""
    block = Block(height, 0, bytes(32), 0, bytes(32), ())
    return cbor.encode_struct(BlockRecord(cbor.encode_struct(block), b"", state))


def told(height: int) -> bytes:
    return cbor.encode_struct(ChainBlocks(height=height, blocks=(LAST,)))


VOTE_FIRST = {
    "a vote is durable before it leaves": Rule(
        good=(STARTS, Keeps("s1", prepared(A)), Says("s1", prepared(A)), Says("s1", prepared(B, who="s2"))),
        bad=(STARTS, Keeps("s1", prepared(A)), Says("s1", prepared(B))),
        said=("the node sent PREPARE before it was durable",),
    ),
    "or was found on the disk": Rule(
        good=(Steps("s1", {"votes": [prepared(A).record]}), STARTS, Says("s1", prepared(A))),
        bad=(Steps("s1", {"votes": [prepared(A).record]}), STARTS, Says("s1", committed(A))),
        said=("the node sent COMMIT before it was durable",),
    ),
    "a COMMIT is kept with its block": Rule(
        good=(STARTS, Keeps("s1", committed(A))),
        bad=(STARTS, Keeps("s1", kept_as(committed(A), block=B))),
        said=("the node's COMMIT at height 8 was persisted without its block",),
    ),
    "and with a quorum that prepared it": Rule(
        good=(STARTS, Keeps("s1", committed(A, 0, "s2", "s3", "s4"))),
        bad=(STARTS, Keeps("s1", committed(A, 0, "s2", "s3"))),
        said=(
            "the node's COMMIT at height 8 was persisted without a valid prepare certificate: the certificate's"
            " signers have 2 of 4 voting weight, but a quorum requires 3",
        ),
    ),
    "a ballot is durable before it leaves": Rule(
        good=(STARTS, Persists("s1", CAST, RecordKind.BALLOT), sent("s1", MessageType.TX_SUBMIT, CAST)),
        bad=(STARTS, sent("s1", MessageType.TX_SUBMIT, CAST)),
        said=("the node sent a ballot before it was durable",),
    ),
    "blocks are durable before others hear of them": Rule(
        good=(
            STARTS,
            sent("s1", MessageType.CHAIN_BLOCKS, told(CHAIN.height)),
            Persists("s1", page(HEIGHT), RecordKind.BLOCK),
            sent("s1", MessageType.CHAIN_BLOCKS, told(HEIGHT)),
            Persists("s1", page(HEIGHT + 9, b"leapt"), RecordKind.BLOCK),
            Persists("s1", page(HEIGHT + 3), RecordKind.BLOCK),
            sent("s1", MessageType.CHAIN_BLOCKS, told(HEIGHT + 9)),
        ),
        bad=(
            STARTS,
            Persists("s1", page(HEIGHT + 1), RecordKind.BLOCK),
            sent("s1", MessageType.CHAIN_BLOCKS, told(HEIGHT)),
        ),
        said=("the node announced block 8, but its last durable block is 7",),
    ),
    "a beginning that is public may be handed on by who forgot it": Rule(
        good=(STARTS, Keeps("s1", begun(1, "s1", changed(1))), Says("s1", begun(1, "s1", changed(1))), STARTS),
        bad=(STARTS, Says("s1", begun(1, "s1", changed(1)))),
        said=("the node sent NEW_VIEW before it was durable",),
    ),
}

ONWARD = {
    "a view that was left is over": Rule(
        good=(Keeps("s1", changed(1)), Keeps("s1", prepared(A, view=1)), Keeps("s1", changed(3))),
        bad=(Keeps("s1", changed(2)), Keeps("s1", prepared(A, view=1))),
        said=("the node signed PREPARE in view 1 of epoch 7 after moving to view 2 of epoch 7",),
    ),
    "for who left it": Rule(
        good=(Keeps("s2", changed(2, "s2")), Keeps("s1", prepared(A))),
        bad=(Keeps("s1", changed(2)), Keeps("s1", committed(A))),
        said=("the node signed COMMIT in view 0 of epoch 7 after moving to view 2 of epoch 7",),
    ),
    "nobody votes far ahead of its chain": Rule(
        good=(Keeps("s1", prepared(A)),),
        bad=(Steps("s1", {}, {"pages": CHAIN.all_blocks()[:-2]}), Keeps("s1", prepared(A))),
        said=("the node signed PREPARE in view 0 of epoch 7 for height 8, but the next height is 6",),
    ),
}

FREE = [changed(1, who) for who in ("s1", "s2", "s3")]
TIED = [changed(1, "s1", locked=A), *FREE[1:]]
BOUND = {
    "what may be decided is proposed again": Rule(
        good=(Says("s2", begun(1, "s2", *TIED, locked=A)), Keeps("s1", prepared(A, view=1))),
        bad=(Says("s2", begun(1, "s2", *TIED, locked=A)), Keeps("s1", prepared(B, view=1))),
        said=("the node voted in view 1 of epoch 7 for a block at height 8 other than the view's forced block",),
    ),
    "whoever began the view freely is free": Rule(
        good=(Says("s2", begun(1, "s2", *FREE)), Keeps("s1", prepared(B, view=1)), Keeps("s3", prepared(A, 1, "s3"))),
        bad=(Says("s2", begun(1, "s2", *FREE[:2])), Keeps("s1", prepared(B, view=1))),
        said=("the node voted in view 1 of epoch 7, which has no NEW_VIEW",),
    ),
    "a view has to be begun": Rule(
        good=(Keeps("s1", prepared(A)), Keeps("s2", prepared(B, who="s2"))),
        bad=(
            Says("s2", begun(2, "s2", *(changed(2, who) for who in ("s1", "s2", "s3")))),
            Keeps("s1", prepared(A, 1)),
        ),
        said=("the node voted in view 1 of epoch 7, which has no NEW_VIEW",),
    ),
    "what a liar began before one alone counts there": Rule(
        good=(
            Says("s2", begun(1, "s2", *TIED, locked=A)),
            Steps("s1", {"opening": begun(1, "s2", *FREE).body}),
            Keeps("s1", prepared(B, view=1)),
        ),
        bad=(Steps("s1", {"opening": begun(1, "s2", *TIED, locked=A).body}), Keeps("s1", prepared(B, view=1))),
        said=("the node voted in view 1 of epoch 7 for a block at height 8 other than the view's forced block",),
    ),
    "a twin may begin a view in two ways": Rule(
        good=(
            Says("s2", begun(1, "s2", *TIED, locked=A)),
            Says("s2", begun(1, "s2", *FREE)),
            Keeps("s1", prepared(B, view=1)),
        ),
        bad=(Keeps("s2", begun(1, "s2", *TIED, locked=A)), Keeps("s2", prepared(B, 1, "s2"))),
        said=("the node voted in view 1 of epoch 7 for a block at height 8 other than the view's forced block",),
    ),
}


@pytest.mark.matrix
@each_rule({OneVote: ONE_VOTE, VoteFirst: VOTE_FIRST, MonotonicViews: ONWARD, ViewChangeSafety: BOUND})
def test_only_a_trace_that_breaks_the_rule_is_reported(checker: type[Checker], rule: Rule) -> None:
    rule.check(checker, GovernedHarness)
