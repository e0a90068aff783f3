"""Any machine of a fleet can find and retry a shared task, even after the leader that ran it is gone."""

from __future__ import annotations

from base64 import b64decode

import pytest

from lending.protocol.borrower.api.reruns import TaskFind, TaskGetInput, TaskRetry
from lending.protocol.commands.task_commands import TaskList, TaskRemove, TaskState
from tests.support.shared_fleet import shared_fleet
from wire.time import SECOND


@pytest.mark.long
def test_a_failure_is_found_and_retried_once_after_a_failover() -> None:
    fleet = shared_fleet()
    sim, agents = fleet.sim, fleet.agents
    agents.effects, agents.fails = ("pay",), lambda run: "it fails after paying"
    failed = fleet.wait(fleet.submit(key="ticket/1", input=b'{"id": 1}', swarm=fleet.other))
    sim.world.run(2 * SECOND)
    fleet.kill_leader()
    unresolved = TaskList(unresolved=True, key_prefix="ticket/", since_ms=failed["ended_ms"])
    assert [row["id"] for row in fleet.ask(unresolved)["tasks"]] == [failed["id"]]

    assert fleet.ask(TaskFind(key="ticket/1"), fleet.one)["id"] == failed["id"]
    assert b64decode(fleet.ask(TaskGetInput(task=failed["id"]), fleet.one)["input"]) == b'{"id": 1}'
    agents.fails = lambda run: ""
    first, second = (fleet.ask(TaskRetry(tasks=(failed["id"],)), name) for name in (fleet.one, fleet.other))
    assert (first["started"], second["started"]) == (1, 0)
    assert fleet.wait({"id": second["tasks"][0]["retried_as"]})["state"] == "DONE"
    assert [run.granted for run in agents.runs[1:]] == [[("pay", False, "done")]]

    assert fleet.ask(TaskRemove(state=TaskState.DONE))["removed"] == 1
    assert fleet.ask(unresolved)["tasks"] == []
