"""The messages between a queen and her backups, and the parcels of records that they carry."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

from mesh.protocol.messages import Bytes16, Natural
from wire.types import KIB, MIB

PART = 512 * KIB  # of a parcel in one message
MAX_PARCEL = 512 * MIB  # a snapshot has all tasks that wait
MAX_LISTED = 500

Record = tuple[Natural, bytes]  # kind and body. A newer queen may write kinds that her backup does not know
TaskId = Annotated[str, Meta(max_length=32)]


class Parcel(Struct, frozen=True, array_like=True):
    """What a backup stores at once. `snapshot` comes after `records`, and replaces all work that has not ended."""

    records: tuple[Record, ...] = ()
    snapshot: tuple[Record, ...] | None = None
    listed: Annotated[tuple[tuple[TaskId, Natural], ...], Meta(max_length=MAX_LISTED)] = ()  # with their checksums

    def all_records(self) -> Iterable[Record]:
        return *self.records, *(self.snapshot or ())


class WorkCopy(Struct, frozen=True, array_like=True):
    """A part of a parcel. The parts of all parcels of a stream are numbered from 0."""

    stream: Bytes16
    number: Natural
    data: Annotated[bytes, Meta(max_length=PART)]
    last: bool
    extras: bool = False  # the stream goes from a replaced queen to her successor


class WorkCopied(Struct, frozen=True, array_like=True):
    """Confirms a part. After the last part, the parcel and its directories are on the backup's disk."""

    stream: Bytes16
    number: Natural
    wanted: Annotated[tuple[TaskId, ...], Meta(max_length=MAX_LISTED)] = ()  # the listed tasks that it lacks
    missing: Natural = 0  # the directories of this stream that did not come
    unknown: bool = False  # it has not seen the start of this stream
