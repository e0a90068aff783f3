"""The caller's side of hosted agents: sends a queued task to one owner, and follows it until that owner is done.

The owner is stored before the first request is sent. From then on, only that owner's refusal lets the task go
elsewhere, however long the owner is unreachable. A task that is cancelled stays open, and ends with the outcome
that the owner reports. One that ends here first, such as an abandoned or overdue one, leaves a HOSTED_CANCEL record
until the owner has confirmed the cancellation.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.same_input import MAX_SEARCHED, has_once_records
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.leases.offers import Requirements, too_old_for_files
from lending.protocol.borrower.mailbox.service import Mailboxes
from lending.protocol.borrower.notices import OwnerAsks, TaskEnded
from lending.protocol.borrower.records.store import RETRY_AFTER, TaskStore
from lending.protocol.borrower.records.task import YEAR_S, Task
from lending.protocol.borrower.records.upgrade import confirms_removal_without_id
from lending.protocol.borrower.scheduling.cancellations import note_unknown_outcome
from lending.protocol.borrower.scheduling.tasks import RESTORED
from lending.protocol.borrower.sessions.records import Head, is_applied
from lending.protocol.borrower.sessions.superseded import read_superseded, size_of
from lending.protocol.borrower.task_socket.deadlocks import Deadlocks
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.costs.spending import Allowance
from lending.protocol.effects.archive_io import Search
from lending.protocol.hosted.attempts import HostedAttempts
from lending.protocol.hosted.channel import Call, Channel
from lending.protocol.hosted.choices import Choice, load_choice, save_choice
from lending.protocol.hosted.forwarding import OutgoingMessages
from lending.protocol.hosted.late_costs import LateCosts
from lending.protocol.hosted.messages import (
    ENDS,
    REFUSALS,
    Blockage,
    HostedAnswer,
    HostedReport,
    HostedRequest,
    HostedWork,
    Status,
)
from lending.protocol.hosted.mirror import Mirror, error_of
from lending.protocol.messages.senders import guarded
from lending.protocol.messages.task_messages import MAX_VALUE
from lending.protocol.transfers.files import Files
from mesh.protocol.core.direct import Heard
from mesh.protocol.core.notices import Departed
from mesh.protocol.core.service import Inbound, OnNotice
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId, SwarmId, sha256
from wire.time import Instant, seconds
from wire.types import KIB, MessageType
from zenmesh.codes import Code, Coded, code_in
from zenmesh.common.keys import is_default_key
from zenmesh.common.policy import untrusted_text

BUSY_FOR = seconds(0.5)  # after a refusal, new requests go to other owners for this long
ANSWERS_BYTES = 512 * KIB  # per request

_NOT_OURS = (Code.QUEEN_REPLACED, Code.RESTORED)  # the request continues, and another task will follow it
_UNCONFIRMED = "{} has not confirmed the cancellation, and may still complete the request"
_HAS_ACTED = Coded(
    Code.NO_LENDER,
    "an ordinary agent has started a once-only action for this key, which a hosted agent would repeat: use a new key",
)
_HAS_STATE = Coded(
    Code.NO_LENDER,
    "an ordinary agent has stored this session's state, which a hosted agent cannot use: remove the session first",
)


class PendingCancel(Struct, frozen=True, array_like=True):
    """The body of a HOSTED_CANCEL record."""

    task: str
    run: str
    key: str
    owner: Bytes16
    is_done: bool = False
    deadline_passed: bool = False
    work: bytes = b""  # see `_identify_work`
    undoes_failure: bool = False  # as in `HostedRequest`


class HostedCalls(TaskService):
    """Handles HOSTED_REPORT, and the queued tasks that `Tasks` has found no ordinary agent for."""

    name = "hosted-calls"

    def __init__(
        self,
        borrower: BorrowerState,
        attempts: HostedAttempts,
        mirror: Mirror,
        mailboxes: Mailboxes,
        costs: LateCosts,
        deadlocks: Deadlocks,
        files: Files,
    ) -> None:
        super().__init__(borrower)
        self._files = files
        self._attempts = attempts
        self._mirror = mirror
        self._mailboxes = mailboxes
        self._costs = costs
        self._deadlocks = deadlocks
        self._channels: dict[SwarmId, Channel] = {}
        self._calls: dict[str, Call] = {}  # by key
        self._cancels: dict[str, PendingCancel] = {}  # by key
        self._busy_until: dict[tuple[SwarmId, str], Instant] = {}  # by owner and type
        self._tasks.hosted = self
        self._tasks.waiters.observers.append(self._on_change)

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.HOSTED_REPORT: Heard(HostedReport, self._on_report)}
        return self._direct.table(guarded(self._context, heard, {}))

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            TaskEnded: lambda notice, now, out: self._on_ended(notice.task, now, out),
            Departed: self._on_departed,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.HOSTED_CANCEL:
            self._keep(cbor.decode_as(body, PendingCancel))
        return kind is RecordKind.HOSTED_CANCEL

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.HOSTED_CANCEL, cbor.encode_struct(one)) for one in self._cancels.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        for one in self._cancels.values():
            self._open(one.task, one.run, one.key, SwarmId(one.owner), now).is_cancelled = True
        for task in self._store.unarchived():  # a crash may have come between its end and its record
            if task.terms.owner and task.key not in self._cancels and not task.attempts[-1].answered:
                self._cancel(task, now, out)
        for task in self._store.all_active():
            if task.terms.owner:
                with suppress(StoreError):
                    self._bind(task, load_choice(self._store, task.key), now, out)
                call = self._open(task.id, task.run, task.key, SwarmId(task.terms.owner), now)
                call.is_cancelled = task.terms.cancellation is not None

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        for channel in self._channels.values():
            if channel.peer == link.peer:
                channel.send_all(now)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self.linked(link, now, out)  # the channel then tries to reconnect

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        for channel in self._channels.values():
            channel.follow_queen(now)

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        if departed.may_return or (channel := self._channels.get(departed.swarm)) is None:
            return
        for call in list(channel.calls.values()):
            self._fail(call, _unknown(departed.name, "no longer shares a federation with this swarm"), now, out)

    # for `Tasks`

    def restrict(self, task: Task, want: Requirements) -> Requirements:
        """Return a queued task's requirements, given what has happened to its key."""
        if (cancel := self._cancels.get(task.key)) is not None:
            return want._replace(hosted=True, owner=SwarmId(cancel.owner))
        try:
            choice = load_choice(self._store, task.key) if _may_have_acted(task) else None
            owner = self._tasks.sessions.head_of(task).owner if choice is None else choice.owner
        except StoreError:  # `send` reads it again
            return want._replace(hosted=True) if self._offers.matching(want._replace(hosted=True)) else want
        return want._replace(hosted=True, owner=owner) if owner else want

    def send(self, task: Task, want: Requirements, now: Instant, out: Outbox) -> bool:
        """Take a task out of the queue if a hosted agent can have it. Return False if it must wait."""
        owner = SwarmId(want.owner) or self._choose(want, now)
        if not owner:
            return False
        try:
            choice = load_choice(self._store, task.key)
            head = self._tasks.sessions.head_of(task)
            why_ordinary = "" if choice else self._why_ordinary(task, head)
            owner = SwarmId(head.owner) or owner if choice is None else choice.owner
            obstacle = self._obstacle(task, owner, head)
        except StoreError:
            return False
        if why_ordinary and self._offers.matching(want._replace(hosted=False)):
            self._tasks.queue.put(task, want._replace(hosted=False))
        elif why := why_ordinary or obstacle:
            self._tasks.terminate(task, TaskState.FAILED, why, now, out)
        elif self._awaits_cancel(task) or now < self._busy_until.get((owner, task.type), 0):
            return False
        elif (channel := self._channel(owner)).has_room and (peer := channel.peer) is not None:
            self._attempts.hand_to_owner(task, owner, peer, now, out)
            self._bind(task, choice, now, out)
            self._store.commit(now, out)
            self._open(task.id, task.run, task.key, owner, now)
        else:
            return False
        return True

    def _awaits_cancel(self, task: Task) -> bool:
        """Return True if the task cannot take over a request with its key, so the owner must first cancel that."""
        cancel = self._cancels.get(task.key)
        return cancel is not None and (cancel.deadline_passed or cancel.work != _identify_work(task))

    def _why_ordinary(self, task: Task, head: Head) -> str:
        """Return why a task that no owner has seen needs an ordinary agent, or "". Raises StoreError."""
        if head.size:
            return _HAS_STATE
        return _HAS_ACTED if _may_have_acted(task) and has_once_records(self._store, task.key) else ""

    def _bind(self, task: Task, choice: Choice | None, now: Instant, out: Outbox) -> None:
        """Store the owner of a task's key. The task takes over from an earlier one whose cancellation is pending."""
        bound = choice or Choice(SwarmId(task.terms.owner), task.run)
        if task.own_files and not (bound.is_accepted and bound.run == task.run):
            bound = bound._replace(uploading=task.run)
        if bound != choice:
            save_choice(self._store, task.key, bound, now, out)
        self._drop_cancel(task.key, out)

    def reason(self, task: Task) -> str | None:
        """Return why a task that was sent to an owner is waiting."""
        if task.terms.cancellation is not None:
            return Coded(Code.WAITS_FOR_OWNER, f"it waits for {task.at} to confirm the cancellation")
        if not self._channel(SwarmId(task.terms.owner)).is_reachable:
            return Coded(Code.WAITS_FOR_OWNER, f"{task.at} is unreachable, and no other swarm can take the request")
        if self._tasks.questions.answerable(task.id):
            return Coded(Code.WAITS_FOR_ANSWER, "it waits for an answer")
        if task.state is TaskState.RUNNING:
            return None
        postponed = call.reason if (call := self._calls.get(task.key)) else ""
        doing = "waiting" if task.is_suspended else "queued"
        return Coded(Code.WAITS_FOR_OWNER, f"{task.at}: {postponed}" if postponed else f"it is {doing} at {task.at}")

    def blockage(self, task: Task) -> Blockage | None:
        """Return what the request of a task is waiting for, as far as its owner can still report that."""
        call = self._calls.get(task.key)
        return call.blockage if call is not None and self._channel(call.owner).is_reachable else None

    def _choose(self, want: Requirements, now: Instant) -> SwarmId | None:
        if want.hosted is False or not self._offers.has_hosted(want.type):
            return None
        offers = self._offers.candidates(want._replace(hosted=True))
        working = [peer for peer, offer in offers.items() if offer.failing < offer.total]  # a request never moves
        owners = {
            peer: swarm
            for peer in working or offers
            if (swarm := self._context.swarm_of(peer))
            and now >= self._busy_until.get((swarm, want.type), 0)
            and self._channel(swarm).has_room
        }
        two = self._context.rng.sample(list(owners), min(2, len(owners)))
        return owners[min(two, key=lambda peer: self._offers.terms(peer, want.type))] if two else None

    def _obstacle(self, task: Task, owner: SwarmId, head: Head) -> str:
        """Return why a task can never be sent to the owner of its key, or "". Raises StoreError."""
        name, membership = self._context.name_of(owner), self._context.chain.state.membership
        if task.restored:
            return RESTORED
        has_left = membership.member(owner) is None and not membership.has_expired(owner)
        is_barred = not (task.admits(owner) and task.may_be_hosted) or self._offers.why_blocked(task, owner)
        if head.owner and (head.owner != owner or has_left or is_barred):
            why = f"this session is hosted by {self._offers.name_of(head.owner)}, which this task cannot use"
            return Coded(Code.NO_LENDER, f"{why}: remove the session to start again without its state")
        if has_left:
            return _unknown(name, "has left the federation")
        if is_barred:
            why = f"this key was sent to a hosted agent of {name}, which this task may not use: use a new key"
            return Coded(Code.KEY_REUSED, why)
        if self._would_ignore_files(owner, task):
            return too_old_for_files(name)
        if not (task.attempts or self._offers.is_chosen(task, owner)):
            return untrusted_text(task.type, [name], is_shared=self._store.is_shared)
        if task.terms.session and not head.owner and self._tasks.sessions.is_name_taken(task, owner):
            why = f"{name} already has a session of this name, which serves another caller of this swarm"
            return Coded(Code.NO_LENDER, f"{why}: include the caller in the session's name")
        return ""

    def _would_ignore_files(self, owner: SwarmId, task: Task) -> bool:
        peer = self._channel(owner).peer
        return bool(task.own_files and peer and self._context.links.runs_previous_release(peer))

    # requests

    def _channel(self, owner: SwarmId) -> Channel:
        if owner not in self._channels:
            self._channels[owner] = Channel(self._context, self._direct, self._files, owner, self._request)
        return self._channels[owner]

    def _open(self, task: str, run: str, key: str, owner: SwarmId, now: Instant) -> Call:
        if (old := self._calls.get(key)) is not None:
            self._channel(old.owner).close(old)
        # The owner does not learn the run's name, which would let it act as an ordinary lender.
        call = self._calls[key] = Call(
            sha256(run.encode())[:16], task, run, key, owner, OutgoingMessages(self._mailboxes)
        )
        self._channel(owner).send(call, now)
        return call

    def _close(self, call: Call, out: Outbox) -> None:
        self._channel(call.owner).close(call)
        if self._calls.get(call.key) is call:
            del self._calls[call.key]
            self._drop_cancel(call.key, out)

    def _request(self, call: Call, number: int, now: Instant) -> HostedRequest:
        choice, task = load_choice(self._store, call.key), self._store.active(call.task)
        call.is_accepted = choice is not None and choice.is_accepted and choice.run == call.run
        answers = [] if task is None else self._unsent_answers(call, task)
        call.answering = tuple(one.question for one in answers)
        cancel, known = self._cancels.get(call.key), task or self._store.get(call.task)
        # An owner that has rolled back to 0.11 refuses a new request without work, and the task is queued again.
        has_work = task is not None and not (call.is_accepted or self._would_ignore_files(call.owner, task))
        return HostedRequest(
            id=call.id,
            key=call.key,
            number=number,
            token=self._channel(call.owner).token,
            work=self._work_of(task, now) if task is not None and has_work else None,
            was_accepted=(choice is not None and choice.is_accepted) or _may_have_run(task),
            may_leave=choice is None or choice.is_undone_by_refusal(call.run),
            cancel=call.is_cancelled,
            answers=tuple(answers),
            stream=None if task is None else self._mirror.position(task),
            messages=() if known is None else call.messages.build(known),
            deadline_passed=cancel is not None and cancel.deadline_passed,
            undoes_failure=call.is_cancelled and (cancel is None or cancel.undoes_failure),
            lost=call.lost,
            is_awaited=task is not None and bool(task.parent or task.terms.session),
        )

    def _work_of(self, task: Task, now: Instant) -> HostedWork:
        wall_ms = self._context.wall_ms(now)
        free, (traceparent, tracestate) = task.budget.allowance or Allowance(), task.trace_context or ("", "")
        left_s = None if task.deadline_ms is None else min(YEAR_S, max(1, -(-task.left_ms(wall_ms) // 1000)))
        head = self._tasks.sessions.head_of(task)
        is_removed = head.is_removed_for(task.terms.owner)
        superseded = read_superseded(self._store, task)
        size = len(task.input) + len(task.input_hints or "") + size_of(superseded)
        return HostedWork(
            type=task.type,
            input=task.input,
            raw=task.raw,
            user=task.terms.user,
            schema=bytes.fromhex(task.terms.schema),
            priority=task.priority,
            deadline_s=left_s,
            max_tokens=free.tokens,
            max_micro_usd=free.micro_usd,
            traceparent=traceparent,
            tracestate=tracestate,
            hops=task.terms.hops,
            session=task.terms.session,
            superseded=superseded if size <= MAX_VALUE else None,
            hints=task.input_hints,
            files=task.own_files,
            files_digest=(task.own_files and task.terms.files_digest) or None,
            resets_session=is_removed,
            removals=head.removals if is_removed else (),
        )

    def _unsent_answers(self, call: Call, task: Task) -> list[HostedAnswer]:
        """Return the stored answers that the owner does not have yet. Raises StoreError."""
        still_open, room, answers = self._mirror.open_questions(task), ANSWERS_BYTES, []
        for question in call.questions:
            stored = None if question in still_open else self._mirror.answer_to(task, question)
            if stored is not None and (room := room - len(stored.value) - len(stored.hints)) >= 0:
                user = self._mirror.answering_user(task, question)
                answers.append(HostedAnswer(question, stored.value, user, stored.hints))
        return answers

    def _on_change(self, task: Task, now: Instant) -> None:
        call = self._calls.get(task.key) if task.terms.owner and not task.ended else None
        if call is not None:
            with suppress(StoreError):
                answered = tuple(one.question for one in self._unsent_answers(call, task)) if call.questions else ()
                if answered not in ((), call.answering) or call.messages.is_due(task):
                    self._channel(call.owner).send(call, now)

    # cancellation

    def cancel(self, task: Task, error: str, now: Instant, out: Outbox) -> bool:
        """Ask an open task's owner to cancel it. Return False if this node is following no request for it."""
        if not task.terms.owner:
            with suppress(StoreError):
                self._return_to_owner(task, now, out)
        if not task.terms.owner or (call := self._calls.get(task.key)) is None:
            return False
        if task.terms.cancellation is None:
            task.terms = replace(task.terms, cancellation=(code_in(error), str(error)))
            task.warn(Code.CANCEL_UNCONFIRMED, _UNCONFIRMED.format(task.at))
            self._mirror.close_questions(task, now, out)
            self._tasks.save(task, now, out)
            self._store.commit(now, out)
            call.is_cancelled = True
            self._channel(call.owner).send(call, now)
        return True

    def _return_to_owner(self, task: Task, now: Instant, out: Outbox) -> None:
        """Give a queued retry to the owner that has its earlier steps, if there is one. Raises StoreError."""
        is_retry = (task.attempts or task.reuses_key) and task.may_be_hosted and not task.is_delayed
        choice = load_choice(self._store, task.key) if is_retry and not task.awaits_session else None
        if choice is None or (peer := self._channel(choice.owner).peer) is None or self._awaits_cancel(task):
            return
        self._attempts.hand_to_owner(task, choice.owner, peer, now, out)
        self._bind(task, choice, now, out)
        self._open(task.id, task.run, task.key, choice.owner, now)

    def cancel_failed(self, task: Task, now: Instant, out: Outbox) -> bool:
        """Ask the owner to undo a failed request. Return False if it has none of its steps. Raises StoreError."""
        may_await_retry = task.attempts and not (task.copied or task.restored or task.dismissed)
        choice = load_choice(self._store, task.key) if task.terms.owner or may_await_retry else None
        is_undone = any(one.code == Code.CLEANUP_STARTED for one in task.own_warnings)
        if choice is None or is_undone or self._channel(choice.owner).peer is None:
            return False
        if task.code == Code.KEY_REUSED and not _has_failed_request(self._store, task.key):
            return False
        task.terms = replace(task.terms, owner=choice.owner)
        task.withdraw_warning(Code.CANCEL_TOO_LATE)
        self._send_cancel(task, now, out, undoes_failure=True)
        return True

    def _on_ended(self, task: Task, now: Instant, out: Outbox) -> None:
        call = self._calls.get(task.key)
        if call is not None and call.task == task.id and task.key not in self._cancels:
            self._close(call, out)
            self._cancel(task, now, out)

    def _cancel(self, task: Task, now: Instant, out: Outbox) -> None:
        if task.code not in _NOT_OURS and not task.copied:
            self._send_cancel(task, now, out, undoes_failure=task.state is TaskState.CANCELLED)

    def _send_cancel(self, task: Task, now: Instant, out: Outbox, *, undoes_failure: bool) -> None:
        task.warn(Code.CANCEL_UNCONFIRMED, _UNCONFIRMED.format(task.at))
        with suppress(StoreError):
            OutgoingMessages(self._mailboxes).correct_warning(task, is_confirmed=False)
        self._store.save(task, now)
        self._store.commit(now, out)
        is_overdue = task.code == Code.DEADLINE_PASSED and not undoes_failure
        cancel = PendingCancel(task.id, task.run, task.key, task.terms.owner, work=_identify_work(task))
        self._save(replace(cancel, deadline_passed=is_overdue, undoes_failure=undoes_failure), out)
        self._open(task.id, task.run, task.key, SwarmId(task.terms.owner), now).is_cancelled = True

    def _keep(self, cancel: PendingCancel) -> None:
        self._cancels[cancel.key] = cancel
        if cancel.is_done:
            del self._cancels[cancel.key]

    def _save(self, cancel: PendingCancel, out: Outbox) -> None:
        out.persist(RecordKind.HOSTED_CANCEL, cbor.encode_struct(cancel))
        self._keep(cancel)

    def _drop_cancel(self, key: str, out: Outbox) -> None:
        if (one := self._cancels.get(key)) is not None:
            self._save(PendingCancel(one.task, one.run, one.key, one.owner, is_done=True), out)

    def _confirm_cancel(self, call: Call, report: HostedReport, now: Instant, out: Outbox) -> None:
        """Replace the warning of a cancelled task with what has become of its request. Raises StoreError."""
        if (found := self._store.get(call.task)) is not None and (task := self._store.whole(found)) is not None:
            task.attempts[-1].answered = True
            if report.status is not Status.UNKNOWN:
                self._explain_cancel(call, task, report)
                call.messages.correct_warning(task, is_confirmed=True)
            self._store.save(task, now)
            self._tasks.release(task, call.run, now, out)
            self._tasks.sessions.on_run_ended(task, call.run, now)
            self._store.commit(now, out)
        self._close(call, out)

    def _explain_cancel(self, call: Call, task: Task, report: HostedReport) -> None:
        """Replace the warning `cancel_unconfirmed` with what the owner's last report says."""
        task.withdraw_warning(Code.CANCEL_UNCONFIRMED)
        cancel, peer = self._cancels.get(call.key), self._channel(call.owner).peer
        is_old = peer is not None and self._context.links.runs_previous_release(peer)
        if report.may_have_acted and task.ended:
            note_unknown_outcome(task, task.error)
        if report.status is Status.DONE:
            advice = ": retry the task to receive its result" * task.ended
            task.warn(Code.CANCEL_TOO_LATE, f"{task.at} had already completed the request{advice}")
        elif report.error_code == Code.CLEANED_UP:
            task.warn(Code.CLEANUP_STARTED, f"its on_cancel handlers run at {task.at}")
        elif report.status is Status.FAILED and is_old and (cancel is None or cancel.undoes_failure):
            why = f"{task.at} runs zenmesh 0.11, which cannot run the on_cancel handlers of a failed request"
            task.warn(Code.CANCEL_TOO_LATE, f"{why}: cancel it again once {task.at} has upgraded")

    # reports

    def _on_report(self, peer: PeerId, report: HostedReport, now: Instant, out: Outbox) -> None:
        owner = self._context.swarm_of(peer)
        if owner is None or (channel := self._channel(owner)).peer != peer:
            return
        if report.rerun_key:
            with suppress(StoreError):  # the owner repeats the message
                self._on_rerun(owner, report.rerun_key, out)
            return
        if self._costs.take(owner, report, now, out):
            return
        if (call := channel.calls.get(report.id)) is None:
            if report.status not in REFUSALS:
                self._acknowledge(peer, report, None, now, out)
            return
        had_room, is_answer = channel.has_room, channel.take_answer(call, report.number, now)
        if report.token != channel.token and (is_answer or report.status not in REFUSALS):
            channel.token = report.token
            for other in channel.calls.values():
                other.seen = 0
        try:
            if (is_answer or report.version > call.seen) and self._cancel_lost_turn(call, report, now, out):
                is_answer &= report.status not in REFUSALS  # the repeated request may be accepted
            if report.status not in REFUSALS:
                self._note_messages(call, report, now, out, is_answer=is_answer)
            if report.status in REFUSALS and is_answer:
                self._on_refusal(call, peer, report, now, out)
            elif report.status not in REFUSALS and report.version > call.seen:
                self._on_state(call, peer, report, now, out, is_answer=is_answer)
        except StoreError:
            self._context.timers.set(("hosted", call.id), now + RETRY_AFTER, partial(self._ask_again, call))
        if not had_room or call.is_cancelled or report.status in REFUSALS:
            self._tasks.may_begin(now, out)

    def _on_rerun(self, owner: SwarmId, key: str, out: Outbox) -> None:
        choice, task = load_choice(self._store, key), self._store.with_key(key)
        if choice is None or choice.owner != owner or task is None or key in self._calls:
            return
        if task.state is TaskState.FAILED and task.code != Code.KEY_REUSED:
            out.notify(OwnerAsks(task))

    def _cancel_lost_turn(self, call: Call, report: HostedReport, now: Instant, out: Outbox) -> bool:
        """Return True if the request is repeated, so that the owner cancels a turn that this node is not following.

        After a takeover or a restore, nobody else could answer or cancel that turn. Raises StoreError.
        """
        blocker, task = report.blocker, self._store.active(call.task)
        if (
            blocker is None
            or task is None
            or call.is_cancelled
            or blocker.key in self._calls
            or blocker.id == call.lost
        ):
            return False
        if self._store.with_key(blocker.key) is None:
            why = f"{task.at} still had an earlier turn with the key {blocker.key!r}, which this node has lost"
            task.warn(Code.TURN_LOST, f"{why}, and was asked to cancel it: submit it again if you still need it")
            self._store.save(task, now)
        call.lost = blocker.id
        self._channel(call.owner).send(call, now)
        return True

    def _ask_again(self, call: Call, now: Instant, out: Outbox) -> None:
        if self._calls.get(call.key) is call:
            self._channel(call.owner).send(call, now)

    def _on_refusal(self, call: Call, peer: PeerId, report: HostedReport, now: Instant, out: Outbox) -> None:
        channel, task = self._channel(call.owner), self._store.active(call.task)
        if report.status is Status.STALE:
            channel.send(call, now)
            return
        choice = load_choice(self._store, call.key) or Choice(call.owner, call.run)
        is_free = choice.is_undone_by_refusal(call.run) and not report.task and report.status is not Status.UNKNOWN
        if is_free:
            save_choice(self._store, call.key, None, now, out)
        elif report.task and not choice.is_accepted:  # the owner knows the key, although this node has forgotten it
            save_choice(self._store, call.key, choice._replace(run="", is_accepted=True), now, out)
        if task is None:
            self._confirm_cancel(call, report, now, out)
        elif report.status is Status.UNKNOWN:
            self._fail(call, _unknown(task.at, "no longer has a record of the request"), now, out)
        elif report.status is Status.REJECTED:
            self._fail(call, error_of(report), now, out)
        elif call.is_cancelled:  # the owner will never start it
            task.withdraw_warning(Code.CANCEL_UNCONFIRMED)
            self._close(call, out)
            self._mirror.finish(task, replace(report, status=Status.CANCELLED), now, out)
        elif is_free:
            self._close(call, out)
            self._busy_until[call.owner, task.type] = now + BUSY_FOR
            channel.slow_down()
            self._offers.refused(peer, task.type, report.error[:512])
            self._context.timers.set("hosted refusals", now + BUSY_FOR, self._tasks.may_begin)
            self._attempts.take_from_owner(task, now, out)
        else:
            call.reason = report.error[:512]
            channel.postpone(call, now)
            self._tasks.changed(task, now, out)

    def _fail(self, call: Call, error: str, now: Instant, out: Outbox) -> None:
        self._close(call, out)
        if (task := self._store.active(call.task)) is not None:
            task.attempts[-1].answered = True
            task.withdraw_warning(Code.CANCEL_UNCONFIRMED)
            self._tasks.release(task, call.run, now, out)
            self._tasks.terminate(task, TaskState.FAILED, error, now, out)
            if task.code == Code.UNKNOWN_OUTCOME:
                with suppress(StoreError):
                    call.messages.correct_warning(task, is_confirmed=False)
                self._store.save(task, now)

    def _on_state(
        self, call: Call, peer: PeerId, report: HostedReport, now: Instant, out: Outbox, *, is_answer: bool
    ) -> None:
        has_cost = report.usage.total or report.may_spend
        choice = load_choice(self._store, call.key) if not call.is_accepted or has_cost else None
        if (found := self._store.get(call.task)) is not None and not (choice and choice.paid_task == report.task):
            payer, run = self._mirror.find_payer(found, call.run, report.task) if has_cost else (found, call.run)
            self._mirror.record_cost(payer, run, report, now, out)
            if report.status in ENDS and report.may_spend:
                self._costs.follow(payer, run, call.owner, report.task, now, out)
        if found is not None:
            self._confirm_removal(found, call, report, now, out, is_new=choice is not None and not choice.is_accepted)
        if choice is not None:
            paid_task = report.task if report.status in ENDS and has_cost else choice.paid_task
            if (accepted := Choice(call.owner, call.run, True, paid_task)) != choice:
                save_choice(self._store, call.key, accepted, now, out)
            call.is_accepted = True
        if report.blockage != call.blockage:
            self._deadlocks.check_soon(now)
        call.seen, call.reason, call.blockage = report.version, "", report.blockage
        if (task := self._store.active(call.task)) is not None:
            self._note_answers(call, task, report, is_answer=is_answer)
            if report.status in ENDS:
                if call.is_cancelled:
                    self._explain_cancel(call, task, report)
                self._close(call, out)
                self._mirror.finish(task, report, now, out)
                self._store.commit(now, out)
            else:
                self._mirror.follow(task, report, now, out)
        elif report.status in ENDS:
            self._confirm_cancel(call, report, now, out)
        self._acknowledge(peer, report, call, now, out)

    def _confirm_removal(
        self, task: Task, call: Call, report: HostedReport, now: Instant, out: Outbox, *, is_new: bool
    ) -> None:
        """Stop sending a session's removal once the owner has applied it. `is_new`: it has just accepted the key."""
        if not (head := self._tasks.sessions.head_of(task)).is_removed_for(call.owner):
            return
        if head.removals and report.removals is not None:
            is_confirmed = is_applied(head.removals[-1], report.removals)
        else:
            is_confirmed = confirms_removal_without_id(task, is_new=is_new, is_done=report.status is Status.DONE)
        if is_confirmed:
            self._tasks.sessions.confirm_removal(task.session_key, call.owner, now, out)

    def _note_messages(self, call: Call, report: HostedReport, now: Instant, out: Outbox, *, is_answer: bool) -> None:
        """Store the owner's receipts, and send the messages that it still lacks."""
        if (task := self._store.get(call.task)) is None:
            return
        call.messages.keep_receipts(task, report.receipts, now, out)
        if task.ended:
            return
        if is_answer and not call.messages.confirm(report.stored):
            self._channel(call.owner).postpone(call, now)
        elif is_answer and call.messages.is_due(task):
            self._channel(call.owner).send(call, now)

    def _note_answers(self, call: Call, task: Task, report: HostedReport, *, is_answer: bool) -> None:
        """Update the questions whose answers the owner needs, and warn about answers that came too late."""
        asked = [one.id for one in report.questions]
        unsettled = [one for one in call.questions if one not in asked and not (is_answer and one in call.answering)]
        unsent = [one for one in unsettled if self._mirror.answer_to(task, one) is not None]
        is_lost = report.status in ENDS and not set(unsent) <= set(call.answering)
        if is_lost or (is_answer and report.late):
            task.warn(Code.ANSWER_UNUSED, f"an answer was not used: {task.at} had already closed its question")
        # The owner validates an answer as this node has, so it would refuse a late one again.
        refused = report.late if is_answer else ()
        call.questions = tuple(one for one in (*asked, *unsent) if one not in refused)
        if is_answer:
            call.answering = ()

    def _acknowledge(self, peer: PeerId, report: HostedReport, call: Call | None, now: Instant, out: Outbox) -> None:
        request = HostedRequest(id=report.id, key="-", seen=report.version, cancel=call is None)
        self._direct.send(peer, MessageType.HOSTED_REQUEST, request, now, out)


def _identify_work(task: Task) -> bytes:
    """Return a hash of what the owner compares when a request repeats a key."""
    files = [task.terms.files_digest or task.own_files] if task.own_files else []
    return sha256(cbor.encode([task.digest, task.terms.user, task.terms.session, *files]))[:16]


def _has_failed_request(store: TaskStore, key: str) -> bool:
    """Return True if the key's last request has failed, ignoring refused corrections. Raises StoreError."""
    states = (task.state for task in store.search(Search(key=key), MAX_SEARCHED) if task.code != Code.KEY_REUSED)
    return next(states, None) is TaskState.FAILED


def _may_have_acted(task: Task) -> bool:
    """Return False if the task's key is certainly new. Records can outlive the task that stored them."""
    return task.may_have_steps or not is_default_key(task.key)


def _may_have_run(task: Task | None) -> bool:
    """Return True if this node has lost a task's latest records, which may name another owner."""
    return task is not None and (task.is_uncertain or task.restored)


def _unknown(owner: str, what: str) -> str:
    return Coded(Code.UNKNOWN_OUTCOME, f"{owner} {what}, and may have run it: check with them before using a new key")
