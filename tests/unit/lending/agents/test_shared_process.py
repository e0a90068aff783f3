"""Many tasks in one process: each keeps its own output, files and socket, and survives its neighbours."""

from __future__ import annotations

import gc
import json
import sys
import weakref
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from bootstrap.daemon.upgrade import upgrade_files
from bootstrap.home.config import check_config
from bootstrap.home.home import Home
from lending.agents import pacing
from lending.agents.shared import process, suspects
from lending.agents.shared.slot import Slot
from lending.protocol.effects.agent_io import (
    After,
    AgentGone,
    AgentReady,
    AnswerCall,
    AnswerEffect,
    DropRun,
    Earlier,
    EffectAsked,
    Mode,
    Pool,
    RunCall,
    RunEnded,
    RunOutput,
    RunProgress,
    RunTask,
    StopRun,
    ThawRun,
)
from lending.workspaces.interrupted import attempt_name
from tests.support.agents import AgentDriver, eventually, python, speaker, working
from wire.errors import ConfigError
from zenmesh import files
from zenmesh.agent import agent

# A task's input is the body of an async function.
WORKER = """
import asyncio, logging, logging.handlers, os, queue, subprocess, sys, threading, time, textwrap
from concurrent.futures import ThreadPoolExecutor
from zenmesh.agent import agent
executor, records, shared = ThreadPoolExecutor(1), queue.Queue(), {}
logging.handlers.QueueListener(records, logging.StreamHandler()).start()
logging.root.addHandler(logging.handlers.QueueHandler(records))
async def until(condition, task):
    while not condition(): await task.sleep_async(0.01)
@agent(loop=sys.argv[1])
async def work(task):
    exec("async def body(task):\\n" + textwrap.indent(task.input, " "), globals(), found := {})
    return await found["body"](task)
work.run()
"""
WAIT = "task.save(7); task.progress(0.5); await until(lambda: 'go' in shared, task); return os.getpid()"
GO = "shared['go'] = True; return os.getpid()"


def pool_of(loop: str = "asyncio", **settings: object) -> Pool:
    return Pool(type="test", command=(sys.executable, "-c", WORKER, loop), mode=Mode.LINES, concurrency=3, **settings)


async def waiting(driver: AgentDriver, slot: str, code: str = WAIT, **fields: object) -> str:
    """Start a task, and wait until it has reported progress."""
    run = await driver.start(slot, code, **fields)
    await driver.heard(RunProgress, run=run)
    return run


async def end_of(driver: AgentDriver, run: str) -> RunEnded:
    def found() -> list[RunEnded]:
        return [one for one in driver.history if isinstance(one, RunEnded) and one.run == run]

    await eventually(found)
    return found()[0]


async def result_of(driver: AgentDriver, slot: str, code: str, **fields: object) -> object:
    ended = await end_of(driver, await driver.start(slot, code, **fields))
    assert ended.value is not None, ended
    return json.loads(ended.value)


@pytest.mark.matrix
@pytest.mark.parametrize("loop", ["asyncio", "trio"])
async def test_output_reaches_the_task_that_caused_it(tmp_path: Path, loop: str) -> None:
    code = """
name = task.id
print(name, end=" ")
shared[name] = True
await until(lambda: len(shared) == 2, task)
print("print")
executor.submit(print, name, "pool").result()
(thread := threading.Thread(target=print, args=(name, "thread"))).start(); thread.join()
logging.warning("%s queue", name); records.join()
subprocess.run("echo $ZENMESH_TASK child", shell=True)
"""
    async with working(tmp_path, pool_of(loop)) as driver:
        runs = {name: await driver.start(f"test-{slot}", code, task=name) for slot, name in enumerate("ab", 1)}
        for name, run in runs.items():
            lines = (await end_of(driver, run)).log.splitlines()
            assert lines == [f"{name} {source}" for source in ("print", "pool", "thread", "queue", "child")]


async def test_a_task_cannot_change_the_working_directory(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of()) as driver:
        ended = await end_of(
            driver, await driver.start("test-1", "import contextlib\nwith contextlib.chdir('/'): pass")
        )
        assert "cannot change the working directory" in ended.error


async def test_an_error_names_the_subtask_that_caused_it(tmp_path: Path) -> None:
    subtask, cause = "ab" * 16, "import zenmesh\ncause = zenmesh.TaskFailed('it failed', 'ab' * 16)\n"
    expected = {
        "raise cause": subtask,
        "raise ValueError from cause": subtask,
        "try: raise cause\nexcept Exception: 1 / 0": "",
        "raise zenmesh.TaskFailed('it failed', 'not an ID' * 9)": "",
    }
    async with working(tmp_path, pool_of()) as driver:
        for code, found in expected.items():
            assert (await end_of(driver, await driver.start("test-1", cause + code))).failed_subtask == found


async def test_each_task_has_its_own_socket_and_dependencies(tmp_path: Path) -> None:
    code = """
import zenmesh
client = shared.setdefault("client", zenmesh.connect())
return task.after[0]["answer"], await asyncio.to_thread(client.call, "memory/get", {"key": task.id})
"""
    async with working(tmp_path, pool_of()) as driver:
        runs = {}
        for slot, name in enumerate("ab", 1):
            run = await driver.start(
                f"test-{slot}", code, task=name, calls=True, after=After((Earlier("x", answer=name),))
            )
            runs[name] = await driver.heard(RunCall, run=run)
        for name, call in runs.items():
            assert json.loads(call.body) == {"key": name}
            driver.order(AnswerCall(run=call.run, call=call.call, result=call.body))
            assert json.loads((await end_of(driver, call.run)).value) == [name, {"key": name}]


async def test_cancelling_or_moving_a_task_leaves_its_neighbour_running(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of()) as driver:
        neighbour = await waiting(driver, "test-1")
        driver.stop(cancelled := await waiting(driver, "test-2"))
        assert not (await end_of(driver, cancelled)).lost
        moving = await waiting(driver, "test-2", code := f"if task.resumed: return task.saved\n{WAIT}")
        checkpoint = await driver.freeze(moving)
        assert await result_of(driver, "test-3", code, checkpoint=checkpoint) == 7
        driver.order(ThawRun(run=moving))
        assert (await end_of(driver, moving)).value == b"7"
        pid = await result_of(driver, "test-3", GO)
        assert json.loads((await end_of(driver, neighbour)).value) == pid
        await eventually(lambda: not list(tmp_path.glob("agents/test@process-1/*/test-*")))


@pytest.mark.skipif(sys.platform != "linux", reason="descendants are found through /proc")
async def test_cancelling_a_task_kills_descendants_that_have_their_own_environment(tmp_path: Path) -> None:
    lingers = """
script = "(sleep 600 & echo started; wait) & wait"
shared["shell"] = await asyncio.create_subprocess_shell(script, env={"PATH": os.defpath}, stdout=subprocess.PIPE)
await shared["shell"].stdout.readline()
task.progress(0.5)
await asyncio.sleep(600)
"""
    async with working(tmp_path, pool_of()) as driver:
        run = await waiting(driver, "test-1", lingers)
        driver.stop(run)
        await end_of(driver, run)
        # The pipe reaches its end only when every process that has inherited it has exited.
        assert await result_of(driver, "test-2", "return (await shared['shell'].stdout.read()).decode()") == ""


def directories_of_tasks(tmp_path: Path) -> list[str]:
    return sorted(path.parent.name for path in tmp_path.glob("agents/test@process-1/*/test-*"))


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("task.saved; task.after; logging.warning('text')", []),
        ("task.save(1)", ["out", "state", "task"]),
        ("subprocess.run(['touch', 'a'], cwd=task.dir, check=True)", ["out", "state", "task"]),
        ("executor.submit(lambda: (task.out / 'a').touch()).result()", ["out", "state", "task"]),
    ],
)
async def test_directories_are_created_on_first_use(tmp_path: Path, code: str, expected: list[str]) -> None:
    async with working(tmp_path, pool_of()) as driver:
        run = await waiting(driver, "test-1", f"{code}; task.progress(0.5); await task.sleep_async(600)")
        assert directories_of_tasks(tmp_path) == expected
        driver.stop(run)
        await end_of(driver, run)
        assert directories_of_tasks(tmp_path) == []


async def test_a_task_that_has_ended_cannot_create_its_directories(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of()) as driver:
        await result_of(driver, "test-1", "shared['ended'] = task")
        assert await result_of(driver, "test-1", "return shared['ended'].state.exists()") is False


async def test_a_task_can_use_its_directories_after_another_has_removed_their_parent(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of()) as driver:
        await result_of(driver, "test-1", "import shutil; shutil.rmtree(task.out.parent)")
        assert await result_of(driver, "test-1", "return task.out.is_dir()") is True


async def test_a_task_without_directories_can_move(tmp_path: Path) -> None:
    code = "if task.resumed: return task.saved, os.listdir(task.out)\ntask.progress(0.5); await task.sleep_async(600)"
    async with working(tmp_path, pool_of()) as driver:
        checkpoint = await driver.freeze(moving := await waiting(driver, "test-1", code))
        assert await result_of(driver, "test-2", code, checkpoint=checkpoint) == [None, []]
        driver.order(ThawRun(run=moving))
        assert (await end_of(driver, moving)).value == b"[null, []]"


async def test_a_moved_task_never_inherits_the_progress_of_the_next_task_in_its_slot(tmp_path: Path) -> None:
    code = f"if task.resumed or 'go' in shared: return task.saved\n{WAIT}"
    async with working(tmp_path, pool_of()) as driver:
        await driver.freeze(moved := await waiting(driver, "test-1", code, key="moved"))
        checkpoint = await driver.freeze(await waiting(driver, "test-2", WAIT.replace("7", "8"), key="other"))
        driver.order(DropRun(run=moved))
        await driver.heard(AgentReady, agent="test-1")
        unreadable = await driver.start("test-1", "", key="other", checkpoint=checkpoint, input_files=bytes(32))
        assert (await end_of(driver, unreadable)).lost
        await result_of(driver, "test-3", GO)
        assert await result_of(driver, "test-3", code, key="moved") is None


async def test_a_quiet_task_is_stopped_at_its_time_limit(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("lending.agents.shared.slot.UNATTENDED_S", 600)
    async with working(tmp_path, pool_of()) as driver:
        run = await driver.start("test-1", "await task.sleep_async(600)", duration_s=1)
        assert (await end_of(driver, run)).error == "the run timed out after 1 s"


async def test_the_first_output_of_a_quiet_task_is_sent_while_it_runs(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("lending.agents.shared.slot.UNATTENDED_S", 600)
    async with working(tmp_path, pool_of()) as driver:
        run = await driver.start("test-1", "task.say('hello'); await task.sleep_async(600)")
        assert (await driver.heard(RunOutput, run=run)).lines == (("text", "hello"),)


async def test_a_finished_run_is_freed_without_the_garbage_collector(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of()) as driver:
        gc.disable()
        try:
            run = await driver.start("test-1", "return 1")
            first = weakref.ref(driver.agents._agents["test-1"].run)
            await end_of(driver, run)
            await result_of(driver, "test-1", "return 2")
            assert first() is None
        finally:
            gc.enable()


async def test_package_settings_are_written_once_for_the_process(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of(allow_hosts=("example.org:443",))) as driver:
        await result_of(driver, "test-1", "return 1")
        found = await trio.Path(tmp_path).glob("agents/.private/agents/test@process-1/scratch-*/sockets/**/pip")
        assert [path.parents[1].name for path in found] == ["sockets"]


SCRIPTED = """
import json, os, sys
print(json.dumps({"op": "ready", "concurrency": 2, "state": True, **json.loads(sys.argv[1])}), flush=True)
for line in map(json.loads, sys.stdin):
    if line["op"] == "task":
        print(json.dumps({"op": "result", "task": line["id"], "value": eval(line["input"])}), flush=True)
"""


def scripted_pool(ready: dict[str, object], **settings: object) -> Pool:
    return replace(pool_of(**settings), command=(sys.executable, "-c", SCRIPTED, json.dumps(ready)))


async def test_the_node_creates_the_directories_of_other_agents(tmp_path: Path) -> None:
    async with working(tmp_path, scripted_pool({})) as driver:
        code = "[os.listdir(line[name]) for name in ('dir', 'out', 'state')]"
        assert await result_of(driver, "test-1", code) == [[], [], []]


async def test_a_directory_that_the_agent_creates_is_limited_and_removed(tmp_path: Path) -> None:
    code = "os.mkdir(line['out']) or open(line['out'] + '/large', 'wb').write(os.urandom(3 << 20))"
    async with working(tmp_path, scripted_pool({"creates_directories": True}, disk_mib=2)) as driver:
        ended = await end_of(driver, await driver.start("test-1", code))
        assert ended.value is None
        assert "disk limit" in ended.error
        assert directories_of_tasks(tmp_path) == []


@pytest.mark.parametrize("mode", [0o000, 0o500])
async def test_an_agent_cannot_keep_a_directory_by_locking_its_parent(tmp_path: Path, mode: int) -> None:
    async with working(tmp_path, scripted_pool({"creates_directories": True})) as driver:
        await result_of(driver, "test-1", f"os.mkdir(line['out']) or os.chmod(os.path.dirname(line['out']), {mode})")
        assert (tmp_path / "agents/test@process-1/out").stat().st_mode & 0o777 == 0o700
        assert directories_of_tasks(tmp_path) == []


async def test_files_and_state_pass_through_a_shared_process(tmp_path: Path) -> None:
    code = "task.save((task.saved or 0) + 1); (task.out / 'a').write_text('a'); return task.saved"
    async with working(tmp_path, pool_of()) as driver:
        first = await end_of(driver, await driver.start("test-1", code, conversation="c", want_files=True))
        assert [entry.path for entry in files.entries_of(first.files, driver.chunks)] == [b"a"]
        assert await result_of(driver, "test-2", code, conversation="c", state=first.state) == 2
        assert await result_of(driver, "test-3", "return 1", want_files=True) == 1


async def test_tasks_with_files_share_a_process_and_each_has_its_own(tmp_path: Path) -> None:
    code = """
os.environ['ARRIVED'] = os.environ.get('ARRIVED', '') + 'x'
while len(os.environ['ARRIVED']) < 2: await asyncio.sleep(0.01)
return [path.read_text() for path in task.dir.iterdir()]"""
    async with working(tmp_path, pool_of()) as driver:
        roots = [files.pack_file("report", text, driver.chunks) for text in (b"hail", b"flood")]
        runs = [await driver.start(f"test-{at + 1}", code, files=root) for at, root in enumerate(roots)]
        assert [(await end_of(driver, run)).value for run in runs] == [b'["hail"]', b'["flood"]']


async def test_a_symlink_in_place_of_a_directory_is_removed_and_not_followed(tmp_path: Path) -> None:
    (private := tmp_path / "private").mkdir()
    (private / "secret").write_text("secret")
    async with working(tmp_path, scripted_pool({"creates_directories": True})) as driver:
        code = f"os.symlink({str(private)!r}, line['state'])"
        assert (await end_of(driver, await driver.start("test-1", code, conversation="c"))).state is None
        assert directories_of_tasks(tmp_path) == []
    assert (private / "secret").read_text() == "secret"


async def test_saved_progress_survives_an_upgrade_from_0_10(tmp_path: Path) -> None:
    code = "return task.saved"
    order = RunTask(agent="", run="", task="", key="n", input=json.dumps(code).encode())
    (side := tmp_path / "agents/.private/agents/test@process-1").mkdir(parents=True)
    (side / "attempt-test-2.0a0a0a0a").symlink_to(attempt_name(order, "test", "1"))
    for role in ("out", "state"):
        (directory := tmp_path / f"agents/test@process-1/{role}/test-2.0a0a0a0a").mkdir(parents=True)
    (directory / "zenmesh-saved.json").write_text("7")
    for _ in range(2):
        upgrade_files(Home(tmp_path))
    async with working(tmp_path, pool_of()) as driver:
        assert await result_of(driver, "test-1", code, key="n") == 7


async def test_another_borrower_waits_until_the_process_is_empty(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of()) as driver:
        await waiting(driver, "test-1", borrower="aa")
        other = await driver.start("test-2", "return 'go' in shared", borrower="bb")
        await result_of(driver, "test-3", GO, borrower="aa")
        assert (await end_of(driver, other)).value == b"true"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("code", "crashes"),
    [
        ("os._exit(1)", 1),
        ("time.sleep(600)", 1),
        ("executor.submit(task.say, 'x' * (17 << 20))", 1),
        ("executor.submit(lambda: (time.sleep(0.2), os._exit(1)))", 2),
    ],
    ids=["in the loop", "blocked", "oversized line", "in a thread"],
)
async def test_a_task_that_ends_the_process_runs_alone(tmp_path: Path, monkeypatch, code: str, crashes: int) -> None:
    monkeypatch.setattr(process, "BLOCKED_S", 2)
    code = f"if 'ZENMESH_CONCURRENCY' not in os.environ: return 'alone'\n{code}\nawait task.sleep_async(600)"
    async with working(tmp_path, pool_of()) as driver:
        for number in range(crashes):
            neighbour = await waiting(driver, "test-1", task=f"neighbour{number}", key=f"n{number}")
            await end_of(driver, await driver.start("test-2", code, task="bad"))
            ended = await end_of(driver, neighbour)
            assert (ended.lost, ended.interrupted) == (True, True)
        resumed = await waiting(driver, "test-1", task="neighbour0", key="n0")
        assert await result_of(driver, "test-2", code, task="bad") == "alone"
        assert await result_of(driver, "test-3", GO) == json.loads((await end_of(driver, resumed)).value)


@pytest.mark.long
async def test_a_task_that_ends_the_process_runs_alone_even_if_others_are_blamed(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(suspects, "MAX_EXITS", 2)
    code = """
if 'ZENMESH_CONCURRENCY' not in os.environ: return 'alone'
executor.submit(lambda: (shared.setdefault('busy', threading.Event()).wait(), os._exit(1)))
task.progress(0.5); await task.sleep_async(600)
"""
    busy = "shared.setdefault('busy', threading.Event()).set(); time.sleep(600)"
    async with working(tmp_path, pool_of()) as driver:
        for number in range(2):
            bad = await waiting(driver, "test-1", code, task="bad")
            await end_of(driver, await driver.start("test-2", busy, task=f"busy{number}"))
            assert (await end_of(driver, bad)).interrupted
        assert await result_of(driver, "test-1", code, task="bad") == "alone"


@pytest.mark.parametrize("guilty", [{0}, {999}, {3, 500}])
def test_elimination_finds_only_the_guilty_tasks(guilty: set[int]) -> None:
    known = suspects.Suspects()
    orders = [RunTask(agent="", run="", task=str(number), key="", input=b"") for number in range(1000)]
    waiting = list(orders)
    while waiting := [order for order in waiting if not known.runs_alone(order)]:
        cohorts = [(suspect := known.find(order)) and suspect.cohort for order in waiting]
        running = [order for order, cohort in zip(waiting, cohorts, strict=True) if cohort == cohorts[0]]
        if any(int(order.task) in guilty for order in running):
            known.narrow_down([(order, 1.0) for order in running])
        else:
            waiting = [order for order, cohort in zip(waiting, cohorts, strict=True) if cohort != cohorts[0]]
    assert {int(order.task) for order in orders if known.runs_alone(order)} == guilty


async def test_suspects_of_two_crashes_take_turns_until_the_guilty_one_is_found(tmp_path: Path) -> None:
    crash = "executor.submit(lambda: (time.sleep(0.2), os._exit(1))); await task.sleep_async(600)"
    bad = f"if 'ZENMESH_CONCURRENCY' not in os.environ: return 'alone'\n{crash}"
    async with working(tmp_path, pool_of()) as driver:
        for _ in range(2):
            good = await waiting(driver, "test-1", task="good")
            await end_of(driver, await driver.start("test-2", bad, task="bad"))
            await end_of(driver, good)
        good = await waiting(driver, "test-1", task="good")
        third = await driver.start("test-2", bad, task="bad")
        assert await result_of(driver, "test-3", GO) == json.loads((await end_of(driver, good)).value)
        assert (await end_of(driver, third)).lost
        assert await result_of(driver, "test-2", bad, task="bad") == "alone"


async def test_a_subtask_that_runs_alone_does_not_wait_for_its_parent(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(suspects.Suspects, "runs_alone", lambda self, order: True)
    async with working(tmp_path, pool_of()) as driver:
        await waiting(driver, "test-1", calls=True, subtask_depth=2)
        await waiting(driver, "test-2", calls=True, subtask_depth=1)
        assert await result_of(driver, "test-3", "return 1", calls=True) == 1


@pytest.mark.long
async def test_a_task_that_is_starting_when_the_process_ends_uses_no_retry(tmp_path: Path, monkeypatch) -> None:
    read_input, entered, replaced = Slot._input, trio.Event(), trio.Event()

    async def held_input(slot, run):
        if run.order.task == "starting":
            entered.set()
            await replaced.wait()
        return await read_input(slot, run)

    monkeypatch.setattr(Slot, "_input", held_input)
    async with working(tmp_path, pool_of()) as driver:
        starting = await driver.start("test-1", GO, task="starting", calls=True)
        await entered.wait()
        await end_of(driver, await driver.start("test-2", "os._exit(1)", task="bad"))
        await result_of(driver, "test-3", GO)
        replaced.set()
        assert (await end_of(driver, starting)).interrupted


async def test_the_files_of_a_task_are_removed_after_an_error_in_its_slot(tmp_path: Path, monkeypatch) -> None:
    async def fail(slot, run):
        raise OSError("input/output error")

    async with working(tmp_path, pool_of()) as driver:
        with monkeypatch.context() as patch:
            patch.setattr(Slot, "_finish", fail)
            await driver.start("test-1", "task.save('secret')", borrower="aa")
            await driver.heard(AgentGone, agent="test-1")
        code = "return [path.read_text() for path in task.state.parent.glob('*/*')]"
        assert await result_of(driver, "test-2", code, borrower="bb") == []


@pytest.mark.long
async def test_the_timeout_of_an_action_kills_the_process_and_neighbours_resume(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of()) as driver:
        driver.answers_history = True
        neighbour = await waiting(driver, "test-1", code := f"if task.resumed: return task.saved\n{WAIT}", key="n")
        slow = await driver.start("test-2", "await task.once_async('pay', lambda: asyncio.sleep(600))")
        await driver.heard(EffectAsked, run=slow)
        driver.order(AnswerEffect(run=slow, key="pay", granted=True))
        driver.order(StopRun(run=slow, kill_reason="too slow"))
        ended = await end_of(driver, slow)
        assert (ended.error, ended.lost, ended.interrupted) == ("too slow", True, False)
        assert (await end_of(driver, neighbour)).interrupted
        assert await result_of(driver, "test-3", code, key="n") == 7


@pytest.mark.long
async def test_an_oversized_result_fails_only_its_task(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of()) as driver:
        neighbour = await waiting(driver, "test-1")
        assert (
            "large results" in (await end_of(driver, await driver.start("test-2", "return 'x' * (17 << 20)"))).error
        )
        assert await result_of(driver, "test-2", GO) == json.loads((await end_of(driver, neighbour)).value)


@pytest.mark.long
async def test_saved_progress_survives_a_restart_of_the_node(tmp_path: Path) -> None:
    code = f"if task.resumed: return task.saved\n{WAIT}"
    async with working(tmp_path, pool_of()) as driver:
        await waiting(driver, "test-2", code, key="n")
    async with working(tmp_path, pool_of()) as driver:
        assert await result_of(driver, "test-1", code, key="n") == 7


@pytest.mark.long
async def test_new_code_serves_while_the_old_process_finishes_its_task(tmp_path: Path) -> None:
    async with working(tmp_path, pool_of()) as driver:
        old = await waiting(driver, "test-1")
        driver.agents.change([replace(pool_of(), code_version="2")], driver.agents.sandbox)
        assert await result_of(driver, "test-2", "return os.getcwd()") == str(tmp_path / "agents/test@process-2/work")
        assert not any(isinstance(one, RunEnded) and one.run == old for one in driver.history)


async def test_a_program_that_does_not_declare_concurrency_is_refused(tmp_path: Path) -> None:
    async with working(tmp_path, speaker("list(heard())", concurrency=2)) as driver:
        assert "requires an async Python function" in (await driver.heard(AgentGone, agent="test-2")).reason


def test_a_plain_function_cannot_declare_concurrency() -> None:
    with pytest.raises(TypeError, match="async function"):
        agent(concurrency=2)(lambda task: None)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"mode": "once"}, "lines"),
        ({"mode": "acp"}, "coding agent"),
        ({"runs_code": True}, "runs_code"),
        ({"knows": "/project"}, "knows"),
        ({"standby": 1}, "standby"),
        ({"engine": "ray", "address": "auto"}, "ray"),
        ({"count": 5, "concurrency": 1000}, "4,000"),
    ],
)
def test_unsafe_combinations_are_refused(settings: dict, reason: str) -> None:
    table = {"type": "test", "command": ["work"], "mode": "lines", "concurrency": 2, **settings}
    with pytest.raises(ConfigError, match=f"concurrency.*{reason}"):
        check_config({"swarm": "a", "project": "a", "agents": [table]})


async def test_processes_start_in_turns(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(pacing, "_cores", lambda: 2)
    code = f"""
import os, sys, time
open(os.path.join({str(tmp_path)!r}, "started-" + os.environ["ZENMESH_AGENT"]), "w").close()
while not os.path.exists(os.path.join({str(tmp_path)!r}, "load-" + os.environ["ZENMESH_AGENT"])): time.sleep(0.01)
print('{{"op": "ready"}}', flush=True)
sys.stdin.read()
"""

    def started() -> list[str]:
        return [path.name.removeprefix("started-") for path in tmp_path.glob("started-*")]

    async with working(tmp_path, python(code, mode=Mode.LINES, count=6)) as driver:
        await eventually(lambda: len(started()) >= 2)
        (tmp_path / f"load-{(first := started()[0])}").touch()
        await driver.heard(AgentReady, agent=first)
        await eventually(lambda: len(started()) >= 3)
        assert len(started()) == 3
