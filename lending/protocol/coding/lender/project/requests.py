"""The project owner's record of each change request: its budget, its cost, and what the requester has acknowledged.

The record is persisted before each usage report is sent, so even after a crash it includes all costs that were
reported to the requester. It contains none of the requester's text, which is stored in the request's draft and
reviews.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.costs.spending import NO_LIMITS, NO_USAGE, Allowance, Limits, Usage
from lending.protocol.lender.notices import RequestChanged
from lending.protocol.lender.roster import Covers, Run
from lending.protocol.messages.request_messages import MAX_COMMENT, MAX_RUNS, RunCost
from lending.protocol.messages.task_messages import Choices, TaskOrder, TaskResult
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import QueenReplaced
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant

Key = tuple[PeerId, str]  # the requester's node, and the request ID


class Terms(Struct, frozen=True, array_like=True):
    """The limits within which the project owner's node may revise a task's change without involving the requester."""

    revisions: Natural = 0  # 0: the requester's node starts each revision itself
    limits: Limits = NO_LIMITS
    duration_s: Natural = 0  # per revision
    budget_milli: Natural | None = None
    choices: Choices | None = None


class Revised(Struct, frozen=True, array_like=True):
    """The revisions of one task's change."""

    task: str = ""
    comments: tuple[str, ...] = ()  # one per revision
    usage: Usage = NO_USAGE
    attempts: Natural = 0  # at the newest revision
    run: RunCost | None = None  # the newest attempt
    error: str = ""  # why that attempt was lost


class ReceivedRequest(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a RECEIVED_REQUEST record."""

    borrower: PeerId
    id: str
    type: str
    task: str  # the requester's newest turn
    updated_ms: Natural = 0
    outcome: str = "queued"  # of that turn: queued (it has no result yet), unchanged, failed or cancelled
    terms: Terms = Terms()  # of that turn; its limits decrease with each usage report
    usage: Usage = NO_USAGE  # of all turns and revisions
    runs: tuple[RunCost, ...] = ()
    revised: Revised = Revised()
    cancelled: tuple[str, ...] = ()  # the tasks that the requester has given up
    revoked: bool = False  # the requester no longer reserves a budget for revisions
    version: Natural = 0
    acknowledged: Natural = 0
    revised_at: Natural = 0  # the version at which a revision last began or ended

    @property
    def key(self) -> Key:
        return self.borrower, self.id

    @property
    def is_requester_behind(self) -> bool:
        """True if the requester has not yet acknowledged the report that a revision began or ended."""
        return self.acknowledged < self.revised_at

    def is_revision(self, run: str) -> bool:
        return self.revised.run is not None and self.revised.run.run == run


class ReceivedRequests(Service):
    """Stores the change requests to this node's projects."""

    name = "received-requests"

    def __init__(self, context: Context) -> None:
        self._context = context
        self._requests: dict[Key, ReceivedRequest] = {}  # the oldest first

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {QueenReplaced: self._on_replaced}

    def _on_replaced(self, notice: QueenReplaced, now: Instant, out: Outbox) -> None:
        for key in [key for key in self._requests if key[0] in self._context.successors()]:
            self._put(self._requests.pop(key))

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.RECEIVED_REQUEST:
            self._put(cbor.decode_as(body, ReceivedRequest))
        return kind is RecordKind.RECEIVED_REQUEST

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.RECEIVED_REQUEST, cbor.encode_struct(one)) for one in self._requests.values()]

    def all(self) -> list[ReceivedRequest]:
        return list(self._requests.values())

    def get(self, borrower: PeerId, id_: str) -> ReceivedRequest | None:
        return self._requests.get((self._context.successor_of(borrower), id_))

    def is_revision(self, borrower: PeerId, id_: str, run: str) -> bool:
        """Return True if the run is a revision, which this node started itself and the requester does not track."""
        request = self.get(borrower, id_)
        return request is not None and request.is_revision(run)

    def ordered(
        self, borrower: PeerId, order: TaskOrder, terms: Terms, type_: str, now: Instant, out: Outbox
    ) -> None:
        """Record a run that the requester has submitted. The first such run creates the request's record."""
        request = self.get(borrower, order.conversation)
        request = request or ReceivedRequest(borrower=borrower, id=order.conversation, type=type_, task=order.task)
        runs = (*request.runs, RunCost(order.run))[-MAX_RUNS:]
        self.save(replace(request, task=order.task, outcome="queued", terms=terms, runs=runs), now, out)

    def count(self, run: Run, now: Instant, out: Outbox) -> None:
        """If the run belongs to a change request, add the run's new usage to the request's total."""
        request, name = self.get(run.borrower, run.order.conversation), run.order.run
        if request is None:
            return
        revised, runs = request.revised, request.runs
        if (before := next((one for one in (revised.run, *runs) if one and one.run == name), None)) is None:
            return
        more, total = run.usage - before.usage, RunCost(name, run.usage)
        if before is revised.run:
            revised = replace(revised, usage=revised.usage + more, run=total)
        else:
            runs = tuple(total if one is before else one for one in runs)
        terms = replace(request.terms, limits=limits_after(request.terms.limits, more))
        counted = replace(request, usage=request.usage + more, runs=runs, revised=revised, terms=terms)
        self.save(replace(counted, version=request.version + 1), now, out)

    def turn_ended(self, key: Key, result: TaskResult, now: Instant, out: Outbox) -> None:
        """Record the result of a run that the requester submitted."""
        if (request := self.get(*key)) is not None:
            outcome = "queued" if result.lost else "failed" if result.error else "unchanged"
            self.change(request, now, out, outcome=request.outcome if request.task in request.cancelled else outcome)

    def sent_back(self, request: ReceivedRequest, task: str, comment: str, now: Instant, out: Outbox) -> None:
        """Record that the project owner has sent the change from `task` back for revision."""
        revised = request.revised if request.revised.task == task else Revised(task)
        revised = replace(revised, comments=(*revised.comments, comment[:MAX_COMMENT]), attempts=0, error="")
        self.change(request, now, out, revised=revised, revised_at=request.version + 1)

    def change(self, request: ReceivedRequest, now: Instant, out: Outbox, **fields: Any) -> None:
        """Store a new version of a request, which is then reported to the requester."""
        self.save(replace(request, version=request.version + 1, **fields), now, out)
        out.notify(RequestChanged(request.borrower, request.id))

    def save(self, request: ReceivedRequest, now: Instant, out: Outbox) -> None:
        self.write(replace(request, updated_ms=self._context.wall_ms(now)), out)

    def write(self, request: ReceivedRequest, out: Outbox) -> None:
        """Persist a request. Unlike `save`, this does not change its `updated_ms` timestamp."""
        self._put(request)
        out.persist(RecordKind.RECEIVED_REQUEST, cbor.encode_struct(request))

    def delete(self, covers: Covers) -> None:
        """Forget the requests that match the predicate `covers`. This becomes durable with the next compaction."""
        self._requests = {key: one for key, one in self._requests.items() if not covers(one.borrower, "", one.id)}

    def _put(self, request: ReceivedRequest) -> None:
        if (heir := self._context.successor_of(request.borrower)) != request.borrower:
            request = replace(request, borrower=heir, acknowledged=0)  # the new queen may lack the last report
        self._requests[request.key] = request


def limits_after(limits: Limits, usage: Usage) -> Limits:
    """Return what is left of `limits` after `usage`."""
    return Allowance(limits.tokens, limits.micro_usd).after(usage)


def limits_for_revision(request: ReceivedRequest, task: str, terms: Terms) -> Limits:
    """Return the spending limits for revising the change made by `task`.

    `terms` holds the limits that remained when the task's run ended. If the requester has since sent another turn,
    that turn's limits apply too, and the lower of the two limits is used.
    """
    own = limits_after(terms.limits, request.revised.usage if request.revised.task == task else NO_USAGE)
    pairs = (own.tokens, request.terms.limits.tokens), (own.micro_usd, request.terms.limits.micro_usd)
    return Limits(*(min((most for most in pair if most is not None), default=None) for pair in pairs))
