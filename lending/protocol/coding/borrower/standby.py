"""While the user is typing, asks the next turn's lender to pre-start an agent.

The request reveals only the agent type to the lender.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from msgspec import Meta

from lending.protocol.borrower.api.replies import Answers, refusable
from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.leases.offers import ReceivedOffers, Requirements, milli
from lending.protocol.commands.task_commands import MAX_SWARMS, Cost, Id, Type
from lending.protocol.messages.task_messages import Choice, Choices, StandbyRequest
from mesh.protocol.commands import ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.names import swarm_named
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.effects import Reply
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType
from zenmesh import results

Swarms = Annotated[tuple[Type, ...], Meta(max_length=MAX_SWARMS)]


@operation("task/standby")
class TaskStandby(ServiceOperation):
    """Ask the lender that would receive such a task to pre-start a coding agent's process.

    This reserves nothing, and only `type` is sent to the lender. The fields are the same as in `task/submit`.
    """

    type: Type
    """The agent type to pre-start."""
    swarms: Swarms = ()
    """The swarms that may run the task. If empty, any lender."""
    despite_block: tuple[str, ...] = ()
    """Which of `swarms` may be selected even if you have blocked them."""
    budget: Cost | None = None
    """The maximum price of one agent, in resource units per hour. If null, there is no limit."""
    model: Choice | None = None
    """The model that the lender must offer."""
    effort: Choice | None = None
    """The reasoning effort that the lender must offer."""
    continues: Id | None = None
    """The task ID of the turn that the task would continue."""


class StandbyRequests(Service):
    """Handles the `task/standby` operation."""

    def __init__(
        self, context: Context, direct: Direct, offers: ReceivedOffers, borrowing: Borrowing, answers: Answers
    ) -> None:
        self._context = context
        self._direct = direct
        self._offers = offers
        self._borrowing = borrowing
        self._answers = answers

    def commands(self) -> Mapping[type, OnCommand]:
        return {TaskStandby: refusable(self._request)}

    def _request(self, request_id: int, operation: TaskStandby, now: Instant, out: Outbox) -> None:
        want, asked = self._requirements(operation), None
        lender = next(iter(self._borrowing.unused_bookings(want, now)), None) or self._cheapest(want)
        if lender and self._direct.send(lender, MessageType.STANDBY_REQUEST, StandbyRequest(want.type), now, out):
            self._offers.prefer(lender, want, now)
            asked = self._context.name_of_peer(lender)
        out.add(Reply(request_id=request_id, outcome=Success(result=results.StandbyAsked(swarm=asked))))

    def _cheapest(self, want: Requirements) -> PeerId | None:
        """Choose one of the cheapest lenders with a free agent.

        Pre-starting an agent at a more expensive lender would be pointless, because the task would be sent to a
        cheaper lender.
        """
        costs = [offer.cost_milli for offer in self._offers.candidates(want).values() if offer.free]
        return self._offers.choose(want._replace(budget_milli=min(costs))) if costs else None

    def _requirements(self, operation: TaskStandby) -> Requirements:
        """Return the known requirements of the upcoming task. Raises Refused."""
        chain = self._context.chain
        named = tuple(swarm_named(chain, name) for name in operation.swarms)
        passed = {swarm_named(chain, name) for name in operation.despite_block}
        last = None if operation.continues is None else self._answers.find(operation.continues)
        return Requirements(
            "",
            operation.type,
            budget_milli=milli(operation.budget),
            swarms=named or (last.swarms if last else ()),
            despite_block=tuple(swarm for swarm in named if swarm in passed),
            choices=Choices(model=operation.model or "", effort=operation.effort or ""),
            pinned_lender=last.keeper if last else "",
        )
