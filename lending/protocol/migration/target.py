"""The destination's side of a move (see `lending.protocol.migration.source`).

    reserved ──the last copy is on disk──► staged ──HANDOFF──► taken, started from that copy ──► its run has ended
       └─── disconnection, or ABORT ─────────┴──► dropped

An agent is reserved first. Until HANDOFF, this node periodically asks the source whether the move is still active,
because an ABORT may be lost with a connection. This node starts the agent only after HANDOFF, and persists the
handoff before the source may forget the agent.

If HANDOFF arrives late, the borrower may have restarted the task elsewhere. In that case, the agent starts only after
the borrower has asked this node for the run.

Every run needs the borrower's authorisation, which the run's permit gives in advance.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import Any

import msgspec
from msgspec import Struct

from lending.protocol.coding.lender.conversations import MAX_CONVERSATIONS, Conversation
from lending.protocol.common.transitions import Transitions
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.agent_io import CheckDependencies, DependenciesChecked
from lending.protocol.lender.availability import DRAINING_REASON
from lending.protocol.lender.lending import OWNER_GRACE, Lending
from lending.protocol.lender.notices import FilesMovedHere
from lending.protocol.lender.offers import unmet_by
from lending.protocol.lender.roster import Agent, Arriving, LentState, Run
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.permits import Permit, open_permit
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import CONVERSATION_S, LEASE_TTL, TaskMoved
from lending.protocol.migration.messages import (
    MoveAbort,
    MoveActive,
    MoveAnswer,
    MoveCopied,
    MoveCopy,
    MoveHandoff,
    MoveRequest,
)
from lending.protocol.migration.source import AGAIN, PATIENCE, Moves
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Handle, Heard
from mesh.protocol.core.notices import Departed
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.messages import Bytes32, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.ids import PeerId
from wire.time import SECOND, Instant
from wire.types import MessageType

NO_COPY = bytes(32)  # the root in a MOVE_COPIED that only asks whether the move is still active


class Stage(StrEnum):
    """The states of a move at its destination."""

    RESERVED = "RESERVED"
    STAGED = "STAGED"
    TAKEN = "TAKEN"
    OVER = "OVER"


ARRIVALS: Transitions[Stage] = Transitions(
    TraceKind.MOVE,
    {
        None: (Stage.RESERVED,),
        Stage.RESERVED: (Stage.STAGED, Stage.OVER),
        Stage.STAGED: (Stage.TAKEN, Stage.OVER),
        Stage.TAKEN: (Stage.OVER,),
    },
)


class Staged(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of an ARRIVAL record, which describes an incoming agent whose files have all been fetched.

    `epoch` is 0 until HANDOFF arrives. From then on, this node owns the agent, and resumes it from the directory
    `root` after a restart. The `over` flag is set once the run has ended or the move was aborted.
    """

    source: str
    request: MoveRequest
    root: Bytes32
    epoch: Natural = 0
    over: bool = False
    usage: Usage = NO_USAGE
    token: bytes = b""


@dataclass(slots=True)
class Arrival:
    """An incoming move, for which this node is the destination."""

    source: PeerId
    request: MoveRequest
    root: bytes = b""
    staged: Staged | None = None
    stage: Stage | None = None
    has_extras: bool = False  # the directories listed in the request have arrived
    fresh_until: Instant = 0  # until then, the borrower cannot have given up the run
    wanted: bool = False  # the borrower has asked for it on the current connection
    state_size: int = 0  # bytes of the history that it brings

    @property
    def ours(self) -> bool:
        """True once HANDOFF has arrived, so that this node owns the agent."""
        return self.stage is Stage.TAKEN

    @property
    def borrower(self) -> PeerId:
        return PeerId(self.request.borrower)


class Arrivals(Service):
    """Handles incoming moves, for which this node is the destination."""

    name = "arrivals"

    def __init__(self, context: Context, direct: Direct, parts: LenderState, lending: Lending, moves: Moves) -> None:
        self._context = context
        self._direct = direct
        self._lender = parts
        self._roster = parts.roster
        self._lending = lending
        self._moves = moves
        self._arrivals: dict[bytes, Arrival] = {}
        parts.files.keep_found(self.name, self._needed)

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.MOVE_REQUEST: Heard(MoveRequest, self._on_request),
            MessageType.MOVE_COPY: Heard(MoveCopy, self._on_copy),
            MessageType.MOVE_HANDOFF: Heard(MoveHandoff, self._on_handoff),
            MessageType.MOVE_ABORT: Heard(MoveAbort, self._on_abort),
        }
        parties = {Sender.PERMITTED: self._is_permitted, Sender.SOURCE: self._is_source}
        otherwise: dict[MessageType, Handle] = {
            MessageType.MOVE_REQUEST: self._not_permitted,
            MessageType.MOVE_HANDOFF: self._say_active,
        }
        return self._direct.table(guarded(self._context, heard, parties, otherwise))

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {DependenciesChecked: self._dependencies_checked, Departed: self._on_departed}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.ARRIVAL:
            return False
        staged = cbor.decode_as(body, Staged)
        request, stage = staged.request, Stage.TAKEN if staged.epoch else Stage.STAGED
        self._arrivals.pop(request.move, None)
        if staged.epoch:
            self._roster.forwarding.pop((PeerId(request.borrower), request.lease.id), None)
        if not staged.over:
            self._arrivals[request.move] = Arrival(PeerId(staged.source), request, staged.root, staged, stage)
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        for arrival in self._arrivals.values():
            if arrival.staged is not None:
                yield RecordKind.ARRIVAL, cbor.encode_struct(arrival.staged)

    def begin(self, now: Instant, out: Outbox) -> None:
        """At startup, start tracking the incoming moves that were loaded from disk.

        A run is resumed only after its borrower asks for it. The data on disk could come from an old backup, in which
        case the run may no longer be wanted.
        """
        self._arrivals = {id_: one for id_, one in self._arrivals.items() if not self._has_left(one)}
        for arrival in self._arrivals.values():
            self._expect(arrival, now)
            if arrival.ours:
                self._give_up_later(arrival, now)
            else:
                self._ask_later(arrival, now)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Ask this peer whether its pending moves to this node are still active."""
        for arrival in self._arrivals.values():
            if arrival.source == link.peer:
                self._ask(arrival, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Drop incomplete arrivals from this peer. The source has aborted those moves too."""
        for arrival in self._arrivals.values():
            arrival.wanted &= self._context.successor_of(arrival.borrower) != link.peer
        for arrival in [one for one in self._arrivals.values() if one.source == link.peer and one.staged is None]:
            self._forget(arrival, "the connection to the source was lost", now, out)

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        """Drop the arrivals whose borrower has left the federation, or whose source left before handing them off."""
        for arrival in list(self._arrivals.values()):
            if arrival.borrower in departed.peers or (arrival.source in departed.peers and not arrival.ours):
                self._forget(arrival, "the borrower or the source is no longer a member of the federation", now, out)

    def under_way(self) -> Iterator[tuple[PeerId | None, str]]:
        """Yield the source and a description of each move that has not been handed off to this node yet."""
        for arrival in self._arrivals.values():
            if not arrival.ours:
                yield (
                    arrival.source,
                    f"an agent is reserved for run {arrival.request.order.run}, which has not finished migrating to"
                    " this node",
                )

    # sender checks

    def _permit(self, request: MoveRequest) -> Permit | None:
        return open_permit(self._context, request.order.permit, PeerId(request.borrower))

    def _is_permitted(self, peer: PeerId, request: MoveRequest) -> bool:
        order = request.order
        if (
            order.lease != request.lease.id
            or order.files
            or order.checkpoint
            or order.state
            or (order.after and order.after.changes)
            or order.remarks
            or order.attached_s
            or order.resumes != (request.state is not None)
        ):
            return False
        permit = self._permit(request)
        if permit is None or permit.type != request.type or not permit.admits(self._context.swarm_of(peer)):
            return False
        if request.idle_s:
            return (permit.run, permit.conversation) == (order.run, order.conversation)
        return permit.covers(order)

    def _not_permitted(self, peer: PeerId, request: MoveRequest, now: Instant, out: Outbox) -> None:
        self._answer(peer, request, "the task has no valid permit from its borrower", now, out)

    def _is_source(self, peer: PeerId, body: Any) -> bool:
        arrival = self._arrivals.get(body.move)
        return arrival is not None and arrival.source == peer

    # admission

    def _on_request(self, peer: PeerId, request: MoveRequest, now: Instant, out: Outbox) -> None:
        if request.move in self._arrivals:
            return  # a duplicate request
        self._settle(peer, request, now, out)
        agent = self._conflict(peer, request) or self._agent_for(request, now)
        if isinstance(agent, str):
            self._answer(peer, request, agent, now, out)
            return
        arrival = self._arrivals[request.move] = Arrival(peer, request)
        self._lender.destinations.inherit(arrival.borrower, request.trusted, out)
        self._enter(arrival, Stage.RESERVED, out)
        self._expect(arrival, now)
        self._ask_later(arrival, now)
        if not request.idle_s:
            self._lending.reserve(agent, request.lease, arrival.borrower, now, out)
        if request.dependencies:
            check = CheckDependencies(check=request.move, type=request.type, dependencies=request.dependencies)
            out.add(Instruct(order=check))
        else:
            self._answer(peer, request, "", now, out)

    def _settle(self, peer: PeerId, request: MoveRequest, now: Instant, out: Outbox) -> None:
        """Clean up earlier moves of a lease when `peer` sends a new MOVE_REQUEST for that lease.

        The request proves that the peer has the lease. Any handoff that this node sent to the peer is therefore
        marked as confirmed, and any earlier move from the peer that was not handed off is dropped.
        """
        self._moves.taken(peer, request, now, out)
        for arrival in [one for one in self._arrivals.values() if one.request.lease.id == request.lease.id]:
            if arrival.source == peer and not arrival.ours:
                self._forget(arrival, "the source started another migration", now, out)

    def _conflict(self, peer: PeerId, request: MoveRequest) -> str:
        lease, borrower = request.lease.id, PeerId(request.borrower)
        if self._lender.entitlement.blocks.why_distrusted(self._context.swarm_of(peer)):
            return "the destination has blocked the source swarm or the source's inviter"
        leaving = any(not handoff.over for handoff in self._moves.handoffs(request))
        if leaving or lease in self._roster.arriving or lease in self._roster.leases:
            return "an earlier migration of this agent has not finished on the destination"
        if request.state is not None and self._lender.conversations.held(borrower, request.order.conversation):
            return "the destination already has this conversation"
        if sum(one.source == peer and not one.ours for one in self._arrivals.values()) >= MAX_CONVERSATIONS:
            return "too many migrations are in progress"
        if not (self._direct.reaches(self._context.successor_of(borrower)) or request.asleep):
            return "the destination cannot reach the borrower"
        return ""

    def _agent_for(self, request: MoveRequest, now: Instant) -> Agent | str:
        """Return an agent that can resume the work, or the reason why there is none."""
        if why := self._refusal(request, now):
            return why
        agents = self._roster.of_type(request.type) if request.idle_s else self._leasable(request, now)
        other = f"running a version other than {request.version!r}" if agents else "busy"
        fitting = [agent for agent in agents if agent.version == request.version]
        return fitting[0] if fitting else f"all agents of type {request.type} are {other}"

    def _leasable(self, request: MoveRequest, now: Instant) -> list[Agent]:
        borrower, pool = PeerId(request.borrower), self._roster.pools[request.type]
        if pool.concurrency == 1:
            return [agent for agent in self._roster.of_type(pool.type) if agent.free]
        return list(self._roster.leasable(pool, borrower, "", self._lender.entitlement.room(borrower), now))

    def _refusal(self, request: MoveRequest, now: Instant) -> str:
        """Return why the borrower's permit or this node's lease rules forbid the move, or an empty string."""
        borrower, permit = PeerId(request.borrower), self._permit(request)
        entitlement, availability = self._lender.entitlement, self._lender.availability
        if why := entitlement.refusal(borrower, request.type, None):
            return why
        pool = self._roster.pools[request.type]
        if permit is not None:
            cost_milli, at_ms = entitlement.cost_milli(borrower, pool), self._context.chain_ms(now)
            if why := permit.objection(self._context.me.swarm, cost_milli, at_ms, idle=bool(request.idle_s)):
                return why
        if pool.works_on or request.order.works_on:
            return f"its agents of type {pool.type} do not accept work on another project"
        if request.order.project and request.order.project.has_commands and not pool.runs_commands:
            return f"its agents of type {pool.type} cannot run project commands"
        if lack := unmet_by(pool, request.order):
            return lack
        if not request.idle_s and (why := self._roster.schemas.why_unfit(pool.type, request.order, request.schema)):
            return why
        if request.order.code_revision > self._roster.revisions.get(pool.type, 1):
            return f"its agents of type {pool.type} have a lower revision than the task"
        if pool.preset != request.preset:
            return f"its agents of type {pool.type} use a different preset"
        if availability.draining:
            return DRAINING_REASON
        has_slot = pool.concurrency > 1 and self._leasable(request, now)
        if not (request.idle_s or has_slot) and entitlement.room(borrower) <= 0:
            return "the borrower has reached the destination's per-member limit on agents"
        pause = availability.pause(borrower, pool, now)
        return "" if pause is None else pause.reason

    def _dependencies_checked(self, checked: DependenciesChecked, now: Instant, out: Outbox) -> None:
        arrival = self._arrivals.get(checked.check)
        if arrival is None or arrival.stage is not Stage.RESERVED:
            return
        why = f"it is missing the agent's dependencies: {', '.join(checked.missing)}" if checked.missing else ""
        if why:
            self._forget(arrival, why, now, out)
        self._answer(arrival.source, arrival.request, why, now, out)

    def _answer(self, peer: PeerId, request: MoveRequest, refusal: str, now: Instant, out: Outbox) -> None:
        lent = None if refusal else self._roster.leases.get(request.lease.id)
        answer = MoveAnswer(move=request.move, agent="" if lent is None else lent.agent.name, reason=refusal)
        self._direct.send(peer, MessageType.MOVE_ANSWER, answer, now, out)

    def _expect(self, arrival: Arrival, now: Instant) -> None:
        """Register an incoming move in the roster, and set a timeout of one lease duration for its handoff."""
        request = arrival.request
        self._roster.arriving[request.lease.id] = Arriving(
            arrival.borrower,
            request.order.conversation,
            wanted=partial(self._wanted, arrival),
            ended=partial(self._forget, arrival, "its run has ended"),
            left=partial(self._remove, arrival),  # not persisted: after a restart, the HANDOFF record shows it
        )
        longest_s = self._lender.entitlement.longest_s(arrival.source, request.lease.duration_s)
        self._context.timers.set(("expected", request.move), now + longest_s * SECOND, partial(self._late, arrival))

    # before HANDOFF

    def _on_copy(self, peer: PeerId, copy: MoveCopy, now: Instant, out: Outbox) -> None:
        arrival = self._arrivals[copy.move]
        if arrival.stage is Stage.RESERVED:
            extras = [] if arrival.has_extras else arrival.request.directories()
            arrival.root = copy.root
            self._fetch(arrival, copy, list(dict.fromkeys([*extras, copy.root])), "", now, out)

    def _fetch(
        self, arrival: Arrival, copy: MoveCopy, roots: list[bytes], error: str, now: Instant, out: Outbox
    ) -> None:
        if arrival.stage is not Stage.RESERVED or arrival.root != copy.root:
            return
        if roots and not error:
            then, limit = partial(self._fetched, arrival, copy, roots), self._roster.disk_limit(arrival.request.type)
            self._lender.files.fetch(roots[0], arrival.source, then, now, out, limit)
            return
        arrival.has_extras = not error
        if copy.final and not error:
            self._save(arrival, Staged(source=arrival.source, request=arrival.request, root=copy.root), out)
            self._enter(arrival, Stage.STAGED, out)
            arrival.fresh_until = now + self._context.config.profile.contact_window
            self._ask_later(arrival, now)
        self._direct.send(arrival.source, MessageType.MOVE_COPIED, MoveCopied(copy.move, copy.root, error), now, out)

    def _fetched(
        self, arrival: Arrival, copy: MoveCopy, roots: list[bytes], error: str, now: Instant, out: Outbox
    ) -> None:
        request, order, size = arrival.request, arrival.request.order, self._lender.files.size(roots[0])
        if roots[0] == request.state:
            arrival.state_size = size
        out.notify(
            FilesMovedHere(
                request.move, arrival.borrower, request.type, order.task, order.conversation, roots[0], size
            )
        )
        self._fetch(arrival, copy, roots[1:], error, now, out)

    def _ask(self, arrival: Arrival, now: Instant, out: Outbox) -> None:
        """Ask the source whether the move is still active. It replies with ABORT if not."""
        if not arrival.ours:
            copied = MoveCopied(arrival.request.move, arrival.root if arrival.stage is Stage.STAGED else NO_COPY)
            self._direct.send(arrival.source, MessageType.MOVE_COPIED, copied, now, out)

    def _ask_later(self, arrival: Arrival, now: Instant) -> None:
        """Set a timer to ask the source whether the move is still active.

        If the source is unreachable when the timer fires, the handoff is treated as overdue (see `_late`). By then,
        the borrower has given up on the run and is restarting the task.
        """

        def ask(then: Instant, out: Outbox) -> None:
            if self._direct.reaches(arrival.source):
                self._ask(arrival, then, out)
                self._ask_later(arrival, then)
            else:
                self._late(arrival, then, out)

        self._context.timers.set(("arrival", arrival.request.move), now + PATIENCE, ask)

    def _late(self, arrival: Arrival, now: Instant, out: Outbox) -> None:
        """Drop an incoming move whose handoff is overdue.

        If the move is for a conversation and all of its files have arrived, it is kept longer. The source may already
        have sent the handoff and deleted its own copy of the conversation.
        """
        if arrival.ours:
            return
        forget = partial(self._forget, arrival, "timed out waiting for the handoff")
        if arrival.stage is Stage.STAGED and arrival.request.state is not None:
            self._unreserve(arrival, now, out)
            self._context.timers.set(("arrival", arrival.request.move), now + CONVERSATION_S * SECOND, forget)
        else:
            forget(now, out)

    def _on_abort(self, peer: PeerId, abort: MoveAbort, now: Instant, out: Outbox) -> None:
        arrival = self._arrivals[abort.move]
        if not arrival.ours:
            self._forget(arrival, "the source aborted the migration", now, out)

    # from HANDOFF on

    def _on_handoff(self, peer: PeerId, handoff: MoveHandoff, now: Instant, out: Outbox) -> None:
        """Take ownership of the agent.

        Ownership is persisted before the reply that lets the source forget the agent.
        """
        arrival = self._arrivals[handoff.move]
        if arrival.staged is not None and not arrival.ours:
            permit = self._permit(arrival.request)
            if permit is None or not permit.is_token(handoff.token):
                self._forget(arrival, "the source could not prove that it was running the task", now, out)
            else:
                news = {"epoch": max(1, handoff.epoch), "usage": handoff.usage, "token": handoff.token}
                self._take(arrival, msgspec.structs.replace(arrival.staged, **news), now, out)
        self._say_active(peer, handoff, now, out)

    def _take(self, arrival: Arrival, staged: Staged, now: Instant, out: Outbox) -> None:
        request = arrival.request
        self._take_conversation(arrival, staged, now, out)
        self._enter(arrival, Stage.TAKEN, out)
        self._context.counters["moves_taken"] += 1
        if request.idle_s:
            self._forget(arrival, "the conversation was migrated to this node", now, out)
            return
        self._save(arrival, staged, out)
        self._moves.back(request, out)
        self._give_up_later(arrival, now)
        if arrival.wanted or now < arrival.fresh_until:
            self._resume(arrival, now, out)

    def _say_active(self, peer: PeerId, handoff: MoveHandoff, now: Instant, out: Outbox) -> None:
        self._direct.send(peer, MessageType.MOVE_ACTIVE, MoveActive(move=handoff.move), now, out)

    def _take_conversation(self, arrival: Arrival, staged: Staged, now: Instant, out: Outbox) -> None:
        """Store the state that an incoming conversation had after its last completed turn.

        If the move also includes a running turn, this state allows the turn to be restarted after a lost run.
        """
        request, conversations = arrival.request, self._lender.conversations
        if request.state is None or conversations.held(arrival.borrower, request.order.conversation):
            return
        conversation = Conversation(
            borrower=arrival.borrower,
            id=request.order.conversation,
            type=request.type,
            version=request.version,
            preset=request.preset,
            state=request.state,
            ends_ms=self._context.wall_ms(now) + min(request.idle_s or CONVERSATION_S, CONVERSATION_S) * 1000,
            run=request.order.run,
            permit=request.order.permit,
            token=staged.token,
            epoch=staged.epoch,
            dependencies=request.dependencies,
            confined=request.confined,
            size=arrival.state_size,
        )
        conversations.keep(conversation, now, out)
        if request.idle_s:
            conversations.announce(conversation, now, out)

    def _resume(self, arrival: Arrival, now: Instant, out: Outbox) -> None:
        """Resume the run from its checkpoint. After a restart of this node, wait until an agent is ready for it."""
        request, staged = arrival.request, arrival.staged
        if staged is None or self._arrivals.get(request.move) is not arrival:
            return
        lent = self._roster.leases.get(request.lease.id)
        if lent is None:
            pool = self._roster.pools.get(request.type)
            is_starting = pool is not None and self._roster.schema_hash(pool) is None
            if not is_starting and (why := self._refusal(request, now)):
                self._forget(arrival, why, now, out)
                return
            if isinstance(found := self._agent_for(request, now), str):
                self._context.timers.set(("resume", request.move), now + AGAIN, partial(self._resume, arrival))
                return
            lent = self._lending.reserve(found, request.lease, arrival.borrower, now, out)
        self._cancel_timers(arrival)
        agent, order = lent.agent, msgspec.structs.replace(request.order, token=staged.token)
        agent.epoch = max(agent.epoch, staged.epoch)
        lent.lease = msgspec.structs.replace(lent.lease, epoch=agent.epoch)
        run = Run(
            order,
            lent,
            agent.pool,
            request.key or order.key,
            confined=request.confined,
            checkpoint=staged.root,
            moved=TaskMoved(order.permit, agent.epoch, agent.name, order.token) if order.permit else None,
            spent_before=staged.usage,
            schema=request.schema,
        )
        self._lending.resume(run, now, out)

    def _wanted(self, arrival: Arrival, now: Instant, out: Outbox) -> None:
        """Record that the borrower has asked this node for an arriving run, so it may start after HANDOFF."""
        arrival.wanted = True
        if arrival.ours:
            self._give_up_later(arrival, now)
            self._resume(arrival, now, out)

    def _give_up_later(self, arrival: Arrival, now: Instant) -> None:
        give_up = partial(self._forget, arrival, "the borrower did not claim the migrated run in time")
        self._context.timers.set(("arrival", arrival.request.move), now + LEASE_TTL + OWNER_GRACE, give_up)

    def _has_left(self, arrival: Arrival) -> bool:
        came = 0 if arrival.staged is None else arrival.staged.epoch
        return any(0 < came < handoff.epoch for handoff in self._moves.handoffs(arrival.request))

    # bookkeeping

    def _enter(self, arrival: Arrival, stage: Stage, out: Outbox, why: str | None = None) -> None:
        request, source = arrival.request, self._context.name_of_peer(arrival.source)
        arrival.stage = ARRIVALS.step(
            request.move.hex(), arrival.stage, stage, out, run=request.order.run, source=source, why=why
        )

    def _save(self, arrival: Arrival, staged: Staged, out: Outbox) -> None:
        arrival.staged = staged
        out.persist(RecordKind.ARRIVAL, cbor.encode_struct(staged))

    def _forget(self, arrival: Arrival, why: str, now: Instant, out: Outbox) -> None:
        """Drop an arrival whose run has ended, or whose move was aborted."""
        self._remove(arrival)
        self._enter(arrival, Stage.OVER, out, why)
        if arrival.staged is not None:
            self._save(arrival, msgspec.structs.replace(arrival.staged, over=True), out)
        self._unreserve(arrival, now, out)

    def _unreserve(self, arrival: Arrival, now: Instant, out: Outbox) -> None:
        lent = self._roster.leases.get(arrival.request.lease.id)
        if lent is not None and lent.state is LentState.RESERVED:
            self._lending.end(lent, "", now, out)

    def _remove(self, arrival: Arrival) -> None:
        del self._arrivals[arrival.request.move]
        self._roster.arriving.pop(arrival.request.lease.id, None)
        self._cancel_timers(arrival)

    def _cancel_timers(self, arrival: Arrival) -> None:
        for timer in ("arrival", "expected", "resume"):
            self._context.timers.cancel((timer, arrival.request.move))

    def _needed(self, now: Instant) -> list[bytes]:
        return [root for one in self._arrivals.values() for root in (one.root, *one.request.directories()) if root]
