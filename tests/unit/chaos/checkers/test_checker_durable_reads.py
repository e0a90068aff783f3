"""The checker of durable reads: a node starts only from durable data, and signs nothing while it suspects that its
disk lost data.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from chaos.checkers import Checker
from chaos.checkers.replication.durable_reads import DurableReads
from mesh.protocol.effects import RecordKind, Subscribe
from mesh.storage.store import Doubt
from tests.support.hand_made import (
    CheckerHarness,
    Happening,
    Holds,
    Is,
    Persists,
    Releases,
    Restarts,
    Rule,
    Steps,
    batch_of,
    each_rule,
    served,
)

STARTS = Releases("s1", Subscribe(topic="state"))
THIRD, FOURTH, FIFTH = (batch_of("s1", number) for number in (3, 4, 5))


@dataclass(frozen=True, slots=True)
class Writes:
    """A trace step in which s1 writes a file, with or without fsync."""

    name: str
    synced: bool

    def shown(self, harness: CheckerHarness) -> Iterator[str]:
        disk = harness.world.hosts["s1"].disk
        handle = disk.open_new(Path(self.name))
        disk.write(handle, b"something")
        if self.synced:
            disk.sync(handle)
            disk.sync_directory(Path(self.name).parent / "state")
        return iter(())


def doubts(doubt: Doubt = Doubt.TAIL) -> Happening:
    """Return a trace step in which s1 suspects that its disk lost data. `Doubt.NONE` clears the suspicion."""
    return Steps("s1", {"in_doubt": True, "store": SimpleNamespace(doubt=doubt)})


def signs(raw: bytes, *between: Happening) -> tuple[Happening, ...]:
    """A step in which s1 makes a batch durable."""
    return (Persists("s1", raw), *between, Holds("s1", served(raw)))


def may_be(seq: int) -> tuple[str, ...]:
    return (f"the node signed batch {seq}, although its disk may have lost an earlier batch with that number",)


def cut_away(name: str) -> tuple[str, ...]:
    return (f"the node started from data that is not durable: {name}",)


RULES = {
    "the journal that a process begins with is on the platter": Rule(
        good=(Writes("journal-2.log", True), STARTS),
        bad=(Writes("journal-2.log", False), STARTS),
        said=cut_away("journal-2.log"),
    ),
    "snapshots are, and caches need not be": Rule(
        good=(Writes("book.cache", False), Writes("in-use", False), STARTS),
        bad=(Writes("chain.snap", False), STARTS),
        said=cut_away("chain.snap"),
    ),
    "a doubt is settled in the step that signs, or before": Rule(
        good=(doubts(), STARTS, *signs(FOURTH, doubts(Doubt.NONE))),
        bad=(doubts(), STARTS, *signs(FOURTH)),
        said=may_be(4),
    ),
    "who ended in order knows what was signed": Rule(
        good=(Steps("s1", {"store": SimpleNamespace(doubt=Doubt.DAMAGE)}), STARTS, *signs(FOURTH)),
        bad=(doubts(Doubt.DAMAGE), STARTS, *signs(FOURTH)),
        said=may_be(4),
    ),
    "what was signed before may be fetched again": Rule(
        good=(*signs(FOURTH), Restarts("s1"), doubts(), STARTS, *signs(THIRD), *signs(FOURTH)),
        bad=(*signs(FOURTH), Restarts("s1"), doubts(), STARTS, *signs(THIRD), *signs(FIFTH)),
        said=may_be(5),
    ),
    "that very one, not another of its number": Rule(
        good=(*signs(THIRD), *signs(FOURTH), Restarts("s1"), doubts(), STARTS, *signs(THIRD), *signs(FOURTH)),
        bad=(*signs(THIRD), *signs(FOURTH), Restarts("s1"), doubts(), STARTS, *signs(batch_of("s1", 3, hlc=99))),
        said=may_be(3),
    ),
    "and what lay on the disk": Rule(
        good=(Steps("s1", {"beyond": 4}), doubts(), STARTS, *signs(FOURTH)),
        bad=(Steps("s1", {"beyond": 3}), doubts(), STARTS, *signs(FOURTH)),
        said=may_be(4),
    ),
    "be it in the log itself": Rule(
        good=(Holds("s1", served(FOURTH)), doubts(), STARTS, *signs(FOURTH)),
        bad=(Holds("s1", served(THIRD)), doubts(), STARTS, *signs(FOURTH)),
        said=may_be(4),
    ),
    "others' batches are not one's own, nor are blocks batches": Rule(
        good=(
            doubts(),
            STARTS,
            Persists("s1", batch_of("s2", 4)),
            Persists("s1", b"no batch", RecordKind.BLOCK),
            Holds("s1", served(batch_of("s2", 4))),
        ),
        bad=(doubts(), STARTS, Persists("s1", batch_of("s2", 4)), *signs(FIFTH)),
        said=may_be(5),
    ),
    "a process that died in the step has said nothing": Rule(
        good=(
            doubts(),
            STARTS,
            Persists("s1", FOURTH),
            Restarts("s1"),
            doubts(),
            STARTS,
            Holds("s1", served(FOURTH)),
        ),
        bad=(doubts(), STARTS, Persists("s1", FOURTH), Restarts("s1"), doubts(), STARTS, *signs(FIFTH)),
        said=may_be(5),
    ),
    "of who lies or was robbed nothing is expected": Rule(
        good=(Is("s1", robbed=True), doubts(), STARTS, *signs(FOURTH)),
        bad=(Is("s1", rotten=True), doubts(), STARTS, *signs(FOURTH)),
        said=may_be(4),
    ),
}


@pytest.mark.matrix
@each_rule({DurableReads: RULES})
def test_only_a_trace_that_breaks_the_rule_is_reported(checker: type[Checker], rule: Rule) -> None:
    rule.check(checker, CheckerHarness)
