"""Internal notices about the data that a borrower leaves on the lender's disk."""

from __future__ import annotations

from msgspec import Struct

from lending.protocol.lender.roster import Run
from wire.ids import PeerId


class FilesCame(Struct, frozen=True):
    """One of a run's input directories has been fetched."""

    run: Run
    root: bytes
    size: int


class FilesMovedHere(Struct, frozen=True):
    """A directory has been fetched for work that is moving to this node."""

    move: bytes
    borrower: PeerId
    type: str
    task: str
    conversation: str
    root: bytes
    size: int


class KeptChanged(Struct, frozen=True):
    """A borrower's stored data in a pool has grown, or some of it is no longer in use."""

    borrower: PeerId
    type: str
    replaced: bytes | None = None  # a history or a change that a newer one has replaced


class BookingUsed(Struct, frozen=True):
    """A booking's swarm has leased one of the booked agents."""

    booking: bytes


class Reconfigured(Struct, frozen=True):
    """The pools or the time zone may have changed, or a drain has begun or ended."""


class RequestChanged(Struct, frozen=True):
    """A change request to one of this node's projects has a new version."""

    borrower: PeerId
    id: str
