"""Properties S4, S5: a vote is sent only after the vote and the data it depends on are durable.

A queen persists the exact bytes of each PRE_PREPARE, PREPARE, COMMIT, VIEW_CHANGE, NEW_VIEW and ballot before sending
them. A COMMIT is stored with its block and its prepare certificate. Every block that a node serves, and every block
below the height that it votes on, is either durable or covered by a durable state sync.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from chaos.checkers.base import Checker, PerProcess
from chaos.checkers.consensus.one_vote import ballot_in
from chaos.checkers.consensus.statements import (
    STATEMENTS,
    Statement,
    certificate_error,
    core_in,
    persisted_statement,
    promised,
    sent_statement,
    voters_of,
)
from chaos.simulator.host import Running
from chaos.simulator.world import World
from consensus.bft.safety import MAX_RECORD, VoteRecord
from consensus.blocks import MAX_BLOCK, Block, block_hash
from mesh.protocol.effects import Effect, Persist, RecordKind, Send, Subscribe
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.governance.voting import Voting
from mesh.protocol.messages import BlockRecord, ChainBlocks
from wire import cbor
from wire.frame import code_of, unpack_message
from wire.types import REGISTRY, ContentType, MessageType


@dataclass(slots=True)
class _Kept:
    """The records that one process has on its disk."""

    votes: dict[bytes, None] = field(default_factory=dict)
    ballots: dict[bytes, None] = field(default_factory=dict)
    height: int = 0


class VoteFirst(Checker):
    """Checks each process's outgoing messages against its durable records.

    A record counts as durable if the process read it at startup or has persisted it since then.
    """

    name = "vote-first"
    judges = (Subscribe, Send)  # Subscribe marks the start of a process
    words = STATEMENTS | {MessageType.CHAIN_BLOCKS, MessageType.TX_SUBMIT}

    def __init__(self) -> None:
        self._kept: PerProcess[_Kept] = PerProcess(_Kept)
        # NEW_VIEWs that were already sent. Any node may relay them, even an author whose disk has lost them.
        self._public: dict[bytes, None] = {}

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        kept = self._kept.of(process)
        if record.kind is RecordKind.BLOCK:
            known = cbor.decode_as(record.body, BlockRecord, 1 << 24)
            height = cbor.decode_as(known.block, Block, MAX_BLOCK).height
            if height == kept.height + 1 or known.state is not None:
                kept.height = max(kept.height, height)
        elif record.kind is RecordKind.BALLOT:
            kept.ballots[record.body] = None
        vote = persisted_statement(record)
        if vote is not None:
            kept.votes[vote[0].body] = None
            if vote[1].kind is MessageType.COMMIT and process.host.honest and promised(world):
                yield from self._lock(world, process, *vote)

    def _lock(self, world: World, process: Running, record: VoteRecord, said: Statement) -> Iterator[str]:
        """Check that a COMMIT is stored with its block and its prepare certificate."""
        what = f"the node's COMMIT at height {said.height} was persisted without"
        if record.block is None or block_hash(record.block) != said.block:
            yield f"{what} its block"
        voters = voters_of(world, process, said.epoch)
        if record.certificate is None or voters is None:
            yield f"{what} a certificate"
            return
        why = certificate_error(world, record.certificate, ContentType.PREPARE, voters)
        core = core_in(record.certificate)
        if why or (core.view, core.height, core.block_hash) != (said.view, said.height, said.block):
            yield f"{what} a valid prepare certificate: {why or 'the certificate is for another block'}"

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        if isinstance(effect, Subscribe):
            self._finds(process)
        if not isinstance(effect, Send) or process.host.byzantine:
            return
        kept, code = self._kept.of(process), code_of(effect.message)
        if code == MessageType.CHAIN_BLOCKS:
            limit = REGISTRY[MessageType.CHAIN_BLOCKS].limit
            news = cbor.decode_as(unpack_message(effect.message)[1], ChainBlocks, limit)
            if news.height > kept.height:
                yield f"the node announced block {news.height}, but its last durable block is {kept.height}"
        elif code == MessageType.TX_SUBMIT:
            ballot = ballot_in(effect.message)
            mine = ballot is not None and ballot.voter == process.node.context.me.swarm
            if mine and unpack_message(effect.message)[1] not in kept.ballots:
                yield "the node sent a ballot before it was durable"
        else:
            said = sent_statement(effect)
            if said is not None and said.is_of(process):
                if said.body not in kept.votes and said.body not in self._public:
                    yield f"the node sent {said.kind.name} before it was durable"
                if said.kind is MessageType.NEW_VIEW:
                    self._public[said.body] = None
                if said.height > kept.height + 1:
                    yield f"the node voted on height {said.height}, but its last durable block is {kept.height}"

    def _finds(self, process: Running) -> None:
        """Record the height, ballots and votes that a starting process read from its disk."""
        kept, node = self._kept.of(process), process.node
        kept.height = node.context.chain.height
        kept.ballots.update(dict.fromkeys(ballot for _, ballot in node.services.find(Voting).records()))
        for _, raw in node.services.find(ReplicaDriver).records():
            kept.votes[cbor.decode_as(raw, VoteRecord, MAX_RECORD).body] = None
