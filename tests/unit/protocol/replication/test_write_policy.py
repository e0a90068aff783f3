"""A swarm without `write` writes its own entries only, and all nodes show the same shared values."""

from __future__ import annotations

import pytest

from consensus.governance.proposals import Choice
from crdt.ops import Op, OpKind
from crdt.shared import VALUES
from mesh.protocol.commands import FailureKind, GetStatus, MemoryGet, MemoryPut, Outcome
from mesh.protocol.config import NodeConfig, VotingPolicy
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.shared import SharedIncrement, SharedList, SharedPut, SharedRemove
from mesh.protocol.replication.writer import Write, Writer
from tests.support.governed import propose, refused, result, swarm_hex, town_of, voting
from tests.support.small_swarms import Town
from wire.time import SECOND


@pytest.fixture
def town() -> Town:
    town = Town("alpha", "beta", "gamma", config=NodeConfig(voting=VotingPolicy(default=Choice.APPROVE)), version=5)
    town.form()
    town.world.run_until(lambda: all(map(voting, town.nodes())))
    result(put(town, "gamma", "before"))
    town.world.run(SECOND)
    return town


def put(town: Town, name: str, key: str) -> Outcome:
    return town.world.ask(town[name], SharedPut(key=key, value=b"1"))


def decide(town: Town, name: str | None, **details: object) -> None:
    decided = result(propose(town, "alpha", "set_policy", swarm=name and swarm_hex(town, name), **details))
    assert (decided["status"], decided["void"]) == ("APPROVED", None)
    town.world.run(SECOND)


def shown(town: Town) -> list[str]:
    """The shared keys, once all nodes hold the same."""
    town.world.run_until(
        lambda: len({(node.context.replica.root(), node.context.chain.height) for node in town.nodes()}) == 1
    )
    first, *others = (result(town.world.ask(town[name], SharedList()))["keys"]["value"] for name in town.swarms)
    assert others == [first] * len(others)
    return first


def test_shared_writes_are_refused_and_own_entries_are_not(town: Town) -> None:
    decide(town, "gamma", write=False)
    for command in (SharedPut(key="k", value=b"1"), SharedIncrement(key="n"), SharedRemove(key="before")):
        failure = refused(town.world.ask(town["gamma"], command))
        assert (failure.kind, "its own entries only" in failure.message) == (FailureKind.REJECTED, True)
    result(town.world.ask(town["gamma"], MemoryPut(key="own", value=b"2")))
    result(put(town, "beta", "others"))
    assert shown(town) == ["before", "others"]
    assert result(town.world.ask(town["alpha"], MemoryGet(key="own")))["values"] == {"gamma": 2}


def test_a_node_that_writes_anyway_changes_nothing_also_after_a_restart(town: Town) -> None:
    decide(town, "gamma", write=False)
    op = Op(collection=VALUES, key="forbidden", kind=OpKind.PUT, value=b"1", observed=())
    town.node("gamma").services.find(Writer).submit(Write(op=op, request_id=0, replicated=False), Outbox())
    town.world.run_until(lambda: 0 in town["gamma"].replies)
    result(town["gamma"].replies[0])
    assert shown(town) == ["before"]
    decide(town, "gamma", write=False, max_agents=1)
    town.world.crash(town["beta"])
    town.world.start(town["beta"])
    assert shown(town) == ["before"]


def test_writes_during_a_partition_are_hidden_everywhere_until_write_is_given_back(town: Town) -> None:
    town.world.partition([town["alpha"], town["beta"]], [town["gamma"]])
    result(put(town, "gamma", "meanwhile"))
    decide(town, "gamma", write=False)
    town.world.heal()
    assert shown(town) == ["before"]
    decide(town, "gamma", write=True)
    result(put(town, "gamma", "after"))
    assert shown(town) == ["after", "before", "meanwhile"]


def test_a_policy_for_all_keeps_what_was_written_and_spares_swarms_with_their_own(town: Town) -> None:
    decide(town, "beta", write=True)
    decide(town, None, write=False)
    refused(put(town, "alpha", "no"))
    result(put(town, "beta", "yes"))
    assert shown(town) == ["before", "yes"]


def test_position_zero_hides_all_that_a_swarm_ever_shared(town: Town) -> None:
    decide(town, "gamma", write=False, positions=[[swarm_hex(town, "gamma"), 0, 0]])
    assert shown(town) == []


def test_under_old_rules_status_warns_until_the_members_vote_for_the_new_ones() -> None:
    town = town_of(3)
    decide(town, "gamma", write=False)
    result(put(town, "gamma", "still"))
    (warning,) = result(town.world.ask(town["alpha"], GetStatus()))["warnings"]
    assert "has no effect" in warning
    result(propose(town, "alpha", "set_protocol_version", version=5))
    decide(town, "gamma", write=False)
    refused(put(town, "gamma", "no"))
    assert shown(town) == ["still"]
    assert result(town.world.ask(town["alpha"], GetStatus()))["warnings"] == []
