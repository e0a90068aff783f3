"""The state that the parts of a replica share: its position, the received votes and the pending effects.

`NormalCase` and `Views` read and write this state. `Replica` resets the state at each new height and epoch.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from consensus.bft.effects import Convict, Effect, Fetch, Note, NoteKind, Say, Serve, Store
from consensus.bft.held import Held
from consensus.bft.messages import CertificateNews, Phase
from consensus.bft.pacemaker import Pacemaker, TimeoutBounds
from consensus.bft.pool import Pool
from consensus.bft.safety import SafetyRules, Signed
from consensus.bft.viewchange import ValidNewView
from consensus.bft.votes import VoteBook
from consensus.blocks import Core
from consensus.chain import Chain
from consensus.clock import WINDOW_MS
from consensus.validators import Validator, ValidatorSet
from wire import cbor, keys
from wire.ids import Digest, SwarmId
from wire.time import Instant, seconds
from wire.types import KIB, MessageType

RETRANSMIT_STEP_BYTES = 256 * KIB  # each multiple of this size lengthens the retransmission interval


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaConfig:
    """Limits and durations. Durations are in microseconds unless the name says otherwise."""

    pace: TimeoutBounds = field(default_factory=TimeoutBounds)
    batch_delay: int = seconds(0.01)  # a leader waits at least this long for ballots
    batch_patience: int = seconds(0.25)  # a leader extends the wait to one round, up to this limit
    repeat: int = seconds(0.5)  # the retransmission interval while nothing is decided
    submit_again: int = 16  # overdue transactions forwarded to the leader at a time
    clock_window_ms: int = WINDOW_MS  # allowed distance between a new block's time and the local wall clock
    all_to_all: int = 6  # up to this many validators, votes go to everyone
    repeat_to_all: int = 10  # up to this many validators, retransmitted votes go to everyone
    pool: int = 4096  # pending transactions
    pool_bytes: int = 16 * 1024 * 1024

    def pause(self, size: int) -> int:
        """Return the retransmission interval for `size` bytes. Larger messages wait longer, to spare slow links."""
        return self.repeat * (1 + size // RETRANSMIT_STEP_BYTES)


@dataclass(slots=True)
class Round:
    """The state of the open height, which is the next height to be decided."""

    proposal: Digest | None = None  # the block accepted in the current view
    began: Instant | None = None  # when that block was accepted
    bodies: dict[Digest, bytes] = field(default_factory=dict)  # known blocks, from any view
    # (sender, phase, height) of the votes seen for the heights before and after this one (`check_vote_height`)
    neighbours: dict[tuple[SwarmId, Phase, int], None] = field(default_factory=dict)
    repeated: dict[int, int] = field(default_factory=dict)  # number of retransmissions, per view
    handed: dict[tuple[int, bytes], None] = field(default_factory=dict)  # (view, tx) forwarded to its leader


class ReplicaState:
    """The state of one replica."""

    def __init__(
        self, chain: Chain, me: SwarmId, rules: SafetyRules, config: ReplicaConfig, verify: keys.Verify
    ) -> None:
        self.chain = chain
        self.me = me
        self.rules = rules
        self.config = config
        self.verify = verify
        self.federation = chain.federation_id
        self.pool = Pool(chain, config.pool, config.pool_bytes)
        self.pacemaker = Pacemaker(config.pace)
        self.abstains = False
        self._out: list[Effect] = []
        self.begin_epoch()
        self.entered = rules.view == 0  # the current view has started, so its leader may propose

    def begin_epoch(self) -> None:
        """Switch to the chain's current validator set. Messages of earlier epochs no longer count."""
        self.validators: ValidatorSet = self.chain.validators()
        seat = self.validators.validator(self.me)
        # if the validator's key is not ours, another node now votes for this swarm
        self._seated = seat is not None and seat.key == self.rules.public
        self.rules.begin_epoch(self.validators.epoch)
        self.pacemaker.resize(len(self.validators))
        self.votes = VoteBook(self.validators)
        self.held = Held()
        self.round = Round()
        self.opened: ValidNewView | None = None  # the NEW_VIEW that started the current view; None in view 0
        self.entered = True

    # position

    @property
    def view(self) -> int:
        """The view that this replica is in, or is changing to."""
        return self.rules.view

    @property
    def height(self) -> int:
        """The open height: the next one to be decided."""
        return self.chain.height + 1

    @property
    def voting(self) -> bool:
        """Whether this replica takes part in consensus.

        This requires that the replica's key is in the validator set, that the replica is not abstaining, that the
        creator has transferred governance to the queens, and that this release supports the federation's rules
        version.
        """
        return (
            self._seated
            and not self.abstains
            and self.chain.governed
            and not self.chain.standing.unsupported_rules_reason
        )

    def leader(self, ahead: int = 0) -> Validator:
        """Return the leader for the next block, in the view numbered `self.view + ahead`."""
        return self.validators.leader(self.view + ahead, self.height)

    def forced(self) -> Digest | None:
        """Return the hash of the block that the current view must propose at the open height, if any."""
        return self.opened.forced if self.opened is not None and self.opened.base + 1 == self.height else None

    def busy(self, time_ms: int) -> bool:
        """Whether consensus has pending work, such as an undecided transaction. If so, the view timer must run."""
        begun = self.round.proposal is not None or not self.entered or self.forced() is not None
        return begun or len(self.pool) > 0 or self.chain.state.overdue(time_ms)

    def check_height(self, sender: SwarmId, epoch: int, height: int) -> bool:
        """Return whether a message is for the open height.

        If `sender` is behind, send it the missing blocks. If `sender` is ahead, fetch blocks from it.
        """
        if epoch < self.validators.epoch or height < self.height:
            self.serve(sender, min(height, self.chain.height))
            return False
        if epoch > self.validators.epoch or height > self.height:
            self.fetch(sender)
            return False
        return True

    def check_vote_height(self, sender: SwarmId, phase: Phase, core: Core) -> None:
        """Start a catch-up (`check_height`) if a vote shows that its sender or this replica is behind.

        Consecutive rounds overlap, so it is normal to receive a vote for the previous or the next height. Such a vote
        starts a catch-up only when it arrives a second time.
        """
        said = (sender, phase, core.height)
        if abs(core.height - self.height) == 1 and said not in self.round.neighbours:
            self.round.neighbours[said] = None
        else:
            self.check_height(sender, core.epoch, core.height)

    # incoming votes

    def record_vote(self, phase: Phase, core: Core, voter: SwarmId, signature: bytes) -> None:
        """Count a verified vote. If its voter equivocated, emit a `Convict` effect."""
        contradiction = self.votes.add(phase, core, voter, signature)
        if contradiction is not None:
            self._out.append(Convict(contradiction.swarm, contradiction.first, contradiction.second))

    def agreed(self, phase: Phase, view: int) -> tuple[Core, bytes, Mapping[SwarmId, bytes]] | None:
        """Return (core, certificate, signatures) if a quorum voted for the same block at the open height.

        Only votes of the given `phase` and `view` are considered. Return None if there is no quorum.
        """
        agreed = self.votes.agreed(phase, view, self.height)
        if agreed is None:
            return None
        core = self.chain.core(agreed[0], view)
        return core, self.validators.certify(core, agreed[1]), agreed[1]

    # outgoing effects

    def persist_and_send(self, signed: Signed, to: SwarmId | None = None) -> None:
        """Persist a signed message, then send it to one validator or to all."""
        if signed.record is not None:
            self._out.append(Store(signed.record))
        self.send(signed.message, signed.body, to)

    def send(self, message: MessageType, body: bytes, to: SwarmId | None = None) -> None:
        if to != self.me:
            self._out.append(Say(message, body, to))

    def broadcast_certificate(self, phase: Phase, certificate: bytes) -> None:
        """Broadcast a quorum certificate. Does nothing in all-to-all mode, where every validator sees the votes."""
        if not self.all_to_all:
            self.send(MessageType.CERTIFICATE, cbor.encode_struct(CertificateNews(phase, certificate)))

    @property
    def all_to_all(self) -> bool:
        """Whether votes are sent to every validator, rather than only to the leader."""
        return len(self.validators) <= self.config.all_to_all

    def fetch(self, swarm: SwarmId) -> None:
        self.add_once(Fetch(swarm))

    def serve(self, swarm: SwarmId, from_height: int) -> None:
        self.add_once(Serve(swarm, max(from_height, 1)))

    def note(self, kind: NoteKind, view: int, height: int, detail: str = "") -> None:
        self._out.append(Note(kind, view, height, detail))

    def add(self, effect: Effect) -> None:
        self._out.append(effect)

    def add_once(self, effect: Effect) -> None:
        if effect not in self._out:
            self._out.append(effect)

    def take(self) -> list[Effect]:
        """Remove and return the pending effects, in order."""
        out, self._out = self._out, []
        return out
