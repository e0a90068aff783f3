"""`task`, `agents`, `leases`, `request` and `release`, as people type them."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from frontends.cli.work import task_progress, tasks
from lending.protocol.commands.task_commands import PRIORITIES
from lending.protocol.effects.agent_io import AgentGone, AgentReady, Mode, Pool
from mesh.protocol.events import Notice
from tests.support.commands import Machine, serving_sim
from tests.support.outcomes import mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

POOL = Pool(type="indexer", command=("x",), count=2, mode=Mode.LINES, cost_milli=400)


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Machine, Machine, SimulatedAgents]]:
    """Yield the borrower alpha, the lender beta, and beta's two simulated agents."""
    sim = SimFederation("alpha", "beta")
    agents = SimulatedAgents(sim, {"beta": (POOL,)})
    agents.fails = lambda run: "no such \x1b[2Jbook\nTry the index." if run.order.input == b'"lost"' else ""
    sim.form()
    sim.world.run(30 * SECOND)  # a node that has just started waits for offers before it refuses a task
    directory: Path = tmp_path_factory.mktemp("homes")
    with serving_sim(sim, directory, "alpha", "beta") as (alpha, beta):
        yield alpha, beta, agents


def test_a_result_is_printed(machines: tuple[Machine, Machine, SimulatedAgents]) -> None:
    alpha, _, agents = machines
    ran = alpha("task", "submit", "--type", "indexer", "--input", '{"lang": "de"}', "--wait")
    assert (ran.code, ran.out) == (0, '{"by": "beta"}\n')
    assert agents.runs[-1].order.input == b'{"lang": "de"}'


def test_a_conversation_shows_results_as_json(machines: tuple[Machine, Machine, SimulatedAgents]) -> None:
    alpha, _, _ = machines
    first = alpha.json("task", "submit", "--type", "indexer", "--wait")["id"]
    alpha.json("task", "submit", "--continue", first, "--wait")
    assert alpha("conversation", "show", first).out.endswith('{"by": "beta"}\n')


def test_failed_task_exits_with_6(machines: tuple[Machine, Machine, SimulatedAgents]) -> None:
    alpha, _, _ = machines
    ran = alpha("task", "submit", "--type", "indexer", "--input", '"lost"', "--wait")
    assert (ran.code, ran.out) == (6, "")
    assert "failed: no such ?[2Jbook Try the index." in ran.err
    shown = alpha("task", "show", alpha.json("task", "list", "--state", "failed")["tasks"][-1]["id"]).out
    assert re.search(r"^error +no such \?\[2Jbook\n +Try the index\.$", shown, re.MULTILINE)
    assert "50%       no such ?[2Jbook" in alpha("task", "list").out


@pytest.mark.long
def test_every_command_prints_its_schema(machines: tuple[Machine, Machine, SimulatedAgents]) -> None:
    alpha, beta, _ = machines
    task = alpha.json("task", "submit", "--type", "indexer", "--key", "nightly")
    assert alpha.json("task", "wait", task["id"])["state"] == "DONE"
    assert alpha.json("task", "show", task["id"][:10])["result"] == {"by": "beta"}
    assert alpha.json("task", "logs", task["id"])["log"] == "done\n"
    assert task["id"] in [row["id"] for row in alpha.json("task", "list")["tasks"]]
    assert alpha.json("agents")["offers"][0]["total"] == 2
    assert [row["agent"] for row in beta.json("agents")["agents"]] == ["indexer-1", "indexer-2"]
    (held,) = alpha.json("request", "indexer", "--for", "10m")["leases"]
    assert alpha.json("leases")["leases"][0]["lease"] == held["lease"]
    assert beta.json("leases")["lent"][0]["swarm"] == "alpha"
    assert alpha.json("release", held["lease"][:8])["agent"] == held["agent"]


@pytest.mark.long
def test_a_task_is_cancelled(machines: tuple[Machine, Machine, SimulatedAgents]) -> None:
    alpha, _, agents = machines
    before, agents.takes = agents.takes, 10**9
    task = alpha.json("task", "submit", "--type", "indexer")
    assert "once the task finishes" in alpha("task", "logs", task["id"]).err
    assert alpha.json("task", "cancel", task["id"])["state"] == "CANCELLED"
    assert "already ended" in alpha("task", "cancel", task["id"]).err
    agents.takes = before


@pytest.mark.long
def test_wait_reason_is_printed_without_a_terminal(
    machines: tuple[Machine, Machine, SimulatedAgents], monkeypatch: pytest.MonkeyPatch
) -> None:
    alpha, beta, _ = machines
    monkeypatch.setattr("frontends.cli.work.tasks.SILENT_S", 0)
    beta.json("drain")
    ran = alpha("task", "submit", "--type", "indexer", "--deadline", "50s", "--wait")
    assert [mentions(line, "indexer: waiting", "draining") for line in ran.err.splitlines()].count(True) == 1
    beta.json("drain", "--undo")


@pytest.mark.parametrize(("reason", "shown"), [("beta is offline", "beta is offline"), (None, "for an agent")])
def test_wait_reason_is_printed_during_a_long_poll(monkeypatch: pytest.MonkeyPatch, reason: str, shown: str) -> None:
    printed, lines = SimpleQueue[str](), []
    monkeypatch.setattr(task_progress, "warn", printed.put)
    info = {"state": "QUEUED", "type": "indexer", "reason": reason, "progress": 0, "ended_ms": None}
    task = Mock(info=info, wait=lambda on_change: lines.append(printed.get(timeout=30)))
    task.typed_events.return_value = ()
    task_progress.follow(task, False, 0.001)
    assert lines == [f"indexer: waiting ({shown})"]


def test_piped_text_must_be_quoted(
    machines: tuple[Machine, Machine, SimulatedAgents], monkeypatch: pytest.MonkeyPatch
) -> None:
    alpha, _, _ = machines
    monkeypatch.setattr("sys.stdin", io.StringIO("four words to count\n"))
    assert mentions(
        alpha("task", "submit", "--type", "indexer", "--input", "-").error(2), "not valid JSON", "`jq -Rs .`"
    )


def test_agents_show_what_they_do(machines: tuple[Machine, Machine, SimulatedAgents]) -> None:
    alpha, beta, agents = machines
    agents.sim.world.deliver(agents.sim["beta"], Notice(body=AgentGone(agent="indexer-2", reason="no such program")))
    shown = beta("agents").out
    assert "indexer-1  free" in shown
    assert "indexer-2  failed" in shown
    assert "indexer-2: no such program" in shown
    agents.sim.world.deliver(agents.sim["beta"], Notice(body=AgentReady(agent="indexer-2", type="indexer")))
    beta.json("drain")
    assert "`zenmesh drain --undo`" in beta("agents").out
    agents.sim.world.run(5 * SECOND)
    assert "none (draining)" in alpha("agents").out
    beta.json("drain", "--undo")
    agents.sim.world.run(5 * SECOND)
    assert "2 of 2" in alpha("agents").out


def test_out_option_requires_files_to_be_requested_at_submit(
    machines: tuple[Machine, Machine, SimulatedAgents], tmp_path: Path
) -> None:
    """`task wait --out` must fail with a reason if the task did not ask for files."""
    alpha, _, agents = machines
    out = str(tmp_path / "out")
    assert "--out requires --wait" in alpha("task", "submit", "--type", "indexer", "--out", out).err
    task = alpha.json("task", "submit", "--type", "indexer")
    assert "submit it with --files" in alpha("task", "wait", task["id"], "--out", out).err
    task = alpha.json("task", "submit", "--type", "indexer", "--files")
    assert task["want_files"]
    assert "has no files" in alpha("task", "wait", task["id"], "--out", out).err
    assert agents.runs[-1].order.want_files


def test_unconfirmed_move_is_not_reported_as_success(
    machines: tuple[Machine, Machine, SimulatedAgents], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zenmesh.Client.migrate", lambda *_, **__: {"state": "UNCERTAIN"})
    assert machines[1]("migrate", "indexer-1", "--wait", "--json").code == 6


@pytest.mark.long
def test_a_drained_node_is_waited_for(
    machines: tuple[Machine, Machine, SimulatedAgents], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command must wait longer than 75 s if the node needs that. Each request here advances the clock."""
    monkeypatch.setattr("frontends.cli.lending.migrations.LOOK_S", 0)
    alpha, beta, agents = machines
    before, agents.takes = agents.takes, 100 * SECOND
    alpha.json("task", "submit", "--type", "indexer")
    moved = beta("migrate", "indexer-1", "--wait", "--json")
    assert (moved.code, moved.json["state"], moved.json["cause"][:13]) == (6, "ABORTED", "no other reac")
    assert beta.json("drain")["working"] == 1
    assert beta.json("drain", "--wait")["working"] == 0
    assert beta("status").out.count("this node is draining") == 1
    agents.takes = before
    assert not beta.json("drain", "--undo")["draining"]


def test_invalid_arguments_are_rejected(machines: tuple[Machine, Machine, SimulatedAgents]) -> None:
    alpha, _, _ = machines
    assert "available types: indexer" in alpha("task", "submit", "--type", "painter").err
    assert mentions(alpha("request", "indexer", "--to", "gamma").error(2), "no federation member", "'gamma'")
    assert mentions(alpha("task", "submit", "--type=painter", "--type", "indexer").err, "the last --type", "indexer")
    assert "task ffffff not found" in alpha("task", "show", "ffffff").err
    assert "not valid JSON" in alpha("task", "submit", "--type", "indexer", "--input", "{lang").err
    assert tasks.PRIORITIES == PRIORITIES
    assert "low, normal, high, critical" in alpha("task", "submit", "--type", "indexer", "--priority", "urgent").err
    assert "--for 5" in alpha("request", "indexer", "--for", "5").err


@pytest.mark.parametrize("is_hosted", [False, True])
def test_only_a_task_that_can_be_continued_suggests_it(is_hosted: bool, monkeypatch, capsys) -> None:
    monkeypatch.setattr(tasks, "_facts", lambda task: ["tokens: 5 in, 1 out"])
    tasks._show_next_steps(Mock(id="0" * 32, info={"hosted": is_hosted}), None, None, None)
    assert ("--continue" in capsys.readouterr().err) != is_hosted
