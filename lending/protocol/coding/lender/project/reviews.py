"""Reviews: changes to this node's projects wait for the owner's decision.

    a turn ends with a change ──► waiting ──review/accept──► accepting ──MakeBranch──► accepted
                                     └──► rejected, sent back, expired, withdrawn, or replaced by a later turn

The change in a review is immutable, so the owner accepts exactly what was shown. Only local commands can decide a
review. `accepting` is saved before git runs, and git runs again after a restart, so a crash neither loses nor
duplicates the branch. REVIEW_DECISION is resent until the borrower has persisted it.

If the task allows it, this node revises a change that was sent back (`revisions.py`). The borrower then learns of the
new review from REQUEST_REPORT, and receives a REVIEW_DECISION only for the task's last review.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from lending.protocol.coding.lender.project.drafts import Draft, Drafts, Needed
from lending.protocol.coding.lender.project.requests import (
    Key,
    ReceivedRequest,
    ReceivedRequests,
    Terms,
    limits_for_revision,
)
from lending.protocol.coding.lender.project.review import FAILED, REVIEWS, Review, answer_of, digest_of, first_of
from lending.protocol.coding.lender.project.upgrade import complete_builds_on
from lending.protocol.commands.review_commands import (
    AcceptReview,
    ListReviews,
    RejectReview,
    SendReviewBack,
    ShowReview,
)
from lending.protocol.common.task_events import escaped
from lending.protocol.costs.spending import NO_USAGE, Limits
from lending.protocol.costs.usage import DAY_MS
from lending.protocol.effects.agent_io import MAX_DIFF, MAX_TESTS, REVIEW_DAYS, Accepted, Change, Pool, RunEnded
from lending.protocol.effects.review_io import (
    Based,
    BasesCompared,
    BranchMade,
    CompareBases,
    MakeBranch,
    NotifyReview,
)
from lending.protocol.lender.entitlement import Entitlement
from lending.protocol.lender.roster import Covers, LentLease, Roster
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import (
    MAX_REVISIONS,
    TEXT_ONLY,
    ReviewAck,
    ReviewState,
    TaskOrder,
    TaskResult,
)
from lending.protocol.transfers.files import Files
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.notices import QueenReplaced
from mesh.protocol.core.sendable import clipped
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service, reply_immediately
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId
from wire.time import MILLISECOND, SECOND, Instant, seconds
from wire.types import MessageType
from zenmesh import results
from zenmesh.codes import plain

MAX_WAITING = 20  # open reviews per borrower; further tasks of that borrower wait
MAX_DECIDED = 100  # decided reviews that are kept per borrower
MAX_DELETED_IDS = 1000
MAX_KEPT = 64 * 1024  # bytes; a review stores answers up to this size in full, to resend them
MAX_EARLIER_ANSWER = 4000  # characters
MAX_NOTES = 100  # per change
TELL_AGAIN = seconds(2)  # the initial delay before a decision is resent; it doubles each time
LOOK_AT_CLOCK = seconds(600)


class Reviews(Service):
    """Stores reviews and handles the `review/…` operations."""

    name = "reviews"

    def __init__(self, context: Context, direct: Direct, roster: Roster, drafts: Drafts, files: Files) -> None:
        self._context = context
        self._direct = direct
        self._roster = roster
        self._drafts = drafts
        self.requests = ReceivedRequests(context)
        self._entitlement = Entitlement(context, roster)
        self._reviews: dict[bytes, Review] = {}  # the oldest first
        self._deleted: deque[str] = deque(maxlen=MAX_DELETED_IDS)  # the request IDs of recently deleted reviews
        self._accepting: dict[bytes, list[int]] = {}  # the requests that wait for a branch
        self._comparing: dict[int, Callable[[Mapping[Based, str]], Outcome]] = {}  # the answers, by request
        files.keep_found(self.name, self._needed)

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.REVIEW_ACK: Heard(ReviewAck, self._on_ack)}
        return self._direct.table(guarded(self._context, heard, {Sender.REVIEW_BORROWER: self._has_asked}))

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            ListReviews: self._list,
            ShowReview: self._show,
            AcceptReview: self._accept,
            RejectReview: reply_immediately(partial(self._refuse, ReviewState.REJECTED)),
            SendReviewBack: reply_immediately(partial(self._refuse, ReviewState.SENT_BACK)),
        }

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {BranchMade: self._on_branch, BasesCompared: self._on_compared, QueenReplaced: self._on_replaced}

    def _on_replaced(self, notice: QueenReplaced, now: Instant, out: Outbox) -> None:
        self._reviews = {id_: self._of_heir(review) for id_, review in self._reviews.items()}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.REVIEW:
            self._put(cbor.decode_as(body, Review, len(body)))
        return kind is RecordKind.REVIEW

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.REVIEW, cbor.encode_struct(review)) for review in self._reviews.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        for review in list(self._reviews.values()):
            if review.state is ReviewState.ACCEPTING:
                self._make_branch(review, out)
            self.withdraw_cancelled(review.draft.key, now, out)
        self._drop_requests()
        self._expire(now, out)
        self._tell(self._context.me.peer, TELL_AGAIN, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._tell(link.peer, TELL_AGAIN, now, out)

    def status(self, now: Instant) -> Mapping[str, object]:
        return {"reviews": sum(review.is_open for review in self._reviews.values())}

    # for runs

    def refusal_or_stored_result(self, borrower: PeerId, order: TaskOrder, pool: Pool) -> TaskResult | None:
        """Return a result to send instead of running the order, or None if the order should run.

        The result is either a refusal, or the stored result of an earlier run of the same task.
        """
        me, later = self._context.me.name, partial(TaskResult, order.run, None, lost=True, trouble=True)
        if order.works_on != bool(pool.works_on):
            return later(
                f"the lender's {pool.type} agents {'now' if pool.works_on else 'no longer'} work on the"
                " lender's project"
            )
        if not pool.works_on:
            return None
        if order.brings_files or not order.conversation:
            return TaskResult(order.run, None, f"the {pool.type} agent of {me} {TEXT_ONLY}")
        reviews = self._of(borrower)
        for review in reviews:
            if review.draft.task == order.task and review.result is not None:
                return replace(review.result, run=order.run, proposal=review.proposal(review.result))
        # The order's limits were computed without the cost of a revision that the borrower has not acknowledged.
        request, newest = self.requests.get(borrower, order.conversation), self.newest((borrower, order.conversation))
        if request is not None and newest is not None and (newest.revising or request.is_requester_behind):
            return later(f"{me} has sent the change back, and this turn must wait for the revision", retry_after_s=2)
        taken = {one.draft.conversation for one in reviews if one.is_pending} | self._drafts.working(borrower)
        if len(taken - {order.conversation}) >= MAX_WAITING and not order.read_only:
            return later(f"{MAX_WAITING} changes that you requested are already awaiting review by {me}")
        return None

    def needed_by(self, borrower: PeerId, order: TaskOrder, pool: Pool) -> Needed:
        """Return the accepted changes that an order starts from.

        Only changes that the same borrower proposed to this pool's project are included.
        """
        reviews, found, lacking = self._of(borrower), list[Review](), list[str]()
        required = dict.fromkeys(complete_builds_on(order, reviews))
        for conversation in required | dict.fromkeys((*order.follows, order.conversation)):
            own = [one for one in reviews if one.draft.conversation == conversation]
            here = [one for one in own if self._has_project(one.draft, pool)]
            if accepted := [one for one in here if one.state is ReviewState.ACCEPTED]:
                found.append(accepted[-1])  # it includes the turns before it
            elif conversation in required and (here or not own):
                why = "has not been accepted" if here else "is no longer stored"
                lacking.append(f"the change from task {escaped(conversation[:8])}, which {why}")
        found.sort(key=lambda review: review.decided_ms)
        changes: dict[str, Accepted] = {}  # by review
        for one in found:
            for change in (*one.draft.start.builds_on, one.accepted):
                earlier = changes.get(change.review)
                optional = one.draft.conversation not in required and (earlier is None or earlier.optional)
                changes[change.review] = replace(change, optional=optional)
        warning = f"the agent started without {', and '.join(lacking[:3])}"
        if len(lacking) > 3:
            warning += ", and others"
        last = self.newest((borrower, order.conversation))
        done = last.draft if last is not None and last.state is ReviewState.ACCEPTED else None
        previous = last or self.newest((borrower, order.continues))
        return Needed(tuple(changes.values()), warning if lacking else "", done, _outcome_for_agent(previous))

    def _has_project(self, draft: Draft, pool: Pool) -> bool:
        """Return True if a draft belongs to this pool, or to a pool with the same repository and base branch."""
        other = self._roster.pools.get(draft.type)
        return draft.repo == pool.works_on and (other.base if other else draft.start.branch) == pool.base

    def ordered(self, lent: LentLease, order: TaskOrder, now: Instant, out: Outbox) -> None:
        """Record a run that a borrower has ordered on this node's project, unless the run only answers a question."""
        if order.read_only:
            return
        choices = order.choices and replace(order.choices, options=b"")  # some options grant calls to the borrower
        limits = Limits(order.max_tokens, order.max_micro_usd)
        terms = Terms(min(order.revisions, MAX_REVISIONS), limits, order.duration_s, lent.budget_milli, choices)
        self._drop_requests()
        self.requests.ordered(lent.borrower, order, terms, lent.agent.pool.type, now, out)

    def _drop_requests(self) -> None:
        """Forget the requests that no longer have a review or a draft."""
        reviewed = {review.draft.key for review in self._reviews.values()}
        self.requests.delete(lambda peer, _, id_: (peer, id_) not in reviewed and not self._drafts.get(peer, id_))

    def turn_ended(self, draft: Draft, ended: RunEnded, result: TaskResult, now: Instant, out: Outbox) -> TaskResult:
        """Open a review if a successful turn changed this node's project. Return the result for the borrower."""
        if draft.read_only:
            ended = replace(ended, files=None)
        draft, result = self._drafts.ended(draft, ended, result, now, out)
        unchecked = ended.change is not None and ended.change.check and ended.check is None  # after a rejected plan
        request = self.requests.get(*draft.key)
        is_cancelled = request is not None and draft.task in request.cancelled
        is_usable = draft.base and ended.files and result.is_good and not (unchecked or is_cancelled)
        new = (
            self._new(draft, ended.change, ended.files, result, now)
            if is_usable and ended.change and ended.files
            else None
        )
        if request is not None and request.is_revision(result.run):
            self._revision_ended(request, new, result, now, out)
            return result
        self.requests.turn_ended(draft.key, result, now, out)
        if not is_usable:
            return result
        earlier = [one for one in self._reviews.values() if one.draft.key == draft.key]
        if new and any(one.digest == new.digest and one.state is ReviewState.ACCEPTED for one in earlier):
            new = None
        for old in earlier:
            if old.state is ReviewState.WAITING:
                self._step(old, ReviewState.REPLACED, now, out, next_task=draft.task, replaced_by=new and new.id)
        if new is None:
            return result
        self._open(replace(new, terms=request.terms if request else Terms()), now, out)
        return replace(result, proposal=new.proposal(result))

    def _revision_ended(
        self, request: ReceivedRequest, new: Review | None, result: TaskResult, now: Instant, out: Outbox
    ) -> None:
        """Handle the end of a revision by opening `new`, the review of the revised change.

        If the revision produced no change (`new` is None), reopen the previous review instead. If the run was lost,
        only record the error, because the revision will be retried.
        """
        old = self.newest(request.key)
        if old is None or not old.revising:
            return
        if result.lost:  # `Revisions` starts another attempt
            self.requests.change(
                request, now, out, revised=replace(request.revised, error=clipped(result.error, 300))
            )
        elif new is None:
            self.reopen(
                old, result.error or f"the agent left no change to review: {answer_of(result.value)}", now, out
            )
        else:
            self.requests.change(request, now, out, revised_at=request.version + 1)
            answers = (*old.earlier_answers, old.answer[:MAX_EARLIER_ANSWER])
            self._open(replace(new, terms=old.terms, revises=old.id, earlier_answers=answers), now, out)

    # for revisions and reports

    def newest(self, key: Key) -> Review | None:
        """Return a request's newest review."""
        return next((one for one in reversed(self._reviews.values()) if one.draft.key == key), None)

    def accepted_branch(self, key: Key) -> str:
        """Return the branch of a request's most recently accepted change, or "" if none was accepted."""
        own = (one for one in reversed(self._reviews.values()) if one.draft.key == key)
        return next((one.branch for one in own if one.state is ReviewState.ACCEPTED), "")

    def being_revised(self) -> list[Review]:
        return [review for review in self._reviews.values() if review.revising]

    def reopen(self, review: Review, why: str, now: Instant, out: Outbox) -> Review:
        """Abandon a revision and reopen the review, so that the owner can decide on the unrevised change."""
        if (request := self.requests.get(*review.draft.key)) is not None:
            self.requests.change(request, now, out, revised_at=request.version + 1)
        pool, note = self._roster.pools.get(review.draft.type), clipped(f"{FAILED}: {' '.join(why.split())}", 512)
        expires_ms = self._context.wall_ms(now) + (REVIEW_DAYS if pool is None else pool.review_days) * DAY_MS
        fields = {"revising": False, "comment": "", "decided_ms": 0, "expires_ms": expires_ms}
        self._step(review, ReviewState.WAITING, now, out, note=escaped(note), **fields)
        self.withdraw_cancelled(review.draft.key, now, out)
        if (review := self._reviews[review.id]).is_open:
            self._notify_owner(review, now, out)
        return review

    def withdraw_cancelled(self, key: Key, now: Instant, out: Outbox) -> None:
        """Withdraw a change request's open review if the requester has cancelled the corresponding task.

        Does nothing if the change is already being accepted. If the change is being revised, the review is withdrawn
        only after the revision has stopped.
        """
        request, review = self.requests.get(*key), self.newest(key)
        if request and review and review.state is ReviewState.WAITING and review.draft.task in request.cancelled:
            self._step(review, ReviewState.WITHDRAWN, now, out, note="")

    def send_decisions(self, borrower: PeerId, now: Instant, out: Outbox) -> None:
        self._tell(borrower, TELL_AGAIN, now, out)

    def _open(self, new: Review, now: Instant, out: Outbox) -> None:
        """Store a new review, and notify the owner."""
        draft = new.draft
        REVIEWS.step(new.id.hex(), None, new.state, out, task=draft.task, borrower=new.swarm)
        self._drafts.reviewed(draft.key, True, "", now, out)
        self._save(new, out)
        self._notify_owner(new, now, out)

    def _notify_owner(self, review: Review, now: Instant, out: Outbox) -> None:
        self._expire(now, out)
        row = msgspec.json.encode(review.row(with_diff=False), enc_hook=plain)
        out.add(Instruct(order=NotifyReview(type=review.draft.type, review=row)))

    def _new(self, draft: Draft, change: Change, files: bytes, result: TaskResult, now: Instant) -> Review:
        wall_ms, pool = self._context.wall_ms(now), self._roster.pools.get(draft.type)
        diff = clipped(change.diff, MAX_DIFF)
        change = replace(change, diff=diff, cut=change.cut or diff != change.diff)
        tests = tuple(clipped(path, 512) for path in change.tests[:MAX_TESTS])
        added = tuple(path for path in change.added_tests if path in tests)
        notes = tuple(clipped(note, 2048) for note in first_of(change.notes, MAX_NOTES))
        answer = answer_of(result.value)
        if len(result.value or b"") + len(result.output or b"") > MAX_KEPT or result.output_files:
            result = replace(
                result, value=msgspec.json.encode(answer, enc_hook=plain), output=None, output_files=None
            )
        return Review(
            id=self._context.rng.bytes(16),
            swarm=self._context.name_of_peer(draft.borrower),
            draft=draft,
            change=replace(
                change, tests=tests, added_tests=added, notes=notes, unchecked=clipped(change.unchecked, 2048)
            ),
            digest=digest_of(change, files),
            answer=answer,
            check=result.check,
            since_ms=wall_ms,
            expires_ms=wall_ms + (REVIEW_DAYS if pool is None else pool.review_days) * DAY_MS,
            result=replace(result, usage=NO_USAGE, log="", others_wait=False),
        )

    def is_accepting(self, covers: Covers) -> bool:
        """Return True while git is creating a branch for a review that matches the predicate `covers`."""
        return any(review.state is ReviewState.ACCEPTING for review in self._covered(covers))

    def delete(self, covers: Covers) -> list[bytes]:
        """Delete the reviews whose conversations match the predicate `covers`.

        Return the root hashes of their changes. The deletion becomes durable with the next journal compaction.
        """
        found = [self._reviews.pop(review.id) for review in self._covered(covers)]
        self._deleted.extend(review.draft.conversation for review in found)
        self.requests.delete(covers)
        return [review.draft.changes for review in found if review.draft.changes]

    def close_all(self, covers: Covers, now: Instant, out: Outbox) -> list[bytes]:
        """Close the reviews of changes requested by a former member, and return the root hashes of those changes.

        Each review's content is deleted, and only its outcome is kept. However, if this node's own swarm has left the
        federation, open reviews stay open. The project's owner can still accept or reject those changes.
        """
        for review in [one for one in self._covered(covers) if one.revising]:
            self._step(review, ReviewState.WAITING, now, out, revising=False, comment="", decided_ms=0)
        self.requests.delete(covers)
        found = [one for one in self._covered(covers) if not (one.is_open and self._context.is_out())]
        for review in found:
            if review.is_open:
                note = f"the change was deleted because {review.swarm} is no longer a member"
                self._save(self._step(review, ReviewState.EXPIRED, now, out, note=note).outcome_only(), out)
            elif review.id in self._reviews:  # otherwise the newly expired reviews have evicted it
                self._save(review.outcome_only(), out)
        return [review.draft.changes for review in found if review.draft.changes]

    def _covered(self, covers: Covers) -> list[Review]:
        return [one for one in self._reviews.values() if covers(one.draft.borrower, "", one.draft.conversation)]

    # owner commands

    def _list(self, request_id: int, asked: ListReviews, now: Instant, out: Outbox) -> None:
        reviews = [review for review in self._reviews.values() if asked.all or review.is_open]

        def answer(moved: Mapping[Based, str]) -> Outcome:
            rows = [one.row(with_diff=False, moved=moved.get(self._based(one), "") * one.is_open) for one in reviews]
            return Success(result=results.Reviews(reviews=rows))

        self._compare(request_id, reviews, answer, out)

    def _show(self, request_id: int, asked: ShowReview, now: Instant, out: Outbox) -> None:
        if isinstance(review := self._find(asked.review), Failure):
            out.reply(request_id, review)
        else:
            based = self._based(review)
            self._compare(
                request_id, [review], lambda moved: Success(result=review.row(moved=moved.get(based, ""))), out
            )

    def _compare(
        self, request_id: int, reviews: list[Review], answer: Callable[[Mapping[Based, str]], Outcome], out: Outbox
    ) -> None:
        """Ask git whether the base branches of the open `reviews` have new commits, then reply to the request."""
        if changes := tuple(dict.fromkeys(self._based(review) for review in reviews if review.is_open)):
            self._comparing[request_id] = answer
            out.add(Instruct(order=CompareBases(request=request_id, changes=changes)))
        else:
            out.reply(request_id, answer({}))

    def _on_compared(self, compared: BasesCompared, now: Instant, out: Outbox) -> None:
        if (answer := self._comparing.pop(compared.request, None)) is not None:
            out.reply(compared.request, answer(compared.moved))

    def _based(self, review: Review) -> Based:
        draft, pool = review.draft, self._roster.pools.get(review.draft.type)
        assert draft.base is not None, "a review must have a base commit"
        branch = pool.start_ref(draft.start.branch or pool.base) if pool else draft.start.branch
        return Based(draft.repo, branch, draft.base)

    def _accept(self, request_id: int, asked: AcceptReview, now: Instant, out: Outbox) -> None:
        review = self._find_to_decide(asked.review, now, out)
        if isinstance(review, Failure):
            out.reply(request_id, review)
        elif (
            review.is_open
            and not review.id.hex().startswith(asked.review)
            and self._was_amended(review, asked.review)
        ):
            short = review.id.hex()[:8]
            why = (
                f"{review.swarm} has amended this request: specify the ID of the review that you read. The newest"
                f" review is {short}"
            )
            out.reply(request_id, Failure(kind=FailureKind.USAGE, message=why))
        elif review.is_open:
            self._accepting.setdefault(review.id, []).append(request_id)
            if review.state is ReviewState.WAITING:
                options = {"branch": asked.branch or "", "comment": asked.comment or "", "inert": asked.inert}
                self._make_branch(self._step(review, ReviewState.ACCEPTING, now, out, **options), out)
        elif review.state is ReviewState.ACCEPTED and asked.branch in (None, review.branch):
            out.reply(request_id, Success(result=review.row()))
        else:
            out.reply(request_id, _too_late(review))

    def _was_amended(self, review: Review, prefix: str) -> bool:
        """Return True if a request's change may have been replaced since the project's owner read it.

        `prefix` is a prefix of the request ID. A borrower can replace, withdraw or delete a change, and then submit a
        different change under the same request ID.
        """
        others = (one for one in self._of(review.draft.borrower) if one.draft.key == review.draft.key)
        is_amended = any(one.id != review.id and one.state is not ReviewState.SENT_BACK for one in others)
        return is_amended or any(id_.startswith(prefix) for id_ in self._deleted)

    def _make_branch(self, review: Review, out: Outbox) -> None:
        draft, based = review.draft, self._based(review)
        assert draft.changes is not None, "a review must have a change"
        order = MakeBranch(
            review=review.id.hex(),
            repo=draft.repo,
            base=based.root,
            files=draft.changes,
            branch=review.branch,
            subject=review.subject,
            asker=review.swarm,
            task=draft.task,
            start=replace(draft.start, branch=based.branch),
            with_commits=review.change.commits > 0,
            inert=review.inert,
        )
        out.add(Instruct(order=order))

    def _on_branch(self, made: BranchMade, now: Instant, out: Outbox) -> None:
        review = self._reviews.get(bytes.fromhex(made.review))
        if review is None or review.state is not ReviewState.ACCEPTING:
            return
        outcome: Outcome
        if made.error:
            self._step(review, ReviewState.WAITING, now, out, branch="", comment="", note=clipped(made.error, 512))
            self.withdraw_cancelled(review.draft.key, now, out)
            outcome = Failure(
                kind=FailureKind.FAILED,
                message=f"failed to accept the change, so it is still awaiting review: {made.error}",
            )
        else:
            fields = {name: getattr(made, name) for name in ("branch", "commit", "start", "moved")}
            done = self._step(review, ReviewState.ACCEPTED, now, out, note="", **fields)
            outcome = Success(result=done.row())
        for request_id in self._accepting.pop(review.id, ()):
            out.reply(request_id, outcome)

    def _refuse(self, state: ReviewState, asked: RejectReview | SendReviewBack, now: Instant, out: Outbox) -> Outcome:
        is_rejection, comment = state is ReviewState.REJECTED, asked.comment or ""
        review = self._find_to_decide(asked.review, now, out) if is_rejection else self._find(asked.review)
        if isinstance(review, Failure):
            return review
        if (review.state, review.comment) == (state, comment):
            return Success(result=review.row())
        if review.state is not ReviewState.WAITING:
            return _too_late(review)
        if is_rejection:
            return Success(result=self._step(review, state, now, out, comment=comment, note="").row())
        return self._send_back(review, comment, now, out)

    def _send_back(self, review: Review, comment: str, now: Instant, out: Outbox) -> Outcome:
        if not comment.strip():
            return Failure(
                kind=FailureKind.USAGE, message="the comment must not be empty: describe what should change"
            )
        request = self.requests.get(*review.draft.key)
        if not review.terms.revisions or (request and request.revoked):
            request = None  # the borrower's node decides whether a revision starts
        if why := self.why_no_agent(review) or (request and self._why_no_revision(request, review)):
            return Failure(kind=FailureKind.REJECTED, message=f"{why}: accept or reject the change instead")
        if request is not None and self._roster.has_turn(*request.key):
            why = (
                f"{review.swarm} has amended the request, and the agent is updating the change:"
                " wait for the new review"
            )
            return Failure(kind=FailureKind.REJECTED, message=why)
        if request is not None:
            self.requests.sent_back(request, review.draft.task, comment, now, out)
        fields = {"comment": comment, "note": "", "revising": request is not None}
        row = self._step(review, ReviewState.SENT_BACK, now, out, **fields).row()
        if request is None and not self._direct.reaches(review.draft.borrower):
            row["note"] = waiting_for_requester(review.swarm)
        return Success(result=row)

    def why_no_agent(self, review: Review) -> str:
        """Return why this node's agents cannot revise the change under review, or "" if they can."""
        draft, pool = review.draft, self._roster.pools.get(review.draft.type)
        if draft.borrower != self._context.me.peer and self._context.is_out():
            return f"this swarm is no longer in a federation with {review.swarm}"
        if draft.borrower != self._context.me.peer and not self._context.swarm_behind(draft.borrower):
            return f"the node of {review.swarm} that requested the change is no longer a member"
        if pool is None or pool.works_on != draft.repo:
            return f"this node no longer has an agent of type {draft.type} that works on {draft.repo}"
        if not self._entitlement.may_borrow(draft.borrower, pool):
            return f"{review.swarm} is no longer allowed to borrow {pool.type}, so no new turn can start"
        return ""

    def _why_no_revision(self, request: ReceivedRequest, review: Review) -> str:
        task = review.draft.task
        if limits_for_revision(request, task, review.terms).reached_by(NO_USAGE):
            return f"the request has spent the budget that {review.swarm} reserved for it"
        if request.revised.task == task and len(request.revised.comments) >= review.terms.revisions:
            return f"the change was sent back {MAX_REVISIONS} times in a row"
        return ""

    def _find(self, beginning: str) -> Review | Failure:
        """Find a review by ID prefix. If the prefix matches a request instead, return the request's newest review."""
        found = [review for id_, review in self._reviews.items() if id_.hex().startswith(beginning)]
        if not found:
            named = (one for one in self._reviews.values() if one.draft.conversation.startswith(beginning))
            found = list({review.draft.key: review for review in named}.values())
        if len(found) == 1:
            return found[0]
        several = f"review ID {beginning} is ambiguous: specify more characters"
        message = several if found else f"review {beginning} not found: see `zenmesh review`"
        return Failure(kind=FailureKind.USAGE, message=message)

    def _find_to_decide(self, beginning: str, now: Instant, out: Outbox) -> Review | Failure:
        """Like `_find`, but if the review's revision has not started yet, cancel the revision and reopen the
        review.
        """
        review = self._find(beginning)
        if isinstance(review, Review) and review.revising and not self._roster.has_turn(*review.draft.key):
            return self.reopen(review, "the owner did not wait for the revision", now, out)
        return review

    # the borrower

    def _tell(self, borrower: PeerId, pause: Instant, now: Instant, out: Outbox) -> None:
        owed = [review for review in self._of(borrower) if review.is_owed and not self._is_unreported(review)]
        sent = [self._direct.send(borrower, MessageType.REVIEW_DECISION, one.decision, now, out) for one in owed]
        if any(sent):
            again = partial(self._tell, borrower, min(2 * pause, LOOK_AT_CLOCK))
            self._context.timers.set(("decisions", borrower), now + pause, again)

    def _is_unreported(self, review: Review) -> bool:
        """Return True if the borrower needs a REQUEST_REPORT before it can process a decision on this review."""
        request = self.requests.get(*review.draft.key)
        return request is not None and request.is_requester_behind and request.revised.task == review.draft.task

    def _has_asked(self, peer: PeerId, ack: ReviewAck) -> bool:
        return ack.review in self._reviews and self._reviews[ack.review].draft.borrower == peer

    def _on_ack(self, peer: PeerId, ack: ReviewAck, now: Instant, out: Outbox) -> None:
        if (review := self._reviews[ack.review]).is_owed:
            change = replace(review.change, diff="")
            note = (escaped(ack.note) if review.result is not None else "") or review.note
            self._save(replace(review, result=None, change=change, note=note, inherited=False), out)

    # records

    def _step(self, review: Review, state: ReviewState, now: Instant, out: Outbox, **fields: Any) -> Review:
        REVIEWS.step(review.id.hex(), review.state, state, out, task=review.draft.task, borrower=review.swarm)
        review = replace(review, state=state, **fields)
        if review.is_open:
            self._save(review, out)
            return review
        review = replace(review, decided_ms=self._context.wall_ms(now))
        comment = review.comment if state is ReviewState.SENT_BACK else ""
        others = (one for one in self._reviews.values() if one.draft.key == review.draft.key and one.id != review.id)
        self._drafts.reviewed(review.draft.key, any(one.is_pending for one in (review, *others)), comment, now, out)
        is_former = self._context.is_out() and review.draft.borrower != self._context.me.peer
        self._save(review.outcome_only() if is_former else review, out)
        self._tell(review.draft.borrower, TELL_AGAIN, now, out)
        return review

    def _expire(self, now: Instant, out: Outbox) -> None:
        """Expire overdue reviews, unless this node's clock appears to be wrong."""
        wall_ms = self._context.wall_ms(now)
        for review in list(self._reviews.values()):
            if review.state is ReviewState.WAITING and review.expires_ms <= wall_ms and self._context.clock_agrees():
                self._step(review, ReviewState.EXPIRED, now, out)
        if ends := [review.expires_ms for review in self._reviews.values() if review.is_open]:
            wait = min(LOOK_AT_CLOCK, max(10 * SECOND, (min(ends) - wall_ms) * MILLISECOND))
            self._context.timers.set("reviews", now + wait, self._expire)

    def _of(self, borrower: PeerId) -> list[Review]:
        return [review for review in self._reviews.values() if review.draft.borrower == borrower]

    def _save(self, review: Review, out: Outbox) -> None:
        self._put(review)
        out.persist(RecordKind.REVIEW, cbor.encode_struct(review))

    def _of_heir(self, review: Review) -> Review:
        if (heir := self._context.successor_of(review.draft.borrower)) == review.draft.borrower:
            return review
        return replace(review, draft=replace(review.draft, borrower=heir), inherited=True)

    def _put(self, review: Review) -> None:
        review = self._reviews[review.id] = self._of_heir(review)
        # One record opens a revision's review and closes the old one, so a crash cannot repeat the revision.
        if review.revises is not None and (old := self._reviews.get(review.revises)) is not None:
            self._reviews[old.id] = old.revised()
        decided = [one for one in self._of(review.draft.borrower) if not one.is_pending]
        for old in sorted(decided, key=lambda one: (one.is_owed, one.decided_ms))[:-MAX_DECIDED]:
            del self._reviews[old.id]

    def _needed(self, now: Instant) -> list[bytes]:
        drafts = [review.draft for review in self._reviews.values() if review.is_pending]
        return [root for draft in drafts for root in (draft.base, draft.changes) if root is not None]


def _outcome_for_agent(review: Review | None) -> str:
    """Return the text that tells an agent what became of its previous change, before the next request's prompt."""
    if review is None or review.state not in (ReviewState.ACCEPTED, ReviewState.REJECTED, ReviewState.WITHDRAWN):
        return ""
    is_accepted = review.state is ReviewState.ACCEPTED
    kept = "with that change unless the owner has since removed it" if is_accepted else "without that change"
    comment = f" The owner's comment:\n\n{review.comment}" if review.comment else ""
    return (
        f"Your previous change was {review.state.value}. The working tree now has the current project, {kept}."
        f"{comment}\n\nThe next request:\n\n"
    )


def _too_late(review: Review) -> Failure:
    newer = review.replaced_by and f"see review {review.replaced_by.hex()[:8]}"
    why = {
        ReviewState.ACCEPTING: "is being accepted",
        ReviewState.ACCEPTED: f"was already accepted as the branch {review.branch}",
        ReviewState.REJECTED: "was already rejected",
        ReviewState.SENT_BACK: "was already sent back: its revision appears in `zenmesh review` as a new review",
        ReviewState.EXPIRED: "has expired",
        ReviewState.WITHDRAWN: f"was withdrawn, because {review.swarm} cancelled the request",
        ReviewState.REPLACED: f"was replaced by a later turn: {newer or 'that turn made no new change'}",
    }[review.state]
    return Failure(kind=FailureKind.REJECTED, message=f"review {review.id.hex()[:8]} {why}")


def waiting_for_requester(swarm: str) -> str:
    """Return the message that explains that a revision cannot start until the requester's node is online."""
    return (
        f"the revision will start when {swarm}'s node is online. Your node cannot start the revision by itself,"
        " because the request has no budget for revisions"
    )
