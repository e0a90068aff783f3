"""The entries of the shared log, and the messages between its replicas.

Each message starts with the sender's proof of the fleet's secret (`consensus.secret`).
"""

from __future__ import annotations

from collections.abc import Container
from typing import Annotated

from msgspec import Meta, Struct

from consensus.fields import Bytes16, Bytes32, Natural
from mesh.protocol.core.shared_leader import PeerList
from mesh.protocol.shared_log.interface import MAX_ENTRY

MAX_BATCH = 512  # entries in one message


class LogVoters(Struct, frozen=True, array_like=True):
    """The nodes whose majority commits an entry. While the voters change, a majority of `old` is required too."""

    current: PeerList
    old: PeerList = ()

    @property
    def sets(self) -> tuple[tuple[str, ...], ...]:
        return (self.current, self.old) if self.old else (self.current,)

    @property
    def everyone(self) -> list[str]:
        return sorted({*self.current, *self.old})

    def have_majority(self, peers: Container[str]) -> bool:
        return all(2 * sum(voter in peers for voter in voters) > len(voters) for voters in self.sets)


class LogEntry(Struct, frozen=True, array_like=True):
    """One entry. It has either the state machine's `data`, or the `voters` that apply from this entry on."""

    term: Natural
    data: Annotated[bytes, Meta(max_length=MAX_ENTRY)] = b""
    voters: LogVoters | None = None


class LogBase(Struct, frozen=True, array_like=True):
    """The last entry that a snapshot has replaced, and the voters at that entry."""

    index: Natural = 0
    term: Natural = 0
    voters: LogVoters | None = None


class LogSlice(Struct, frozen=True, array_like=True):
    """Consecutive entries that follow the entry `after`. `base` is set if the sender has no earlier entries."""

    after: Natural
    after_term: Natural
    entries: Annotated[tuple[LogEntry, ...], Meta(max_length=MAX_BATCH)] = ()
    base: LogBase | None = None


class LogWanted(Struct, frozen=True, array_like=True):
    """Asks the voters to name a leader. With `as_standby`, asks the leader for a copy of the log instead."""

    proof: Bytes32
    as_standby: bool = False


class LogPrepare(Struct, frozen=True, array_like=True):
    """A new leader's request to refuse all earlier terms. `has_majority` is set while it copies the best log."""

    proof: Bytes32
    term: Natural
    has_majority: bool = False


class LogPromise(Struct, frozen=True, array_like=True):
    """The response to LOG_PREPARE. `is_doubtful` is set if the sender's disk may have lost entries."""

    proof: Bytes32
    term: Natural
    last: Natural
    last_term: Natural
    voters: LogVoters | None
    is_doubtful: bool = False
    refuses_older: bool = False


class LogFetch(Struct, frozen=True, array_like=True):
    """A new leader's request for the entries that follow `after`."""

    proof: Bytes32
    term: Natural
    after: Natural


class LogEntries(Struct, frozen=True, array_like=True):
    """The response to LOG_FETCH."""

    proof: Bytes32
    term: Natural
    part: LogSlice


class LogAppend(Struct, frozen=True, array_like=True):
    """The leader's entries or heartbeat. `serial` increases with each message of a term."""

    proof: Bytes32
    term: Natural
    serial: Natural
    part: LogSlice
    commit: Natural
    last: Natural
    refuses_older: bool = False


class LogAck(Struct, frozen=True, array_like=True):
    """The response to LOG_APPEND.

    If `matches`, the sender's disk has the leader's log up to `index`. Otherwise the leader should continue after
    `index`. `leaving` lists the voters that the sender is about to remove from the chain.
    """

    proof: Bytes32
    term: Natural
    serial: Natural
    matches: bool
    index: Natural
    leaving: PeerList = ()
    refuses_older: bool = False
    is_incomplete: bool = False  # it lacks data that its entries refer to


class LogSurvey(Struct, frozen=True, array_like=True):
    """Asks for the state of a replica, or with `after` for its entries. `seal` identifies the fleet's recovery."""

    proof: Bytes32
    seal: Bytes16
    seals: bool = False
    after: Natural | None = None


class LogReport(Struct, frozen=True, array_like=True):
    """The response to LOG_SURVEY. `counts` is set if the sender is intact, and has the seal or would accept it."""

    proof: Bytes32
    seals: bool
    last: Natural
    last_term: Natural
    voters: LogVoters | None
    counts: bool = False
    part: LogSlice | None = None
