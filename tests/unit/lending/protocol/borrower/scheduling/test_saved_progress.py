"""The borrower keeps the progress of a `lines` agent, and gives it to the next attempt that may have it."""

from __future__ import annotations

from typing import Any

import pytest

from lending.protocol.commands.task_commands import TaskStop
from lending.protocol.effects.agent_io import AgentReady, RunEnded, RunSaved
from tests.support.lenders import Row, ask, ended, lenders, needed, pool, restart, start_at, tell
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

OLDER, NEWER = b"o" * 32, b"n" * 32


def save(sim: SimFederation, agents: SimulatedAgents, root: bytes) -> None:
    tell(sim, "beta", RunSaved(run=agents.runs[-1].order.run, files=None, state=root))


def after_two_saves(beta: dict[str, Any] | None = None, **fields: Any) -> tuple[SimFederation, SimulatedAgents, Row]:
    sim, agents = lenders(beta=pool(**beta or {}), gamma=pool())
    task = start_at(sim, "beta", **fields)
    save(sim, agents, OLDER)
    save(sim, agents, NEWER)
    agents.takes = 2 * SECOND
    return sim, agents, task


def test_the_next_lender_gets_the_newest_progress_also_after_a_restart_of_the_borrower() -> None:
    sim, agents, task = after_two_saves()
    assert needed(sim, "alpha") & {OLDER, NEWER} == {NEWER}
    sim.world.stop(sim["beta"])
    restart(sim, "alpha")
    done, order = ended(sim, task), agents.runs[-1].order
    assert (done["state"], done["swarm"], done["conversation"]) == ("DONE", "gamma", None)
    assert (order.progress, order.was_here, order.state, order.saves_meanwhile) == (NEWER, False, None, True)
    assert NEWER not in needed(sim, "alpha")


@pytest.mark.long
def test_the_same_lender_learns_that_its_own_copy_is_newer() -> None:
    sim, agents, task = after_two_saves(swarm="beta")
    restart(sim, "beta")
    assert ended(sim, task)["state"] == "DONE"
    assert (agents.runs[-1].order.progress, agents.runs[-1].order.was_here) == (NEWER, True)


@pytest.mark.matrix
@pytest.mark.parametrize("why", ["another version", "a private pool", "an error"])
def test_the_next_attempt_starts_from_scratch(why: str) -> None:
    sim, agents, task = after_two_saves({"move_to": ("gamma",)} if why == "a private pool" else None, retries=1)
    if why == "another version":
        tell(sim, "gamma", AgentReady(agent="indexer-1", type="indexer", version="another"))
    if why == "an error":
        tell(sim, "beta", RunEnded(run=agents.runs[0].order.run, error="it cannot"))
    sim.world.stop(sim["beta"])
    assert (ended(sim, task)["swarm"], agents.runs[-1].order.progress) == ("gamma", None)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("version", "repo", "resumes"), [(None, True, True), ("another", True, False), (None, False, False)]
)
def test_changes_continue_only_with_their_state_and_in_a_repository(
    version: str | None, repo: bool, resumes: bool
) -> None:
    sim, agents = lenders(beta=pool(), gamma=pool())
    task = start_at(sim, "beta", repo=repo, files="ab" * 32)
    tell(sim, "beta", RunSaved(run=agents.runs[0].order.run, files=OLDER, state=NEWER))
    if version:
        tell(sim, "gamma", AgentReady(agent="indexer-1", type="indexer", version=version))
    agents.takes = 2 * SECOND
    sim.world.stop(sim["beta"])
    assert ended(sim, task)["swarm"] == "gamma"
    order = agents.runs[-1].order
    assert (order.progress, order.state, order.changes) == ((NEWER, NEWER, OLDER) if resumes else (None, None, None))


@pytest.mark.long
def test_a_cancelled_task_keeps_no_progress() -> None:
    sim, _, task = after_two_saves()
    ask(sim, "alpha", TaskStop(task=task["id"]))
    assert NEWER not in needed(sim, "alpha")
