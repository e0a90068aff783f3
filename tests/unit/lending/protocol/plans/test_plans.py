"""Each step of a plan is a task with a key, so a second run does only the missing steps. All share one budget."""

import pytest
from msgspec.structs import replace

from lending.protocol.commands.plan_commands import CancelPlan, ListPlans, PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.task_commands import TaskList, TaskOptions, TaskSay
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import Mode
from lending.protocol.effects.chunk_io import CombineResults, FindUnresolved, ResultsCombined, UnresolvedFound
from lending.protocol.messages.task_messages import TaskProgress
from mesh.protocol.events import Notice
from tests.support import images
from tests.support.borrower import ask, name_of, pool, refused, restart, says, sim_of
from tests.support.outcomes import mentions
from wire.time import SECOND
from wire.types import MessageType


@pytest.fixture
def world():
    sim, agents = sim_of({"beta": (pool(count=3),)}, "alpha", "beta")
    agents.takes = 2 * SECOND
    return sim, agents


def diamond(texts=None, type_="indexer", **fields):
    needs = {"a": (), "b": ("a",), "c": ("a",), "d": ("b", "c")}
    steps = tuple(
        PlanStep(name=name, text=(texts or {}).get(name, name), needs=needs[name], options=TaskOptions(type=type_))
        for name in needs
    )
    return RunPlan(name="p", steps=steps, **fields)


def ended(sim):
    while (plan := ask(sim, "alpha", ShowPlan(name="p", wait_s=30)))["state"] == "RUNNING":
        pass
    return plan


def spend_a_dollar(sim, agents, number):
    sim.world.run_until(lambda: len(agents.runs) == number)
    sim.world.run(SECOND // 10)
    usage = Usage(60, 0, priced_tokens=60, micro_usd=1_000_000)
    says(sim, "beta", MessageType.TASK_PROGRESS, TaskProgress(name_of(agents.runs[-1]), 0, "", usage))
    sim.world.run(SECOND // 10)


def states(plan):
    return "".join(step["state"][0] for step in plan["steps"])


def test_a_second_run_does_only_what_has_failed_or_changed(world):
    sim, agents = world
    agents.fails = lambda run: "no" if run.order.input == b"c" else ""
    assert ask(sim, "alpha", diamond())["new"] == list("abcd")
    assert ask(sim, "alpha", diamond())["new"] == []
    restart(sim)
    assert (states(plan := ended(sim)), plan["state"]) == ("DDFF", "FAILED")
    agents.fails = lambda run: ""
    again = ask(sim, "alpha", diamond())["again"]
    assert set(again) == {"c", "d"}
    assert "failed" in again["c"]
    assert "depends on c" in again["d"]
    assert states(ended(sim)) == "DDDD"
    changed = ask(sim, "alpha", diamond({"b": "other"}))
    assert (changed["new"], changed["again"]["b"]) == (["b", "d"], "its inputs changed: text")
    ended(sim)
    restart(sim)
    assert [(one["name"], one["counts"]) for one in ask(sim, "alpha", ListPlans())["plans"]] == [("p", {"DONE": 4})]
    assert b"".join(run.order.input for run in agents.runs) == b"abccdotherd"


def test_a_changed_step_cancels_its_old_task_and_a_cancel_stops_all(world):
    sim, _ = world
    old = ask(sim, "alpha", diamond())["steps"][0]["task"]
    ask(sim, "alpha", diamond({"a": "other"}))
    assert "another file" in refused(sim, "alpha", diamond(source="ab")).message
    assert states(ask(sim, "alpha", CancelPlan(name="p"))) == "CCCC"
    errors = {task["id"]: task["error"] for task in ask(sim, "alpha", TaskList())["tasks"]}
    assert mentions(errors.pop(old), "run again", "without this task")
    assert "already ended" in refused(sim, "alpha", CancelPlan(name="p")).message


def test_a_dry_run_and_a_refused_plan_submit_nothing(world):
    sim, _ = world
    sim.world.run(30 * SECOND)
    assert ask(sim, "alpha", diamond(dry_run=True))["new"] == list("abcd")
    assert refused(sim, "alpha", diamond(type_="indxer")).message.count("agents of type 'indxer'") == 4
    assert ask(sim, "alpha", TaskList())["tasks"] == ask(sim, "alpha", ListPlans())["plans"] == []


def test_parallel_steps_share_the_budget_and_a_lone_step_gets_the_remainder(world):
    sim, agents = world
    ask(sim, "alpha", diamond(max_usd=4))
    assert states(ended(sim)) == "DDDD"
    assert [run.order.max_micro_usd for run in agents.runs] == [4_000_000, 2_000_000, 2_000_000, 4_000_000]


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_a_late_message_for_a_step_is_part_of_that_step(restarts):
    sim, agents = sim_of({"beta": (pool(mode=Mode.ACP, preset="claude"),)}, "alpha", "beta")
    sim.world.run(30 * SECOND)
    agents.takes = 10 * SECOND
    agents.fails = lambda run: "no" if run.order.input == b"late" else ""
    run = RunPlan(name="p", steps=diamond().steps[:1], max_usd=4)
    first = ask(sim, "alpha", run)["steps"][0]["task"]
    spend_a_dollar(sim, agents, 1)
    sim.world.run_until(lambda: agents.runs[0].ended is not None)
    ask(sim, "alpha", TaskSay(task=first, text="late"))
    spend_a_dollar(sim, agents, 2)
    if restarts:
        restart(sim)
    assert ask(sim, "alpha", ShowPlan(name="p"))["state"] == "RUNNING"
    assert ask(sim, "alpha", run)["new"] == []
    assert (states(plan := ended(sim)), plan["usd"]) == ("F", 2)
    assert ask(sim, "alpha", run)["new"] == ["a"]
    assert (states(plan := ended(sim)), plan["usd"]) == ("D", 2)
    assert [run.order.max_micro_usd for run in agents.runs] == [4_000_000, 3_000_000, 2_000_000]


def test_plan_file_with_the_same_name_does_not_inherit_a_failed_plans_cost(world):
    sim, agents = world
    agents.fails = lambda run: "no"
    ask(sim, "alpha", diamond(source="ab"))
    spend_a_dollar(sim, agents, 1)
    assert ended(sim)["usd"] == 1
    assert ask(sim, "alpha", diamond(source="ab", dry_run=True))["usd"] == 1
    assert ask(sim, "alpha", diamond(source="cd"))["usd"] == 0


def test_merge_step_is_not_rerun_when_its_name_or_model_changes(world):
    sim, _ = world
    a, b, c, d = diamond().steps
    ask(sim, "alpha", RunPlan(name="p", steps=(a, b, c, replace(d, merge=True))))
    ended(sim)
    other = replace(d, merge=True, name="e", options=TaskOptions(type="indexer", model="large"))
    assert ask(sim, "alpha", RunPlan(name="p", steps=(a, b, c, other)))["new"] == []


def test_too_many_steps_for_one_budget_are_refused(world):
    steps = tuple(PlanStep(name=f"s{number}", text="", options=TaskOptions(type="indexer")) for number in range(1001))
    assert "at most 1000 steps" in refused(world[0], "alpha", RunPlan(name="p", steps=steps, max_usd=1)).message


def on_files(needs, **options):
    """Return a plan whose steps are on one repository. `options` has those of each step."""
    sent = {"type": "indexer", "repo": True, "files": "aa" * 32, "origin": "ab", "repository": "shop"}
    steps = (
        PlanStep(name=name, text=name, needs=needs[name], options=TaskOptions(**sent | options.get(name, {})))
        for name in needs
    )
    return RunPlan(name="p", steps=tuple(steps))


@pytest.fixture
@images.cached
def coders():
    sim, agents = sim_of({"beta": (pool(count=3, mode=Mode.ACP, preset="claude"),)}, "alpha", "beta")
    sim.world.run(30 * SECOND)
    return sim, agents


@pytest.mark.long
@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"files": "bb" * 32}, "files"),
        ({"setup": "make"}, "setup"),
        ({"memory_prefix": "notes/"}, "memory_prefix"),
        ({"setup_files": ("uv.lock",)}, "setup"),
        ({"check": "false", "history": True}, "history, check"),
    ],
)
def test_a_step_is_kept_only_if_all_its_inputs_are_the_same(coders, change, named):
    sim, _ = coders
    needs = {"a": (), "b": ("a",), "c": ()}
    ask(sim, "alpha", on_files(needs, a={"check": "true"}))
    assert ask(sim, "alpha", on_files(needs, a={"check": "true", "retries": 3, "max_usd": 1}))["new"] == []
    plan = ask(sim, "alpha", on_files(needs, a={"check": "true"} | change))
    assert set(plan["again"]) == {"a", "b"}
    assert plan["again"]["a"].endswith(f"changed: {named}")
    assert "depends on a" in plan["again"]["b"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("first", "last", "said"),
    [
        ("", "", ["is not checked: none of its steps has a check"]),
        ("lint", "test", ["is not fully checked: its last step 'b' does not run the check of 'a'"]),
        ("lint", "lint && test", []),
    ],
)
def test_plan_warns_if_its_branch_is_not_checked_as_a_whole(coders, first, last, said):
    sim, _ = coders
    ask(sim, "alpha", on_files({"a": (), "b": ("a",)}, a={"check": first}, b={"check": last}))
    restart(sim)
    assert ask(sim, "alpha", ShowPlan(name="p"))["warnings"] == [f"the branch in shop {one}" for one in said]


@pytest.mark.matrix
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("marked", [(), ("app.py",)])
def test_step_with_a_conflict_is_not_done_and_reports_what_is_missing(coders, marked, restarts):
    sim, agents = coders
    world, judged = sim.world, []

    def take(host, order):
        if isinstance(order, CombineResults):
            start = order.results[0].result
            answer = ResultsCombined(task=order.task, changes=start, conflicts=("app.py: x",), left_out=("lost",))
        elif isinstance(order, FindUnresolved):
            judged.append(order)
            answer = UnresolvedFound(task=order.task, marked=marked)
        else:
            agents.take(host, order)
            return
        machine = host.machine
        world.later(SECOND, lambda: host.machine is machine and world.deliver(host, Notice(body=answer)))

    world.instruct = take
    ask(sim, "alpha", on_files({"a": (), "b": ("a",)}))
    world.run_until(lambda: judged)
    if restarts:
        restart(sim)
    _, step = ended(sim)["steps"]
    assert [judged[-1].start, judged[-1].result] == [run.work.ended.files for run in agents.runs]
    assert (step["state"], step["warnings"]) == ("FAILED" if marked else "DONE", ["lost"])
    assert step["warning_codes"] == ["merge_note"]
    assert mentions(step["reason"], "conflict markers", "app.py") if marked else step["reason"] is None
