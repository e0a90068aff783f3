"""Tracks where each swarm's retained messages begin and end, and converts cursors to and from their short form.

See `mesh.protocol.replication.cursors` for the summary that replaces the positions of former members.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import NamedTuple

from crdt.batch import Head
from crdt.ops import Author
from mesh.protocol.core.context import Context
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.replication.cursors import BEGINNING, Cursor, Summary, short_id
from mesh.protocol.replication.message_ring import newest_first, oldest_first
from mesh.protocol.replication.position_sketch import Position, PositionSketch
from wire.ids import SwarmId

MOST_LISTED = 48  # a cursor is shortened when it lists more former members than this
_MOST_LISTED_UNSYNCED = 2048  # logs that are still arriving would invalidate a summary
_RECENT = 16  # the last former members to publish stay listed, because their logs are the most likely to change


class Ring(NamedTuple):
    """The messages that a swarm retains, in all its terms."""

    swarm: SwarmId
    terms: tuple[int, ...]  # those with messages, ascending
    start: Position  # before the oldest message
    end: Position  # after the newest message


class RingIndex:
    """An index of the message rings in a node's logs."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._version: tuple[int, int] | None = None
        self._by_log: dict[Author, tuple[Head | None, Ring | None]] = {}
        self._rings: dict[str, Ring] = {}
        self._sketched: Mapping[str, Position] = {}
        self._sketch = PositionSketch()

    def rings(self) -> Mapping[str, Ring]:
        """Return the ring of each swarm that has messages, by short ID.

        Only logs that changed are read again, and the same object is returned for as long as no ring changes.
        """
        replica = self._context.replica
        if self._version != (version := (replica.version, len(replica.logs))):
            self._version, rings = version, dict[str, Ring]()
            for author, log in replica.logs.items():
                if (known := self._by_log.get(author)) is None or known[0] is not log.head:
                    known = self._by_log[author] = log.head, self._read_ring(author)
                if ring := known[1]:
                    if other := rings.get(name := short_id(author.swarm)):
                        terms = tuple(sorted(ring.terms + other.terms))
                        ring = Ring(ring.swarm, terms, min(ring.start, other.start), max(ring.end, other.end))
                    rings[name] = ring
            if list(rings.items()) != list(self._rings.items()):
                self._rings = rings
        return self._rings

    def _read_ring(self, author: Author) -> Ring | None:
        log, (swarm, term) = self._context.replica.logs[author], author
        if (newest := next(newest_first(log), None)) is None:
            return None
        oldest = next(oldest_first(log))
        return Ring(
            swarm, (term,), Position(term, oldest.stamp, oldest.first), Position(term, newest.stamp, newest.end)
        )

    def expand(self, cursor: Cursor) -> bool:
        """Fill in the positions that `cursor` does not list. Return False if some of them may be wrong."""
        if (summary := cursor.summary) is None:
            return True
        derived = self._derive(summary.read_until, summary.replay_until, cursor.listed)
        differences, is_complete = summary.sketch.compare(self._sketch_of(derived))
        wrong = {name for name, position in differences if derived.get(name) == position}
        real = {name: position for name, position in differences if derived.get(name) != position}
        listed = {name: cursor.positions[name] for name in cursor.listed}
        cursor.positions = {name: at for name, at in derived.items() if name not in wrong} | real | listed
        return is_complete

    def shorten(self, cursor: Cursor, replay_until: int = 0) -> str:
        """Return an expanded cursor's text, after summarizing it if it lists too many former members."""
        is_synced = self._context.lifecycle is Lifecycle.OPERATIONAL
        most = MOST_LISTED if is_synced else _MOST_LISTED_UNSYNCED
        if len(cursor.listed) > max(most, cursor.next_check):
            if len(cursor.listed.keys() - self._members()) > most:
                self.summarize(cursor, replay_until)
            cursor.next_check = len(cursor.listed) + _RECENT
        return str(cursor)

    def summarize(self, cursor: Cursor, replay_until: int = 0) -> None:
        """Give an expanded cursor a new summary, which covers each former member whose position can be derived."""
        members, positions = self._members(), cursor.positions
        finished = sorted(
            ring.end.stamp
            for name, ring in self.rings().items()
            if name not in members and positions.get(name) == ring.end
        )
        read_until = max(finished[:-_RECENT], default=0)
        replay_until = cursor.summary.replay_until if cursor.summary else replay_until
        derived = self._derive(read_until, replay_until, ())
        covered = {name: at for name, at in derived.items() if name not in members and positions.get(name) == at}
        others = {*derived, *(name for name, at in positions.items() if at != BEGINNING)} - covered.keys()
        cursor.summarize(Summary(read_until, replay_until, self._sketch_of(covered).copy()), covered, sorted(others))

    def _members(self) -> set[str]:
        return {short_id(member.swarm) for member in self._context.chain.members()}

    def _derive(self, read_until: int, replay_until: int, listed: Container[str]) -> dict[str, Position]:
        """Return the positions that a summary implies for the unlisted swarms, except those at the beginning."""
        derived = {}
        for name, ring in self.rings().items():
            if name in listed:
                continue
            if ring.end.stamp <= read_until:
                derived[name] = ring.end
            elif ring.start.stamp <= read_until:
                derived[name] = self._position_at(ring, read_until)
            elif ring.start.stamp <= replay_until:
                derived[name] = ring.start
        return derived

    def _position_at(self, ring: Ring, stamp: int) -> Position:
        """Return the position after the last chunk with a timestamp of at most `stamp`. There must be one."""
        logs = self._context.replica.logs
        chunks = (
            (term, one) for term in reversed(ring.terms) for one in newest_first(logs[Author(ring.swarm, term)])
        )
        return next(Position(term, chunk.stamp, chunk.end) for term, chunk in chunks if chunk.stamp <= stamp)

    def _sketch_of(self, positions: Mapping[str, Position]) -> PositionSketch:
        """Return a sketch that is valid until the next call. Updating the last one is faster than starting again."""
        for row in sorted(self._sketched.items() ^ positions.items()):
            self._sketch.toggle(row)
        self._sketched = positions
        return self._sketch
