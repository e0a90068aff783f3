"""Serves clients that follow decisions from a given height. They receive every decision in order, or an error."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from itertools import groupby

from mesh.protocol.commands import Failure, FailureKind, FollowDecisions, Outcome, Success, not_now
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.core.versions import outdated
from mesh.protocol.governance import decisions
from mesh.protocol.outbox import Outbox
from wire.ids import ZERO_DIGEST
from wire.time import Instant, seconds
from zenmesh import results

MAX_FOLLOWERS = 1024
PAGE = 64  # once a page has this many decisions, it ends with the current block


class DecisionFeed(Service):
    """Serves long polls for decisions. A request waits until there is a decision at or above its height."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._waiting: dict[int, int] = {}  # the height of each request

    def commands(self) -> Mapping[type, OnCommand]:
        return {FollowDecisions: self._follow}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        if not self._waiting:
            return
        newest, has_ended = self._newest(), bool(self._end())
        for request_id, since in list(self._waiting.items()):
            if has_ended or since <= newest:
                self._context.timers.cancel(("follow decisions", request_id))
                self._answer(request_id, now, out)

    def _follow(self, request_id: int, command: FollowDecisions, now: Instant, out: Outbox) -> None:
        if not command.wait_s or command.since <= self._newest() or self._end():
            out.reply(request_id, self._page(command.since))
        elif len(self._waiting) >= MAX_FOLLOWERS:
            out.reply(
                request_id, not_now("cannot wait", "too many clients are following decisions", FailureKind.BUSY)
            )
        else:
            self._waiting[request_id] = command.since
            deadline = now + seconds(command.wait_s)
            self._context.timers.set(("follow decisions", request_id), deadline, partial(self._answer, request_id))

    def _answer(self, request_id: int, now: Instant, out: Outbox) -> None:
        out.reply(request_id, self._page(self._waiting.pop(request_id)))

    def _newest(self) -> int:
        """Return the height of the last decision; -1 if there is none."""
        return max((outcome.height for outcome in self._context.chain.standing.outcomes.values()), default=-1)

    def _end(self) -> str:
        """Return why this node will receive no further decisions, or "" if it will."""
        return "its swarm is no longer a member" if self._context.is_out() else outdated(self._context)

    def _page(self, since: int) -> Outcome:
        """Return a page of decisions starting at the block height `since`, and the height to request next.

        The decisions of one block are never split across pages.
        """
        standing = self._context.chain.standing
        outcomes = list(standing.outcomes.values())
        if standing.forgotten != ZERO_DIGEST and since <= outcomes[0].height:  # a part of that block may be gone
            first = outcomes[0].height + 1
            return Failure.rejected(
                f"the federation only keeps its last {len(outcomes)} decisions: follow from height {first} or later"
            )
        rows: list[results.FollowedDecision] = []
        for height, decided in groupby(outcomes, lambda outcome: outcome.height):
            if height >= since and len(rows) < PAGE:
                rows += [
                    {**decisions.outcome_row(self._context, outcome), "index": index}
                    for index, outcome in enumerate(decided)
                ]
                since = height + 1
        if not rows and (why := self._end()):
            return Failure.rejected(f"this node will not receive any further decisions: {why}")
        return Success(result=results.FollowedDecisions(decisions=rows, next=since))
