"""A borrower spends no more than its quota: not by parallel tasks, restarts, cancelling or moving."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from lending.protocol.commands.task_commands import Drain, TaskStop
from lending.protocol.costs.spending import Limits, Usage, micro_usd
from lending.protocol.costs.usage import DAY_MS, GetUsage
from lending.protocol.effects.agent_io import (
    PoolsChanged,
    RunUsage,
)
from mesh.protocol.effects import RecordKind
from tests.support.lenders import (
    ask,
    ended,
    lenders,
    pass_days,
    pool,
    restart,
    shown,
    start_at,
    submit,
    tell,
)
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

METERED = pool(model_api="anthropic", tokens_per_day=1000, count=3)


def spend(sim: SimFederation, run: Any, tokens: int) -> None:
    tell(sim, run.host, RunUsage(run=run.order.run, input_tokens=tokens - 1, output_tokens=1))


def pay(sim: SimFederation, run: Any, usd: float) -> None:
    cost = {"priced_tokens": 10, "micro_usd": micro_usd(usd), "cache_read_tokens": 7}
    tell(sim, run.host, RunUsage(run=run.order.run, input_tokens=9, output_tokens=1, **cost))


def test_the_gateway_learns_what_all_runs_of_a_borrower_have_spent() -> None:
    sim, agents = lenders(beta=METERED)
    for name in ("alpha", "alpha", "gamma"):
        submit(sim, name)
    spend(sim, agents.runs[0], 400)
    first, second, other = (run.order.quota for run in agents.runs)
    assert (first, first.limits, first.spent.total) == (second, Limits(tokens=1000), 400)
    assert (other.account != first.account, other.spent.total) == (True, 0)
    tell(sim, "beta", PoolsChanged(pools=(replace(METERED, usd_per_day=2),)))
    assert [run.order.quota.limits for run in agents.runs] == [Limits(1000, 2_000_000)] * 3


def test_untagged_usage_counts_toward_the_quota_but_not_toward_a_task() -> None:
    sim, agents = lenders(beta=METERED)
    task = submit(sim)
    untagged = (("small", Usage(300, 20)),)
    tell(sim, "beta", RunUsage(run=agents.runs[0].order.run, input_tokens=4, output_tokens=1, untagged=untagged))
    assert agents.runs[0].order.quota.spent.total == 325
    assert ended(sim, task)["usage"] == {"input_tokens": 4, "output_tokens": 1}


@pytest.mark.long
@pytest.mark.parametrize(
    ("use", "amount", "named"), [(pay, 2.5, "$2.50"), (spend, 500, "500 tokens on models without a price")]
)
def test_dollar_quota_falls_back_to_tokens_for_models_without_a_price(use, amount, named) -> None:
    sim, agents = lenders(beta=replace(METERED, tokens_per_day=0, usd_per_day=2.5, unpriced_quota=500))
    agents.ends = lambda run: {"out_of_tokens": True}
    task = submit(sim)
    use(sim, agents.runs[0], amount)
    sim.world.run(12 * SECOND)
    restart(sim, "beta")
    sim.world.run(20 * SECOND)
    assert mentions(
        shown(sim, task)["reason"], f"quota of {named}", "--usd-per-day" if use is pay else "unpriced_quota"
    )
    (lent,), (borrowed,) = ask(sim, "beta", GetUsage())["lent"], ask(sim, "alpha", GetUsage())["borrowed"]
    assert (lent["usd_per_day"], lent["cost"]["usd"]) == (2.5, 2.5 if use is pay else None)
    assert lent["cost"] == borrowed["cost"] == shown(sim, task)["cost"]


@pytest.mark.long
def test_dollar_limit_follows_a_moved_task_and_fails_it() -> None:
    sim, agents = lenders(beta=METERED, gamma=METERED)
    agents.ends = lambda run: {"out_of_tokens": True}
    task = start_at(sim, "beta", max_usd=1, retries=3)
    pay(sim, agents.runs[0], 0.6)
    ask(sim, "beta", Drain(wait=True))
    assert [run.order.max_micro_usd for run in agents.runs] == [1_000_000, 400_000]
    pay(sim, agents.runs[1], 0.5)
    done = ended(sim, task)
    assert (done["state"], done["cost"]["usd"], len(agents.runs)) == ("FAILED", 1.1, 2)
    assert "--max-usd" in done["error"]


@pytest.mark.long
def test_exhausted_quota_survives_a_restart_and_resets_the_next_day() -> None:
    sim, agents = lenders(beta=METERED)
    agents.ends = lambda run: {"out_of_tokens": run is agents.runs[0]}
    task = submit(sim)
    spend(sim, agents.runs[0], 1000)
    sim.world.run(12 * SECOND)
    restart(sim, "beta")
    sim.world.run(20 * SECOND)
    assert mentions(shown(sim, task)["reason"], "quota of 1,000 tokens", "until Sat 00:00 UTC", "--tokens-per-day")
    (lent,), (borrowed,) = ask(sim, "beta", GetUsage())["lent"], ask(sim, "alpha", GetUsage())["borrowed"]
    assert (lent["swarm"], lent["input_tokens"], lent["output_tokens"]) == ("alpha", 999, 1)
    assert borrowed == lent | {"swarm": "beta", "tokens_per_day": None}
    assert submit(sim, "gamma")["state"] == "RUNNING"
    pass_days(sim, 1)
    assert ended(sim, task)["state"] == "DONE"


def test_all_runs_of_a_borrower_begin_a_new_day_together() -> None:
    sim, agents = lenders(beta=replace(METERED, max_duration_s=7200))
    pass_days(sim, 1 - (sim.node("beta").context.wall_ms(sim.world.now) % DAY_MS + 5000) / DAY_MS)
    agents.takes = 60 * SECOND
    submit(sim)
    spend(sim, agents.runs[0], 999)
    sim.world.run(10 * SECOND)
    submit(sim)
    assert [run.order.quota.spent.total for run in agents.runs] == [0, 0]


def test_what_a_cancelled_run_spends_while_it_stops_counts() -> None:
    sim, agents = lenders(beta=METERED)
    task = submit(sim)
    sim.world.instruct = lambda host, order: None  # the agent is slow to stop
    ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.run(SECOND)
    spend(sim, agents.runs[0], 301)
    assert ask(sim, "beta", GetUsage())["lent"][0]["input_tokens"] == 300


@pytest.mark.long
def test_task_limit_follows_a_moved_task_and_fails_it() -> None:
    sim, agents = lenders(beta=METERED, gamma=METERED)
    agents.ends = lambda run: {"out_of_tokens": True}
    task = start_at(sim, "beta", max_tokens=100)
    spend(sim, agents.runs[0], 60)
    ask(sim, "beta", Drain(wait=True))
    assert agents.runs[1].order.max_tokens == 40
    spend(sim, agents.runs[1], 40)
    done = ended(sim, task)
    assert (done["state"], done["usage"]) == ("FAILED", {"input_tokens": 98, "output_tokens": 2})
    assert "--max-tokens" in done["error"]


@pytest.mark.long
def test_a_model_error_pauses_the_pool_until_a_reload() -> None:
    sim, agents = lenders(beta=METERED)
    agents.ends = lambda run: {"trouble": True, "error": "the model refused the key", "retry_after_s": 3600}
    task = submit(sim)
    sim.world.run(40 * SECOND)
    assert (shown(sim, task)["state"], len(agents.runs)) == ("QUEUED", 1)
    assert "the model refused the key" in shown(sim, task)["reason"]
    agents.ends = lambda run: {}
    tell(sim, "beta", PoolsChanged(pools=(METERED,)))
    assert ended(sim, task)["state"] == "DONE"


def test_a_permanent_lender_error_fails_tasks_until_a_reload() -> None:
    sim, agents = lenders(beta=METERED)
    agents.ends = lambda run: {"trouble": True, "never_passes": True, "error": "no such model", "retry_after_s": 5}
    agents.takes = SECOND
    for _ in range(2):
        task = submit(sim)
        sim.world.run(5 * SECOND)
        row = shown(sim, task)
        assert (row["state"], row["error_code"], len(agents.runs)) == ("FAILED", "no_lender", 1)
        assert "beta: no such model" in row["error"]
    agents.ends = lambda run: {}
    tell(sim, "beta", PoolsChanged(pools=(METERED,)))
    assert ended(sim, submit(sim))["state"] == "DONE"


@pytest.mark.long
def test_a_task_outlives_a_permanent_error_if_another_lender_is_only_paused() -> None:
    sim, agents = lenders(beta=METERED, gamma=METERED)
    errors = [
        {"trouble": True, "error": "no", "never_passes": permanent, "retry_after_s": 10}
        for permanent in (True, False)
    ]
    agents.ends = lambda run: next(iter(errors[len(agents.runs) - 1 :]), {})
    assert (ended(sim, submit(sim))["state"], len(agents.runs)) == ("DONE", 3)


def test_a_task_outlives_a_permanent_error_if_another_lender_is_restarting() -> None:
    sim, agents = lenders(beta=METERED, gamma=METERED)
    agents.ends = lambda run: {"trouble": True, "never_passes": True, "error": "no such model"}
    sim.world.stop(sim["gamma"])
    task = submit(sim)
    sim.world.run(40 * SECOND)
    assert (shown(sim, task)["state"], len(agents.runs)) == ("QUEUED", 1)
    agents.ends = lambda run: {}
    sim.world.start(sim["gamma"])
    assert ended(sim, task)["state"] == "DONE"


def test_a_snapshot_holds_all_that_the_journal_did() -> None:
    sim, agents = lenders(beta=METERED)
    agents.ends = lambda run: {"state": bytes(32)}
    first = submit(sim, key="nightly")
    spend(sim, agents.runs[0], 400)
    ended(sim, first)
    ask(sim, "beta", Drain())
    kinds = (RecordKind.USAGE, RecordKind.KEYS, RecordKind.CONVERSATION, RecordKind.DRAIN)
    saved = [row for service in sim.node("beta").services for row in service.records() if row[0] in kinds]
    sim.world.crash(sim["beta"])
    sim["beta"].records = [row for row in sim["beta"].records if row[0] not in kinds] + saved
    restart(sim, "beta")
    assert submit(sim, continues=first["id"])["state"] == "QUEUED"
    ask(sim, "beta", Drain(undo=True))
    sim.world.run(3 * SECOND)
    submit(sim, "gamma", key="nightly")
    _, turn, other = (run.order for run in agents.runs)
    assert (turn.state, turn.quota.spent.total) == (bytes(32), 400)
    assert other.key != "nightly"
