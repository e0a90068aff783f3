"""Follows the manual's procedure for recovering a fleet, after a lost quorum and after restoring every voter."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest

from tests.processes.test_rolling_replacement import check, destroy, start_empty, wait_ready
from tests.support.fleets import fleet, one_federation
from tests.support.processes import Home, agree

pytestmark = [pytest.mark.netns, pytest.mark.processes]

VOTER = "--expect", "3", "--autopilot"
REFUNDS = """
from zenmesh.agent import agent

@agent(version="1")
async def refund(task):
    def pay():
        with open(task.input["bank"], "a") as bank:
            print(task.key, file=bank)

    if task.input["asks"]:
        await task.ask_async("Refund?")
    await task.step_async("pay", pay, once=True)

refund.run()
"""


def lend_refunds(home: Home) -> None:
    (program := home.directory.parent / "refunds.py").write_text(REFUNDS)
    home.lend(type="refund", mode="lines", command=[sys.executable, str(program)]).cli("reload")


def submit(home: Home, key: str, *, asks: bool) -> str:
    """Submit a shared refund, and wait until it has ended or is waiting for an answer."""
    refund = {"bank": str(home.directory.parent / "bank"), "asks": asks}
    task = home.call("task/submit", {"type": "refund", "input": refund, "key": key, "shared": True})["id"]
    settle(home, task)
    return task


def settle(home: Home, task: str) -> dict:
    def show() -> dict:
        return home.call("task/show", {"task": task, "shared": True})

    home.wait_until(lambda _: (row := show())["ended_ms"] or row.get("question"), "the task ends or asks")
    return show()


def approve(home: Home, task: str) -> dict:
    question = settle(home, task)["question"]["id"]
    home.call("task/answer", {"task": task, "id": question, "value": "yes", "shared": True})
    return home.call("task/wait", {"task": task, "wait_s": 60, "shared": True})


def wait_for_leader(home: Home) -> str:
    return home.wait_until(lambda status: status["shared_tasks"]["serving"], "a leader")["shared_tasks"]["leader"]


def test_three_of_five_voters_continue_the_shared_tasks(tmp_path: Path) -> None:
    with fleet(tmp_path, 5) as machines:
        for home in machines.homes:
            start_empty(machines, home, "--expect", "5")
        one_federation(machines.homes, voters=5)
        machines.homes[0].call("task/list", {"shared": True})
        name = wait_for_leader(machines.homes[0])
        leader, lost, founder, *_ = sorted(machines.homes, key=lambda home: home.name != name)
        lend_refunds(founder)
        paid, waiting = submit(founder, "paid", asks=False), submit(founder, "waiting", asks=True)
        destroy(lost)
        founder.wait_until(lambda status: "cannot fail over" in str(status["warnings"]), "the warning")
        destroy(leader)
        for home in set(machines.homes) - {leader, lost}:
            home.wait_until(lambda status: "decide" not in status["quorum"]["can"], "no quorum")

        tasks = founder.cli("federation", "create", "--abandon", "--name", "second").json["recovery"]["shared_tasks"]
        assert (tasks["open"], tasks["finished"], tasks["complete"]) == (1, 1, True)
        assert tasks["missing"] == sorted([leader.name, lost.name])
        wait_for_leader(founder)
        assert (submit(founder, "paid", asks=False), approve(founder, waiting)["state"]) == (paid, "DONE")
    assert (tmp_path / "bank").read_text().split() == ["paid", "waiting"]


@pytest.mark.parametrize("disaster", ["restored", pytest.param("lost quorum", marks=pytest.mark.soak)])
def test_fleet_is_recovered_with_its_shared_memory_tasks_and_workers(tmp_path: Path, disaster: str) -> None:
    with fleet(tmp_path, 4) as machines:
        worker, *voters = machines.homes
        founder = voters[0]
        for home in voters:
            start_empty(machines, home, *VOTER)
        start_empty(machines, worker)
        old = one_federation(machines.homes, voters=3)
        worker.put("own", 1)
        for home in machines.homes:
            home.call("shared/increment", {"key": "count", "by": 5, "id": home.name})
            home.call("shared/add", {"key": "set", "element": home.name})
        agree(machines.homes)
        lend_refunds(worker)
        paid, waiting = submit(worker, "paid", asks=False), submit(worker, "waiting", asks=True)

        if disaster == "restored":
            for home in voters:
                home.stop()
                exported = home.cli("home", "export", str(tmp_path / f"{home.name}.tar"), "--with-root-key").json
                assert (exported["shared_tasks"]["open"], exported["shared_tasks"]["finished"]) == (1, 1)
                shutil.rmtree(home.directory)
            for home in voters:
                home.cli("home", "restore", str(tmp_path / f"{home.name}.tar"))
                home.cli("recover", "--new-term")
                machines.up(home, *VOTER)
            for home in machines.homes:
                home.wait_until(lambda status: "needs_recovery" in status, "the advice to recover")
        else:
            for home in voters[1:]:
                destroy(home)
        worker.call("shared/put", {"key": "value", "value": "newer than the archives"})
        agree(machines.homes if disaster == "restored" else [worker, founder])
        for home in worker, founder:
            home.wait_until(lambda status: "decide" not in status["quorum"]["can"], "no quorum")
            home.wait_until(lambda _, home=home: check(home, "/healthz") == 503, "unhealthy")

        created = founder.cli("federation", "create", "--abandon", "--name", "second").json
        assert [created["recovery"][kind] for kind in ("values", "sets", "counters")] == [1, 1, 1]
        assert founder.cli("federation", "create", "--abandon", "--name", "second").json == created
        status = worker.wait_until(lambda status: "zenmesh join" in str(status["warnings"]), "the join command")
        assert status["federation_id"] == old

        founder.cli("federation", "secret", str(machines.secret), "--replace", "--recovery")
        for home in voters[1:] if disaster == "lost quorum" else ():
            start_empty(machines, home, *VOTER)
        for home in machines.homes:
            home.wait_until(lambda status: status["federation_id"] == created["federation_id"], "moved", 120)
        one_federation(machines.homes, voters=3)
        worker.call("shared/increment", {"key": "count", "by": 5, "id": "m2"})  # a retry
        agree(machines.homes)
        for home in machines.homes:
            wait_ready(home)
            shared = [home.call("shared/get", {"key": key})["value"] for key in ("count", "set", "value")]
            assert shared == [20, ["m0", "m1", "m2", "m3"], "newer than the archives"]
            assert home.get("own") == {"m0": 1}

        assert (submit(worker, "paid", asks=False), settle(worker, waiting)["error_code"]) == (paid, "restored")
        retried = approve(worker, worker.cli("task", "retry", waiting).json["tasks"][0]["retried_as"])
        assert retried["error_type"] == "UnknownOutcome", "it could have been approved and paid after the export"
    assert (tmp_path / "bank").read_text().split() == ["paid"]
