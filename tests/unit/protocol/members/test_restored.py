"""A member that lost its disk comes back: one of two by the other alone, and with its root key only as a stranger."""

from __future__ import annotations

from copy import deepcopy

import pytest

from consensus.governance.state import RESTORED_MEMBERS
from mesh.protocol.commands import GetStatus, Join, MemoryGet, MemoryPut
from mesh.protocol.events import PeerFound
from mesh.protocol.members.intent import parse_intent
from mesh.protocol.node.node import Node
from mesh.protocol.replication.own_log_check import OwnLogCheck
from tests.support.governed import propose, result, town_of
from tests.support.small_swarms import CREATORS_RULE, Town
from wire.time import SECOND


def begin_anew(town: Town, name: str, survivor: str, *, machine: int = 1, keep_disk: bool = False) -> None:
    """The disk is lost, and `zenmesh recover --new-term` was run; on another `machine` with a new key of the node."""
    town.world.crash(town[name])
    swarm = town.swarms[name]
    swarm.term, swarm.machine = 2, machine
    swarm.certify(town.node(survivor).context.federation)
    if machine != 1:
        town.add(swarm, "/ip4/10.0.0.99/tcp/4150")
    elif not keep_disk:
        town[name].wipe()
    town.world.start(town[name])


def writes(town: Town, name: str) -> bool:
    return not result(town.world.ask(town[name], GetStatus()))["read_only"]


@pytest.mark.parametrize("lost", ["alpha", "beta"])
def test_one_of_two_writes_and_decides_again(lost: str) -> None:
    town = town_of(2)
    other = "beta" if lost == "alpha" else "alpha"
    result(town.world.ask(town[lost], MemoryPut(key="kept", value=b"1")))
    town.settle()
    begin_anew(town, lost, other)
    town.world.run_until(lambda: writes(town, lost))
    town.settle()
    assert result(town.world.ask(town[lost], MemoryGet(key="kept")))["values"] == {lost: 1}
    assert result(propose(town, lost))["status"] == "APPROVED"
    assert town.node(other).context.chain.standing.protocol_version == RESTORED_MEMBERS


@pytest.mark.parametrize("size", [2, 3])
def test_a_home_made_anew_from_the_root_key_is_its_swarm_again(size: int) -> None:
    town = town_of(size)
    result(town.world.ask(town["beta"], MemoryPut(key="kept", value=b"1")))
    town.settle()
    begin_anew(town, "beta", "alpha", machine=2)
    alpha = town["alpha"]
    town.world.deliver(town["beta"], PeerFound(source="bootstrap", peer=alpha.peer, addresses=(alpha.address,)))
    town.world.run_until(lambda: writes(town, "beta"))
    town.settle()
    assert result(town.world.ask(town["beta"], MemoryGet(key="kept")))["values"] == {"beta": 1}
    assert result(propose(town, "beta"))["status"] == "APPROVED"
    assert not any(node.context.returning for node in town.nodes())


@pytest.mark.parametrize("lost", ["alpha", "beta"])
def test_who_lost_every_file_joins_again_and_takes_the_term_after_the_last(lost: str) -> None:
    """With the root key alone: the home is new, and knows neither the federation nor which term is over."""
    town = town_of(3)
    begin_anew(town, lost, "gamma", keep_disk=True)
    town.world.run_until(lambda: writes(town, lost))
    result(town.world.ask(town[lost], MemoryPut(key="kept", value=b"1")))
    town.settle()
    town.world.crash(town[lost])
    swarm, gamma = town.swarms[lost], town["gamma"]
    swarm.term, swarm.machine, swarm.genesis = 1, 2, None
    swarm.intent = parse_intent(Join(peer=f"{gamma.address}/p2p/{gamma.peer}"))
    town.add(swarm, "/ip4/10.0.0.99/tcp/4150")
    town.world.start(town[lost])
    town.world.run_until(lambda: isinstance(town[lost].machine, Node))
    handover = result(town.world.ask(town[lost], GetStatus()))["consensus"]["handover"]
    assert handover["reason"] == "as far as the blocks here show", "that its creator governs is long over"
    town.world.run_until(lambda: writes(town, lost))
    town.settle()
    assert (swarm.term, town.node("gamma").context.chain.height) == (3, town.node(lost).context.chain.height)
    assert result(town.world.ask(town[lost], MemoryGet(key="kept")))["values"] == {lost: 1}
    assert result(propose(town, lost))["status"] == "APPROVED"
    assert not any(node.context.forked_at for node in town.nodes())


@pytest.mark.parametrize(("size", "lost"), [(2, ("alpha", "beta")), (3, ("beta", "gamma"))])
def test_more_lost_members_than_a_quorum_can_bear_are_told_so(size: int, lost: tuple[str, str]) -> None:
    town = town_of(size)
    begin_anew(town, lost[0], lost[1], keep_disk=True)
    begin_anew(town, lost[1], lost[0], keep_disk=True)
    town.world.run(60 * SECOND)
    told = result(town.world.ask(town[lost[0]], GetStatus()))["read_only"]
    assert told.endswith(
        f": impossible, as {lost[1]} lost its term too, and the others lack a quorum: found a new federation"
    )


def test_a_creator_that_knows_nobody_does_not_order_its_new_term() -> None:
    """Its archive may be older than the first other member, who goes on with another chain."""
    town = Town("alpha", "beta", config=CREATORS_RULE)
    alpha, beta, swarm = town["alpha"], town["beta"], town.swarms["alpha"]
    town.world.start(alpha)
    archive = deepcopy(alpha.disk)
    town.form()
    swarm.term, height = 2, town.node("beta").context.chain.height
    swarm.certify(town.node("beta").context.federation)
    town.world.crash(alpha)
    town.world.stop(beta)
    alpha.disk = archive
    town.world.start(alpha)
    town.world.run(60 * SECOND)
    assert town.node("alpha").context.chain.height == 0
    assert "--alone" in result(town.world.ask(alpha, GetStatus()))["read_only"]
    town.world.start(beta)
    town.world.run_until(lambda: writes(town, "alpha"))
    town.settle()
    assert town.node("beta").context.chain.height == height + 1


def test_who_does_not_vote_is_not_counted_on() -> None:
    """A disk that may have forgotten votes keeps a queen silent: the other one of two decides nothing without her."""
    town = town_of(2)
    town.node("beta").services.find(OwnLogCheck).forgot()
    town.world.run(5 * SECOND)
    for name in ("alpha", "beta"):
        seen = result(town.world.ask(town[name], GetStatus()))["quorum"]
        assert seen["state"] == "MINORITY"
        assert "1 of 2 weight" in seen["reason"]
        assert "beta (it does not vote now)" in seen["reason"]
    begin_anew(town, "beta", "alpha", keep_disk=True)
    town.world.run_until(lambda: writes(town, "beta"))
    assert result(propose(town, "beta"))["status"] == "APPROVED"


def test_a_clock_that_is_wrong_decides_nothing() -> None:
    town = town_of(2)
    town["beta"].clock_skew_ms = 7_200_000
    town.world.run(20 * SECOND)
    for name, other in (("alpha", "beta"), ("beta", "alpha")):
        seen = result(town.world.ask(town[name], GetStatus()))["quorum"]
        assert seen["reason"].endswith(f"{other} (its clock differs from ours)")
