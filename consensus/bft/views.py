"""When a leader fails: leave its view, agree on the next, begin it with what may have been decided.

    timeout, or so many VIEW_CHANGE for higher views that an honest one is among them ──► VIEW_CHANGE, durable, to all
    a quorum of VIEW_CHANGE for one view ──► its leader: NEW_VIEW        ──► replicas: the same sums, then enter

Changes that name more than we have decided count once we have those blocks; a liar that names blocks which nobody has
never counts. Who restarts inside a view asks its way back in by the change it has signed, and gets the NEW_VIEW.
"""

from __future__ import annotations

from consensus.bft.effects import NoteKind
from consensus.bft.messages import NewView, ViewChange
from consensus.bft.replica_state import ReplicaState
from consensus.bft.viewchange import Beginning, Change, Elections, weakest
from wire import cbor
from wire.errors import Offence, ProtocolViolation
from wire.ids import SwarmId
from wire.time import Instant
from wire.types import MessageType


class Views:
    """Changes of view of one replica, in the present epoch."""

    def __init__(self, state: ReplicaState) -> None:
        self._state = state
        self.begin_epoch()

    def begin_epoch(self) -> None:
        """View 0 of another set of voters."""
        state = self._state
        self._elections = Elections(state.validators, state.federation, state.verify)
        self._changes: dict[SwarmId, Change] = {}
        self.opening: bytes | None = None  # the NEW_VIEW of the present view, for those who missed it
        self._answered: dict[SwarmId, Instant] = {}  # until when one that was shown it is not shown it again

    def resume(self) -> None:
        """After a restart: our own change, and our own beginning of the view, count again."""
        for signed in self._state.rules.said(self._state.height):
            if signed.message is MessageType.VIEW_CHANGE:
                self._changes[self._state.me] = self._elections.read(cbor.decode_as(signed.body, ViewChange))
            elif signed.message is MessageType.NEW_VIEW:
                opened = self._elections.open(cbor.decode_as(signed.body, NewView))
                if opened.base <= self._state.chain.height:
                    self._enter(opened, signed.body, None)

    # leaving

    def give_up(self, now: Instant) -> None:
        """The present view had its time. Who calls for a view already goes on to the next one only when a quorum has
        come as far: else one that is cut off would be far ahead of the others, and of no use to them for long."""
        state = self._state
        if state.entered or self._voted_here() or self._followed():
            self.leave_for(state.view + 1, now)
        else:
            state.pacemaker.deadline = now + state.pacemaker.timeout()

    def _voted_here(self) -> bool:
        """This replica never called for the view in which it stands: it voted there, and was restarted. So the view
        began, but nobody may be left to show its NEW_VIEW, and the others wait for our change to a higher one."""
        return self._state.me not in self._changes

    def _followed(self) -> bool:
        """A quorum, this replica included, has left every view below ours."""
        state = self._state
        return state.validators.is_quorum(s for s, c in self._changes.items() if c.header.new_view >= state.view)

    def leave_for(self, view: int, now: Instant) -> None:
        """Give up every view below `view`."""
        state = self._state
        left = state.view
        signed = state.rules.view_change(view, state.chain.height, state.chain.head_hash)
        state.entered, state.opened, self.opening = False, None, None
        state.round.proposal = state.round.began = None
        state.pacemaker.view_failed(now)
        state.note(NoteKind.VIEW_LEFT, left, state.height, f"{state.pacemaker.timeout()} us")  # for the next one
        state.say(signed)
        self._changes[state.me] = self._elections.read(cbor.decode_as(signed.body, ViewChange))

    def on_view_change(self, sender: SwarmId, message: ViewChange, now: Instant) -> None:
        """Somebody calls for a higher view. Raises RemoteError for what no honest replica says."""
        state = self._state
        claimed = self._elections.claim(message)
        if claimed.epoch != state.validators.epoch:  # whoever says so may have had a vote then
            state.place(sender, claimed.epoch, claimed.committed_height + 1)
            return
        change = self._elections.read(message)
        header = change.header
        self._check_standing(sender, change)
        if header.new_view <= state.view and state.entered:
            self._answer(sender, now)
            return
        known, alone = self._changes.get(change.swarm), not self._followed()
        if change.swarm != state.me and (known is None or known.header.new_view <= header.new_view):
            self._changes[change.swarm] = change
        if alone and not state.entered and self._followed():
            state.pacemaker.deadline = now + state.pacemaker.timeout()  # the next leader gets its whole time
        joined = weakest(list(self._changes.values()), state.view, state.validators)
        if joined is not None:
            self.leave_for(joined, now)

    def _check_standing(self, sender: SwarmId, change: Change) -> None:
        """What it is locked on is proven, wherever it stands; who is behind gets blocks, who is ahead is asked."""
        state, header = self._state, change.header
        self._elections.check_lock(change)
        if header.committed_height < state.chain.height:
            state.serve(sender, header.committed_height + 1)
        elif header.committed_height > state.chain.height:
            state.fetch(sender)
        elif header.committed_hash != state.chain.head_hash:
            raise ProtocolViolation("a change of view over another chain", Offence.CHAIN)

    # beginning

    def elect(self, now: Instant) -> None:
        """As the next leader: begin the view that we changed to, once a quorum has, as far as we can judge it."""
        state = self._state
        if state.entered:
            return
        backed = [change for _, change in sorted(self._changes.items()) if self._backed(change)]
        if not state.validators.is_quorum(change.swarm for change in backed):
            return
        plan = self._elections.plan(backed)
        if state.validators.leader(state.view, plan.base + 1).swarm != state.me:
            return
        forced = plan.forced
        certificate, block = (forced.certificate, forced.block) if forced else (None, None)
        signed = state.rules.new_view(state.view, tuple(change.raw for change in backed), certificate, block)
        state.say(signed)
        self._enter(self._elections.open(cbor.decode_as(signed.body, NewView)), signed.body, now)

    def _backed(self, change: Change) -> bool:
        """It is for our view, and we have every block that it rests on."""
        height = change.header.committed_height
        return change.header.new_view == self._state.view and height <= self._state.chain.height

    def on_new_view(self, sender: SwarmId, message: NewView, body: bytes, now: Instant) -> None:
        """A leader begins a view. Raises RemoteError unless it may."""
        state = self._state
        claimed = self._elections.peek(message)
        if claimed.epoch != state.validators.epoch:
            state.place(sender, claimed.epoch, state.height)
            return
        if claimed.view < state.view or (claimed.view == state.view and state.entered):
            return
        opened = self._elections.open(message)
        if opened.base > state.chain.height:
            state.fetch(sender)
            state.held.add(sender, MessageType.NEW_VIEW, body)
            return
        self._enter(opened, body, now)

    def _enter(self, opened: Beginning, body: bytes, now: Instant | None) -> None:
        """A view has begun; it gets its whole time."""
        state = self._state
        state.rules.entered(opened.view)
        state.entered, state.opened, self.opening = True, opened, body
        self._answered.clear()
        state.round.proposal = state.round.began = None
        self._changes = {s: change for s, change in self._changes.items() if change.header.new_view > opened.view}
        if now is not None and state.pacemaker.deadline is not None:
            state.pacemaker.deadline = now + state.pacemaker.timeout()
        state.note(NoteKind.VIEW_ENTERED, opened.view, state.height)

    # telling

    def change_of(self, swarm: SwarmId) -> list[bytes]:
        """The change of view that a validator calls for, as it sealed it, if it does."""
        change = self._changes.get(swarm)
        return [] if change is None else [change.raw]

    def _answer(self, peer: SwarmId, now: Instant) -> None:
        """The same, to one who calls for a view that has begun: not again and again, since it may hold a block."""
        if self.opening is not None and now >= self._answered.get(peer, 0):
            self._answered[peer] = now + self._state.config.pause(len(self.opening))
            self.show(peer)

    def show(self, peer: SwarmId | None = None) -> None:
        """Tell one validator, or all, how the present view began."""
        if self.opening is not None:
            self._state.send(MessageType.NEW_VIEW, self.opening, peer)
