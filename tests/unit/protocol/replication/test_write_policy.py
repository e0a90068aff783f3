"""A swarm without `write` writes its own entries only, and all nodes show the same shared values."""

from __future__ import annotations

import pytest

from consensus.governance.proposals import Choice
from crdt.ops import Op, OpKind
from crdt.shared import VALUES
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import FailureKind, GetStatus, MemoryGet, MemoryPut, Outcome
from mesh.protocol.config import VotingPolicy
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.shared import SharedIncrement, SharedList, SharedPut, SharedRemove
from mesh.protocol.replication.writer import Write, Writer
from tests.support.governed import propose, refused, result, sim_of, swarm_hex, voting
from tests.support.outcomes import failed_with
from tests.support.small_swarms import SimFederation
from wire.time import SECOND


@pytest.fixture
def sim() -> SimFederation:
    sim = SimFederation("alpha", "beta", "gamma", config=NodeConfig(voting=VotingPolicy(default=Choice.APPROVE)))
    sim.form()
    sim.world.run_until(lambda: all(map(voting, sim.nodes())))
    result(put(sim, "gamma", "before"))
    sim.world.run(SECOND)
    return sim


def put(sim: SimFederation, name: str, key: str) -> Outcome:
    return sim.world.ask(sim[name], SharedPut(key=key, value=b"1"))


def decide(sim: SimFederation, name: str | None, **details: object) -> None:
    decided = result(propose(sim, "alpha", "set_policy", swarm=name and swarm_hex(sim, name), **details))
    assert (decided["status"], decided["void"]) == ("APPROVED", None)
    sim.world.run(SECOND)


def shown(sim: SimFederation) -> list[str]:
    """Wait until all nodes agree, and return the shared keys."""
    sim.world.run_until(
        lambda: len({(node.context.replica.root(), node.context.chain.height) for node in sim.nodes()}) == 1
    )
    first, *others = (result(sim.world.ask(sim[name], SharedList()))["keys"]["value"] for name in sim.swarms)
    assert others == [first] * len(others)
    return first


def test_shared_writes_are_refused_and_own_entries_are_not(sim: SimFederation) -> None:
    decide(sim, "gamma", write=False)
    for command in (SharedPut(key="k", value=b"1"), SharedIncrement(key="n"), SharedRemove(key="before")):
        failure = refused(sim.world.ask(sim["gamma"], command))
        assert failed_with(failure, FailureKind.REJECTED, "policy", "its own entries")
    result(sim.world.ask(sim["gamma"], MemoryPut(key="own", value=b"2")))
    result(put(sim, "beta", "others"))
    assert shown(sim) == ["before", "others"]
    assert result(sim.world.ask(sim["alpha"], MemoryGet(key="own")))["values"] == {"gamma": 2}


def test_unauthorised_write_has_no_effect_even_after_a_restart(sim: SimFederation) -> None:
    decide(sim, "gamma", write=False)
    op = Op(collection=VALUES, key="forbidden", kind=OpKind.PUT, value=b"1", observed=())
    sim.node("gamma").services.find(Writer).submit(Write(op=op, request_id=0, replicated=False), Outbox())
    sim.world.run_until(lambda: 0 in sim["gamma"].replies)
    result(sim["gamma"].replies[0])
    assert shown(sim) == ["before"]
    decide(sim, "gamma", write=False, max_agents=1)
    sim.restart("beta")
    assert shown(sim) == ["before"]


@pytest.mark.long
def test_writes_during_a_partition_are_hidden_everywhere_until_write_is_given_back(sim: SimFederation) -> None:
    sim.world.partition([sim["alpha"], sim["beta"]], [sim["gamma"]])
    result(put(sim, "gamma", "meanwhile"))
    decide(sim, "gamma", write=False)
    sim.world.heal()
    assert shown(sim) == ["before"]
    decide(sim, "gamma", write=True)
    result(put(sim, "gamma", "after"))
    assert shown(sim) == ["after", "before", "meanwhile"]


def test_default_policy_keeps_earlier_writes_and_exempts_swarms_with_their_own(sim: SimFederation) -> None:
    decide(sim, "beta", write=True)
    decide(sim, None, write=False)
    refused(put(sim, "alpha", "no"))
    result(put(sim, "beta", "yes"))
    assert shown(sim) == ["before", "yes"]


def test_write_limit_of_zero_hides_all_of_a_swarms_shared_values(sim: SimFederation) -> None:
    decide(sim, "gamma", write=False, positions=[[swarm_hex(sim, "gamma"), 0, 0]])
    assert shown(sim) == []


def test_under_old_rules_status_warns_until_the_members_vote_for_the_new_ones() -> None:
    sim = sim_of(3, version=2)
    decide(sim, "gamma", write=False)
    result(put(sim, "gamma", "still"))
    (warning,) = result(sim.world.ask(sim["alpha"], GetStatus()))["warnings"]
    assert "has no effect" in warning
    result(propose(sim, "alpha", "set_protocol_version", version=5))
    decide(sim, "gamma", write=False)
    refused(put(sim, "gamma", "no"))
    assert shown(sim) == ["still"]
    assert result(sim.world.ask(sim["alpha"], GetStatus()))["warnings"] == []
