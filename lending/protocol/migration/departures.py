"""Decides which work may leave this node, and for which destinations.

MOVE_REQUEST reveals the task's input, so the source checks a destination before sending the request. The destination
must be allowed by the borrower's permit and blocks, and by the lender's `move_to`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from lending.protocol.coding.lender.conversations import Conversation
from lending.protocol.effects.agent_io import Mode
from lending.protocol.lender.availability import DRAINING_REASON
from lending.protocol.lender.roster import Run
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.permits import open_permit, signed_permit
from lending.protocol.messages.task_messages import CONVERSATION_S, Lease, Offer, TaskOrder
from lending.protocol.migration.messages import MoveRequest
from mesh.protocol.commands import Failure, FailureKind
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from wire.ids import PeerId
from wire.time import Instant

Work = Run | Conversation  # a conversation moves alone only between two turns

REASONS_SHOWN = 4
NOBODY = "no other reachable node lends agents of this type to the borrower"


class Departures:
    """Performs the source node's checks on whether and where work may move."""

    def __init__(self, context: Context, direct: Direct, parts: LenderState) -> None:
        self._context = context
        self._direct = direct
        self._roster = parts.roster
        self._entitlement = parts.entitlement
        self._conversations = parts.conversations
        self._destinations = parts.destinations

    def find(self, name: str) -> Work | Failure:
        """Resolve the NAME in `migrate NAME` to the work that should move.

        An agent name selects the agent's current run or, if it is idle, its last conversation. Any other name is
        treated as a conversation ID prefix.
        """
        agent, idle = self._roster.agents.get(name), self._conversations.between_turns()
        found: list[Work]
        if agent is not None:
            last = [one for one in idle if one.agent == name][-1:]
            found = [agent.run] if agent.run is not None else [*last]
            why = "it is not running a task"
        else:
            runs = [run for run in self._roster.runs.values() if run.order.conversation.startswith(name)]
            found = [*runs, *(one for one in idle if one.id.startswith(name))] if len(name) >= 4 else []
            there = ", ".join(one.name for one in self._roster.present()) or "none"
            why = (
                "multiple conversations match this ID prefix"
                if found
                else f"this node has no such agent (only its lender can migrate it); available agents: {there}"
            )
        if len(found) != 1:
            return Failure(kind=FailureKind.REJECTED, message=f"cannot migrate {name}: {why}")
        return found[0]

    def why_immobile(self, work: Work) -> str:
        """Return why the work cannot move anywhere, or an empty string if it can."""
        pool = work.pool if isinstance(work, Run) else self._roster.pools.get(work.type)
        if pool is not None and pool.works_on:
            return "the agent works on one of this swarm's own projects"
        if not isinstance(work, Run):
            return ""
        if work.pool.mode is Mode.ONCE:
            return "a plain program cannot be resumed on another node: migration requires the JSON lines protocol"
        return "" if work.started else "its task has not started yet"

    def is_current(self, work: Work) -> bool:
        """Return True if the run or conversation `work` is still current.

        A run is current until it ends, and a conversation until it begins another turn.
        """
        if isinstance(work, Run):
            return self._roster.runs.get(work.name) is work
        unchanged = self._conversations.held(work.borrower, work.id) is work
        return unchanged and not self._roster.has_turn(work.borrower, work.id)

    def request(self, move: bytes, work: Work, now: Instant, *, asleep: bool = False) -> MoveRequest:
        """Build the MOVE_REQUEST that describes the work to a destination."""
        request = self._of_run(move, work, now) if isinstance(work, Run) else self._of_conversation(move, work, now)
        return replace(request, asleep=asleep, trusted=self._destinations.trusted_by(work.borrower))

    def why_blocked(self, borrower: PeerId, peer: PeerId) -> str:
        """Describe the block that prevents moving a borrower's work to `peer`, or return an empty string."""
        swarm, trusted = self._context.swarm_of(peer), self._destinations.trusted_by(borrower)
        if self._entitlement.blocks.why_distrusted(swarm):
            return f"the lender has blocked {'it' if self._entitlement.is_blocked(swarm) else 'its inviter'}"
        return (
            ""
            if trusted is None or swarm in trusted
            else "the borrower does not allow its tasks to migrate to that swarm"
        )

    def choose(
        self, request: MoveRequest, offers: Iterable[tuple[PeerId, Offer]], tried: Mapping[PeerId, str], now: Instant
    ) -> tuple[PeerId | None, str]:
        """Choose the next destination to ask, preferring the nodes with the most free agents.

        Returns the node and an empty string, or None and the reasons why no node is suitable.
        """
        reasons = list(tried.values())
        for peer, offer in sorted(offers, key=lambda row: -row[1].free):
            if peer != self._context.me.peer and peer not in tried and self._direct.reaches(peer):
                why = self.why_blocked(PeerId(request.borrower), peer) or self._lender_objects(request, peer)
                why = (
                    why
                    or ("its agent is hosted" if offer.hosted else "")
                    or self._release_objects(request, peer)
                    or self._borrower_objects(request, peer, offer, now)
                )
                if not why and offer.total:
                    return peer, ""
                reasons.append(f"{self._context.name_of_peer(peer)}: {why or DRAINING_REASON}")
        return None, "; ".join(reasons[:REASONS_SHOWN]) or NOBODY

    def _lender_objects(self, request: MoveRequest, peer: PeerId) -> str:
        pool, swarm = self._roster.pools.get(request.type), self._context.swarm_of(peer)
        if pool is not None and self._roster.is_hosted(pool):
            return "a hosted agent's tasks never move"
        names = None if pool is None else pool.move_to
        if names is None:
            return (
                "the agent has read a lender's project, so the destination swarm must be listed in move_to"
                if request.confined
                else ""
            )
        if "*" in names or (swarm is not None and self._entitlement.is_named(swarm, names)):
            return ""
        return "it is not listed in move_to"

    def _release_objects(self, request: MoveRequest, peer: PeerId) -> str:
        """The previous release fails a task with certain histories, and only the borrower knows which those are."""
        order = request.order
        may_fail = order.has_history or order.hints or order.code_revision > 1
        if may_fail and self._context.links.runs_previous_release(peer):
            return "it runs the previous release of zenmesh, which may be unable to replay this task"
        return ""

    def _borrower_objects(self, request: MoveRequest, peer: PeerId, offer: Offer, now: Instant) -> str:
        cost_milli = 0 if peer == request.borrower else offer.cost_milli
        permit = open_permit(self._context, request.order.permit, PeerId(request.borrower))
        if permit is None:
            return "the task has no valid permit from its borrower"
        swarm, at_ms = self._context.swarm_of(peer), self._context.chain_ms(now)
        return permit.objection(swarm, cost_milli, at_ms, idle=bool(request.idle_s))

    def _of_run(self, move: bytes, run: Run, now: Instant) -> MoveRequest:
        lent, order = run.lent, run.order
        before = self._conversations.held(run.borrower, order.conversation) if order.resumes else None
        after = order.after and replace(order.after, changes=None)
        return MoveRequest(
            move=move,
            type=run.pool.type,
            version=lent.agent.version,
            borrower=run.borrower,
            lease=replace(lent.lease, duration_s=lent.left_s(now)),
            # The copy already contains the files and the checkpoint. Steering messages must come from the borrower.
            order=replace(
                order,
                files=None,
                permit=signed_permit(self._context, run.borrower, order),
                token=b"",
                checkpoint=None,
                state=None,
                remarks=(),
                attached_s=0,
                after=after,
                has_history=order.has_history or run.has_history,
            ),
            key=run.key,
            preset=run.pool.preset,
            dependencies=lent.agent.dependencies,
            state=None if before is None else before.state,
            confined=run.confined,
            schema=run.schema or b"",
        )

    def _of_conversation(self, move: bytes, one: Conversation, now: Instant) -> MoveRequest:
        """Build the MOVE_REQUEST for an idle conversation. The move ID also serves as its lease ID and task ID."""
        left_s = max(1, min(CONVERSATION_S, (one.ends_ms - self._context.wall_ms(now)) // 1000))
        order = TaskOrder(move, one.run, move.hex(), move.hex(), b"", left_s)
        return MoveRequest(
            move=move,
            type=one.type,
            version=one.version,
            borrower=one.borrower,
            lease=Lease(move, one.agent or one.type, one.epoch, 0, 0, left_s),
            order=replace(order, permit=one.permit, conversation=one.id, resumes=True),
            preset=one.preset,
            dependencies=one.dependencies,
            state=one.state,
            idle_s=left_s,
            confined=one.confined,
        )
