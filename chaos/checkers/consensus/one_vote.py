"""Property S3: an honest queen never equivocates, even across restarts. Resent messages are byte-identical.

A queen signs one message per slot. A slot is (PRE_PREPARE, PREPARE or COMMIT; epoch, view, height), (VIEW_CHANGE or
NEW_VIEW; epoch, view), or a ballot's (proposal, term). Twins are exempt, because two processes share one key.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

from chaos.checkers.base import Checker
from chaos.checkers.consensus.statements import STATEMENTS, sent_statement
from chaos.simulator.host import Running
from chaos.simulator.world import World
from consensus.blocks import BallotTx, decode_tx
from consensus.governance.proposals import BallotBody, peek_ballot
from mesh.protocol.effects import Effect, Send
from wire.frame import code_of, unpack_message
from wire.types import MessageType


@lru_cache(maxsize=256)
def ballot_in(message: bytes) -> BallotBody | None:
    """Return the ballot in a TX_SUBMIT message, or None for any other transaction."""
    tx = decode_tx(unpack_message(message)[1])
    return peek_ballot(tx.ballot) if isinstance(tx, BallotTx) else None


class OneVote(Checker):
    """Records the message that each queen sent for each consensus slot, and reports conflicting messages."""

    name = "one-vote"
    judges = (Send,)
    words = STATEMENTS | {MessageType.TX_SUBMIT}

    def __init__(self) -> None:
        self._said: dict[tuple[object, ...], bytes] = {}
        self._blocks: dict[tuple[object, ...], bytes] = {}

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        if not process.host.honest or not isinstance(effect, Send):
            return
        me = process.node.context.me
        if code_of(effect.message) == MessageType.TX_SUBMIT:
            ballot = ballot_in(effect.message)
            if ballot is not None and ballot.voter == me.swarm:
                asked = (me.swarm, ballot.proposal, ballot.term)
                if self._said.setdefault(asked, effect.message) != effect.message:
                    yield f"the node voted twice on proposal {ballot.proposal.hex()[:8]}"
            return
        said = sent_statement(effect)
        if said is None or not said.is_of(process):
            return
        place = (me.swarm, said.slot)
        where = f"{said.kind.name} of view {said.view}, epoch {said.epoch}"
        if self._blocks.setdefault(place, said.block) != said.block:
            yield f"the node sent {where} for two different blocks at height {said.height}"
        elif self._said.setdefault(place, said.body) != said.body:
            yield f"the node sent two different versions of {where}"
