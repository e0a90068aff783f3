"""A borrower spends no more than its quota: not by parallel tasks, restarts, cancelling or moving."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from mesh.protocol.agent_io import (
    PoolsChanged,
    RunUsage,
)
from mesh.protocol.effects import RecordKind
from mesh.protocol.spending import Limits, micro_usd
from mesh.protocol.work.commands import Drain, TaskStop
from mesh.protocol.work.usage import DAY_MS, GetUsage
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
from tests.support.small_swarms import Town
from wire.time import SECOND

METERED = pool(model_api="anthropic", tokens_per_day=1000, count=3)


def spend(town: Town, run: Any, tokens: int) -> None:
    tell(town, run.host, RunUsage(run=run.order.run, input_tokens=tokens - 1, output_tokens=1))


def pay(town: Town, run: Any, usd: float) -> None:
    cost = {"priced_tokens": 10, "micro_usd": micro_usd(usd), "cache_read_tokens": 7}
    tell(town, run.host, RunUsage(run=run.order.run, input_tokens=9, output_tokens=1, **cost))


def test_the_gateway_learns_what_all_runs_of_a_borrower_have_spent() -> None:
    town, agents = lenders(beta=METERED)
    for name in ("alpha", "alpha", "gamma"):
        submit(town, name)
    spend(town, agents.runs[0], 400)
    first, second, other = (run.order.quota for run in agents.runs)
    assert (first, first.limits, first.spent.total) == (second, Limits(tokens=1000), 400)
    assert (other.account != first.account, other.spent.total) == (True, 0)
    tell(town, "beta", PoolsChanged(pools=(replace(METERED, usd_per_day=2),)))
    assert [run.order.quota.limits for run in agents.runs] == [Limits(1000, 2_000_000)] * 3


@pytest.mark.parametrize(
    ("use", "amount", "named"), [(pay, 2.5, "$2.50"), (spend, 500, "500 tokens of models without a price")]
)
def test_a_quota_in_dollars_has_one_in_tokens_for_models_without_a_price(use, amount, named) -> None:
    town, agents = lenders(beta=replace(METERED, tokens_per_day=0, usd_per_day=2.5, unpriced_quota=500))
    agents.ends = lambda run: {"out_of_tokens": True}
    task = submit(town)
    use(town, agents.runs[0], amount)
    town.world.run(12 * SECOND)
    restart(town, "beta")
    town.world.run(20 * SECOND)
    assert f"the quota of {named} a day is used up" in shown(town, task)["reason"]
    (lent,), (borrowed,) = ask(town, "beta", GetUsage())["lent"], ask(town, "alpha", GetUsage())["borrowed"]
    assert (lent["usd_per_day"], lent["cost"]["usd"]) == (2.5, 2.5 if use is pay else None)
    assert lent["cost"] == borrowed["cost"] == shown(town, task)["cost"]


def test_the_dollars_of_a_task_move_with_it_and_fail_it() -> None:
    town, agents = lenders(beta=METERED, gamma=METERED)
    agents.ends = lambda run: {"out_of_tokens": True}
    task = start_at(town, "beta", max_usd=1, retries=3)
    pay(town, agents.runs[0], 0.6)
    ask(town, "beta", Drain(wait=True))
    assert [run.order.max_micro_usd for run in agents.runs] == [1_000_000, 400_000]
    pay(town, agents.runs[1], 0.5)
    done = ended(town, task)
    assert (done["state"], done["cost"]["usd"], len(agents.runs)) == ("FAILED", 1.1, 2)
    assert "--max-usd" in done["error"]


def test_a_used_up_quota_outlives_a_restart_and_ends_with_the_day() -> None:
    town, agents = lenders(beta=METERED)
    agents.ends = lambda run: {"out_of_tokens": run is agents.runs[0]}
    task = submit(town)
    spend(town, agents.runs[0], 1000)
    town.world.run(12 * SECOND)
    restart(town, "beta")
    town.world.run(20 * SECOND)
    assert "the quota of 1,000 tokens a day is used up until Sat 00:00 UTC" in shown(town, task)["reason"]
    (lent,), (borrowed,) = ask(town, "beta", GetUsage())["lent"], ask(town, "alpha", GetUsage())["borrowed"]
    assert (lent["swarm"], lent["input_tokens"], lent["output_tokens"]) == ("alpha", 999, 1)
    assert borrowed == lent | {"swarm": "beta", "tokens_per_day": None}
    assert submit(town, "gamma")["state"] == "RUNNING"
    pass_days(town, 1)
    assert ended(town, task)["state"] == "DONE"


def test_all_runs_of_a_borrower_begin_a_new_day_together() -> None:
    town, agents = lenders(beta=replace(METERED, max_duration_s=7200))
    pass_days(town, 1 - (town.node("beta").context.wall_ms(town.world.now) % DAY_MS + 5000) / DAY_MS)
    agents.takes = 60 * SECOND
    submit(town)
    spend(town, agents.runs[0], 999)
    town.world.run(10 * SECOND)
    submit(town)
    assert [run.order.quota.spent.total for run in agents.runs] == [0, 0]


def test_what_a_cancelled_run_spends_while_it_stops_counts() -> None:
    town, agents = lenders(beta=METERED)
    task = submit(town)
    town.world.instruct = lambda host, order: None  # the agent is slow to stop
    ask(town, "alpha", TaskStop(task=task["id"]))
    town.world.run(SECOND)
    spend(town, agents.runs[0], 301)
    assert ask(town, "beta", GetUsage())["lent"][0]["input_tokens"] == 300


def test_the_limit_of_a_task_moves_with_it_and_fails_it() -> None:
    town, agents = lenders(beta=METERED, gamma=METERED)
    agents.ends = lambda run: {"out_of_tokens": True}
    task = start_at(town, "beta", max_tokens=100)
    spend(town, agents.runs[0], 60)
    ask(town, "beta", Drain(wait=True))
    assert agents.runs[1].order.max_tokens == 40
    spend(town, agents.runs[1], 40)
    done = ended(town, task)
    assert (done["state"], done["usage"]) == ("FAILED", {"input_tokens": 98, "output_tokens": 2})
    assert "--max-tokens" in done["error"]


def test_trouble_with_the_model_pauses_the_pool_until_a_reload() -> None:
    town, agents = lenders(beta=METERED)
    agents.ends = lambda run: {"trouble": True, "error": "the model refused the key", "retry_after_s": 3600}
    task = submit(town)
    town.world.run(40 * SECOND)
    assert (shown(town, task)["state"], len(agents.runs)) == ("QUEUED", 1)
    assert "the model refused the key" in shown(town, task)["reason"]
    agents.ends = lambda run: {}
    tell(town, "beta", PoolsChanged(pools=(METERED,)))
    assert ended(town, task)["state"] == "DONE"


def test_a_snapshot_holds_all_that_the_journal_did() -> None:
    town, agents = lenders(beta=METERED)
    agents.ends = lambda run: {"state": bytes(32)}
    first = submit(town, key="nightly")
    spend(town, agents.runs[0], 400)
    ended(town, first)
    ask(town, "beta", Drain())
    kinds = (RecordKind.USAGE, RecordKind.KEYS, RecordKind.CONVERSATION, RecordKind.DRAIN)
    saved = [row for service in town.node("beta").services for row in service.records() if row[0] in kinds]
    town.world.crash(town["beta"])
    town["beta"].records = [row for row in town["beta"].records if row[0] not in kinds] + saved
    restart(town, "beta")
    assert submit(town, continues=first["id"])["state"] == "QUEUED"
    ask(town, "beta", Drain(undo=True))
    town.world.run(3 * SECOND)
    submit(town, "gamma", key="nightly")
    _, turn, other = (run.order for run in agents.runs)
    assert (turn.state, turn.quota.spent.total) == (bytes(32), 400)
    assert other.key != "nightly"
