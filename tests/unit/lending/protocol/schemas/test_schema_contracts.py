"""While an agent's schema changes, a task reaches only code that can handle its input."""

from __future__ import annotations

import hashlib
import json
from dataclasses import replace
from functools import partial

import pytest

from chaos.workloads import workers
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import Drain, TaskSubmit
from lending.protocol.directory.schemas import GetSchema
from lending.protocol.directory.unfinished_inputs import GetUnfinished
from lending.protocol.effects.agent_io import AgentReady, PoolsChanged, SchemaDeployed
from mesh.protocol.commands import FailureKind
from mesh.protocol.events import Notice
from tests.support.lenders import ask, ended, lenders, pool, restart, shown, start_at, submit, tell
from wire.time import SECOND

INPUT = b'{"user": "u1"}'


def schema_with(*fields: str, required: tuple[str, ...] = (), description: str = "") -> bytes:
    properties = {name: {"type": "string"} for name in fields}
    input_ = {"type": "object", "properties": properties, "required": required}
    return json.dumps({"description": description, "input": input_}).encode()


OLD = schema_with("user")
EXTENDED = schema_with("user", "note", description="Refund an order.")
RENAMED = schema_with("customer", required=("customer",))
IGNORING = schema_with("customer")
PIN = hashlib.sha256(OLD).hexdigest()[:32]


class Rollout:
    """A federation in which alpha borrows from lenders whose agents have schemas."""

    def __init__(self, **schemas: bytes) -> None:
        self.schemas = dict(schemas)
        self.sim, self.agents = lenders(**dict.fromkeys(schemas, pool()))

    def deploy(self, lender: str, schema: bytes) -> None:
        self.schemas[lender] = schema
        tell(self.sim, lender, AgentReady(agent="indexer-1", type="indexer", schema=schema))

    def ran_at(self) -> list[str]:
        return [run.host for run in self.agents.runs]


@pytest.fixture
def rollout(monkeypatch):
    def start(**schemas: bytes) -> Rollout:
        def report_ready(self, delay, agent):
            ready = AgentReady(agent=agent, type="indexer", schema=started.schemas[self._site.host])
            self._site.later(delay, partial(self._site.tell, ready))

        started = Rollout(**schemas)
        monkeypatch.setattr(workers.Workers, "_ready", report_ready)
        for lender, schema in schemas.items():
            started.deploy(lender, schema)
        return started

    return start


@pytest.mark.parametrize(
    ("checks_input", "is_from_previous_release", "session", "input_", "expected"),
    [
        (True, True, "s", INPUT, ("FAILED", "invalid_input", [])),
        (False, False, "s", INPUT, ("FAILED", "invalid_input", [])),
        (True, True, None, INPUT, ("DONE", None, ["user"])),
        (True, True, "s", b'{"customer": "u1", "trace": 1}', ("DONE", None, [])),
        (True, False, "s", INPUT, ("DONE", None, [])),  # the agent decides, since the field may be unset
    ],
)
def test_the_lender_reports_a_removed_field_unless_the_agent_checks_the_input(
    rollout, checks_input, is_from_previous_release, session, input_, expected
):
    sim = rollout(beta=OLD).sim
    ask(sim, "beta", Drain())
    task = submit(sim, input=input_, session=session)
    if is_from_previous_release:
        sim.node("alpha").services.find(TaskStore).get(task["id"]).input_hints = None
    tell(sim, "beta", AgentReady(agent="indexer-1", type="indexer", schema=IGNORING, checks_input=checks_input))
    ask(sim, "beta", Drain(undo=True))
    task = ended(sim, task)
    assert (task["state"], task["error_code"], [one.rpartition(": ")[2] for one in task["warnings"]]) == expected


def test_a_task_waits_for_the_lender_with_its_schema(rollout):
    world = rollout(beta=OLD, gamma=IGNORING)
    tasks = [submit(world.sim, input=INPUT, schema=PIN) for _ in range(3)]
    assert [(ended(world.sim, task)["state"], task["schema"]) for task in tasks] == [("DONE", PIN)] * 3
    assert world.ran_at() == ["beta"] * 3


def test_a_schema_that_nobody_has_is_refused(rollout):
    sim = rollout(beta=RENAMED).sim
    failure = sim.world.ask(sim["alpha"], TaskSubmit(type="indexer", schema=PIN), 60 * SECOND)
    assert (failure.kind, failure.message.code) == (FailureKind.REJECTED, "schema_mismatch")
    assert f"beta has {hashlib.sha256(RENAMED).hexdigest()[:32]}" in failure.message


def test_a_compatible_release_honors_the_schema_even_after_a_restart(rollout):
    world = rollout(beta=OLD)
    world.deploy("beta", RENAMED)
    world.deploy("beta", EXTENDED)
    restart(world.sim, "beta")
    assert ended(world.sim, submit(world.sim, input=INPUT, schema=PIN))["state"] == "DONE"


@pytest.mark.parametrize("rolls_back", [True, False])
def test_a_waiting_task_fails_unless_an_incompatible_release_is_rolled_back(rollout, rolls_back):
    world = rollout(beta=OLD)
    sim = world.sim
    ask(sim, "beta", Drain())
    task = submit(sim, input=INPUT, schema=PIN)
    sim.world.run(200 * SECOND)
    world.deploy("beta", RENAMED)
    ask(sim, "beta", Drain(undo=True))
    sim.world.run(90 * SECOND)
    assert (shown(sim, task)["state"], PIN in shown(sim, task)["reason"], world.ran_at()) == ("QUEUED", True, [])
    if rolls_back:
        world.deploy("beta", OLD)
    task = ended(sim, task)
    assert (task["state"], task["error_code"]) == (("DONE", None) if rolls_back else ("FAILED", "schema_mismatch"))


def test_the_lender_checks_the_schema_again_when_the_run_starts(rollout):
    world = rollout(beta=OLD)
    sim = world.sim
    task = ask(sim, "alpha", TaskSubmit(type="indexer", input=INPUT, schema=PIN))
    sim.world.run_until(lambda: sim.node("alpha").services.find(TaskStore).active(task["id"]).attempt == 1)
    world.deploy("beta", RENAMED)
    sim.world.run(5 * SECOND)
    task = shown(sim, task)
    assert (task["state"], task["attempt"], world.ran_at()) == ("QUEUED", 1, [])


@pytest.mark.parametrize(
    ("schema", "pin", "lender"),
    [
        (RENAMED, None, "beta"),
        (IGNORING, None, "beta"),
        (EXTENDED, None, "gamma"),
        (EXTENDED, PIN, "beta"),
        (OLD, PIN, "gamma"),
    ],
)
def test_a_drain_moves_a_task_only_to_code_that_fits(rollout, schema, pin, lender):
    world = rollout(beta=OLD, gamma=schema)
    task = start_at(world.sim, "beta", input=INPUT, schema=pin)
    world.sim.world.run(2 * SECOND)
    ask(world.sim, "beta", Drain())
    task = ended(world.sim, task)
    assert (task["state"], task["swarm"], task["attempt"]) == ("DONE", lender, 1)


@pytest.mark.parametrize(("schema", "second"), [(RENAMED, "beta"), (IGNORING, "beta"), (EXTENDED, "gamma")])
def test_a_retry_avoids_code_that_does_not_fit(rollout, schema, second):
    world = rollout(beta=OLD, gamma=schema)
    world.agents.fails = lambda run: "timed out" if len(world.agents.runs) == 1 else ""
    task = ended(world.sim, start_at(world.sim, "beta", input=INPUT, retries=1))
    assert (task["state"], world.ran_at()) == ("DONE", ["beta", second])


def test_a_lost_task_waits_for_its_schema_only_until_the_rollout_ends(rollout):
    world = rollout(beta=OLD, gamma=IGNORING)
    sim = world.sim
    task = start_at(sim, "beta", input=INPUT)
    sim.world.crash(sim["beta"])
    sim.world.run(100 * SECOND)
    assert (shown(sim, task)["state"], "beta" in shown(sim, task)["reason"]) == ("QUEUED", True)
    world.schemas["beta"] = IGNORING
    restart(sim, "beta")
    assert ended(sim, task)["state"] == "DONE"


@pytest.mark.parametrize("pin", [None, PIN])
def test_a_rollback_does_not_affect_a_task_that_began_on_that_release(rollout, pin):
    world = rollout(beta=OLD)
    world.agents.fails = lambda run: "timed out" if len(world.agents.runs) == 1 else ""
    task = start_at(world.sim, "beta", input=b'{"user": "u1", "note": "x"}', schema=pin, retries=1)
    for schema in (EXTENDED, OLD):
        tell(world.sim, "beta", SchemaDeployed(type="indexer", schema=schema))
    task = ended(world.sim, task)
    assert (task["state"], task["attempt"], task["warning_codes"]) == ("DONE", 2, [])


def test_a_deploy_replaces_the_schema_while_the_agent_is_busy(rollout):
    sim = rollout(beta=OLD).sim
    submit(sim, input=INPUT)
    tell(sim, "beta", PoolsChanged(pools=(replace(pool(), code_version="2"),)))
    assert sim.world.ask(sim["alpha"], GetSchema(type="indexer"), SECOND).kind is FailureKind.BUSY
    tell(sim, "beta", SchemaDeployed(type="indexer", schema=RENAMED))
    assert ask(sim, "alpha", GetSchema(type="indexer"))["input"]["required"] == ["customer"]
    rollback = SchemaDeployed(type="indexer", schema=OLD)
    sim.world.deliver(sim["beta"], Notice(body=rollback))  # its offer has not arrived yet
    assert sim.world.ask(sim["alpha"], GetSchema(type="indexer"), SECOND).kind is FailureKind.BUSY


def test_a_release_is_checked_against_the_unfinished_tasks_that_may_run_here(rollout):
    sim = rollout(alpha=OLD, beta=OLD).sim
    plain, pinned = submit(sim, input=INPUT), submit(sim, input=b"{}", schema=PIN)
    empty = submit(sim, input=b'{"junk": 1}')
    submit(sim, input=INPUT, swarms=("beta",))
    unfinished = sim.world.ask(sim["alpha"], GetUnfinished(type="indexer"), SECOND).result["unfinished"]
    assert dict(unfinished.broken_by(EXTENDED)) == {}
    assert dict(unfinished.broken_by(IGNORING)) == {
        plain["id"]: "user would be ignored",
        pinned["id"]: "it was submitted for a schema that the new one is not compatible with",
    }
    assert dict(unfinished.broken_by(RENAMED))[empty["id"]] == "customer is required"
