"""Trace records: a node's log entries, as typed values.

The pure protocol code never logs. It emits these records instead. The runtime writes the records as structured logs.
The simulator adds them to a digest and a ring buffer. Checkers and golden files read the same records. A record never
contains secrets.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct, field


class TraceKind(StrEnum):
    """The kind of a trace record. These values are stable, and appear as `event` in logs and trace files."""

    LIFECYCLE = "lifecycle"
    LINK_UP = "link_up"
    LINK_DOWN = "link_down"
    DIAL_FAILED = "dial_failed"
    PEER_FOUND = "peer_found"
    OFFENCE = "offence"
    BANNED = "banned"
    BATCH_WRITTEN = "batch_written"
    BATCH_APPLIED = "batch_applied"
    SNAPSHOT_INSTALLED = "snapshot_installed"
    FORK_FOUND = "fork_found"
    SYNC_STARTED = "sync_started"
    SYNC_FINISHED = "sync_finished"
    BLOCK_APPLIED = "block_applied"
    LEAPT = "leapt"
    CONSENSUS = "consensus"
    EQUIVOCATION = "equivocation"
    PROPOSAL = "proposal"
    SUSPECTED = "suspected"
    FAILED = "failed"
    RECOVERED = "recovered"
    REFUTED = "refuted"
    FAILOVER = "failover"
    TAKING_OVER = "taking_over"
    FENCED = "fenced"
    SHARED_LOG = "shared_log"
    NOT_MOVING = "not_moving"
    CLONED = "cloned"
    JOIN = "join"
    DAMAGE = "damage"
    FORGOT = "forgot"
    CHAIN_FORKED = "chain_forked"
    TASK = "task"
    LEASE = "lease"
    CHECKPOINT = "checkpoint"
    EFFECT = "effect"
    MOVE = "move"
    REVIEW = "review"
    DELETION = "deletion"
    UNSENDABLE = "unsendable"
    TRUSTED = "trusted"


class TraceRecord(Struct, frozen=True, kw_only=True):
    """One logged event. `fields` holds short JSON-compatible values in a fixed order."""

    kind: TraceKind
    fields: Mapping[str, str | int | bool | None] = field(default_factory=dict)
