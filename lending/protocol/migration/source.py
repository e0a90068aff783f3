"""Moves: a running agent moves to another node, and resumes there where it stopped.

      step        what happens                                           durable
    1 REQUEST     the source asks a node with a free agent               –
    2 VALIDATE    policies, type and version                             –
    3 ACCEPT      that agent is reserved for a while                     –
    4 PREPARE     a copy is transferred while the agent works            chunks
    5 CHECKPOINT  the agent ends its step, and its last process exits    –
    6 TRANSFER    the changes since the copy are transferred             chunks
    7 CONFIRM     the destination has everything on disk                 chunks
    8 RELEASE     the source writes HANDOFF, sends it, drops the agent   source: HANDOFF
    9 ACTIVE      the destination starts the agent                       –

This is the source's side; `lending.protocol.migration.target` is the destination's. The source decides, and there
is no coordinator. Until HANDOFF is on its disk, the source owns the agent, and resumes it after any failure. After
that, the source never runs it again, and resends HANDOFF until the destination answers. If the destination never
returns, the borrower's lease ends, and its task restarts elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from typing import Any

import msgspec
from msgspec import Struct

from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.leases.offers import Requirements
from lending.protocol.commands.task_commands import CancelMove, GetMoves, MoveAgent, ReclaimMove
from lending.protocol.common.transitions import Transitions
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.agent_io import CopyRun, DropRun, FreezeRun, RunCopied, ThawRun
from lending.protocol.lender.lending import Lending
from lending.protocol.lender.roster import Run, borrower_of, run_name
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import Offer
from lending.protocol.migration.departures import Departures, Work
from lending.protocol.migration.messages import (
    MoveAbort,
    MoveActive,
    MoveAnswer,
    MoveCopied,
    MoveCopy,
    MoveHandoff,
    MoveRequest,
)
from mesh.protocol.commands import Failure, FailureKind, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.names import swarm_named
from mesh.protocol.core.notices import Banned, Departed
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.messages import Bytes16, Bytes32, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType
from zenmesh import results

ANSWER = seconds(10)  # the timeout for MOVE_ANSWER
PATIENCE = seconds(120)  # the timeout for a silent destination; then the agent resumes at the source
OWN_COPY = seconds(1200)  # the longest time that the source may need to make a copy
LOOK = seconds(10)  # the interval for checking whether the destination has fetched more data
AGAIN = seconds(2)  # the interval for resending an unanswered HANDOFF
UNSURE = seconds(60)  # a move becomes UNCERTAIN if HANDOFF is unanswered for this long
KEEP = 200  # the most ended moves that are remembered
OVER = "the task ended during the migration"
CONTINUED = "the conversation continued or ended during the migration"
MAX_EPOCH = (1 << 63) - 1


class Step(StrEnum):
    """The steps of a move at its source."""

    REQUEST = "REQUEST"
    VALIDATE = "VALIDATE"
    ACCEPT = "ACCEPT"
    PREPARE = "PREPARE"
    CHECKPOINT = "CHECKPOINT"
    TRANSFER = "TRANSFER"
    CONFIRM = "CONFIRM"
    RELEASE = "RELEASE"
    ACTIVE = "ACTIVE"


class MoveState(StrEnum):
    """The overall state of a move.

    UNCERTAIN means that the agent was handed off, but the destination has not confirmed it.
    """

    MOVING = "MOVING"
    DONE = "DONE"
    ABORTED = "ABORTED"
    UNCERTAIN = "UNCERTAIN"


MOVES: Transitions[Step | MoveState] = Transitions(
    TraceKind.MOVE,
    {
        None: (Step.REQUEST,),
        Step.REQUEST: (Step.VALIDATE, MoveState.ABORTED),
        Step.VALIDATE: (Step.VALIDATE, Step.ACCEPT, MoveState.ABORTED),  # VALIDATE again: the next node is asked
        Step.ACCEPT: (Step.PREPARE, Step.TRANSFER),  # TRANSFER: an idle conversation has no agent to stop
        Step.PREPARE: (Step.CHECKPOINT, MoveState.ABORTED),
        Step.CHECKPOINT: (Step.TRANSFER, MoveState.ABORTED),
        Step.TRANSFER: (Step.CONFIRM, MoveState.ABORTED),
        Step.CONFIRM: (Step.RELEASE,),
        # ABORTED: the borrower or the destination left the federation.
        Step.RELEASE: (Step.ACTIVE, MoveState.UNCERTAIN, MoveState.ABORTED),
        MoveState.UNCERTAIN: (Step.ACTIVE, MoveState.ABORTED),  # ABORTED: the same, or `migration reclaim`
        Step.ACTIVE: (MoveState.DONE,),
    },
)


class Handoff(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a MOVE record, which stores the handoff of an agent to another node.

    The `over` flag is set once the destination has answered. The `back` flag is set when this node stops forwarding
    the agent's requests to the destination, either because the agent has moved back or because the destination is
    lost.
    """

    move: Bytes16
    agent: str
    run: str
    lease: Bytes16
    destination: str
    to: str
    root: Bytes32
    epoch: Natural
    over: bool = False
    back: bool = False
    usage: Usage = NO_USAGE
    conversation: str = ""
    token: bytes = b""


@dataclass(slots=True)
class Move:
    """An outgoing move, for which this node is the source."""

    id: bytes
    agent: str
    run: str
    conversation: str = ""  # if it moves between two turns
    work: Work | None = None  # cleared when the work is handed off or the move is aborted
    to: str = ""  # the name of a swarm
    destination: PeerId | None = None
    wanted: str | None = None  # the swarm that was asked for
    state: MoveState = MoveState.MOVING
    step: Step = Step.REQUEST
    cause: str = ""
    size: int = 0
    sent: int = 0
    root: bytes = b""
    stopped_at: Instant | None = None
    pause: int = 0  # microseconds for which the agent was stopped, as measured by the source
    tried: dict[PeerId, str] = field(default_factory=dict)  # the nodes that did not accept it, and why
    offered: list[bytes] = field(default_factory=list)  # copies that the destination may fetch
    handoff: Handoff | None = None
    waiters: list[int] = field(default_factory=list)


class Moves(Service):
    """Handles outgoing moves, for which this node is the source."""

    name = "moves"

    def __init__(
        self, context: Context, direct: Direct, parts: LenderState, lending: Lending, borrowing: Borrowing
    ) -> None:
        self._context = context
        self._direct = direct
        self._roster = parts.roster
        self._conversations = parts.conversations
        self._files = parts.files
        self._destinations = parts.destinations
        self._lending = lending
        self._borrowing = borrowing
        self.departures = Departures(context, direct, parts)
        self._moves: dict[bytes, Move] = {}
        parts.files.keep_found(self.name, self._needed)

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.MOVE_ANSWER: Heard(MoveAnswer, self._on_answer),
            MessageType.MOVE_COPIED: Heard(MoveCopied, self._on_copied),
            MessageType.MOVE_ACTIVE: Heard(MoveActive, self._on_active),
        }
        parties, otherwise = {Sender.DESTINATION: self._is_destination}, {MessageType.MOVE_COPIED: self._repeat_abort}
        return self._direct.table(guarded(self._context, heard, parties, otherwise))

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {RunCopied: self._run_copied, Departed: self._on_departed, Banned: self._on_banned}

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            MoveAgent: self._move_agent,
            GetMoves: self._show,
            CancelMove: refusable(self._cancel),
            ReclaimMove: refusable(self._reclaim),
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.MOVE:
            return False
        handoff = cbor.decode_as(body, Handoff)
        move = Move(
            handoff.move,
            handoff.agent,
            handoff.run,
            handoff.conversation,
            to=handoff.to,
            destination=PeerId(handoff.destination),
        )
        move.step, move.root, move.handoff = Step.ACTIVE if handoff.over else Step.RELEASE, handoff.root, handoff
        move.state = MoveState.DONE if handoff.over else MoveState.UNCERTAIN
        self._moves[move.id] = move
        if handoff.back:
            self._stop_forwarding(handoff)
        else:
            self._roster.forwarding[borrower_of(handoff.run), handoff.lease] = PeerId(handoff.destination)
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        for move in self._moves.values():
            if move.handoff is not None:
                yield RecordKind.MOVE, cbor.encode_struct(move.handoff)

    def begin(self, now: Instant, out: Outbox) -> None:
        """At startup, resend the handoffs that were still unanswered before the restart."""
        for move in self._moves.values():
            if move.state is MoveState.UNCERTAIN:
                self._hand_over(move, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Resend unconfirmed handoffs to a destination that has reconnected.

        A task that is being moved is stalled until its handoff arrives.
        """
        for move in self._moves.values():
            if move.destination == link.peer:
                self._hand_over(move, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Handle a disconnection by giving up on the moves to that peer that have not been handed off yet.

        If a move has not copied any files yet, it tries another destination. Otherwise it is aborted, and its agent
        resumes on this node.
        """
        for move in self._before_handoff():
            if move.destination == link.peer:
                self._give_up(move, f"the connection to {move.to} was lost", now, out)

    def _on_banned(self, banned: Banned, now: Instant, out: Outbox) -> None:
        """Treat a ban like a disconnection, because the destination's answers are now ignored."""
        for move in self._before_handoff():
            if move.destination is not None and self._context.swarm_of(move.destination) == banned.swarm:
                self._give_up(move, f"{move.to} was banned for violating the protocol", now, out)

    def _before_handoff(self) -> list[Move]:
        return [move for move in self._moves.values() if move.state is MoveState.MOVING and move.handoff is None]

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        """End each move whose borrower or destination has left the federation, and stop forwarding its requests."""
        why = "the borrower or the destination is no longer a member of the federation"
        for move in list(self._moves.values()):
            if borrower_of(move.run) in departed.peers or move.destination in departed.peers:
                if move.handoff is None:
                    self._abort(move, why, now, out)
                elif not (move.handoff.over and move.handoff.back):
                    self._write_off(move, move.handoff, why, now, out)

    def under_way(self) -> Iterator[tuple[PeerId | None, str]]:
        """Yield the other node and a status message for each move that has not ended."""
        for move in self._moves.values():
            if move.state in (MoveState.MOVING, MoveState.UNCERTAIN):
                yield (
                    move.destination,
                    f"the migration of {move.agent} to {move.to} is {move.state} at step {move.step}",
                )

    def all(self) -> list[Move]:
        return list(self._moves.values())

    def movable(self) -> list[str]:
        """Return the agents whose run can be resumed on another node."""
        return [run.lent.agent.name for run in self._roster.runs.values() if not self.departures.why_immobile(run)]

    # before HANDOFF

    def obstacle(self, work: Work, now: Instant) -> str:
        """Return why the work cannot move to any node now, or an empty string if there is a candidate."""
        request = self.departures.request(bytes(16), work, now)
        return self.departures.why_immobile(work) or self._choose(request, None, {}, now)[1]

    def start(self, work: Work, wanted: str | None, now: Instant, out: Outbox) -> Move | Failure:
        """Start moving a run or a conversation."""
        request = self.departures.request(self._context.rng.bytes(16), work, now)
        agent, run = request.lease.agent, run_name(work.borrower, request.order.run)
        if why := self.departures.why_immobile(work):
            return Failure(kind=FailureKind.REJECTED, message=f"cannot migrate {agent}: {why}")
        if wanted is not None and swarm_named(self._context.chain, wanted) == self._context.me.swarm:
            return Failure(kind=FailureKind.USAGE, message=f"{agent} is already at {wanted}: specify another swarm")
        unknown = wanted is not None and not self._offers(request, wanted)
        if unknown and (refusal := self._borrowing.refusal(request.type, wanted, now)) is not None:
            return refusal
        if any(move.work is work for move in self._moves.values()):
            return Failure(
                kind=FailureKind.REJECTED, message=f"{agent} is already being migrated: see `zenmesh migration list`"
            )
        conversation = "" if isinstance(work, Run) else work.id
        move = self._moves[request.move] = Move(request.move, agent, run, conversation, work, wanted=wanted)
        MOVES.step(move.id.hex(), None, Step.REQUEST, out, agent=agent, run=request.order.run)
        self._context.counters["moves_started"] += 1
        self._ask_next(move, now, out)
        return move

    def _enter(self, move: Move, then: Step | MoveState, out: Outbox) -> None:
        was = move.step if move.state is MoveState.MOVING else move.state
        run = move.run.rpartition("@")[0]
        MOVES.step(move.id.hex(), was, then, out, run=run, to=move.to or None, why=move.cause or None)
        if isinstance(then, Step):
            move.step, move.state = then, MoveState.MOVING
        else:
            move.state = then

    def _work_or_abort(self, move: Move, now: Instant, out: Outbox) -> Work | None:
        if move.work is None or not self.departures.is_current(move.work):
            self._abort(move, CONTINUED if move.conversation else OVER, now, out)
        elif move.destination and (why := self.departures.why_blocked(move.work.borrower, move.destination)):
            self._abort(move, f"{move.to}: {why}", now, out)
        else:
            return move.work
        return None

    def _choose(
        self, request: MoveRequest, wanted: str | None, tried: Mapping[PeerId, str], now: Instant
    ) -> tuple[PeerId | None, str]:
        return self.departures.choose(request, self._offers(request, wanted), tried, now)

    def _offers(self, request: MoveRequest, wanted: str | None) -> list[tuple[PeerId, Offer]]:
        """Return the possible destinations for a move, each with its offer.

        These are the pools of the requested type that are lent either to this node or specifically to the work's
        borrower.
        """
        offers = self._destinations.lending_to(PeerId(request.borrower), request.type)
        members = self._context.me.swarm, *self._context.others()  # blocked ones too, so that a refusal names them
        want = Requirements("", request.type, swarms=members, despite_block=members)
        offers.update(self._borrowing.offers.matching(want))
        swarm = None if wanted is None else swarm_named(self._context.chain, wanted)
        return [row for row in offers.items() if swarm in (None, self._context.swarm_of(row[0]))]

    def _ask_next(self, move: Move, now: Instant, out: Outbox) -> None:
        """Send MOVE_REQUEST to the next eligible node, or abort the move if none is left.

        Eligibility is checked first, because the request reveals the task to its recipient.
        """
        if (work := self._work_or_abort(move, now, out)) is None:
            return
        request = self.departures.request(move.id, work, now, asleep=self._lending.is_asleep(work.borrower))
        peer, why = self._choose(request, move.wanted, move.tried, now)
        if peer is None:
            self._abort(move, why, now, out)
            return
        move.destination, move.to = peer, self._context.name_of_peer(peer)
        self._enter(move, Step.VALIDATE, out)
        self._send(move, MessageType.MOVE_REQUEST, request, now, out)

    def _give_up(self, move: Move, why: str, now: Instant, out: Outbox) -> None:
        """Handle an unresponsive destination: try another node if no files have been sent yet, otherwise abort."""
        if move.step is Step.VALIDATE:
            assert move.destination is not None, "the migration must have a destination"
            self._send_abort(move.destination, move.id, "the source node is trying a different destination", now, out)
            move.tried[move.destination] = why
            self._ask_next(move, now, out)
        else:
            self._abort(move, why, now, out)

    def _is_destination(self, peer: PeerId, body: Any) -> bool:
        move = self._moves.get(body.move)
        return move is not None and move.destination == peer and move.state is not MoveState.ABORTED

    def _repeat_abort(self, peer: PeerId, copied: MoveCopied, now: Instant, out: Outbox) -> None:
        """Send MOVE_ABORT to a destination that does not know that the move has ended.

        This happens if this node restarted or was disconnected when the move ended.
        """
        self._send_abort(peer, copied.move, "the agent remains at the source", now, out)

    def _send_abort(self, peer: PeerId, move: bytes, why: str, now: Instant, out: Outbox) -> None:
        self._direct.send(peer, MessageType.MOVE_ABORT, MoveAbort(move=move, reason=why), now, out)

    def _on_answer(self, peer: PeerId, answer: MoveAnswer, now: Instant, out: Outbox) -> None:
        move = self._moves[answer.move]
        if move.step is not Step.VALIDATE or (work := self._work_or_abort(move, now, out)) is None:
            return
        if answer.reason:
            move.tried[peer] = f"{move.to}: {answer.reason}"
            self._ask_next(move, now, out)
            return
        self._enter(move, Step.ACCEPT, out)
        for root in self.departures.request(move.id, work, now).directories():
            self._offer(move, root)
        if isinstance(work, Run):
            self._enter(move, Step.PREPARE, out)
            out.add(Instruct(order=CopyRun(run=move.run)))
            self._wait(move, now, OWN_COPY)
        else:
            assert work.state is not None, "the conversation's state must be stored on this node"
            move.stopped_at = now
            self._send_copy(move, work.state, now, out, final=True)

    def _run_copied(self, copied: RunCopied, now: Instant, out: Outbox) -> None:
        """Send the destination a copy that the runtime has made.

        A copy made after the agent stopped is the final one.
        """
        copying = (Step.PREPARE, Step.CHECKPOINT)
        moves = [one for one in self._moves.values() if one.run == copied.run and one.state is MoveState.MOVING]
        move = next((one for one in moves if one.step in copying), None)
        if move is not None and copied.error:
            if self._work_or_abort(move, now, out) is not None:
                self._abort(move, f"failed to copy the agent's directory: {copied.error}", now, out)
        elif move is not None and copied.final == (move.step is Step.CHECKPOINT):
            move.size = copied.size
            self._send_copy(move, copied.root, now, out, final=copied.final)
        elif copied.final and not any(one.step is Step.TRANSFER for one in moves):
            out.add(Instruct(order=ThawRun(run=copied.run)))  # the move that froze it has since been aborted

    def _send_copy(self, move: Move, root: bytes, now: Instant, out: Outbox, *, final: bool) -> None:
        move.root = root
        self._offer(move, root)
        if final:
            self._enter(move, Step.TRANSFER, out)
        self._send(move, MessageType.MOVE_COPY, MoveCopy(move=move.id, root=root, final=final), now, out)

    def _offer(self, move: Move, root: bytes) -> None:
        assert move.destination is not None, "the migration must have a destination"
        if root not in move.offered:
            self._files.offer(root, move.destination)
            move.offered.append(root)

    def _on_copied(self, peer: PeerId, copied: MoveCopied, now: Instant, out: Outbox) -> None:
        move = self._moves[copied.move]
        if move.handoff is not None and move.handoff.over:  # the sender has lost its record of the handoff
            self._send_abort(peer, move.id, "the migration has already ended", now, out)
            return
        if move.step not in (Step.PREPARE, Step.TRANSFER) or (work := self._work_or_abort(move, now, out)) is None:
            return
        if copied.root != move.root:  # not a confirmation: the destination only asks if the move is still active
            return
        if copied.error:
            self._abort(move, f"{move.to}: {copied.error}", now, out)
            return
        move.sent = move.size = move.size or self._served(move)
        if move.step is Step.PREPARE:
            move.stopped_at = now
            self._enter(move, Step.CHECKPOINT, out)
            out.add(Instruct(order=FreezeRun(run=move.run)))
            self._wait(move, now, OWN_COPY)
        else:
            self._enter(move, Step.CONFIRM, out)
            self._release(move, work, peer, now, out)

    # from HANDOFF on

    def _release(self, move: Move, work: Work, to: PeerId, now: Instant, out: Outbox) -> None:
        """Persist the handoff, then send it."""
        lease = self.departures.request(move.id, work, now).lease
        move.work = None
        move.handoff = Handoff(
            move=move.id,
            agent=move.agent,
            run=move.run,
            lease=lease.id,
            destination=to,
            to=move.to,
            root=move.root,
            epoch=min(lease.epoch + 1, MAX_EPOCH),
            usage=work.usage if isinstance(work, Run) else NO_USAGE,
            conversation=move.conversation,
            token=work.order.token if isinstance(work, Run) else work.token,
        )
        out.persist(RecordKind.MOVE, cbor.encode_struct(move.handoff))
        self._enter(move, Step.RELEASE, out)
        self._context.timers.cancel(("move", move.id))
        if isinstance(work, Run):
            self._lending.moved(work, to, now, out)
            out.add(Instruct(order=DropRun(run=move.run)))  # it never runs here again, so the agent is free
        else:
            self._conversations.moved(work, to, now, out)
        self._hand_over(move, now, out)

    def _hand_over(self, move: Move, now: Instant, out: Outbox) -> None:
        """Repeat HANDOFF until the destination answers."""
        handoff = move.handoff
        if handoff is None or handoff.over or move.destination is None:
            return
        if move.state is MoveState.MOVING and move.stopped_at is not None and now - move.stopped_at > UNSURE:
            move.cause = f"{move.to} is not responding"
            self._enter(move, MoveState.UNCERTAIN, out)
            self._answer_waiters(move, out)
        message = MoveHandoff(move.id, handoff.root, handoff.epoch, handoff.usage, handoff.token)
        self._direct.send(move.destination, MessageType.MOVE_HANDOFF, message, now, out)
        self._context.timers.set(("handoff", move.id), now + AGAIN, partial(self._hand_over, move))

    def _on_active(self, peer: PeerId, active: MoveActive, now: Instant, out: Outbox) -> None:
        move = self._moves[active.move]
        if move.handoff is None or move.handoff.over:
            return
        move.handoff = msgspec.structs.replace(move.handoff, over=True)
        out.persist(RecordKind.MOVE, cbor.encode_struct(move.handoff))
        move.cause = ""
        self._enter(move, Step.ACTIVE, out)
        self._enter(move, MoveState.DONE, out)
        move.pause = 0 if move.stopped_at is None else now - move.stopped_at
        self._context.timers.cancel(("handoff", move.id))
        self._context.counters["moves_done"] += 1
        self._clean_up(move, out)

    def _abort(self, move: Move, why: str, now: Instant, out: Outbox) -> None:
        """Abort the move, and resume the agent here. Allowed only before HANDOFF."""
        assert move.handoff is None, "a move cannot be aborted after HANDOFF"
        if move.state is not MoveState.MOVING:
            return
        if move.destination is not None:
            self._send_abort(move.destination, move.id, why, now, out)
        if move.stopped_at is not None and not move.conversation:
            out.add(Instruct(order=ThawRun(run=move.run)))
        move.work, move.cause = None, why
        self._enter(move, MoveState.ABORTED, out)
        self._context.counters["moves_aborted"] += 1
        self._clean_up(move, out)

    def _clean_up(self, move: Move, out: Outbox) -> None:
        self._context.timers.cancel(("move", move.id))
        for root in move.offered:
            if move.destination is not None:
                self._files.withdraw(root, move.destination, arrived=move.state is not MoveState.ABORTED)
        move.offered.clear()
        self._answer_waiters(move, out)
        over = [one.id for one in self._moves.values() if one.state in (MoveState.DONE, MoveState.ABORTED)]
        for id_ in over[: max(0, len(over) - KEEP)]:
            handoff = self._moves.pop(id_).handoff
            if handoff is not None:
                self._stop_forwarding(handoff)

    def _send(self, move: Move, kind: MessageType, body: msgspec.Struct, now: Instant, out: Outbox) -> None:
        assert move.destination is not None, "the migration must have a destination"
        if self._direct.send(move.destination, kind, body, now, out):
            self._wait(move, now, ANSWER if move.step is Step.VALIDATE else PATIENCE)
        else:
            self._give_up(move, f"failed to send {kind.name} to {move.to}: see the node's log", now, out)

    def _wait(self, move: Move, now: Instant, patience: Instant) -> None:
        """Set a timer that gives up on the destination after `patience`.

        The timer restarts as long as the destination keeps fetching data.
        """
        before = self._served_in_all(move)

        def look(then: Instant, out: Outbox) -> None:
            if self._served_in_all(move) > before:
                self._wait(move, then, patience)
            elif then < now + patience:
                self._context.timers.set(("move", move.id), then + LOOK, look)
            else:
                self._give_up(move, f"{move.to}: step {move.step} timed out", then, out)

        self._context.timers.set(("move", move.id), now + min(LOOK, patience), look)

    def _served(self, move: Move) -> int:
        """Return how many bytes of the move's current copy were sent to the destination."""
        return 0 if move.destination is None else self._files.served(move.root, move.destination)

    def _served_in_all(self, move: Move) -> int:
        to = move.destination
        return 0 if to is None else sum(self._files.served(root, to) for root in move.offered)

    def _needed(self, now: Instant) -> list[bytes]:
        return [root for move in self._moves.values() for root in move.offered]

    def _stop_forwarding(self, handoff: Handoff) -> None:
        self._roster.forwarding.pop((borrower_of(handoff.run), handoff.lease), None)

    # agents that come back

    def handoffs(self, request: MoveRequest) -> list[Handoff]:
        """Return the records of this node's earlier handoffs of the lease in `request`.

        The list is empty unless the lease previously moved away from this node and is now moving back.
        """
        given = [move.handoff for move in self._moves.values() if move.handoff is not None]
        return [one for one in given if (one.lease, borrower_of(one.run)) == (request.lease.id, request.borrower)]

    def taken(self, peer: PeerId, request: MoveRequest, now: Instant, out: Outbox) -> None:
        """Treat `peer`'s request to move a lease back to this node as confirmation of the earlier handoff.

        The peer can only make this request if it has received the handoff.
        """
        for handoff in self.handoffs(request):
            if handoff.destination == peer and not handoff.over:
                self._on_active(peer, MoveActive(move=handoff.move), now, out)

    def back(self, request: MoveRequest, out: Outbox) -> None:
        """Stop forwarding a borrower's requests to another node, because its agent has moved back to this node."""
        for handoff in self.handoffs(request):
            self._stop_forwarding(handoff)
            if not handoff.back:
                back = self._moves[handoff.move].handoff = msgspec.structs.replace(handoff, back=True)
                out.persist(RecordKind.MOVE, cbor.encode_struct(back))

    # commands

    def _move_agent(self, request_id: int, operation: MoveAgent, now: Instant, out: Outbox) -> None:
        work = self.departures.find(operation.agent)
        started = work if isinstance(work, Failure) else self.start(work, operation.swarm, now, out)
        if isinstance(started, Failure):
            out.reply(request_id, started)
        elif operation.wait and started.state is MoveState.MOVING:
            started.waiters.append(request_id)
        else:
            out.reply(request_id, Success(result=self.row(started)))

    def _answer_waiters(self, move: Move, out: Outbox) -> None:
        for request_id in move.waiters:
            out.reply(request_id, Success(result=self.row(move)))
        move.waiters.clear()

    def row(self, move: Move) -> results.Move:
        """Return a move as a row for the API."""
        return {
            "id": move.id.hex(),
            "agent": move.agent,
            "conversation": move.conversation or None,
            "from": self._context.me.name,
            "to": move.to or None,
            "state": move.state.value,
            "step": move.step.value,
            "bytes": min(move.size, max(move.sent, self._served(move))),
            "total": move.size,
            "pause_ms": move.pause // 1000 if move.state is MoveState.DONE else None,
            "cause": move.cause or None,
        }

    def _show(self, request_id: int, operation: GetMoves, now: Instant, out: Outbox) -> None:
        beginning = operation.move or ""
        rows = [self.row(move) for move in self._moves.values() if move.id.hex().startswith(beginning)]
        out.reply(request_id, Success(result=results.Moves(migrations=rows)))

    def _find(self, beginning: str) -> Move:
        found = [move for move in self._moves.values() if move.id.hex().startswith(beginning)]
        if len(found) == 1:
            return found[0]
        message = f"{len(found) or 'no'} migrations match the ID {beginning}: see `zenmesh migration list`"
        raise Refused(FailureKind.USAGE, message)

    def _cancel(self, request_id: int, operation: CancelMove, now: Instant, out: Outbox) -> None:
        move = self._find(operation.move)
        if move.state is not MoveState.MOVING or move.handoff is not None:
            message = f"the migration can no longer be cancelled: it is {move.state} at step {move.step}"
            raise Refused(FailureKind.REJECTED, message)
        self._abort(move, "the migration was cancelled", now, out)
        out.reply(request_id, Success(result=self.row(move)))

    def _reclaim(self, request_id: int, operation: ReclaimMove, now: Instant, out: Outbox) -> None:
        """Abort an UNCERTAIN move at the operator's request.

        This is never done automatically, because only the operator can know that the destination will never run the
        agent.
        """
        move = self._find(operation.move)
        if move.handoff is None or move.state is not MoveState.UNCERTAIN:
            message = f"only an UNCERTAIN migration can be reclaimed: this one is {move.state} at step {move.step}"
            raise Refused(FailureKind.REJECTED, message)
        self._write_off(move, move.handoff, f"{move.to} was declared lost, so the task will be restarted", now, out)
        out.reply(request_id, Success(result=self.row(move)))

    def _write_off(self, move: Move, handoff: Handoff, why: str, now: Instant, out: Outbox) -> None:
        """Give up on a move's destination, and stop forwarding requests to it.

        If the destination never confirmed the handoff, the move is marked as aborted.
        """
        move.handoff = msgspec.structs.replace(handoff, over=True, back=True)
        out.persist(RecordKind.MOVE, cbor.encode_struct(move.handoff))
        self._context.timers.cancel(("handoff", move.id))
        self._stop_forwarding(move.handoff)
        if not handoff.over:
            move.cause = why
            self._enter(move, MoveState.ABORTED, out)
            self._clean_up(move, out)
