"""`task/tree`, its rendering by `task show`, and the log lines of a task."""

from __future__ import annotations

import re

import pytest

from frontends.cli.work.task_text import show_task
from frontends.cli.work.task_tree import show_tree
from lending.protocol.borrower.api import tree as trees
from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.commands.task_commands import TaskAnswer, TaskRemove, TaskStop
from lending.protocol.effects.agent_io import EffectAsked, Mode, RunUsage, StepQuestion, StepResult, SubtaskRequest
from lending.protocol.messages.step_messages import StepRequest
from mesh.protocol.trace import TraceKind
from tests.support.borrower import ask, name_of, pool, restart, running, says, sim_of, wait
from tests.support.lenders import tell
from wire.time import SECOND
from wire.types import MessageType

TRACEBACK = "Traceback (most recent call last):\n  File \"billing.py\", line 3, in billing\nKeyError: '\x1b[2J'"


class Request:
    """A task at beta that stores a step, gets an answer, calls gamma twice, and fails with its second subtask."""

    def __init__(self, only_names_it: bool = False) -> None:
        terms = {"mode": Mode.LINES, "model_api": "openai"}
        self.sim, self.agents = sim_of({"beta": (pool(**terms),), "gamma": (pool("billing", **terms),)})
        self.start()
        self.spend(100)
        self.step("model:0123456789abcdef:1", result=StepResult(b'["plan", ["a"]]', kind="streamed", duration_ms=40))
        self.step("q", question=StepQuestion("Refund?", b'{"type": "boolean"}'))
        self.sim.world.run(2 * SECOND)
        ask(self.sim, "alpha", TaskAnswer(task=self.task["id"], text="yes"))
        self.paid = self.call("first", "")
        self.failed = self.call("second", "KeyError: 'secret'")
        self.agents.fails = lambda run: f"the call (task {self.failed[:8]}) failed" if only_names_it else "cannot pay"
        self.agents.ends = lambda run: {} if only_names_it else {"failed_subtask": self.failed}
        wait(self.sim, self.task)

    def start(self) -> None:
        self.task, self.run = running(self.sim, self.agents, 15, key="ticket/42", subtask_depth=1)

    def step(self, name: str, **fields) -> None:
        says(self.sim, "beta", MessageType.STEP, StepRequest(self.run, 1, name, **fields))

    def spend(self, tokens: int) -> None:
        run = self.agents.runs[-1]
        usage = {"input_tokens": tokens, "output_tokens": 0, "priced_tokens": tokens, "micro_usd": 1000 * tokens}
        tell(self.sim, run.host, RunUsage(run=run.order.run, **usage))

    def call(self, name: str, error: str) -> str:
        agents, before = self.agents, len(self.agents.runs)
        agents.takes, agents.fails = 2 * SECOND, lambda run: error
        agents.ends = lambda run: {"error_type": "KeyError", "log": f"noise\n{TRACEBACK}\n"} if error else {}
        request = SubtaskRequest("start", name, b'{"type": "billing"}', b"7")
        self.step(name, subtask=request)
        self.sim.world.run_until(lambda: len(agents.runs) > before)
        self.spend(10)
        tell(self.sim, "gamma", EffectAsked(run=agents.runs[-1].order.run, key="refund"))
        if not error:
            done = StepRequest(name_of(agents.runs[-1]), 1, "refund", once=True, result=StepResult(b'"R-1"'))
            self.sim.world.run(SECOND // 2)
            says(self.sim, "gamma", MessageType.STEP, done)
        subtask = wait(self.sim, {"id": agents.runs[-1].order.task})["id"]
        self.step(name, subtask=request)
        return subtask

    def tree(self, task=None):
        return ask(self.sim, "alpha", ShowTree(task=(task or self.task)["id"]))


@pytest.fixture
def failure() -> Request:
    return Request()


def outline(tree) -> list[str]:
    return [
        f"{'  ' * one['depth']}{one['name']} {'reused' if one['reused'] else one['state']}" for one in tree["entries"]
    ]


def test_an_agent_may_name_the_failed_subtask_only_in_its_error() -> None:
    failure = Request(only_names_it=True)
    assert failure.tree()["failed_in"] == failure.failed


def test_an_archived_task_shows_its_tree_cost_and_cause(failure: Request, capsys) -> None:
    failure.sim.world.run(SECOND)
    restart(failure.sim)
    tree = failure.tree()
    assert (tree["tokens"], tree["cost"]["usd"], tree["failed_in"]) == (120, 0.12, failure.failed)
    step, question = tree["entries"][2:4]
    assert (step["result"], step["ended_ms"] - step["started_ms"]) == ('"plan"', 40)
    assert question["ended_ms"] - question["started_ms"] >= 2000

    show_tree(tree)
    shown = re.sub(r"\b[0-9a-f]{8}\b", "ID", capsys.readouterr().out)
    assert re.sub(r" +[\d-]+ [\d:]{8} +[\d.]+ m?s|(?<=[\w?]) +(?= )", "", shown).splitlines() == [
        "indexer ID failed $0.12",
        "└─ attempt 1 failed $0.10 indexer-1 on beta",
        "   ├─ step model done",
        "   ├─ question Refund? done answer from alpha: true",
        "   ├─ billing ID done $0.01",
        "   │  └─ attempt 1 done $0.01 billing-1 on gamma",
        "   │     └─ once refund done",
        "   └─ billing ID failed $0.01 KeyError: 'secret'",
        "      └─ attempt 1 failed $0.01 billing-1 on gamma",
        "         └─ once refund unfinished",
        "",
        "the failure began in the subtask billing (ID)",
        *TRACEBACK.replace("\x1b", "?").splitlines(),
    ]


def test_a_rerun_lists_what_it_reuses_and_leaves_the_first_tree_unchanged(failure: Request) -> None:
    first, before = failure.task, failure.tree()
    failure.start()
    failure.step("reply", result=StepResult(b"1"))
    failure.step("again", question=StepQuestion("Sure?"))
    assert outline(failure.tree()) == [
        *("indexer running", "  model reused", "  Refund? reused", "  billing reused"),
        *("  attempt 1 running", "    reply done", "    Sure? waiting"),
    ]
    assert (failure.tree()["entries"][3]["task"], failure.tree()["tokens"]) == (failure.paid, 0)
    assert failure.tree(first) == before
    ask(failure.sim, "alpha", TaskStop(task=failure.task["id"]))
    assert "  attempt 1 cancelled" in outline(failure.tree())


def test_the_total_includes_omitted_and_removed_subtasks(failure: Request, monkeypatch) -> None:
    ask(failure.sim, "alpha", TaskRemove(tasks=(failure.paid,)))
    assert ("    first done" in outline(tree := failure.tree()), tree["cost"]["usd"]) == (True, 0.12)
    monkeypatch.setattr(trees, "MAX_SUBTASKS", 0)
    monkeypatch.setattr(trees, "MAX_STEPS", 1)
    tree = failure.tree()
    assert (len(tree["entries"]), tree["truncated"], tree["tokens"]) == (3, True, 120)


def test_log_lines_name_the_type_key_and_error_without_the_agents_message(failure: Request) -> None:
    records = [record.fields for record in failure.sim["alpha"].trace if record.kind is TraceKind.TASK]
    assert {(one["type"], one.get("key"), one.get("root_key")) for one in records} == {
        ("indexer", "ticket/42", None),
        ("billing", None, "ticket/42"),
    }
    last = [one for one in records if one["id"] == failure.failed][-1]
    assert (last["parent"], last["error"], last["error_type"]) == (failure.task["id"], "run_failed", "KeyError")
    assert "secret" not in repr(records)


def test_a_long_step_name_keeps_the_name_of_its_tool(failure: Request, capsys) -> None:
    tree = failure.tree()
    tree["entries"][2]["name"] = "triage__function_toolset__<agent>.call_tool:request_rollback"
    show_tree(tree)
    assert "step triage__funct…call_tool:request_rollback " in capsys.readouterr().out


def test_the_cost_above_a_tree_is_the_total(failure: Request, capsys) -> None:
    show_task({**wait(failure.sim, failure.task), "tree": failure.tree()})
    assert re.search(r"tokens +120, including subtasks\ncost +about \$0.12, including", capsys.readouterr().out)


def test_a_large_fan_out_is_folded_except_for_the_origin_of_its_failure(failure: Request, capsys) -> None:
    tree = failure.tree()
    paid, failed = tree["entries"][4:7], tree["entries"][7:]
    others = [entry | {"task": "other"} for entry in failed[:2]]
    tree["entries"][4:] = paid * 50 + others * 11 + failed
    show_tree(tree)
    shown = capsys.readouterr().out
    folds = re.findall(r"├─ … (\d+) more billing +(\w+) +(\S+)\n", shown)
    assert folds == [("47", "done", "$0.47"), ("8", "failed", "$0.08")]
    assert (shown.count("once refund"), f"└─ billing {failure.failed[:8]}" in shown) == (4, True)
