"""Only a decision changes the protocol version. Nodes that know it continue, and the others stop and say why."""

from __future__ import annotations

from dataclasses import replace

import pytest

from consensus.governance import state
from mesh.protocol.commands import FailureKind, Propose, Vote
from tests.support.governed import NAMES, decisions, proposals, refused, result, sim_of
from tests.support.outcomes import failed_with, raises
from tests.support.small_swarms import SimFederation
from wire.errors import ConfigError
from wire.time import SECOND

NEW = 10
SAYS = (
    "the federation uses rules version 10, but this zenmesh only supports up to version 9:"
    " install a newer version of zenmesh"
)


@pytest.fixture
def sim(monkeypatch: pytest.MonkeyPatch) -> SimFederation:
    """Four queens that approve everything. Their configuration limits them to the older rules."""
    sim = sim_of(4)
    monkeypatch.setattr(state, "RULES", NEW)
    return sim


def upgrade(sim: SimFederation, name: str) -> None:
    """Restart a node as one that knows the new rules."""
    sim.world.stop(sim[name])
    sim.config = replace(sim.config, rules=NEW)
    sim.world.start(sim[name])
    sim.world.run(10 * SECOND)


def ask(sim: SimFederation) -> str:
    """Propose the new protocol version before any node supports it. Return the proposal's id."""
    command = Propose(
        subject="FEDERATION_POLICY", action="set_protocol_version", details={"version": NEW}, deadline_s=3600
    )
    proposal = str(result(sim.world.ask(sim["alpha"], command))["proposal"])
    sim.world.run(10 * SECOND)
    return proposal


def test_a_node_cannot_approve_a_protocol_version_that_it_does_not_know(sim: SimFederation) -> None:
    proposal = ask(sim)
    assert proposals(sim, "beta") == [proposal]
    failure = refused(sim.world.ask(sim["beta"], Vote(proposal=proposal, choice="approve")))
    assert failure.kind is FailureKind.REJECTED
    assert failed_with(failure, FailureKind.REJECTED, "up to version 9", "not 10")
    result(sim.world.ask(sim["beta"], Vote(proposal=proposal, choice="reject")))


@pytest.mark.long
def test_a_new_version_is_decided_by_an_updated_quorum_and_outdated_nodes_stop(sim: SimFederation) -> None:
    sim["delta"].may_halt = True
    proposal = ask(sim)
    for name in NAMES[:2]:
        upgrade(sim, name)
        assert decisions(sim, name) == []
    upgrade(sim, "gamma")
    for name in NAMES[:3]:
        assert decisions(sim, name) == [(proposal, "APPROVED")]
    assert sim["delta"].halted.startswith(SAYS)
    assert sim["delta"].machine is None
    held = sim["delta"].records
    sim.config = replace(sim.config, rules=NEW - 1)
    with raises(ConfigError, "newer version", "restart", field="protocol_version", value=10):
        sim.world.start(sim["delta"])
    assert sim["delta"].records == held
    sim.config = replace(sim.config, rules=NEW)
    sim.world.start(sim["delta"])
    sim.world.run(10 * SECOND)
    assert decisions(sim, "delta") == [(proposal, "APPROVED")]
    assert sim.equal()


@pytest.mark.long
def test_a_node_that_was_away_stops_at_the_block_that_changed_the_rules(sim: SimFederation) -> None:
    sim.world.stop(sim["delta"])
    ask(sim)
    for name in NAMES[:3]:
        upgrade(sim, name)
    details = {"kind": "task", "target": "t1", "priority": "low"}
    later = Propose(subject="PRIORITY_CHANGE", action="set_priority", details=details, wait=True)
    assert result(sim.world.ask(sim["beta"], later))["status"] == "APPROVED"
    sim.config = replace(sim.config, rules=NEW - 1)
    sim["delta"].may_halt = True
    sim.world.start(sim["delta"])
    sim.world.run(10 * SECOND)
    assert sim["delta"].halted.startswith(SAYS)
