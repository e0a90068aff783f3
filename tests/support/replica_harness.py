"""A harness with one replica under test. The test holds the keys of all other validators.

    harness = ReplicaHarness()                              # four validators; the replica is the second of them
    block = harness.block()
    harness.hear(PRE_PREPARE, harness.pre_prepare(block))   # by the leader, unless another name is given
    assert harness.says(PREPARE)

The test drives everything: no timer runs, and the replica's messages are not delivered.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from typing import Any, TypeVar

import msgspec

from consensus.accusations import Accusation
from consensus.bft.effects import Blame, Effect, Say, Store
from consensus.bft.messages import (
    CONTENT,
    CertificateNews,
    NewView,
    NewViewHeader,
    Phase,
    PrePrepare,
    ViewChange,
    ViewChangeHeader,
    Vote,
    hash_of_changes,
    open_core,
)
from consensus.bft.replica import Replica
from consensus.bft.replica_state import ReplicaConfig
from consensus.bft.safety import SafetyRules
from consensus.blocks import Block, Core, QuarantineTx, block_hash, encode_tx, sign_core
from consensus.chain import Chain
from consensus.membership import Member
from tests.support.chain_builder import ChainBuilder, queen, swarm
from tests.support.replica_group import NAMES, ballot_tx, governed_builder, proposal_tx
from wire import cbor, cose, keys
from wire.ids import ZERO_DIGEST
from wire.time import Instant, seconds
from wire.types import ContentType, MessageType

EffectT = TypeVar("EffectT", bound=Effect)


@cache
def _governed(size: int) -> ChainBuilder:
    """A cached, read-only builder. Each harness copies its chain."""
    return governed_builder([*NAMES, *(f"m{number}" for number in range(size - len(NAMES)))][:size])


@dataclass(frozen=True, slots=True)
class Locked:
    """A block that a quorum prepared."""

    core: Core
    certificate: bytes
    block: bytes


class ReplicaHarness:
    """The replica of `me`, the validator at index `at` in the order of swarm ids."""

    def __init__(
        self, size: int = 4, at: int = 1, config: ReplicaConfig | None = None, builder: ChainBuilder | None = None
    ) -> None:
        self.builder = builder or _governed(size)
        voters = {validator.swarm for validator in self.builder.chain.validators().validators}
        self.order = sorted((m.name for m in self.builder.chain.members() if m.swarm in voters), key=swarm)
        self.me = self.order[at]
        self.federation = self.builder.federation
        self.chain: Chain = self.builder.chain.copy(keys.verify)
        self.config = config or ReplicaConfig()
        self.journal: list[bytes] = []
        self.now: Instant = seconds(100)
        self.wall_ms = self.builder.now_ms + 5_000
        self.effects: list[Effect] = []
        self.restart()

    def restart(self, chain: Chain | None = None) -> None:
        """Restart from the journal, with the same chain or another one."""
        self.chain = chain or self.chain
        rules = SafetyRules(queen(self.me), self.federation, swarm(self.me))
        assert rules.restore(self.journal, self.chain.epoch, self.chain.height) == 0
        self.replica = Replica(self.chain, swarm(self.me), rules, self.config, keys.verify)

    def hear(self, kind: MessageType, body: bytes, sender: str | None = None) -> list[Effect]:
        """Deliver a message. The default sender is the leader of the current view."""
        sender = sender or self.leader(self.replica.view)
        return self._did(self.replica.receive(swarm(sender), kind, body, self.now, self.wall_ms))

    def submit(self, tx: bytes) -> list[Effect]:
        return self._did(self.replica.submit(tx, self.now, self.wall_ms))

    def tick(self, after_s: float = 0) -> list[Effect]:
        self.now += seconds(after_s)
        return self._did(self.replica.tick(self.now, self.wall_ms))

    def met(self, name: str) -> list[Effect]:
        return self._did(self.replica.met(swarm(name)))

    def grow(self, block: bytes, certificate: bytes | None = None) -> list[Effect]:
        """Append a block as if a peer had served it. By default, all voters certify it."""
        voters = [name for name in self.order if self.chain.validators().position(swarm(name)) is not None]
        proof = certificate or self.certificate(Phase.COMMIT, self.core(block), voters)
        assert self.chain.append(block, proof)
        return self._did(self.replica.chain_grew(self.now, self.wall_ms))

    def append(self, *txs: bytes) -> list[Effect]:
        """Append a block with these transactions, at the current time."""
        return self.grow(self.block(1, *txs))

    def check(self, tx: bytes) -> None:
        """Raise if the next block may not hold `tx`."""
        self.chain.check_transaction(tx, self.wall_ms)

    def member(self, name: str) -> Member:
        """Return a member in any state, also one that has left or was expelled."""
        return self.chain.state.membership.everyone[swarm(name)]

    def grow_to(self, height: int) -> None:
        """Append blocks until `height` is the next one to decide."""
        while self.height < height:
            self.grow(self.block(1, *self.ballots(self.height)))

    def time_out(self) -> list[Effect]:
        """Let the view time out while a transaction is pending."""
        if not self.replica.pending:
            self.submit(self.proposal_tx(1000 + self.height))
        return self.tick(60)

    def _did(self, effects: list[Effect]) -> list[Effect]:
        self.journal += [effect.record for effect in effects if isinstance(effect, Store)]
        self.effects = effects
        return effects

    def of(self, kind: type[EffectT]) -> list[EffectT]:
        return [effect for effect in self.effects if isinstance(effect, kind)]

    def says(self, kind: MessageType) -> list[bytes]:
        """The bodies of the messages of this kind that the replica just sent."""
        return [say.body for say in self.of(Say) if say.message is kind]

    def voted(self, kind: MessageType) -> list[bytes]:
        """Return the block hashes in the votes of this kind that the replica just sent."""
        votes = [cbor.decode_as(body, Vote) for body in self.says(kind)]
        assert all(vote.voter == swarm(self.me) for vote in votes)
        return [open_core(vote.core, self.federation).block_hash for vote in votes]

    def proposed(self) -> list[bytes]:
        """Return the blocks that the replica just proposed."""
        return [cbor.decode_as(body, PrePrepare).block for body in self.says(MessageType.PRE_PREPARE)]

    @property
    def blamed(self) -> str:
        """The reasons for which the replica blamed a sender in its last step; empty if it blamed nobody."""
        return "; ".join(blame.error.detail for blame in self.of(Blame))

    @property
    def height(self) -> int:
        return self.chain.height + 1

    def leader(self, view: int = 0, height: int | None = None) -> str:
        validator = self.chain.validators().leader(view, height or self.height)
        return next(name for name in self.order if swarm(name) == validator.swarm)

    @property
    def others(self) -> list[str]:
        return [name for name in self.order if name != self.me]

    def quorum(self) -> list[str]:
        """The first validators that form a quorum without this replica."""
        size = next(
            n for n in range(len(self.order)) if self.chain.validators().is_quorum(map(swarm, self.others[:n]))
        )
        return self.others[:size]

    def writer(self) -> ChainBuilder:
        """Return a `ChainBuilder` that makes transactions for this chain."""
        builder = copy.copy(self.builder)
        builder.chain = self.chain
        return builder

    def proposal_tx(self, number: int = 1) -> bytes:
        """A proposal by the first of the validators."""
        return proposal_tx(self.federation, self.order[0], number, self.wall_ms)[0]

    def ballots(self, number: int = 1) -> list[bytes]:
        """The proposal with this number, and an approving ballot from every voter."""
        tx, raw = proposal_tx(self.federation, self.order[0], number, self.wall_ms)
        return [tx, *(ballot_tx(self.federation, name, number, raw) for name in self.order)]

    def block(self, number: int = 1, /, *txs: bytes, **changes: Any) -> bytes:
        """A block that may come next; `changes` replace its fields."""
        says = {
            "height": self.height,
            "epoch": self.chain.epoch,
            "parent_hash": self.chain.head_hash,
            "time_ms": max(self.wall_ms, self.chain.time_ms + 1),
            "prev_state_hash": self.chain.state_hash,
            "txs": txs or (self.proposal_tx(number),),
        }
        return cbor.encode_struct(Block(**{**says, **changes}))

    def core(self, block: bytes, view: int = 0, **changes: Any) -> Core:
        says = {
            "federation": self.federation,
            "epoch": self.chain.epoch,
            "view": view,
            "height": self.height,
            "block_hash": block_hash(block),
        }
        return Core(**{**says, **changes})

    def pre_prepare(
        self, block: bytes, view: int = 0, name: str | None = None, core: Core | None = None, **changes: Any
    ) -> bytes:
        core = core or self.core(block, view, **changes)
        key = queen(name or self.leader(core.view, core.height))
        signature = sign_core(core, key, CONTENT[Phase.PRE_PREPARE])
        return cbor.encode_struct(PrePrepare(cbor.encode_struct(core), signature, block))

    def offer(self, block: bytes | None = None) -> bytes:
        """Deliver the leader's PRE_PREPARE of view 0 for a block, and return the block."""
        block = block or self.block()
        self.hear(MessageType.PRE_PREPARE, self.pre_prepare(block))
        return block

    def vote(self, phase: Phase, core: Core, name: str, signer: str | None = None) -> bytes:
        signature = sign_core(core, queen(signer or name), CONTENT[phase])
        return cbor.encode_struct(Vote(cbor.encode_struct(core), swarm(name), signature))

    def votes(self, phase: Phase, core: Core, names: Iterable[str] | None = None) -> list[Effect]:
        """Deliver votes from `names`, or from a quorum of the others. Return the replica's effects."""
        done: list[Effect] = []
        for name in names or self.quorum():
            done += self.hear(MessageType[phase.name], self.vote(phase, core, name), name)
        self.effects = done
        return done

    def certificate(self, phase: Phase, core: Core, names: Iterable[str] | None = None) -> bytes:
        signed = {swarm(name): sign_core(core, queen(name), CONTENT[phase]) for name in names or self.quorum()}
        return self.chain.validators().certify(core, signed)

    def news(self, phase: Phase, certificate: bytes) -> bytes:
        return cbor.encode_struct(CertificateNews(phase, certificate))

    def locked(self, block: bytes, view: int = 0) -> Locked:
        core = self.core(block, view)
        return Locked(core, self.certificate(Phase.PREPARE, core), block)

    def change(
        self, view: int, name: str, lock: Locked | None = None, signer: str | None = None, **changes: Any
    ) -> ViewChange:
        says = {
            "federation": self.federation,
            "epoch": self.chain.epoch,
            "new_view": view,
            "committed_height": self.chain.height,
            "committed_hash": self.chain.head_hash,
            "prepared_view": lock.core.view if lock else -1,
            "prepared_hash": lock.core.block_hash if lock else ZERO_DIGEST,
        }
        header = cbor.encode_struct(ViewChangeHeader(**{**says, **changes}))
        sealed = cose.seal(ContentType.VIEW_CHANGE, header, queen(signer or name), self.federation)
        return ViewChange(sealed, lock.certificate if lock else None, lock.block if lock else None)

    def call(self, view: int, name: str, lock: Locked | None = None, **changes: Any) -> list[Effect]:
        """Deliver a VIEW_CHANGE from `name` to the replica."""
        message = cbor.encode_struct(self.change(view, name, lock, **changes))
        return self.hear(MessageType.VIEW_CHANGE, message, name)

    def call_with_two(self, view: int) -> None:
        """Deliver the VIEW_CHANGEs of two others. With the replica's own, they are a quorum of four."""
        for name in self.others[:2]:
            self.call(view, name)

    def new_view(
        self,
        view: int,
        changes: Iterable[ViewChange] | None = None,
        forced: Locked | None = None,
        name: str | None = None,
        **says: Any,
    ) -> NewView:
        """Build the leader's NEW_VIEW from the view changes of a quorum of the others."""
        if changes is None:
            changes = [self.change(view, who) for who in self.quorum()]
        headers = tuple(change.header for change in changes)
        fields = {
            "federation": self.federation,
            "epoch": self.chain.epoch,
            "view": view,
            "changes_hash": hash_of_changes(headers),
        }
        header = cbor.encode_struct(NewViewHeader(**{**fields, **says}))
        sealed = cose.seal(ContentType.NEW_VIEW, header, queen(name or self.leader(view)), self.federation)
        return NewView(sealed, headers, forced.certificate if forced else None, forced.block if forced else None)

    def begin(self, view: int, *args: Any, **says: Any) -> list[Effect]:
        """Deliver the leader's NEW_VIEW to the replica."""
        message = cbor.encode_struct(self.new_view(view, *args, **says))
        return self.hear(MessageType.NEW_VIEW, message, self.leader(view))


def contradiction(harness: ReplicaHarness, name: str, term: int = 1) -> bytes:
    """Return the evidence of two PREPAREs of one queen for one slot, as a transaction."""
    cores = [cbor.encode_struct(harness.core(block)) for block in (b"one", b"other")]
    sealed = [cose.seal(ContentType.PREPARE, core, queen(name, term), harness.federation) for core in cores]
    return encode_tx(QuarantineTx(*sealed))


def accusation(harness: ReplicaHarness, by: str, of: str, signer: str = "", **changes: Any) -> bytes:
    """Return an accusation that is made now. `changes` override its fields."""
    body = Accusation(
        federation=harness.federation,
        epoch=harness.chain.epoch,
        accuser=swarm(by),
        accused=swarm(of),
        term=1,
        incarnation=0,
        seq=0,
        head=bytes(32),
        made_ms=harness.wall_ms,
    )
    payload = cbor.encode_struct(msgspec.structs.replace(body, **changes))
    return cose.seal(ContentType.ACCUSE, payload, queen(signer or by), harness.federation)
