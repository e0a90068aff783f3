"""The checker of ended terms (fenced), with valid and violating traces."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from chaos.checkers.federation.fenced import Fenced
from crdt.owner_log import Flag
from mesh.protocol.commands import Failure, FailureKind, Success
from mesh.protocol.effects import Reply
from tests.support.hand_made import HOMES, CheckerHarness, Holds, Is, Releases, row
from tests.support.outcomes import mentions


def said(term: int, until: int | None = None, **result: object) -> Reply:
    """The reply to a write in a term, valid until `until`."""
    outcome = Success(result={"term": term, "seq": 1, "durable": True, **result})
    return Reply(request_id=1, outcome=outcome, until=until)


def promises(*replies: Reply) -> list[str]:
    return CheckerHarness(Fenced).play(*(Releases("s1", reply) for reply in replies))


def test_a_write_acknowledged_in_an_old_term_after_a_newer_one_is_reported() -> None:
    assert promises(said(1), said(1), said(2), said(2)) == []
    (violation,) = promises(said(1), said(2), said(1))
    assert mentions(violation, "acknowledged", "term 1", "after", "term 2")


def test_failures_reads_late_replies_and_byzantine_hosts_are_not_reported() -> None:
    no = Reply(request_id=1, outcome=Failure(kind=FailureKind.REJECTED, message="no"))
    read = Reply(request_id=1, outcome=Success(result={"term": 1}))
    late = said(1, until=-1)
    assert promises(said(2), no, read, late) == []
    assert (
        CheckerHarness(Fenced).play(Is("s1", byzantine=True), Releases("s1", said(2)), Releases("s1", said(1))) == []
    )


class Closed(CheckerHarness):
    """A harness whose chain says that term 1 of s2 ended with batch 4."""

    def __init__(self) -> None:
        super().__init__(Fenced)
        member = SimpleNamespace(terms={1: SimpleNamespace(close=(4, bytes(32))), 2: SimpleNamespace(close=None)})
        everyone = {HOMES["s2"].swarm: member}
        state = SimpleNamespace(membership=SimpleNamespace(everyone=everyone))
        ledger: Any = SimpleNamespace(height=0, state=lambda height: state)
        self.world.ledger = ledger


def test_a_batch_after_the_end_of_its_term_is_reported() -> None:
    assert Closed().play(Holds("s1", row("s2", 4)), Holds("s1", row("s3", 9))) == []
    (violation,) = Closed().play(Holds("s1", row("s2", 5)))
    assert mentions(violation, "batch 5", "term 1 of s2", "batch 4")
    assert Closed().play(Holds("s1", row("s2", 5, flag=Flag.FORKED))) == [], "that log counts for nothing anyway"
