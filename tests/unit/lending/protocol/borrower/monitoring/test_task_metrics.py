"""A borrower's metrics by agent type, as Prometheus reads them."""

from __future__ import annotations

import pytest
from prometheus_client.parser import text_string_to_metric_families

from bootstrap.daemon.type_metrics import task_families
from lending.protocol.borrower.monitoring.metrics import TaskMetrics
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.commands.task_commands import TaskAnswer, TaskStop
from lending.protocol.effects.agent_io import Awaited, StepAsked, StepQuestion
from mesh.api.metrics import Metrics, render
from tests.support.borrower import ask, pool, running, sim_of, submit, wait
from tests.support.lenders import restart, tell
from tests.support.shared_fleet import NAMES, shared_fleet
from wire.time import SECOND

POOLS = {"beta": (pool(),)}


def value(sim, metric: str, node: str = "alpha", **labels: str) -> float:
    text = render(Metrics(families=task_families(sim.node(node), sim.world.now)))
    samples = (sample for family in text_string_to_metric_families(text) for sample in family.samples)
    wanted = {"type": "indexer", **labels}.items()
    return sum(one.value for one in samples if one.name == f"zenmesh_task_{metric}" and wanted <= one.labels.items())


def about(seconds: float):
    return pytest.approx(seconds, abs=1)


def test_three_tasks_wait_for_one_agent():
    sim, agents = sim_of(POOLS)
    running(sim, agents, 20)
    second, third = submit(sim), submit(sim)
    sim.world.run(15 * SECOND)
    assert (value(sim, "backlog"), value(sim, "oldest_wait_seconds")) == (2, about(15))
    ask(sim, "alpha", TaskStop(task=third["id"]))
    wait(sim, second)
    assert (value(sim, "backlog"), value(sim, "oldest_wait_seconds")) == (0, 0)
    assert [value(sim, "outcomes_total", outcome=one) for one in ("done", "failed", "cancelled")] == [2, 0, 1]
    assert [value(sim, "wait_seconds_bucket", le=le) for le in ("1.0", "10.0", "30.0", "+Inf")] == [1, 1, 2, 2]
    assert [value(sim, "run_seconds_bucket", le=le) for le in ("10.0", "30.0", "+Inf")] == [0, 2, 2]
    assert (value(sim, "wait_seconds_sum"), value(sim, "run_seconds_sum")) == (about(20), about(40))
    assert value(sim, "outcomes_total", "beta") == 0


def test_a_retry_is_another_attempt_but_not_another_outcome():
    sim, agents = sim_of(POOLS)
    agents.ends = lambda run: {"value": None, "error": "no", "retry_after_s": 30} if run is agents.runs[0] else {}
    task, _ = running(sim, agents, 10, retries=1)
    sim.world.run(20 * SECOND)
    assert value(sim, "backlog") == 0
    assert wait(sim, task)["state"] == "DONE"
    assert [value(sim, name) for name in ("outcomes_total", "run_seconds_count", "wait_seconds_count")] == [1, 2, 2]
    assert value(sim, "wait_seconds_sum") == about(0)


def test_waiting_for_an_answer_is_not_waiting_for_an_agent():
    sim, agents = sim_of(POOLS)
    task, _ = running(sim, agents, 10)
    name = agents.runs[0].order.run
    tell(sim, "beta", StepAsked(run=name, call=1, name="ok", question=StepQuestion("Refund?")))
    suspension = {"value": None, "error": "suspended", "lost": True, "suspended": Awaited(("ok",))}
    agents.ends = lambda run: suspension if run is agents.runs[0] else {}
    sim.world.run(40 * SECOND)
    assert (value(sim, "backlog"), value(sim, "run_seconds_count")) == (0, 1)
    ask(sim, "alpha", TaskAnswer(task=task["id"], text="yes"))
    assert wait(sim, task)["state"] == "DONE"
    assert (value(sim, "wait_seconds_sum"), value(sim, "run_seconds_sum")) == (about(0), about(20))


@pytest.mark.parametrize(("then", "attempts"), [("resumes", 1), ("is cancelled", 1), ("runs elsewhere", 2)])
def test_an_attempt_that_was_cut_off_is_counted_once(then, attempts):
    sim, agents = sim_of({**POOLS, "gamma": (pool("indexer" if attempts == 2 else "other"),)})
    task, _ = running(sim, agents, 90)
    stored = sim.node("alpha").services.find(TaskStore).get(task["id"])
    lender = stored.at
    sim.world.partition([sim[lender]], [sim[name] for name in ("alpha", "beta", "gamma") if name != lender])
    sim.world.run_until(lambda: stored.attempts[0].ended_ms, 80 * SECOND)
    if then == "resumes":
        sim.world.heal()
    elif then == "is cancelled":
        ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.run_until(lambda: stored.ended, 200 * SECOND)
    assert len(agents.runs) == value(sim, "run_seconds_count") == value(sim, "wait_seconds_count") == attempts
    if then == "resumes":
        assert value(sim, "run_seconds_sum") == about(90)


def test_the_oldest_wait_survives_a_restart():
    sim, agents = sim_of(POOLS)
    running(sim, agents)
    submit(sim)
    sim.world.run(20 * SECOND)
    restart(sim, "alpha")
    assert (value(sim, "backlog"), value(sim, "oldest_wait_seconds")) == (1, about(24))


def test_shared_tasks_are_counted_once_although_a_cut_off_leader_has_ended_one():
    fleet = shared_fleet()
    sim, fleet.agents.takes = fleet.sim, 40 * SECOND

    def each(metric: str, **labels: str) -> list[float]:
        return [value(sim, metric, name, **labels) for name in NAMES]

    running = [fleet.start() for _ in NAMES]
    waiting, expiring = fleet.submit(), fleet.submit(deadline_s=1)
    assert each("backlog", shared="true") == [2 * (name == fleet.leader) for name in NAMES]
    fleet.isolate_leader()
    sim.world.run_until(lambda: fleet.host(fleet.leader).borrower.store.get(expiring["id"]).ended)
    successor = fleet.serving(fleet.one, fleet.other)
    assert fleet.wait(expiring)["state"] == "FAILED"
    sim.world.heal()
    sim.world.run(2 * SECOND)
    assert each("backlog") == [name == successor for name in NAMES]
    assert [fleet.wait(task)["state"] for task in (*running, waiting)] == ["DONE"] * 4
    assert [sum(each("outcomes_total", outcome=one)) for one in ("done", "failed")] == [4, 1]
    assert sum(each("wait_seconds_count")) == sum(each("run_seconds_count")) == len(fleet.agents.runs)
    assert each("outcomes_total", shared="false") == [0, 0, 0]


def test_subtasks_can_neither_exceed_the_labels_nor_use_them_up():
    def task(type_: str, parent: str = "") -> Task:
        return Task(id="", number=0, key="", type=type_, input=b"", submitted_ms=0, parent=parent)

    metrics = TaskMetrics()
    labels = [metrics.label_of(task(f"theirs-{number}", "parent")) for number in range(1000)]
    assert (labels[49], set(labels[50:])) == ("theirs-49", {"(other)"})
    assert metrics.label_of(task("mine")) == metrics.label_of(task("mine", "parent")) == "mine"
    for number in range(1000):
        metrics.label_of(task(f"mine-{number}"))
    assert len(metrics.types) <= 101
