"""Decides which backups the queen waits for, and keeps the chain's list of eligible backups up to date.

    copying ──has a full copy──► awaited ──has every acknowledged change──► proposed ──ELIGIBLE ordered──► eligible
    eligible ──stalled──► its removal is proposed, and it is still awaited ──ELIGIBLE ordered──► copying

This follows Kafka's in-sync replicas. The queen waits for every backup that the chain lists, and for every backup in
a list that it has signed and that may still be ordered. A backup that can take over therefore has every acknowledged
change. The signed lists are persisted, because they can be ordered after a restart.

In a planned switch, the queen names a complete backup as its successor, and waits for it in the same way.

Under rules older than `ELIGIBLE_BACKUPS`, the voters admit any backup. The queen then waits for all of them.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from msgspec import Struct

from consensus.blocks import EligibleStatement, eligible_tx
from consensus.membership import Member
from mesh.protocol.commands import Failure, FailureKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.eligible_backups import Progress, lists_eligible, why_no_takeover
from mesh.protocol.core.notices import SigningChanged
from mesh.protocol.core.reachability import quorate
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.governance.replica_driver import Reach, ReplicaDriver
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import Overloaded, RemoteError
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

# How long after a backup has stalled requests start to fail, if it is still awaited.
WITHOUT_QUORUM, WITH_QUORUM = seconds(2), seconds(15)
PROPOSE_AGAIN = seconds(1)


class ProposedBackups(Struct, frozen=True, array_like=True):
    """The body of a PROPOSED_BACKUPS record: the backups that may be eligible once list `number` is ordered."""

    federation: bytes = b""
    term: int = 0
    number: int = 0
    peers: tuple[str, ...] = ()


class Eligibility(Service):
    """The queen's view of which backups could take over. Replication reports their progress to it."""

    name = "eligibility"
    only_kind = RecordKind.PROPOSED_BACKUPS

    def __init__(self, context: Context, driver: ReplicaDriver) -> None:
        self._context = context
        self._driver = driver
        self._proposed = ProposedBackups()
        self._submitted: tuple[EligibleStatement, bytes] | None = None
        self._following: dict[PeerId, bool] = {}  # awaited by choice; True once it has been complete
        self._stalled: dict[PeerId, Instant] = {}
        self._successor: PeerId | None = None
        self._required: frozenset[PeerId] = frozenset()  # awaited because the voters could let it take over
        self._candidates: frozenset[PeerId] = frozenset()  # may be proposed
        self._epoch: tuple[int, int] | None = None  # with the rules version; the two sets above are valid for it

    def notices(self) -> Mapping[type, OnNotice]:
        return {SigningChanged: lambda notice, now, out: self._propose_soon(now)}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is self.only_kind:
            self._proposed = cbor.decode_as(body, ProposedBackups)
        return kind is self.only_kind

    def records(self) -> list[tuple[RecordKind, bytes]]:
        return [(RecordKind.PROPOSED_BACKUPS, cbor.encode_struct(self._proposed))] if self._proposed.peers else []

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        self._propose_soon(now)

    # replication

    def awaited(self, now: Instant) -> frozenset[PeerId]:
        """Return the backups that must have a change before the queen acknowledges it."""
        self._refresh()
        awaited = self._required.union(self._following)
        return awaited if not awaited or lists_eligible(self._context) else awaited & self._unexpired(now)

    def report(self, peer: PeerId, progress: Progress, now: Instant, out: Outbox) -> None:
        """Note a backup's progress. Once it is complete, it must stay so for as long as it is awaited."""
        self._refresh()
        before = self._following.get(peer), peer in self._stalled
        if progress is Progress.STALLED:
            self._following.pop(peer, None)
            self._stalled.setdefault(peer, now)
        else:
            self._stalled.pop(peer, None)
            if progress is not Progress.COPYING and peer in self._candidates:
                self._following[peer] = progress is Progress.COMPLETE or bool(before[0])
        if before != (self._following.get(peer), peer in self._stalled):
            self._propose_soon(now)

    def failure(self, now: Instant) -> Failure | None:
        """Return the error for the requests that are waiting for a stalled backup that cannot be dropped, or None."""
        context, awaited = self._context, self.awaited(now)
        for peer, since in self._stalled.items():
            if peer not in awaited or now < since + WITHOUT_QUORUM:
                continue
            if now < since + WITH_QUORUM and quorate(context, now):
                continue
            reason = "this queen cannot reach enough voters to continue without it: see `zenmesh status`"
            if not lists_eligible(context):
                reason = f"it could take over: start it, or remove it with `zenmesh backup rm {peer}`"
            what = "the request is not confirmed, but may still take effect"
            message = Coded(Code.BACKUP_NOT_READY, f"{what}: the backup {peer} is not responding, and {reason}")
            return Failure(kind=FailureKind.NO_QUORUM, message=message, retry_after_s=1.0)
        return None

    def switch_to(self, successor: PeerId | None, now: Instant) -> None:
        """Name `successor` on the chain as soon as it is complete. None cancels the switch."""
        self._successor, self._epoch = successor, None
        self._propose_soon(now)

    # the chain

    def _member(self) -> Member | None:
        """Return this swarm if this node is its queen and has backups."""
        return self._context.chain.member(self._context.me.swarm) if self._context.own_backups() else None

    def _unexpired(self, now: Instant) -> set[PeerId]:
        time_ms = self._context.chain_ms(now)
        return {PeerId(one.peer) for one in self._context.own_backups() if one.not_after_ms > time_ms}

    def _undecided(self, member: Member) -> tuple[str, ...]:
        """Return the backups in the lists that this queen has signed and that may still be ordered."""
        proposed = self._proposed
        is_current = (proposed.federation, proposed.term) == (self._context.federation, member.term)
        return proposed.peers if is_current and proposed.number > member.eligible.number else ()

    def _refresh(self) -> None:
        context = self._context
        if self._epoch == (epoch := (context.chain.epoch, context.chain.standing.protocol_version)):
            return
        self._epoch, self._required, self._candidates = epoch, frozenset(), frozenset()
        if (member := self._member()) is not None:
            named = frozenset(PeerId(one.peer) for one in member.backups)
            could_take_over = frozenset() if why_no_takeover(context, member) else named
            if lists_eligible(context):
                listed = {*member.eligible.peers, member.eligible.successor, *self._undecided(member)}
                self._required, self._candidates = named & listed, could_take_over | (named & {self._successor})
            else:
                self._required = could_take_over
        self._following = {peer: done for peer, done in self._following.items() if peer in self._candidates}
        self._stalled = {peer: since for peer, since in self._stalled.items() if peer in self._required}

    def _propose_soon(self, now: Instant) -> None:
        if self._context.own_backups() and lists_eligible(self._context):
            self._context.timers.set("eligibility", now, self._propose)

    def _propose(self, now: Instant, out: Outbox) -> None:
        """Submit the list that the chain should have, unless it has that list and no other can be ordered."""
        context, member = self._context, self._member()
        if member is None or not context.signing:
            return
        self._refresh()
        listed, usable = member.eligible, self._unexpired(now).difference(self._stalled)
        complete = {peer for peer in usable if self._following.get(peer) or peer in listed.peers}
        peers = () if why_no_takeover(context, member) else tuple(sorted(complete))
        successor = self._successor if self._successor in complete else None
        if (peers, successor) == (listed.peers, listed.successor) and not self._undecided(member):
            self._withdraw()
            return
        statement = EligibleStatement(
            context.federation, member.swarm, member.term, listed.number + 1, peers, successor
        )
        if self._submitted is None or self._submitted[0] != statement:
            self._withdraw()
            self._persist(statement, out)
            self._submitted = statement, eligible_tx(statement, context.me.queen_key)
        context.timers.set("eligibility", now + PROPOSE_AGAIN, self._propose)
        with suppress(RemoteError, Overloaded):
            self._driver.submit(self._submitted[1], now, out, Reach.ALL)

    def _persist(self, statement: EligibleStatement, out: Outbox) -> None:
        signed = [*statement.backups, statement.successor]
        if added := {PeerId(peer) for peer in signed if peer} - self._required:
            self._required |= added
            peers = tuple(sorted(self._required))
            self._proposed = ProposedBackups(statement.federation, statement.term, statement.number, peers)
            out.persist(*self.records()[0])

    def _withdraw(self) -> None:
        if self._submitted is not None:
            self._driver.withdraw(self._submitted[1])
            self._submitted = None
