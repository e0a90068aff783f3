"""Shared tasks on real nodes, through the Python clients, the CLI and the manual's recipes."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from contextlib import ExitStack
from itertools import islice
from pathlib import Path

import pytest

import zenmesh
from frontends.cli.work.tasks import _show_next_steps
from tests.support import processes
from tests.support.documents import documents
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

NAMES, PATIENCE_S = ("a", "b", "c"), 90
WORKER = """
import asyncio, pydantic, zenmesh

class Change(pydantic.BaseModel):
    name: str = ""
    email: str = ""

def update(task, change: Change) -> Change:
    return task.step("copy", change.model_copy, result_type=Change)

def report():
    with zenmesh.connect() as node:
        node.memory.put("report/state", "done")
        node.publish("report/done", node.memory.get("report/state"))
        try:
            node.memory.incr("report/count")
        except zenmesh.UsageError as error:
            return error.error_code

async def work(task):
    if task.input == "report":
        return await asyncio.to_thread(report)
    if task.input == "fail":
        raise ValueError("no")
    if task.input == "ask":
        task.write("before")
        task.write(await task.ask_async("How many?", answer_type=int))
    return task.input
"""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    directory = tmp_path_factory.mktemp("shared")
    (directory / "shared_worker.py").write_text(WORKER)
    with pytest.MonkeyPatch.context() as patch, Federation(*NAMES) as mesh:
        patch.syspath_prepend(directory)
        for node in mesh.nodes:
            node.lend("work", "shared_worker:work", concurrency=10)
        yield mesh


def cli(mesh, name, *arguments, check=True):
    return processes.zenmesh(*arguments, "--home", str(mesh.directory / name), check=check)


def leader_and_others(mesh):
    mesh["a"].submit("work", 0, shared=True).result(PATIENCE_S)
    leader = mesh["a"].status()["shared_tasks"]["leader"]
    return leader, *(name for name in NAMES if name != leader)


def recipe(language, containing):
    (page,) = (one for one in documents() if one.name == "docs/reference/shared-tasks.md")
    return next(block.text for block in page.blocks() if block.language == language and containing in block.text)


def test_unset_fields_stay_unset_through_a_follower(mesh):
    from shared_worker import Change

    leader, follower, _ = leader_and_others(mesh)
    mesh[leader].lend("update", "shared_worker:update")
    with zenmesh.connect(mesh.directory / follower, shared=True) as node:
        results = [node.submit("update", Change(name="Anna")).result(PATIENCE_S, result_type=Change)]
        results += node.map("update", [Change(name="Anna")], result_type=Change)
    assert [one.model_dump(exclude_unset=True) for one in results] == [{"name": "Anna"}] * 2


def test_a_key_means_one_task_on_every_machine(mesh):
    tasks = [node.submit("work", 7, key="seven", shared=True) for node in mesh.nodes]
    assert len({task.id for task in tasks}) == 1
    assert [node.task(tasks[0].id[:8]).result(PATIENCE_S) for node in mesh.nodes] == [7, 7, 7]
    own = mesh["a"].submit("work", 8, key="seven")
    assert (tasks[0].info["shared"], own.info["shared"], own.result(PATIENCE_S)) == (True, False, 8)

    with zenmesh.connect(mesh.directory / "a", shared=True) as node:
        assert [row["id"] for row in node.tasks() if row["key"] == "seven"] == [tasks[0].id]
        assert node.task(own.id).result() == 8
        assert list(node.map("work", range(250))) == list(range(250))
    with pytest.raises(zenmesh.UsageError) as raised:
        mesh["b"].task(own.id)
    assert raised.value.error_code == "unknown_task"


def test_a_shared_task_writes_to_the_memory_and_publishes(mesh):
    leader, one, other = leader_and_others(mesh)
    with mesh[other].subscribe("report/", timeout=PATIENCE_S) as messages:
        task = mesh[one].submit("work", "report", shared=True, memory_prefix="report/", topic_prefix="report/")
        assert task.result(PATIENCE_S) == "not_shareable"
        message = next(messages)
    assert (message.swarm, message.value, mesh[other].memory.get("report/state")) == (leader, "done", "done")


def test_one_retry_can_name_both_shared_and_unshared_tasks(mesh):
    node = mesh["a"]
    ids = [node.submit("work", "fail", key="both", shared=shared).wait(PATIENCE_S)["id"] for shared in (True, False)]
    assert cli(mesh, "a", "task", "retry", "--key", "both", "--dry-run").out == "would start 2 tasks\n"
    with pytest.raises(zenmesh.UsageError, match="f" * 8):
        node.retry_tasks([*ids, "f" * 32])
    assert [(row["id"], row["started"]) for row in node.retry_tasks(ids)["tasks"]] == [(id_, True) for id_ in ids]


def test_lists_and_removals_cover_both_kinds_of_task(mesh):
    node, ids = mesh["a"], []
    for number, shared in enumerate((False, True, True, False, True)):
        task = node.submit("work", 1, key=f"kind/{number}", user="u1", session="kinds", shared=shared)
        ids.insert(0, task.wait(PATIENCE_S)["id"])
    assert [row["id"] for row in node.tasks(user="u1")] == ids
    assert [row["id"] for row in node.tasks(user="u1", shared=False)] == [ids[1], ids[4]]
    assert [row["shared"] for row in node.sessions("work", prefix="kinds")] == [False, True]
    assert node.session("work", "kinds").info["last_task"] == ids[0]

    listed, before = [], ""
    while before is not None:
        page = cli(mesh, "a", "task", "list", "--user", "u1", "--limit", "2", "--before", before, "--json").json
        listed, before = [*listed, *(row["id"] for row in reversed(page["tasks"]))], page["next"]
    assert listed == ids

    assert "--yes" in cli(mesh, "a", "task", "rm", "--user", "u1", "--state", "done", check=False).error(2)
    assert cli(mesh, "a", "task", "rm", "--key", "kind/0", "--json").json["removed"] == 1
    assert cli(mesh, "a", "task", "rm", "--key", "kind/1", "--yes", "--json").json["removed"] == 1
    assert (node.remove_tasks(user="u1"), node.remove_session("work", "kinds")) == (3, True)
    assert [*node.tasks(user="u1"), *node.sessions("work", prefix="kinds")] == []


def test_retry_points_out_matching_tasks_that_were_cancelled(mesh):
    mesh["a"].submit("work", "ask", key="withdrawn", shared=True).cancel()
    retry = "task", "retry", "--shared", "--dry-run", "--key"
    assert "add --state cancelled" in cli(mesh, "b", *retry, "withdrawn").err
    assert "cancelled" not in cli(mesh, "b", *retry, "unused").err
    assert cli(mesh, "b", *retry, "withdrawn", "--state", "cancelled").out == "would start 1 task\n"


def test_the_cli_lists_answers_and_cancels_on_other_machines(mesh):
    submit = "task", "submit", "--shared", "--type", "work", "--input", '"ask"', "--json"
    answered, cancelled = (mesh["c"].task(cli(mesh, "a", *submit, "--key", key).json["id"]) for key in ("q/1", "q/2"))
    question, _ = (task.wait_for_question(PATIENCE_S) for task in (answered, cancelled))
    status = cli(mesh, "b", "status").out
    assert (f"zenmesh task answer {answered.id[:8]}" in status, "leads" in status) == (True, True)
    assert question["id"] in cli(mesh, "b", "task", "questions").out
    assert answered.id[:8] in cli(mesh, "b", "task", "list", "--shared").out
    assert answered.id[:8] not in cli(mesh, "b", "task", "list", "--no-shared").out
    assert "zenmesh task list --shared" in status
    assert "exclude shared tasks" in cli(mesh, "b", "status", "--all").out

    for wrong in (), ("--key", "q/1", answered.id[:8], "3"):
        assert "either a task ID or a key" in cli(mesh, "b", "task", "answer", *wrong, check=False).error(2)
    cli(mesh, "b", "task", "answer", "--key", "q/1", "3")
    assert cancelled.id[:8] in cli(mesh, "b", "task", "cancel", "--key", "q/2").out
    assert cli(mesh, "c", "task", "wait", answered.id[:8], "--json").json["result"] == "ask"
    assert cli(mesh, "c", "task", "wait", "--key", "q/1", "--json").json["id"] == answered.id
    assert cancelled.wait(PATIENCE_S)["state"] == "CANCELLED"
    assert "conversation" in cli(mesh, "b", "task", "say", answered.id[:8], "more", check=False).error(2)


def test_a_shared_task_cannot_be_continued_and_no_hint_suggests_it(mesh, capsys):
    for shared in (False, True):
        (task := mesh["a"].submit("work", 1, shared=shared)).wait(PATIENCE_S)
        task.info["usage"] = {"input_tokens": 5, "output_tokens": 1}  # a task without any details prints no hint
        _show_next_steps(task, None, None, None)
        assert ("--continue" in capsys.readouterr().err) is not shared
    refused = cli(mesh, "b", "task", "submit", "--continue", task.id[:8], "--text", "more", check=False)
    assert "is shared, so it cannot be part of a conversation" in refused.error(2)


def test_lend_names_the_variables_that_the_running_node_lacks(mesh, monkeypatch):
    monkeypatch.setenv("SET_TOO_LATE", "value")
    options = "--open", "--env", "PATH", "--env", "SET_TOO_LATE"
    assert "will not receive SET_TOO_LATE, which" in cli(mesh, "a", "lend", "late", "cat", *options).err


def test_waiting_clients_survive_a_failover(mesh):
    leader, first, second = leader_and_others(mesh)
    task = mesh[first].submit("work", "ask", shared=True, to=second)
    task.wait_for_question(PATIENCE_S)

    async def main():
        async with zenmesh.AsyncClient(mesh.directory / second, shared=True) as node:
            waiting = await node.task(task.id)
            result, stream = asyncio.ensure_future(waiting.result(PATIENCE_S)), waiting.stream(PATIENCE_S)
            assert await anext(stream) == "before"
            with mesh.kill(leader):
                await waiting.answer(value=3)
                return await result, [item async for item in stream][-1]

    assert asyncio.run(main()) == ("ask", 3)


@pytest.mark.covered_by(
    "tests/processes/client/test_shared_tasks.py::test_the_nightly_recipe_runs_once_although_a_machine_is_down",
    "tests/unit/lending/protocol/shared/test_calls.py::test_without_a_majority_a_call_fails_and_can_be_retried",
    "tests/unit/lending/protocol/shared/test_fleet_failover.py"
    "::test_a_leader_without_a_majority_sends_nothing_to_lenders_or_clients",
    "tests/unit/client/test_shared_client.py::test_a_wait_outlasts_a_lost_majority_but_a_submission_reports_it",
)
def test_a_machine_without_a_majority_refuses_and_recovers(mesh):
    leader, other, _ = leader_and_others(mesh)
    with mesh.isolate(leader):
        with pytest.raises(zenmesh.NoQuorum, match="majority") as raised:
            mesh[leader].submit("work", 1, key="cut off", shared=True)
        task = mesh[other].submit("work", 1, key="cut off", shared=True)
    assert (raised.value.error_code, raised.value.retry_after_s) == ("shared_unavailable", 1)
    mesh.verify()
    assert mesh[leader].submit("work", 1, key="cut off", shared=True).id == task.id


def test_the_nightly_recipe_runs_once_although_a_machine_is_down(mesh):
    command = recipe("text", "--no-rerun").split(maxsplit=5)[5].replace(r"\%", "%")  # as cron reads it
    command = f'date() {{ echo 2031-05-04; }}; zenmesh() {{ "$PYTHON" -m frontends.cli "$@" --json; }}; {command}'

    def run_timer(name):
        variables = {**os.environ, "PYTHON": sys.executable, "ZENMESH_HOME": str(mesh.directory / name)}
        return json.loads(subprocess.check_output(["sh", "-c", command], env=variables))

    down, *others = leader_and_others(mesh)
    mesh[others[0]].lend("summary", ["false"])
    with mesh.kill(down):
        task = mesh[others[0]].task(run_timer(others[0])["id"])
        assert (task.wait(PATIENCE_S)["state"], task.info["key"]) == ("FAILED", "summary/2031-05-04")
        assert run_timer(others[1])["id"] == task.id
    mesh.verify()
    assert run_timer(down)["id"] == task.id


def test_the_event_recipe_starts_one_task_for_each_message(mesh, tmp_path: Path):
    mesh["a"].lend("fulfil", ["cat"])
    messages = mesh["a"].subscribe("orders/", timeout=PATIENCE_S)
    start = messages.cursor
    mesh["b"].publish_many("orders/new", [1, 1, 2])
    keys = {f"order/{message.id}" for message in islice(messages, 3)}
    with ExitStack() as stack:
        for name in NAMES:
            (tmp_path / name).mkdir()
            (tmp_path / name / "orders.cursor").write_text(start)
            variables = {**os.environ, "ZENMESH_HOME": str(mesh.directory / name)}
            program = [sys.executable, "-c", recipe("python", "subscribe")]
            stack.callback(stack.enter_context(subprocess.Popen(program, cwd=tmp_path / name, env=variables)).kill)
        cursors = [tmp_path / name / "orders.cursor" for name in NAMES]
        mesh.wait_for(lambda: {file.read_text() for file in cursors} == {messages.cursor}, PATIENCE_S)
    rows = list(mesh["c"].tasks(type="fulfil", shared=True))
    assert (len(rows), {row["key"] for row in rows}) == (3, keys)
    assert sorted(int(mesh["c"].task(row["id"]).result(PATIENCE_S)) for row in rows) == [1, 1, 2]
