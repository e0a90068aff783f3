"""The handover from the creator to the queens: its conditions, and the status while it waits."""

from __future__ import annotations

from dataclasses import replace

import pytest

from lending.protocol.config import NodeConfig
from mesh.protocol.commands import GetStatus
from tests.support.governed import result
from tests.support.outcomes import mentions
from tests.support.small_swarms import CREATORS_RULE, SimFederation, formed
from wire.time import SECOND

HELD_BACK = "the governance transfer is disabled on this node"
READY = NodeConfig(govern_patience=60 * SECOND)


@pytest.fixture
def sim() -> SimFederation:
    """A legacy federation whose nodes are all down."""
    sim = formed("alpha", "beta", "gamma", config=CREATORS_RULE)
    for host in sim.hosts.values():
        sim.world.stop(host)
    return sim


def start(sim: SimFederation, config: NodeConfig, *names: str) -> None:
    sim.config = config
    for name in names:
        sim.world.start(sim[name])
    sim.world.run(10 * SECOND)


def handover(sim: SimFederation, name: str) -> dict[str, str] | None:
    consensus = result(sim.world.ask(sim[name], GetStatus()))["consensus"]
    waits: dict[str, str] | None = consensus["handover"]
    assert (waits is None) == (consensus["governed_by"] == "queens")
    return waits


def waits_for(sim: SimFederation, name: str) -> str:
    waits = handover(sim, name)
    assert waits is not None
    return waits["reason"]


def test_single_member_federation_is_self_governing_from_the_start() -> None:
    sim = SimFederation("alpha")
    sim.world.start(sim["alpha"])
    assert handover(sim, "alpha") is None


@pytest.mark.long
def test_the_handover_happens_as_soon_as_the_last_member_is_ready(sim: SimFederation) -> None:
    start(sim, READY, "alpha", "beta")
    assert waits_for(sim, "alpha") == "waiting for gamma to be ready"
    assert waits_for(sim, "beta") == "waiting for alpha to transfer governance"
    start(sim, READY, "gamma")
    assert [handover(sim, name) for name in ("alpha", "beta", "gamma")] == [None] * 3


@pytest.mark.long
def test_the_handover_needs_only_a_quorum_after_the_waiting_time(sim: SimFederation) -> None:
    start(sim, READY, "alpha", "beta")
    sim.world.run(READY.govern_patience)
    assert handover(sim, "beta") is None


@pytest.mark.long
def test_the_creator_never_hands_over_without_a_quorum(sim: SimFederation) -> None:
    start(sim, READY, "alpha")
    sim.world.run(3 * READY.govern_patience)
    assert waits_for(sim, "alpha") == "waiting for beta, gamma to be ready"


@pytest.mark.long
def test_members_wait_for_an_absent_creator_and_name_the_remedy(sim: SimFederation) -> None:
    start(sim, READY, "beta", "gamma")
    for name in ("beta", "gamma"):
        waiting = handover(sim, name)
        assert mentions(waiting["reason"], "waiting for alpha", "unreachable")
        assert mentions(waiting["remedy"], "start its node", "`zenmesh takeover request`", "all root keys")


@pytest.mark.long
def test_a_member_that_opts_out_does_not_block_the_handover_if_a_quorum_is_ready(sim: SimFederation) -> None:
    start(sim, CREATORS_RULE, "gamma")
    start(sim, READY, "alpha", "beta")
    assert waits_for(sim, "gamma") == HELD_BACK
    sim.world.run(READY.govern_patience)
    assert [handover(sim, name) for name in ("alpha", "beta", "gamma")] == [None] * 3


@pytest.mark.long
def test_a_creator_that_opts_out_does_not_hand_over(sim: SimFederation) -> None:
    start(sim, replace(READY, govern=False), "alpha")
    start(sim, READY, "beta", "gamma")
    sim.world.run(3 * READY.govern_patience)
    assert [waits_for(sim, name) for name in ("alpha", "beta")] == [
        HELD_BACK,
        "waiting for alpha to transfer governance",
    ]
