"""Property S10: nodes with identical copies of a log have the same state, and an honest owner has only one log.

An honest owner has one batch hash for each (term, seq), on all nodes and at all times. An owner counts as honest if
it is not Byzantine and its disk was not rolled back. Each batch hash corresponds to exactly one state root. An honest
log is never marked as forked.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker, PerProcess
from chaos.simulator.host import Running
from chaos.simulator.world import World
from crdt.ops import Author
from crdt.owner_log import Flag
from crdt.replica import Row


class Agreement(Checker):
    """Records every log head that any node has held, and reports conflicting hashes or state roots."""

    name = "agreement"

    def __init__(self) -> None:
        self._hashes: dict[tuple[Author, int], bytes] = {}
        self._spread: dict[tuple[Author, int], None] = {}  # the heads that a node other than the owner has held
        self._roots: dict[tuple[Author, int, bytes], bytes] = {}
        self._held: PerProcess[dict[Author, Row]] = PerProcess(dict)

    def changed(self, world: World, process: Running, rows: Sequence[Row]) -> Iterator[str]:
        held = self._held.of(process)
        for row in rows:
            if held.get(row.author) == row:
                continue
            held[row.author] = row
            owner = world.owner(row.swarm)
            if owner.honest:
                if row.flag is Flag.FORKED:
                    yield f"{owner.name}'s log is marked as forked, but it never forked"
                place = (row.author, row.seq)
                if self._hashes.setdefault(place, row.hash) != row.hash:
                    if place in self._spread or not owner.rotten:
                        yield f"{owner.name} wrote two batches with sequence number {row.seq}"
                    self._hashes[place] = row.hash  # the earlier batch was corrupted on disk before it was replicated
                if process.host is not owner:
                    self._spread[place] = None
            if row.flag is Flag.LIVE:
                root = self._roots.setdefault((row.author, row.seq, row.hash), row.root)
                if root != row.root:
                    yield f"{owner.name}'s log produces two different states at batch {row.seq}"
