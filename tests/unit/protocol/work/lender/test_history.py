"""A lender sees what ran on her key, and can stop one task."""

from __future__ import annotations

import pytest

from mesh.protocol.agent_io import RunUsage
from mesh.protocol.commands import Failure
from mesh.protocol.effects import RecordKind
from mesh.protocol.work.commands import RequestAgents
from mesh.protocol.work.lender import history
from mesh.protocol.work.lender.history import LentList, LentStop
from mesh.protocol.work.messages import TaskOrder
from tests.support.lenders import ask, ended, forge, lenders, pass_days, pool, restart, shown, submit, tell
from wire.time import SECOND
from wire.types import MessageType

METERED = pool(model_api="anthropic", count=3)


def runs_at(town, **fields):
    return ask(town, "beta", LentList(**fields))["runs"]


def use(town, run, tokens, **names):
    cost = {"priced_tokens": tokens, "micro_usd": tokens * 1000}
    tell(town, "beta", RunUsage(run=run.order.run, input_tokens=tokens, output_tokens=0, **cost, **names))


@pytest.mark.parametrize("compacted", [False, True])
def test_the_record_outlives_a_restart_and_ends_after_90_days(compacted):
    town, agents = lenders(beta=METERED)
    task = submit(town, input=b'"mend\\nthe test"')
    use(town, agents.runs[0], 100, models=("large",), hosts=("packages.test:443",))
    use(town, agents.runs[0], 250, models=("small",))
    ended(town, task)
    submit(town, "gamma")
    use(town, agents.runs[1], 7)
    done, running = runs_at(town)
    assert (done["task"], done["borrower"], done["summary"], done["state"]) == (
        task["id"],
        "alpha",
        "mend\nthe test",
        "done",
    )
    assert (done["models"], done["hosts"], done["cost"]["usd"]) == (["large", "small"], ["packages.test:443"], 0.25)
    assert (running["state"], running["ended_ms"]) == ("running", None)
    if compacted:
        saved = [row for one in town.node("beta").services for row in one.records() if row[0] is RecordKind.LENT_RUN]
        town.world.crash(town["beta"])
        town["beta"].records = [row for row in town["beta"].records if row[0] != RecordKind.LENT_RUN] + saved
    restart(town, "beta")
    again, cut = runs_at(town)[:2]
    assert (again, cut["state"], cut["cost"]) == (done, "lost", running["cost"])
    town.world.run(60 * SECOND)
    pass_days(town, 89)
    assert runs_at(town, swarm="alpha") == [done]
    pass_days(town, 2)
    assert runs_at(town) == []


def test_no_borrower_pushes_out_another_and_pages_leave_nothing_out(monkeypatch):
    monkeypatch.setattr(history, "MAX_ENTRIES", 3)
    town, _ = lenders(beta=METERED)
    ids = [ended(town, submit(town, name), name)["id"] for name in ("gamma", *["alpha"] * 4)]
    restart(town, "beta")
    newest = ask(town, "beta", LentList(limit=2))
    oldest = ask(town, "beta", LentList(limit=2, before=newest["next"]))
    assert [run["task"] for run in oldest["runs"] + newest["runs"]] == [ids[0], *ids[2:]]
    assert oldest["next"] is None


def test_an_agent_without_a_gateway_is_listed_only_while_it_works():
    town, _ = lenders(beta=pool())
    task = submit(town)
    assert [run["state"] for run in runs_at(town)] == ["running"]
    ended(town, task)
    assert runs_at(town) == []


def test_a_stopped_task_fails_with_the_lenders_reason_and_the_others_go_on():
    town, agents = lenders(beta=METERED)
    task, other = submit(town, retries=2), submit(town)
    assert ask(town, "beta", LentStop(task=task["id"][:8], reason="too dear"))["borrower"] == "alpha"
    assert shown(town, other)["state"] == "RUNNING"
    failed = ended(town, task)
    assert (failed["state"], failed["error"], len(agents.runs)) == ("FAILED", "the lender stopped it: too dear", 2)
    assert ended(town, other)["state"] == "DONE"
    assert [run["state"] for run in runs_at(town)] == ["stopped", "done"]


@pytest.mark.parametrize(
    ("fields", "why"),
    [({"task": ""}, "several"), ({"task": "x"}, "no task"), ({"task": "", "swarm": "beta"}, "no task")],
)
def test_only_one_named_task_is_stopped(fields, why):
    town, _ = lenders(beta=METERED)
    submit(town), submit(town, "gamma")
    refused = town.world.ask(town["beta"], LentStop(**fields), SECOND)
    assert isinstance(refused, Failure)
    assert why in refused.message


def test_no_id_that_a_borrower_chooses_keeps_its_task_from_being_stopped():
    town, agents = lenders(beta=METERED)
    leases = ask(town, "alpha", RequestAgents(type="indexer", count=3))["leases"]
    for number, (lease, task) in enumerate(zip(leases, ("a", "ab", "\0c"), strict=True)):
        order = TaskOrder(bytes.fromhex(lease["lease"]), f"run{number}", task, task, b"null", 60)
        forge(town, "alpha", "beta", MessageType.TASK, order)
    assert [run.order.task for run in agents.runs] == ["a", "ab"]
    assert ask(town, "beta", LentStop(task="a"))["task"] == "a"
