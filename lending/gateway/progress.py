"""Tracks the results of a run's model requests, to decide whether the run can continue and whether it succeeded.

Agents cannot be trusted to report that their model failed: some report success, and others retry forever.

A request that offers the agent's tools is a *work* request. All other requests are *helper* requests, which ask for a
title, a summary or a model choice. A successful helper request does not clear an earlier failure. A failed helper
request fails the run only if the agent then stops without finishing its work.

A worker's requests are all work, and a model's errors never stop it: they matter only if the worker then fails.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from lending.gateway.endings import Ending
from lending.gateway.failures import CUT
from lending.gateway.messages import NOT_ASKED, Access, UpstreamError

MAX_FAILURES = 5  # consecutive failures of the lender's server that end the run
MAX_REFUSALS = 8  # refused work requests that end a run; Claude Code needs a few to learn what a server accepts
MAX_HELPER_FAILURES = 50  # failed helper requests that end the run if the work makes no progress
PATIENCE_S = 30  # the run also ends if the server asks for a longer pause


@dataclass(frozen=True, slots=True)
class PendingRequest:
    """A request in flight."""

    is_work: bool
    model: str
    failures_before: int


class Progress:
    """The results of one run's requests. `on_failed` is called once, when the run cannot continue."""

    def __init__(self, access: Access, on_failed: Callable[[UpstreamError], None]) -> None:
        self.final: UpstreamError | None = None  # why the run cannot continue
        self.accepted = False  # the server has answered a request
        self._takes_turns = access.takes_turns
        self._is_worker = access.is_worker
        self._uses_tools = access.preset  # if a program has no tools, all its requests are work
        self._on_failed = on_failed
        self._answered = False  # the last work request received a response that can end a turn
        self._of_work: UpstreamError | None = NOT_ASKED if access.takes_turns else None
        self._of_helper: UpstreamError | None = None
        self._failed_model = ""
        self._failures = self._in_a_row = self._helpers_in_a_row = 0

    @property
    def trouble(self) -> UpstreamError | None:
        """The error that would fail the run if it ended now, if any."""
        if self.final or self._answered or self._of_helper is None:
            return self.final or self._of_work
        if self._of_work in (None, NOT_ASKED) or not self._of_helper.of_task:
            return self._of_helper  # the work may have needed the helper, as for a summary
        return self._of_work

    def begin(self, *, offers_tools: bool, model: str, is_embedding: bool = False) -> PendingRequest:
        if is_embedding and self._takes_turns:  # an embedding cannot end a coding agent's turn
            return PendingRequest(False, model, self._failures)
        self._uses_tools |= offers_tools and not self._is_worker
        return PendingRequest(offers_tools or not self._uses_tools, model, self._failures)

    def answered(self, asked: PendingRequest, ending: Ending) -> None:
        """Record that the server has answered a request without an error."""
        self.accepted = True
        if self._takes_turns and asked.is_work and (ending.flaw or not ending.reason):
            self.failed(asked, UpstreamError(reason=ending.flaw, of_task=True) if ending.reason else CUT)
        elif asked.is_work:
            self._answered, self._of_helper = not ending.calls_tool, None
            self._in_a_row = self._helpers_in_a_row = 0
            ran_beside = asked.failures_before < self._failures and asked.model == self._failed_model
            # A request that ran in parallel with the failed one does not show that the server has recovered.
            if self._of_work and (self._of_work.of_task or not ran_beside):
                self._of_work = None

    def failed(self, asked: PendingRequest, failure: UpstreamError) -> None:
        """Record that a request got no usable answer. Give up after too many failures."""
        if failure.of_task and not self._takes_turns:  # other programs handle such errors themselves
            return
        if not asked.is_work:
            self._of_helper = failure
            self._helpers_in_a_row += 1
            if self._helpers_in_a_row >= MAX_HELPER_FAILURES:
                self.give_up(failure)
            return
        self._in_a_row += asked.failures_before == self._failures  # requests that fail together count once
        self._failures += 1
        self._answered, self._of_work, self._failed_model = False, failure, asked.model
        is_stuck = is_lasting(failure) or self._in_a_row >= (MAX_REFUSALS if failure.of_task else MAX_FAILURES)
        if is_stuck and not self._is_worker:
            self.give_up(failure)

    def refused(self, why: str) -> None:
        """Record a request that the gateway itself rejected, for the reason `why`.

        The request's purpose is unknown, so it is treated as an auxiliary request (such as one for a session title)
        rather than as part of the agent's main work.
        """
        self.failed(
            PendingRequest(False, "", 0),
            UpstreamError(reason=f"the lender's gateway rejected a request: {why}", of_task=True),
        )

    def give_up(self, failure: UpstreamError) -> None:
        if not self.final:
            self.final = failure
            self._on_failed(failure)


def is_lasting(failure: UpstreamError) -> bool:
    """Return True if an agent's own retries cannot outlast this error."""
    return failure.retry_after_s > PATIENCE_S and not failure.of_one_model
