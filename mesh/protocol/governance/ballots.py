"""Reads a proposal's ballots from the blocks.

The chain state is not enough: it keeps only each voter's choice, and only while the proposal is open.
"""

from __future__ import annotations

from typing import NamedTuple

from consensus.blocks import MAX_BLOCK, BallotTx, Block, ProposalTx, decode_tx
from consensus.chain import Chain
from consensus.governance.proposals import BallotBody, ProposalId, peek_ballot, peek_proposal
from wire import cbor


class Cast(NamedTuple):
    """A proposal's ballots in chain order, and the height of the block that opened the proposal.

    `opened` is None if state sync skipped that block. In that case, some early ballots may be missing.
    """

    ballots: list[BallotBody]
    opened: int | None


def cast_on(chain: Chain, proposal: ProposalId, until: int) -> Cast:
    """Return the ballots cast on a proposal, up to the block height `until`.

    Only blocks that contain the proposal's ID are decoded.
    """
    found: list[BallotBody] = []
    for height, block in chain.backwards(until):
        txs = cbor.decode_as(block, Block, MAX_BLOCK).txs if proposal in block else ()
        for tx in (decode_tx(raw) for raw in reversed(txs) if proposal in raw):
            if isinstance(tx, BallotTx) and (ballot := peek_ballot(tx.ballot)).proposal == proposal:
                found.append(ballot)
            elif isinstance(tx, ProposalTx) and peek_proposal(tx.proposal).proposal == proposal:
                return Cast(found[::-1], height)
    return Cast(found[::-1], None)
