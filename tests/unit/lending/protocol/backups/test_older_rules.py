"""Under rules 8 the voters admit any backup, so a backup must know by itself whether it may lack a change."""

import pytest

from mesh.protocol.commands import GetStatus, Leave
from tests.support.backed import SPARE, copy_of, listed, take_over
from tests.support.borrower import ask, pool, submit
from tests.support.outcomes import mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

pytestmark = pytest.mark.long


def with_backup(*members):
    sim = SimFederation("alpha", "beta", "gamma", "delta", version=8)
    SimulatedAgents(sim, {"beta": (pool(),)})
    sim.form(members)
    sim.name_backups("alpha", sim.add_backup("alpha"))
    sim.world.run(3 * SECOND)
    return sim


def admit(sim, name):
    sim.join(name, sim.ticket("alpha"))
    sim.settle()


@pytest.mark.parametrize("had_three", [False, True])
def test_a_backup_that_was_away_when_the_third_voter_joined_takes_over_only_after_a_new_copy(had_three):
    sim = with_backup("alpha", "beta", *["gamma"] * had_three)
    sim.world.crash(sim[SPARE])
    if had_three:
        ask(sim, "gamma", Leave())
        sim.world.run(3 * SECOND)
        sim.world.crash(sim["gamma"])
    task = submit(sim, wait_s=30)
    admit(sim, "delta")
    sim.world.crash(sim["alpha"])
    sim.world.start(sim[SPARE])
    sim.world.run(3 * SECOND)
    sim.restart(SPARE)
    sim.world.run(30 * SECOND)
    assert not sim.node(SPARE).context.queen
    assert mentions(" ".join(ask(sim, SPARE, GetStatus())["warnings"]), "waits for its queen", "recover --new-term")

    sim.world.start(sim["alpha"])
    sim.world.run(15 * SECOND)
    take_over(sim)
    assert listed(sim, SPARE) == [(task["id"], "DONE")]


def test_a_backup_that_follows_its_queen_is_ready_soon_after_the_third_voter_has_joined():
    sim = with_backup("alpha", "beta")
    admit(sim, "gamma")
    task = submit(sim, wait_s=30)
    assert copy_of(sim)["changes"] == 0
    take_over(sim)
    assert listed(sim, SPARE) == [(task["id"], "DONE")]
