"""A swarm leaves or is expelled. The command ends when the chain records it, and the node shows its new state."""

from __future__ import annotations

import pytest

from consensus.blocks import block_hash, leave_tx, sign_core
from mesh.protocol.commands import FailureKind, GetStatus, Leave, MemoryPut
from mesh.protocol.effects import Reply
from mesh.protocol.events import Command, MessageReceived
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.messages import BlockRecord, ChainBlocks
from tests.support.governed import propose, refused, result, sim_of, swarm_hex
from tests.support.outcomes import failed_with, mentions
from tests.support.small_swarms import CREATORS_RULE, SimFederation, formed
from wire import cbor
from wire.frame import pack_message
from wire.ids import swarm_id_of
from wire.time import SECOND
from wire.types import Channel, MessageType

LEFT = (
    "this swarm has left the federation: stop this node (its home remains readable). To rejoin, create a new home"
    " with `zenmesh init` and join with a ticket. To move this home to another federation, run"
    " `zenmesh join --switch -`"
)
EXPELLED = (
    "the members have expelled this swarm: a member can propose readmitting it with `zenmesh federation reinstate`"
)


def shown(sim: SimFederation, name: str) -> tuple[str, str, str]:
    """Return the lifecycle, its reason, and the reason for being read-only, from a node's status."""
    status = result(sim.world.ask(sim[name], GetStatus()))
    return status["lifecycle"], status["lifecycle_reason"], status["read_only"]


def gone(why: str) -> tuple[str, str, str]:
    return "INIT", why, f"read-only: {why}"


@pytest.mark.matrix
@pytest.mark.parametrize("size", [2, 3, 4])
def test_a_member_that_leaves_is_told_when_the_chain_says_so(size: int) -> None:
    sim = sim_of(size)
    last = ("alpha", "beta", "gamma", "delta")[size - 1]
    left = result(sim.world.ask(sim[last], Leave()))
    chain = sim.node(last).context.chain
    said = {"swarm": last, "swarm_id": swarm_hex(sim, last), "state": "LEFT", "height": chain.height}
    assert left == {**said, "others_know": True}
    assert chain.member_by_name(last) is None
    assert shown(sim, last) == gone(LEFT)
    again = refused(sim.world.ask(sim[last], Leave()))
    assert (again.kind, again.message) == (FailureKind.REJECTED, f"{last} has already left the federation")
    assert refused(sim.world.ask(sim[last], MemoryPut(key="k", value=b"1"))).kind is FailureKind.REJECTED
    sim.world.run_until(lambda: not sim.world.links.of(sim[last]), 30 * SECOND)
    for _ in range(100):  # neither side dials again
        sim.world.run(SECOND // 10)
        assert not sim.world.links.of(sim[last])


@pytest.mark.long
def test_member_leaving_a_federation_of_two_may_stop_once_confirmed() -> None:
    """The leaving node has both COMMITs. The other has only its own until it gets the block."""
    for delay in range(40):  # vary the messages that are in flight when the node answers and stops
        sim = sim_of(2, seed=delay)
        result(sim.world.ask(sim["beta"], Leave()))
        sim.world.crash(sim["beta"])
        sim.world.run(5 * SECOND)
        assert sim.node("alpha").context.chain.member_by_name("beta") is None
    assert result(propose(sim, "alpha"))["status"] == "APPROVED"


def test_an_isolated_member_that_left_is_told_that_the_others_do_not_know() -> None:
    sim = sim_of(2)
    beta, links = sim.node("beta"), sim.node("beta").context.links
    sim.world.run_until(lambda: links.others(beta.context.me.swarm) == 1)
    beta.handle(Command(request_id=77, operation=Leave()), sim.world.now)
    decided_alone(sim, "beta")
    assert [e.outcome for e in beta.tick(sim.world.now) if isinstance(e, Reply)] == []
    late = beta.tick(sim.world.now + 31 * SECOND)
    [outcome] = [effect.outcome for effect in late if isinstance(effect, Reply)]
    assert result(outcome)["others_know"] is False


def decided_alone(sim: SimFederation, name: str) -> None:
    """Give only this node the certified block in which its swarm leaves."""
    node, swarm = sim.node(name), sim.swarms[name]
    chain = node.context.chain
    tx = leave_tx(node.context.federation, node.context.me.swarm, swarm.term, swarm.queen())
    block = chain.draft([tx], chain.time_ms + 1_000).block
    core = chain.core(block_hash(block), 0)
    signed = {swarm_id_of(one.root.public): sign_core(core, one.queen()) for one in sim.swarms.values()}
    record = BlockRecord(block, chain.validators().certify(core, signed))
    news = cbor.encode_struct(ChainBlocks(height=chain.height, blocks=(record,)))
    message = pack_message(MessageType.CHAIN_BLOCKS, news)
    node.handle(MessageReceived(peer=sim["alpha"].peer, channel=Channel.MESH, message=message), sim.world.now)
    assert chain.member(node.context.me.swarm) is None


def test_the_last_voter_cannot_leave() -> None:
    sim = sim_of(1)
    failure = refused(sim.world.ask(sim["alpha"], Leave()))
    assert failed_with(failure, FailureKind.REJECTED, "no voter would")


def test_an_expelled_member_learns_of_its_expulsion() -> None:
    sim = sim_of(4)
    result(propose(sim, "alpha", "expel", swarm=swarm_hex(sim, "delta"), reason="it lies"))
    sim.world.run(2 * SECOND)
    assert shown(sim, "delta") == gone(EXPELLED)


@pytest.mark.long
def test_a_member_expelled_while_away_learns_of_it_on_its_return() -> None:
    sim = sim_of(4)
    swarm = swarm_hex(sim, "delta")
    sim.world.crash(sim["delta"])
    result(propose(sim, "alpha", "expel", swarm=swarm, reason="it is gone"))
    sim.world.start(sim["delta"])
    sim.world.run_until(lambda: shown(sim, "delta") == gone(EXPELLED))
    result(propose(sim, "alpha", "reinstate", swarm=swarm, reason="it is back"))
    sim.world.run_until(lambda: sim.node("delta").services.find(ReplicaDriver).replica.voting, 60 * SECOND)
    assert shown(sim, "delta")[0] == "OPERATIONAL"


@pytest.mark.matrix
@pytest.mark.parametrize("size", [2, 3])
def test_departed_member_stays_departed_after_a_restart_and_dials_nobody(size: int) -> None:
    sim = sim_of(size)
    last = ("alpha", "beta", "gamma")[size - 1]
    result(sim.world.ask(sim[last], Leave()))
    sim.world.stop(sim[last])
    sim.world.start(sim[last])
    for _ in range(3):
        assert shown(sim, last) == gone(LEFT)
        sim.world.run(20 * SECOND)
    assert not sim.world.links.of(sim[last])


def test_member_leaves_through_the_creator_while_the_creator_governs() -> None:
    sim = formed("alpha", "beta", "gamma", config=CREATORS_RULE)
    assert result(sim.world.ask(sim["gamma"], Leave()))["state"] == "LEFT"
    assert sim.node("alpha").context.chain.member_by_name("gamma") is None
    failure = refused(sim.world.ask(sim["alpha"], Leave()))
    assert failure.kind is FailureKind.REJECTED
    assert mentions(failure.message, "alpha cannot leave", "governs", "alone")


def test_leaving_fails_while_the_governing_creator_is_unreachable() -> None:
    sim = formed("alpha", "beta", "gamma", config=CREATORS_RULE)
    sim.world.crash(sim["alpha"])
    sim.world.run(10 * SECOND)
    failure = refused(sim.world.ask(sim["gamma"], Leave()))
    assert failure.kind is FailureKind.NO_QUORUM
    assert mentions(failure.message, "gamma cannot leave", "alpha", "unreachable")


def test_a_member_without_a_quorum_cannot_leave() -> None:
    sim = sim_of(3)
    sim.world.partition([sim["alpha"], sim["gamma"]], [sim["beta"]])
    sim.world.run(10 * SECOND)
    failure = refused(sim.world.ask(sim["beta"], Leave()))
    assert failure.kind is FailureKind.NO_QUORUM
    assert mentions(failure.message, "beta cannot leave", "1 of 3")


@pytest.mark.long
def test_a_member_that_cannot_be_heard_is_told_that_it_is_still_a_member() -> None:
    sim = sim_of(3)
    sim.world.tamper = lambda host, peer, send: None if host is sim["beta"] else send.message
    failure = refused(sim.world.ask(sim["beta"], Leave(), limit=90 * SECOND))
    assert failure.kind is FailureKind.NO_QUORUM
    assert "has not been decided" in failure.message


@pytest.mark.matrix
@pytest.mark.parametrize("size", [3, 4])
def test_leave_is_refused_if_the_quorum_would_depend_on_an_offline_member(size: int) -> None:
    sim = sim_of(size)
    away = swarm_hex(sim, "gamma")
    sim.world.stop(sim["gamma"])
    sim.world.run(10 * SECOND)
    failure = refused(sim.world.ask(sim["beta"], Leave()))
    assert failure.kind is FailureKind.NO_QUORUM
    assert "no quorum without gamma" in failure.message
    result(propose(sim, "beta", "expel", swarm=away, reason="gone"))
    result(sim.world.ask(sim["beta"], Leave()))
    assert result(propose(sim, "alpha"))["status"] == "APPROVED"
