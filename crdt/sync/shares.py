"""Divides the missing logs among a node's sync sessions, and tracks their combined progress.

Different peers send different logs, and no log is sent twice. A session claims each log that it requests, and keeps
the claim until it ends. It skips the logs that another session has claimed (`SyncSession.left`). If that other
session is interrupted, its logs must be requested again.

Progress is counted in batches, up to the length that each log had when it was first found to be missing. Later writes
therefore do not make the progress go backwards.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TypeVar

from crdt.ops import Author
from crdt.replica import Replica

PARTS = 4  # each session claims 1/PARTS of the unclaimed logs of a full sync

T = TypeVar("T")


def portion(logs: Sequence[T]) -> Sequence[T]:
    """Return the subset of `logs` that one session should request at a time, leaving the rest for other sessions.

    `logs` are the logs that this node lacks entirely and that no other session has claimed.
    """
    return logs[: -(-len(logs) // PARTS)]


@dataclass(slots=True)
class _Goal:
    """The range of batches that this node needs for one log: from `begun` (exclusive) to `seq` (inclusive).

    If the log arrives as a snapshot, `staged` is an estimate of the number of batches received. It is derived from
    the fraction of the snapshot's entries that have arrived.
    """

    begun: int
    seq: int
    staged: int = 0


class Shares:
    """Tracks which session is fetching each log, and the overall progress."""

    def __init__(self) -> None:
        self._claims: dict[Author, object] = {}
        self._goals: dict[Author, _Goal] = {}
        self._shown = (0, 1)  # the progress that was reported last

    # claims

    def free(self, author: Author, session: object = None) -> bool:
        """Whether no session other than `session` has claimed this log."""
        return self._claims.get(author, session) is session

    def take(self, authors: Iterable[Author], session: object) -> None:
        """Claim these logs for `session`."""
        self._claims |= dict.fromkeys(authors, session)

    def release(self, session: object) -> None:
        """Release all claims of `session`."""
        self._claims = {author: who for author, who in self._claims.items() if who is not session}

    # progress

    def miss(self, author: Author, held: int, seq: int) -> None:
        """Record that this node is missing part of a log.

        The local copy ends at batch `held`, and a peer's copy ends at batch `seq`.
        """
        self._goals.setdefault(author, _Goal(held, max(held, seq)))

    def staged(self, author: Author, entries: int, expected: int) -> None:
        """Record a snapshot's progress: `entries` entries have arrived, out of a total of `expected`."""
        goal = self._goals.get(author)
        if goal is not None and entries < expected:
            goal.staged = max(goal.staged, (goal.seq - goal.begun) * entries // expected)

    def progress(self, replica: Replica) -> tuple[int, int]:
        """Return the number of batches received so far, and the total number expected.

        The ratio of the two numbers never decreases between calls.
        """
        received = expected = 0
        for author, goal in self._goals.items():
            log = replica.logs.get(author)
            held = min(goal.seq, log.seq if log is not None else 0)
            received += max(held - goal.begun, goal.staged)
            expected += goal.seq - goal.begun
        came, of = self._shown
        if received * of < came * expected:
            received = -(-came * expected // of)
        self._shown = received, max(expected, 1)
        return received, expected

    def settle(self) -> None:
        """Reset the progress counters. Call this once no log is missing any batches."""
        self._goals = {}
        self._shown = (0, 1)
