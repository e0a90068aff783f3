"""Handles the commands that list proposals and decisions, or that wait for a decision."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from consensus.governance.proposals import ProposalId
from mesh.protocol.commands import (
    Failure,
    FailureKind,
    GetDecisions,
    GetProposals,
    Outcome,
    Propose,
    Success,
    not_now,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service, reply_immediately
from mesh.protocol.governance import decisions, deferred
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds
from zenmesh import results

MAX_WAITERS = 1024


@dataclass(frozen=True, slots=True)
class _Waiter:
    proposal: ProposalId
    until_decided: bool  # if False, wait only until it is on the chain
    answer: Callable[[], Outcome]


class DecisionWaiters(Service):
    """Answers the commands that list proposals and decisions, or that wait for a decision."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._waiters: dict[int, _Waiter] = {}  # by request

    def commands(self) -> Mapping[type, OnCommand]:
        return {GetProposals: reply_immediately(self._proposals), GetDecisions: self._decisions}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        standing = self._context.chain.standing
        for request_id, waiter in list(self._waiters.items()):
            proposal = deferred.id_on_chain(standing, waiter.proposal)
            if proposal in standing.outcomes or (proposal in standing.open and not waiter.until_decided):
                del self._waiters[request_id]
                self._context.timers.cancel(("decision", request_id))
                out.reply(request_id, waiter.answer())

    def promise(self, request_id: int, opened: ProposalId, command: Propose, now: Instant) -> None:
        """Reply to `command` once its proposal is on the chain.

        If the command sets `wait`, delay the reply until the proposal is decided.
        """
        context = self._context
        answer = partial(decisions.outcome_of, context, opened) if command.wait else partial(self._ordered, opened)
        patience_s = context.config.decision_patience_s + (command.deadline_s if command.wait else 0)
        self._wait(request_id, _Waiter(opened, command.wait, answer), now + seconds(patience_s))

    def _ordered(self, proposal: ProposalId) -> Success:
        standing = self._context.chain.standing
        on_chain = deferred.id_on_chain(standing, proposal)
        found = standing.outcomes.get(on_chain) or standing.open[on_chain]
        result = results.Proposed(proposal=proposal.hex(), height=found.height)
        if rules := decisions.rules_needed_by(self._context, proposal):
            result["adopts_rules"] = rules
        return Success(result=result)

    def _proposals(self, command: GetProposals, now: Instant, out: Outbox) -> Outcome:
        return Success(result=results.Proposals(proposals=decisions.with_votes(self._context, now)))

    def _decisions(self, request_id: int, command: GetDecisions, now: Instant, out: Outbox) -> None:
        context = self._context
        if command.proposal is None:
            found = decisions.decided(context, command.since, command.limit)
            out.reply(request_id, Success(result=results.Decisions(decisions=found)))
            return
        answer = partial(decisions.find, context, command.proposal)
        opened = decisions.undecided_by_prefix(context, command.proposal)
        if not command.wait_s or len(opened) != 1:
            out.reply(request_id, answer())
        elif len(self._waiters) >= MAX_WAITERS:
            out.reply(
                request_id,
                not_now("cannot wait", "too many commands are already waiting for decisions", FailureKind.BUSY),
            )
        else:
            self._wait(request_id, _Waiter(opened[0], True, answer), now + seconds(command.wait_s))

    def _wait(self, request_id: int, waiter: _Waiter, deadline: Instant) -> None:
        self._waiters[request_id] = waiter
        self._context.timers.set(("decision", request_id), deadline, partial(self._give_up, request_id))

    def _give_up(self, request_id: int, now: Instant, out: Outbox) -> None:
        waiter = self._waiters.pop(request_id)
        standing = self._context.chain.standing
        entry = standing.open.get(deferred.id_on_chain(standing, waiter.proposal))
        early = entry is not None and entry.proposal.body.deadline_ms > self._context.chain_ms(now)
        what = "decided" if waiter.until_decided else "on the chain yet"
        why = "too few members have voted so far" if early else "too few members were reachable before the timeout"
        message = f"proposal {waiter.proposal.hex()} is not {what}: {why}"
        out.reply(request_id, Failure(kind=FailureKind.NO_QUORUM, message=message))
