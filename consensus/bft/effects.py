"""The effects that a replica returns. The caller must run them strictly in list order."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from wire.errors import RemoteError
from wire.ids import SwarmId
from wire.types import MessageType


@dataclass(frozen=True, slots=True)
class Store:
    """Write a record to the vote journal. The record must be durable before any later effect sends a message."""

    record: bytes


@dataclass(frozen=True, slots=True)
class Say:
    """Send a message to one validator, or to all others if `to` is None."""

    message: MessageType
    body: bytes
    to: SwarmId | None = None


@dataclass(frozen=True, slots=True)
class Submit:
    """Forward the pending transaction `tx` to the validator `to`. `tx` may have come from another replica."""

    tx: bytes
    to: SwarmId


@dataclass(frozen=True, slots=True)
class Decided:
    """Persist a newly decided block, then announce the block to the non-voting members."""

    block: bytes
    certificate: bytes


@dataclass(frozen=True, slots=True)
class Fetch:
    """Request blocks from `swarm`, which is ahead of this replica."""

    swarm: SwarmId


@dataclass(frozen=True, slots=True)
class Serve:
    """Send the missing blocks to `swarm`, which is behind this replica."""

    swarm: SwarmId
    from_height: int


@dataclass(frozen=True, slots=True)
class Convict:
    """Report a voter that equivocated. The two signed envelopes are the proof."""

    swarm: SwarmId
    first: bytes
    second: bytes


@dataclass(frozen=True, slots=True)
class Blame:
    """Report that `swarm` sent a message that an honest replica would never send."""

    swarm: SwarmId
    error: RemoteError


class NoteKind(StrEnum):
    """The kind of event that a `Note` reports."""

    PROPOSED = "proposed"
    PREPARED = "prepared"
    DECIDED = "decided"
    VIEW_LEFT = "view_left"
    VIEW_ENTERED = "view_entered"
    CLOCK = "clock"  # the timestamp of a leader's block is too far from the local clock


@dataclass(frozen=True, slots=True)
class Note:
    """An event for logs and checkers. It has no effect on the protocol."""

    kind: NoteKind
    view: int
    height: int
    detail: str = ""


Effect = Store | Say | Submit | Decided | Fetch | Serve | Convict | Blame | Note
