"""Finds where two versions of one author's log diverge, by binary search over headers.

The search starts when both sides have a batch at `seq`, with different hashes. The fork is the first sequence number
at which they differ. Truncating the log there keeps all common batches, and every node finds the same position. Every
header is verified, so any pair of differing headers proves a fork, and the earliest pair is used as the proof. If
older headers are no longer retained, the search ends at the earliest known pair.
"""

from __future__ import annotations

from crdt import fork
from crdt.batch import SignedHeader
from crdt.owner_log import OwnerLog


class ForkSearch:
    """A binary search for the first batch at which two versions of a log differ.

    A batch that is already known to differ is the upper bound of the search.
    """

    def __init__(self, log: OwnerLog, differing: SignedHeader) -> None:
        self.author = log.author
        self._log = log
        self._low = 1
        self._found = differing

    def next_seq(self) -> int | None:
        """Return the sequence number of the next header to request from the peer, or None once the fork is found."""
        while self._low < self._found.header.seq:
            middle = (self._low + self._found.header.seq) // 2
            if self._log.head_at(middle) is not None:
                return middle
            self._low = middle + 1
        return None

    def on_header(self, seq: int, signed: SignedHeader | None) -> None:
        """Handle the peer's verified header at `seq`. None means that the peer does not have it."""
        mine = self._log.head_at(seq)
        if signed is None or mine is None or signed.hash == mine.hash:
            self._low = seq + 1
        else:
            self._found = signed

    def proof(self) -> bytes | None:
        """Return the proof of the fork; None if our own log was cut during the search."""
        mine = self._log.head_at(self._found.header.seq)
        if mine is None or mine.hash == self._found.hash:
            return None
        return fork.build(mine.envelope, self._found.envelope.raw)
