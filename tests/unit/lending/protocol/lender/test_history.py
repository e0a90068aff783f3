"""A lender sees what ran on its key, and can stop one task."""

from __future__ import annotations

import pytest

from lending.protocol.commands.task_commands import RequestAgents, TaskRemove
from lending.protocol.common.task_events import ToolStart, Wait, encode
from lending.protocol.effects.agent_io import RunOutput, RunUsage
from lending.protocol.lender.audit import activity, history
from lending.protocol.lender.audit.history import LentList, LentShow, LentStop
from lending.protocol.messages.task_messages import TaskOrder
from mesh.protocol.commands import Failure
from mesh.protocol.effects import RecordKind
from tests.support.lenders import ask, ended, forge, lenders, pass_days, pool, restart, shown, submit, tell
from wire.time import SECOND
from wire.types import MessageType

METERED = pool(model_api="anthropic", count=3)


def runs_at(sim, **fields):
    return ask(sim, "beta", LentList(**fields))["runs"]


def use(sim, run, tokens, **names):
    cost = {"priced_tokens": tokens, "micro_usd": tokens * 1000}
    tell(sim, "beta", RunUsage(run=run.order.run, input_tokens=tokens, output_tokens=0, **cost, **names))


@pytest.mark.matrix
@pytest.mark.parametrize("compacted", [False, True])
def test_the_record_outlives_a_restart_and_ends_after_90_days(compacted):
    sim, agents = lenders(beta=METERED)
    task = submit(sim, input=b'"mend\\nthe test"')
    use(sim, agents.runs[0], 100, models=("large",), hosts=("packages.test:443",))
    use(sim, agents.runs[0], 250, models=("small",))
    ended(sim, task)
    submit(sim, "gamma")
    use(sim, agents.runs[1], 7)
    done, running = runs_at(sim)
    assert (done["task"], done["borrower"], done["summary"], done["state"]) == (
        task["id"],
        "alpha",
        "mend\nthe test",
        "done",
    )
    assert (done["models"], done["hosts"], done["cost"]["usd"]) == (["large", "small"], ["packages.test:443"], 0.25)
    assert (running["state"], running["ended_ms"]) == ("running", None)
    if compacted:
        saved = [row for one in sim.node("beta").services for row in one.records() if row[0] is RecordKind.LENT_RUN]
        sim.world.crash(sim["beta"])
        sim["beta"].records = [row for row in sim["beta"].records if row[0] != RecordKind.LENT_RUN] + saved
    restart(sim, "beta")
    again, cut = runs_at(sim)[:2]
    assert (again, cut["state"], cut["cost"]) == (done, "lost", running["cost"])
    sim.world.run(60 * SECOND)
    pass_days(sim, 89)
    assert runs_at(sim, swarm="alpha") == [done]
    pass_days(sim, 2)
    assert runs_at(sim) == []


@pytest.mark.long
def test_borrowers_cannot_evict_each_others_history_and_pages_are_complete(monkeypatch):
    monkeypatch.setattr(history, "MAX_ENTRIES", 3)
    sim, _ = lenders(beta=METERED)
    ids = [ended(sim, submit(sim, name), name)["id"] for name in ("gamma", *["alpha"] * 4)]
    restart(sim, "beta")
    newest = ask(sim, "beta", LentList(limit=2))
    oldest = ask(sim, "beta", LentList(limit=2, before=newest["next"]))
    assert [run["task"] for run in oldest["runs"] + newest["runs"]] == [ids[0], *ids[2:]]
    assert oldest["next"] is None


def test_an_agent_without_a_gateway_is_listed_only_while_it_works():
    sim, _ = lenders(beta=pool())
    task = submit(sim)
    assert [run["state"] for run in runs_at(sim)] == ["running"]
    ended(sim, task)
    assert runs_at(sim) == []


def test_a_stopped_task_fails_with_the_lenders_reason_and_others_continue():
    sim, agents = lenders(beta=METERED)
    task, other = submit(sim, retries=2), submit(sim)
    assert ask(sim, "beta", LentStop(task=task["id"][:8], reason="too dear"))["borrower"] == "alpha"
    assert shown(sim, other)["state"] == "RUNNING"
    failed = ended(sim, task)
    assert (failed["state"], failed["error"], len(agents.runs)) == (
        "FAILED",
        "the lender stopped the task: too dear",
        2,
    )
    assert ended(sim, other)["state"] == "DONE"
    assert [run["state"] for run in runs_at(sim)] == ["stopped", "done"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("fields", "why"),
    [({"task": ""}, "ambiguous"), ({"task": "x"}, "not running"), ({"task": "", "swarm": "beta"}, "not running")],
)
def test_only_one_named_task_is_stopped(fields, why):
    sim, _ = lenders(beta=METERED)
    submit(sim), submit(sim, "gamma")
    refused = sim.world.ask(sim["beta"], LentStop(**fields), SECOND)
    assert isinstance(refused, Failure)
    assert why in refused.message


def test_task_can_be_stopped_whatever_id_the_borrower_chooses():
    sim, agents = lenders(beta=METERED)
    leases = ask(sim, "alpha", RequestAgents(type="indexer", count=3))["leases"]
    for number, (lease, task) in enumerate(zip(leases, ("a", "ab", "\0c"), strict=True)):
        order = TaskOrder(bytes.fromhex(lease["lease"]), f"run{number}", task, task, b"null", 60)
        forge(sim, "alpha", "beta", MessageType.TASK, order)
    assert [run.order.task for run in agents.runs] == ["a", "ab"]
    assert ask(sim, "beta", LentStop(task="a"))["task"] == "a"


def execute(sim, run, *commands):
    events = (ToolStart(call="1", text="", command=command) for command in commands)
    tell(sim, "beta", RunOutput(run=run.order.run, lines=tuple(map(encode, events))))


@pytest.mark.long
def test_agent_activity_survives_a_restart_and_removal_leaves_only_counts():
    sim, agents = lenders(beta=METERED)
    agents.ends = lambda run: {"changed": ("decoy.py",), "changed_count": 700}
    task = submit(sim)
    execute(sim, agents.runs[0], "cat decoy", "")
    checks = tuple(encode(Wait(what="check", text="make decoy", over=over)) for over in (False, True))
    tell(sim, "beta", RunOutput(run=agents.runs[0].order.run, lines=checks))
    use(sim, agents.runs[0], 1, hosts=("decoy.test:443",), refused_hosts=("decoy.example",))
    ended(sim, task)
    sim.world.crash(sim["beta"])
    sim["beta"].records += tuple(row for row in sim["beta"].records if row[0] == RecordKind.LENT_ACTIVITY)
    restart(sim, "beta")
    (run,) = ask(sim, "beta", LentShow(task=task["id"]))["runs"]
    assert (run["commands"], run["files"]) == (["cat decoy", "make decoy"], ["decoy.py"])
    assert run["counts"] == {"commands": 2, "files": 700, "hosts": 1, "refused_hosts": 1}
    ask(sim, "alpha", TaskRemove(all=True))
    restart(sim, "beta")
    (left,) = ask(sim, "beta", LentShow(task=task["id"]))["runs"]
    assert (left["counts"], left["cost"], left["deleted"]) == (run["counts"], run["cost"], True)
    assert "decoy" not in repr((left, sim["beta"].files, sim["beta"].records))


@pytest.mark.long
def test_removed_commit_message_draft_keeps_a_generic_summary():
    sim, _ = lenders(beta=METERED)
    for prompt in (b'"Write a commit message for the diff below: decoy"', b'"Write a decoy"'):
        ended(sim, submit(sim, input=prompt))
    ask(sim, "alpha", TaskRemove(all=True))
    restart(sim, "beta")
    assert [run["summary"] for run in runs_at(sim)] == ["Write a commit message for the diff", ""]


@pytest.mark.long
def test_a_busy_borrower_evicts_only_its_own_commands(monkeypatch):
    monkeypatch.setattr(activity, "MAX_KEPT", 40_000)
    sim, agents = lenders(beta=METERED)
    for name in ("gamma", "alpha", "alpha"):
        submit(sim, name)
        execute(sim, agents.runs[-1], *["ls"] * 501)
    runs = ask(sim, "beta", LentShow(task=""))["runs"]
    assert [(len(run["commands"]), run["counts"]["commands"]) for run in runs] == [(500, 501), (0, 501), (500, 501)]


def test_a_stopped_task_spends_nothing_after_a_restart_of_its_lender():
    sim, agents = lenders(beta=METERED)
    task = submit(sim, retries=4)
    ask(sim, "beta", LentStop(task=task["id"], reason="too dear"))
    sim.world.run(SECOND)
    assert shown(sim, task)["state"] == "QUEUED"
    restart(sim, "beta")
    assert (ended(sim, task)["error"], len(agents.runs)) == ("the lender stopped the task: too dear", 1)
