"""A task's change to a lender's project, and the owner's review of it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.task_events import escaped
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.messages.task_messages import MAX_BUILDS_ON, Proposal, ReviewDecision, ReviewState
from mesh.protocol.messages import Bytes16, Natural


class Review(Struct, frozen=True, array_like=True, kw_only=True):
    """The borrower's record of the review of a task's change (`lending.protocol.messages.task_messages.Proposal`)."""

    id: Bytes16
    lender: str  # the peer that holds the review
    expires_ms: Natural
    files: Natural
    added: Natural
    removed: Natural
    cut: bool
    check: str
    state: ReviewState = ReviewState.WAITING
    comment: str = ""
    branch: str = ""
    commit: str = ""
    note: str = ""  # why there is no revision after the change was sent back
    warnings: tuple[str, ...] = ()  # from the lender's node
    # `state` stays WAITING during a revision and is EXPIRED after a withdrawal: see `shown_state`.
    revising: bool = False
    withdrawn: bool = False
    comments: tuple[str, ...] = ()  # those with which the owner sent the task's change back
    revisions_usage: Usage = NO_USAGE  # the part of the task's usage that revisions have spent
    version: Natural = 0  # of the last REQUEST_REPORT
    updated_ms: Natural = 0

    @property
    def shown_state(self) -> ReviewState:
        if self.withdrawn:
            return ReviewState.WITHDRAWN
        return ReviewState.SENT_BACK if self.revising else self.state


class Proposed(Struct, frozen=True, array_like=True):
    """A change request to a project of `swarm`."""

    swarm: Bytes16
    conversation: str  # the request ID


class Record(Protocol):
    """The task fields that `Change` uses."""

    id: str
    state: TaskState
    conversation: str
    first_turn: str
    next_turn: str
    swarms: tuple[bytes, ...]
    works_on: bool
    read_only: bool
    review: Review | None
    diff: str
    builds_on: tuple[Proposed, ...]

    @property
    def change(self) -> Change: ...

    def admits(self, swarm: bytes | None) -> bool: ...


RecordT = TypeVar("RecordT", bound=Record)


class Change:
    """The view of a task's proposed change to a lender's project."""

    def __init__(self, task: Record) -> None:
        self._task = task

    @property
    def is_request(self) -> bool:
        """True if the task is a turn of a change request."""
        return self._task.works_on and not self._task.read_only

    @property
    def is_later_request(self) -> bool:
        """True if the task is a turn of a change request other than its conversation's first."""
        return self.is_request and bool(self._task.first_turn)

    @property
    def request_id(self) -> str:
        """The ID of the task's change request. For any other task, its conversation ID or else its own ID.

        A lender stores the task's work under this ID, so it sees each change request as a separate conversation.
        """
        task = self._task
        return task.first_turn if self.is_later_request else task.conversation or task.id

    @property
    def waits(self) -> bool:
        """True while the change is waiting for the project owner's review, or is being revised after a review."""
        review = self._task.review
        return review is not None and review.state is ReviewState.WAITING

    @property
    def is_cut(self) -> bool:
        """True if this node's copy of the diff is truncated."""
        review = self._task.review
        return review is not None and review.cut

    @property
    def bases(self) -> tuple[str, ...]:
        """The IDs of the earlier change requests that this task builds on.

        The task's agent starts with the accepted changes of these requests already applied.
        """
        task = self._task
        if not task.works_on:
            return ()
        return tuple(one.conversation for one in task.builds_on if task.admits(one.swarm))

    def begin_at(self, owner: bytes) -> None:
        """Record that the agent works on the project of the swarm `owner`, and pin the conversation to that swarm."""
        self._task.works_on = True
        self._task.swarms = (owner,)

    def build_on(self, turns: Sequence[Record]) -> None:
        """Record which earlier change requests this task builds on, given the `turns` that precede it.

        For each turn that proposed a change to a lender's project, the task builds on that turn's request. The
        task also inherits the requests that each of `turns` builds on.
        """
        proposed = [one for turn in turns for one in turn.builds_on]
        proposed += [Proposed(turn.swarms[0], turn.change.request_id) for turn in turns if turn.review is not None]
        self._task.builds_on = tuple(dict.fromkeys(proposed))[-MAX_BUILDS_ON:]

    def propose(self, lender: str, proposal: Proposal) -> None:
        """Record that the lender has opened a review."""
        self._task.diff = proposal.diff
        self._task.review = Review(
            id=proposal.review,
            lender=lender,
            expires_ms=proposal.expires_ms,
            files=proposal.files,
            added=proposal.added,
            removed=proposal.removed,
            cut=proposal.cut,
            check=proposal.check,
            warnings=proposal.warnings,
        )

    def decide(self, decision: ReviewDecision, note: str, wall_ms: int = 0) -> Review:
        """Store the owner's decision, and return the review."""
        review = self._task.review
        assert review is not None, "cannot record a decision for a task that has no review"
        if decision.warning:
            review = replace(review, warnings=(*review.warnings, decision.warning))
        withdrawn = decision.state == ReviewState.WITHDRAWN
        self._task.review = replace(
            review,
            state=ReviewState.EXPIRED if withdrawn else ReviewState(decision.state),
            withdrawn=withdrawn,
            revising=False,
            updated_ms=wall_ms,
            comment=escaped(decision.comment),
            branch=escaped(decision.branch),
            commit=escaped(decision.commit),
            note=note,
        )
        return self._task.review


def judged_turn(turns: Sequence[RecordT]) -> RecordT:
    """Return the turn that determines the overall outcome of a sequence of turns.

    This is normally the last of `turns`. If that turn was successful and no follow-up has been submitted, it is the
    most recent turn that has a review, if there is one.
    """
    last = turns[-1]
    if last.state is not TaskState.DONE or last.next_turn:
        return last
    return next((turn for turn in reversed(turns) if turn.review is not None), last)
