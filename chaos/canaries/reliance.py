"""Injected bugs that make a node trust a single member too much.

That member can then block a queen from signing, or make honest queens blame each other.
"""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from consensus.blocks import BallotTx, decode_tx
from consensus.governance.proposals import peek_ballot
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.own_log_check import OwnLogCheck
from wire.errors import ProtocolViolation
from wire.time import Instant


def _never_forget(check: OwnLogCheck, now: Instant) -> None:
    """Injected bug: never expire a peer's unproven claim about the length of this queen's log."""


class ClaimsBindForever(Rules):
    """Injected bug: a peer can stop a queen from signing by falsely claiming to have more of the queen's log.

    The unproven claim should expire. With this bug, it stays in effect until the queen restarts.
    """

    def booted(self, process: Running) -> None:
        plant(process.node.services.find(OwnLogCheck)._forget_claims, _never_forget)


def _blame_unknown_ballot(driver: ReplicaDriver, tx: bytes, now: Instant, out: Outbox) -> bool:
    """Injected bug: blame a voter whose ballot has the ID of an open proposal but a different proposal hash."""
    body = decode_tx(tx)
    ballot = peek_ballot(body.ballot) if isinstance(body, BallotTx) else None
    known = None if ballot is None else driver._context.chain.standing.open.get(ballot.proposal)
    if ballot is not None and known is not None and known.proposal.hash != ballot.proposal_hash:
        raise ProtocolViolation("ballot is for a different proposal with the same ID")
    return ReplicaDriver.on_transaction(driver, tx, now, out)


class BlamesUnknownBallot(Rules):
    """Injected bug: a node blames a voter for casting a ballot on a proposal that the node has not seen."""

    def booted(self, process: Running) -> None:
        plant(process.node.services.find(ReplicaDriver).on_transaction, _blame_unknown_ballot)
