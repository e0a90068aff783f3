"""Agents that come here: the destination's side of a move (`mesh.protocol.work.migration_source`).

    reserved ──the last copy is on disk──► staged ──HANDOFF──► ours, started from that copy ──► its run has ended
        └─── the link breaks, or ABORT ───────┴──► it does not come

A place is reserved first. A staged agent waits for the word of its source, and asks for it: this node starts it after
HANDOFF alone, and that is durable before the source may forget the agent. When HANDOFF comes late, the borrower may
have given the agent up and begun its task anew, so it has to ask for the agent first.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

import msgspec
from msgspec import Struct

from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes32, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.work.files import Files
from mesh.protocol.work.lending import LEASE_TTL, OWNER_GRACE, Lending
from mesh.protocol.work.migration_messages import (
    MoveAbort,
    MoveActive,
    MoveAnswer,
    MoveCopied,
    MoveCopy,
    MoveHandoff,
    MoveRequest,
)
from mesh.protocol.work.migration_source import AGAIN, PATIENCE, Moves
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType


class Staged(Struct, frozen=True, array_like=True, kw_only=True):
    """An agent that came is whole here; the body of an ARRIVAL record. `epoch`: it is ours since HANDOFF, and goes on
    from `root` after a start; 0 before. `over`: it has done its run, or does not come."""

    source: str
    request: MoveRequest
    root: Bytes32
    epoch: Natural = 0
    over: bool = False


@dataclass(slots=True)
class Arrival:
    """A move to this node."""

    source: PeerId
    request: MoveRequest
    root: bytes = b""
    staged: Staged | None = None
    fresh_until: Instant = 0  # nobody has given it up before
    wanted: bool = False  # the borrower has asked for it on the link that stands

    @property
    def ours(self) -> bool:
        """Whether HANDOFF came."""
        return self.staged is not None and self.staged.epoch > 0


class Arrivals(Service):
    """The agents that come to this node."""

    name = "arrivals"

    def __init__(self, context: Context, direct: Direct, lending: Lending, files: Files, moves: Moves) -> None:
        self._context = context
        self._direct = direct
        self._lending = lending
        self._files = files
        self._moves = moves
        self._arrivals: dict[bytes, Arrival] = {}
        moves.gone = self._gone

    # tables

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._direct.table(
            {
                MessageType.MOVE_REQUEST: Heard(MoveRequest, self._on_request),
                MessageType.MOVE_COPY: Heard(MoveCopy, self._on_copy),
                MessageType.MOVE_HANDOFF: Heard(MoveHandoff, self._on_handoff),
                MessageType.MOVE_ABORT: Heard(MoveAbort, self._on_abort),
            }
        )

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.ARRIVAL:
            return False
        staged = cbor.decode_as(body, Staged)
        self._arrivals.pop(staged.request.move, None)
        if staged.epoch:
            self._lending.reclaimed(staged.request.lease.id)
        if not staged.over:
            arrival = Arrival(PeerId(staged.source), staged.request, staged.root, staged)
            self._arrivals[staged.request.move] = arrival
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        for arrival in self._arrivals.values():
            if arrival.staged is not None:
                yield RecordKind.ARRIVAL, cbor.encode_struct(arrival.staged)

    def begin(self, now: Instant, out: Outbox) -> None:
        """What came goes on once its borrower asks for it here: a disk that was restored from an older copy does not
        know that the agent has left since."""
        self._lending.finished = self._run_finished
        self._lending.wanted = self._run_wanted
        for arrival in self._arrivals.values():
            self._lending.expected[arrival.request.lease.id] = None
            if arrival.ours:
                self._give_up_later(arrival, now)
            else:
                self._ask_later(arrival, now)
        self._keep_files()

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Ask what became of agents that are staged here: the answer is HANDOFF, or that they do not come."""
        for arrival in self._arrivals.values():
            if arrival.source == link.peer:
                self._ask(arrival, now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        """What is not whole here does not come any more: its source has given the move up as well."""
        for arrival in self._arrivals.values():
            arrival.wanted &= arrival.request.borrower != link.peer
        for arrival in [one for one in self._arrivals.values() if one.source == link.peer and one.staged is None]:
            self._forget(arrival, now, out)

    def under_way(self) -> Iterator[tuple[PeerId | None, str]]:
        """Each agent that has not come yet: its source, and a sentence on it."""
        for arrival in self._arrivals.values():
            if not arrival.ours:
                yield arrival.source, f"an agent waits for {arrival.request.order.run}, which has not come"

    # before HANDOFF

    def _on_request(self, peer: PeerId, request: MoveRequest, now: Instant, out: Outbox) -> None:
        known = self._arrivals.get(request.move)
        if known is not None:
            return  # it was repeated
        self._settle(peer, request.lease.id, now, out)
        borrower = PeerId(request.borrower)
        if request.lease.id in self._lending.expected or self._moves.is_leaving(request.lease.id):
            agent, reason = "", "an earlier move of this agent is not over here"
        elif not self._direct.reaches(borrower):
            agent, reason = "", "the swarm that the agent works for cannot be reached from here"
        else:
            agent, reason = self._lending.reserve(request.lease, request.type, request.version, borrower, now, out)
        if agent:
            self._arrivals[request.move] = Arrival(peer, request)
            self._lending.expected[request.lease.id] = None
        answer = MoveAnswer(move=request.move, agent=agent, reason=reason[:512])
        self._direct.send(peer, MessageType.MOVE_ANSWER, answer, now, out)

    def _settle(self, peer: PeerId, lease: bytes, now: Instant, out: Outbox) -> None:
        """Whoever has an agent that it wants to send here has taken it, if it came from here; and does not speak of
        an earlier move any more."""
        self._moves.taken(peer, lease, now, out)
        for arrival in [one for one in self._arrivals.values() if one.request.lease.id == lease]:
            if arrival.source == peer and not arrival.ours:
                self._forget(arrival, now, out)

    def _on_copy(self, peer: PeerId, copy: MoveCopy, now: Instant, out: Outbox) -> None:
        arrival = self._arrivals.get(copy.move)
        if arrival is None or arrival.source != peer or arrival.staged is not None:
            return
        arrival.root = copy.root
        self._keep_files()

        def here(error: str, then: Instant, late: Outbox) -> None:
            if self._arrivals.get(copy.move) is not arrival:
                return
            if copy.final and not error:
                self._stage(arrival, Staged(source=peer, request=arrival.request, root=copy.root), late)
                arrival.fresh_until = then + self._context.config.profile.contact_window
                self._ask_later(arrival, then)
            copied = MoveCopied(move=copy.move, root=copy.root, error=error[:512])
            self._direct.send(peer, MessageType.MOVE_COPIED, copied, then, late)

        self._files.fetch(copy.root, peer, here, now, out)

    def _stage(self, arrival: Arrival, staged: Staged, out: Outbox) -> None:
        arrival.staged = staged
        out.persist(RecordKind.ARRIVAL, cbor.encode_struct(staged))

    def _ask(self, arrival: Arrival, now: Instant, out: Outbox) -> None:
        staged = arrival.staged
        if staged is not None and not staged.epoch:
            copied = MoveCopied(move=arrival.request.move, root=staged.root)
            self._direct.send(arrival.source, MessageType.MOVE_COPIED, copied, now, out)

    def _ask_later(self, arrival: Arrival, now: Instant) -> None:
        """Ask again after a while; or give the agent up, if its source cannot be reached. By then its borrower has
        given it up as well, and its task begins anew."""

        def ask(then: Instant, out: Outbox) -> None:
            staged = arrival.staged
            if self._arrivals.get(arrival.request.move) is not arrival or staged is None or staged.epoch:
                return
            if self._direct.reaches(arrival.source):
                self._ask(arrival, then, out)
                self._ask_later(arrival, then)
            else:
                self._forget(arrival, then, out)

        self._context.timers.set(("arrival", arrival.request.move), now + PATIENCE, ask)

    def _on_abort(self, peer: PeerId, abort: MoveAbort, now: Instant, out: Outbox) -> None:
        arrival = self._arrivals.get(abort.move)
        if arrival is not None and arrival.source == peer and not arrival.ours:
            self._forget(arrival, now, out)

    # from HANDOFF on

    def _on_handoff(self, peer: PeerId, handoff: MoveHandoff, now: Instant, out: Outbox) -> None:
        """From now on it is ours. That is durable before the source may forget the agent."""
        arrival = self._arrivals.get(handoff.move)
        staged = None if arrival is None or arrival.source != peer else arrival.staged
        if arrival is not None and staged is not None and not staged.epoch:
            self._stage(arrival, msgspec.structs.replace(staged, epoch=handoff.epoch), out)
            self._context.counters["moves_taken"] += 1
            self._moves.back(arrival.request.lease.id, out)
            if arrival.wanted or now < arrival.fresh_until:
                self._go_on(arrival, now, out)
            else:
                self._give_up_later(arrival, now)
        self._direct.send(peer, MessageType.MOVE_ACTIVE, MoveActive(move=handoff.move), now, out)

    def _go_on(self, arrival: Arrival, now: Instant, out: Outbox) -> None:
        """Start the agent from what it left; after a start of this node, as soon as one is ready for it."""
        request, staged = arrival.request, arrival.staged
        if staged is None or self._arrivals.get(request.move) is not arrival:
            return
        borrower, lease = PeerId(request.borrower), msgspec.structs.replace(request.lease, epoch=staged.epoch)
        if not self._lending.holds(lease.id):
            self._lending.reserve(lease, request.type, request.version, borrower, now, out)
        if self._lending.holds(lease.id):
            self._context.timers.cancel(("arrival", request.move))
            self._context.timers.cancel(("go on", request.move))
            self._lending.go_on(lease, request.order, staged.root, now, out)
        else:
            at = now + AGAIN
            self._context.timers.set(("go on", request.move), at, lambda then, late: self._go_on(arrival, then, late))

    def _run_wanted(self, peer: PeerId, lease: bytes, now: Instant, out: Outbox) -> None:
        """A borrower asks for a run that has not begun here: it may start as soon as it is ours."""
        for arrival in self._arrivals.values():
            if arrival.request.lease.id == lease and arrival.request.borrower == peer:
                arrival.wanted = True
                if arrival.ours:
                    self._give_up_later(arrival, now)
                    self._go_on(arrival, now, out)

    def _give_up_later(self, arrival: Arrival, now: Instant) -> None:
        """Without a question for so long nobody waits for it."""

        def give_up(then: Instant, out: Outbox) -> None:
            if self._arrivals.get(arrival.request.move) is arrival:
                self._forget(arrival, then, out)

        self._context.timers.set(("arrival", arrival.request.move), now + LEASE_TTL + OWNER_GRACE, give_up)

    def _run_finished(self, lease: bytes, now: Instant, out: Outbox) -> None:
        """A run has ended: one that came from elsewhere needs its checkpoint no more."""
        for arrival in [one for one in self._arrivals.values() if one.request.lease.id == lease]:
            self._forget(arrival, now, out)

    def _gone(self, lease: bytes, epoch: int) -> None:
        """An agent that had come here has left, as `epoch`. The record of its HANDOFF says that, too."""
        for id_, arrival in list(self._arrivals.items()):
            came = 0 if arrival.staged is None else arrival.staged.epoch
            if arrival.request.lease.id == lease and 0 < came < epoch:
                del self._arrivals[id_]
                self._lending.expected.pop(lease, None)

    def _forget(self, arrival: Arrival, now: Instant, out: Outbox) -> None:
        """It has done its run, or does not come."""
        del self._arrivals[arrival.request.move]
        lease = arrival.request.lease.id
        self._lending.expected.pop(lease, None)
        if arrival.staged is not None:
            out.persist(RecordKind.ARRIVAL, cbor.encode_struct(msgspec.structs.replace(arrival.staged, over=True)))
        if not arrival.ours:
            self._lending.unreserve(lease, now, out)
        self._keep_files()

    def _keep_files(self) -> None:
        self._files.keep(self.name, sorted({arrival.root for arrival in self._arrivals.values() if arrival.root}))
