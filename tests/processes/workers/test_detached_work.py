"""Delayed and started tasks on real nodes."""

from __future__ import annotations

import json
import sys

import pytest

from tests.support.processes import zenmesh as cli
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

PATIENCE_S = 60
WORKERS = """
from zenmesh.agent import agent

@agent(concurrency=4)
async def desk(task):
    if task.input == "approve":
        return [await task.ask_async("Pay?", answer_type=bool), task.user]
    first = await task.start("desk", "approve", delay_s=0.2)
    await task.ask_async("Done?")
    return first
"""


@pytest.fixture
def mesh(tmp_path, monkeypatch):
    (tmp_path / "desk_workers.py").write_text(WORKERS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    with Federation("shop", "team") as federation:
        federation["team"].lend("desk", worker="desk_workers:desk")
        yield federation
    sys.modules.pop("desk_workers", None)


def answer(task, value) -> None:
    with task.stream(PATIENCE_S, waiting=True) as stream:
        next(stream)
    task.answer(value=value)


def test_a_delayed_task_starts_another_that_outlives_it(mesh):
    shop, home = mesh["shop"], ("--home", str(mesh.directory / "shop"))
    submit = "task", "submit", "--type", "desk", "--input", "1", "--subtask-depth", "1", *home
    later = json.loads(cli(*submit, "--delay", "7d", "--json").out)
    assert later["starts_ms"] - later["submitted_ms"] == 7 * 86_400_000
    assert "it is delayed until" in cli("task", "show", later["id"], *home).out

    starter = shop.submit("desk", "ticket", delay_s=0.1, subtask_depth=1, user="u1")
    answer(starter, "yes")
    started = shop.task(starter.result(PATIENCE_S))
    answer(started, True)
    assert (started.result(PATIENCE_S), started.info["started_by"]) == ([True, "u1"], starter.id)
    assert cli("task", "show", starter.id, *home).out.count("start desk") == 1
    assert f"from {starter.id[:8]}" in cli("task", "list", *home).out
