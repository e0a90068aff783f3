"""A PBFT replica: it agrees with the other validators on one block at a time.

    leader            replicas
      │ PRE_PREPARE ──► each validates the block and persists it
      │ ◄── PREPARE ──► everyone            a quorum: PREPARE_CERT, the lock
      │ ◄── COMMIT ───► everyone            a quorum: COMMIT_CERT, decided
      ┆
    timeout: each sends VIEW_CHANGE to all. With a quorum of them, the next leader sends NEW_VIEW and proposes
    again the block that may have been decided.

The replica does no I/O. It takes messages and the time, and returns effects in the order in which they must run.
`SafetyRules` decides what the replica may sign, and the chain validates blocks. `NormalCase` runs the three phases,
and `Views` runs view changes. With more than `all_to_all` validators, votes go only to the leader, which broadcasts
certificates.

If a message is for an earlier height or epoch, the replica sends the blocks that the sender lacks. If a message is
for a later height or epoch, the replica requests blocks from the sender. A message that cannot be validated yet waits
in a bounded buffer.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from consensus.bft.effects import Blame, Effect, Submit
from consensus.bft.messages import MAX_HEARD, CertificateNews, NewView, Phase, PrePrepare, ViewChange, Vote, open_core
from consensus.bft.normal_case import NormalCase
from consensus.bft.replica_state import ReplicaConfig, ReplicaState, Round
from consensus.bft.safety import SafetyRules, Signed
from consensus.bft.views import Views
from consensus.bft.vote_recovery import remembered
from consensus.chain import Chain
from consensus.succession import suspends
from consensus.validators import Validator, ValidatorSet
from wire import cbor, keys
from wire.errors import RemoteError, Stale
from wire.ids import SwarmId
from wire.time import Instant
from wire.types import MessageType

BODIES: dict[MessageType, type[msgspec.Struct]] = {
    MessageType.PRE_PREPARE: PrePrepare,
    MessageType.PREPARE: Vote,
    MessageType.COMMIT: Vote,
    MessageType.CERTIFICATE: CertificateNews,
    MessageType.VIEW_CHANGE: ViewChange,
    MessageType.NEW_VIEW: NewView,
}
REPEATS_PER_PAUSE = 4  # with many voters, the first `voters / REPEATS_PER_PAUSE` retransmissions are not broadcast
FOR_ALL = frozenset(4**power for power in range(12))  # these retransmissions (1st, 4th, 16th…) go to all validators


class Replica:
    """The PBFT replica of the swarm `me`. The replica is passive while that swarm has no vote."""

    def __init__(
        self, chain: Chain, me: SwarmId, rules: SafetyRules, config: ReplicaConfig, verify: keys.Verify
    ) -> None:
        self._state = ReplicaState(chain, me, rules, config, verify)
        self._normal_case = NormalCase(self._state)
        self._views = Views(self._state)
        self._height = chain.height
        self._repeat_at: Instant | None = None
        # the position at which the buffered messages were last processed
        self._judged_at: tuple[int, int, bool] | None = None
        self._resume()

    @property
    def view(self) -> int:
        """The view that this replica is in, or is changing to."""
        return self._state.view

    @property
    def entered(self) -> bool:
        """Whether the current view has started, so that its leader may propose. False during a view change."""
        return self._state.entered

    @property
    def voting(self) -> bool:
        """Whether this node is voting for its swarm in the current epoch."""
        return self._state.voting

    @property
    def abstains(self) -> bool:
        """Whether signing is disabled on this replica (see `abstain`)."""
        return self._state.abstains

    @property
    def validators(self) -> ValidatorSet:
        """The validator set of the current epoch."""
        return self._state.validators

    @property
    def patience(self) -> int:
        """The view timeout before any doubling, in microseconds."""
        return self._state.pacemaker.base

    @property
    def scale(self) -> int:
        """The factor by which timeouts and retransmission intervals are scaled for large validator sets."""
        return self._state.pacemaker.scale

    @property
    def pending(self) -> int:
        """The number of transactions waiting to be ordered."""
        return len(self._state.pool)

    @property
    def opening(self) -> bytes | None:
        """The NEW_VIEW that started the current view; None in view 0 and during a view change."""
        return self._views.opening

    def records(self) -> list[bytes]:
        """Return the vote journal records that must survive a restart, in signing order."""
        return self._state.rules.records()

    def leader(self, ahead: int = 0) -> Validator:
        """Return the leader for the next block, in the view numbered `self.view + ahead`."""
        return self._state.leader(ahead)

    def waits_for(self, tx: bytes, time_ms: int) -> bool:
        """Whether `tx` is in this replica's pool and is still valid at the chain time `time_ms`."""
        if tx in self._state.pool:
            self._state.pool.renew(time_ms)
        return tx in self._state.pool

    def heard_of(self, peer: SwarmId) -> list[bytes]:
        """Return the view change and votes that `peer` signed at undecided heights.

        These statements are echoed back in a HEARD message, so that `peer` can detect votes missing from its journal.
        """
        return [*self._views.change_of(peer), *self._state.votes.of(peer)][:MAX_HEARD]

    def remembers(self, statement: bytes) -> bool:
        """Whether a statement that this replica signed is either in its journal or obsolete.

        A False result means that the journal has lost data (see `vote_recovery`). Raises RemoteError if `statement`
        is forged, or is neither a vote nor a VIEW_CHANGE.
        """
        return remembered(statement, self._state.rules, self._state.chain, self._state.verify)

    # events

    def abstain(self, abstains: bool) -> None:
        """Stop or resume signing. A replica that abstains still follows the chain."""
        self._state.abstains = abstains

    def submit(self, tx: bytes, now: Instant, wall_ms: int) -> list[Effect]:
        """Submit a transaction to be included in a block.

        Raises:
            RemoteError: the transaction is not valid for any later block, or would suspend this replica.
            Overloaded: the pool is full, or the transaction's member has reached the hourly growth limit.
        """
        if suspends(tx, self._state.me):
            raise Stale("cannot suspend this swarm: it is online again")
        self._state.pool.add(tx, now, self._state.chain.clock(now, wall_ms))
        return self._finish_event(now, wall_ms)

    def discard(self, is_unwanted: Callable[[bytes], bool]) -> None:
        """Drop the pending transactions that match `is_unwanted`, and stop proposing or waiting for them."""
        pool = self._state.pool
        for tx in filter(is_unwanted, pool.all()):
            pool.remove(tx)

    def receive(self, sender: SwarmId, message: MessageType, body: bytes, now: Instant, wall_ms: int) -> list[Effect]:
        """Handle a message from `sender`. Emit `Blame` if an honest replica would never send that message."""
        self._follow(now, wall_ms)  # never validate or sign against an outdated height
        if self.voting:
            try:
                self._dispatch(sender, message, body, now, wall_ms)
            except RemoteError as error:
                self._state.add(Blame(sender, error))
        return self._finish_event(now, wall_ms)

    def met(self, peer: SwarmId) -> list[Effect]:
        """Handle a new connection to a validator by resending the messages that the validator may still need."""
        state = self._state
        if self.voting and state.validators.position(peer) is not None:
            for signed in self._said():
                state.persist_and_send(signed, peer)
            self._views.send_new_view(peer)
        return state.take()

    def chain_grew(self, now: Instant, wall_ms: int) -> list[Effect]:
        """Update the replica after another component, such as chain sync, has appended blocks to the chain."""
        return self._finish_event(now, wall_ms)

    def tick(self, now: Instant, wall_ms: int) -> list[Effect]:
        """Run the view timeout and the retransmissions that are due at `now`."""
        self._follow(now, wall_ms)
        state = self._state
        if self.voting:
            if state.pacemaker.due(now):
                time_ms = state.chain.clock(now, wall_ms)
                state.pool.renew(time_ms)  # drop expired transactions, so that they trigger no view change
                if state.busy(time_ms):
                    self._views.give_up(now)
            if self._repeat_at is not None and now >= self._repeat_at:
                self._repeat_at = None
                self._repeat(now)
        return self._finish_event(now, wall_ms)

    def next_deadline(self, now: Instant, wall_ms: int) -> Instant | None:
        """Return the time at which `tick` must be called next."""
        if not self.voting:
            return None
        due = [self._state.pacemaker.deadline, self._repeat_at, self._normal_case.batch_deadline()]
        expiry_ms = self._state.chain.state.next_expiry_ms()
        time_ms = self._state.chain.clock(now, wall_ms)
        if expiry_ms is not None and expiry_ms > time_ms:
            due.append(now + (expiry_ms - time_ms) * 1_000)
        return min((at for at in due if at is not None), default=None)

    @property
    def _position(self) -> tuple[int, int, bool]:
        """The replica's progress, as (last decided height, current view, whether that view has started).

        Buffered messages are retried whenever this value changes.
        """
        return self._state.chain.height, self._state.view, self._state.entered

    def _dispatch(self, sender: SwarmId, kind: MessageType, body: bytes, now: Instant, wall_ms: int) -> None:
        match cbor.decode_as(body, BODIES[kind]):
            case PrePrepare() as message:
                self._normal_case.on_pre_prepare(sender, message, body, now, wall_ms)
            case Vote() as message:
                phase = Phase.PREPARE if kind is MessageType.PREPARE else Phase.COMMIT
                self._normal_case.on_vote(sender, phase, message, now)
            case CertificateNews() as message:
                self._normal_case.on_certificate(sender, message, now)
            case ViewChange() as message:
                self._views.on_view_change(sender, message, now)
            case message:
                assert isinstance(message, NewView), "unexpected message type in BODIES"
                self._views.on_new_view(sender, message, body, now)

    def _finish_event(self, now: Instant, wall_ms: int) -> list[Effect]:
        """Advance the protocol as far as possible after an event, then update the timers and return the effects."""
        state = self._state
        place = None
        while place != (place := self._position):
            self._follow(now, wall_ms)
            if self.voting:
                self._views.elect(now)
                self._normal_case.propose(now, wall_ms)
                self._process_held(now, wall_ms)
                self._normal_case.count(now)
        pending = self.voting and state.busy(state.chain.clock(now, wall_ms))
        state.pacemaker.work(pending, now)
        if not pending:
            self._repeat_at = None
        elif self._repeat_at is None:
            size = sum(len(signed.body) for signed in self._said())
            self._repeat_at = now + state.pacemaker.scale * state.config.pause(size)
        return state.take()

    def _follow(self, now: Instant, wall_ms: int) -> None:
        """If the chain has grown, discard the state for decided heights, and switch to any new epoch."""
        state = self._state
        if self._height == state.chain.height:
            return
        self._height = state.chain.height
        if state.validators.epoch != state.chain.epoch:
            state.begin_epoch()
            self._views.begin_epoch()
        state.rules.decided(self._height)
        state.votes.decided(self._height)
        state.round = Round()
        state.pacemaker.decided(None)
        state.pool.renew(state.chain.clock(now, wall_ms))

    def _process_held(self, now: Instant, wall_ms: int) -> None:
        """Retry the buffered messages if the height or view has changed, or if a view change has completed.

        If a buffered message turns out to be invalid, it is dropped. Its sender is not penalized, because this
        replica's state has changed since the message was sent.
        """
        if self._judged_at == self._position:
            return
        self._judged_at = self._position
        for sender, kind, body in self._state.held.take():
            try:
                self._dispatch(sender, kind, body, now, wall_ms)
            except RemoteError:
                continue

    def _said(self) -> list[Signed]:
        """Return this replica's signed messages that other replicas may still need.

        Once the current view has started, the result omits two kinds of message. VIEW_CHANGE is omitted because every
        receiver would reply to it with the NEW_VIEW. NEW_VIEW is omitted because `Views.send_new_view` resends it.
        """
        state = self._state
        over = (MessageType.VIEW_CHANGE, MessageType.NEW_VIEW) if state.entered else ()
        return [signed for signed in state.rules.said(state.height) if signed.message not in over]

    def _repeat(self, now: Instant) -> None:
        """Retransmit this replica's messages when nothing has been decided for a while.

        Overdue transactions are also forwarded to the leader, in case the leader never received them. Without
        forwarding, this replica could time out waiting for such a transaction and be the only one to leave the view.
        The view would then lose this replica's vote.

        A VIEW_CHANGE can carry a block, so broadcasting it is expensive. Every retransmission goes to the leader,
        which needs the message to start the view. The other replicas only count view changes, so they receive the
        retransmissions at increasing intervals.

        With many voters, votes are throttled in the same way, and the first retransmission to all voters is delayed.
        If every voter kept resending to every other, a slow round would become even slower.
        """
        state, leader = self._state, self._state.leader().swarm
        times = state.round.repeated[state.view] = state.round.repeated.get(state.view, 0) + 1
        voters = len(state.validators.validators)
        many = voters > state.config.repeat_to_all
        for_all = times in FOR_ALL and (not many or times * REPEATS_PER_PAUSE >= voters)
        for signed in self._said():
            rare = signed.message is MessageType.VIEW_CHANGE or (many and leader != state.me)
            state.persist_and_send(signed, leader if rare and not for_all else None)
        if leader == state.me:
            self._views.send_new_view()
            return
        handed = state.round.handed
        late = [tx for tx in state.pool.overdue(now - state.config.repeat) if (state.view, tx) not in handed]
        for tx in late[: state.config.submit_again]:
            handed[state.view, tx] = None
            state.add(Submit(tx, leader))

    def _resume(self) -> None:
        """After a restart, reload this replica's own votes for the undecided block from the journal."""
        state = self._state
        for signed in state.rules.said(state.height):
            if signed.message in (MessageType.PREPARE, MessageType.COMMIT):
                vote = cbor.decode_as(signed.body, Vote)
                phase = Phase.PREPARE if signed.message is MessageType.PREPARE else Phase.COMMIT
                state.record_vote(phase, open_core(vote.core, state.federation), state.me, vote.signature)
        state.round.bodies.update(state.rules.bodies())
        self._views.resume()
        state.round.proposal = state.rules.voted(Phase.PREPARE, state.view, state.height)
        state.take()
