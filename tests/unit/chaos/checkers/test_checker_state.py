"""Valid and violating traces for the checkers `agreement`, `authentic`, `monotone`, `one-chain`, `once` and
`punctual`.
"""

from __future__ import annotations

import pytest

from chaos.checkers import Checker
from chaos.checkers.consensus.membership import OneChain
from chaos.checkers.replication.agreement import Agreement
from chaos.checkers.replication.authenticity import Authentic
from chaos.checkers.replication.clock_isolation import ClockIsolation
from chaos.checkers.replication.monotone import Monotone
from chaos.checkers.replication.once import Once
from crdt.owner_log import Flag
from mesh.protocol.effects import RecordKind
from tests.support.hand_made import (
    CheckerHarness,
    Holds,
    Is,
    Persists,
    Restarts,
    Rule,
    Steps,
    batch_of,
    each_rule,
    row,
    served,
)
from wire.ids import sha256
from wire.time import hlc_of

AGREEMENT = {
    "who holds the same batch holds the same state": Rule(
        good=(Holds("s1", row("s2", 4)), Holds("s3", row("s2", 4)), Holds("s3", row("s2", 5, "next", root="later"))),
        bad=(Holds("s1", row("s2", 4)), Holds("s3", row("s2", 4, root="another"))),
        said=("s2's log produces two different states at batch 4",),
    ),
    "even where the owner is a liar": Rule(
        good=(Is("s2", byzantine=True), Holds("s1", row("s2", 4)), Holds("s3", row("s2", 4))),
        bad=(Is("s2", byzantine=True), Holds("s1", row("s2", 4)), Holds("s3", row("s2", 4, root="another"))),
        said=("s2's log produces two different states at batch 4",),
    ),
    "an honest owner writes one batch with a number": Rule(
        good=(Is("s2", byzantine=True), Holds("s1", row("s2", 4, "one")), Holds("s3", row("s2", 4, "other"))),
        bad=(Holds("s1", row("s2", 4, "one")), Holds("s3", row("s2", 4, "other"))),
        said=("s2 wrote two batches with sequence number 4",),
    ),
    "also where nobody else had the first": Rule(
        good=(Is("s2", robbed=True), Holds("s2", row("s2", 4, "one")), Holds("s2", row("s2", 4, "other"))),
        bad=(Holds("s2", row("s2", 4, "one")), Restarts("s2"), Holds("s2", row("s2", 4, "other"))),
        said=("s2 wrote two batches with sequence number 4",),
    ),
    "what rotted before anybody else had it may be written anew": Rule(
        good=(Is("s2", rotten=True), Holds("s2", row("s2", 4, "one")), Holds("s2", row("s2", 4, "other"))),
        bad=(Is("s2", rotten=True), Holds("s1", row("s2", 4, "one")), Holds("s2", row("s2", 4, "other"))),
        said=("s2 wrote two batches with sequence number 4",),
    ),
    "written anew it is the one there is": Rule(
        good=(
            Is("s2", rotten=True),
            Holds("s2", row("s2", 4, "one")),
            Holds("s2", row("s2", 4, "other")),
            Holds("s1", row("s2", 4, "other")),
        ),
        bad=(
            Is("s2", rotten=True),
            Holds("s2", row("s2", 4, "one")),
            Holds("s2", row("s2", 4, "other")),
            Holds("s1", row("s2", 4, "other")),
            Holds("s3", row("s2", 4, "one")),
        ),
        said=("s2 wrote two batches with sequence number 4",),
    ),
    "an honest log is never marked as forked": Rule(
        good=(Is("s2", robbed=True), Holds("s1", row("s2", 4, flag=Flag.FORKED))),
        bad=(Holds("s1", row("s2", 4, flag=Flag.FORKED)), Holds("s1", row("s2", 4, flag=Flag.FORKED))),
        said=("s2's log is marked as forked, but it never forked",),  # reported once, though shown twice
    ),
    "a fork has no state to agree on": Rule(
        good=(
            Is("s2", byzantine=True),
            Holds("s1", row("s2", 4, flag=Flag.FORKED)),
            Holds("s3", row("s2", 4, root="another", flag=Flag.FORKED)),
        ),
        bad=(
            Is("s2", byzantine=True),
            Holds("s1", row("s2", 4)),
            Holds("s3", row("s2", 4, root="another", flag=Flag.FORKED)),
            Holds("s3", row("s2", 4, root="another")),
        ),
        said=("s2's log produces two different states at batch 4",),
    ),
}

FORGED = batch_of("s2", 4, by="s3")
HONEST = batch_of("s2", 4)
FOREIGN = batch_of("s2", 4, federation=bytes(32))
AUTHENTIC = {
    "every head is signed by its owner": Rule(
        good=(Holds("s1", served(HONEST)), Holds("s3", served(HONEST))),
        bad=(Holds("s1", served(HONEST)), Holds("s3", served(FORGED))),
        said=(
            "the node stores s2's state without a valid signature: batch is not signed by the queen key of its term",
        ),
    ),
    "for this federation": Rule(
        good=(Holds("s1", served(HONEST)),),
        bad=(Holds("s1", served(FOREIGN)),),
        said=("the node stores s2's state without a valid signature: batch belongs to another federation",),
    ),
    "the state that is served is the one whose root was signed": Rule(
        good=(Holds("s1", served(HONEST)),),
        bad=(Holds("s3", served(HONEST)), Holds("s1", served(HONEST, root="another"))),
        said=("the node's copy of s2's state does not match the signed root",),
    ),
    "what is masked is not served": Rule(
        good=(Holds("s1", served(HONEST, root="another", flag=Flag.FORKED)),),
        bad=(
            Holds("s1", served(HONEST, root="another", flag=Flag.FORKED)),
            Holds("s1", served(HONEST, root="another")),
        ),
        said=("the node's copy of s2's state does not match the signed root",),
    ),
    "a log without a head holds nothing": Rule(
        good=(Holds("s1", row("s2", 0, root="anything")),),
        bad=(Holds("s1", row("s2", 0)), Holds("s1", served(FORGED))),
        said=(
            "the node stores s2's state without a valid signature: batch is not signed by the queen key of its term",
        ),
    ),
}

MONOTONE = {
    "a chain does not shrink": Rule(
        good=(Steps("s1", chain={"height": 2}), Steps("s1", chain={"height": 2}), Steps("s1", chain={"height": 3})),
        bad=(Steps("s1", chain={"height": 2}), Steps("s1", chain={"height": 1})),
        said=("the chain went from height 2 back to 1",),
    ),
    "but a new process begins with what its disk holds": Rule(
        good=(Steps("s1", chain={"height": 2}), Restarts("s1"), Steps("s1", chain={"height": 1})),
        bad=(
            Steps("s1", chain={"height": 2}),
            Restarts("s1"),
            Steps("s1", chain={"height": 1}),
            Steps("s1", chain={"height": 0}),
        ),
        said=("the chain went from height 1 back to 0",),
    ),
    "a log does not shrink": Rule(
        good=(Holds("s1", row("s2", 4)), Holds("s1", row("s2", 5)), Restarts("s1"), Holds("s1", row("s2", 3))),
        bad=(Holds("s1", row("s2", 4), row("s3", 9)), Holds("s1", row("s2", 3), row("s3", 9))),
        said=("s2's log went back from batch 4 to 3",),
    ),
    "except to where it forked": Rule(
        good=(Holds("s1", row("s2", 4)), Holds("s1", row("s2", 3, flag=Flag.FORKED))),
        bad=(
            Holds("s1", row("s2", 4)),
            Holds("s1", row("s2", 3, flag=Flag.FORKED)),
            Holds("s1", row("s2", 2)),
        ),
        said=("s2's log went back from batch 3 to 2",),
    ),
    "own batches have rising stamps": Rule(
        good=(Persists("s1", batch_of("s1", 1, hlc=7)), Persists("s1", batch_of("s1", 2, hlc=8))),
        bad=(Persists("s1", batch_of("s1", 1, hlc=7)), Persists("s1", batch_of("s1", 2, hlc=7))),
        said=("the node's batch 2 (timestamp 7) is out of order after batch 1 (timestamp 7)",),
    ),
    "own batches have rising numbers, also after a restart": Rule(
        good=(Persists("s1", batch_of("s1", 5)), Restarts("s1"), Persists("s1", batch_of("s1", 6))),
        bad=(Persists("s1", batch_of("s1", 5)), Restarts("s1"), Persists("s1", batch_of("s1", 4, hlc=9))),
        said=("the node's batch 4 (timestamp 9) is out of order after batch 5 (timestamp 5)",),
    ),
    "a batch that comes back is the same": Rule(
        good=(
            Persists("s1", batch_of("s1", 1)),
            Persists("s1", batch_of("s1", 2)),
            Persists("s1", batch_of("s1", 1)),
        ),
        bad=(Persists("s1", batch_of("s1", 1, hlc=7)), Persists("s1", batch_of("s1", 1, hlc=8))),
        said=("the timestamp of the node's batch 1 changed from 7 to 8",),
    ),
    "who lies or was robbed of its disk may forget": Rule(
        good=(
            Persists("s1", batch_of("s1", 5)),
            Is("s1", robbed=True),
            Persists("s1", batch_of("s1", 4)),
            Is("s1", robbed=False, rotten=True),
            Persists("s1", batch_of("s1", 3)),
        ),
        bad=(Is("s2", robbed=True), Persists("s1", batch_of("s1", 5)), Persists("s1", batch_of("s1", 4))),
        said=("the node's batch 4 (timestamp 4) is out of order after batch 5 (timestamp 5)",),
    ),
    "what others wrote comes in any order": Rule(
        good=(
            Persists("s1", batch_of("s2", 5)),
            Persists("s1", batch_of("s2", 4)),
            Persists("s1", b"no batch", RecordKind.BLOCK),
        ),
        bad=(Persists("s2", batch_of("s2", 5)), Persists("s2", batch_of("s2", 4))),
        said=("the node's batch 4 (timestamp 4) is out of order after batch 5 (timestamp 5)",),
    ),
}

ONE, OTHER = ({"height": 3, "head_hash": sha256(text)} for text in (b"one", b"other"))
ONE_CHAIN = {
    "one block at a height": Rule(
        good=(Steps("s1", chain=ONE), Steps("s2"), Steps("s3", chain=ONE)),
        bad=(Steps("s1", chain=ONE), Steps("s3", chain=OTHER)),
        said=("the node's block at height 3 differs from that of other nodes",),
    ),
    "also later, where the height stays": Rule(
        good=(Steps("s1", chain=ONE), Steps("s1", chain=ONE)),
        bad=(Steps("s1", chain=ONE), Steps("s1", chain=OTHER)),
        said=("the node's block at height 3 differs from that of other nodes",),
    ),
    "the same members at a height": Rule(
        good=(Steps("s1", chain=ONE), Steps("s3", chain={**ONE, "height": 4, "state_hash": sha256(b"more")})),
        bad=(Steps("s1", chain=ONE), Steps("s3", chain={**ONE, "state_hash": sha256(b"other members")})),
        said=("the node's membership at height 3 differs from that of other nodes",),
    ),
    "nothing is asked of a liar": Rule(
        good=(Is("s3", byzantine=True), Steps("s1", chain=ONE), Steps("s3", chain=OTHER)),
        bad=(Is("s3", byzantine=True), Steps("s1", chain=ONE), Steps("s3", chain=OTHER), Steps("s2", chain=OTHER)),
        said=("the node's block at height 3 differs from that of other nodes",),
    ),
}
OWN, NEXT = batch_of("s1", 4), batch_of("s1", 5)
EARLY = batch_of("s2", 1, hlc=hlc_of(1_006_001))
LATER = Persists("s2", batch_of("s2", 2, hlc=hlc_of(1_006_001, 1)))
ONCE = {
    "a batch counts once": Rule(
        good=(Persists("s1", OWN), Persists("s1", NEXT), Persists("s2", OWN)),
        bad=(Persists("s1", OWN), Persists("s1", NEXT), Persists("s1", OWN)),
        said=("the node persisted batch 4 of s1 twice",),
    ),
    "in a process": Rule(
        good=(Persists("s1", OWN), Restarts("s1"), Persists("s1", OWN)),
        bad=(Persists("s1", OWN), Restarts("s2"), Persists("s1", OWN)),
        said=("the node persisted batch 4 of s1 twice",),
    ),
}
PUNCTUAL = {
    "nobody stamps by another clock than its own": Rule(
        good=(Steps("s2", {"wall_ms": 1_000_001}), Persists("s2", EARLY), Persists("s1", EARLY)),
        bad=(Persists("s2", EARLY),),
        said=("the timestamp of batch 1 is 6001 ms ahead of the node's clock",),
    ),
    "a log stays where a clock that was ahead has led it": Rule(
        good=(Steps("s2", {"wall_ms": 1_006_001}), Persists("s2", EARLY), Steps("s2", {"wall_ms": 1}), LATER),
        bad=(Steps("s2", {"wall_ms": 1}), LATER),
        said=("the timestamp of batch 2 is 6001 ms ahead of the node's clock",),
    ),
}


@pytest.mark.matrix
@each_rule(
    {
        Agreement: AGREEMENT,
        Authentic: AUTHENTIC,
        Monotone: MONOTONE,
        OneChain: ONE_CHAIN,
        Once: ONCE,
        ClockIsolation: PUNCTUAL,
    }
)
def test_only_a_trace_that_breaks_the_rule_is_reported(checker: type[Checker], rule: Rule) -> None:
    rule.check(checker, CheckerHarness)
