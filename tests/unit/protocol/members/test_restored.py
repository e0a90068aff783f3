"""A member returns after losing its disk. One of two voters restores the other. With only a root key, it
joins anew.
"""

from __future__ import annotations

from copy import deepcopy

import pytest

from consensus.governance.state import RESTORED_MEMBERS
from mesh.protocol.commands import GetStatus, Join, MemoryGet, MemoryPut
from mesh.protocol.events import PeerFound
from mesh.protocol.members.intent import parse_intent
from mesh.protocol.node.node import Node
from mesh.protocol.replication.own_log_check import OwnLogCheck
from tests.support.governed import propose, result, sim_of
from tests.support.outcomes import mentions, warns
from tests.support.small_swarms import CREATORS_RULE, SimFederation
from wire.time import SECOND


def begin_anew(sim: SimFederation, name: str, survivor: str, *, machine: int = 1, keep_disk: bool = False) -> None:
    """Crash a node and restart it in term 2, by default with an empty disk. A new `machine` has a new node key."""
    sim.world.crash(sim[name])
    swarm = sim.swarms[name]
    swarm.term, swarm.machine = 2, machine
    swarm.certify(sim.node(survivor).context.federation)
    if machine != 1:
        sim.add(swarm, "/ip4/10.0.0.99/tcp/4150")
    elif not keep_disk:
        sim[name].wipe()
    sim.world.start(sim[name])


def writes(sim: SimFederation, name: str) -> bool:
    return not result(sim.world.ask(sim[name], GetStatus()))["read_only"]


@pytest.mark.matrix
@pytest.mark.parametrize("lost", ["alpha", "beta"])
def test_a_restored_member_of_two_writes_and_decides_again(lost: str) -> None:
    sim = sim_of(2, version=2)
    other = "beta" if lost == "alpha" else "alpha"
    result(sim.world.ask(sim[lost], MemoryPut(key="kept", value=b"1")))
    sim.settle()
    begin_anew(sim, lost, other)
    sim.world.run_until(lambda: writes(sim, lost))
    sim.settle()
    assert result(sim.world.ask(sim[lost], MemoryGet(key="kept")))["values"] == {lost: 1}
    assert result(propose(sim, lost))["status"] == "APPROVED"
    assert sim.node(other).context.chain.standing.protocol_version == RESTORED_MEMBERS


@pytest.mark.long
@pytest.mark.parametrize("size", [2, 3])
def test_a_home_recreated_from_the_root_key_regains_its_swarm(size: int) -> None:
    sim = sim_of(size)
    result(sim.world.ask(sim["beta"], MemoryPut(key="kept", value=b"1")))
    sim.settle()
    begin_anew(sim, "beta", "alpha", machine=2)
    alpha = sim["alpha"]
    sim.world.deliver(sim["beta"], PeerFound(source="bootstrap", peer=alpha.peer, addresses=(alpha.address,)))
    sim.world.run_until(lambda: writes(sim, "beta"))
    sim.settle()
    assert result(sim.world.ask(sim["beta"], MemoryGet(key="kept")))["values"] == {"beta": 1}
    assert result(propose(sim, "beta"))["status"] == "APPROVED"
    assert not any(node.context.returning for node in sim.nodes())


@pytest.mark.long
@pytest.mark.parametrize("lost", ["alpha", "beta"])
def test_a_member_that_lost_every_file_joins_again_and_takes_the_term_after_the_last(lost: str) -> None:
    """The home is new and has only the root key. It knows neither the federation nor its last term."""
    sim = sim_of(3)
    begin_anew(sim, lost, "gamma", keep_disk=True)
    sim.world.run_until(lambda: writes(sim, lost))
    result(sim.world.ask(sim[lost], MemoryPut(key="kept", value=b"1")))
    sim.settle()
    sim.world.crash(sim[lost])
    swarm, gamma = sim.swarms[lost], sim["gamma"]
    swarm.term, swarm.machine, swarm.genesis, swarm.certificates = 1, 2, None, {}
    swarm.intent = parse_intent(Join(peer=f"{gamma.address}/p2p/{gamma.peer}"))
    sim.add(swarm, "/ip4/10.0.0.99/tcp/4150")
    sim.world.start(sim[lost])
    sim.world.run_until(lambda: isinstance(sim[lost].machine, Node))
    handover = result(sim.world.ask(sim[lost], GetStatus()))["consensus"]["handover"]
    assert "copy of the chain" in handover["reason"], "that its creator governs is long over"
    sim.world.run_until(lambda: writes(sim, lost))
    sim.settle()
    assert (swarm.term, sim.node("gamma").context.chain.height) == (3, sim.node(lost).context.chain.height)
    assert result(sim.world.ask(sim[lost], MemoryGet(key="kept")))["values"] == {lost: 1}
    assert result(propose(sim, lost))["status"] == "APPROVED"
    assert not any(node.context.forked_at for node in sim.nodes())


@pytest.mark.long
@pytest.mark.parametrize(("size", "lost"), [(2, ("alpha", "beta")), (3, ("beta", "gamma"))])
def test_restore_reports_when_too_many_members_are_lost_for_a_quorum(size: int, lost: tuple[str, str]) -> None:
    sim = sim_of(size)
    begin_anew(sim, lost[0], lost[1], keep_disk=True)
    begin_anew(sim, lost[1], lost[0], keep_disk=True)
    sim.world.run(60 * SECOND)
    told = result(sim.world.ask(sim[lost[0]], GetStatus()))["read_only"]
    assert mentions(told, "new term", *lost, "no quorum", "new federation")


def test_a_creator_that_knows_nobody_does_not_order_its_new_term() -> None:
    """The creator's archive may be older than another member, who holds a longer chain."""
    sim = SimFederation("alpha", "beta", config=CREATORS_RULE)
    alpha, beta, swarm = sim["alpha"], sim["beta"], sim.swarms["alpha"]
    sim.world.start(alpha)
    archive = deepcopy(alpha.disk)
    sim.form()
    swarm.term, height = 2, sim.node("beta").context.chain.height
    swarm.certify(sim.node("beta").context.federation)
    sim.world.crash(alpha)
    sim.world.stop(beta)
    alpha.disk = archive
    sim.world.start(alpha)
    sim.world.run(60 * SECOND)
    assert sim.node("alpha").context.chain.height == 0
    assert "--alone" in result(sim.world.ask(alpha, GetStatus()))["read_only"]
    sim.world.start(beta)
    sim.world.run_until(lambda: writes(sim, "alpha"))
    sim.settle()
    assert sim.node("beta").context.chain.height == height + 1


@pytest.mark.long
def test_an_abstaining_member_does_not_count_towards_the_reachable_quorum() -> None:
    """A queen whose disk may have lost votes abstains. The other of two queens cannot decide without it."""
    sim = sim_of(2)
    sim.node("beta").services.find(OwnLogCheck).forgot()
    sim.world.run(5 * SECOND)
    for name in ("alpha", "beta"):
        seen = result(sim.world.ask(sim[name], GetStatus()))["quorum"]
        assert seen["state"] == "MINORITY"
        assert "1 of 2 voting weight" in seen["reason"]
        assert "beta (not currently voting)" in seen["reason"]
    begin_anew(sim, "beta", "alpha", keep_disk=True)
    sim.world.run_until(lambda: writes(sim, "beta"))
    assert result(propose(sim, "beta"))["status"] == "APPROVED"


def test_a_member_with_a_wrong_clock_does_not_count_towards_the_reachable_quorum() -> None:
    sim = sim_of(2)
    sim["beta"].clock_skew_ms = 7_200_000
    sim.world.run(20 * SECOND)
    for name, other in (("alpha", "beta"), ("beta", "alpha")):
        seen = result(sim.world.ask(sim[name], GetStatus()))["quorum"]
        assert seen["reason"].endswith(f"{other} (its clock differs from this node's)")
        assert "`zenmesh status`" in seen["remedy"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("size", "command"),
    [(1, "`zenmesh recover --new-term --alone`"), (2, "`zenmesh recover --new-term`"), (3, "`zenmesh renew`")],
)
def test_a_voter_that_may_have_lost_votes_names_the_remedy(size: int, command: str) -> None:
    sim = sim_of(size)
    sim.node("alpha").services.find(OwnLogCheck).forgot()
    sim.world.run(5 * SECOND)
    status = result(sim.world.ask(sim["alpha"], GetStatus()))
    assert warns(status, "votes_forgotten", command)
    assert not any("online" in warning for warning in status["warnings"])
