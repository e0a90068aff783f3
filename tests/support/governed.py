"""Simulated federations whose queens govern: complete nodes in `small_world` that propose, vote and decide.

sim = sim_of(4)                               # alpha to delta; every queen approves, unless a rule says otherwise
decided = result(propose(sim, "beta"))        # a decision, as `zenmesh propose --wait` gives it
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from consensus.blocks import SuspendTx, encode_tx
from consensus.genesis import VERSION
from consensus.governance.proposals import Choice
from consensus.membership import MemberState
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import (
    Failure,
    GetDecisions,
    GetProposals,
    GetStatus,
    MemoryPut,
    Outcome,
    Propose,
    Success,
)
from mesh.protocol.config import VotingPolicy
from mesh.protocol.failover.detector import Detector
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.node.node import Node
from mesh.protocol.outbox import Outbox
from tests.support import images
from tests.support.small_swarms import SimFederation
from wire import cbor, cose
from wire.ids import sha256, swarm_id_of
from wire.time import SECOND
from wire.types import ContentType

NAMES = ("alpha", "beta", "gamma", "delta", "epsilon")
URGENT = {"kind": "task", "target": "t1", "priority": "critical"}


@images.cached
def sim_of(
    size: int,
    default: Choice | None = Choice.APPROVE,
    *,
    seed: int = 1,
    lives_ms: Mapping[str, int] | None = None,
    version: int = VERSION,
    **rules: Choice | None,
) -> SimFederation:
    """Form a governed federation of this size, whose queens vote by the same policy, and do not propose new rules."""
    config = NodeConfig(voting=VotingPolicy(rules=rules, default=default), proposes_rules=False)
    sim = SimFederation(*NAMES[:size], seed=seed, config=config, lives_ms=lives_ms, version=version)
    sim.form()
    sim.world.run_until(lambda: all(voting(node) for node in sim.nodes()))
    return sim


def voting(node: Node) -> bool:
    """Whether this node and all members that it knows have a vote."""
    members = node.context.chain.members()
    return node.services.find(ReplicaDriver).replica.voting and all(
        member.state is MemberState.ACTIVE for member in members
    )


def propose(sim: SimFederation, name: str, /, action: str = "set_priority", **details: Any) -> Outcome:
    """Submit a proposal at the node `name`, and wait for the decision."""
    subject = "PRIORITY_CHANGE" if action == "set_priority" else "FEDERATION_POLICY"
    command = Propose(subject=subject, action=action, details=details or URGENT, deadline_s=20, wait=True)
    return sim.world.ask(sim[name], command, limit=60 * SECOND)


def put_to_vote(sim: SimFederation, name: str) -> str:
    """Propose without waiting, and return the proposal's id."""
    command = Propose(subject="PRIORITY_CHANGE", action="set_priority", details=URGENT)
    return str(result(sim.world.ask(sim[name], command))["proposal"])


def result(outcome: Outcome) -> Mapping[str, Any]:
    assert isinstance(outcome, Success), outcome
    return outcome.result


def refused(outcome: Outcome) -> Failure:
    """Assert that `outcome` is a failure, and return it."""
    assert isinstance(outcome, Failure), outcome
    return outcome


def proposals(sim: SimFederation, name: str) -> list[str]:
    """The ids of the open proposals at one node."""
    rows: Any = result(sim.world.ask(sim[name], GetProposals()))["proposals"]
    return [row["proposal"] for row in rows]


def decisions(sim: SimFederation, name: str) -> list[tuple[str, str]]:
    """The (id, status) of each decision at one node."""
    rows: Any = result(sim.world.ask(sim[name], GetDecisions()))["decisions"]
    return [(row["proposal"], row["status"]) for row in rows]


def everyone_at(sim: SimFederation, height: int) -> bool:
    """Return True if the chain of every running node has this height."""
    return {node.context.chain.height for node in sim.nodes()} == {height}


def swarm_hex(sim: SimFederation, name: str) -> str:
    return sim.node(name).context.me.swarm.hex()


def contradiction(
    sim: SimFederation, liar: str, first: bytes = b"one", second: bytes = b"another"
) -> tuple[bytes, bytes]:
    """Return two conflicting votes of one queen, for the blocks `first` and `second`."""
    chain, key = sim.node("alpha").context.chain, sim.swarms[liar].queen()
    cores = (chain.core(sha256(block), 0) for block in (first, second))
    one, two = (cose.seal(ContentType.PREPARE, cbor.encode_struct(c), key, chain.federation_id) for c in cores)
    return one, two


@images.cached
def settled(size: int) -> SimFederation:
    """A federation in which every node has probed every other."""
    sim = sim_of(size)
    sim.world.run(5 * SECOND)
    return sim


def status(sim: SimFederation, name: str) -> dict[str, Any]:
    return dict(result(sim.world.ask(sim[name], GetStatus())))


def read_only(sim: SimFederation, name: str) -> str:
    """Return why a node does not write, or an empty string."""
    return status(sim, name)["read_only"] or ""


def put(sim: SimFederation, name: str, key: str = "k", value: bytes = b"1") -> None:
    """Write to a swarm's memory, and assert success."""
    result(sim.world.ask(sim[name], MemoryPut(key=key, value=value)))


def ask_to_suspend(sim: SimFederation, name: str) -> None:
    """Wait until a stopped member has failed. Then alpha submits its suspension, as an older node does."""
    node, world, out = sim.node("alpha"), sim.world, Outbox()
    swarm, detector = swarm_id_of(sim.swarms[name].root.public), node.services.find(Detector)

    def evidence() -> Any:
        return detector.evidence(swarm, node.context.chain_ms(world.now))

    world.run_until(evidence)
    node.services.find(ReplicaDriver).submit(encode_tx(SuspendTx(evidence().accusations)), world.now, out)
    sim["alpha"].process.carry_out(out.effects)


def suspend(sim: SimFederation, name: str) -> None:
    """Have a stopped member suspended, as older nodes do."""
    ask_to_suspend(sim, name)
    swarm, chain = swarm_id_of(sim.swarms[name].root.public), sim.node("alpha").context.chain
    sim.world.run_until(lambda: chain.member_state(swarm) is MemberState.SUSPENDED)
