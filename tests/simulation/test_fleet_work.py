"""Expiry repeats no finished task, and readiness counts the voters that depend on a relaying member."""

from __future__ import annotations

import pytest
from msgspec import structs

from chaos.simulator.fleet_world import member_node
from chaos.workloads import workers
from lending.protocol.backups.takeovers import Takeovers
from lending.protocol.commands.task_commands import GetAgents, TaskShow, TaskSubmit, TaskWait
from lending.protocol.lender.runs import Runs
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from tests.simulation.test_autopilot import decide, fleet_of, is_ready, members, stop
from tests.simulation.test_fleet import Fleet
from tests.support.outcomes import mentions, warns
from wire.time import SECOND


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the hosts on which a run has begun. A run takes two seconds, unless its input is `"slow"`."""
    begun = []

    def plan(self, run) -> None:
        begun.append(run.host)
        run.takes = (100 if run.order.input == b'"slow"' and len(begun) == 1 else 2) * SECOND

    monkeypatch.setattr(workers.Seeded, "plan", plan)
    return begun


def expire_with_a_task(lenders: tuple[str, ...], input_: bytes = b"null") -> tuple[Fleet, str]:
    """Let the worker s4 submit a task to one of the voters, stop, and expire."""
    fleet = Fleet(4, expect=3, founders=3)
    fleet.scenario = structs.replace(fleet.scenario, autopilot=True, agents=lenders)
    fleet.settle(*fleet.hosts)
    fleet.until(lambda: len(fleet.do("s4", GetAgents()).result["offers"]) == len(lenders))
    task = fleet.do("s4", TaskSubmit(type="coder", input=input_)).result["id"]
    fleet.until(lambda: fleet.do("s4", TaskShow(task=task)).result["state"] == "RUNNING")
    stop(fleet, "s4")
    fleet.until(lambda: "s4" not in members(fleet))
    fleet.wait(5)
    return fleet, task


def kept_results(fleet: Fleet, name: str) -> int:
    records = member_node(fleet.hosts[name]).services.find(Runs).records()
    return sum(kind is RecordKind.RUN_RESULT for kind, _ in records)


@pytest.mark.parametrize("delay_s", [0, 45], ids=["readmitted immediately", "readmitted late"])
def test_a_task_that_finished_before_its_borrower_expired_runs_once(runs: list[str], delay_s: int) -> None:
    fleet, task = expire_with_a_task(("s1", "s2", "s3"))
    (lender,) = runs
    others = [name for name in ("s1", "s2", "s3") if name != lender]
    stop(fleet, lender, *(others if delay_s else ()))  # without a quorum, the worker cannot be readmitted
    fleet.scenario = structs.replace(fleet.scenario, agents=tuple(fleet.hosts))  # s4 could now run the task itself
    fleet.up(lender)
    fleet.wait(3)
    fleet.up("s4")
    if delay_s:
        fleet.wait(delay_s)
        fleet.up(*others)
    assert fleet.do("s4", TaskWait(task=task, wait_s=50)).result["state"] == "DONE"
    assert runs == [lender]


def test_a_task_that_an_expiry_stopped_runs_again(runs: list[str]) -> None:
    fleet, task = expire_with_a_task(("s1",), b'"slow"')
    fleet.up("s4")
    assert fleet.do("s4", TaskWait(task=task, wait_s=50)).result["state"] == "DONE"
    assert runs == ["s1", "s1"]


def test_results_of_an_expired_worker_survive_a_restart_and_a_takeover_but_not_an_expulsion(runs: list[str]) -> None:
    fleet, _ = expire_with_a_task(("s1",))
    stop(fleet, "s1")
    fleet.settle("s1")
    assert kept_results(fleet, "s1") == 1
    member_node(fleet.hosts["s1"]).services.find(Takeovers)._repeat_departures(fleet.now, Outbox())
    fleet.wait(5)
    assert kept_results(fleet, "s1") == 1
    details = {"swarm": fleet.hosts["s4"].home.swarm.hex(), "reason": "retired"}
    decide(fleet, "expel", **details)
    fleet.until(lambda: kept_results(fleet, "s1") == 0)


def test_voters_that_depend_on_a_relaying_voter_are_not_ready() -> None:
    fleet = fleet_of(3, expect=3, founders=3)
    fleet.scenario, fleet.scattered = structs.replace(fleet.scenario, closed=("s1", "s3")), True
    fleet.links.disconnect(fleet.hosts["s1"], fleet.hosts["s3"].peer, "test")
    fleet.wait(10)
    for name, other in ("s1", "s3"), ("s3", "s1"):
        status = fleet.status(name)
        assert (status["quorum"]["state"], status["quorum"]["failure_tolerance"]) == ("QUORATE", 0)
        assert mentions(status["readiness"]["reason"], f"{other} only through s2")
        assert warns(status, "no_margin", f"{other} only through s2")
    fleet.scenario = structs.replace(fleet.scenario, closed=())
    fleet.until(lambda: all(is_ready(fleet, name) for name in fleet.hosts))
