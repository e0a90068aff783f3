"""The owner's side of hosted agents: finds or starts the task for each request, and reports on it.

The task is all that the owner stores. Who is watching it is kept only in memory, because a caller asks again on each
new connection.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.failures import has_steps_to_undo
from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.api.same_input import may_have_acted, reuse_work
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.mailbox.service import Mailboxes
from lending.protocol.borrower.questions.service import DurableQuestions
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.task_settings import Terms
from lending.protocol.borrower.scheduling.hosted_tasks import owner_key
from lending.protocol.borrower.streams.log import StreamLog
from lending.protocol.borrower.task_socket.deadlocks import Waits
from lending.protocol.commands.task_commands import TaskAnswer, TaskState
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.archive_io import Search, session_key
from lending.protocol.hosted import views
from lending.protocol.hosted.admission import Admission
from lending.protocol.hosted.deadlocks import HostedDeadlocks
from lending.protocol.hosted.forwarding import IncomingMessages
from lending.protocol.hosted.late_costs import LateCosts
from lending.protocol.hosted.messages import (
    ENDS,
    Blockage,
    HostedAnswer,
    HostedReport,
    HostedRequest,
    HostedTurn,
    HostedWork,
    Refusal,
    Status,
    StreamPosition,
)
from lending.protocol.hosted.sessions import CallerSessions
from lending.protocol.hosted.uploads import Arriving
from lending.protocol.lender.lending import Lending
from lending.protocol.lender.notices import Reconfigured
from lending.protocol.messages.senders import guarded
from mesh.protocol.core.direct import Heard
from mesh.protocol.core.fleet_borrower import FLEET_PEER, FLEET_SWARM
from mesh.protocol.core.service import Inbound, OnNotice
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.ids import PeerId, SwarmId
from wire.time import Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code, Coded, code_in
from zenmesh.common.consent import DURABLE

REPORT_WITHIN = seconds(0.05)  # a quick task then needs only one report
REPEAT_AFTER = seconds(3)
INVITE_EVERY = seconds(20)
MAX_REFUSED = 50_000
REPORTS_PER_STEP = 64
MAX_EARLIER = 16  # how many earlier requests with one key are recognized
LAST_USAGE_MS = 120_000  # how long the lender of a task that was stopped may take to report its usage

BY_CALLER = Coded(Code.CALL_CANCELLED, "the caller has cancelled the request")
OVERDUE = Coded(Code.DEADLINE_PASSED, "the task's deadline has passed at the caller")
LOST = Coded(Code.CALL_CANCELLED, "the caller has lost the request, which was blocking its session")
BLOCKED = Coded(Code.CANCELLED, "the caller was blocked")


@dataclass(slots=True, eq=False)
class _Watch:
    """A caller's interest in one task."""

    peer: PeerId
    request: bytes
    task: Task
    messages: IncomingMessages
    displaced: tuple[bytes, ...] = ()  # the other requests that have watched the task, oldest first
    number: int = 0  # of the request that has not been answered yet
    late: tuple[str, ...] = ()
    stream: StreamPosition | None = None  # as acknowledged
    sent_stream: StreamPosition | None = None
    version: int = 0  # of the latest report
    is_acknowledged: bool = True
    is_final: bool = False  # the latest report has the outcome
    sent: Instant = 0
    shown: object = None  # the part of the latest report that can change
    usage: Usage = NO_USAGE
    counted_tokens: int = 0  # the task's own total when `usage` was computed
    is_awaited: bool = False
    blockage: Blockage | None = None


class Hosting(TaskService):
    """Handles HOSTED_REQUEST."""

    def __init__(
        self,
        borrower: BorrowerState,
        questions: DurableQuestions,
        admission: Admission,
        lending: Lending,
        mailboxes: Mailboxes,
        costs: LateCosts,
        deadlocks: HostedDeadlocks,
    ) -> None:
        super().__init__(borrower)
        self._questions = questions
        self._admission = admission
        self._lending = lending
        self._mailboxes = mailboxes
        self._costs = costs
        self._deadlocks = deadlocks
        self._sessions = CallerSessions(self._store, self._tasks)
        self._token = b""
        self._refused: set[tuple[bytes, bytes]] = set()  # by caller and request ID
        self._versions = count(1)
        self._watches: dict[str, _Watch] = {}  # by task ID
        self._requests: dict[tuple[PeerId, bytes], _Watch] = {}
        self._changed: dict[_Watch, None] = {}
        self._unacknowledged: dict[_Watch, None] = {}
        self._reminded: dict[bytes, Instant] = {}  # by caller
        self._tasks.waiters.observers.append(self._on_change)
        deadlocks.observe(self._on_waits)

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.HOSTED_REQUEST: Heard(HostedRequest, self._on_request)}
        return self._direct.table(guarded(self._context, heard, {}))

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {Reconfigured: lambda notice, now, out: self.begin(now, out)}

    def begin(self, now: Instant, out: Outbox) -> None:
        """Cancel the work of blocked callers. Their cleanups still run."""
        self._plan_invitations(now, REPEAT_AFTER)
        open_ = [task for task in self._store.all_active() if task.terms.caller and not task.cleans_up]
        callers = dict.fromkeys(SwarmId(task.terms.caller) for task in open_)
        blocked = [caller for caller in callers if self._lending.entitlement.is_blocked(caller)]
        for task in open_:
            if task.terms.caller in blocked:
                self._tasks.terminate(task, TaskState.CANCELLED, BLOCKED, now, out)

    # requests

    def _on_request(self, peer: PeerId, request: HostedRequest, now: Instant, out: Outbox) -> None:
        caller, namespace = self._context.swarm_behind(peer), self._lending.namespace_of(peer)
        if caller is None or not namespace or peer == self._context.me.peer:
            return
        self._token = self._token or self._context.rng.bytes(16)
        with suppress(StoreError, Arriving):  # the caller repeats the request
            if not request.number:
                self._on_acknowledgement(peer, request, now, out)
                return
            if request.cost_of:
                self._report_cost(peer, caller, request, now, out)
                return
            known = self._known_task(key := owner_key(namespace, request.key), request)
            if request.lost is not None:
                self._cancel_lost(_session_of(caller, request, known), request.lost, now, out)
            try:
                task = self._task_for(peer, caller, key, known, request, now, out)
            except Refusal as refusal:
                self._refuse(peer, caller, known, request, refusal, now, out)
            else:
                self._serve(peer, caller, task, request, now, out)

    def _known_task(self, key: str, request: HostedRequest) -> Task | None:
        """Return the newest task that this request has started, or else the newest with its key. Raises StoreError.

        A delayed copy of a request therefore cannot cancel or repeat the task of a later retry.
        """
        newest = self._store.with_key(key)
        if newest is None or _was_started_by(newest, request):
            return newest
        earlier = self._store.search(Search(key=key), MAX_EARLIER)
        return next((task for task in earlier if _was_started_by(task, request)), newest)

    def _task_for(
        self,
        peer: PeerId,
        caller: SwarmId,
        key: str,
        known: Task | None,
        request: HostedRequest,
        now: Instant,
        out: Outbox,
    ) -> Task:
        """Return the request's task, which is new if the key is, or if the request retries it. Raises Refusal."""
        work = request.work
        if known is not None and known.terms.caller != caller:
            raise Refusal(Status.REJECTED, Coded(Code.KEY_REUSED, "the owner has used this key: use another one"))
        is_refused = (caller, request.id) in self._refused  # a new queen may repeat what the old one has cancelled
        if known is not None and work is not None and (differs := reuse_work(self._store, known, _as_task(work))):
            may_correct = _corrects(request, known) and not (is_refused or work.session)
            if not may_correct or may_have_acted(self._store, known) or has_steps_to_undo(self._store, known):
                self._never_start(caller, request)  # a delayed copy could otherwise correct a later failure
                why = f"this key was used for a request with {differs}: use a new key"
                raise Refusal(Status.REJECTED, Coded(Code.KEY_REUSED, why))
        elif known is not None and (work is None or is_refused or not _reruns(request, known)):
            if known.is_cancelling and work is not None and not (request.cancel or is_refused):
                raise Refusal(Status.BUSY, "it is still cancelling an earlier request with this key")
            return known
        if known is None and request.was_accepted:
            raise Refusal(Status.UNKNOWN, "")
        if request.token != self._token:
            raise Refusal(Status.STALE, "")
        if work is None or request.cancel or is_refused:
            raise Refusal(Status.BUSY, "it has already refused this request")
        apply_removal = partial(self._sessions.apply_removal, _session_of(caller, request, None), work, now, out)
        apply_removal(is_admitted=False)  # the caller may be over its storage limit
        on_admitted = partial(apply_removal, is_admitted=True)
        header = HostedRequest(id=request.id, key=request.key, number=request.number)
        on_files = partial(self._refuse, peer, caller, None, header, Refusal(Status.STALE, ""))
        return self._admission.accept(peer, caller, key, request, on_admitted, on_files, now, out)

    def _blocker(self, session: str) -> HostedTurn | None:
        """Return the request that has a session's turn, with the ID that its caller last used. Raises StoreError."""
        if (task := self._sessions.blocker(session)) is None or (origin := task.terms.request) is None:
            return None
        return HostedTurn(watch.request if (watch := self._watches.get(task.id)) else origin.id, origin.key)

    def _cancel_lost(self, session: str, request: bytes, now: Instant, out: Outbox) -> None:
        blocker, task = self._blocker(session), self._tasks.sessions.holder(session)
        if task is not None and blocker is not None and blocker.id == request:
            self._tasks.terminate(task, TaskState.CANCELLED, LOST, now, out)

    def _refuse(
        self,
        peer: PeerId,
        caller: SwarmId,
        known: Task | None,
        request: HostedRequest,
        refusal: Refusal,
        now: Instant,
        out: Outbox,
    ) -> None:
        report = HostedReport(
            id=request.id,
            number=request.number,
            token=self._token,
            version=next(self._versions),
            status=refusal.status,
            task=known.id if known is not None and known.terms.caller == caller else "",
            error=str(refusal.message),
            error_code=code_in(refusal.message),
            blocker=self._blocker(_session_of(caller, request, None)) if refusal.status is Status.BUSY else None,
        )
        self._direct.send(peer, MessageType.HOSTED_REPORT, report, now, out)
        if refusal.status is not Status.STALE and (request.cancel or (request.may_leave and not report.task)):
            self._never_start(caller, request)
        if refusal.status is Status.BUSY:
            self._remind(peer, caller, now)

    def _never_start(self, caller: SwarmId, request: HostedRequest) -> None:
        self._refused.add((caller, request.id))
        if len(self._refused) > MAX_REFUSED:
            self._token, self._refused = self._context.rng.bytes(16), set()

    def _remind(self, peer: PeerId, caller: SwarmId, now: Instant) -> None:
        """Report again on the outcomes that fill a caller's account, in case their acknowledgements were lost."""
        if now < self._reminded.get(caller, 0):
            return
        self._reminded[caller] = now + 20 * REPEAT_AFTER
        unwatched = [id_ for id_ in self._admission.overdue(caller) if id_ not in self._watches]
        for task in filter(None, map(self._store.get, unwatched[:1000])):
            if task.ended and task.terms.request is not None:
                self._report_soon(self._watch(peer, task.terms.request.id, task), now, REPORT_WITHIN)

    def _serve(
        self, peer: PeerId, caller: SwarmId, task: Task, request: HostedRequest, now: Instant, out: Outbox
    ) -> None:
        if request.cancel:
            self._never_start(caller, request)
            if request.deadline_passed and not task.cleans_up:
                self._tasks.terminate(task, TaskState.FAILED, OVERDUE, now, out)
            elif not task.cleans_up:
                self._tasks.cancel(task, BY_CALLER, now, out)
            if request.undoes_failure and task.state is TaskState.FAILED:
                with suppress(Refused):
                    if self._tasks.cancel_failed(task, now, out):
                        task = self._store.with_key(task.key) or task
        watch = self._watch(peer, request.id, task)
        watch.messages.take(task, request.messages, now, out)
        watch.late = tuple(one.question for one in request.answers if not self._take(task, one, now, out))
        watch.number, watch.stream, watch.is_acknowledged = request.number, request.stream, True
        watch.is_awaited = request.is_awaited
        self._report_soon(watch, now, REPORT_WITHIN if request.work is not None and not task.ended else 1)

    def _take(self, task: Task, answer: HostedAnswer, now: Instant, out: Outbox) -> bool:
        """Pass on the caller's answer. Return True if it is the answer to its question."""
        private = (one for one in self._tasks.questions.under(task.id) if not one.to_caller or one.task != task.id)
        if any(one.id == answer.question for one in private) or not answer.question.startswith(DURABLE):
            return False
        try:
            operation = TaskAnswer(
                task=task.id, id=answer.question, value=answer.value, user=answer.user, hints=answer.hints
            )
            return self._questions.answer(task, operation, now, out, from_caller=True)
        except Refused:
            return False

    def _on_acknowledgement(self, peer: PeerId, request: HostedRequest, now: Instant, out: Outbox) -> None:
        watch = self._requests.get((peer, request.id))
        if watch is None or watch.is_acknowledged or request.seen < watch.version:
            return
        watch.stream, watch.is_acknowledged = watch.sent_stream, True
        watch.messages.acknowledge()
        self._unacknowledged.pop(watch, None)
        if watch.is_final:
            self._admission.settle(watch.task, now)
        if request.cancel and watch.displaced:  # the request was a delayed copy, and the caller awaits another
            earlier = self._watch(peer, watch.displaced[-1], watch.task)
            earlier.displaced = watch.displaced[:-1]
            self._report_soon(earlier, now, 1)
        elif watch.is_final or request.cancel:
            self._forget(watch)
        else:
            self._report(watch, now, out)

    # reports

    def _watch(self, peer: PeerId, request: bytes, task: Task) -> _Watch:
        """Return a new watch. A task has only one, and so has a request."""
        last = self._watches.get(task.id)
        others = (*last.displaced, last.request) if last is not None and last.peer == peer else ()
        displaced = tuple(one for one in others if one != request)[-MAX_EARLIER:]
        for old in dict.fromkeys(filter(None, (last, self._requests.get((peer, request))))):
            self._forget(old)
        watch = self._watches[task.id] = self._requests[peer, request] = _Watch(
            peer, request, task, IncomingMessages(self._mailboxes, self._admission), displaced
        )
        return watch

    def _forget(self, watch: _Watch) -> None:
        del self._watches[watch.task.id], self._requests[watch.peer, watch.request]
        self._changed.pop(watch, None)
        self._unacknowledged.pop(watch, None)

    def _on_change(self, task: Task, now: Instant) -> None:
        if task.terms.request is None:
            return
        self._admission.track(task)
        if (watch := self._watches.get(task.id)) is not None:
            watch.task = task
            is_urgent = task.ended or bool(self._store.live(task).stream)
            self._report_soon(watch, now, 1 if is_urgent else REPORT_WITHIN)
        elif task.reuses_key and any(one.is_forwarded for one in self._tasks.questions.of(task.id)):
            self._plan_invitations(now, REPORT_WITHIN)
        if self._tasks.sessions.holder(task.session_key) is task:  # the waiting requests report it as their blocker
            for other in self._tasks.sessions.open_tasks(task.session_key)[1:]:
                if other.id in self._watches:
                    self._report_soon(self._watches[other.id], now, REPORT_WITHIN)

    def _plan_invitations(self, now: Instant, within: int) -> None:
        if (planned := self._context.timers.when("hosted invitations")) is None or planned > now + within:
            self._context.timers.set("hosted invitations", now + within, self._invite)

    def _invite(self, now: Instant, out: Outbox) -> None:
        """Tell callers about the questions of this node's own reruns, which they are not watching."""
        asking = dict.fromkeys(one.task for one in self._tasks.questions if one.is_forwarded)
        for task in filter(None, map(self._store.active, asking)):
            if not task.reuses_key or task.id in self._watches or task.terms.request is None:
                continue
            self._plan_invitations(now, INVITE_EVERY)
            member = self._context.chain.member(SwarmId(task.terms.caller))
            peer = FLEET_PEER if task.terms.caller == FLEET_SWARM else member and member.peer
            if peer and not self._context.links.runs_previous_release(peer):
                key = task.terms.request.key
                report = HostedReport(id=bytes(16), token=b"", version=0, status=Status.UNKNOWN, rerun_key=key)
                self._direct.send(peer, MessageType.HOSTED_REPORT, report, now, out)

    def _on_waits(self, waits: Waits, now: Instant, out: Outbox) -> None:
        watches = [one for one in self._watches.values() if one.is_awaited]
        found = self._deadlocks.resolve([one.task for one in watches], waits, now, out)
        for watch in watches:
            if watch.blockage != (blockage := found.get(watch.task.id)):
                watch.blockage = blockage
                self._report_soon(watch, now, 1)

    def _report_cost(self, peer: PeerId, caller: SwarmId, request: HostedRequest, now: Instant, out: Outbox) -> None:
        report = HostedReport(
            id=request.id, number=request.number, token=self._token, version=0, status=Status.UNKNOWN
        )
        if (task := self._store.get(request.cost_of)) and task.terms.request and task.terms.caller == caller:
            usage, may_spend = self._total_usage(task, now)
            report = replace(report, status=views.status_of(task), task=task.id, usage=usage, may_spend=may_spend)
        self._direct.send(peer, MessageType.HOSTED_REPORT, report, now, out)

    def _total_usage(self, task: Task, now: Instant) -> tuple[Usage, bool]:
        """Return the usage of a request, and whether it can still grow. Raises StoreError."""

        def may_spend(one: Task) -> bool:
            is_unanswered = bool(one.attempts) and not one.attempts[-1].answered
            is_stopping = is_unanswered and self._context.wall_ms(now) < one.ended_ms + LAST_USAGE_MS
            return not one.ended or is_stopping or self._costs.is_following(one)

        return views.total_usage(self._store, task, may_spend)

    def _report_soon(self, watch: _Watch, now: Instant, within: int) -> None:
        self._changed[watch] = None
        if (planned := self._context.timers.when("hosted reports")) is None or planned > now + within:
            self._context.timers.set("hosted reports", now + within, self._report_changes)

    def _report_changes(self, now: Instant, out: Outbox) -> None:
        for _ in range(min(REPORTS_PER_STEP, len(self._changed))):
            del self._changed[watch := next(iter(self._changed))]
            if watch.is_acknowledged or (watch.task.ended and not watch.is_final):
                with suppress(StoreError):
                    self._report(watch, now, out)
        if self._changed:
            self._context.timers.set("hosted reports", now + REPORT_WITHIN // 10, self._report_changes)

    def _repeat(self, now: Instant, out: Outbox) -> None:
        for watch in list(self._unacknowledged):
            if not self._direct.reaches(watch.peer):
                self._forget(watch)
            elif now - watch.sent >= REPEAT_AFTER:
                watch.is_acknowledged, watch.shown = True, None
                self._report_soon(watch, now, 1)
        if self._unacknowledged:
            self._context.timers.set("repeat hosted reports", now + REPEAT_AFTER, self._repeat)

    def _report(self, watch: _Watch, now: Instant, out: Outbox) -> None:
        """Send a report, unless the caller already has all of it. Raises StoreError."""
        if (task := self._store.whole(watch.task)) is None:
            self._forget(watch)
            return
        report = self._build(watch, task, now)
        asked = [one.id for one in report.questions]
        shown = report.status, report.permille, report.note, report.usage, asked, report.blocker, report.blockage
        if shown == watch.shown and not (report.stream or report.receipts or watch.number):
            return
        if report.status in ENDS or watch.shown is None:
            self._store.commit(now, out)
        at = report.stream
        watch.sent_stream = (
            watch.stream if at is None else StreamPosition(at.segment, at.offset + len(report.written))
        )
        watch.shown, watch.is_final = shown, report.status in ENDS
        watch.version, watch.sent, watch.is_acknowledged = report.version, now, False
        watch.number, watch.late = 0, ()
        self._unacknowledged[watch] = None
        self._direct.send(watch.peer, MessageType.HOSTED_REPORT, report, now, out)
        if self._context.timers.when("repeat hosted reports") is None:
            self._context.timers.set("repeat hosted reports", now + REPEAT_AFTER, self._repeat)

    def _build(self, watch: _Watch, task: Task, now: Instant) -> HostedReport:
        may_spend = False
        if task.ended or task.cleans_up:
            cancelled = self._store.get(task.cleans_up) if task.cleans_up else None
            watch.usage, may_spend = self._total_usage(cancelled or task, now)
        elif (tokens := task.usage.total + task.subtask_tokens) != watch.counted_tokens:
            watch.usage, watch.counted_tokens = self._total_usage(task, now)[0], tokens
        report = HostedReport(
            id=watch.request,
            number=watch.number,
            token=self._token,
            version=next(self._versions),
            status=views.status_of(task),
            task=task.cleans_up or task.id,
            usage=watch.usage,
            late=watch.late,
            stored=watch.messages.stored,
            removals=self._tasks.sessions.head_of(task).applied_removals,
            blocker=self._blocker(task.session_key) if task.awaits_session and not task.ended else None,
            receipts=watch.messages.report(task),
            may_spend=may_spend,
            blockage=None if task.ended else watch.blockage,
        )
        if not task.cleans_up:
            live = self._store.live(task)
            questions = views.questions_for_caller(task, self._tasks.questions, self._context.wall_ms(now))
            report = replace(report, permille=live.permille, note=live.note, questions=tuple(questions))
            report = views.with_stream(
                report, task, StreamLog(task.lines) if task.ended else live.stream, watch.stream
            )
        if report.status is Status.CANCELLED:
            cancelled = (task.cleans_up and self._store.get(task.cleans_up)) or task
            is_unknown = any(one.code == Code.UNKNOWN_OUTCOME for one in cancelled.own_warnings)
            report = replace(report, may_have_acted=is_unknown)
        return views.with_outcome(report, task, self._context.me.name) if report.status in ENDS else report


def _session_of(caller: SwarmId, request: HostedRequest, known: Task | None) -> str:
    """Return the key of a request's session, or "" if it has none."""
    if (work := request.work) is not None:
        return work.session and session_key(work.type, work.session, caller)
    return known.session_key if known is not None and known.terms.caller == caller else ""


def _as_task(work: HostedWork) -> Task:
    """Return the part of a request that is compared with an earlier task of its key."""
    task = Task(id="", number=0, key="", type=work.type, input=work.input, submitted_ms=0, raw=work.raw)
    task.input_hints, task.files = work.hints, work.files
    task.terms = Terms(user=work.user, session=work.session, files_digest=work.files_digest or b"")
    task.describe()
    return task


def _corrects(request: HostedRequest, task: Task) -> bool:
    """Return True if a request with other input may replace this task, unless the task has acted."""
    has_failed = task.state is TaskState.FAILED and not (task.cleans_up or task.terms.session)
    return has_failed and not (request.cancel or _was_started_by(task, request))


def _was_started_by(task: Task, request: HostedRequest) -> bool:
    return task.terms.request is not None and task.terms.request.id == request.id


def _reruns(request: HostedRequest, task: Task) -> bool:
    """Return True if the request is a retry that has not been acted on. It then did not create the task."""
    is_new = task.terms.request is not None and task.terms.request.id != request.id
    return is_new and not request.cancel and views.may_rerun(task)
