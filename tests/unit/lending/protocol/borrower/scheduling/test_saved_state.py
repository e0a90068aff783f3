"""The borrower keeps the state that a program leaves, so that its next turn can run on another lender."""

from __future__ import annotations

import pytest

from lending.protocol.effects.agent_io import AgentReady, Mode, RunSaved
from tests.support.lenders import ended, lenders, pool, restart, start_at, submit, tell
from wire.time import SECOND

STATE, FAILED, PROGRESS = b"s" * 32, b"f" * 32, b"p" * 32


def after_first_turn(**settings):
    sim, agents = lenders(beta=pool(**settings), gamma=pool())
    agents.takes, agents.ends = 2 * SECOND, lambda run: {"state": STATE}
    first = ended(sim, start_at(sim, "beta"))
    return sim, agents, first


def test_the_next_turn_leaves_a_dead_lender_also_after_a_restart_of_the_borrower():
    sim, agents, first = after_first_turn()
    sim.world.stop(sim["beta"])
    restart(sim, "alpha")
    second = ended(sim, submit(sim, continues=first["id"]))
    assert (second["state"], second["swarm"], agents.runs[-1].order.state) == ("DONE", "gamma", STATE)


@pytest.mark.matrix
@pytest.mark.parametrize("why", ["a private pool", "a plain program"])
def test_the_next_turn_waits_instead_of_starting_empty(why):
    settings = {"a private pool": {"move_to": ("gamma",)}, "a plain program": {"mode": Mode.ONCE}}
    sim, agents, first = after_first_turn(**settings[why])
    sim.world.stop(sim["beta"])
    second = submit(sim, continues=first["id"])
    sim.world.run(100 * SECOND)
    second = ended(sim, second)
    assert (second["state"], second["error_code"], len(agents.runs)) == ("FAILED", "conversation_away", 1)


@pytest.mark.long
def test_a_retry_starts_from_the_previous_turn_and_not_from_the_failed_attempt():
    sim, agents, first = after_first_turn()
    agents.ends = lambda run: {"state": FAILED}
    agents.fails = lambda run: "it cannot" if len(agents.runs) == 2 else ""
    second = submit(sim, continues=first["id"], retries=1)
    assert ended(sim, second)["state"] == "DONE"
    assert [run.order.state for run in agents.runs] == [None, STATE, STATE]


@pytest.mark.long
@pytest.mark.parametrize(("version", "progress"), [(None, PROGRESS), ("another", None)])
def test_an_interrupted_turn_keeps_the_state_even_if_its_progress_is_unusable(version, progress):
    sim, agents, first = after_first_turn()
    second = submit(sim, continues=first["id"])
    tell(sim, "beta", RunSaved(run=agents.runs[-1].order.run, files=None, state=PROGRESS))
    if version:
        tell(sim, "gamma", AgentReady(agent="indexer-1", type="indexer", version=version))
    sim.world.stop(sim["beta"])
    assert ended(sim, second)["swarm"] == "gamma"
    assert (agents.runs[-1].order.progress, agents.runs[-1].order.state) == (progress, STATE)
