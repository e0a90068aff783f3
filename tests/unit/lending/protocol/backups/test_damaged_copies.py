"""A backup that the chain lists as eligible, but that has lost part of its copy or is down."""

import pytest

from chaos.simulator.disk import SimulatedDisk
from lending.storage.task_archive import MemoryArchive
from mesh.protocol.commands import GetStatus
from tests.support.backed import SPARE, await_queen, backed, is_eligible, take_over
from tests.support.borrower import ask, submit
from tests.support.outcomes import mentions
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from wire.time import SECOND

pytestmark = pytest.mark.long


def warnings(sim, name):
    return " ".join(ask(sim, name, GetStatus())["warnings"])


def lose_archive(host):
    host.archive = MemoryArchive()


def damage_journal(host):
    files = host.disk.image()
    name = max(files, key=lambda name: len(files[name]))
    late = len(files[name]) * 9 // 10
    files[name] = files[name][:late] + bytes(64) + files[name][late + 64 :]
    host.disk = SimulatedDisk.from_files(files, host.disk.rng)


def after_a_payment():
    """Return a world in which the queen and its backup are down, and both have archived a task that paid."""
    sim, agents = backed()
    agents.effects, agents.takes = ("pay",), SECOND
    task = submit(sim, key="order", wait_s=30)
    sim.world.run(15 * SECOND)
    for name in ("alpha", SPARE):
        sim.world.crash(sim[name])
    return sim, agents, task


@pytest.mark.parametrize("harm", [lose_archive, damage_journal])
def test_a_damaged_backup_takes_over_only_after_a_new_copy(harm):
    sim, agents, task = after_a_payment()
    harm(sim[SPARE])
    sim.world.start(sim[SPARE])
    sim.world.run(SECOND)
    sim.restart(SPARE)
    sim.world.run(30 * SECOND)
    assert (is_eligible(sim), sim.node(SPARE).context.queen) == (True, False)
    assert mentions(warnings(sim, SPARE), "waits for its queen", "recover --new-term")

    sim.world.start(sim["alpha"])
    sim.world.run(15 * SECOND)
    take_over(sim)
    assert (submit(sim, SPARE, key="order", wait_s=30)["id"], len(agents.runs)) == (task["id"], 1)


def test_a_backup_that_has_lost_only_the_steps_of_a_running_task_does_not_take_over():
    worker = Worker(*backed())
    sim = worker.sim
    worker.put("price", b"10")
    sim.world.run(15 * SECOND)
    assert sim[SPARE].archive.totals().tasks == {}
    for name in ("alpha", SPARE):
        sim.world.crash(sim[name])
    lose_archive(sim[SPARE])
    sim.world.start(sim[SPARE])
    sim.world.run(30 * SECOND)
    assert not sim.node(SPARE).context.queen


def test_a_backup_with_an_intact_archive_takes_over_after_a_restart():
    sim, agents, task = after_a_payment()
    sim.world.start(sim[SPARE])
    await_queen(sim)
    assert (submit(sim, SPARE, key="order", wait_s=30)["id"], len(agents.runs)) == (task["id"], 1)


def test_an_idle_queen_warns_while_its_eligible_backup_stays_down():
    sim, _ = backed()
    sim.world.crash(sim[SPARE])
    sim.world.run(30 * SECOND)
    assert warnings(sim, "alpha") == ""
    sim.world.run(45 * SECOND)
    assert is_eligible(sim)
    assert mentions(warnings(sim, "alpha"), "every eligible backup is unreachable")
    sim.world.start(sim[SPARE])
    sim.world.run_until(lambda: not warnings(sim, "alpha"))
