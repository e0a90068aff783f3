"""The backup queen. It replicates its queen's state, signs no writes or votes, and takes over when the queen fails.

    backup ──more than half accuse the queen (FAILED)──► waits for its turn by rank, and for the queen's log
    FAILOVER submitted ──ordered──► queen of the next term, TAKING_OVER ──guard over, synced───► PROMOTE ──► ACTIVE

Only the chain determines a node's role. A node is a backup if the chain lists its key and peer ID among its swarm's
backups, and it is queen if the chain lists it as queen. A node that restarts at any point therefore recovers its role
from the chain. By the same rule, a replaced queen that comes back is a backup.

Only an eligible backup (`mesh.protocol.failover.eligibility`) requests a failover, and only while the queen stays
silent or names it as its successor. A queen that responds before the failover is ordered remains queen. However, a
signed FAILOVER cannot be recalled. While it can still be ordered, the backup therefore confirms no batch that it
would cut off the queen's log. `mesh.protocol.replication.signing` describes when the new queen starts to sign.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from msgspec import Struct

from consensus.blocks import FailoverStatement, failover_tx
from consensus.certificates import Backup
from consensus.membership import Member, MemberState
from consensus.succession import CLOCKS_APART_MS, FAILOVER_FOR_MS
from crdt.ops import Author
from mesh.protocol.core.context import Context
from mesh.protocol.core.eligible_backups import eligible_backups, why_no_takeover
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.failover.detector import Detector, Health
from mesh.protocol.failover.failure_evidence import FailureEvidence
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.errors import Overloaded, RemoteError
from wire.time import Instant
from zenmesh.codes import Code, Coded

_LOG_WAIT = 3  # probe periods that a backup waits for the end of its queen's log, if an accuser has it
_FORCE = (
    "If the queen is permanently lost, stop a backup and run `zenmesh recover --new-term --root-key FILE` on its"
    " machine. That loses every change that the backup has not received, so a once-only action may run again"
)


class AskedFailover(Struct, frozen=True, array_like=True):
    """The body of an ASKED_FAILOVER record: what limits the FAILOVER transactions that this backup has signed."""

    term: int  # the term that they close
    close_seq: int  # the lowest
    made_ms: int  # the latest
    epoch: int | None  # of their accusations; None if one has no accusations, and so outlasts its epoch


class BackupQueen(Service):
    """Watches this node's own queen, submits a failover when it has failed, and reports when no backup can."""

    name = "failover"
    only_kind = RecordKind.ASKED_FAILOVER

    def __init__(self, context: Context, detector: Detector, driver: ReplicaDriver) -> None:
        self._context = context
        self._detector = detector
        self._driver = driver
        self._alone_since: Instant | None = None  # when the link to the queen was lost
        self._asked: bytes | None = None  # the pending failover transaction
        self._signed: AskedFailover | None = None
        self._next_look: Instant = context.started

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is self.only_kind:
            self._note_signed(cbor.decode_as(body, AskedFailover))
        return kind is self.only_kind

    def records(self) -> list[tuple[RecordKind, bytes]]:
        return [] if self._signed is None else [(RecordKind.ASKED_FAILOVER, cbor.encode_struct(self._signed))]

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Start or stop watching the queen. The chain may have made this node a backup, or the queen."""
        self._forget_obsolete(now)
        if self._context.backup() is None:
            self._asked = None
        else:
            self._context.timers.set("backup", max(now, self._next_look), self._look)

    def warnings(self, now: Instant) -> Iterator[str]:
        """Warn if this swarm has no eligible backup, and if any swarm waits for its queen for that reason."""
        context = self._context
        for member in context.chain.members():
            if not member.backups or self._successors(member, now):
                continue
            is_own, obstacle = member.swarm == context.me.swarm, why_no_takeover(context, member)
            text = f"no backup of {member.name} is eligible to take over{f', because {obstacle}' if obstacle else ''}"
            is_away = member.peer != context.me.peer and self._detector.health(member.swarm, now) is not Health.ACTIVE
            if is_away and (is_own or not obstacle):
                yield Coded(Code.BACKUP_NOT_READY, f"{text}, so it waits for its queen, which is offline. {_FORCE}")
            elif is_own:
                yield Coded(Code.BACKUP_NOT_READY, text if obstacle else f"{text}: see `zenmesh backup list`")

    def _look(self, now: Instant, out: Outbox) -> None:
        """Submit a failover if the queen has failed and it is this backup's turn. Runs periodically."""
        context = self._context
        backup, member = context.backup(), context.chain.member(context.me.swarm)
        if backup is None or member is None:
            return
        self._next_look = now + context.config.profile.probe // 2
        context.timers.set("backup", self._next_look, self._look)
        self._forget_obsolete(now)
        if context.links.of_swarm(member.swarm) is not None:
            self._alone_since = None
        elif self._alone_since is None:
            self._alone_since = now
        successors = self._successors(member, now)
        if backup.peer == member.eligible.successor and not context.lacks_copy:
            self._ask(member, (), now, out)
        elif backup in successors and (evidence := self._evidence(member, now)) is not None:
            self._take_over(member, evidence, successors.index(backup), now, out)
        elif self._asked is not None:
            self._driver.withdraw(self._asked)
            self._asked = None

    def _successors(self, member: Member, now: Instant) -> list[Backup]:
        """Return the member's eligible backups, without this node if it knows that it has no full copy."""
        context = self._context
        eligible = eligible_backups(context, member, now)
        return [one for one in eligible if one.peer != context.me.peer or not context.lacks_copy]

    def _take_over(self, member: Member, evidence: FailureEvidence, position: int, now: Instant, out: Outbox) -> None:
        """Submit the failover once it is this backup's turn.

        If a member that accused the queen has a longer copy of the queen's log than this node, first wait a short
        time for the missing entries to arrive.
        """
        profile = self._context.config.profile
        due = evidence.since + position * profile.rank_delay
        lacks = self._context.replica.tip(Author(member.swarm, member.term))[0] < evidence.seq
        if now >= due + (_LOG_WAIT * profile.probe if lacks else 0):
            self._ask(member, evidence.accusations, now, out)

    def _ask(self, member: Member, accusations: tuple[bytes, ...], now: Instant, out: Outbox) -> None:
        if self._asked is not None and self._driver.waits(self._asked):
            return
        context = self._context
        close_seq, close_hash = context.replica.tip(Author(member.swarm, member.term))
        statement = FailoverStatement(
            context.federation, member.swarm, member.term + 1, close_seq, close_hash, context.chain_ms(now)
        )
        self._asked = failover_tx(statement, context.me.queen_key, accusations)
        epoch = context.chain.epoch if accusations else None
        if (earlier := self._signed) is not None and earlier.epoch is None:
            epoch = None
        lowest = close_seq if earlier is None else min(close_seq, earlier.close_seq)
        self._note_signed(AskedFailover(member.term, lowest, statement.made_ms, epoch))
        self.save_snapshot(out)
        out.trace(TraceKind.FAILOVER, swarm=member.name, term=member.term + 1, close=close_seq)
        with suppress(RemoteError, Overloaded):  # refused or overloaded: retried later
            self._driver.submit(self._asked, now, out)

    def _note_signed(self, signed: AskedFailover | None) -> None:
        self._signed, self._context.closing_at = signed, None if signed is None else signed.close_seq

    def _forget_obsolete(self, now: Instant) -> None:
        """Forget the signed FAILOVER transactions once none of them can be ordered."""
        context, signed = self._context, self._signed
        if signed is None:
            return
        has_expired = context.chain_ms(now) > signed.made_ms + FAILOVER_FOR_MS + CLOCKS_APART_MS
        is_overtaken = signed.epoch is not None and context.chain.epoch > signed.epoch
        if has_expired or is_overtaken or context.author_of(context.me.swarm).term != signed.term:
            self._note_signed(None)

    def _evidence(self, member: Member, now: Instant) -> FailureEvidence | None:
        """Return the evidence that the queen has failed, or None if no failure has been confirmed."""
        if member.state is not MemberState.SUSPENDED:
            return self._detector.evidence(member.swarm, self._context.chain_ms(now))
        profile = self._context.config.profile
        gone = None if self._alone_since is None else self._alone_since + profile.probe * profile.missed_probes
        return FailureEvidence(since=gone, seq=0, accusations=()) if gone is not None and now >= gone else None
