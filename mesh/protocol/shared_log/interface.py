"""The interface between the shared log and the state machine that uses it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from msgspec import Struct

from mesh.protocol.core.shared_leader import Leader
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MIB

__all__ = ["MAX_ENTRY", "Fetched", "Leader", "LeaderChanged", "LogMachine"]

MAX_ENTRY = 3 * MIB

Fetched = Callable[[bool, Instant, Outbox], None]


class LeaderChanged(Struct, frozen=True, array_like=True):
    """The chain has named a leader with a new term. Every member publishes this notice."""


class LogMachine(Protocol):
    """The state that the log's entries describe. Each replica keeps a durable snapshot of it."""

    def lead(self, term: int, now: Instant, out: Outbox) -> None:
        """Start serving. Every entry of the log is committed, and no term is used for two calls."""

    def step_down(self, now: Instant, out: Outbox) -> None:
        """Stop serving. Pending barriers are dropped, and uncommitted entries may or may not survive."""

    def committed(self, now: Instant, out: Outbox) -> None:
        """Handle an increase of the commit index. After a restart, entries are committed again from the base."""

    def obstacle(self) -> str:
        """Return why this node cannot serve, or "". It then leaves the leadership to another voter."""
        ...

    def outdated_entry(self) -> bytes:
        """Return an entry which records that committed entries may be missing before it."""
        ...

    def verify(self, since: Instant, now: Instant, out: Outbox) -> bool:
        """Check the snapshot of a sealed replica, unless that was done after `since`. Repeat until this is True.

        A damaged snapshot then covers nothing.
        """
        ...

    def covers(self, index: int) -> bool:
        """Whether the durable snapshot makes the entries up to `index` unnecessary."""
        ...

    def is_incomplete(self) -> bool:
        """Whether this node lacks data that its entries refer to. It then does not count as having caught up."""
        ...

    def fetch(self, peer: PeerId, index: int, done: Fetched, now: Instant, out: Outbox) -> None:
        """Copy a snapshot that covers `index` from `peer`. Always call `done`, with False after a failure."""
