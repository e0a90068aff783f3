"""Best of N spreads its attempts and budget, and survives restarts. It trusts a lender's check only if the borrower
has no sandbox.
"""

import pytest

from lending.protocol.commands.plan_commands import PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.task_commands import (
    BookAgents,
    RequestAgents,
    TaskList,
    TaskOptions,
    TaskSay,
    TaskStop,
)
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import Check, Mode
from lending.protocol.effects.check_io import CheckerStarted, MeasureResult, ResultMeasured, Size, StartChecker
from lending.protocol.effects.chunk_io import CombineResults, ResultsCombined
from lending.protocol.messages.task_messages import TaskProgress
from lending.protocol.plans.best_of import TaskCheck
from mesh.protocol.events import Notice
from tests.support.borrower import ask, name_of, pool, restart, says, show, sim_of, submit, wait
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.common.checker import CHECKER

SENT = {"repo": True, "files": "aa" * 32, "check": "test", "best_of": 3}
STEP = PlanStep(name="a", text="a", options=TaskOptions(type="indexer", **SENT))
SIZES = {"beta": 1, "gamma": 5, "delta": 3}  # beta's change does not work


class World:
    def __init__(self, problem=""):
        coder = pool(count=3, mode=Mode.ACP, preset="claude")
        own = () if problem else (pool(type_=CHECKER, runs_code=True),)
        self.sim, self.agents = sim_of({"alpha": own} | dict.fromkeys(SIZES, (coder,)), "alpha", *SIZES)
        self.problem, self.agents.takes, self.agents.ends = problem, 3 * SECOND, self.ends
        self.sim.world.instruct = self.take
        self.unreadable, self.stalls = {}, lambda order: False
        self.sim.world.run(30 * SECOND)

    def ends(self, run):
        if run.host != "alpha":
            return {"check": Check(0, "passed")}
        fails = run.order.changes.startswith(b"beta")
        return {"check": Check(int(fails), ""), "error": "its check failed" * fails}

    def take(self, host, order):
        if self.stalls(order):
            return
        if isinstance(order, StartChecker):
            answer = CheckerStarted(problem=self.problem)
        elif isinstance(order, CombineResults):
            answer = ResultsCombined(task=order.task)
        elif isinstance(order, MeasureResult):
            swarm = next(run.host for run in self.attempts if run.order.task == order.attempt)
            hidden, changes = self.unreadable.get(swarm, ()), (swarm.encode().ljust(32),)
            size = Size(files=1, added=SIZES[swarm], unreadable_files=len(hidden), unreadable=hidden)
            answer = ResultMeasured(task=order.task, attempt=order.attempt, size=size, changes=changes)
        else:
            self.agents.take(host, order)
            return
        world, machine = self.sim.world, host.machine
        world.later(SECOND, lambda: host.machine is machine and world.deliver(host, Notice(body=answer)))

    @property
    def attempts(self):
        return [run for run in self.agents.runs if run.host != "alpha"]


@pytest.fixture
def world():
    return World()


@pytest.mark.long
def test_attempts_take_booked_agents_rather_than_wait_for_busy_lenders(world):
    ask(world.sim, "alpha", BookAgents(type="indexer", count=3, swarm="beta"))
    for name in ("gamma", "delta"):
        ask(world.sim, name, RequestAgents(type="indexer", count=3, swarm=name))
    submit(world.sim, **SENT)
    world.sim.world.run(2 * SECOND)
    assert [run.host for run in world.attempts] == ["beta"] * 3


@pytest.mark.matrix
@pytest.mark.parametrize("restart_s", [None, 1, 3.6, 4.6, 8])
def test_each_lender_gets_one_attempt_and_a_restart_repeats_none(world, restart_s):
    task = submit(world.sim, **SENT)
    if restart_s:
        world.sim.world.run(int(restart_s * SECOND))
        assert show(world.sim, task)["state"] == "QUEUED"
        restart(world.sim)
    done = wait(world.sim, task)
    assert (done["state"], done["swarm"], done["warnings"]) == ("DONE", "delta", [])
    assert sorted(run.host for run in world.attempts) == sorted(SIZES)
    assert len(ask(world.sim, "alpha", TaskList(type=CHECKER))["tasks"]) == 3


@pytest.mark.long
def test_without_a_sandbox_the_lenders_check_is_reported_as_unverified():
    world = World("bubblewrap is not installed")
    ask(world.sim, "alpha", RunPlan(name="p", steps=(STEP,)))
    (step,) = ask(world.sim, "alpha", ShowPlan(name="p", wait_s=60))["steps"]
    done = show(world.sim, {"id": step["task"]})
    assert step["reason"] == done["warnings"][0]
    assert (done["swarm"], done["comparison"]["no_sandbox"]) == ("beta", world.problem)
    assert "not verified locally" in done["warnings"][0]


@pytest.mark.long
def test_project_trial_uses_the_built_in_pool_before_it_is_offered():
    world = World("bubblewrap is not installed")
    done = wait(world.sim, submit(world.sim, type=CHECKER, repo=True, files="aa" * 32, check="test"))
    assert (done["state"], done["error"]) == ("FAILED", f"this machine has no closed sandbox: {world.problem}")
    assert not done["conversation"]


@pytest.mark.long
def test_an_attempt_that_cannot_be_read_wins_only_if_no_other_can(world):
    world.unreadable["delta"] = ("run.sh is binary",)
    done = wait(world.sim, submit(world.sim, **SENT))
    assert (done["swarm"], done["warnings"]) == ("gamma", [])
    world.unreadable["gamma"] = ("run.sh is binary",)
    done = wait(world.sim, submit(world.sim, **SENT))
    assert done["swarm"] == "delta"
    assert done["warnings"][0].endswith("run.sh is binary")


@pytest.mark.long
def test_results_that_are_slow_to_measure_stall_no_other_comparison(world):
    slow = submit(world.sim, **SENT)
    world.stalls = lambda order: isinstance(order, MeasureResult) and order.task == slow["id"]
    world.sim.world.run(10 * SECOND)
    assert wait(world.sim, submit(world.sim, **SENT))["state"] == "DONE"


@pytest.mark.long
def test_a_result_that_is_slow_to_combine_stalls_only_the_tasks_that_need_it(world):
    plain = {"repo": True, "files": SENT["files"]}
    slow, quick = submit(world.sim, **plain), submit(world.sim, **plain)
    world.stalls = lambda order: isinstance(order, CombineResults) and order.results[0].task == slow["id"]
    stalled = [submit(world.sim, after=(slow["id"],), **plain) for _ in range(6)]
    world.sim.world.run(10 * SECOND)
    assert wait(world.sim, submit(world.sim, after=(quick["id"],), **plain))["state"] == "DONE"
    assert show(world.sim, stalled[0])["state"] == "QUEUED"


@pytest.mark.long
def test_a_cancel_stops_all_attempts(world):
    task = submit(world.sim, **SENT)
    world.sim.world.run(SECOND)
    ask(world.sim, "alpha", TaskStop(task=task["id"]))
    assert [one["state"] for one in ask(world.sim, "alpha", TaskList())["tasks"]] == ["CANCELLED"] * 4


@pytest.mark.long
def test_a_message_to_a_running_best_of_becomes_the_winners_next_turn(world):
    task = submit(world.sim, **SENT)
    world.sim.world.run(SECOND)
    ask(world.sim, "alpha", TaskSay(task=task["id"], text="later"))
    done = wait(world.sim, task)
    assert wait(world.sim, {"id": done["next_turn"]})["state"] == "DONE"
    last, winner = world.attempts[-1].order, show(world.sim, {"id": done["comparison"]["winner"]})
    assert (last.input, last.changes.hex()) == (b"later", winner["files"])


@pytest.mark.long
def test_a_deadline_ends_only_the_slow_attempts(world):
    task = submit(world.sim, deadline_s=4, **SENT)
    world.sim.world.run(SECOND)
    world.sim.world.crash(world.sim["delta"])
    done = wait(world.sim, task)
    assert (done["state"], done["swarm"]) == ("DONE", "gamma")


@pytest.mark.long
def test_the_budget_of_a_plan_counts_all_attempts(world):
    steps = STEP, PlanStep(name="b", text="b", options=TaskOptions(type="indexer"), needs=("a",))
    ask(world.sim, "alpha", plan := RunPlan(name="p", steps=steps, max_usd=6))
    world.sim.world.run(SECOND)
    for run in world.attempts:
        usage = Usage(60, 0, priced_tokens=60, micro_usd=1_000_000)
        says(world.sim, run.host, MessageType.TASK_PROGRESS, TaskProgress(name_of(run), 0, "", usage))
    assert ask(world.sim, "alpha", ShowPlan(name="p"))["usd"] == 3
    ended = ask(world.sim, "alpha", ShowPlan(name="p", wait_s=60))
    assert (ended["state"], ended["usd"]) == ("DONE", 3)
    assert [run.order.max_micro_usd for run in world.attempts] == [2_000_000] * 3 + [3_000_000]
    assert ask(world.sim, "alpha", plan)["new"] == []


@pytest.mark.long
def test_a_turn_after_a_check_runs_only_where_its_winner_may(world):
    plain = {"repo": True, "files": SENT["files"], "check": "test"}
    ids = tuple(wait(world.sim, submit(world.sim, swarm=swarm, **plain))["id"] for swarm in ("beta", "gamma"))
    checked = wait(world.sim, ask(world.sim, "alpha", TaskCheck(tasks=ids)))
    submit(world.sim, swarm="gamma"), submit(world.sim, swarm="gamma")  # so the others have more free agents
    turn = wait(world.sim, submit(world.sim, continues=checked["id"], **plain))
    assert (checked["swarm"], turn["swarm"]) == ("gamma", "gamma")


@pytest.mark.long
@pytest.mark.parametrize(("error", "state", "paid"), [("", "DONE", 3), ("its set-up failed", "FAILED", 0)])
def test_attempts_start_only_after_the_setup_has_passed_locally(world, error, state, paid):
    world.agents.ends = lambda run: world.ends(run) if run.order.project.check else {"error": error}
    task = submit(world.sim, setup="install", **SENT)
    restart(world.sim, "alpha")
    world.sim.world.run(120 * SECOND)
    assert (show(world.sim, task)["state"], len(world.attempts)) == (state, paid)
