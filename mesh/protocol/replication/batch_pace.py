"""Limits how often this node writes a batch to its own log.

Every batch costs each member a signature check and a disk write, and counts against the member's rate limit for this
node. So the interval between batches grows with the number of members. If several swarms are writing concurrently,
they share the rate that a single writer would have. Within this node, memory writes and published messages count as
two separate writers, so that neither can starve the other.
"""

from __future__ import annotations

from enum import Enum, auto

from crdt.ops import Author
from mesh.protocol.core.context import Context
from wire.time import SECOND, Instant


class Stream(Enum):
    """A source of batches within this node."""

    MEMORY = auto()
    MESSAGES = auto()


class BatchPace:
    """Computes when each stream may write its next batch."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._due: dict[Stream, Instant] = {}
        self._looked: Instant = 0
        self._seqs: dict[Author, int] = {}
        self._writing = 1  # logs that grew within a second
        self._height = context.chain.height
        self._consensus_until: Instant = 0

    def due(self, stream: Stream) -> Instant:
        """Return when `stream` may write its next batch."""
        return self._due.get(stream, 0)

    def wrote(self, stream: Stream, now: Instant, size: int = 0) -> None:
        """Record that `stream` wrote a batch. `size` is the number of bytes that count against `publish_rate`."""
        config, others = self._context.config, max(2, self._context.population() - 1)
        streams = 1 + sum(other is not stream and now < due + SECOND for other, due in self._due.items())
        shared = self._writers(now) * streams * self._shortest(others, now)
        interval = max(min(shared, config.flush_longest), size * others * SECOND // config.publish_rate)
        due = self.due(stream)  # continue from the schedule, so that a late timer does not lower the rate
        self._due[stream] = (due if 0 <= now - due < interval else now) + interval

    def _shortest(self, others: int, now: Instant) -> int:
        """Return the batch interval for a single writer.

        The interval is longer if batches are gossiped, because gossip has a lower rate limit. It is also longer just
        after a new block, because consensus messages share the links' rate limit.
        """
        config, height = self._context.config, self._context.chain.height
        if height != self._height:
            self._height, self._consensus_until = height, now + config.flush_longest
        if config.gossip_writes or now < self._consensus_until:
            return config.flush_interval
        return min(config.flush_interval, max(config.flush_shortest, others * config.flush_per_member))

    def _writers(self, now: Instant) -> int:
        if (since := now - self._looked) >= SECOND:
            seqs = {row.author: row.seq for row in self._context.replica.rows()}
            grown = sum(seq > self._seqs.get(author, 0) for author, seq in seqs.items())
            self._writing = max(1, grown) if since < 2 * SECOND else 1
            self._looked, self._seqs = now, seqs
        return self._writing
