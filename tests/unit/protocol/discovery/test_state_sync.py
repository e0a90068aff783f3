"""Nodes that are far behind sync to a certified checkpoint and continue. A false checkpoint is refused."""

from __future__ import annotations

import json

import pytest

from bootstrap.client.verify import NotProven, serialize_decision, verify
from consensus.chain import Chain
from consensus.governance.proposals import Choice
from consensus.history import HistoryRecord
from consensus.snapshot import encode
from consensus.state import State
from consensus.tickets import parse_ticket
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import GetDecisions, GetMembers
from mesh.protocol.config import VotingPolicy
from mesh.protocol.discovery.handshake import Handshake
from mesh.protocol.events import DamageFound, MessageReceived
from mesh.protocol.governance import proofs
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.messages import BlockRecord, ChainBlocks, ChainRequest, StateSyncMode
from tests.support.governed import propose, refused, result, suspend, voting
from tests.support.small_swarms import SimFederation
from wire import cbor
from wire.frame import pack_message
from wire.time import SECOND
from wire.types import Channel, MessageType

CONFIG = NodeConfig(
    govern=True, voting=VotingPolicy(default=Choice.APPROVE), checkpoint_every=10, leap_from=12, compact_bytes=1 << 30
)
FEW, MANY = 4, 30


def sim_of(*names: str, config: NodeConfig = CONFIG) -> SimFederation:
    """Return a federation that its queens govern. Only the swarms in `names` have joined."""
    sim = SimFederation("alpha", "beta", "gamma", "delta", "epsilon", config=config)
    sim.form(names)
    sim.world.run_until(lambda: all(voting(node) for node in sim.nodes()))
    return sim


def decide(sim: SimFederation, times: int, first: int = 0) -> None:
    for number in range(first, first + times):
        outcome = propose(sim, "alpha", kind="task", target=f"t{number}", priority="high")
        assert result(outcome)["status"] == "APPROVED"


def away(sim: SimFederation, name: str, times: int = MANY) -> None:
    """Stop a node, and make many decisions meanwhile."""
    sim.world.stop(sim[name])
    decide(sim, times)
    sim.world.start(sim[name])


def same(sim: SimFederation, name: str) -> None:
    """Check that a node has the same state as alpha, including all outcomes."""
    sim.world.run_until(sim.equal, 30 * SECOND)
    ours, theirs = sim.node(name).context.chain, sim.node("alpha").context.chain
    assert (ours.state, ours.whole) == (theirs.state, True)


ALL = ("alpha", "beta", "gamma", "delta")


@pytest.mark.long
def test_a_long_absent_node_uses_state_sync_and_votes_again() -> None:
    sim = sim_of(*ALL)
    away(sim, "delta")
    same(sim, "delta")
    node = sim.node("delta")
    assert node.context.counters["leaps"] == 1
    assert node.context.chain.first > MANY // 2
    sim.world.run_until(lambda: node.services.find(ReplicaDriver).replica.voting)
    sim.world.stop(sim["gamma"])
    decide(sim, 1, MANY)
    assert not any(node.context.counters["offence_chain"] for node in sim.nodes())


def test_briefly_absent_node_catches_up_with_blocks() -> None:
    sim = sim_of(*ALL)
    away(sim, "delta", FEW)
    same(sim, "delta")
    assert (sim.node("delta").context.counters["leaps"], sim.node("delta").context.chain.first) == (0, 1)


@pytest.mark.long
def test_a_late_joiner_uses_state_sync_and_its_anchor_holds() -> None:
    sim = sim_of("alpha", "beta", "gamma")
    decide(sim, MANY)
    sim.swarms["delta"].intent = JoinIntent(ticket=parse_ticket(sim.ticket("beta")))
    sim.world.start(sim["delta"])
    sim.settle()
    same(sim, "delta")
    chain = sim.node("delta").context.chain
    assert (chain.anchored, chain.first > MANY // 2) == (True, True)
    assert chain.anchor_height is not None
    assert chain.first <= chain.anchor_height


@pytest.mark.long
@pytest.mark.parametrize("folded", [False, True], ids=["from the journal", "from a snapshot"])
def test_a_synced_node_keeps_its_state_after_a_restart_and_serves_state_sync(folded: bool) -> None:
    sim = sim_of("alpha", "beta", "gamma")
    decide(sim, MANY)
    sim.swarms["delta"].intent = JoinIntent(ticket=parse_ticket(sim.ticket("alpha")))
    sim.world.start(sim["delta"])
    sim.settle()
    if folded:
        sim.world.deliver(sim["delta"], DamageFound(path="x", detail="write it anew"))
    first = sim.node("delta").context.chain.first
    sim.world.crash(sim["delta"])
    sim.world.start(sim["delta"])
    sim.settle()
    sim.world.run_until(lambda: sim.node("delta").context.links.established == 3)
    same(sim, "delta")
    assert sim.node("delta").context.chain.first == first
    for name in ("alpha", "beta", "gamma"):
        sim.world.stop(sim[name])
    sim["gamma"].wipe()
    sim.world.start(sim["gamma"])
    sim.world.run_until(lambda: sim.node("gamma").context.chain.height >= first, 60 * SECOND)
    assert sim.node("gamma").context.counters["leaps"] == 1  # after block 1, which its ticket names


# lies


def lie(sim: SimFederation, record: HistoryRecord, by: str = "alpha") -> None:
    """Deliver `record` to delta, as the answer of `by` to a request for blocks."""
    tell(sim, BlockRecord(*record), by=by)


def tell(sim: SimFederation, *records: BlockRecord, by: str = "alpha") -> None:
    news = ChainBlocks(height=1 << 20, blocks=records)
    message = pack_message(MessageType.CHAIN_BLOCKS, cbor.encode_struct(news))
    event = MessageReceived(peer=sim[by].peer, channel=Channel.MESH, message=message)
    sim.world.deliver(sim["delta"], event)


def test_forged_state_is_rejected_counted_and_scored_and_the_node_continues() -> None:
    sim = sim_of(*ALL)
    node = sim.node("delta")
    chain = node.context.chain
    before = chain.height
    decide(sim, 1)
    sim.world.run_until(sim.equal)
    (block, certificate) = chain.blocks(chain.height, 0)[0]
    node.context.chain = past(sim, before)
    lie(sim, HistoryRecord(block, certificate, b"\x80"))
    assert node.context.counters["leaps_refused"] == 1
    assert node.context.counters["offence_decode"] == 1
    assert node.context.scores.score(sim["alpha"].peer, sim.world.now) < 0
    assert node.context.chain.height == before
    request = node.services.find(Handshake).state_sync.request(sim["alpha"].peer)
    assert request == ChainRequest(from_height=before + 1), "it is asked for blocks alone from then on"
    assert node.services.find(Handshake).state_sync.request(sim["beta"].peer).leaps is StateSyncMode.FAR


def past(sim: SimFederation, height: int) -> Chain:
    """Return a copy of the chain up to `height`."""
    whole = sim.node("alpha").context.chain
    chain = Chain.from_genesis(whole.genesis.raw)
    for block, certificate in whole.all_blocks()[:height]:
        chain.append(block, certificate)
    return chain


def begun(sim: SimFederation) -> tuple[Chain, Chain]:
    """Reset delta to an earlier height, and give it a first, partial state from alpha. Return both chains."""
    node, whole = sim.node("delta"), sim.node("alpha").context.chain
    node.context.chain = past(sim, 7)
    height = 20
    light = encode(state_at(sim, height - 1), whole=False)
    lie(sim, HistoryRecord(*whole.blocks(height, 0)[0], light))
    assert node.services.find(Handshake).state_sync.request(sim["alpha"].peer).leaps is StateSyncMode.WANTED
    return node.context.chain, whole


def state_at(sim: SimFederation, height: int) -> State:
    return past(sim, height).state


@pytest.mark.long
@pytest.mark.parametrize("what", ["nothing", "news of a later block"])
def test_records_that_do_not_continue_the_sync_are_not_an_offence(what: str) -> None:
    sim = sim_of(*ALL)
    decide(sim, 25)
    sim.world.run_until(sim.equal)
    node = sim.node("delta")
    chain, whole = begun(sim)
    asked = node.services.find(Handshake).state_sync.request(sim["alpha"].peer)
    tip = whole.blocks(whole.height, 0)[0]
    message = {
        "nothing": (),
        "news of a later block": (BlockRecord(*tip),),
    }[what]
    tell(sim, *message)
    assert node.services.find(Handshake).state_sync.request(sim["alpha"].peer) == asked, "it asks for what it lacks"
    assert not any(name.startswith("offence") for name in node.context.counters)
    assert node.context.chain is chain


@pytest.mark.long
def test_a_state_sync_is_abandoned_when_the_chain_overtakes_it() -> None:
    sim = sim_of(*ALL)
    decide(sim, 25)
    sim.world.run_until(sim.equal)
    node = sim.node("delta")
    chain, whole = begun(sim)
    chain.append(*whole.blocks(8, 0)[0])
    tell(sim, BlockRecord(*whole.blocks(21, 0)[0]))
    assert node.context.counters["leaps_overtaken"] == 1
    assert node.services.find(Handshake).state_sync.request(sim["alpha"].peer).from_height == 9
    assert not any(name.startswith("offence") for name in node.context.counters)


# decisions from before a state sync


@pytest.mark.long
def test_what_was_decided_before_the_state_sync_is_listed_and_proven_elsewhere() -> None:
    sim = sim_of(*ALL)
    away(sim, "delta")
    same(sim, "delta")
    decide(sim, 1, MANY)
    sim.world.run_until(sim.equal)
    chain = sim.node("delta").context.chain
    first, *_, last = chain.standing.outcomes
    said = refused(sim.world.ask(sim["delta"], GetDecisions(proposal=first.hex())))
    assert "synced from a checkpoint" in said.message
    document = result(sim.world.ask(sim["delta"], GetDecisions(proposal=last.hex())))
    genesis, text = chain.genesis.raw, serialize_decision(document)
    assert verify(text.encode(), genesis).document == document
    assert any("state" in entry for entry in document["proof"])
    for entry in document["proof"]:
        if "state" in entry:
            changed = json.loads(text)
            at = document["proof"].index(entry)
            changed["proof"][at]["state"] = entry["state"][:-2] + ("00" if entry["state"][-2:] != "00" else "01")
            with pytest.raises(NotProven):
                verify(serialize_decision(changed).encode(), genesis)
    assert proofs.outcome_facts(chain, chain.standing.outcomes[first])["certificate"] is None


@pytest.mark.long
def test_a_suspension_from_before_a_state_sync_keeps_its_time() -> None:
    sim = sim_of(*ALL, "epsilon")
    sim.world.stop(sim["gamma"])
    suspend(sim, "gamma")
    away(sim, "delta")
    sim.world.run_until(sim.equal, 30 * SECOND)
    assert sim.node("delta").context.counters["leaps"] == 1
    told = [
        next(
            row["health"]
            for row in result(sim.world.ask(sim[name], GetMembers()))["members"]
            if row["swarm"] == "gamma"
        )
        for name in ("alpha", "delta")
    ]
    assert told[0]["state"] == "suspended"
    assert told[0]["since_ms"] is not None
    assert told[0] == told[1]
