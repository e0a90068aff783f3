"""A node or link fails at each step of a move. The result is unchanged, each effect happens once, and only one
process works on the task at a time.
"""

from __future__ import annotations

import fcntl
from pathlib import Path

import pytest

from chaos.live.conditions import CLEAR, CUT, LinkConditions
from lending.protocol.migration.source import Step
from tests.support.moving import scene
from tests.support.processes import patiently

pytestmark = pytest.mark.processes

KILLS = {("source", Step.RELEASE)}  # `make soak` runs the others, and test_steps_of_moves.py simulates them
CUTS = {("silent", Step.RELEASE)}
BROKEN = {"silent": CUT, "closed": LinkConditions(loss=1.0)}  # drop all traffic, or answer it with a reset
AWAY_S = 5.0


@pytest.mark.parametrize(
    ("side", "step"),
    [
        pytest.param(side, step, marks=[pytest.mark.soak] * ((side, step) not in KILLS))
        for side in ("source", "destination")
        for step in Step
    ],
)
def test_a_node_is_killed_while_an_agent_moves(tmp_path: Path, side: str, step: Step) -> None:
    with scene(tmp_path) as it:
        it.move(step)
        victim = it.source if side == "source" else it.destination
        victim.kill()
        it.run(victim)
        it.check()


@pytest.mark.parametrize(
    ("how", "step"),
    [
        pytest.param(how, step, marks=[pytest.mark.soak] * ((how, step) not in CUTS))
        for how in BROKEN
        for step in Step
    ],
)
@pytest.mark.covered_by(
    "tests/unit/lending/protocol/test_moves.py::test_task_ends_exactly_once_whichever_move_step_fails",
    "tests/unit/lending/protocol/test_moves.py::test_pending_handoff_is_resent_on_the_next_link",
    "tests/processes/test_moving.py::test_a_node_is_killed_while_an_agent_moves",
)
def test_move_survives_a_temporary_link_outage(tmp_path: Path, how: str, step: Step) -> None:
    with scene(tmp_path) as it:
        it.move(step)
        it.change(BROKEN[how])
        for _ in patiently(AWAY_S):
            if it.shown()["state"] == "DONE":
                break
        it.change(CLEAR)
        it.check()
        it.moved()


@pytest.mark.parametrize("how", [pytest.param("silent", marks=pytest.mark.soak), "closed"])
def test_move_is_aborted_if_the_link_stays_down(tmp_path: Path, how: str) -> None:
    """If the link stays down, the move is aborted and the task continues at the source."""
    with (tmp_path / "end").open("w") as end, scene(tmp_path) as it:
        fcntl.flock(end, fcntl.LOCK_EX)  # so that the task cannot end before the move does
        it.destination.pause()  # so that the move cannot end before the link does
        it.move(Step.PREPARE)
        it.change(BROKEN[how])
        it.destination.resume()
        moved = it.moved()
        assert (moved["state"], moved["cause"]) == ("ABORTED", f"the connection to {it.destination.name} was lost")
        fcntl.flock(end, fcntl.LOCK_UN)
        it.check()
        assert it.shown()["swarm"] == it.source.name
