"""A review as the owner's node stores it, and the states that it may pass through."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.coding.lender.project.drafts import Draft
from lending.protocol.coding.lender.project.requests import Revised, Terms
from lending.protocol.common.transitions import Transitions
from lending.protocol.effects.agent_io import Accepted, Change, Check, check_shown
from lending.protocol.effects.review_io import NO_ANSWER
from lending.protocol.messages.fixed_texts import MERGE_UNCHECKED
from lending.protocol.messages.request_messages import ReportedReview
from lending.protocol.messages.task_messages import (
    DECIDED,
    MAX_VALUE,
    MAX_WARNINGS,
    Proposal,
    ReviewDecision,
    ReviewState,
    TaskResult,
)
from mesh.protocol.core.sendable import clipped
from mesh.protocol.messages import Bytes16, Bytes32, Natural
from mesh.protocol.trace import TraceKind
from wire.ids import sha256
from zenmesh import results
from zenmesh.codes import Code, Coded, coded, plain
from zenmesh.common.coded_rows import warning_fields

MAX_ANSWER = 16_000  # characters of the agent's answer that the owner reads
FAILED = "the revision failed, so this change is awaiting review again"

REVIEWS = Transitions[ReviewState](
    TraceKind.REVIEW,
    {
        None: (ReviewState.WAITING,),
        ReviewState.WAITING: (
            ReviewState.ACCEPTING,
            ReviewState.REJECTED,
            ReviewState.SENT_BACK,
            ReviewState.EXPIRED,
            ReviewState.REPLACED,
            ReviewState.WITHDRAWN,
        ),
        ReviewState.SENT_BACK: (ReviewState.WAITING,),  # the revision failed
        # WAITING: git failed to create the branch.
        ReviewState.ACCEPTING: (ReviewState.ACCEPTED, ReviewState.WAITING),
    },
)


class Review(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a REVIEW record.

    The fields before `state` describe the change under review. They are not modified until the review's content is
    deleted.
    """

    id: Bytes16
    swarm: str  # the borrower's name at that time
    draft: Draft  # at the end of the turn
    change: Change
    digest: Bytes32  # of the change
    answer: str
    check: Check | None
    since_ms: Natural
    expires_ms: Natural
    state: ReviewState = ReviewState.WAITING
    result: TaskResult | None = None  # kept for resending; None once the decision is acknowledged
    decided_ms: Natural = 0
    comment: str = ""
    branch: str = ""
    commit: str = ""
    next_task: str = ""  # the turn that replaced it
    replaced_by: Bytes16 | None = None  # the review of that turn
    note: str = ""  # from the borrower's node, or the error of a failed branch
    start: str = ""  # the commit that the accepted change is based on
    moved: str = ""  # the base's commit at the time of acceptance, if the base had moved
    # The borrower has a new queen, which may be missing a decision that its predecessor acknowledged.
    inherited: bool = False
    inert: bool = False  # as specified in `review/accept`
    terms: Terms = Terms()  # as of the end of the task's own run
    revising: bool = False  # it was sent back, and this node has not finished the revision yet
    revises: Bytes16 | None = None  # the review whose revision produced this change
    earlier_answers: tuple[str, ...] = ()  # of the reviews that were revised into this one

    @property
    def is_open(self) -> bool:
        return self.state not in DECIDED

    @property
    def is_pending(self) -> bool:
        """True while the review is open or its change is being revised. If the revision fails, the review reopens."""
        return self.is_open or self.revising

    @property
    def is_owed(self) -> bool:
        """True if the review is decided, and the borrower has not acknowledged the decision yet."""
        return not self.is_pending and (self.result is not None or self.inherited)

    @property
    def decision(self) -> ReviewDecision:
        outcome = self.state.value, self.comment, self.branch, self.commit, self.next_task
        return ReviewDecision(self.id, self.draft.task, *outcome, self._about_base(self.moved))

    @property
    def accepted(self) -> Accepted:
        return Accepted(self.id.hex(), self.branch, self.commit, self.start)

    @property
    def subject(self) -> str:
        """The first line of the first prompt that led to this change."""
        return self.draft.requests[0].text.strip().partition("\n")[0][:200]

    def outcome_only(self) -> Review:
        """Return a copy of a decided review with all content from the borrower and the agent removed."""
        draft, change = replace(self.draft, changes=None, requests=(), comment="", size=0), self.change
        counts = Change(change.files, added=change.added, removed=change.removed, commits=change.commits)
        owed = self.result and TaskResult(
            self.result.run, None, "the change was deleted because the borrower or the lender left the federation"
        )
        return replace(self, draft=draft, change=counts, answer="", earlier_answers=(), check=None, result=owed)

    def revised(self) -> Review:
        """Return a copy of this review without its diff and result, to store after a revision has superseded it."""
        return replace(self, revising=False, result=None, inherited=False, change=replace(self.change, diff=""))

    def report(self, revised: Revised) -> ReportedReview:
        """Build the description of this review for a REQUEST_REPORT.

        The diff and the agent's answer are included only for a revised change. For the original change, the borrower
        receives them in TASK_RESULT.
        """
        decision = self.decision
        if self.is_pending:
            decision = ReviewDecision(self.id, self.draft.task, ReviewState.WAITING.value)
        proposal, answer = self.proposal(TaskResult(self.draft.run, None)), None
        if self.revises is None or not proposal.diff:
            proposal = replace(proposal, diff="", cut=True)
        if self.revises is not None:
            answer = msgspec.json.encode(self.answer, enc_hook=plain)
        note = clipped(self.note, 512) if self.note.startswith(FAILED) else ""
        return ReportedReview(
            decision, proposal, self.revising, revised.comments, revised.usage, answer, self.check, note
        )

    def proposal(self, beside: TaskResult) -> Proposal:
        """Build the `Proposal` that describes this review to the borrower.

        `beside` is the task result that is sent in the same message. The diff is truncated so that both the proposal
        and the result fit in that message.
        """
        change, room = self.change, MAX_VALUE - len(beside.value or b"") - len(beside.output or b"")
        diff = clipped(change.diff, room)
        counts = change.files, change.added, change.removed
        cut = change.cut or diff != change.diff
        warnings = change.missing, self._about_withheld(named=False), change.unchecked, *change.notes
        told = tuple(clipped(one, 512) for one in first_of(list(filter(None, warnings)), MAX_WARNINGS))
        return Proposal(self.id, self.expires_ms, *counts, diff, cut, change.check, told)

    def _about_withheld(self, *, named: bool) -> str:
        if not (self.check and (paths := self.draft.start.withheld)):
            return ""
        warning = "the check ran without the files that are withheld from agents"
        return f"{warning}: {paths}" if named else warning

    def _about_base(self, moved: str) -> str:
        if not moved:
            return ""
        base = clipped(self.draft.start.branch, 255) or "the base"
        if moved == NO_ANSWER:
            return f"git timed out while checking whether {base} has new commits"
        news = f"{base} has advanced to {moved[:8]}"
        return Coded(Code.UNCHECKED, news + MERGE_UNCHECKED) if self.check else f"{news}, which the change lacks"

    def row(self, *, with_diff: bool = True, moved: str = "") -> results.Review:
        """Format the review as an API result row. If the base branch has advanced, `moved` is its new commit."""
        draft, change = self.draft, self.change
        warnings = [
            draft.lacks,
            self._about_base(moved or self.moved),
            self._about_withheld(named=True),
            Coded(Code.UNCHECKED, change.unchecked),
            *change.notes,
        ]
        told = warning_fields(coded(warning, Code.REVIEW_NOTE) for warning in warnings)
        return {
            "id": self.id.hex(),
            "state": self.state.value,
            "swarm": self.swarm,
            "task": draft.task,
            "conversation": draft.conversation,
            "type": draft.type,
            "repo": draft.repo,
            "turn": draft.turn,
            "requests": [{"by": "owner" if one.by_owner else "borrower", "text": one.text} for one in draft.requests],
            "answer": self.answer,
            "earlier_answers": list(self.earlier_answers),
            "diff": change.diff if with_diff and change.diff else None,
            "diff_cut": change.cut,
            "files_changed": change.files,
            "added": change.added,
            "removed": change.removed,
            "tests": list(change.tests),
            "added_tests": list(change.added_tests),
            "project_file": change.project_file,
            "check": check_shown(change.check, self.check) if change.check else None,
            "usage": draft.usage.tokens_shown() if draft.usage.total else None,
            "cost": draft.usage.cost_shown() if draft.usage.total else None,
            "base": draft.base.hex() if draft.base and self.is_open else None,
            "files": draft.changes.hex() if draft.changes and self.is_open else None,
            "since_ms": self.since_ms,
            "expires_ms": self.expires_ms,
            "decided_ms": self.decided_ms or None,
            "comment": self.comment or None,
            "branch": self.branch or None,
            "commit": self.commit or None,
            "replaced_by": None if self.replaced_by is None else self.replaced_by.hex(),
            "told": not (self.is_pending or self.is_owed),
            "note": self.note or None,
            "warnings": told["warnings"],
            "warning_codes": told["warning_codes"],
            "commit_count": change.commits,
            "builds_on": [
                {"review": one.review, "branch": one.branch, "commit": one.commit} for one in draft.start.builds_on
            ],
        }


def first_of(warnings: Sequence[str], most: int) -> list[str]:
    """Return at most `most` warnings. If some are omitted, the last entry says how many."""
    more = len(warnings) - most + 1
    return list(warnings) if more <= 1 else [*warnings[: most - 1], f"{more:,} more warnings are not shown"]


def digest_of(change: Change, files: bytes) -> bytes:
    """Hash a change, ignoring file timestamps."""
    return files if change.cut else sha256(change.diff.encode())


def answer_of(value: bytes | None) -> str:
    """Return the beginning of an agent's answer. If the answer is a JSON string, decode it first."""
    with suppress(msgspec.MsgspecError, UnicodeError):
        return msgspec.json.decode(value or b'""', type=str)[:MAX_ANSWER]
    return (value or b"")[:MAX_ANSWER].decode(errors="replace")
