"""`status` warns before absences stop all decisions, and members that older nodes suspend get their votes back."""

from __future__ import annotations

import json
import shlex
from dataclasses import replace

import pytest

from mesh.protocol.commands import GetMembers, Leave
from mesh.protocol.events import DamageFound
from tests.support.governed import ask_to_suspend, propose, result, settled, sim_of, status, suspend, voting
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation
from wire.time import SECOND
from zenmesh.common.version import VERSION

DAY_MS = 86_400_000


def warned(sim: SimFederation, about: str = "losing one more voter") -> str:
    return "\n".join(line for line in status(sim, "alpha")["warnings"] if about in line)


def close(sim: SimFederation, *names: str) -> None:
    for name in names:
        sim.world.stop(sim[name])
    sim.world.run(10 * SECOND)


def start(sim: SimFederation, name: str) -> None:
    sim.world.start(sim[name])
    sim.world.run(10 * SECOND)


def decides(sim: SimFederation) -> bool:
    return result(propose(sim, "alpha"))["status"] == "APPROVED"


@pytest.mark.matrix
@pytest.mark.parametrize(("size", "needed"), [(3, 2), (4, 3), (5, 4)])
def test_status_warns_only_while_exactly_a_quorum_runs(size: int, needed: int) -> None:
    sim = settled(size)
    assert not warned(sim)
    close(sim, "beta")
    assert mentions(warned(sim), f"{needed} of {size}", "unavailable: beta.")
    assert result(sim.world.ask(sim["alpha"], GetMembers()))["warnings"] == [warned(sim)]
    close(sim, "gamma")
    assert not warned(sim)


@pytest.mark.long
@pytest.mark.parametrize(("days", "warns"), [(29, True), (31, False)])
def test_vote_that_expires_soon_does_not_count_as_spare(days: int, warns: bool) -> None:
    assert ("beta" in warned(sim_of(3, lives_ms={"beta": days * DAY_MS}))) == warns


@pytest.mark.long
def test_following_the_advice_restores_fault_tolerance_for_three_of_four() -> None:
    sim = settled(4)
    result(sim.world.ask(sim["delta"], Leave()))
    close(sim, "delta")
    words = shlex.split(warned(sim).split("`")[1])
    result(propose(sim, "alpha", words[words.index("--action") + 1], **json.loads(words[-1])))
    assert not warned(sim)
    close(sim, "gamma")
    assert decides(sim)


def set_day(sim: SimFederation, day: int) -> None:
    for name in sim.swarms:
        sim[name].clock_skew_ms = day * DAY_MS
    sim.world.run(5 * SECOND)


@pytest.mark.long
@pytest.mark.parametrize("compacted", [False, True])
def test_status_suggests_an_expulsion_after_a_week_even_across_restarts(compacted: bool) -> None:
    sim = settled(3)
    sim.config = replace(sim.config, absence_interval=5 * SECOND)
    close(sim, "alpha", "gamma")
    start(sim, "alpha")
    if compacted:
        sim.world.deliver(sim["alpha"], DamageFound(path="journal", detail="a bit"))
    set_day(sim, 6)
    assert not warned(sim, "expel")
    close(sim, "alpha")
    start(sim, "alpha")
    set_day(sim, 7)
    assert "for 7 days" in warned(sim, "zenmesh federation expel gamma")
    start(sim, "gamma")
    close(sim, "gamma", "alpha")
    start(sim, "alpha")
    assert not warned(sim, "expel"), "it was back in between"


@pytest.mark.long
def test_returning_member_does_not_order_its_own_pending_suspension() -> None:
    sim = settled(4)
    close(sim, "gamma", "delta")
    ask_to_suspend(sim, "gamma")
    sim.world.run(10 * SECOND)
    start(sim, "gamma")
    sim.world.run(200 * SECOND)  # the accusations expire
    assert all(map(voting, sim.nodes()))
    assert decides(sim)


@pytest.mark.long
@pytest.mark.parametrize("size", [3, 4])
def test_a_suspension_stops_decisions_only_until_the_missing_voter_has_run_once(size: int) -> None:
    sim = settled(size)
    close(sim, "gamma")
    suspend(sim, "gamma")
    close(sim, "beta")
    start(sim, "gamma")
    assert "suspended member regains" in status(sim, "alpha")["quorum"]["remedy"]
    start(sim, "beta")
    close(sim, "beta")
    assert decides(sim)


@pytest.mark.long
def test_federation_without_a_quorum_is_not_warned_about_one_more_loss() -> None:
    sim = settled(4)
    sim.world.partition([sim["beta"]], [sim["gamma"]])
    close(sim, "delta")
    assert (status(sim, "alpha")["quorum"]["state"], warned(sim)) == ("DEGRADED", "")


def test_the_version_of_an_absent_member_outlives_a_restart() -> None:
    sim = settled(2)
    close(sim, "beta", "alpha")
    start(sim, "alpha")
    assert [row["version"] for row in result(sim.world.ask(sim["alpha"], GetMembers()))["members"]] == [VERSION] * 2
