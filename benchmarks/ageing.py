"""Compares the CPU time of startup and of a decision between a node with a long history and a new node.

Each is a real process, alone in its federation, so only the history differs. The history is written directly to its
disk.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

from benchmarks.federations import cpu_seconds
from benchmarks.report import Figure, milliseconds
from bootstrap.home.home import Home as HomeFiles
from bootstrap.home.keyfiles import queen, read_key
from bootstrap.identity.identity import Member, load_membership
from consensus import checkpoint
from consensus.blocks import BallotTx, GovernTx, ProposalTx, block_hash, encode_tx, sign_core
from consensus.chain import Chain
from consensus.governance.proposals import BallotBody, Choice, seal_ballot, seal_proposal
from mesh.protocol.messages import BlockRecord
from mesh.protocol.node.compaction import CHAIN_FILE, CHECKPOINT_FILE
from mesh.runtime import clock
from mesh.storage.store import Store
from tests.support.processes import Federation, Home
from tests.support.replica_group import proposal_body
from wire import cbor
from wire.ids import sha256

YOUNG, OLD = 100, 10_000  # decisions
MEASURED = 100  # further decisions that are timed
PATIENCE_S = 300.0
AIM = 1.5


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        (start, decision), (old_start, old_decision) = [_costs(federation, count) for count in (YOUNG, OLD)]
    for name, young, old in (("a start", start, old_start), ("a decision", decision, old_decision)):
        yield Figure(
            name=f"CPU of {name} after {OLD:,} decisions",
            value=milliseconds(old),
            ratio=old / young,
            aim=f"at most {AIM} × after {YOUNG}",
        )


def _costs(federation: Federation, decisions: int) -> tuple[float, float]:
    """Return the CPU seconds of a start and of a decision, after this many decisions."""
    home = federation.home(f"after{decisions}").init().configure(govern=True, voting={"default": "approve"})
    home.create_federation()
    _live(home.directory, decisions)
    home.run().wait_ready(PATIENCE_S)
    home.stop()
    starts = []
    for _ in range(3):
        home.run().wait_ready(PATIENCE_S)
        starts.append(_cpu(home))
        home.stop()
    home.run().wait_ready(PATIENCE_S)
    before = _cpu(home)
    for number in range(MEASURED):
        _decide(home, f"more{number}")
    took = _cpu(home) - before
    home.stop()
    return min(starts), took / MEASURED


def _cpu(home: Home) -> float:
    return cpu_seconds(int(home.status()["pid"]))


def _decide(home: Home, target: str) -> None:
    details = {"kind": "task", "target": target, "priority": "high"}
    asked = {"subject": "PRIORITY_CHANGE", "action": "set_priority", "details": details, "wait": True}
    assert home.call("propose", asked)["status"] == "APPROVED"


def _live(directory: Path, decisions: int) -> None:
    """Write this many decisions to a home, half about priorities and half about agents."""
    home = HomeFiles.open(directory)
    member = load_membership(home, clock.wall_ms)
    assert isinstance(member, Member)
    me, key = member.identity, read_key(home.keys, queen(1))
    chain = Chain.from_genesis(member.genesis.raw)
    now_ms = clock.wall_ms() - 1000 * decisions - 1000
    chain.append(*chain.propose([encode_tx(GovernTx(()))], now_ms, key))
    agents = {
        "lender": me.swarm.hex(),
        "borrower": me.swarm.hex(),
        "agent_type": "x",
        "count": 1,
        "duration_ms": 1000,
    }
    for number in range(decisions):
        now_ms += 1000
        action = "allocate_agents" if number % 2 else "set_priority"
        details = agents if number % 2 else {"kind": "task", "target": f"t{number}", "priority": "low"}
        body = proposal_body(chain.federation_id, me.swarm, number, now_ms, action, details)
        proposal = seal_proposal(body, key)
        ballot = BallotBody(chain.federation_id, body.proposal, sha256(proposal), me.swarm, 1, Choice.APPROVE, 1, "")
        for tx in (ProposalTx(proposal), BallotTx(seal_ballot(ballot, key))):
            block = chain.draft([encode_tx(tx)], now_ms).block
            core = chain.core(block_hash(block), 0)
            chain.append(block, chain.validators().certify(core, {me.swarm: sign_core(core, key)}))
    store, _ = Store.open(home.state, expected=True)
    store.compact({CHAIN_FILE: cbor.encode([cbor.encode_struct(BlockRecord(*one)) for one in chain.records()])})
    newest = chain.checkpoints.newest(chain.height)
    assert newest is not None
    store.save_file(CHECKPOINT_FILE, checkpoint.encode(chain.saved(newest)), durable=False)
    store.close(None)
