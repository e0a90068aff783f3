"""The view change protocol, which replaces a failed leader without losing a block that may have been decided.

    timeout, or a weak quorum of VIEW_CHANGE for higher views ──► persist a VIEW_CHANGE and send it to all
    a quorum of VIEW_CHANGE for one view ──► its leader sends NEW_VIEW ──► replicas recompute its plan, then enter

Each VIEW_CHANGE reports its sender's last decided block. A leader includes a VIEW_CHANGE in its NEW_VIEW only if the
leader's own chain has reached that block. This way, a Byzantine replica cannot stall the new view by reporting blocks
that do not exist.

A replica that restarts within a view resends its signed VIEW_CHANGE, and gets the NEW_VIEW in reply.
"""

from __future__ import annotations

from consensus.bft.effects import NoteKind
from consensus.bft.messages import NewView, ViewChange
from consensus.bft.replica_state import ReplicaState
from consensus.bft.viewchange import Change, ValidNewView, ViewChangeRules, lowest_requested_view
from wire import cbor
from wire.errors import Offence, ProtocolViolation
from wire.ids import SwarmId
from wire.time import Instant
from wire.types import MessageType


class Views:
    """Runs the view changes of one replica in the current epoch."""

    def __init__(self, state: ReplicaState) -> None:
        self._state = state
        self.begin_epoch()

    def begin_epoch(self) -> None:
        state = self._state
        self._change_rules = ViewChangeRules(state.validators, state.federation, state.verify)
        self._changes: dict[SwarmId, Change] = {}
        self.opening: bytes | None = None  # the current view's NEW_VIEW, for replicas that missed it
        self._answered: dict[SwarmId, Instant] = {}  # when each peer may get the NEW_VIEW again

    def resume(self) -> None:
        """Restore this replica's own VIEW_CHANGE and NEW_VIEW after a restart."""
        for signed in self._state.rules.said(self._state.height):
            if signed.message is MessageType.VIEW_CHANGE:
                self._changes[self._state.me] = self._change_rules.read(cbor.decode_as(signed.body, ViewChange))
            elif signed.message is MessageType.NEW_VIEW:
                opened = self._change_rules.open(cbor.decode_as(signed.body, NewView))
                if opened.base <= self._state.chain.height:
                    self._enter(opened, signed.body, None)

    # leaving

    def give_up(self, now: Instant) -> None:
        """Handle a view timeout by moving to the next view.

        If a view change is already in progress, the replica moves on only after a quorum has reached the target view
        of that change. Without this rule, a partitioned replica would run many views ahead, and could not vote until
        the other replicas caught up.
        """
        state = self._state
        if state.entered or self._voted_here() or self._quorum_followed():
            self.leave_for(state.view + 1, now)
        else:
            state.pacemaker.deadline = now + state.pacemaker.timeout()

    def _voted_here(self) -> bool:
        """Whether this replica is in the current view without having sent a VIEW_CHANGE for it.

        This happens if the replica joined the view through a NEW_VIEW, voted, and then restarted. It is possible that
        no replica still has that NEW_VIEW, so waiting for it could take forever. On a timeout, this replica must
        therefore send a VIEW_CHANGE for the next view, because the other replicas need that message in order to start
        the view.
        """
        return self._state.me not in self._changes

    def _quorum_followed(self) -> bool:
        """Whether a quorum, counting this replica, has left every view below the current one."""
        state = self._state
        return state.validators.is_quorum(s for s, c in self._changes.items() if c.header.new_view >= state.view)

    def leave_for(self, view: int, now: Instant) -> None:
        """Leave every view below `view` and broadcast a VIEW_CHANGE."""
        state = self._state
        left = state.view
        signed = state.rules.view_change(view, state.chain.height, state.chain.head_hash)
        state.entered, state.opened, self.opening = False, None, None
        state.round.proposal = state.round.began = None
        state.pacemaker.view_failed(now)
        # the note's text is the timeout of the next view
        state.note(NoteKind.VIEW_LEFT, left, state.height, f"{state.pacemaker.timeout()} us")
        state.persist_and_send(signed)
        self._changes[state.me] = self._change_rules.read(cbor.decode_as(signed.body, ViewChange))

    def on_view_change(self, sender: SwarmId, message: ViewChange, now: Instant) -> None:
        """Handle a VIEW_CHANGE. Raises RemoteError if no honest replica would send it."""
        state = self._state
        claimed = self._change_rules.claim(message)
        if claimed.epoch != state.validators.epoch:  # not an offence: the signer may be a validator of that epoch
            state.check_height(sender, claimed.epoch, claimed.committed_height + 1)
            return
        change = self._change_rules.read(message)
        header = change.header
        self._check_lock_and_height(sender, change)
        if header.new_view <= state.view and state.entered:
            self._answer(sender, now)
            return
        known, alone = self._changes.get(change.swarm), not self._quorum_followed()
        if change.swarm != state.me and (known is None or known.header.new_view <= header.new_view):
            self._changes[change.swarm] = change
        if alone and not state.entered and self._quorum_followed():
            state.pacemaker.deadline = now + state.pacemaker.timeout()  # the next leader gets a full timeout
        joined = lowest_requested_view(list(self._changes.values()), state.view, state.validators)
        if joined is not None:
            self.leave_for(joined, now)

    def _check_lock_and_height(self, sender: SwarmId, change: Change) -> None:
        """Verify the lock in a view change, and compare the sender's chain height with this replica's.

        If the sender is behind, send it the missing blocks. If the sender is ahead, fetch blocks from it.
        """
        state, header = self._state, change.header
        self._change_rules.check_lock(change)
        if header.committed_height < state.chain.height:
            state.serve(sender, header.committed_height + 1)
        elif header.committed_height > state.chain.height:
            state.fetch(sender)
        elif header.committed_hash != state.chain.head_hash:
            raise ProtocolViolation("VIEW_CHANGE refers to a different chain", Offence.CHAIN)

    # starting a view

    def elect(self, now: Instant) -> None:
        """Send NEW_VIEW if this replica leads the requested view and has a quorum of usable view changes."""
        state = self._state
        if state.entered:
            return
        backed = [change for _, change in sorted(self._changes.items()) if self._usable(change)]
        if not state.validators.is_quorum(change.swarm for change in backed):
            return
        plan = self._change_rules.plan(backed)
        if state.validators.leader(state.view, plan.base + 1).swarm != state.me:
            return
        forced = plan.forced
        certificate, block = (forced.certificate, forced.block) if forced else (None, None)
        signed = state.rules.new_view(state.view, tuple(change.raw for change in backed), certificate, block)
        state.persist_and_send(signed)
        self._enter(self._change_rules.open(cbor.decode_as(signed.body, NewView)), signed.body, now)

    def _usable(self, change: Change) -> bool:
        """Whether a view change can go into a NEW_VIEW for the current view.

        The view change must request the current view. This replica must also have every block that the view change
        reports as decided.
        """
        height = change.header.committed_height
        return change.header.new_view == self._state.view and height <= self._state.chain.height

    def on_new_view(self, sender: SwarmId, message: NewView, body: bytes, now: Instant) -> None:
        """Handle a NEW_VIEW. Raises RemoteError if it is invalid."""
        state = self._state
        claimed = self._change_rules.peek(message)
        if claimed.epoch != state.validators.epoch:
            state.check_height(sender, claimed.epoch, state.height)
            return
        if claimed.view < state.view or (claimed.view == state.view and state.entered):
            return
        opened = self._change_rules.open(message)
        if opened.base > state.chain.height:
            state.fetch(sender)
            state.held.add(sender, MessageType.NEW_VIEW, body)
            return
        self._enter(opened, body, now)

    def _enter(self, opened: ValidNewView, body: bytes, now: Instant | None) -> None:
        """Enter a view, and restart the view timer if it is running."""
        state = self._state
        state.rules.entered(opened.view)
        state.entered, state.opened, self.opening = True, opened, body
        self._answered.clear()
        state.round.proposal = state.round.began = None
        self._changes = {s: change for s, change in self._changes.items() if change.header.new_view > opened.view}
        if now is not None and state.pacemaker.deadline is not None:
            state.pacemaker.deadline = now + state.pacemaker.timeout()
        state.note(NoteKind.VIEW_ENTERED, opened.view, state.height)

    # informing other replicas

    def change_of(self, swarm: SwarmId) -> list[bytes]:
        """Return a list with the signed header of a validator's pending view change, or [] if none is pending."""
        change = self._changes.get(swarm)
        return [] if change is None else [change.raw]

    def _answer(self, peer: SwarmId, now: Instant) -> None:
        """If a peer requests a view that has already started, reply with the NEW_VIEW.

        This is rate-limited, because a NEW_VIEW can carry a block.
        """
        if self.opening is not None and now >= self._answered.get(peer, 0):
            self._answered[peer] = now + self._state.config.pause(len(self.opening))
            self.send_new_view(peer)

    def send_new_view(self, peer: SwarmId | None = None) -> None:
        """Send the current view's NEW_VIEW to one validator or to all."""
        if self.opening is not None:
            self._state.send(MessageType.NEW_VIEW, self.opening, peer)
