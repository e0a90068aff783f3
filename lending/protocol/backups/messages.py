"""The messages between a queen and its backups, the parcels that they carry, and the backups' lags."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

from lending.protocol.borrower.steps.missed_grants import PackedKeys
from mesh.protocol.messages import Bytes16, Natural
from wire.types import KIB, MIB

PART = 512 * KIB  # the maximum number of parcel bytes in one message
MAX_PARCEL = 512 * MIB  # a snapshot includes all queued tasks
MAX_LISTED = 500
MAX_SESSIONS = 100  # listed in one parcel; the backup reads the state of each
MAX_LAGS = 17  # per swarm: its queen, its backups, and those that are about to replace them
IF_UNKNOWN = 0  # instead of a listed task's checksum: the receiver needs the task only if it has no version of it

Record = tuple[Natural, bytes]  # kind and body. A newer queen may write kinds that are unknown to its backup
TaskId = Annotated[str, Meta(max_length=32)]
SessionKey = Annotated[str, Meta(max_length=512)]


class Parcel(Struct, frozen=True, array_like=True):
    """A batch of records that a backup stores together.

    If `snapshot` is present, it is applied after `records` and replaces the backup's copy of all unfinished work.
    """

    records: tuple[Record, ...] = ()
    snapshot: tuple[Record, ...] | None = None
    listed: Annotated[tuple[tuple[TaskId, Natural], ...], Meta(max_length=MAX_LISTED)] = ()  # task IDs and checksums
    sessions: Annotated[tuple[tuple[SessionKey, Natural], ...], Meta(max_length=MAX_SESSIONS)] = ()  # and checksums

    def all_records(self) -> Iterable[Record]:
        return *self.records, *(self.snapshot or ())


class WorkCopy(Struct, frozen=True, array_like=True):
    """One part of a parcel. Parts are numbered consecutively from 0 across all parcels in a stream."""

    stream: Bytes16
    number: Natural
    data: Annotated[bytes, Meta(max_length=PART)]
    last: bool
    extras: bool = False  # the stream is from a replaced queen to its successor


class WorkCopied(Struct, frozen=True, array_like=True):
    """Acknowledges one part of a parcel.

    Acknowledging the last part means that the parcel and its directories are on the backup's disk.
    """

    stream: Bytes16
    number: Natural
    # The listed tasks that the receiver is missing.
    wanted: Annotated[tuple[TaskId, ...], Meta(max_length=MAX_LISTED)] = ()
    missing: Natural = 0  # the number of this stream's directories that failed to arrive
    unknown: bool = False  # the receiver has not seen the start of this stream
    # The indexes of the listed sessions that the receiver is missing.
    wanted_sessions: Annotated[tuple[Natural, ...], Meta(max_length=MAX_SESSIONS)] = ()
    lacks_voters: bool = False  # the backup is connected to too few other voters to take over


class Lag(Struct, frozen=True, array_like=True):
    """The tasks that a queen has started, cancelled or granted an action without the knowledge of `backup`."""

    backup: Annotated[str, Meta(max_length=128)]
    term: Natural = 0  # in which the backup last caught up
    number: Natural = 0  # increases each time that it catches up
    keys: PackedKeys = b""

    @property
    def version(self) -> tuple[int, int]:
        return self.term, self.number


class BackupLag(Struct, frozen=True, array_like=True):
    """The body of BACKUP_LAG, with a queen's lags, and of BACKUP_LAG_ACK, with those that a voter has stored."""

    term: Natural  # the queen's
    lags: Annotated[tuple[Lag, ...], Meta(max_length=MAX_LAGS)] = ()
