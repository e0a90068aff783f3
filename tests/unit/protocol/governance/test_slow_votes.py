"""People vote when they get to it, and are told what waits for whom."""

from __future__ import annotations

from dataclasses import replace

import pytest

from lending.protocol.borrower.monitoring.notifications import Notifications
from mesh.protocol.commands import FailureKind, Invite, Propose, Vote
from tests.support.governed import decisions, refused, result, sim_of, status, swarm_hex
from tests.support.outcomes import warns
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

pytestmark = pytest.mark.long


def expel_gamma(sim: SimFederation, deadline_s: int = 86_400) -> str:
    details = {"swarm": swarm_hex(sim, "gamma"), "reason": "<b>gone</b>"}
    command = Propose(subject="FEDERATION_POLICY", action="expel", details=details, deadline_s=deadline_s)
    proposal = result(sim.world.ask(sim["alpha"], command))["proposal"]
    sim.settle()
    return proposal


def close(sim: SimFederation, *names: str) -> None:
    for name in names:
        sim.world.stop(sim[name])
    sim.world.run(30 * SECOND)


def test_saved_vote_survives_a_night_and_a_crash() -> None:
    sim = sim_of(3, None)
    vote = Vote(proposal=expel_gamma(sim), choice="approve")
    result(sim.world.ask(sim["alpha"], vote))
    sim.world.run(2 * SECOND)
    assert status(sim, "alpha")["proposals"][0]["waits_for"] == ["beta"]
    close(sim, "alpha", "gamma")
    assert refused(sim.world.ask(sim["beta"], vote)).kind is FailureKind.NO_QUORUM
    assert result(sim.world.ask(sim["beta"], replace(vote, keep=True)))["kept"]
    sim.restart("beta")
    sim.world.run(3600 * SECOND)
    assert status(sim, "beta")["proposals"][0]["own_vote"] == "kept"
    sim.world.start(sim["alpha"])
    sim.world.run(20 * SECOND)
    assert decisions(sim, "alpha") == [(vote.proposal, "APPROVED")]


def test_vote_that_could_never_count_is_not_saved() -> None:
    sim = sim_of(3, None)
    vote = Vote(proposal=expel_gamma(sim, 20), choice="approve", keep=True)
    close(sim, "alpha", "gamma")
    assert "deadline" in refused(sim.world.ask(sim["beta"], vote)).message


def test_only_pending_voters_are_notified_and_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, told = sim_of(3, None), []
    monkeypatch.setattr(
        Notifications, "_order", lambda self, order, *_: told.append((self._context.me.name, order.message))
    )
    for node in sim.nodes():
        node.services.find(Notifications)._notifies = True
    result(sim.world.ask(sim["alpha"], Vote(proposal=expel_gamma(sim), choice="approve")))
    sim.world.run(100 * SECOND)
    assert told == [("beta", "Proposed by alpha: expel. See: zenmesh proposals")]


def test_inviter_and_newcomer_are_told_for_whom_they_wait() -> None:
    sim = SimFederation("alpha", "beta", "gamma")
    sim.form(["alpha", "beta"])
    close(sim, "beta")
    invitation = result(sim.world.ask(sim["alpha"], Invite()))
    assert invitation["wait_note"].endswith("waiting for beta")
    sim.join("gamma", invitation["ticket"])
    for _ in range(12):
        sim.world.run(7 * SECOND)
        assert warns(status(sim, "alpha"), "joins_wait", "gamma", "quorum", "waiting for beta")
        assert "waiting for beta" in status(sim, "gamma")["pending_join"]["reason"]


def test_a_vote_that_the_running_quorum_needs_is_not_removed() -> None:
    sim = SimFederation("alpha", "beta", "gamma", "delta")
    sim.form()
    close(sim, "delta")
    details = {"swarm": swarm_hex(sim, "beta"), "weight": 0}
    asked = sim.world.ask(sim["alpha"], Propose(subject="FEDERATION_POLICY", action="set_weight", details=details))
    refusal = refused(sim.world.ask(sim["alpha"], Vote(proposal=result(asked)["proposal"], choice="approve")))
    assert "no quorum without delta" in refusal.message
