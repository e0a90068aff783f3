"""The requester's record of each change request.

The record tracks whether the request's outcome is still in the user's inbox, and whether the request is being
cancelled. The request's text, review and cost are stored in its task instead, so that a revision and its cost are
saved in one write.

A request normally has one task. It has several tasks if the user amends it, or if the project's owner sends the
change back and cannot run the revision. A conversation can have several requests, one after another
(`SentRequests.assign`).
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.notices import (
    ChangeRequested,
    OutcomesUsed,
    StepsDropped,
    TaskEnded,
    TaskReviewed,
    TasksRemoved,
)
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.views.review import Proposed
from lending.protocol.coding.borrower.conversations.requested import MAX_TURNS, is_untold, turns_of
from lending.protocol.commands.review_commands import ListSentRequests
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.task_events import escaped
from lending.protocol.costs.spending import NO_USAGE
from lending.protocol.messages.request_messages import (
    MAX_CANCELLED,
    OPEN_STATES,
    RequestCancel,
    RequestReport,
    state_after,
    with_earlier_branch,
)
from lending.protocol.messages.task_messages import MAX_FOLLOWS, ReviewState
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType
from zenmesh import results
from zenmesh.codes import Code

MAX_REQUESTS = 500  # records; the oldest of those that have left the inbox are dropped first
CANCEL_AGAIN = seconds(2)  # the initial delay before a cancellation is resent; it doubles each time
LONGEST_PAUSE = seconds(600)


class SentRequest(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a SENT_REQUEST record."""

    id: str  # the ID of its first task
    key: str  # the same for all requests from one conversation to one project
    used: bool = False  # its outcome has left the inbox
    owner: str = ""  # the owner's node, once a task was sent to it
    cancel: RequestCancel | None = None
    confirmed: bool = False  # the owner's node has processed `cancel`

    @property
    def is_cancelling(self) -> bool:
        return self.cancel is not None and not self.confirmed


class SentRequests(TaskService):
    """Stores the change requests that this node has sent, sends their cancellations, and handles `request/sent`."""

    name = "sent-requests"

    def __init__(self, borrower: BorrowerState) -> None:
        super().__init__(borrower)
        self._requests: dict[str, SentRequest] = {}  # the oldest first

    def commands(self) -> Mapping[type, OnCommand]:
        return {ListSentRequests: refusable(self._list)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            ChangeRequested: self._on_requested,
            TaskEnded: self._on_ended,
            StepsDropped: self._on_dropped,
            TaskReviewed: self._on_reviewed,
            OutcomesUsed: lambda notice, now, out: self._use(notice.tasks, out),
            TasksRemoved: self._on_removed,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.SENT_REQUEST:
            self._put(cbor.decode_as(body, SentRequest))
        return kind is RecordKind.SENT_REQUEST

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.SENT_REQUEST, cbor.encode_struct(one)) for one in self._requests.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self._send_cancellations(self._context.me.peer, CANCEL_AGAIN, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._send_cancellations(link.peer, CANCEL_AGAIN, now, out)

    def followed_by(self, key: str) -> tuple[Proposed, ...]:
        """Return the change requests with this key that are accepted or awaiting review. Raises StoreError."""
        turns = (turn for one in self._requests.values() if one.key == key for turn in self.turns(one.id))
        usable = filter(_may_be_accepted, turns)
        proposed = dict.fromkeys(Proposed(turn.swarms[0], turn.change.request_id) for turn in usable)
        return tuple(proposed)[-MAX_FOLLOWS:]

    def assign(self, task: Task, earlier: Sequence[Task]) -> None:
        """Decide whether a new turn amends its conversation's newest change request, or starts another one.

        `earlier` contains the conversation's previous turns, oldest first. A request is final once its change was
        accepted, rejected or withdrawn. The next request builds on that change only if the owner has accepted it.
        """
        last = earlier[-1]
        task.first_turn, task.builds_on = last.first_turn, last.builds_on
        turns = [turn for turn in earlier if turn.change.request_id == last.change.request_id]
        reviewed = _reviewed(turns)
        if reviewed is None or reviewed.review is None:
            return
        state = reviewed.review.state
        # Interrupting a turn also withdraws the review, but the user expects the next message to continue that work.
        is_withdrawn = self.is_withdrawn(reviewed) and last.state is not TaskState.CANCELLED
        if is_withdrawn or state in (ReviewState.ACCEPTED, ReviewState.REJECTED):
            task.first_turn = task.id
            if any(map(_may_be_accepted, turns)):  # even if a later amendment was rejected
                task.change.build_on([reviewed])

    # cancellation

    def cancel(self, task: Task, now: Instant, out: Outbox) -> bool:
        """Cancel the change request that `task` belongs to. A request can remain open after its task has ended.

        Return False if the task is not part of a request. Raises Refused, for example if the request has ended.
        """
        if not task.change.is_request:
            return False
        all_turns = self.turns(task.change.request_id) or [task]
        if not (turns := [turn for turn in all_turns if turn.is_open]):
            row = self.row(self.record_of(task), all_turns)
            raise Refused(FailureKind.REJECTED, f"request {row['id'][:8]} {_why_closed(row)}")
        for turn in turns:
            self.withdraw(turn, now, out)
            self._tasks.terminate(turn, TaskState.CANCELLED, "", now, out)
        return True

    def withdraw(self, turn: Task, now: Instant, out: Outbox) -> None:
        """Tell the owner's node to stop working on a turn, and to withdraw the turn's change."""
        if not turn.lender or self.is_withdrawn(turn):
            return
        request = replace(self.record_of(turn), owner=turn.lender)
        tasks = (*(request.cancel.tasks if request.cancel else ()), turn.id)[-MAX_CANCELLED:]
        self._tell_owner(request, now, out, tasks=tasks, failed=turn.state is TaskState.FAILED)

    def _on_dropped(self, notice: StepsDropped, now: Instant, out: Outbox) -> None:
        with suppress(StoreError):
            for turn in filter(None, map(self._store.get, notice.tasks)):
                self._tell_owner(replace(self.record_of(turn), owner=turn.lender), now, out, revoked=True)

    def _tell_owner(self, request: SentRequest, now: Instant, out: Outbox, **fields: Any) -> None:
        """Update the request's REQUEST_CANCEL message with `fields`, and resend it until the owner's node confirms
        it.
        """
        cancel = replace(request.cancel or RequestCancel(request.id, ()), **fields)
        self._store.commit(now, out)
        self._save(replace(request, cancel=cancel, confirmed=False), out)
        self._send_cancellations(PeerId(request.owner), CANCEL_AGAIN, now, out)

    def is_withdrawn(self, turn: Task) -> bool:
        request = self._requests.get(turn.change.request_id)
        return request is not None and request.cancel is not None and turn.id in request.cancel.tasks

    def confirm(self, peer: PeerId, report: RequestReport, out: Outbox) -> None:
        """Stop resending a cancellation once a report shows that `peer` has processed the cancellation."""
        request = self._requests.get(report.request)
        if request is None or request.cancel is None or request.confirmed or request.owner != peer:
            return
        if (request.cancel.tasks, request.cancel.revoked) == (report.cancelled, report.revoked):
            self._save(replace(request, confirmed=True), out)

    def _send_cancellations(self, owner: PeerId, pause: Instant, now: Instant, out: Outbox) -> None:
        owed = [
            one.cancel for one in self._requests.values() if one.cancel and one.is_cancelling and one.owner == owner
        ]
        sent = [self._direct.send(owner, MessageType.REQUEST_CANCEL, cancel, now, out) for cancel in owed]
        if any(sent):
            again = partial(self._send_cancellations, owner, min(2 * pause, LONGEST_PAUSE))
            self._context.timers.set(("cancel requests", owner), now + pause, again)

    # the inbox

    def is_unread(self, id_: str) -> bool:
        """Return True if the change request is open, or its outcome has not left the inbox."""
        return id_ in self._requests and not self._requests[id_].used

    def _on_requested(self, notice: ChangeRequested, now: Instant, out: Outbox) -> None:
        """Record a change request and add it to the user's inbox.

        If the new request repeats an earlier request that failed or expired, remove the earlier request from the
        inbox.
        """
        task = notice.task
        self._renew(task, out)
        key = self.record_of(task).key
        with suppress(StoreError):
            if task.first_turn == task.id:
                self._use_answered(task, out)
            for other in [one for one in self._requests.values() if key and one.key == key and not one.used]:
                turns = self.turns(other.id) if other.id != task.change.request_id else []
                is_same = turns and turns[0].turn.whole_prompt == task.turn.whole_prompt
                if is_same and self._state(turns)[0] in ("failed", "expired"):
                    self._save(replace(other, used=True), out)

    def _use_answered(self, task: Task, out: Outbox) -> None:
        """Remove from the inbox the decisions that had arrived when the user sent the later request `task`."""
        turns = turns_of(self._store, task.conversation)
        self._use([one.id for one in turns if one.review and one.review.updated_ms <= task.submitted_ms], out)

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        task = notice.task
        if task.state is TaskState.DONE:
            self._use(task.after, out)
            self._use(map(task_of, task.told[-MAX_TURNS:]), out, task.told)
        elif task.change.is_request and task.code != Code.QUEEN_REPLACED:
            self.withdraw(task, now, out)

    def _on_reviewed(self, notice: TaskReviewed, now: Instant, out: Outbox) -> None:
        with suppress(StoreError):
            if notice.is_new and (task := self._store.get(notice.task)) is not None:
                self._renew(task, out)
                self._reassign_queued(task.conversation, now, out)

    def _reassign_queued(self, conversation: str, now: Instant, out: Outbox) -> None:
        """Assign a turn again if it was queued before this node learned of the owner's decision, and is unsent."""
        turns = turns_of(self._store, conversation)
        if len(turns) > 1 and not ((task := turns[-1]).ended or task.attempts or task.first_turn == task.id):
            self.assign(task, turns[:-1])
            if task.first_turn == task.id:
                self._store.save(task, now)
                self._store.commit(now, out)
                self._renew(task, out)

    def _renew(self, turn: Task, out: Outbox) -> None:
        """Create or update the record of the change request that `turn` belongs to.

        The request is marked as unread again, because the turn will produce a new outcome.
        """
        request = self.record_of(turn)
        if (request := replace(request, used=False, owner=turn.lender or request.owner)) != self._requests.get(
            request.id
        ):
            self._save(request, out)

    def _use(self, tasks: Iterable[str], out: Outbox, told: Container[str] | None = None) -> None:
        """Remove the change requests of these tasks from the user's inbox, unless the requests are still open.

        If outcomes were delivered to an agent, pass their IDs as `told`. A
        request with an outcome that is not in `told` stays in the inbox.
        """

        def is_needed(turn: Task) -> bool:
            return turn.is_open or (told is not None and is_untold(turn, told))

        if all(one.used for one in self._requests.values()):
            return
        with suppress(StoreError):
            for task in filter(None, map(self._store.get, tasks)):
                request = self._requests.get(task.change.request_id)
                if request and not request.used and not any(map(is_needed, self.turns(request.id))):
                    self._save(replace(request, used=True), out)

    def _on_removed(self, notice: TasksRemoved, now: Instant, out: Outbox) -> None:
        for request in [one for one in self._requests.values() if one.id in notice.tasks]:
            if request.owner and not request.used:  # its change may still be awaiting review
                self._tell_owner(replace(request, used=True), now, out, revoked=True)
            elif not request.is_cancelling:
                del self._requests[request.id]

    def _list(self, request_id: int, asked: ListSentRequests, now: Instant, out: Outbox) -> None:
        if asked.request is None:
            rows = list(self._rows(asked.all, out))
        elif (task := self._answers.find(asked.request)).change.is_request:
            rows = [self.row(self.record_of(task), self.turns(task.change.request_id) or [task])]
        else:
            raise Refused(FailureKind.USAGE, f"task {asked.request} is not a change request: see `zenmesh task show`")
        self._answers.reply(request_id, results.ChangeRequests(requests=rows), now, out)

    def _rows(self, with_used: bool, out: Outbox) -> Iterator[results.ChangeRequest]:
        for request in [one for one in self._requests.values() if with_used or not one.used]:
            row = self.row(request, turns) if (turns := self.turns(request.id)) else None
            is_current = row is not None and (row["state"] in OPEN_STATES or row["in_inbox"])
            if not (is_current or request.used):  # so that later listings do not read its tasks
                self._save(replace(request, used=True), out)
            if row is not None and (is_current or with_used):
                yield row

    def row(self, request: SentRequest, turns: list[Task]) -> results.ChangeRequest:
        """Format a request as an API result row. `turns` are its tasks, oldest first."""
        first, reviewed, me = turns[0], _reviewed(turns), self._context.me
        review, usage = reviewed and reviewed.review, sum((turn.usage for turn in turns), NO_USAGE)
        state, waits_for, reason = self._state(turns)
        owner = next((turn.at for turn in turns if turn.at), first.requested.partition("/")[0])
        if reviewed and self.is_withdrawn(reviewed) and state in ("waiting", "sent_back"):
            waits_for, reason = "owner", f"you cancelled the request, but {owner}'s node has not withdrawn it yet"
        reviews = (turn.review for turn in reversed(turns) if turn.review)
        branch = next((one.branch for one in reviews if one.state is ReviewState.ACCEPTED), "")
        # A plan shows the outcomes of its own steps, and a user needs no reminder of their own decision.
        is_news = bool(
            first.requested or (review and review.lender != me.peer and not (first.in_plan or first.parent))
        )
        payer = self._store.get(first.charged_to) if first.requested else None
        return {
            "id": request.id,
            "project": first.requested or f"{owner}/{self._tasks.project_of(first)}",
            "requester": me.name,
            "owner": owner,
            "text": escaped(first.turn.whole_prompt),
            "state": state,
            "waits_for": waits_for,
            "reason": escaped(with_earlier_branch(reason, state, branch)) or None,
            "review": review.id.hex() if review else None,
            "comment": (review and review.comment) or None,
            "branch": branch or None,
            "usage": usage.tokens_shown() if usage.total else None,
            "cost": usage.cost_shown() if usage.total else None,
            "updated_ms": max(turns[-1].ended_ms, turns[-1].submitted_ms, review.updated_ms if review else 0),
            "conversation": (payer and payer.turn.conversation_id) or None,
            "in_inbox": is_news and not request.used and state not in (*OPEN_STATES, "cancelled"),
        }

    def _state(self, turns: list[Task]) -> tuple[results.RequestState, results.RequestParty | None, str]:
        """Return a request's state, the party that must act next, and an explanation."""
        last, reviewed = turns[-1], _reviewed(turns)
        if not last.ended:
            is_running = last.state is TaskState.RUNNING
            return "running" if is_running else "queued", "agent", str(self._answers.reason(last) or "")
        review = reviewed.review if reviewed else None
        if review is None or (review.state is ReviewState.SENT_BACK and reviewed is not last):
            if last.state is TaskState.DONE:
                return "unchanged", None, ""
            return "failed" if last.state is TaskState.FAILED else "cancelled", None, last.error
        if review.state is ReviewState.SENT_BACK:  # without a revision, and no next turn could start
            return "failed", None, review.note
        if review.revising:
            return "sent_back", "agent", ""
        return state_after(review.shown_state), "owner" if review.state is ReviewState.WAITING else None, review.note

    # records

    def turns(self, id_: str) -> list[Task]:
        """Return a change request's tasks, oldest first. Raises StoreError."""
        return [turn for turn in turns_of(self._store, id_) if turn.change.request_id == id_]

    def record_of(self, turn: Task) -> SentRequest:
        """Return the record of the change request that `turn` belongs to.

        If there is none, return a new, unsaved record.
        """
        if (known := self._requests.get(turn.change.request_id)) is not None:
            return known
        first = turn
        with suppress(StoreError):
            first = self._store.get(turn.conversation) or turn
        return SentRequest(id=turn.change.request_id, key=first.key if first.requested else "")

    def _save(self, request: SentRequest, out: Outbox) -> None:
        self._put(request)
        out.persist(RecordKind.SENT_REQUEST, cbor.encode_struct(request))

    def _put(self, request: SentRequest) -> None:
        self._requests[request.id] = request
        if len(self._requests) > MAX_REQUESTS:
            del self._requests[min(self._requests.values(), key=lambda one: (one.is_cancelling, not one.used)).id]


def _why_closed(row: results.ChangeRequest) -> str:
    """Explain why a request can no longer be cancelled."""
    return {
        "cancelled": "was already cancelled",
        "accepted": f"cannot be cancelled: {row['owner']} has already accepted it as branch {row['branch']}",
        "rejected": f"cannot be cancelled: {row['owner']} has already rejected it",
        "unchanged": "has already ended without a change",
    }.get(row["state"], f"has already ended: {row['state']}")


def _may_be_accepted(turn: Task) -> bool:
    """Return True if the turn's change is accepted, or if an acceptance may not have reached this node yet."""
    return turn.review is not None and turn.review.state in (ReviewState.ACCEPTED, ReviewState.WAITING)


def _reviewed(turns: list[Task]) -> Task | None:
    """Return the most recent of `turns` that has a review, or None."""
    return next((turn for turn in reversed(turns) if turn.review is not None), None)
