"""`import zenmesh` against real nodes."""

from __future__ import annotations

import os
import re
import shlex
import site
import subprocess
import sys
import threading
import venv
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import anyio
import pytest

import zenmesh
from tests.support.documents import ROOT
from tests.support.processes import Home, patiently

pytestmark = pytest.mark.processes

PARENT = """
import zenmesh
try:
    zenmesh.connect().submit("shell", text="yes | head -c 3000000").result(60)
except zenmesh.UsageError as error:
    print(error)
"""

COUNTER = """
import zenmesh
memory, calls = zenmesh.connect().memory, 0
while not memory.keys("job/stop"):
    memory.incr("job/count", replicated=True)
    calls += 1
print(calls)
"""


def test_plain_tasks_load_no_code_for_coding_agents(alpha: Home, tmp_path: Path) -> None:
    settings, files = tmp_path / "config/zenmesh/settings.toml", tmp_path / "files"
    settings.parent.mkdir(parents=True)
    settings.write_text('exclude = ["*.log"]\n[personal]\nskills = "~/skills"\n')
    files.mkdir()
    (files / "a.txt").write_text("a")
    program = """
import asyncio, sys, zenmesh
from zenmesh.client.restrictions import own_excludes

async def submit():
    async with zenmesh.AsyncClient(sys.argv[1]) as node:
        await (await node.submit("count", text="one")).result()

assert own_excludes() == ("*.log",)
asyncio.run(submit())
with zenmesh.connect(sys.argv[1]) as node:
    node.submit("count", text="one two").result()
    list(node.map("count", ["one", "two"]))
    task = node.submit("count", text="one two", dir=sys.argv[2], want_files=True)
    task.result()
    task.changes()
print([name for name in sys.modules if name.startswith("zenmesh.coding")])
"""
    command = [sys.executable, "-c", program, alpha.directory, files]
    environment = os.environ | {"XDG_CONFIG_HOME": str(tmp_path / "config")}
    assert subprocess.check_output(command, env=environment, text=True) == "[]\n"


def test_the_manual_runs_from_a_wheel_and_passes_mypy(alpha: Home, repo: Path, tmp_path: Path) -> None:
    """The manual's examples run in a project whose modules have the same names as zenmesh's packages."""

    def run(*command: object, cwd: Path = repo) -> str:
        environment = {**os.environ, "ZENMESH_HOME": str(alpha.directory), "PYTHONPATH": ""}
        ran = subprocess.run(list(map(str, command)), cwd=cwd, env=environment, capture_output=True, text=True)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path, cwd=ROOT)
    venv.create(tmp_path / "venv", symlinks=True)
    python, packages = tmp_path / "venv/bin/python", next(tmp_path.glob("venv/lib/*/site-packages"))
    with zipfile.ZipFile(next(tmp_path.glob("*.whl"))) as wheel:
        wheel.extractall(packages)
    (packages / "dependencies.pth").write_text(site.getsitepackages()[0])
    for name in ("mesh", "lending", "bootstrap", "wire"):
        (repo / f"{name}.py").write_text("raise SystemExit('the module of the user was imported')\n")
    assert run(python, "-c", "import zenmesh; print(zenmesh.__file__)").startswith(str(packages))
    pages = "guides/python.md", "coding/reference/python-coding.md", "reference/python-federation.md"
    manual = "".join((ROOT / "docs" / page).read_text() for page in pages)
    examples = re.findall(r"```python\n(.*?)```", manual, re.DOTALL)
    printed = ""
    for number, example in enumerate(examples):
        (repo / f"example{number}.py").write_text(example)
        printed += run(python, f"example{number}.py")
    assert (repo / "app.py").read_text() == "x = 1\n# fix the test\n"
    assert "+# now add a test for the empty list" in printed
    assert "APPROVED" in printed
    (repo / "example_of_mistakes.py").write_text(  # strict mypy reports an ignore that is not needed
        "import zenmesh\n"
        "async def main() -> None:\n"
        "    task = await zenmesh.AsyncClient().submit('count', retries='2')  # type: ignore[arg-type]\n"
        "    (await task.wait())['sate']  # type: ignore\n"
        "    (await task.result(result_type=int)).upper()  # type: ignore[attr-defined]\n"
        "    zenmesh.Client().task('1').result(result_type=list[int])[0].upper()  # type: ignore[attr-defined]\n"
        "from zenmesh.agent import Task, agent\n"
        "def pay(usd: int, note: str = '') -> None: ...\n"
        "@agent\n"
        "async def refund(task: Task) -> None:\n"
        "    task.step('pay', pay, '1')  # type: ignore[arg-type]\n"
        "    await task.step_async('pay', pay, '1')  # type: ignore\n"
        "    await task.step_async('pay', pay, await task.call('price', result_type=int | None))\n"
        "    (await task.call('price', result_type=int, retries=1)).upper()  # type: ignore[attr-defined]\n"
        "    task.ask('How much?', answer_type=int, timeout=1).upper()  # type: ignore[attr-defined]\n"
        "    (await task.ask_async('How much?', answer_type=int)).upper()  # type: ignore[attr-defined]\n"
        "    task.receive('bid', message_type=int, sender='caller').upper()  # type: ignore[attr-defined]\n"
        "    (await task.receive_async('bid', message_type=int)).upper()  # type: ignore[attr-defined]\n"
        "    task.step('pay', pay, task.ask('How much?', answer_type=int | None), task.receive('note'))\n"
    )
    run(sys.executable, "-m", "mypy", "--strict", "--python-executable", python, *repo.glob("example*.py"))


@pytest.mark.smoke
def test_large_json_value_round_trips(node: zenmesh.Client) -> None:
    value = {"text": "grüße " * 300_000}
    assert node.submit("cat", value).result(60) == value


def test_a_failed_task_keeps_its_report(node: zenmesh.Client, tmp_path: Path) -> None:
    task = node.submit("shell", text="echo 1 failed; echo xml > report; exit 3", want_files=True)
    with pytest.raises(zenmesh.TaskFailed) as failed:
        task.result(60)
    assert (failed.value.exit_status, node.task(failed.value.task_id).output()) == (3, b"1 failed\n")
    task.download(tmp_path / "out")
    assert (tmp_path / "out/report").read_text() == "xml\n"


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_task_continues_after_a_wait_is_abandoned(alpha: Home, backend: str) -> None:
    async def main() -> None:
        async with zenmesh.AsyncClient(alpha.directory) as node:
            task = await node.submit("shell", text="echo begun >&2; sleep 600")
            events = task.events(60)
            assert (await anext(events)).text == "begun"
            with anyio.move_on_after(0.05):
                await task.result()
            with pytest.raises(zenmesh.WaitTimeout):
                await task.result(timeout=0)
            assert [await task.cancel(), await task.cancel()] == [True, False]
            assert [event async for event in events] == []
            with pytest.raises(zenmesh.TaskCancelled):
                await task.result()

    anyio.run(main, backend=backend)


def test_a_hundred_threads_get_their_answers(alpha: Home) -> None:
    start = threading.Barrier(100)

    def count(words: int) -> object:
        start.wait()
        return zenmesh.connect(alpha.directory, reconnect_s=0).submit("count", text="a " * words).result(120)

    with ThreadPoolExecutor(100) as pool:
        assert list(pool.map(count, range(100))) == list(range(100))


def test_failing_map_cancels_the_remaining_tasks(node: zenmesh.Client) -> None:
    with pytest.raises(zenmesh.TaskFailed):
        list(node.map("shell", ["exit 1", "sleep 601", "sleep 601"]))
    assert [task["state"] for task in node.tasks(type="shell") if task["summary"] == "sleep 601"] == ["CANCELLED"] * 2


@pytest.mark.smoke
def test_memory_is_written_read_and_watched(node: zenmesh.Client) -> None:
    memory, watch = node.memory, node.memory.watch("w/step", timeout=60, interval_s=0)
    assert memory.get("w/step", "none") == "none"
    for value in (1, True):
        memory.put("w/step", value)
        assert next(watch) is value
    memory.remove("w/step")
    assert next(watch) is None
    assert [memory.incr("w/count", 2, once="a") for _ in range(2)] == [2, 2]
    memory.put("w/own", 3, shared=False)
    assert (memory.keys("w/"), memory.get("w/own", swarm="alpha")) == (["w/count"], 3)


@pytest.mark.smoke
def test_node_is_drained_and_resumed(node: zenmesh.Client) -> None:
    assert node.drain(wait=True)["draining"]
    assert not node.drain(undo=True)["draining"]


def test_waits_and_batches_outlive_a_restart(alpha: Home, tmp_path: Path) -> None:
    noticed = threading.Semaphore(0)
    node = zenmesh.connect(alpha.directory, on_warning=lambda _: noticed.release())
    gated = f"until [ -e {tmp_path}/gate ]; do sleep 0.05; done; echo"
    task = node.submit("shell", text=f"{gated} 7")
    batch = node.map("shell", ["echo 0", f"{gated} 1", "echo 2"], timeout=120)
    assert next(batch) == 0
    address = alpha.addresses()[0].partition("/p2p/")[0]
    with ThreadPoolExecutor() as pool:
        waits = pool.submit(task.result, 120), pool.submit(list, batch)
        alpha.kill()
        assert noticed.acquire(timeout=60)
        (tmp_path / "gate").touch()
        alpha.run(listen=[address]).wait_ready(60)
        assert [wait.result() for wait in waits] == [7, [1, 2]]


def test_reading_oversized_subtask_output_reports_the_limit(node: zenmesh.Client) -> None:
    """A parent task gets a clear error if its subtask's output exceeds the size limit of a call."""
    task = node.submit("shell", text=shlex.join([sys.executable, "-c", PARENT]), subtask_depth=1)
    assert "larger than 1 MiB" in task.result(90)


def test_increments_count_once_across_crashes_and_clean_stops(alpha: Home, node: zenmesh.Client) -> None:
    """A task that writes to shared memory survives restarts of its borrower, and each write counts once."""
    address = alpha.addresses()[0].partition("/p2p/")[0]
    task = node.submit("shell", text=shlex.join([sys.executable, "-c", COUNTER]), memory_prefix="job/")
    for stop in (alpha.kill, alpha.stop, alpha.kill):
        before = node.memory.incr("job/count", 0)
        assert any(node.memory.get("job/count") > before + 1 for _ in patiently(60)), task.logs()
        stop()
        alpha.run(listen=[address]).wait_ready(60)
    node.memory.put("job/stop", True)
    assert int(task.result(60)) == node.memory.get("job/count")
    assert len(task.info["attempts"]) == 1
