"""The normal case: a leader proposes, replicas prepare and commit, and the block is decided.

| on | the replica | if |
|---|---|---|
| PRE_PREPARE of this view | sends PREPARE | it is the first in its slot, and the block and its time are valid |
| PREPARE quorum or certificate | locks and sends COMMIT | it is still in that view and has the block |
| COMMIT quorum or certificate, of any view | decides the block | it has the block; otherwise it fetches it |
"""

from __future__ import annotations

from consensus.bft.effects import Decided, NoteKind
from consensus.bft.messages import CONTENT, CertificateNews, Phase, PrePrepare, Vote, check_vote, open_core
from consensus.bft.replica_state import ReplicaState
from consensus.bft.safety import Signed
from consensus.blocks import MAX_CERTIFICATE, Certificate, Core, RestoreTx, block_hash, decode_tx
from consensus.chain import Draft
from consensus.growth import ACCEPTED
from consensus.succession import suspends
from wire import cbor
from wire.errors import BadSignature, ProtocolViolation
from wire.ids import Digest, SwarmId
from wire.time import Instant
from wire.types import MessageType


class NormalCase:
    """Runs the three phases that turn transactions into decided blocks within one view."""

    def __init__(self, state: ReplicaState) -> None:
        self._state = state

    # incoming messages

    def on_pre_prepare(self, sender: SwarmId, message: PrePrepare, body: bytes, now: Instant, wall_ms: int) -> None:
        """Handle a PRE_PREPARE. Raises RemoteError if no honest leader would send it."""
        state = self._state
        core = open_core(message.core, state.federation)
        # A proposal for the next height is only buffered: rounds overlap, so it does not mean that we are behind.
        here = core.height != state.height + 1 and state.check_height(sender, core.epoch, core.height)
        begun = here and (core.view < state.view or (core.view == state.view and state.entered))
        if not begun and core.epoch == state.validators.epoch and core.height >= state.height:
            state.held.add(sender, MessageType.PRE_PREPARE, body)
        if not begun or core.view < state.view:
            return
        leader = state.validators.leader(core.view, core.height)
        check_vote(Phase.PRE_PREPARE, message.core, leader.key, message.signature, state.federation, state.verify)
        if block_hash(message.block) != core.block_hash:
            raise ProtocolViolation("PRE_PREPARE block does not match its hash")
        state.record_vote(Phase.PRE_PREPARE, core, leader.swarm, message.signature)
        if state.round.proposal is None and self._acceptable(core, message.block, now, wall_ms):
            self._accept(core, message.block, now)

    def on_vote(self, sender: SwarmId, phase: Phase, message: Vote, now: Instant) -> None:
        """Handle a PREPARE or COMMIT. Raises RemoteError if it is forged."""
        state = self._state
        core = open_core(message.core, state.federation)
        state.check_vote_height(sender, phase, core)
        swarm = SwarmId(message.voter)
        if swarm == state.me or not state.votes.wanted(core, state.view, state.chain.height):
            return
        voter = state.validators.validator(swarm)
        if voter is None:
            raise BadSignature("vote is not from a validator")
        if state.votes.known(phase, core, swarm):
            return
        check_vote(phase, message.core, voter.key, message.signature, state.federation, state.verify)
        state.record_vote(phase, core, swarm, message.signature)
        self.count(now)

    def on_certificate(self, sender: SwarmId, message: CertificateNews, now: Instant) -> None:
        """Handle a certificate that the leader collected. Raises RemoteError if it is not signed by a quorum."""
        state = self._state
        if message.phase is Phase.PRE_PREPARE:
            raise ProtocolViolation("certificates are not valid for the PRE_PREPARE phase")
        claimed = open_core(cbor.decode_as(message.certificate, Certificate, MAX_CERTIFICATE).core, state.federation)
        if not state.check_height(sender, claimed.epoch, claimed.height):
            return
        core = state.validators.open(message.certificate, CONTENT[message.phase], state.federation, state.verify)
        if message.phase is Phase.PREPARE:
            self._prepared(core, message.certificate)
        else:
            self._decide(core, message.certificate, sender, now)

    def count(self, now: Instant) -> None:
        """Count the votes for the open height, and advance if they form a quorum.

        A quorum of PREPAREs in the current view prepares the block. A quorum of COMMITs in any view decides the
        block.
        """
        state = self._state
        if state.entered and state.rules.voted(Phase.COMMIT, state.view, state.height) is None:
            agreed = state.agreed(Phase.PREPARE, state.view)
            if agreed is not None:
                state.broadcast_certificate(Phase.PREPARE, agreed[1])
                self._prepared(agreed[0], agreed[1])
        for view in state.votes.views(Phase.COMMIT, state.height):
            agreed = state.agreed(Phase.COMMIT, view)
            if agreed is not None:
                state.broadcast_certificate(Phase.COMMIT, agreed[1])
                self._decide(agreed[0], agreed[1], next(iter(agreed[2])), now)
                return

    # accepting

    def _acceptable(self, core: Core, block: bytes, now: Instant, wall_ms: int) -> bool:
        """Whether this replica may PREPARE the block. Raises RemoteError if no honest leader would propose it.

        A block that is proposed again after a view change may already have been decided. For such a block, this
        method skips the following checks, because their results can differ between replicas:

        - The block's time is close to this replica's clock.
        - The block does not replay an old governance proposal (`Chain.replays`).
        - No member exceeds its hourly byte limit (`consensus.growth`).
        - The block does not suspend this replica.
        """
        state = self._state
        forced = state.forced()
        if forced is not None and core.block_hash != forced:
            raise ProtocolViolation("the leader did not propose the block required by the view change")
        judged = state.chain.check_block(block)
        if any(isinstance(decode_tx(tx), RestoreTx) for tx in judged.txs):
            raise ProtocolViolation("the leader proposed a RESTORE transaction, which cannot be ordered by consensus")
        ahead, behind = judged.time_ms - state.chain.clock(now, wall_ms), wall_ms - judged.time_ms
        if forced is None and max(ahead, behind) > state.config.clock_window_ms:
            skew = ahead if ahead > 0 else -behind
            state.note(NoteKind.CLOCK, core.view, core.height, f"{skew} ms")
            return False
        # not an offence: a leader that caught up by state sync may not know that this is a replay
        if forced is None and state.chain.replays.within(judged.txs):
            return False
        if forced is None and state.chain.growth.exceeds(judged.txs, judged.time_ms, ACCEPTED):
            return False
        if forced is None and any(suspends(tx, state.me) for tx in judged.txs):
            return False
        return state.rules.allows(Phase.PREPARE, core)

    def _accept(self, core: Core, block: bytes, now: Instant) -> None:
        """Accept the leader's block and send PREPARE."""
        state = self._state
        self.take_up(core, block, now)
        self._cast(Phase.PREPARE, core, state.rules.prepare(core, block))
        self.count(now)

    def take_up(self, core: Core, block: bytes, now: Instant) -> None:
        """Record `block` as the proposal of the current view at the open height."""
        round_ = self._state.round
        round_.proposal = Digest(core.block_hash)
        round_.bodies[round_.proposal] = block
        round_.began = now if round_.began is None else round_.began

    def _prepared(self, core: Core, certificate: bytes) -> None:
        """Lock on a prepared block and send COMMIT.

        Does nothing unless this replica has the block and is still in the view in which the block was prepared.
        """
        state = self._state
        block = state.round.bodies.get(Digest(core.block_hash))
        known = state.rules.voted(Phase.COMMIT, core.view, core.height)
        if core.view != state.view or not state.entered or block is None or known is not None:
            return
        state.note(NoteKind.PREPARED, core.view, core.height, core.block_hash.hex())
        self._cast(Phase.COMMIT, core, state.rules.commit(core, certificate, block))

    def _decide(self, core: Core, certificate: bytes, witness: SwarmId, now: Instant) -> None:
        """Decide a block that a quorum committed in any view. If the block is missing, fetch it from `witness`."""
        state = self._state
        block = state.round.bodies.get(Digest(core.block_hash))
        if block is None:
            state.fetch(witness)
            return
        took = None if state.round.began is None else now - state.round.began
        state.chain.append(block, certificate)
        state.note(NoteKind.DECIDED, core.view, core.height, core.block_hash.hex())
        state.add(Decided(block, certificate))
        state.pacemaker.decided(took)

    def _cast(self, phase: Phase, core: Core, signed: Signed) -> None:
        """Persist, send and count this replica's own vote."""
        state = self._state
        state.persist_and_send(
            signed, None if state.all_to_all else state.validators.leader(core.view, core.height).swarm
        )
        state.record_vote(phase, core, state.me, cbor.decode_as(signed.body, Vote).signature)

    # proposing

    def propose(self, now: Instant, wall_ms: int) -> None:
        """Propose the next block if this replica is the leader and a block is due."""
        state = self._state
        if not self._may_propose():
            return
        block = self._proposed_before() or (
            self._forced_block() if state.forced() is not None else self._draft(now, wall_ms)
        )
        if block is None:
            return
        core = state.chain.core(block_hash(block), state.view)
        signed = state.rules.pre_prepare(core, block)
        state.note(NoteKind.PROPOSED, core.view, core.height, core.block_hash.hex())
        state.persist_and_send(signed)
        state.record_vote(Phase.PRE_PREPARE, core, state.me, cbor.decode_as(signed.body, PrePrepare).signature)
        self._accept(core, block, now)

    def batch_deadline(self) -> Instant | None:
        """Return the time at which the leader stops waiting for more transactions.

        The ballots on a governance proposal arrive about one consensus round after the proposal itself. By waiting,
        the leader can put the proposal and its ballots into the same block.
        """
        state = self._state
        oldest = state.pool.oldest()
        if oldest is None or not self._may_propose():
            return None
        return oldest + max(state.config.batch_delay, min(state.pacemaker.round, state.config.batch_patience))

    def _may_propose(self) -> bool:
        state = self._state
        mine = state.voting and state.entered and state.leader().swarm == state.me
        return mine and state.rules.voted(Phase.PREPARE, state.view, state.height) is None

    def _proposed_before(self) -> bytes | None:
        """Return the block that this replica proposed in this slot before a restart, if any.

        The replica must propose the same block again, because proposing a different one would be equivocation.
        """
        state = self._state
        digest = state.rules.voted(Phase.PRE_PREPARE, state.view, state.height)
        return None if digest is None else state.rules.bodies()[digest]

    def _forced_block(self) -> bytes:
        opened = self._state.opened
        assert opened is not None, "a forced block requires a NEW_VIEW"
        assert opened.block is not None, "the NEW_VIEW must include the forced block"
        return opened.block

    def _draft(self, now: Instant, wall_ms: int) -> bytes | None:
        """Draft the next block, or return None if it is not time to propose one yet.

        The leader normally waits until `batch_deadline` for more transactions. There is no wait if the block closes a
        governance proposal. There is also no wait if any transaction in the block is neither a proposal nor a ballot.
        """
        state = self._state
        time_ms = state.chain.clock(now, wall_ms)
        if len(state.pool) == 0 and not state.chain.state.overdue(time_ms):
            return None
        draft: Draft = state.chain.draft(state.pool.all(), time_ms)
        for tx, _ in draft.refused:
            state.pool.remove(tx)
        batch = self.batch_deadline()
        waited = draft.included and batch is not None and now >= batch
        return draft.block if draft.decides or draft.urgent or waited else None
