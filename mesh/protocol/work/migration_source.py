"""Moves: a running agent goes to another node, and goes on there where it stopped.

     step         what happens                                       durable
    1 REQUEST     the source asks a node with a free place           –
    2 VALIDATE    policies, type and version                         –
    3 ACCEPT      the place is reserved for a while                  –
    4 PREPARE     a copy travels while the agent works               chunks
    5 CHECKPOINT  the agent ends its step, its last process is gone  –
    6 TRANSFER    what changed since the copy travels                chunks
    7 CONFIRM     the destination has all of it on disk              chunks
    8 RELEASE     the source writes HANDOFF, sends it, and forgets   source: HANDOFF
                  the agent
    9 ACTIVE      the destination starts the agent                   –

This is the source's side; `mesh.protocol.work.migration_target` is the destination's. The source decides, and nobody
coordinates. Before HANDOFF is on its disk, the agent is the source's: whatever breaks, it goes on there. Afterwards
it is not, and the source never runs it again; it sends HANDOFF until the destination answers. If that never comes
back, the borrower's lease ends, and its task begins anew elsewhere.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

import msgspec
from msgspec import Struct

from mesh.protocol.agent_io import CopyRun, DropRun, FreezeRun, RunCopied, ThawRun
from mesh.protocol.commands import Failure, FailureKind, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service
from mesh.protocol.effects import Instruct, RecordKind, Reply
from mesh.protocol.messages import Bytes16, Bytes32, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.work.borrowing import Borrowing, Want
from mesh.protocol.work.commands import CancelMove, Drain, GetMoves, MoveAgent, ReclaimMove
from mesh.protocol.work.files import Files
from mesh.protocol.work.lending import Lending, Working
from mesh.protocol.work.migration_messages import (
    MoveAbort,
    MoveActive,
    MoveAnswer,
    MoveCopied,
    MoveCopy,
    MoveHandoff,
    MoveRequest,
)
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType

ANSWER = seconds(10)  # until a node has said whether it takes an agent
PATIENCE = seconds(120)  # without a sign of the destination; then the agent goes on at the source
OWN_COPY = seconds(1200)  # for the disk of the source
AGAIN = seconds(2)  # between two HANDOFFs without an answer
UNSURE = seconds(60)  # without an answer to HANDOFF: nobody can know from here whether the agent runs
KEEP = 200  # moves that are over
OVER = "its task has ended meanwhile"


class Step(StrEnum):
    """Where a move is."""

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
    """How a move ended, if it did. UNCERTAIN: the agent was handed over, and the other node is silent."""

    MOVING = "MOVING"
    DONE = "DONE"
    ABORTED = "ABORTED"
    UNCERTAIN = "UNCERTAIN"


class Handoff(Struct, frozen=True, array_like=True, kw_only=True):
    """The agent was given away; the body of a MOVE record. `over`: the other node has answered. `back`: whoever
    asks for the agent is not sent there any more, since it has come here again, or that node is lost."""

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


@dataclass(slots=True)
class Move:
    """A move away from this node."""

    id: bytes
    agent: str
    run: str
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
    pause: int = 0  # microseconds in which the agent did not work, as far as the source sees
    since: Instant = 0
    tried: list[PeerId] = field(default_factory=list)
    offered: list[bytes] = field(default_factory=list)  # copies that the destination may fetch
    handoff: Handoff | None = None
    waiters: list[int] = field(default_factory=list)


class Moves(Service):
    """The agents that leave this node."""

    name = "moves"

    def __init__(
        self, context: Context, direct: Direct, lending: Lending, borrowing: Borrowing, files: Files
    ) -> None:
        self._context = context
        self._direct = direct
        self._lending = lending
        self._borrowing = borrowing
        self._files = files
        self._moves: dict[bytes, Move] = {}
        self.gone: Callable[[bytes, int], None] = lambda lease, epoch: None  # handed over, as this epoch
        self._draining: list[int] = []  # requests that wait until no agent works here

    # tables

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._direct.table(
            {
                MessageType.MOVE_ANSWER: Heard(MoveAnswer, self._on_answer),
                MessageType.MOVE_COPIED: Heard(MoveCopied, self._on_copied),
                MessageType.MOVE_ACTIVE: Heard(MoveActive, self._on_active),
            }
        )

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {RunCopied: self._run_copied}

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            MoveAgent: self._move_agent,
            GetMoves: self._show,
            CancelMove: self._cancel,
            ReclaimMove: self._reclaim,
            Drain: self._drain,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.MOVE:
            return False
        handoff = cbor.decode_as(body, Handoff)
        move = Move(handoff.move, handoff.agent, handoff.run, to=handoff.to, destination=PeerId(handoff.destination))
        move.step, move.root, move.handoff = Step.ACTIVE if handoff.over else Step.RELEASE, handoff.root, handoff
        move.state = MoveState.DONE if handoff.over else MoveState.UNCERTAIN
        self._moves[move.id] = move
        if handoff.back:
            self._lending.reclaimed(handoff.lease)
        else:
            self._lending.forwarding[handoff.lease] = PeerId(handoff.destination)
        self.gone(handoff.lease, handoff.epoch)
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        for move in self._moves.values():
            if move.handoff is not None:
                yield RecordKind.MOVE, cbor.encode_struct(move.handoff)

    def begin(self, now: Instant, out: Outbox) -> None:
        """What was handed over before this start is said again."""
        for move in self._moves.values():
            if move.state is MoveState.UNCERTAIN:
                self._hand_over(move, now, out)
        self._keep_files()

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Whoever got an agent and may not know it hears of it now: nobody works on its task."""
        for move in self._moves.values():
            if move.destination == link.peer:
                self._hand_over(move, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Before HANDOFF a broken link ends the move, and the agent goes on here. If nothing was copied yet, another
        node is asked first."""
        for move in list(self._moves.values()):
            if move.destination == link.peer and move.state is MoveState.MOVING and move.handoff is None:
                self._give_up(move, f"the link to {move.to} broke", now, out)

    def under_way(self) -> Iterator[tuple[PeerId | None, str]]:
        """Each move that has not ended: the other node, and a sentence on where it stands."""
        for move in self._moves.values():
            if move.state in (MoveState.MOVING, MoveState.UNCERTAIN):
                yield move.destination, f"the move of {move.agent} to {move.to} is {move.state} at {move.step}"

    # before HANDOFF

    def start(self, agent: str, wanted: str | None, now: Instant, out: Outbox) -> Move | Failure:
        """Have the run of an agent go on elsewhere."""
        working = self._lending.working(agent)
        if isinstance(working, str):
            return Failure(kind=FailureKind.REJECTED, message=f"{agent} does not move: {working}")
        if wanted == self._context.me.name:
            return Failure(kind=FailureKind.USAGE, message=f"{agent} is at {wanted} already: name another swarm")
        if wanted is not None and (refusal := self._borrowing.refusal(working.type, wanted, now)) is not None:
            return refusal
        if any(move.run == working.run and move.state is MoveState.MOVING for move in self._moves.values()):
            return Failure(kind=FailureKind.REJECTED, message=f"{agent} moves already: see `zenmesh migration list`")
        move = Move(self._context.rng.bytes(16), agent, working.run, wanted=wanted, since=now)
        self._moves[move.id] = move
        self._context.counters["moves_started"] += 1
        self._ask_next(move, working, "no other node that can be reached has agents of this type", now, out)
        return move

    def _working(self, move: Move) -> Working | None:
        """The run that moves; None when it has ended."""
        working = self._lending.working(move.agent)
        return None if isinstance(working, str) or working.run != move.run else working

    def _ask_next(self, move: Move, working: Working, why: str, now: Instant, out: Outbox) -> None:
        """Ask the next node that has such agents; first those that have a free one, as far as we know."""
        me = self._context.me.peer
        want = Want("", working.type, swarm=move.wanted)
        offers = sorted(self._borrowing.offers(want), key=lambda row: -row[1].free)
        found = [one for one, _ in offers if one != me and one not in move.tried and self._direct.reaches(one)]
        if not found:
            self._abort(move, why, now, out)
            return
        peer = move.destination = found[0]
        move.tried.append(peer)
        move.to, move.step = self._context.name_of_peer(peer), Step.VALIDATE
        request = MoveRequest(
            move=move.id,
            type=working.type,
            version=working.version,
            borrower=working.borrower,
            lease=working.lease,
            order=working.order,
        )
        self._send(move, MessageType.MOVE_REQUEST, request, now, out)

    def _give_up(self, move: Move, why: str, now: Instant, out: Outbox) -> None:
        """Nothing comes from the destination: another one is asked, if this one has got nothing yet."""
        working = self._working(move)
        if move.step is Step.VALIDATE and working is not None:
            assert move.destination is not None, "somebody was asked"
            abort = MoveAbort(move=move.id, reason="another node is asked")
            self._direct.send(move.destination, MessageType.MOVE_ABORT, abort, now, out)
            self._ask_next(move, working, why, now, out)
        else:
            self._abort(move, why, now, out)

    def _on_answer(self, peer: PeerId, answer: MoveAnswer, now: Instant, out: Outbox) -> None:
        move = self._going(peer, answer.move, Step.VALIDATE)
        if move is None:
            return
        working = self._working(move)
        if working is None:
            self._abort(move, OVER, now, out)
        elif answer.reason:
            self._ask_next(move, working, f"{move.to}: {answer.reason}", now, out)
        else:
            move.step = Step.PREPARE
            out.add(Instruct(order=CopyRun(run=move.run)))
            self._wait(move, now, OWN_COPY)

    def _run_copied(self, copied: RunCopied, now: Instant, out: Outbox) -> None:
        """The runtime has made a copy; the final one once the agent has stopped."""
        move = next((m for m in self._moves.values() if m.run == copied.run and m.state is MoveState.MOVING), None)
        if move is None or move.destination is None:
            if copied.final:
                out.add(Instruct(order=ThawRun(run=copied.run)))  # the move was given up meanwhile
            return
        if copied.error:
            gone = self._working(move) is None
            why = OVER if gone else f"its directory cannot be copied: {copied.error}"
            self._abort(move, why, now, out)
            return
        move.root, move.size = copied.root, copied.size
        if copied.final:
            move.step = Step.TRANSFER
        self._files.offer(copied.root, move.destination)
        move.offered.append(copied.root)
        self._keep_files()
        copy = MoveCopy(move=move.id, root=copied.root, final=copied.final)
        self._send(move, MessageType.MOVE_COPY, copy, now, out)

    def _on_copied(self, peer: PeerId, copied: MoveCopied, now: Instant, out: Outbox) -> None:
        move = self._going(peer, copied.move, Step.PREPARE, Step.TRANSFER)
        known = self._moves.get(copied.move)
        if known is None or known.state is MoveState.ABORTED:  # it was started anew, or the link was broken
            abort = MoveAbort(move=copied.move, reason="the agent stays where it is")
            self._direct.send(peer, MessageType.MOVE_ABORT, abort, now, out)
        if move is None or copied.root != move.root:
            return
        if copied.error:
            self._abort(move, f"{move.to}: {copied.error}", now, out)
            return
        move.sent = move.size
        if move.step is Step.PREPARE:
            move.step, move.stopped_at = Step.CHECKPOINT, now
            out.add(Instruct(order=FreezeRun(run=move.run)))
            self._wait(move, now, OWN_COPY)
            return
        working = self._working(move)
        if working is None:
            self._abort(move, OVER, now, out)
            return
        move.step = Step.RELEASE
        move.handoff = Handoff(
            move=move.id,
            agent=move.agent,
            run=move.run,
            lease=working.lease.id,
            destination=peer,
            to=move.to,
            root=move.root,
            epoch=working.lease.epoch + 1,
        )
        out.persist(RecordKind.MOVE, cbor.encode_struct(move.handoff))
        self.gone(move.handoff.lease, move.handoff.epoch)
        self._context.timers.cancel(("move", move.id))
        self._hand_over(move, now, out)
        self._lending.moved(move.agent, peer, now, out)
        out.add(Instruct(order=DropRun(run=move.run)))  # it never runs here again, so its place is free

    def _hand_over(self, move: Move, now: Instant, out: Outbox) -> None:
        """Say HANDOFF, again and again until the destination has answered."""
        handoff = move.handoff
        if handoff is None or handoff.over or move.destination is None:
            return
        if move.stopped_at is not None and now - move.stopped_at > UNSURE:
            move.state, move.cause = MoveState.UNCERTAIN, f"{move.to} does not answer"
            self._tell(move, out)
        message = MoveHandoff(move=move.id, root=handoff.root, epoch=handoff.epoch)
        self._direct.send(move.destination, MessageType.MOVE_HANDOFF, message, now, out)
        self._context.timers.set(
            ("handoff", move.id), now + AGAIN, lambda then, late: self._hand_over(move, then, late)
        )

    def _on_active(self, peer: PeerId, active: MoveActive, now: Instant, out: Outbox) -> None:
        move = self._moves.get(active.move)
        if move is None or move.handoff is None or move.handoff.over or move.destination != peer:
            return
        move.handoff = msgspec.structs.replace(move.handoff, over=True)
        out.persist(RecordKind.MOVE, cbor.encode_struct(move.handoff))
        move.step, move.state, move.cause = Step.ACTIVE, MoveState.DONE, ""
        move.pause = 0 if move.stopped_at is None else now - move.stopped_at
        self._context.timers.cancel(("handoff", move.id))
        self._context.counters["moves_done"] += 1
        self._over(move, now, out)

    def _abort(self, move: Move, why: str, now: Instant, out: Outbox) -> None:
        """The agent goes on here. Only before HANDOFF."""
        assert move.handoff is None, "what was handed over is not ours any more"
        if move.state is not MoveState.MOVING:
            return
        if move.destination is not None:
            abort = MoveAbort(move=move.id, reason=why[:512])
            self._direct.send(move.destination, MessageType.MOVE_ABORT, abort, now, out)
        if move.stopped_at is not None:
            out.add(Instruct(order=ThawRun(run=move.run)))
        move.state, move.cause = MoveState.ABORTED, why
        self._context.counters["moves_aborted"] += 1
        self._over(move, now, out)

    def _over(self, move: Move, now: Instant, out: Outbox) -> None:
        self._context.timers.cancel(("move", move.id))
        for root in move.offered:
            if move.destination is not None:
                self._files.withdraw(root, move.destination)
        move.offered.clear()
        self._tell(move, out)
        over = [one.id for one in self._moves.values() if one.state in (MoveState.DONE, MoveState.ABORTED)]
        for id_ in over[: max(0, len(over) - KEEP)]:
            handoff = self._moves.pop(id_).handoff
            if handoff is not None:
                self._lending.reclaimed(handoff.lease)
        self._keep_files()
        self._look_whether_drained(out)

    def _going(self, peer: PeerId, id_: bytes, *steps: Step) -> Move | None:
        """The move that `peer` speaks of, if it is at one of these steps."""
        move = self._moves.get(id_)
        if move is None or move.destination != peer or move.state is not MoveState.MOVING or move.step not in steps:
            return None
        return move

    def _send(self, move: Move, kind: MessageType, body: msgspec.Struct, now: Instant, out: Outbox) -> None:
        assert move.destination is not None, "somebody was asked"
        self._direct.send(move.destination, kind, body, now, out)
        self._wait(move, now, ANSWER if move.step is Step.VALIDATE else PATIENCE)

    def _wait(self, move: Move, now: Instant, patience: Instant) -> None:
        """Give the move up after `patience`, unless its copy still travels: that may take hours."""
        before = self._served(move)

        def look(then: Instant, out: Outbox) -> None:
            if self._served(move) > before:
                self._wait(move, then, patience)
            else:
                self._give_up(move, f"{move.to}: {move.step} took too long", then, out)

        self._context.timers.set(("move", move.id), now + patience, look)

    def _served(self, move: Move) -> int:
        """Bytes of its present copy that went to the destination."""
        return 0 if move.destination is None else self._files.served(move.root, move.destination)

    def _keep_files(self) -> None:
        roots = {move.root for move in self._moves.values() if move.state is not MoveState.DONE and move.root}
        roots |= {root for move in self._moves.values() for root in move.offered}
        self._files.keep(self.name, sorted(roots))

    # agents that come back

    def taken(self, peer: PeerId, lease: bytes, now: Instant, out: Outbox) -> None:
        """`peer` has the agent of this lease: if it went there from here, it has arrived."""
        for move in [one for one in self._moves.values() if one.handoff is not None and one.handoff.lease == lease]:
            self._on_active(peer, MoveActive(move=move.id), now, out)

    def is_leaving(self, lease: bytes) -> bool:
        """Whether the node that the agent was given to has not answered yet."""
        given = (move.handoff for move in self._moves.values())
        return any(one is not None and one.lease == lease and not one.over for one in given)

    def back(self, lease: bytes, out: Outbox) -> None:
        """Whoever asks for an agent that had gone from here is not sent away any more."""
        self._lending.reclaimed(lease)
        for move in self._moves.values():
            if move.handoff is not None and move.handoff.lease == lease and not move.handoff.back:
                move.handoff = msgspec.structs.replace(move.handoff, back=True)
                out.persist(RecordKind.MOVE, cbor.encode_struct(move.handoff))

    # commands

    def _move_agent(self, request_id: int, operation: MoveAgent, now: Instant, out: Outbox) -> None:
        started = self.start(operation.agent, operation.swarm, now, out)
        if isinstance(started, Failure):
            out.add(Reply(request_id=request_id, outcome=started))
        elif operation.wait and started.state is MoveState.MOVING:
            started.waiters.append(request_id)
        else:
            out.add(Reply(request_id=request_id, outcome=Success(result=self.row(started))))

    def _tell(self, move: Move, out: Outbox) -> None:
        for request_id in move.waiters:
            out.add(Reply(request_id=request_id, outcome=Success(result=self.row(move))))
        move.waiters.clear()

    def row(self, move: Move) -> dict[str, object]:
        """A move for people and programs."""
        return {
            "id": move.id.hex(),
            "agent": move.agent,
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
        out.add(Reply(request_id=request_id, outcome=Success(result={"migrations": rows})))

    def _find(self, request_id: int, beginning: str, out: Outbox) -> Move | None:
        found = [move for move in self._moves.values() if move.id.hex().startswith(beginning)]
        if len(found) == 1:
            return found[0]
        message = f"{len(found) or 'no'} migrations begin with {beginning}: see `zenmesh migration list`"
        out.add(Reply(request_id=request_id, outcome=Failure(kind=FailureKind.USAGE, message=message)))
        return None

    def _cancel(self, request_id: int, operation: CancelMove, now: Instant, out: Outbox) -> None:
        move = self._find(request_id, operation.move, out)
        if move is None:
            return
        if move.state is not MoveState.MOVING or move.handoff is not None:
            message = f"it cannot be cancelled any more: {move.state} at {move.step}"
            out.add(Reply(request_id=request_id, outcome=Failure(kind=FailureKind.REJECTED, message=message)))
            return
        self._abort(move, "it was cancelled", now, out)
        out.add(Reply(request_id=request_id, outcome=Success(result=self.row(move))))

    def _reclaim(self, request_id: int, operation: ReclaimMove, now: Instant, out: Outbox) -> None:
        """An operator knows that the destination will never run the agent: nobody else can know that."""
        move = self._find(request_id, operation.move, out)
        if move is None:
            return
        if move.handoff is None or move.state is not MoveState.UNCERTAIN:
            message = f"there is nothing to reclaim: {move.state} at {move.step}"
            out.add(Reply(request_id=request_id, outcome=Failure(kind=FailureKind.REJECTED, message=message)))
            return
        move.handoff = msgspec.structs.replace(move.handoff, over=True, back=True)
        out.persist(RecordKind.MOVE, cbor.encode_struct(move.handoff))
        self._context.timers.cancel(("handoff", move.id))
        self._lending.reclaimed(move.handoff.lease)
        move.state, move.cause = MoveState.ABORTED, f"{move.to} is lost; its task begins anew"
        self._over(move, now, out)
        out.add(Reply(request_id=request_id, outcome=Success(result=self.row(move))))

    def _drain(self, request_id: int, operation: Drain, now: Instant, out: Outbox) -> None:
        """No new work, and whatever is under way goes elsewhere."""
        self._lending.set_draining(not operation.undo, now, out)
        rows = []
        for agent in [] if operation.undo else self._lending.at_work():
            started = self.start(agent, None, now, out)
            if isinstance(started, Move):
                rows.append(self.row(started))
        if operation.wait and self._lending.at_work():
            self._draining.append(request_id)
            self._context.timers.set("drained", now + AGAIN, self._look_again)
        else:
            result = {"draining": not operation.undo, "migrations": rows, "working": len(self._lending.at_work())}
            out.add(Reply(request_id=request_id, outcome=Success(result=result)))

    def _look_again(self, now: Instant, out: Outbox) -> None:
        self._look_whether_drained(out)
        if self._draining:
            self._context.timers.set("drained", now + AGAIN, self._look_again)

    def _look_whether_drained(self, out: Outbox) -> None:
        if self._draining and not self._lending.at_work():
            rows = [self.row(move) for move in self._moves.values()]
            for request_id in self._draining:
                result = {"draining": True, "migrations": rows, "working": 0}
                out.add(Reply(request_id=request_id, outcome=Success(result=result)))
            self._draining.clear()
