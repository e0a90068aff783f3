"""A task's limit holds over lost lenders, and a conversation's limit over its turns."""

import pytest

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.coding.borrower.conversations.rewinding import RewindConversation
from lending.protocol.commands.plan_commands import CancelPlan, PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.task_commands import Drain, TaskOptions, TaskRemove, TaskSay, TaskStop, TaskSubmit
from lending.protocol.costs.spending import micro_usd
from lending.protocol.effects.agent_io import RunUsage
from tests.support.borrower import refused
from tests.support.lenders import (
    ask,
    coder,
    ended,
    lenders,
    pool,
    restart,
    shown,
    start_at,
    submit,
    tell,
)
from tests.support.outcomes import failed_with, warns
from wire.errors import FailureKind
from wire.time import SECOND

METERED = pool(model_api="anthropic")
UNMETERED = pool(uses_model=True)


def spend(sim, run, tokens, usd=0):
    usage = RunUsage(
        run=run.order.run, input_tokens=tokens, output_tokens=0, priced_tokens=tokens, micro_usd=micro_usd(usd)
    )
    tell(sim, run.host, usage)


def cut_off(sim, name):
    sim.world.partition([sim[name]], [host for host in sim.hosts.values() if host is not sim[name]])


def two_lenders():
    sim, agents = lenders(beta=METERED, gamma=METERED)
    agents.takes = 200 * SECOND
    return sim, agents


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("lent", "limit"),
    [
        (UNMETERED, {"max_usd": 0.01}),
        (UNMETERED, {"max_tokens": 1000}),
        (pool(closed=True, allow_hosts=("model.example",), uses_model=True), {"max_usd": 1}),
    ],
)
def test_a_limit_that_nothing_enforces_is_refused(lent, limit):
    sim, _ = lenders(beta=lent)
    failure = refused(sim, "alpha", TaskSubmit(type=lent.type, **limit))
    assert (failure.kind, failure.message.code) == (FailureKind.USAGE, "limit_unenforced")
    assert all(word in failure.message for word in ("beta", "--model-api", "--no-model"))
    assert ended(sim, submit(sim))["state"] == "DONE"


@pytest.mark.matrix
@pytest.mark.parametrize(
    "lent",
    [pool(uses_model=False), pool(closed=True, uses_model=True), pool(hosted=True, uses_model=True), METERED],
    ids=["declared", "no network", "hosted", "gateway"],
)
def test_a_limit_that_cannot_be_exceeded_is_accepted(lent):
    sim, _ = lenders(beta=lent)
    task = ended(sim, submit(sim, max_usd=1))
    assert (task["state"], task["warnings"]) == ("DONE", [])


def test_a_limit_is_refused_at_the_nodes_own_hosted_agent():
    sim, _ = lenders(beta=pool(hosted=True, uses_model=True))
    assert refused(sim, "beta", TaskSubmit(type="indexer", max_usd=1)).message.code == "limit_unenforced"


def test_a_limited_task_neither_starts_nor_continues_at_a_lender_without_a_gateway():
    sim, agents = lenders(beta=METERED, gamma=UNMETERED)
    agents.takes = 200 * SECOND
    task, queued = submit(sim, max_tokens=1000), submit(sim, max_tokens=1000)
    sim.world.run(5 * SECOND)
    assert [shown(sim, one)["state"] for one in (task, queued)] == ["RUNNING", "QUEUED"]
    ask(sim, "beta", Drain(wait=True))
    sim.world.run(5 * SECOND)
    assert (shown(sim, task)["state"], shown(sim, task)["warning_codes"][0]) == ("QUEUED", "move_refused")


def test_run_gets_half_of_the_remaining_budget_even_after_a_move():
    sim, agents = two_lenders()
    start_at(sim, "beta", max_tokens=1000)
    assert (agents.runs[0].order.max_tokens, agents.runs[0].order.allowed.tokens) == (1000, 500)
    spend(sim, agents.runs[0], 400)
    assert agents.runs[0].order.allowed.tokens == 700
    ask(sim, "beta", Drain(wait=True))
    assert agents.runs[1].order.allowed.tokens == 300


@pytest.mark.long
def test_what_a_lost_lender_may_spend_stays_reserved_until_it_reports():
    sim, agents = two_lenders()
    task = start_at(sim, "beta", max_tokens=1000)
    spend(sim, agents.runs[0], 400)
    agents.runs[0].takes, agents.takes = 0, 300 * SECOND
    cut_off(sim, "beta")
    sim.world.run_until(lambda: len(agents.runs) == 2, 120 * SECOND)
    restart(sim, "alpha")
    assert agents.runs[1].order.max_tokens == 300
    row = shown(sim, task)
    assert row["warning_codes"] == ["limit_reserved"]
    assert warns(row, "limit_reserved", "beta", " 300 tokens")
    spend(sim, agents.runs[0], 450)
    sim.world.heal()
    sim.world.run_until(lambda: not shown(sim, task)["warnings"], 120 * SECOND)
    assert shown(sim, task)["usage"]["input_tokens"] == 450


def test_crashed_lender_cannot_report_its_spending():
    sim, agents = two_lenders()
    start_at(sim, "beta", max_tokens=1000)
    restart(sim, "beta")
    sim.world.run_until(lambda: len(agents.runs) == 2)
    assert agents.runs[1].order.max_tokens == 500


@pytest.mark.long
@pytest.mark.parametrize("away_s", [1, 60])
@pytest.mark.parametrize("lent", [METERED, coder(model_api="anthropic")], ids=["a program", "a coding agent"])
def test_a_clean_restart_of_a_lender_costs_only_what_was_spent(lent, away_s):
    sim, agents = lenders(beta=lent)
    agents.takes = 200 * SECOND
    task = submit(sim, max_tokens=1000)
    cut_off(sim, "beta")
    spend(sim, agents.runs[0], 100)
    sim.world.stop(sim["beta"])
    sim.world.heal()
    sim.world.run(away_s * SECOND)
    sim.world.start(sim["beta"])
    sim.world.run_until(lambda: len(agents.runs) == 2)
    assert (agents.runs[1].order.max_tokens, shown(sim, task)["warnings"]) == (900, [])


@pytest.mark.long
def test_run_that_exhausts_its_allowance_while_disconnected_is_restarted():
    sim, agents = lenders(beta=METERED)
    agents.ends = lambda run: {"out_of_tokens": run is agents.runs[0]}
    task = submit(sim, max_tokens=1000)
    cut_off(sim, "alpha")
    spend(sim, agents.runs[0], 500)
    sim.world.run(12 * SECOND)
    sim.world.heal()
    done = ended(sim, task)
    assert (done["state"], done["warnings"], agents.runs[1].order.max_tokens) == ("DONE", [], 500)


@pytest.mark.long
def test_all_turns_share_the_limit_of_their_conversation():
    sim, agents = lenders(beta=coder(model_api="anthropic"))
    first = submit(sim, conversation_usd=1)
    spend(sim, agents.runs[0], 10, 0.4)
    second = submit(sim, continues=ended(sim, first)["id"])
    spend(sim, agents.runs[1], 10, 0.4)
    ended(sim, second)
    ask(sim, "alpha", TaskRemove(tasks=(first["id"],)))
    third = ask(sim, "alpha", TaskSay(task=second["id"], text="go on"))
    sim.world.run(SECOND)
    spend(sim, agents.runs[2], 10, 0.3)
    assert [run.order.max_micro_usd for run in agents.runs] == [1_000_000, 600_000, 200_000]
    last = ended(sim, third)["id"]
    assert failed_with(
        refused(sim, "alpha", TaskSubmit(continues=last)), FailureKind.REJECTED, "$1.00", code="conversation_limit"
    )
    submit(sim, continues=last, conversation_usd=2)
    assert agents.runs[3].order.max_micro_usd == 900_000


@pytest.mark.long
def test_a_rewind_does_not_refill_the_budget():
    sim, agents = lenders(beta=coder(model_api="anthropic"))
    first = last = submit(sim, conversation_usd=1)
    spend(sim, agents.runs[0], 10, 0.1)
    ended(sim, first)
    for _ in range(2):
        turn = submit(sim, continues=last["id"])
        spend(sim, agents.runs[-1], 10, 0.3)
        ended(sim, turn)
        last = ask(sim, "alpha", RewindConversation(task=first["id"]))
        restart(sim, "alpha")
        sim.world.run(30 * SECOND)
    submit(sim, continues=last["id"])
    assert [run.order.max_micro_usd for run in agents.runs[1:]] == [900_000, 600_000, 300_000]


@pytest.mark.long
def test_restarted_conversation_keeps_its_lenders_and_remaining_budget():
    sim, agents = lenders(beta=coder(model_api="anthropic"), gamma=coder(model_api="anthropic"))
    first = submit(sim, conversation_usd=1, max_tokens=500, swarm="gamma")
    spend(sim, agents.runs[0], 10, 0.25)
    ended(sim, first)
    again = submit(sim, settings_of=first["id"])
    run = agents.runs[1]
    assert (again["continues"], run.host, run.order.max_tokens) == (None, "gamma", 500)
    assert run.order.max_micro_usd == 750_000


@pytest.mark.long
def test_restarted_conversation_excludes_the_budget_of_unanswered_attempts():
    sim, _ = lenders(beta=coder(model_api="anthropic"))
    first = submit(sim, conversation_usd=1)
    cut_off(sim, "beta")
    ask(sim, "alpha", TaskStop(task=first["id"]))
    again = submit(sim, settings_of=first["id"])
    assert sim.node("alpha").services.find(TaskStore).get(again["id"]).budget.micro_usd_left == 500_000


@pytest.mark.long
def test_removing_the_newest_turn_does_not_refill_the_budget():
    sim, agents = lenders(beta=coder(model_api="anthropic"))
    first = submit(sim, conversation_usd=1)
    spend(sim, agents.runs[0], 10, 0.1)
    ended(sim, first)
    for _ in range(3):
        turn = submit(sim, continues=first["id"])
        spend(sim, agents.runs[-1], 10, 0.3)
        ask(sim, "alpha", TaskRemove(tasks=(ended(sim, turn)["id"],)))
    assert [run.order.max_micro_usd for run in agents.runs[1:]] == [900_000, 600_000, 300_000]
    restart(sim, "alpha")
    assert failed_with(
        refused(sim, "alpha", TaskSubmit(continues=first["id"])),
        FailureKind.REJECTED,
        "$1.00",
        code="conversation_limit",
    )


@pytest.mark.long
def test_a_failed_turn_names_the_limit_that_it_has_reached():
    sim, agents = lenders(beta=coder(model_api="anthropic"))
    agents.ends = lambda run: {"out_of_tokens": True}
    for limits, option in ({"max_usd": 1}, "(--max-usd)"), ({"max_usd": 3}, "(--conversation-usd)"):
        task = submit(sim, conversation_usd=2, **limits)
        spend(sim, agents.runs[-1], 10, min(2, limits["max_usd"]))
        assert ended(sim, task)["error"].endswith(option)


@pytest.mark.long
def test_only_a_chat_keeps_the_limits_of_the_last_turn():
    sim, agents = lenders(beta=coder(model_api="anthropic"))
    task = submit(sim, max_usd=1)
    for keep_limits in (True, False):
        task = submit(sim, continues=ended(sim, task)["id"], keep_limits=keep_limits)
    assert [run.order.max_micro_usd for run in agents.runs] == [1_000_000, 1_000_000, None]


def run_plan(sim, agents, swarm, **options):
    """Run a plan of one step with $4, and return the step's limit."""
    step = PlanStep(name="a", text="work", options=TaskOptions(type=METERED.type, swarm=swarm, **options))
    count = len(agents.runs) + options.get("best_of", 1)
    ask(sim, "alpha", RunPlan(name="p", steps=(step,), max_usd=4))
    sim.world.run_until(lambda: len(agents.runs) == count)
    return agents.runs[-1].order.max_micro_usd


@pytest.mark.long
def test_a_plan_that_runs_again_keeps_its_reservations_until_the_lender_reports():
    sim, agents = two_lenders()
    assert run_plan(sim, agents, "beta") == 4_000_000
    cut_off(sim, "beta")
    for _ in range(2):
        ask(sim, "alpha", CancelPlan(name="p"))
        sim.world.run(2 * SECOND)
        assert run_plan(sim, agents, "gamma") == 2_000_000
    restart(sim, "alpha")
    assert warns(ask(sim, "alpha", ShowPlan(name="p")), "limit_reserved", "$2.00")
    spend(sim, agents.runs[0], 10, 1)
    sim.world.heal()
    sim.world.run_until(lambda: not ask(sim, "alpha", ShowPlan(name="p"))["warnings"], 120 * SECOND)
    assert ask(sim, "alpha", CancelPlan(name="p"))["usd"] == 1
    sim.world.run(2 * SECOND)
    assert run_plan(sim, agents, "gamma") == 3_000_000


@pytest.mark.long
def test_possible_spending_of_best_of_attempts_stays_reserved():
    beta = coder(model_api="anthropic", count=2)
    sim, agents = lenders(beta=beta, gamma=beta)
    agents.takes = 200 * SECOND
    best_of = {"best_of": 2, "repo": True, "files": "aa" * 32, "check": "true"}
    assert run_plan(sim, agents, "beta", **best_of) == 2_000_000
    cut_off(sim, "beta")
    task = ask(sim, "alpha", ShowPlan(name="p"))["steps"][0]["task"]
    ask(sim, "alpha", TaskStop(task=task))
    assert run_plan(sim, agents, "gamma") == 2_000_000
    spend(sim, agents.runs[0], 10, 0.5)
    sim.world.heal()
    sim.world.run_until(lambda: not ask(sim, "alpha", ShowPlan(name="p"))["warnings"], 120 * SECOND)
    assert shown(sim, {"id": task})["cost"]["usd"] == 0.5


@pytest.mark.long
def test_drafts_count_toward_the_cost_and_the_budget_of_their_conversation_after_they_are_removed():
    sim, agents = lenders(beta=coder(model_api="anthropic"))
    turn = submit(sim, conversation_usd=1)
    spend(sim, agents.runs[0], 10, 0.5)
    ended(sim, turn)
    sim.world.run(5 * SECOND)  # it is in the archive
    for _ in range(2):
        draft = submit(sim, settings_of=turn["id"], charge_to=turn["id"])
        spend(sim, agents.runs[-1], 10, 0.25)
        ask(sim, "alpha", TaskRemove(tasks=(ended(sim, draft)["id"],)))
    restart(sim, "alpha")
    assert shown(sim, turn)["cost"]["usd"] == 1
    assert failed_with(
        refused(sim, "alpha", TaskSubmit(continues=turn["id"])),
        FailureKind.REJECTED,
        "$1.00",
        code="conversation_limit",
    )
    assert failed_with(
        refused(sim, "alpha", TaskSubmit(type="indexer", settings_of=turn["id"])),
        FailureKind.REJECTED,
        "$1.00",
        code="conversation_limit",
    )
    assert [run.order.max_micro_usd for run in agents.runs[1:]] == [500_000, 250_000]


def test_a_draft_counts_toward_the_cost_of_a_plan_that_has_ended():
    sim, agents = lenders(beta=METERED)
    run_plan(sim, agents, "beta")
    step = ended(sim, {"id": ask(sim, "alpha", ShowPlan(name="p"))["steps"][0]["task"]})
    draft = submit(sim, charge_to=step["id"])
    spend(sim, agents.runs[-1], 10, 0.25)
    ended(sim, draft)
    restart(sim, "alpha")
    assert ask(sim, "alpha", ShowPlan(name="p"))["usd"] == 0.25


@pytest.mark.long
def test_a_task_waits_for_a_lender_that_has_reserved_its_whole_limit():
    sim, agents = two_lenders()
    task = start_at(sim, "beta", max_tokens=1)
    cut_off(sim, "beta")
    sim.world.run(100 * SECOND)
    assert "reserved until beta reports" in shown(sim, task)["reason"]
    sim.world.run(120 * SECOND)
    assert (shown(sim, task)["error_code"], len(agents.runs)) == ("limit_reserved", 1)
