"""Injected bugs that make a node trust a single member too much.

That member can then block a queen from signing, or make honest queens blame each other.
"""

from __future__ import annotations

from chaos.canaries.catalog import WITH_A_LIAR, canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import ByzantineFault, Crash, Cut, Deceive, Propose, Start, Write
from chaos.simulator.host import Running
from consensus.blocks import BallotTx, decode_tx
from consensus.governance.proposals import peek_ballot
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.own_log_check import OwnLogCheck
from wire.errors import ProtocolViolation
from wire.time import Instant


def _never_forget(check: OwnLogCheck, now: Instant) -> None:
    """Injected bug: never expire a peer's unproven claim about the length of this queen's log."""


BOASTED = (  # s4 claims longer logs than exist; s1 restarts, then the quorum needs it
    Deceive(at_ms=0, host="s4", lie=ByzantineFault.LONG_LOG, for_ms=60_000),
    Write(at_ms=40_000, host="s1", key="known"),
    Crash(at_ms=50_000, host="s1"),
    Cut(at_ms=50_500, sources=("s1",), targets=("s3",), for_ms=9_000),
    Start(at_ms=51_000, host="s1"),
    Crash(at_ms=59_000, host="s4"),
)


@canary(
    "claims-bind-for-ever",
    "a queen stops signing because of a peer's unproven claim",
    swarms=WITH_A_LIAR,
    govern=True,
    plot=BOASTED,
    core=("s1", "s2", "s3"),
)
def claims_bind_forever(process: Running) -> None:
    """Injected bug: a peer can stop a queen from signing by falsely claiming to have more of the queen's log.

    The unproven claim should expire. With this bug, it stays in effect until the queen restarts.
    """
    plant(process.node.services.find(OwnLogCheck)._forget_claims, _never_forget)


def _blame_unknown_ballot(driver: ReplicaDriver, tx: bytes, now: Instant, out: Outbox) -> bool:
    """Injected bug: blame a voter whose ballot has the ID of an open proposal but a different proposal hash."""
    body = decode_tx(tx)
    ballot = peek_ballot(body.ballot) if isinstance(body, BallotTx) else None
    known = None if ballot is None else driver._context.chain.standing.open.get(ballot.proposal)
    if ballot is not None and known is not None and known.proposal.hash != ballot.proposal_hash:
        raise ProtocolViolation("ballot is for a different proposal with the same ID")
    return ReplicaDriver.on_transaction(driver, tx, now, out)


TWO_FACED = (  # s4 repeatedly submits two proposals with the same ID
    Deceive(at_ms=0, host="s4", lie=ByzantineFault.TWO_PROPOSALS, for_ms=60_000, rate=0.5),
    *(
        Propose(
            at_ms=2_000 * number,
            host="s4",
            action="set_priority",
            details={"kind": "task", "target": f"two{number}", "priority": "high"},
        )
        for number in range(1, 29)
    ),
)


@canary(
    "blame-by-what-is-known",
    "a ballot on an unknown proposal counts as an offence",
    swarms=WITH_A_LIAR,
    govern=True,
    plot=TWO_FACED,
)
def blames_unknown_ballot(process: Running) -> None:
    """Injected bug: a node blames a voter for casting a ballot on a proposal that the node has not seen."""
    plant(process.node.services.find(ReplicaDriver).on_transaction, _blame_unknown_ballot)
