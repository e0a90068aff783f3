"""Follows the cost of a request that has ended, while tasks that it has started or its cleanup can still spend.

The caller asks, because the owner stores nothing about who is watching. It asks less often as the request ages.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.task import Task
from lending.protocol.hosted.messages import HostedReport, HostedRequest
from lending.protocol.hosted.mirror import Mirror
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import StoreError
from wire.ids import SwarmId, sha256
from wire.time import MILLISECOND, Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code

SHORTEST_PAUSE = seconds(2)
LONGEST_PAUSE = seconds(3600)
MAX_FOLLOWED = 20_000


class OpenCost(Struct, frozen=True, array_like=True):
    """The body of a HOSTED_COST record."""

    run: str
    owner: Bytes16
    owners_task: str
    is_done: bool = False

    @property
    def id(self) -> bytes:
        """The ID of its requests, which differs from that of the run's own."""
        return sha256(f"cost of {self.run}".encode())[:16]


class LateCosts(TaskService):
    """Handles the HOSTED_COST records, and the reports that `HostedCalls` passes on."""

    name = "hosted-costs"

    def __init__(self, borrower: BorrowerState, mirror: Mirror) -> None:
        super().__init__(borrower)
        self._mirror = mirror
        self._open: dict[bytes, OpenCost] = {}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.HOSTED_COST:
            self._keep(cbor.decode_as(body, OpenCost))
        return kind is RecordKind.HOSTED_COST

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.HOSTED_COST, cbor.encode_struct(one)) for one in self._open.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        for number, one in enumerate(self._open.values()):
            self._plan(one, now + SHORTEST_PAUSE + number * 10 * MILLISECOND)

    def is_following(self, task: Task) -> bool:
        return any(OpenCost(attempt.run, b"", "").id in self._open for attempt in task.attempts if self._open)

    def follow(self, task: Task, run: str, owner: SwarmId, owners_task: str, now: Instant, out: Outbox) -> None:
        """Keep asking for the cost of a run."""
        if (one := OpenCost(run, owner, owners_task)).id in self._open:
            return
        if len(self._open) < MAX_FOLLOWED:
            self._save(one, out)
            self._plan(one, now + SHORTEST_PAUSE)
        elif (whole := self._store.whole(task)) is not None:
            why = f"this node is already following the costs of {MAX_FOLLOWED:,} requests"
            whole.warn(Code.LENDER_WARNING, f"the cost omits tasks that are still running at {task.at}: {why}")
            self._store.save(whole, now)

    def take(self, owner: SwarmId, report: HostedReport, now: Instant, out: Outbox) -> bool:
        """Record the cost in a report. Return False if the report is not for this service."""
        if (one := self._open.get(report.id)) is None or one.owner != owner:
            return False
        with suppress(StoreError):  # it asks again
            if (task := self._store.get(task_of(one.run))) is not None:
                self._mirror.record_cost(task, one.run, report, now, out)
            if not report.may_spend:
                self._save(replace(one, is_done=True), out)
        return True

    def _ask(self, one: OpenCost, now: Instant, out: Outbox) -> None:
        context, age_ms = self._context, 0
        with suppress(StoreError):
            task, member = self._store.get(task_of(one.run)), context.chain.member(SwarmId(one.owner))
            if task is None or not (member or context.chain.state.membership.has_expired(SwarmId(one.owner))):
                self._save(replace(one, is_done=True), out)
                return
            age_ms = context.wall_ms(now) - (task.ended_ms or task.submitted_ms)
            request = HostedRequest(id=one.id, key="-", number=1, was_accepted=True, cost_of=one.owners_task)
            if member is not None and self._direct.reaches(member.peer):
                self._direct.send(member.peer, MessageType.HOSTED_REQUEST, request, now, out)
            elif member is not None:
                context.dialer.visit([member.peer], out)
        self._plan(one, now + min(max(age_ms * MILLISECOND // 4, SHORTEST_PAUSE), LONGEST_PAUSE))

    def _plan(self, one: OpenCost, at: Instant) -> None:
        self._context.timers.set((self.name, one.id), at, partial(self._ask, one))

    def _save(self, one: OpenCost, out: Outbox) -> None:
        out.persist(RecordKind.HOSTED_COST, cbor.encode_struct(one))
        self._keep(one)

    def _keep(self, one: OpenCost) -> None:
        self._open[one.id] = one
        if one.is_done:
            del self._open[one.id]
            self._context.timers.cancel((self.name, one.id))
