"""The ledger's monthly totals: by swarm and model, over restarts and upgrades, for two years."""

from datetime import date, timedelta

import pytest

from lending.protocol.costs.monthly_usage import MonthAccount, MonthlyUsage, month_named, month_of, month_text
from lending.protocol.costs.spending import Usage
from lending.protocol.costs.usage import GetMonthUsage
from lending.protocol.effects.agent_io import RunUsage
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from tests.support.lenders import ask, lenders, pass_days, pool, restart, submit, tell


def spend(sim, agents, borrower, **models):
    submit(sim, borrower)
    parts = tuple((model, Usage(tokens)) for model, tokens in models.items())
    run, tokens = agents.runs[-1].order.run, sum(models.values())
    tell(sim, "beta", RunUsage(run=run, input_tokens=tokens, output_tokens=0, by_model=parts))


def by(field, side):
    return {row[field]: row["input_tokens"] for row in side[f"by_{field}"]}


def test_months_are_calendar_months():
    for day in range(50_000):  # beyond 2100, which has no leap day
        assert month_text(month_of(day)) == (date(1970, 1, 1) + timedelta(day)).isoformat()[:7]
    assert [month_text(month_named(text, 365)) for text in ("this", "last", "2026-12")] == [
        "1971-01",
        "1970-12",
        "2026-12",
    ]


@pytest.mark.long
def test_own_tasks_count_once_and_monthly_totals_outlast_daily_ones():
    sim, agents = lenders(beta=pool(model_api="openai", count=3))
    spend(sim, agents, "alpha", large=100, small=20)
    spend(sim, agents, "beta", large=3)
    month = ask(sim, "beta", GetMonthUsage())
    assert by("swarm", month["lent"]) == {"alpha": 120, "beta": 3}
    assert (by("model", month["lent"]), month["borrowed"]["rows"]) == ({"large": 103, "small": 20}, [])
    assert by("swarm", ask(sim, "alpha", GetMonthUsage())["borrowed"]) == {"beta": 120}
    pass_days(sim, 100)
    spend(sim, agents, "beta", large=5)
    restart(sim, "beta")
    assert ask(sim, "beta", GetMonthUsage(month=month["month"]))["lent"] == month["lent"]
    assert by("model", ask(sim, "beta", GetMonthUsage())["lent"]) == {"large": 5}


@pytest.mark.long
def test_the_days_of_an_older_version_are_added_once():
    sim, agents = lenders(beta=pool(model_api="openai"))
    spend(sim, agents, "alpha", large=100)
    sim.world.crash(sim["beta"])
    sim["beta"].records = [row for row in sim["beta"].records if row[0] != RecordKind.MONTH_USAGE]
    for _ in range(2):
        restart(sim, "beta")
        assert by("model", ask(sim, "beta", GetMonthUsage())["lent"]) == {None: 100}


def test_months_and_models_are_bounded_and_no_token_is_lost():
    months, again = MonthlyUsage(), MonthlyUsage()
    for month in range(12 * 2026, 12 * 2029):
        parts = tuple((f"model-{number}", Usage(1)) for number in range(40))
        months.add(MonthAccount(month, True, b"", "coder"), "bob", Usage(40), parts, Outbox())
    for _, body in 2 * months.records():
        again.restore(body)
    report = again.report(12 * 2028, lambda swarm, name: name)
    assert (report["months"][0], report["months"][-1]) == ("2026-12", "2028-12")
    assert (report["lent"]["total"]["input_tokens"], by("model", report["lent"])[None]) == (40, 8)
