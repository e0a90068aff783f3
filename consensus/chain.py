"""The chain: the blocks since the genesis, the certificates that decided them, and the resulting state.

While the creator governs, its current queen is the only validator, with two exceptions (see `consensus.takeover`).
After the block with GOVERN, the queens of the epoch's active members certify blocks by weight.

A ticket names one block of the inviter's chain, the anchor. A swarm that joined by ticket rejects any chain that has
a different block at the anchor's height. The swarm does not trust a chain until that chain includes the anchor.

A node that is far behind can skip blocks by state sync. The node knows the validators of its own epoch, so it can
verify any block of that epoch. Each block contains the hash of the preceding state, so the node can also verify a
snapshot of that state and jump straight to the block. Epochs cannot be skipped, because the last block of each epoch
defines the validators of the next.

    chain = Chain.from_genesis(raw)
    chain.append(block, certificate)         # verifies everything; RemoteError leaves the chain as it was
    chain.append(block, certificate, snapshot)  # first jumps to the state before the block
    other.course(chain.height, …)            # the records that let `chain` catch up with `other`
    block, certificate = chain.propose([tx], wall_ms, queen_key)             # while the creator governs
    draft = chain.draft(txs, wall_ms)                                        # what the queens then agree on
    chain.check_block(draft.block)
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from consensus import snapshot, takeover
from consensus.blocks import (
    MAX_BLOCK,
    MAX_TX,
    MAX_TXS,
    BallotTx,
    Block,
    Core,
    ProposalTx,
    TakeoverTx,
    block_hash,
    decode_tx,
    encode_tx,
    sign_core,
)
from consensus.checkpoint import SavedCheckpoint
from consensus.clock import ChainClock
from consensus.genesis import Genesis, parse_genesis
from consensus.growth import Growth
from consensus.history import Checkpoint, CheckpointIndex, History, HistoryRecord, bounded, hash_of
from consensus.reader import Reader
from consensus.replays import Replays
from consensus.state import BlockApplication, Context, State, TooManyVoterChanges
from consensus.tickets import Anchor
from consensus.transactions import PROMOTE_HEIGHTS
from wire import cbor, keys
from wire.errors import DecodeError, Equivocation, Offence, ProtocolViolation, RemoteError
from wire.ids import Digest, FederationId, SwarmId
from wire.time import Instant

_HEADROOM = 4096  # bytes reserved in a block for everything but transactions
_PAGE = 256  # records per response
_JUDGED = 8  # blocks whose resulting state is cached between the vote and the decision


@dataclass(frozen=True, slots=True)
class Draft:
    """A candidate for the next block, with the included transactions and the errors of the rejected ones."""

    block: bytes
    included: tuple[bytes, ...]
    refused: tuple[tuple[bytes, RemoteError], ...]
    decides: bool  # the block closes a proposal
    urgent: bool  # it contains a transaction that needs no ballots, so there is no reason to wait


class Chain(Reader):
    """The local copy of one federation's chain."""

    def __init__(self, genesis: Genesis, verify: keys.Verify = keys.verify, anchor: Anchor | None = None) -> None:
        super().__init__(genesis, State.founded(genesis))
        self.federation_id: FederationId = genesis.federation_id
        self._verify = verify
        self._anchor = anchor
        self._history = History()
        self.checkpoints = CheckpointIndex()
        self.replays = Replays()
        self.growth = Growth()
        # Local names from this home's earlier federations; not used by any rule.
        self.earlier_names: dict[SwarmId, str] = {}
        self._clock = ChainClock()
        self._last: Block | None = None
        self._judged: dict[Digest, State] = {}
        self._context = Context(genesis=genesis, block_hash_at=self._hash_at, verify=verify)
        self.head_hash = Digest(genesis.federation_id)
        self._base = self.head_hash  # the parent hash of the first consecutive block
        self._has_outcomes = True  # the state has all its outcomes: it did not come from a light snapshot

    @classmethod
    def from_genesis(cls, raw: bytes, verify: keys.Verify = keys.verify, anchor: Anchor | None = None) -> Chain:
        """Return a chain of height 0. Raises RemoteError if the genesis is malformed or forged."""
        return cls(parse_genesis(raw, verify), verify, anchor)

    def copy(self, verify: keys.Verify | None = None) -> Chain:
        """Return an independent copy. Blocks and states are immutable, so nothing is verified again."""
        twin = Chain(self.genesis, verify or self._verify, self._anchor)
        twin.adopt(self)
        twin._history, twin.checkpoints = self._history.copy(), self.checkpoints.copy()
        twin.replays, twin.growth = self.replays.copy(), self.growth.copy()
        return twin

    def adopt(self, other: Chain) -> None:
        """Replace this chain's content with that of `other`, a longer copy. Do not use `other` afterwards."""
        self._history, self.checkpoints, self.replays = other._history, other.checkpoints, other.replays
        self.growth = other.growth
        self._last, self.state, self.head_hash = other._last, other.state, other.head_hash
        self._base, self._has_outcomes = other._base, other._has_outcomes
        self._judged.clear()

    def satisfies(self, anchor: Anchor) -> bool:
        """Whether this chain is compatible with `anchor`, the block that a ticket tells the joining node to trust.

        The chain is compatible if it is known to include that block, or if it has not reached the block's height yet.
        """
        is_checked = anchor == self._anchor or self._hash_at(anchor.height) == anchor.block_hash
        return is_checked or self.height < anchor.height

    # on disk

    def saved(self, height: int) -> SavedCheckpoint:
        """Return the checkpoint at `height` in its on-disk form.

        The result includes the indexes built from earlier blocks, so that those blocks need not be replayed at
        startup.
        """
        state, position = self.checkpoints.checkpoint(height)
        return SavedCheckpoint(
            position=position,
            epoch=state.epoch,
            state=self.checkpoints.whole_snapshot(height),
            turns=tuple(self.checkpoints.turns.between(0, height)),
            replays=self.replays.rows(),
            growth=self.growth.rows(),
            time_ms=self.time_ms,
        )

    def resume(self, saved: SavedCheckpoint, records: Sequence[HistoryRecord]) -> int:
        """Load the checkpoint `saved` into an empty chain. Return how many of `records` come before the checkpoint.

        `records` are assumed to be valid, so they must come from this node's own storage. Only the checkpoint is
        verified: its state must match the state hash in the block that follows it.

        Raises:
            RemoteError: the checkpoint does not match the records.
        """
        if saved.position >= len(records):
            raise DecodeError("the block following the checkpoint is missing")
        following = records[saved.position]
        block = cbor.decode_as(following.block, Block, MAX_BLOCK)
        history = History.of(records[: saved.position])
        if following.state is not None:  # the target of a state sync has no preceding block
            history.skip_to(block.height)
        head = history.at(history.height)
        last = None if head is None else cbor.decode_as(head.block, Block, MAX_BLOCK)
        state, whole = snapshot.decode(saved.state, self.genesis, saved.epoch, snapshot.OWN)
        said = (block.height, block.epoch, block.parent_hash, block.prev_state_hash)
        if not whole or said != (history.height + 1, state.epoch, hash_of(head) or block.parent_hash, state.hash):
            raise DecodeError("checkpoint state does not match the following block")
        self._check_certificate(
            Reader(self.genesis, state), block, block_hash(following.block), following.certificate
        )
        self._history, self._last, self.state = history, last, state
        self.head_hash = self._base = Digest(block.parent_hash)
        for first in history.tail(0)[:1]:
            self._base = Digest(cbor.decode_as(first.block, Block, MAX_BLOCK).parent_hash)
        self.checkpoints.resume(history.height, Checkpoint(state, saved.position), saved.turns)
        self.replays, self.growth = Replays(dict(saved.replays)), Growth.restored(saved.growth, saved.time_ms)
        return saved.position

    # reading

    @property
    def height(self) -> int:
        return self._history.height

    @property
    def first(self) -> int:
        """The lowest height from which this node has every block up to the chain head."""
        return self._history.first

    @property
    def whole(self) -> bool:
        """Whether this copy of the chain is complete enough to run a node.

        After state sync, a copy can be incomplete in two ways. It may lack the outcomes of past proposals, because
        some snapshots omit them. It may also lack recent blocks, which are needed to validate some transactions.
        """
        return self._has_outcomes and (self.first == 1 or self.height - self.first + 1 >= PROMOTE_HEIGHTS)

    @property
    def anchored(self) -> bool:
        """Whether the chain can be trusted: it has reached the anchor block named in the join ticket, if any."""
        return self._anchor is None or self.height >= self._anchor.height

    @property
    def anchor_height(self) -> int | None:
        """The height of the ticket's anchor, which state sync must not skip."""
        return None if self._anchor is None else self._anchor.height

    @property
    def time_ms(self) -> int:
        """The time of the last block; 0 at height 0."""
        return self._last.time_ms if self._last else 0

    def clock(self, now: Instant, wall_ms: int) -> int:
        """Return the time for the next block: the wall clock, unless the chain is ahead of it."""
        return self._clock.read(self.height, self.time_ms, now, wall_ms)

    def blocks(self, from_height: int, max_bytes: int) -> list[tuple[bytes, bytes]]:
        """Return (block, certificate) pairs starting at `from_height`.

        The list is limited to 256 blocks and `max_bytes`, but an oversized first block is still returned. It is empty
        if `from_height` is below `first`.
        """
        held = self._history.tail(from_height) if max(from_height, 1) >= self.first else []
        return [record[:2] for record in bounded(held, max_bytes, _PAGE)]

    def all_blocks(self) -> list[tuple[bytes, bytes]]:
        """Return every (block, certificate) pair starting at the height `first`, in ascending order."""
        return self.tail(self.first)

    def tail(self, from_height: int) -> list[tuple[bytes, bytes]]:
        """Return the consecutive (block, certificate) pairs from `from_height` on."""
        return [record[:2] for record in self._history.tail(from_height)]

    def backwards(self, from_height: int) -> Iterator[tuple[int, bytes]]:
        """Yield the consecutive blocks with their heights, from `from_height` down to `first`."""
        while (record := self._history.at(from_height)) is not None:
            yield from_height, record.block
            from_height -= 1

    def changes(self, after: int) -> list[bytes]:
        """Return the blocks that ended an epoch by changing the membership, at heights greater than `after`."""
        return [self._history.nth(turn.position).block for turn in self.checkpoints.turns.between(after, self.height)]

    def epoch_ends(self, epoch: int, max_bytes: int) -> list[HistoryRecord]:
        """Return the last block of `epoch` and of each later epoch, each with a light snapshot of the prior state.

        `consensus.light_client` uses these records. The list is limited to 256 records and `max_bytes`, but an
        oversized first record is still returned.
        """
        turns = self.checkpoints.turns
        ends = (turn for turn in turns.between(0, self.height) if turn.epoch >= epoch)
        records = (self._history.nth(turn.position)._replace(state=turns.snapshot(turn)) for turn in ends)
        return bounded(records, max_bytes, _PAGE)

    def records(self) -> list[HistoryRecord]:
        """Return the records that rebuild this chain from its genesis, in order."""
        return self._history.records()

    def proof_of(self, height: int, since: int | None = None) -> list[HistoryRecord]:
        """Return the records that a node needs to verify the block at `height`, starting from only the genesis.

        `height` must be at least `first`. If `since` is given, every block from that height up to `height` is
        included.
        """
        since = since or height
        return self.checkpoints.proof(self._history, since) + self._history.tail(since + 1)[: height - since]

    def course(self, height: int, pass_not: int | None, max_bytes: int) -> list[HistoryRecord]:
        """Return the state sync records that advance a chain from `height` to the latest checkpoint.

        If `pass_not` is given, checkpoints above that height are ignored. The list is limited to 256 records and
        `max_bytes`.
        """
        end = self.height if pass_not is None else pass_not
        return bounded(self.checkpoints.course(self._history, height, end), max_bytes, _PAGE)

    # appending

    def append(self, raw: bytes, certificate: bytes, state: bytes | None = None) -> bool:
        """Verify and append a block. Return False if the chain already has a block at that height.

        Normally the block must directly follow the head. If `state` is given, it is a snapshot of the state before
        the block, and the chain can skip ahead to any block in the current epoch.

        Raises:
            Equivocation: a different block is certified at the same height, so the chain has forked.
            RemoteError: the block does not follow the head, is not certified, or breaks a rule.
        """
        block = cbor.decode_as(raw, Block, MAX_BLOCK)
        if block.height <= self.height:
            return self._known(block, raw, certificate)
        if state is None:
            self._extend(block, HistoryRecord(raw, certificate), landed=False)
        else:
            self._sync_state(block, HistoryRecord(raw, certificate, state))
        return True

    def _extend(self, block: Block, record: HistoryRecord, *, landed: bool) -> None:
        digest = block_hash(record.block)
        self._check_place(block)
        # Check the certificate before the expensive validation, since anyone can send a block.
        self._check_certificate(self, block, digest, record.certificate)
        state = self._judge(block, digest)
        self._check_anchor(block.height, digest)
        self.checkpoints.note(block.height, self.state, state, self._history.size, landed=landed)
        self.replays.note(self.standing, state.standing, block.time_ms)
        self.growth.note(block.txs, block.time_ms)
        self._history.append(record)
        self._last, self.state, self.head_hash = block, state, digest
        self._judged.clear()

    def _sync_state(self, block: Block, record: HistoryRecord) -> None:
        """Skip ahead to `block` by loading the snapshot of the state before it, then append the block.

        The block must be certified by a quorum of the current epoch.
        """
        assert record.state is not None, "state sync requires a snapshot"
        if block.epoch != self.epoch:
            raise ProtocolViolation("snapshot is from another epoch, whose voters are unknown", Offence.CHAIN)
        self._check_certificate(self, block, block_hash(record.block), record.certificate)
        if self._anchor is not None and self.height < self._anchor.height < block.height - 1:
            raise ProtocolViolation("snapshot skips the anchor block specified in this node's ticket", Offence.CHAIN)
        self._check_anchor(block.height - 1, block.parent_hash)
        state, whole = snapshot.decode(record.state, self.genesis, self.epoch)
        if state.hash != block.prev_state_hash:
            raise ProtocolViolation("snapshot does not match the certified state hash", Offence.CHAIN)
        landed = self.copy()
        landed.state, landed.head_hash, landed._last = state, Digest(block.parent_hash), None
        landed._base, landed._has_outcomes = landed.head_hash, whole
        landed.replays.note(self.standing, state.standing, block.time_ms)
        landed._history.skip_to(block.height)
        landed._extend(block, record, landed=whole)
        self.adopt(landed)

    def propose(self, txs: Sequence[bytes], time_ms: int, key: keys.SigningKey) -> tuple[bytes, bytes]:
        """Build the next block from `txs`, and certify it with `key` alone. Return (block, certificate).

        The caller appends the block. `key` must be the creator's key while the creator governs, or the key that may
        sign a RESTORE.

        Raises:
            RemoteError: a transaction is invalid, or `key` cannot decide the block alone.
        """
        block = self._block(txs, time_ms)
        raw = cbor.encode_struct(block)
        digest = block_hash(raw)
        self._judge(block, digest)
        core = self.core(digest, view=0)
        certifiers, content = takeover.certifiers(self, block, self._verify)
        if len(certifiers) > 1:
            raise ProtocolViolation(
                "this block requires consensus and cannot be certified by a single key", Offence.CHAIN
            )
        certificate = certifiers.certify(core, {certifiers.validators[0].swarm: sign_core(core, key, content)})
        self._check_certificate(self, block, digest, certificate)
        return raw, certificate

    def draft(self, candidates: Iterable[bytes], time_ms: int) -> Draft:
        """Draft the next block from the valid transactions in `candidates`, preserving their order."""
        time_ms = max(time_ms, self.time_ms + 1)
        step = self.next_step(time_ms)
        included: list[bytes] = []
        urgent = False
        refused: list[tuple[bytes, RemoteError]] = []
        size = _HEADROOM
        for tx in candidates:
            if size + len(tx) + 5 > MAX_BLOCK or len(included) == MAX_TXS:
                break
            try:
                step.transact(tx)
            except TooManyVoterChanges:
                continue
            except RemoteError as error:
                refused.append((tx, error))
                continue
            included.append(tx)
            size += len(tx) + 5
            urgent = urgent or not isinstance(decode_tx(tx), ProposalTx | BallotTx)
        step.tally()
        raw = cbor.encode_struct(self._block(included, time_ms))
        return Draft(raw, tuple(included), tuple(refused), step.decided > 0, urgent)

    def check_block(self, raw: bytes) -> Block:
        """Validate `raw` as the next block and return it. Raises RemoteError, which names the violated rule."""
        block = cbor.decode_as(raw, Block, MAX_BLOCK)
        self._judge(block, block_hash(raw))
        return block

    def core(self, digest: Digest, view: int) -> Core:
        """Build the data that validators sign to vote for the next block in `view`. `digest` is the block's hash."""
        return Core(self.federation_id, self.epoch, view, self.height + 1, digest)

    def check_transaction(self, tx: bytes, time_ms: int) -> None:
        """Raises RemoteError, with a message for the user, unless `tx` is valid in the next block."""
        if len(tx) > MAX_TX:
            raise ProtocolViolation(f"transaction exceeds the limit of {MAX_TX} bytes", Offence.OVERSIZE)
        self.next_step(time_ms).transact(tx)

    def next_step(self, time_ms: int) -> BlockApplication:
        """Start applying the next block: expire overdue proposals, but apply no transactions yet."""
        step = BlockApplication(self.state, self.height + 1, max(time_ms, self.time_ms + 1), self._context)
        step.expire()
        return step

    # rules

    def _block(self, txs: Sequence[bytes], time_ms: int) -> Block:
        time_ms = max(time_ms, self.time_ms + 1)
        return Block(self.height + 1, self.epoch, self.head_hash, time_ms, self.state_hash, tuple(txs))

    def _judge(self, block: Block, digest: Digest) -> State:
        """Validate `block` and return the state after it. Raises RemoteError."""
        known = self._judged.get(digest)
        if known is not None:
            return known
        self._check_place(block)
        state = self.state.after(block, self._context)
        while len(self._judged) >= _JUDGED:
            del self._judged[next(iter(self._judged))]
        self._judged[digest] = state
        return state

    def _check_place(self, block: Block) -> None:
        """Check that `block` extends the chain head. Raises ProtocolViolation otherwise.

        This checks the block's height, parent hash, epoch, timestamp and previous state hash.
        """
        if block.height != self.height + 1 or block.parent_hash != self.head_hash or block.epoch != self.epoch:
            raise ProtocolViolation("block does not extend the head of the chain", Offence.CHAIN)
        if self._last is not None and block.time_ms <= self._last.time_ms:
            raise ProtocolViolation("block timestamp is not later than the previous block's", Offence.CHAIN)
        if block.prev_state_hash != self.state_hash:
            raise ProtocolViolation("block's previous state hash does not match this node's state", Offence.CHAIN)

    def _known(self, block: Block, raw: bytes, certificate: bytes) -> bool:
        """Check whether a block received for an already decided height proves a fork.

        Raises Equivocation if it does, and returns False otherwise. Any peer can send an old block, so this check
        must be cheap. It looks up the validators of that height in an index, rather than replaying the chain.
        """
        known = self._history.at(block.height)
        if known is None or known.block == raw:  # a fork is proven only if we hold a different block there
            return False
        then = Reader(self.genesis, self.checkpoints.during(block.height, self.genesis) or self.state)
        self._check_certificate(then, block, block_hash(raw), certificate)
        raise Equivocation(
            f"two different blocks are certified at height {block.height}",
            (known.block + known.certificate, raw + certificate),
        )

    def _check_certificate(self, at: Reader, block: Block, digest: Digest, certificate: bytes) -> None:
        certifiers, content = takeover.certifiers(at, block, self._verify)
        core = certifiers.open(certificate, content, self.federation_id, self._verify)
        if (core.height, core.epoch, core.block_hash) != (block.height, block.epoch, digest):
            raise ProtocolViolation("certificate is for a different block", Offence.CHAIN)

    def _check_anchor(self, height: int, digest: bytes) -> None:
        """If `height` is the height of the ticket's anchor block, check that `digest` matches the anchor.

        Signatures alone are not enough, because anyone with the creator's key could certify two different chains.
        """
        anchor = self._anchor
        if anchor is not None and height == anchor.height and digest != anchor.block_hash:
            raise ProtocolViolation(
                f"block {height} does not match the anchor block specified in this node's ticket", Offence.CHAIN
            )

    def contradicted(self, height: int, digest: bytes | None) -> bool:
        """Whether this chain holds a block at `height` whose hash is not `digest`."""
        return digest is not None and self._hash_at(height) not in (None, digest)

    def _hash_at(self, height: int) -> bytes | None:
        """Return the hash of the block at `height`, or None if this node does not know it.

        Hashes are known from height `first - 1` up to the chain head.
        """
        if height == self.height:
            return self.head_hash  # the most common case
        if height == self.first - 1:
            return self._base
        return hash_of(self._history.at(height))


def draft_takeover(chain: Chain, supports: Mapping[SwarmId, bytes]) -> bytes:
    """Draft the TAKEOVER block from the queens' support statements. Raises RemoteError if it is invalid."""
    tx = encode_tx(TakeoverTx(tuple(raw for _, raw in sorted(supports.items()))))
    chain.check_transaction(tx, time_ms=0)
    return chain.draft([tx], time_ms=0).block
