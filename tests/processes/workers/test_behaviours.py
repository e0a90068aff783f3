"""A Python worker behaves the same under `run_worker`, in a `LocalFederation`, and in `start_node`'s closed sandbox.

The "shared" runner is the closed sandbox with `concurrency` above 1.

To add a behaviour, write its worker in `project/behaviours.py` and a test here. Use the `runner` fixture to run it in
all these ways, or `node` if it needs a real node. The tests share their nodes and agents.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import zipfile
from contextlib import ExitStack
from datetime import date
from functools import cache
from pathlib import Path

import anyio
import pytest

import zenmesh
from tests.support.worker_runners import InProcess, OnNode, Outcome, start_runner
from zenmesh.testing import run_worker

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory):
    """A copy of the workers' project, which is the working directory and is on `sys.path`."""
    directory = shutil.copytree(Path(__file__).parent / "project", tmp_path_factory.mktemp("workers") / "project")
    for name in ("shared", "namespace"):
        (directory / name).mkdir()
    (directory / "namespace/part.py").touch()
    with zipfile.ZipFile(archive := directory.with_name("library.zip"), "w") as library:
        library.writestr("zipped.py", "")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(archive)
        patch.syspath_prepend(directory)
        patch.chdir(directory)
        yield directory
    for name in [
        "behaviours",
        "typed_workers",
        "step_rules",
        "sibling",
        "package",
        "namespace",
        "namespace.part",
        "zipped",
    ]:
        sys.modules.pop(name, None)


@pytest.fixture(scope="module")
def runners(project: Path, tmp_path_factory: pytest.TempPathFactory):
    """A function that returns the runner of a kind, and starts it on first use."""
    with ExitStack() as stack:

        @cache
        def runner_of(kind: str) -> InProcess | OnNode:
            if kind == "shared":
                return runner_of("closed").with_shared_processes()
            return stack.enter_context(start_runner(kind, project, tmp_path_factory.mktemp("home")))

        yield runner_of


@pytest.fixture(params=["run_worker", "local", "closed", "shared"])
def runner(request: pytest.FixtureRequest, runners) -> InProcess | OnNode:
    return runners(request.param)


@pytest.fixture(params=["local", "closed", "shared"])
def node(request: pytest.FixtureRequest, runners) -> OnNode:
    return runners(request.param)


def assert_failed_once(outcome: Outcome, reason: str) -> None:
    assert reason in outcome.error
    assert outcome.attempts == 1


# modules and arguments


@pytest.mark.parametrize("module", ["sibling", "package", "zipped", "msgspec"])
def test_a_running_worker_imports_what_its_program_imports(runner, module: str) -> None:
    assert runner.run("import_late", module) == Outcome(module)


def test_a_running_worker_imports_a_namespace_package_that_its_code_names(runner) -> None:
    assert runner.run("import_from_namespace") == Outcome("namespace.part")


def test_a_missing_module_fails_the_task(runner) -> None:
    assert_failed_once(runner.run("import_late", "missing"), "No module named 'missing'")


def test_package_data_is_readable(runner) -> None:
    assert runner.run("read_package_data") == Outcome("package data\n")


def test_a_worker_has_no_command_line_arguments(runner) -> None:
    assert runner.run("parse_arguments") == Outcome([])


# files


def test_a_relative_path_does_not_refer_to_the_project(runner) -> None:
    assert Path("data.txt").exists()
    assert_failed_once(runner.run("read", "data.txt"), "Use an absolute path")


def test_an_absolute_path_works_unless_the_sandbox_hides_it(runner, project: Path, tmp_path: Path) -> None:
    for directory in (project / "shared", tmp_path):
        (directory / "file").write_text("text")
    assert runner.run("read", str(project / "shared/file")) == Outcome("text")
    outcome = runner.run("read", str(tmp_path / "file"))
    if isinstance(runner, OnNode) and runner.closed:
        assert_failed_once(outcome, "read=")
    else:
        assert outcome == Outcome("text")


def test_the_working_directory_is_writable_and_separate_from_the_project(runner, project: Path) -> None:
    assert runner.run("use_scratch_file") == Outcome("scratch")
    assert not (project / "scratch.txt").exists()


@pytest.mark.parametrize(("pool", "place"), [("sync", ()), ("asyncio", ("in_coroutine",))], ids=str)
def test_a_task_does_not_inherit_the_previous_working_directory(runner, pool: str, place: tuple[str, ...]) -> None:
    outcome = runner.run(*place, "enter_deleted_directory", pool=pool)
    if isinstance(runner, OnNode) and runner.shared:
        assert_failed_once(outcome, "cannot change the working directory")
    else:
        assert outcome == Outcome()
    assert runner.run(*place, "use_scratch_file", pool=pool) == Outcome("scratch")


def test_output_files_are_returned_except_for_symlinks_that_lead_outside(runner) -> None:
    assert runner.run("copy_files", files={"sent": b"text"}).files == {"sub/copy": b"text", "inside": b"text"}


# types


def test_a_typed_worker_receives_and_returns_models(node) -> None:
    from typed_workers import Reply, Ticket

    client = node.lend("typed")
    reply = client.submit(node.type_of("typed"), Ticket(id=7)).result(60, result_type=Reply)
    assert reply == Reply("#7 from shop", date(2026, 1, 2))
    replies = client.map(node.type_of("typed"), [Ticket(id=1), {"id": "2"}], result_type=Reply, timeout=60)
    assert [one.text for one in replies] == ["#1 from shop", "#2 from shop"]
    with pytest.raises(zenmesh.TaskFailed, match="id: ") as caught:
        client.submit(node.type_of("typed"), Ticket(id=7)).result(60, result_type=Ticket)
    assert caught.value.error_code == "invalid_result"


@pytest.mark.parametrize(
    ("ticket", "retries", "expected"),
    [({"id": "x"}, 3, ("invalid_input", "InvalidInput", 1)), ({"id": 0}, 0, ("run_failed", "Declined", 1))],
)
def test_a_caller_can_tell_errors_apart(node, ticket: dict, retries: int, expected: tuple) -> None:
    task = node.lend("typed").submit(node.type_of("typed"), ticket, retries=retries)
    with pytest.raises(zenmesh.TaskFailed, match="id: ") as caught:
        task.result(60)
    assert (caught.value.error_code, caught.value.error_type, task.info["attempt"]) == expected


def test_clients_and_tasks_can_read_a_schema(node) -> None:
    schema = node.lend("typed").schema(node.type_of("typed"), timeout=60)
    assert (schema["description"], schema["input"]["required"]) == ("Answer a ticket.", ["id"])
    assert node.outcome(node.submit("read_schema", node.type_of("typed"), subtask_depth=1)) == Outcome(schema)
    assert (
        "may submit subtasks"
        in node.outcome(node.submit("read_schema", node.type_of("typed"), memory_prefix="a/")).error
    )


def test_a_worker_with_one_parameter_can_return_a_model(runner) -> None:
    assert runner.run("return_model") == Outcome([{"id": 7}])


# exits

PLACES = [
    ("sync", ()),
    ("asyncio", ("in_coroutine",)),
    ("asyncio", ("in_thread",)),
    ("asyncio", ("in_gather",)),
    ("asyncio", ("in_background",)),
    ("trio", ("in_coroutine",)),
    ("trio", ("in_nursery",)),
]


@pytest.mark.parametrize(("pool", "place"), PLACES, ids=str)
def test_sys_exit_fails_the_task_once(runner, pool: str, place: tuple[str, ...]) -> None:
    for code, reason in (0, "sys.exit(0)"), (None, "sys.exit()"), ("no such customer", "no such customer"):
        assert_failed_once(runner.run(*place, "call_exit", code, pool=pool), reason)
    assert runner.run("echo", 1, pool=pool) == Outcome(1)


@pytest.mark.parametrize(("pool", "place"), [PLACES[0], PLACES[1], PLACES[-1]], ids=str)
def test_any_exception_fails_the_task_once(runner, pool: str, place: tuple[str, ...]) -> None:
    reasons = {"base": "Fatal", "keyboard": "KeyboardInterrupt", "generator": "GeneratorExit", "delay": "Failed"}
    reasons |= {"group": "sys.exit(3)", "unprintable": "UnprintableError", "cancelled": "ancelled"}
    for name, reason in reasons.items():
        assert_failed_once(runner.run(*place, "throw", name, pool=pool), reason)


def test_an_error_is_reported_even_if_stderr_is_closed(node: OnNode) -> None:
    assert_failed_once(node.run("throw_without_stderr"), "unlogged")
    node.run("restore_stderr")


def test_a_huge_error_message_is_truncated(node: OnNode) -> None:
    assert_failed_once(node.run("throw", "huge"), "xxx")


def test_sys_exit_in_a_forked_child_ends_only_the_child(node: OnNode) -> None:
    assert node.run("exit_in_forked_child") == Outcome(7)


def test_a_forked_child_is_refused_whatever_would_wait_for_the_node(node: OnNode) -> None:
    assert node.run("use_task_in_forked_child") == Outcome(5)


@pytest.mark.parametrize("name", ["SIGKILL", "SIGTERM", "SIGINT"])
def test_a_worker_that_a_signal_ends_resumes(node: OnNode, name: str) -> None:
    assert node.run("crash_once", name) == Outcome("saved before the crash", attempts=2)


# limits


def test_a_task_can_start_more_once_only_steps_than_a_node_accepts_requests_for(runners) -> None:
    assert runners("local").run("act_concurrently", 1200, pool="asyncio") == Outcome([719_400, 1200])


def test_a_result_may_be_nested_400_levels_deep(runner) -> None:
    assert runner.run("nested_lists", 400).error == ""
    assert_failed_once(runner.run("nested_lists", 401), "400 levels")


def test_an_input_may_be_nested_64_levels_deep(runner) -> None:
    value = json.loads("[" * 63 + "]" * 63)  # the list of the function's name and arguments adds a level
    assert runner.run("echo", value) == Outcome(value)
    with pytest.raises(zenmesh.UsageError, match="64 levels"):
        runner.run("echo", [value])


@pytest.mark.parametrize(
    ("result", "reason"),
    [("{1}", "not JSON serializable"), ("float('nan')", "not JSON compliant"), ("'x' * (17 << 20)", "large results")],
)
def test_a_result_that_cannot_be_sent_fails_the_task_once(runner, result: str, reason: str) -> None:
    assert_failed_once(runner.run("evaluate", result), reason)


def test_an_invalid_once_key_raises(runner) -> None:
    for key in ("7", "('pay', 7)", "b'pay'", "''", "'x' * 257", "chr(0xDC80)", "chr(0x1F600) * 226"):
        assert_failed_once(runner.run("once", key), "the key of a once-only action")
    for key in ("'x' * 256", "chr(0x1F600) * 225"):
        assert runner.run("once", key) == Outcome(True)


def test_a_blocked_thread_or_event_loop_fails_once_at_the_time_limit(runners) -> None:
    nodes = [runners("local"), runners("closed")]  # concurrently, because an agent has 5 s to stop
    calls = [("block",), ("in_coroutine", "block")]
    for node, task in [(node, node.submit(*call, pool="limited")) for node in nodes for call in calls]:
        assert_failed_once(node.outcome(task), "timed out")
        assert "started" in task.logs()


# cancellation and abandoned clients


@pytest.mark.parametrize(("pool", "worker"), [("sync", "wait"), ("asyncio", "wait_async")])
def test_a_cancelled_worker_cleans_up(runner, project: Path, pool: str, worker: str) -> None:
    assert "cleaned up" in runner.cancel(worker, pool=pool)
    assert Path.cwd() == project


@pytest.mark.parametrize(
    ("pool", "worker"), [("sync", "wait_with_subprocess"), ("asyncio", "wait_with_subprocess_async")]
)
def test_a_subprocess_does_not_outlive_a_cancelled_task(node: OnNode, pool: str, worker: str) -> None:
    node.cancel(worker, pool=pool)
    assert node.run("take_lock", pool=pool) == Outcome("free")


def test_a_task_outlives_a_cancelled_wait_and_a_killed_client(node: OnNode, project: Path) -> None:
    finish = project / f"shared/finish-{node.closed}-{node.shared}"
    task, pid = node.start("wait_for_file", str(finish)), node.client.status()["pid"]

    async def abandon_wait() -> None:
        async with zenmesh.AsyncClient(node.home) as client:
            waiting = await client.task(task.id)
            with anyio.move_on_after(0.2):
                await waiting.result()

    anyio.run(abandon_wait)
    follow = "import sys, zenmesh\nfor event in zenmesh.connect(sys.argv[1]).task(sys.argv[2]).events(): print(event)"
    with subprocess.Popen([sys.executable, "-uc", follow, node.home, task.id], stdout=subprocess.PIPE) as client:
        assert client.stdout.readline()
        client.kill()
    finish.touch()
    assert node.outcome(task) == Outcome("finished")
    assert node.client.status()["pid"] == pid


# streams

WRITTEN = ["Hel", "", "lo \x1b[2J", "\r\n", "é\u2028😀", {"a": [1.5, None]}, None, 0]


def read_stream(runner, *call: object) -> list:
    if isinstance(runner, InProcess):
        return run_worker("behaviours:dispatch", call).stream
    return list(runner.submit(*call).stream(60))


def test_a_stream_carries_exact_values(runner) -> None:
    assert read_stream(runner, "write_all", WRITTEN) == WRITTEN


def test_a_stream_of_the_maximum_size_arrives_whole(runner) -> None:
    size = (256 << 10) - 3  # with its quotes and its newline, a quarter of the limit
    assert read_stream(runner, "write_large", size, 4) == ["x" * size] * 4


def test_a_stream_past_a_limit_fails_the_task(runner) -> None:
    assert_failed_once(runner.run("write_large", 256 << 10, 1), "256 KiB")
    assert_failed_once(runner.run("write_large", 200_000, 6), "1 MiB")


def test_the_stream_of_a_failed_task_raises_after_its_values(node) -> None:
    stream = node.submit("write_all", ["a", "b"], "no luck").stream(60)
    assert [next(stream), next(stream)] == ["a", "b"]
    with pytest.raises(zenmesh.TaskFailed, match="no luck"):
        next(stream)


def test_another_client_resumes_the_stream_of_a_running_task(node, project: Path) -> None:
    path = project / f"shared/resume-{node.closed}-{node.shared}"
    task = node.submit("write_and_wait", str(path))
    first = task.stream(60)
    assert next(first) == "before"

    async def resume() -> list:
        async with zenmesh.AsyncClient(node.home) as client:
            stream = (await client.task(task.id)).stream(60, after=first.cursor)
            with anyio.move_on_after(0.01):
                await anext(stream)
            path.touch()
            return [item async for item in stream]

    assert anyio.run(resume) == ["after"]


# steps


def test_a_step_stores_a_result_up_to_its_limit(runner) -> None:
    size = (8 << 20) - len('""')
    assert runner.run("store_steps", size) == Outcome([size, size])
    assert_failed_once(runner.run("store_steps", size + 1), "8 MiB")


def test_a_retry_repeats_neither_a_step_nor_a_call(node) -> None:
    messages = node.lend("asyncio").subscribe("alerts/")
    task = node.submit("call_after_a_crash", node.type_of("asyncio"), subtask_depth=1, topic_prefix="alerts/")
    assert node.outcome(task) == Outcome(True, attempts=2)
    assert [row["type"] for row in node.client.tasks() if row["parent"] == task.id] == [node.type_of("asyncio")]
    assert next(iter(messages)).topic == "alerts/resumed"


STEP_RULES = {
    "result_in_a_retry": True,
    "exception_in_a_retry": False,
    "call_in_a_retry": True,
    "failed_call_in_a_retry": True,
    "timed_out_question_in_a_retry": True,
    "failures_of_calls": [
        ["invalid_input", "InvalidInput"],
        ["failed_permanently", "Failed"],
        ["run_failed", "Failed"],
        ["run_failed", "KeyError"],
        ["invalid_result", None],
    ],
    "other_arguments_in_a_retry": "different arguments",
    "step_with_the_name_of_a_call": "the name 'lookup' for another kind of step",
    "action_after_its_exception": ["UnknownOutcome", "paid"],
    "action_without_a_result": "completed 'pay' without storing a result",
    "too_many_open_questions": "at most 32 open questions",
}


@pytest.mark.parametrize(("rule", "expected"), STEP_RULES.items(), ids=list(STEP_RULES))
def test_the_test_tools_follow_the_step_rules_of_a_node(runners, rule: str, expected: object) -> None:
    import step_rules

    agents = {"server": step_rules.serve}
    run = run_worker(step_rules.dispatch, rule, retries=1, agents=agents, answers=[TimeoutError], allow=Exception)
    runners("local").lend("server")
    task = runners("local").lend("step_rules").submit("step_rules", rule, retries=1, subtask_depth=1)
    real = (task.wait(60)["error"] or "").replace(task.id, run.task_id) or task.result()
    assert (str(run.error) if run.error else run.result) == real
    assert expected in real if isinstance(expected, str) else real == expected


def test_every_worker_has_the_same_hash_seed(node: OnNode) -> None:
    command = [sys.executable, "-c", "print(hash('zenmesh'))"]
    assert node.run("hash_a_word").result == int(subprocess.check_output(command, env={"PYTHONHASHSEED": "0"}))


def test_each_task_of_an_async_process_compares_what_its_steps_capture(node: OnNode) -> None:
    for _ in range(2):
        outcome = node.outcome(node.submit("capture_a_random_order", pool="asyncio", retries=1))
        assert "which had another value in an earlier attempt" in outcome.error
