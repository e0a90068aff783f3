"""Supports a 0.11 queen, which grants actions without a lagging backup once the voters have recorded the lag.

    the 0.11 queen ──BACKUP_LAG──► each voter persists it ──BACKUP_LAG_ACK──► the queen sends the grant

A voter answers only the swarm's current queen, with all the lags that it has for that swarm. Every copy from a 0.11
queen contains a GAP record. A backup that takes over with one asks the voters, and grants nothing until a quorum has
answered. If it was lagging, its copy is outdated, and the inherited tasks fail as they do after a restore.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from consensus.membership import Member
from consensus.succession import is_replaceable
from lending.protocol.backups.messages import MAX_LAGS, BackupLag, Lag
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.hosted.messages import HostedRequest
from lending.protocol.messages.task_messages import EffectAnswer
from mesh.protocol.core.context import Context
from mesh.protocol.core.reachability import quorate
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.errors import StoreError
from wire.ids import SwarmId
from wire.time import Instant, seconds
from wire.types import Channel, MessageType
from zenmesh.codes import Code, Coded

ASK_AGAIN = seconds(0.25)
WAIT_FOR_VOTERS = seconds(30)  # a new queen then assumes that it was lagging
UNCERTAIN = "this task may have run at a previous queen, so its unfinished once-only actions are unknown"
OUTDATED = Coded(
    Code.RESTORED,
    "a backup took over from a 0.11 queen with an outdated copy, so this task may have continued since: check its"
    " outcome, and submit it again if you still need it",
)


class StoredLags(Struct, frozen=True, array_like=True):
    """The body of a BACKUP_LAG record: the lags of one swarm's backups."""

    federation: bytes  # terms start again in another federation
    swarm: bytes
    lags: tuple[Lag, ...]


class Gap(Struct, frozen=True, array_like=True):
    """The body of a GAP record: what `backup` may have missed of the 0.11 queen of `term`."""

    term: Natural
    backup: str
    keys: bytes = b""  # empty unless the copy is known to be incomplete
    last_number: Natural | None = None  # of the tasks at the takeover; None before it
    is_complete: bool = False  # the voters have answered


class LagRecords(Service):
    """The voter's side: stores the lags of 0.11 queens' backups."""

    name = "lags"

    def __init__(self, context: Context) -> None:
        self._context = context
        self._stored: dict[bytes, dict[str, Lag]] = {}  # by swarm and backup

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.BACKUP_LAG: Inbound(BackupLag, self._on_lag)}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.BACKUP_LAG:
            stored = cbor.decode_as(body, StoredLags)
            if stored.federation == self._context.federation:
                self._stored[stored.swarm] = {lag.backup: lag for lag in stored.lags}
        return kind is RecordKind.BACKUP_LAG

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [self._record(swarm) for swarm in self._stored if self._context.chain.member(SwarmId(swarm))]

    def _record(self, swarm: bytes) -> tuple[RecordKind, bytes]:
        stored = StoredLags(self._context.federation, swarm, tuple(self._stored[swarm].values()))
        return RecordKind.BACKUP_LAG, cbor.encode_struct(stored)

    def _on_lag(self, link: Link, told: BackupLag, now: Instant, out: Outbox) -> None:
        member = self._context.chain.member_by_peer(link.peer)
        if member is not None and (member.peer, member.term) == (link.peer, told.term):
            self._merge(member, told.lags, out)
            answer = BackupLag(told.term, tuple(self._stored.get(member.swarm, {}).values()))
            out.send(link.peer, Channel.MESH, MessageType.BACKUP_LAG_ACK, answer)

    def _merge(self, member: Member, lags: Iterable[Lag], out: Outbox) -> None:
        """Store a swarm's lags. A newer version replaces the keys, and any other adds to them."""
        before = self._stored.get(member.swarm, {})
        nodes = member.peer, *(backup.peer for backup in member.backups)
        merged = {backup: lag for backup, lag in before.items() if backup in nodes}
        for lag in lags:  # the queen's chain may list a backup that this node's does not list yet
            if (known := before.get(lag.backup)) is not None and lag.version <= known.version:
                bits = int.from_bytes(known.keys) | int.from_bytes(lag.keys)
                lag = replace(known, keys=bits.to_bytes((bits.bit_length() + 7) // 8))
            merged[lag.backup] = lag
        if (merged := dict(list(merged.items())[:MAX_LAGS])) != before:
            self._stored[member.swarm] = merged
            out.persist(*self._record(member.swarm))


class InheritedGaps(Service):
    """The new queen's side. Must be registered after the task store."""

    name = "gaps"

    def __init__(self, context: Context, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._store = store
        self._tasks = tasks
        self._gaps: dict[tuple[int, str], Gap] = {}  # the incomplete ones
        self._answers: dict[SwarmId, BackupLag] = {}
        self._began: Instant = context.started
        tasks.on_add = self._pass_on_uncertainty

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.BACKUP_LAG_ACK: Inbound(BackupLag, self._on_answer)}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.GAP:
            self._keep(cbor.decode_as(body, Gap))
        return kind is RecordKind.GAP

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.GAP, cbor.encode_struct(gap)) for gap in self._gaps.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self._began, self._answers = now, {}
        for gap in [gap for gap in self._gaps.values() if gap.last_number is None]:
            self._save(replace(gap, last_number=self._store.last_number), out)
        if self._gaps:
            self._context.timers.set(self.name, now + 1, self._ask)

    def is_premature(self, body: Struct) -> bool:
        """Return True for a message that could repeat what the previous queen has done."""
        return bool(self._gaps) and isinstance(body, EffectAnswer | HostedRequest)

    def _pass_on_uncertainty(self, task: Task) -> None:
        """Mark a subtask or a rerun as uncertain if its origin, stored by 0.11, may have unrecorded actions."""
        with suppress(StoreError):
            earlier = self._store.with_key(task.key) if task.reuses_key else None
            for one in filter(None, (self._store.active(task.parent or task.started_by), earlier)):
                if one.is_uncertain:
                    task.warn(Code.RESTORED, UNCERTAIN)

    def _ask(self, now: Instant, out: Outbox) -> None:
        context = self._context
        if not self._gaps or context.backup() is not None:
            return
        context.timers.set(self.name, now + ASK_AGAIN, self._ask)
        for voter in context.chain.validators().validators if context.queen else ():
            if voter.swarm != context.me.swarm and (link := context.links.of_swarm(voter.swarm)) is not None:
                out.send(link.peer, Channel.MESH, MessageType.BACKUP_LAG, BackupLag(context.me.term))
        self._complete(now, out)

    def _on_answer(self, link: Link, answer: BackupLag, now: Instant, out: Outbox) -> None:
        if self._context.queen and link.queen and link.swarm is not None and answer.term == self._context.me.term:
            self._answers[link.swarm] = answer
            self._complete(now, out)

    def _complete(self, now: Instant, out: Outbox) -> None:
        context, voters = self._context, self._context.chain.validators()
        member = context.chain.member(context.me.swarm)
        is_final = member is None or not is_replaceable(member, voters)  # the voters have not confirmed this takeover
        others = {voter.swarm for voter in voters.validators} - {context.me.swarm}
        for gap in list(self._gaps.values()):
            # A voter without a lag has lost its data or is new, so its answer does not count.
            lags = {
                swarm: lag for swarm, told in self._answers.items() for lag in told.lags if lag.backup == gap.backup
            }
            is_known = others <= lags.keys() or voters.is_quorum(others & lags.keys())
            if not (is_known or (now >= self._began + WAIT_FOR_VOTERS and quorate(context, now))):
                continue
            if gap.keys or any(lag.keys for lag in lags.values()) or not (is_known or is_final):
                self._fail_tasks(gap.last_number or 0, now, out)
            self._store.commit(now, out)  # after a crash, the gap is completed again
            self._save(replace(gap, keys=b"", is_complete=True), out)

    def _fail_tasks(self, last_number: int, now: Instant, out: Outbox) -> None:
        inherited = [task for task in self._store.all_active() if task.number <= last_number]
        for task in inherited:
            task.restored = True
        for task in sorted(inherited, key=lambda task: -task.number):  # subtasks first
            self._tasks.terminate(task, TaskState.FAILED, OUTDATED, now, out)

    def _save(self, gap: Gap, out: Outbox) -> None:
        self._keep(gap)
        out.persist(RecordKind.GAP, cbor.encode_struct(gap))

    def _keep(self, gap: Gap) -> None:
        self._gaps[gap.term, gap.backup] = gap
        if gap.is_complete:
            del self._gaps[gap.term, gap.backup]
