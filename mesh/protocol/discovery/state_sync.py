"""State sync: a node that is far behind fetches the last checkpoint and its proof, instead of every block.

The node sends CHAIN_REQUEST with `leaps` set. It repeats the request until the CHAIN_BLOCKS responses have delivered
all of these records:

- for each missing epoch, its last block and the state before that block;
- the block that follows the checkpoint, and the full state.

The node can sync from a few peers concurrently. Each peer's records are applied to a separate copy of the chain, and
`consensus.chain` validates them like any block. Only the first complete copy is persisted and adopted, so an
unfinished sync costs only bounded memory. A peer that sends an invalid record is penalized, and is asked only for
plain blocks from then on.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from consensus.blocks import MAX_BLOCK, Block
from consensus.chain import Chain
from consensus.governance.state import unknown_rules
from consensus.history import HistoryRecord
from mesh.protocol.core.context import Context
from mesh.protocol.effects import Halt, RecordKind
from mesh.protocol.messages import BlockRecord, ChainBlocks, ChainRequest, StateSyncMode
from mesh.protocol.outbox import Outbox
from mesh.protocol.trace import TraceKind
from wire import cbor
from wire.errors import RemoteError
from wire.ids import PeerId

CHAIN_BYTES = 1024 * 1024
_MAX_CONCURRENT_COPIES = 3  # maximum number of concurrent chain copies
_REFUSED = 256  # maximum number of peers remembered for sending an invalid record


@dataclass(slots=True)
class Ahead:
    """A working copy of the chain during state sync, and the records that have been applied to it.

    `since` is the chain height at which the copy was made.
    """

    chain: Chain
    since: int
    taken: list[BlockRecord] = field(default_factory=list)

    def take(self, records: tuple[BlockRecord, ...]) -> bool:
        """Append block records to this copy of the chain, and return True if the chain grew.

        Stops early if the chain switches to an unsupported rules version. Raises RemoteError if a record is invalid.
        """
        grew = False
        for record in records:
            if self.chain.append(record.block, record.certificate, record.state):
                self.taken.append(record)
                grew = True
            if self.chain.standing.unsupported_rules_reason:
                break
        return grew


def asked(chain: Chain, leaps: StateSyncMode, pass_not: int | None) -> ChainRequest:
    """Build the CHAIN_REQUEST for the blocks that follow `chain`."""
    need = leaps if chain.whole or leaps is StateSyncMode.NONE else StateSyncMode.WANTED
    anchor = None if pass_not is None or chain.height >= pass_not else pass_not
    return ChainRequest(from_height=chain.height + 1, leaps=need, pass_not=anchor)


class StateSync:
    """Implements both the client and the server side of state sync."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._ahead: dict[PeerId, Ahead] = {}
        self._refused: dict[PeerId, None] = {}

    # client

    def request(self, peer: PeerId) -> ChainRequest:
        ahead = self._ahead.get(peer)
        chain = self._context.chain if ahead is None else ahead.chain
        return asked(chain, StateSyncMode.NONE if peer in self._refused else StateSyncMode.FAR, chain.anchor_height)

    def concerns(self, peer: PeerId, message: ChainBlocks) -> bool:
        """Return True if these blocks begin or continue a state sync."""
        return peer in self._ahead or any(record.state is not None for record in message.blocks)

    def take(self, peer: PeerId, message: ChainBlocks, out: Outbox) -> tuple[bool, bool]:
        """Apply the records that `peer` sent. Return whether our chain grew, and whether there is more to request.

        An invalid record raises RemoteError and discards the earlier records from `peer`.
        """
        ours = self._context.chain
        ahead = self._ahead.get(peer)
        if ahead is not None and ahead.since != ours.height:
            del self._ahead[peer]  # our chain has grown by other blocks since the copy was made
            self._context.counters["leaps_overtaken"] += 1
            return False, True
        if _does_not_continue(message, ours if ahead is None else ahead.chain):
            return False, ahead is not None
        ahead = self._ahead.pop(peer, None) or Ahead(ours.copy(), ours.height)
        try:
            grew = ahead.take(message.blocks)
        except RemoteError:
            self._context.counters["leaps_refused"] += 1
            while len(self._refused) >= _REFUSED:
                del self._refused[next(iter(self._refused))]
            self._refused[peer] = None
            raise
        if reason := unknown_rules(ahead.chain.standing.protocol_version, self._context.config.rules):
            out.add(Halt(reason=reason))
            return False, False
        if ahead.chain.whole and ahead.chain.height > ours.height:
            self._adopt(ahead, out)
            return True, message.height > ahead.chain.height
        if ahead.chain.height > ours.height:
            if len(self._ahead) >= _MAX_CONCURRENT_COPIES:
                self._evict_copy()
            self._ahead[peer] = ahead
        return False, grew and message.height > ahead.chain.height

    def _evict_copy(self) -> None:
        """Discard the partially synced chain copy that has been idle longest, to make room for another.

        The most advanced copy from a connected peer is never discarded. Each new block starts a sync with every peer,
        so without this rule the syncs could keep evicting each other and none would finish.
        """
        links, copies = self._context.links, self._ahead
        best = max(copies, key=lambda peer: (links.get(peer) is not None, copies[peer].chain.height))
        del copies[next(peer for peer in copies if peer != best)]

    def _adopt(self, ahead: Ahead, out: Outbox) -> None:
        """Persist the records of a synced chain copy, then make the copy this node's chain."""
        context = self._context
        for record in ahead.taken:
            out.persist(RecordKind.BLOCK, cbor.encode_struct(record))
        out.trace(TraceKind.LEAPT, height=ahead.chain.height, epoch=ahead.chain.epoch, since=context.chain.height)
        context.counters["leaps"] += 1
        context.chain.adopt(ahead.chain)
        self._ahead.clear()

    # server

    def course(self, request: ChainRequest) -> list[HistoryRecord]:
        """Return the records that advance the requester to a checkpoint, or [] if plain blocks are enough."""
        chain, held_height = self._context.chain, request.from_height - 1
        far = chain.height - held_height >= self._context.config.leap_from or request.from_height < chain.first
        if request.leaps is StateSyncMode.NONE or (request.leaps is StateSyncMode.FAR and not far):
            return []
        return chain.course(held_height, request.pass_not, CHAIN_BYTES)


def _does_not_continue(message: ChainBlocks, chain: Chain) -> bool:
    """Whether the records in `message` do not follow on from the head of `chain`.

    This happens if the message answers an outdated request, or announces a later block.
    """
    if not message.blocks:
        return True
    first = cbor.decode_as(message.blocks[0].block, Block, MAX_BLOCK)
    leaps = message.blocks[0].state is not None
    return first.height > chain.height and (first.epoch != chain.epoch if leaps else first.height > chain.height + 1)
