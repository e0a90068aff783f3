"""The messages between a queen and its backups, and the parcels that they carry."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

from crdt.ops import Author
from mesh.protocol.core.context import Context
from mesh.protocol.messages import Bytes16, Natural
from wire.types import KIB, MIB

PART = 512 * KIB  # the maximum number of parcel bytes in one message
MAX_PARCEL = 512 * MIB  # a snapshot includes all queued tasks
MAX_LISTED = 500
MAX_SESSIONS = 100  # listed in one parcel; the backup reads the state of each
MAX_LAGS = 17  # per swarm: its queen, its backups, and those that are about to replace them
MAX_TERMS = 64  # the latest terms of the swarm's own log that a backup must have

Record = tuple[Natural, bytes]  # kind and body. A newer queen may write kinds that are unknown to its backup
TaskId = Annotated[str, Meta(max_length=32)]
SessionKey = Annotated[str, Meta(max_length=512)]
LogHeads = Annotated[tuple[tuple[Natural, Natural], ...], Meta(max_length=MAX_TERMS)]  # terms and sequence numbers


def own_log_heads(context: Context) -> LogHeads:
    """Return how much of its swarm's log this node has.

    A backup that has signed a FAILOVER reports no later batch, because the takeover would discard it.
    """
    member, heads = context.chain.member(context.me.swarm), list[tuple[int, int]]()
    for term in sorted(member.terms)[-MAX_TERMS:] if member else ():
        if member and (head := context.replica.head(Author(member.swarm, term))) is not None:
            limit = context.closing_at if term == member.term else None
            heads.append((term, head.seq if limit is None else min(head.seq, limit)))
    return tuple(heads)


class Parcel(Struct, frozen=True, array_like=True):
    """A batch of records that a backup stores together.

    If `snapshot` is present, it is applied after `records` and replaces the backup's copy of all unfinished work.
    """

    records: tuple[Record, ...] = ()
    snapshot: tuple[Record, ...] | None = None
    listed: Annotated[tuple[tuple[TaskId, Natural], ...], Meta(max_length=MAX_LISTED)] = ()  # task IDs and checksums
    sessions: Annotated[tuple[tuple[SessionKey, Natural], ...], Meta(max_length=MAX_SESSIONS)] = ()  # and checksums
    is_partial: bool = False  # more parcels are needed to bring the ended tasks, steps and sessions up to date

    def all_records(self) -> Iterable[Record]:
        return *self.records, *(self.snapshot or ())


class WorkCopy(Struct, frozen=True, array_like=True):
    """One part of a parcel. Parts are numbered consecutively from 0 across all parcels in a stream."""

    stream: Bytes16
    number: Natural
    data: Annotated[bytes, Meta(max_length=PART)]
    last: bool
    extras: bool = False  # the stream is from a replaced 0.11 queen to its successor


class WorkCopied(Struct, frozen=True, array_like=True):
    """Acknowledges one part of a parcel.

    Acknowledging the last part means that the parcel and its directories are on the backup's disk.
    """

    stream: Bytes16
    number: Natural
    # The listed tasks that the receiver is missing.
    wanted: Annotated[tuple[TaskId, ...], Meta(max_length=MAX_LISTED)] = ()
    missing: Natural = 0  # the number of this stream's directories that the queen itself does not have
    unknown: bool = False  # the receiver has not seen the start of this stream
    # The indexes of the listed sessions that the receiver is missing.
    wanted_sessions: Annotated[tuple[Natural, ...], Meta(max_length=MAX_SESSIONS)] = ()
    lacks_voters: bool = False  # the backup is connected to too few other voters to take over
    log: LogHeads | None = None  # None from a 0.11 backup


class Lag(Struct, frozen=True, array_like=True):
    """The tasks that a 0.11 queen has started, cancelled or granted an action without the knowledge of `backup`."""

    backup: Annotated[str, Meta(max_length=128)]
    term: Natural = 0  # in which the backup last caught up
    number: Natural = 0  # increases each time that it catches up
    keys: Annotated[bytes, Meta(max_length=2 * KIB)] = b""  # a Bloom filter

    @property
    def version(self) -> tuple[int, int]:
        return self.term, self.number


class BackupLag(Struct, frozen=True, array_like=True):
    """The body of BACKUP_LAG, with a queen's lags, and of BACKUP_LAG_ACK, with those that a voter has stored."""

    term: Natural  # the queen's
    lags: Annotated[tuple[Lag, ...], Meta(max_length=MAX_LAGS)] = ()
