"""Records with the voters which tasks a backup lags behind on, as Kafka records its in-sync replicas.

    the queen ──BACKUP_LAG──► each voter persists it ──BACKUP_LAG_ACK──► the queen sends the grant

A lag is *recorded* once the voters that lack it are too few for a quorum. A voter answers only the swarm's current
queen, and includes all the lags that it has for that swarm. The answers that a new queen receives from a quorum
therefore include every recorded lag, and the old queen cannot record another.

A queen sends its lags even while they are empty. A voter without one has lost its data or is new, so its answer does
not count.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from consensus.membership import Member
from lending.protocol.backups.messages import MAX_LAGS, BackupLag, Lag, Record
from lending.protocol.borrower.steps.missed_grants import ALL_KEYS, Gap, MissedGrants, pack_keys, unpack_keys
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import quorate
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import Channel, MessageType

FIRST_AGAIN, LONGEST_PAUSE = seconds(0.1), seconds(5)  # between two sends to a voter that has not answered
WAIT_FOR_VOTERS = seconds(30)  # a new queen then assumes that it has missed a grant to every task


class StoredLags(Struct, frozen=True, array_like=True):
    """The body of a BACKUP_LAG record: the lags of one swarm's backups, at its queen or at a voter."""

    federation: bytes  # terms start again in another federation
    swarm: bytes
    lags: tuple[Lag, ...]


def gap_record(context: Context, backup: PeerId, keys: int = 0) -> Record:
    """Return the record that makes `backup` consult the voters if it takes over from this node."""
    return int(RecordKind.GAP), cbor.encode_struct(Gap(context.me.term, backup, pack_keys(keys)))


def reaches_other_voters(context: Context) -> bool:
    """Return True if this node is connected to enough other voters to confirm a takeover in its swarm."""
    linked = [one for one in _other_voters(context) if context.links.of_swarm(one.swarm) is not None]
    carriers = (contact.carrier for one in linked if (contact := context.dialer.contacts().get(one.peer)))
    member = context.chain.member(context.me.swarm)
    needs_queen = member is not None and all(carrier == member.peer for carrier in carriers)  # as its only relay
    return not needs_queen and context.chain.validators().is_quorum(one.swarm for one in linked)


def why_no_takeover(context: Context) -> str:
    """Return why the other voters could never confirm a takeover from this queen, or ""."""
    chain = context.chain
    if not chain.governed:
        return "the federation is still governed by its creator"
    if chain.against_vote(context.me.swarm):
        return "this swarm has no vote"
    if not chain.validators().is_quorum(one.swarm for one in _other_voters(context)):
        return "the other voters are too few for a quorum: add a voting member"
    return ""


class LagRecords(Service):
    """Plays all three roles: the queen that records lags, the voter that stores them, and the new queen."""

    name = "lags"

    def __init__(self, context: Context, missed: MissedGrants) -> None:
        self._context = context
        self._missed = missed
        self._stored: dict[bytes, dict[str, Lag]] = {}  # by swarm and backup
        self._answers: dict[PeerId, BackupLag] = {}  # by voter

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {
            MessageType.BACKUP_LAG: Inbound(BackupLag, self._on_lag),
            MessageType.BACKUP_LAG_ACK: Inbound(BackupLag, self._on_answer),
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.BACKUP_LAG:
            stored = cbor.decode_as(body, StoredLags)
            if stored.federation == self._context.federation:
                self._stored[stored.swarm] = {lag.backup: lag for lag in stored.lags}
        return kind is RecordKind.BACKUP_LAG

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [self._record(swarm) for swarm in self._stored if self._context.chain.member(SwarmId(swarm))]

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._send_soon(now)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._answers.pop(link.peer, None)  # it may have lost its data
        self._send_soon(now)

    def _record(self, swarm: bytes) -> tuple[RecordKind, bytes]:
        return RecordKind.BACKUP_LAG, cbor.encode_struct(
            StoredLags(self._context.federation, swarm, tuple(self._stored[swarm].values()))
        )

    def _merge(self, member: Member, lags: Iterable[Lag], out: Outbox) -> None:
        """Store a swarm's lags. A newer version replaces the keys, and any other adds to them."""
        before = self._stored.get(member.swarm, {})
        nodes = member.peer, *(backup.peer for backup in member.backups)
        merged = {backup: lag for backup, lag in before.items() if backup in nodes}
        for lag in lags:  # the queen's chain may list a backup that this node's does not list yet
            if (known := before.get(lag.backup)) is not None and lag.version <= known.version:
                lag = replace(known, keys=pack_keys(unpack_keys(known.keys) | unpack_keys(lag.keys)))
            merged[lag.backup] = lag
        if (merged := dict(list(merged.items())[:MAX_LAGS])) != before:
            self._stored[member.swarm] = merged
            out.persist(*self._record(member.swarm))

    # the voter

    def _on_lag(self, link: Link, told: BackupLag, now: Instant, out: Outbox) -> None:
        member = self._context.chain.member_by_peer(link.peer)
        if member is not None and (member.peer, member.term) == (link.peer, told.term):
            self._merge(member, told.lags, out)
            answer = BackupLag(told.term, tuple(self._stored.get(member.swarm, {}).values()))
            out.send(link.peer, Channel.MESH, MessageType.BACKUP_LAG_ACK, answer)

    # the queen

    def add(self, backup: PeerId, keys: int, now: Instant, out: Outbox) -> bool:
        """Start recording that a backup lags behind on these keys. Return True once that is recorded."""
        lag = self._own(backup)
        if keys & ~unpack_keys(lag.keys):
            self._change(replace(lag, keys=pack_keys(keys)), now, out)
        needed = replace(lag, keys=pack_keys(keys))
        lacking = (one.swarm for one in _other_voters(self._context) if not self._has(one, needed))
        return bool(why_no_takeover(self._context)) or not self._context.chain.validators().is_quorum(lacking)

    def clear(self, backup: PeerId, now: Instant, out: Outbox) -> None:
        """Record that a backup has caught up, also with what it had missed of earlier queens."""
        lag, term = self._own(backup), self._context.me.term
        if lag.keys or lag.term != term:
            self._change(Lag(backup, term, max(lag.number + 1, self._context.wall_ms(now))), now, out)

    def _own(self, backup: str) -> Lag:
        return self._stored.get(self._context.me.swarm, {}).get(backup) or Lag(backup)

    def _change(self, lag: Lag, now: Instant, out: Outbox) -> None:
        if (member := self._context.chain.member(self._context.me.swarm)) is not None:
            self._merge(member, [lag], out)
            self._send_soon(now)

    def _send_soon(self, now: Instant) -> None:
        if self._context.own_backups() or self._missed.incomplete():
            self._context.timers.set("lags", now + 1, partial(self._send, FIRST_AGAIN))

    def _send(self, pause: int, now: Instant, out: Outbox) -> None:
        context = self._context
        if not context.queen:
            return
        self._complete_gaps(now, out)
        told = BackupLag(context.me.term, tuple(self._own(backup.peer) for backup in context.own_backups()))
        is_waiting = bool(self._missed.incomplete())
        for voter in _other_voters(context):
            is_told = self._answer_of(voter) is not None and all(self._has(voter, lag) for lag in told.lags)
            if not is_told and context.links.is_established(voter.peer):
                out.send(voter.peer, Channel.MESH, MessageType.BACKUP_LAG, told)
                is_waiting = True
        if is_waiting:
            context.timers.set("lags", now + pause, partial(self._send, min(2 * pause, LONGEST_PAUSE)))

    def _on_answer(self, link: Link, answer: BackupLag, now: Instant, out: Outbox) -> None:
        if self._context.queen and link.queen and answer.term == self._context.me.term:
            self._answers[link.peer] = answer
            self._complete_gaps(now, out)

    def _answer_of(self, voter: Member) -> BackupLag | None:
        answer = self._answers.get(voter.peer)
        return answer if answer is not None and answer.term == self._context.me.term else None

    def _lag_at(self, voter: Member, backup: str) -> Lag | None:
        answer = self._answer_of(voter)
        return None if answer is None else next((lag for lag in answer.lags if lag.backup == backup), None)

    def _has(self, voter: Member, lag: Lag) -> bool:
        held = self._lag_at(voter, lag.backup)
        return (
            held is not None and held.version >= lag.version and not unpack_keys(lag.keys) & ~unpack_keys(held.keys)
        )

    # the new queen

    def _complete_gaps(self, now: Instant, out: Outbox) -> None:
        context = self._context
        for gap in self._missed.incomplete():
            keys, heard, voters = 0, [], _other_voters(context)
            for voter in voters:
                if (lag := self._lag_at(voter, gap.backup)) is not None:
                    keys |= unpack_keys(lag.keys)
                    heard.append(voter.swarm)
            if len(heard) == len(voters) or context.chain.validators().is_quorum(heard):
                self._missed.complete(gap, keys, now, out)
            elif now >= self._missed.began + WAIT_FOR_VOTERS and quorate(context, now):
                self._missed.complete(gap, keys if why_no_takeover(context) else ALL_KEYS, now, out)


def _other_voters(context: Context) -> list[Member]:
    swarms = (one.swarm for one in context.chain.validators().validators if one.swarm != context.me.swarm)
    return [member for member in map(context.chain.member, swarms) if member is not None]
