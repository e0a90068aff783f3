"""Reports the status of change requests to their requesters and to the project's owner, and handles cancellations."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import cast

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.coding.lender.project.requests import ReceivedRequest, Revised
from lending.protocol.coding.lender.project.review import Review
from lending.protocol.coding.lender.project.reviews import LOOK_AT_CLOCK, TELL_AGAIN, waiting_for_requester
from lending.protocol.coding.lender.revisions import Revisions
from lending.protocol.commands.review_commands import ListReceivedRequests
from lending.protocol.common.task_events import escaped
from lending.protocol.lender.notices import RequestChanged
from lending.protocol.lender.runs import Runs
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.request_messages import (
    OPEN_STATES,
    RequestAck,
    RequestCancel,
    RequestReport,
    state_after,
    with_earlier_branch,
)
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import ReviewState
from mesh.protocol.commands import Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard, ToBorrowers
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service, reply_immediately
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType
from zenmesh import results


class RequestReporting(Service):
    """Sends REQUEST_REPORT, and handles REQUEST_ACK, REQUEST_CANCEL and the `request/received` operation."""

    def __init__(
        self, context: Context, direct: Direct, parts: LenderState, runs: Runs, revisions: Revisions
    ) -> None:
        self._context = context
        self._direct = ToBorrowers(context, direct)
        self._lender = parts
        self._reviews = parts.reviews
        self._requests = parts.reviews.requests
        self._runs = runs
        self._revisions = revisions

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.REQUEST_ACK: Heard(RequestAck, self._on_ack),
            MessageType.REQUEST_CANCEL: Heard(RequestCancel, self._on_cancel),
        }
        parties = {Sender.REVIEW_BORROWER: lambda peer, body: self._requests.get(peer, body.request) is not None}
        return self._direct.table(
            guarded(self._context, heard, parties, {MessageType.REQUEST_CANCEL: self._turn_away})
        )

    def commands(self) -> Mapping[type, OnCommand]:
        return {ListReceivedRequests: reply_immediately(self._list)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {RequestChanged: lambda notice, now, out: self._report(notice.borrower, TELL_AGAIN, now, out)}

    def begin(self, now: Instant, out: Outbox) -> None:
        self._report(self._context.me.peer, TELL_AGAIN, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._report(link.peer, TELL_AGAIN, now, out)

    # the requester

    def _report(self, borrower: PeerId, pause: Instant, now: Instant, out: Outbox) -> None:
        """Send the reports that a requester has not acknowledged, and resend them with exponential backoff."""
        if not self._direct.reaches(borrower):
            return
        owed = [one for one in self._requests.all() if one.borrower == borrower and one.acknowledged < one.version]
        for request in owed:
            review = self._reviews.newest(request.key)
            shown = (
                None
                if review is None
                else review.report(request.revised if request.revised.task == review.draft.task else Revised())
            )
            report = RequestReport(
                request.id, request.version, request.runs, request.cancelled, shown, request.revoked
            )
            self._direct.send(borrower, MessageType.REQUEST_REPORT, report, now, out)
        if owed:
            again = partial(self._report, borrower, min(2 * pause, LOOK_AT_CLOCK))
            self._context.timers.set(("requests", borrower), now + pause, again)

    def _on_ack(self, peer: PeerId, ack: RequestAck, now: Instant, out: Outbox) -> None:
        request = self._requests.get(peer, ack.request)
        if request is not None and request.acknowledged < ack.version <= request.version:
            self._requests.write(replace(request, acknowledged=ack.version), out)
            if request.is_requester_behind:
                self._reviews.send_decisions(request.borrower, now, out)

    def _on_cancel(self, peer: PeerId, cancel: RequestCancel, now: Instant, out: Outbox) -> None:
        request = self._requests.get(peer, cancel.request)
        assert request is not None, "a cancellation must refer to a request made by its sender"
        outcome = request.outcome
        if cancel.tasks[-1:] == (request.task,):
            outcome = "failed" if cancel.failed else "cancelled"
        self._requests.change(request, now, out, cancelled=cancel.tasks, revoked=cancel.revoked, outcome=outcome)
        self._reviews.withdraw_cancelled(request.key, now, out)
        nodes = self._context.speaks_for(peer)
        self._runs.cancel(
            lambda node, task, id_: node in nodes and id_ == request.id and task in cancel.tasks, now, out
        )

    def _turn_away(self, peer: PeerId, cancel: RequestCancel, now: Instant, out: Outbox) -> None:
        """Confirm the cancellation of a request that this node never received, or no longer stores."""
        report = RequestReport(cancel.request, 0, cancelled=cancel.tasks, revoked=cancel.revoked)
        self._direct.send(peer, MessageType.REQUEST_REPORT, report, now, out)

    # the owner

    def _list(self, asked: ListReceivedRequests, now: Instant, out: Outbox) -> Outcome:
        # A request's record can outlive its draft. Without a draft or a review, nothing is left of the request.
        stored = (
            one for one in self._requests.all() if self._lender.drafts.get(*one.key) or self._reviews.newest(one.key)
        )
        rows = [row for row in map(self.row, stored) if asked.all or row["state"] in OPEN_STATES]
        return Success(result=results.ChangeRequests(requests=rows))

    def row(self, request: ReceivedRequest) -> results.ChangeRequest:
        """Format a request as an API result row."""
        review, pool = self._reviews.newest(request.key), self._lender.roster.pools.get(request.type)
        state, waits_for, reason = self._state(request, review)
        draft = review.draft if review else self._lender.drafts.get(*request.key)
        me, branch = self._context.me.name, self._reviews.accepted_branch(request.key)
        return {
            "id": request.id,
            "project": f"{me}/{(pool and pool.project) or request.type}",
            "requester": self._context.name_of_peer(request.borrower),
            "owner": me,
            "text": escaped(draft.requests[0].text) if draft and draft.requests else "",
            "state": state,
            "waits_for": waits_for,
            "reason": with_earlier_branch(reason, state, branch) or None,
            "review": review.id.hex() if review else None,
            "comment": (review and review.comment) or None,
            "branch": branch or None,
            "usage": request.usage.tokens_shown() if request.usage.total else None,
            "cost": request.usage.cost_shown() if request.usage.total else None,
            "updated_ms": max(request.updated_ms, review.decided_ms if review else 0),
        }

    def _state(
        self, request: ReceivedRequest, review: Review | None
    ) -> tuple[results.RequestState, results.RequestParty | None, str]:
        """Return a request's state, the party that must act next, and an explanation."""
        if review is not None and review.revising:
            return "sent_back", "agent", self._revisions.reasons.get(review.id, "")
        if self._lender.roster.has_turn(*request.key):
            return "running", "agent", ""
        # The requester's node starts the revision of a review that was sent back without `revising`.
        if review is None or (review.state is ReviewState.SENT_BACK and review.draft.task != request.task):
            if request.outcome == "queued":
                return (
                    "queued",
                    "requester",
                    "the last attempt was interrupted, and the requester's node must retry it",
                )
            return cast("results.RequestState", request.outcome), None, ""
        if review.state is not ReviewState.SENT_BACK:
            return state_after(review.state), "owner" if review.is_open else None, review.note
        if review.note:
            return "failed", None, review.note
        return "sent_back", "requester", waiting_for_requester(review.swarm)
