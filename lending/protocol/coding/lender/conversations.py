"""Conversations: the state that an agent saved after a turn, kept for the borrower's next turn.

A conversation belongs to one borrower node, and passes to that node's successor after a takeover. It is durable
before the turn's result is sent, and expires seven days after its last turn.

When a conversation moves to another lender, this node keeps a forwarding address until the conversation's original
expiry time. If the conversation later moves back, this node remembers those other lenders, because deletion requests
must reach them too.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.lender.notices import KeptChanged
from lending.protocol.lender.roster import Covers, Roster, Run
from lending.protocol.messages.permits import signed_permit
from lending.protocol.messages.task_messages import CONVERSATION_S, MAX_FORWARDS, TaskMoved
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.notices import QueenReplaced
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes32, Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType

MAX_CONVERSATIONS = 200  # per borrower and pool; the one with the oldest last turn ends first
ANNOUNCE_AGAIN = seconds(5)  # the first pause between announcements; it doubles each time
LOOK_FOR_OLD = seconds(600)
ANOTHER_TURN = "another turn of the conversation is running"


class Conversation(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a CONVERSATION record. `agent`, `run`, `permit` and `epoch` are those of its last turn."""

    borrower: PeerId
    id: str
    type: str
    version: str
    preset: str
    state: Bytes32 | None  # None: it has moved, or ended
    ends_ms: Natural
    agent: str = ""  # empty if it moved here and has had no turn since
    run: str = ""
    permit: bytes = b""
    token: bytes = b""
    epoch: Natural = 0
    dependencies: tuple[str, ...] = ()
    confined: bool = False  # its history may contain text from a lender's project
    moved_to: str = ""
    size: Natural = 0  # bytes of its state
    visited: tuple[str, ...] = ()  # the nodes that it had moved to before

    @property
    def forwards(self) -> tuple[str, ...]:
        """All nodes to which the conversation has ever been moved from this node."""
        return tuple(dict.fromkeys(filter(None, (*self.visited, self.moved_to))))

    @property
    def claim(self) -> TaskMoved:
        return TaskMoved(self.permit, self.epoch, "", self.token)


class Unavailable(NamedTuple):
    """Why a conversation's next turn cannot start on this node now."""

    reason: str
    moved_to: str = ""
    gone: bool = False


class Conversations(Service):
    """Stores borrowers' conversations on this node."""

    name = "conversations"

    def __init__(self, context: Context, direct: Direct, roster: Roster, files: Files) -> None:
        self._context = context
        self._direct = direct
        self._roster = roster
        self._kept: dict[tuple[PeerId, str], Conversation] = {}  # ordered by last change, oldest first
        files.keep_found(self.name, lambda now: [one.state for one in self._kept.values() if one.state is not None])

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {QueenReplaced: self._on_replaced}

    def _on_replaced(self, notice: QueenReplaced, now: Instant, out: Outbox) -> None:
        for key in [key for key in self._kept if key[0] in self._context.successors()]:
            self._put(self._kept.pop(key))

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.CONVERSATION:
            return False
        self._put(cbor.decode_as(body, Conversation))
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.CONVERSATION, cbor.encode_struct(one)) for one in self._kept.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self._expire(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._announce_all(link.peer, ANNOUNCE_AGAIN, now, out)

    def held(self, borrower: PeerId, id_: str) -> Conversation | None:
        """Return the conversation if its state is stored on this node, otherwise None."""
        one = self._get(borrower, id_)
        return None if one is None or one.state is None else one

    def rename(self, borrower: PeerId, old: str, new: str, type_: str, out: Outbox) -> None:
        """Store the history of the idle conversation `old` under the ID `new`, unless `new` already has a history."""
        if (one := self.held(borrower, old)) and not (self.absent(borrower, old, type_) or self.held(borrower, new)):
            self._save(replace(one, id=new), out)
            self.end([one], out)

    def between_turns(self) -> list[Conversation]:
        """Return the conversations that are stored here and have no running turn."""
        here = [one for one in self._kept.values() if one.state is not None]
        return [one for one in here if not self._roster.has_turn(one.borrower, one.id)]

    def absent(self, borrower: PeerId, id_: str, type_: str) -> Unavailable | None:
        """Return why a conversation's next turn cannot start on this node, or None if it can."""
        one, pool, me = self._get(borrower, id_), self._roster.pools.get(type_), self._context.me.name
        if self._roster.has_turn(borrower, id_):
            return Unavailable(ANOTHER_TURN)
        if one is not None and one.state is not None:
            if one.type == type_ and pool is not None and pool.preset == one.preset:
                return None
            return Unavailable(f"{me} no longer lends the agent that this conversation used", gone=True)
        arriving = (work.borrower for work in self._roster.arriving.values() if work.conversation == id_)
        if self._context.successor_of(borrower) in map(self._context.successor_of, arriving):
            return Unavailable(f"the conversation is being transferred to {me}")
        if one is not None and one.moved_to:
            name = self._context.name_of_peer(PeerId(one.moved_to))
            return Unavailable(f"the conversation has moved to {name}", moved_to=one.moved_to)
        days = CONVERSATION_S // (24 * 3600)
        rule = (
            f"a lender keeps up to {MAX_CONVERSATIONS} of your conversations, subject to a disk quota, for {days}"
            " days after their last turn"
        )
        return Unavailable(f"{me} no longer has the conversation: {rule}", gone=True)

    def turn_ended(self, run: Run, state: bytes | None, now: Instant, out: Outbox, size: int = 0) -> bool:
        """Store the agent's state after a turn, or keep the previous state if the turn saved none.

        Return False if the conversation has no state at all.
        """
        before = self.held(run.borrower, run.order.conversation) if run.order.resumes else None
        if state is None and before is not None:
            state, size = before.state, before.size
        return state is not None and self.keep_state(self.after(run, None, now), state, size, now, out)

    def keep_state(self, one: Conversation, state: bytes | None, size: int, now: Instant, out: Outbox) -> bool:
        """Store the agent state that a turn saved.

        Return False if the turn saved no state, or does not belong to a conversation.
        """
        if state is None or not one.id:
            return False
        ends_ms = self._context.wall_ms(now) + CONVERSATION_S * 1000
        self.keep(replace(one, state=state, size=size, ends_ms=ends_ms), now, out)
        return True

    def turn_moved(self, run: Run, to: PeerId, now: Instant, out: Outbox) -> None:
        """Leave a forwarding address for a conversation that moved in the middle of a turn."""
        if run.order.conversation:
            self.moved(self.after(run, None, now), to, now, out)

    def moved(self, one: Conversation, to: PeerId, now: Instant, out: Outbox) -> None:
        """Replace a conversation's stored state with a forwarding address that points to the node `to`."""
        self.keep(replace(one, state=None, size=0, permit=b"", moved_to=to), now, out)

    def keep(self, one: Conversation, now: Instant, out: Outbox) -> None:
        """Persist a conversation. If its borrower now has too many conversations in this pool, drop the oldest."""
        one = replace(one, borrower=self._context.successor_of(one.borrower))
        before = self._get(one.borrower, one.id)
        self._save(replace(one, visited=before.forwards[-MAX_FORWARDS:] if before else ()), out)
        alike = [other for other in self._kept.values() if (other.borrower, other.type) == (one.borrower, one.type)]
        alike.sort(key=lambda other: other.ends_ms)
        self.end(alike[:-MAX_CONVERSATIONS], out)
        self._expire(now, out)
        replaced = before.state if before and before.state != one.state else None
        out.notify(KeptChanged(one.borrower, one.type, replaced))

    def of_pool(self, borrower: PeerId, type_: str) -> list[Conversation]:
        """Return a borrower's conversations in this pool whose state is stored on this node."""
        return [one for one in self._kept.values() if one.state and (one.borrower, one.type) == (borrower, type_)]

    def delete(self, covers: Covers, out: Outbox, *, forwards: bool = False) -> list[bytes]:
        """End the conversations that match the predicate `covers`, and return the root hashes of their saved states.

        If `forwards` is true, their forwarding addresses are deleted too.
        """
        found = [one for one in self._kept.values() if (one.state or forwards) and covers(one.borrower, "", one.id)]
        self.end([replace(one, visited=()) for one in found] if forwards else found, out)
        return [one.state for one in found if one.state]

    def forwards(self, covers: Covers) -> list[str]:
        """Return the nodes to which the conversations that match the predicate `covers` have moved."""
        return [to for one in self._kept.values() if covers(one.borrower, "", one.id) for to in one.forwards]

    def announce(self, one: Conversation, now: Instant, out: Outbox) -> None:
        """Tell the borrower that its conversation has moved here."""
        self._direct.send(one.borrower, MessageType.TASK_MOVED, one.claim, now, out)
        self._announce_later(one.borrower, ANNOUNCE_AGAIN, now)

    def _announce_all(self, borrower: PeerId, pause: Instant, now: Instant, out: Outbox) -> None:
        arrived = [one for one in self.between_turns() if one.borrower == borrower and not one.agent]
        for one in arrived:
            self._direct.send(borrower, MessageType.TASK_MOVED, one.claim, now, out)
        if arrived and self._direct.reaches(borrower):
            self._announce_later(borrower, pause, now)

    def _announce_later(self, borrower: PeerId, pause: Instant, now: Instant) -> None:
        """Schedule the TASK_MOVED announcements to be resent to a borrower.

        Resending is needed because the borrower may ignore an announcement while it is still waiting for a result
        from the previous lender.
        """
        again = partial(self._announce_all, borrower, 2 * pause)
        self._context.timers.set(("announce to", borrower), now + pause, again)

    def after(self, run: Run, state: bytes | None, now: Instant) -> Conversation:
        """Build the conversation record to store after `run` has ended with the agent state `state`."""
        agent = run.lent.agent
        return Conversation(
            borrower=run.borrower,
            id=run.order.conversation,
            type=run.pool.type,
            version=agent.version,
            preset=run.pool.preset,
            state=state,
            ends_ms=self._context.wall_ms(now) + CONVERSATION_S * 1000,
            agent=agent.name,
            run=run.order.run,
            permit=signed_permit(self._context, run.borrower, run.order),
            token=run.order.token,
            epoch=run.lent.lease.epoch,
            dependencies=agent.dependencies,
            confined=run.confined,
        )

    def _expire(self, now: Instant, out: Outbox) -> None:
        wall_ms = self._context.wall_ms(now)
        self.end([one for one in self._kept.values() if one.ends_ms <= wall_ms], out)
        if self._kept:
            self._context.timers.set("conversations", now + LOOK_FOR_OLD, self._expire)

    def end(self, old: list[Conversation], out: Outbox) -> None:
        """Drop the saved state of these conversations, skipping any that have a running turn.

        Each conversation's list of previous lenders is kept, so that deletion requests can still be forwarded to
        them.
        """
        for one in old:
            if not self._roster.has_turn(one.borrower, one.id):
                visited = one.visited if one.state else ()
                self._save(replace(one, state=None, permit=b"", moved_to="", visited=visited), out)

    def _save(self, one: Conversation, out: Outbox) -> None:
        self._put(one)
        out.persist(RecordKind.CONVERSATION, cbor.encode_struct(one))

    def _get(self, borrower: PeerId, id_: str) -> Conversation | None:
        return self._kept.get((self._context.successor_of(borrower), id_))

    def _put(self, one: Conversation) -> None:
        one = replace(one, borrower=self._context.successor_of(one.borrower))
        self._kept.pop((one.borrower, one.id), None)
        if one.state is not None or one.forwards:
            self._kept[one.borrower, one.id] = one
