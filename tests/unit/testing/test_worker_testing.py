"""`run_worker` and `run_with_crashes` run workers without a node, and find their resume bugs."""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
import subprocess
import sys
import threading
import uuid
from collections.abc import Callable
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
import trio

from lending.agents.run.dialogue import MAX_RESULT
from lending.agents.run.lines import MAX_INPUT
from zenmesh import UsageError
from zenmesh.agent import Failed, Task, UnknownOutcome, agent
from zenmesh.testing import (
    Crash,
    CrashTestFailed,
    run_with_crashes,
    run_with_crashes_async,
    run_worker,
    run_worker_async,
)


def failed_crashes(worker: Any, **options: Any) -> list[Crash]:
    with pytest.raises(CrashTestFailed) as caught:
        run_with_crashes(worker, **options)
    return list(caught.value.failures)


def test_a_run_records_what_the_worker_did() -> None:
    def worker(task: Task) -> object:
        assert isinstance(task, Task)
        task.sleep(3600)
        task.save((task.saved, task.input))
        task.progress(0.5, "half")
        task.say("hello")
        task.event("todo", items=[])
        (task.out / "copy").write_bytes((task.dir / "sub/file").read_bytes())
        return task.once("mail", list, timeout=5), task.once("mail", list, timeout=5), task.resumed, task.after

    run = run_worker(worker, (1,), saved=0, files={"sub/file": "text"}, after=[{"answer": "a"}])
    assert run.result == [True, False, True, [{"answer": "a"}]]
    assert (run.saves, run.saved, run.resumed_from) == ([[0, [1]]], [0, [1]], 0)
    assert (run.progress, run.output, run.events) == ([(0.5, "half")], ["hello"], [("todo", {"items": []})])
    assert (run.actions, run.action_timeouts, run.files, run.slept_s) == (
        ["mail"],
        {"mail": 5},
        {"copy": b"text"},
        3600,
    )


def test_errors_are_raised_unless_they_are_allowed() -> None:
    def worker(task: Task) -> None:
        task.say("trying")
        raise Failed("no")

    with pytest.raises(Failed):
        run_worker(worker)
    run = run_worker(worker, allow=Failed)
    assert (type(run.error), run.output) == (Failed, ["trying"])
    with pytest.raises(TypeError):
        run_worker(lambda task: {1, 2})


@pytest.mark.parametrize("arguments", [{"worker": 3}, {"worker": "name"}, {"files": {"../x": ""}}])
def test_invalid_arguments_are_rejected(arguments: dict[str, Any]) -> None:
    with pytest.raises(UsageError):
        run_worker(**{"worker": repr, **arguments})


def test_a_worker_that_never_finishes_is_stopped() -> None:
    def worker(task: Task) -> None:
        while True:
            with suppress(Exception):
                task.sleep(1)

    with pytest.raises(AssertionError, match="max_steps"):
        run_worker(worker, max_steps=10)


def test_an_action_timeout_cannot_end_the_test_process() -> None:
    timers: list[object] = []

    def find_timers() -> None:
        timers.extend(thread for thread in threading.enumerate() if isinstance(thread, threading.Timer))

    assert run_worker(lambda task: task.once("find", find_timers, timeout=1)).result is True
    assert [timer for timer in timers if timer.function is os._exit] == []


def paying_worker(kind: str, bank: list[str]) -> Any:
    def blocking(task: Task) -> str:
        if not task.saved:
            task.save("priced")
        task.once("pay", lambda: bank.append(task.idempotency_key("pay")), happened=lambda: bool(bank))
        return task.saved

    async def awaiting(task: Task) -> str:
        async def pay() -> None:
            await (trio if kind == "trio" else asyncio).sleep(0)
            bank.append(task.idempotency_key("pay"))

        await task.sleep_async(3600)
        if not task.saved:
            task.save("priced")
        await task.once_async("pay", pay, happened=lambda: bool(bank))
        return task.saved

    return {"sync": blocking, "asyncio": awaiting, "trio": agent(loop="trio")(awaiting)}[kind]


@pytest.mark.parametrize("kind", ["sync", "asyncio", "trio"])
def test_every_crash_point_is_tested_with_and_without_the_state(kind: str) -> None:
    bank: list[str] = []
    runs = run_with_crashes(paying_worker(kind, bank), reset=bank.clear, check=lambda run: len(bank) == 1)
    assert [(run.crash, run.resumed_from) for run in runs] == [
        (None, None),
        (("before_save", 1, False), None),
        (("after_save", 1, False), "priced"),
        (("after_save", 1, True), None),
        *(
            ((point, "pay", lost), None if lost else "priced")
            for point in ("before_action", "after_action", "after_once")
            for lost in (False, True)
        ),
        (("before_result", "", False), "priced"),
        (("before_result", "", True), None),
    ]
    assert {(run.result, *run.actions) for run in runs} == {("priced", "pay")}


async def test_async_tests_run_the_worker_in_their_own_loop() -> None:
    bank: list[str] = []
    token = trio.lowlevel.current_trio_token()

    async def worker(task: Task) -> bool:
        return trio.lowlevel.current_trio_token() is token

    async def reset() -> None:
        bank.clear()

    assert (await run_worker_async(worker)).result is True
    assert len(await run_with_crashes_async(paying_worker("trio", bank), reset=reset)) == 12
    with pytest.raises(UsageError):
        run_worker(worker)


@pytest.mark.parametrize(
    ("happened", "points"),
    [(lambda: False, ["after_action"]), (lambda: True, ["before_action"]), (None, ["before_action", "after_action"])],
)
def test_a_wrong_or_missing_happened_is_found(happened: Callable[[], bool] | None, points: list[str]) -> None:
    bank: list[int] = []

    def worker(task: Task) -> int:
        task.once("pay", lambda: bank.append(5), happened=happened)
        return sum(bank)

    assert failed_crashes(worker, reset=bank.clear) == [Crash(point, "pay") for point in points]


@pytest.mark.parametrize("callback", ["reset", "check"])
def test_an_async_callback_is_referred_to_the_async_variant(callback: str) -> None:
    async def do_nothing(*_: object) -> None:
        pass

    options: dict[str, Any] = {callback: do_nothing}
    with pytest.raises(TypeError, match="run_with_crashes_async"):
        run_with_crashes(lambda task: task.save(1), **options)


@pytest.mark.parametrize("reset", [None, list])
def test_reset_is_suggested_only_if_it_is_missing(reset: Callable[[], object] | None) -> None:
    bank: list[int] = []

    def worker(task: Task) -> int:
        task.save(1)
        bank.append(5)
        return sum(bank)

    with pytest.raises(AssertionError) as failed:
        run_with_crashes(worker, reset=reset)
    assert ("pass `reset`" in str(failed.value)) == (reset is None)


@pytest.mark.parametrize("template", ["{0}", "{0.hex:.12}", "of {0} and {0.hex}"])
def test_names_may_contain_a_random_stored_value(template: str) -> None:
    paid: list[str] = []

    def worker(task: Task) -> str:
        order = template.format(uuid.UUID(task.step("order", lambda: str(uuid.uuid4()))))
        task.step(f"pack {order}", int)
        task.step(f"pay {order}", paid.append, order, once=True, happened=lambda order: order in paid)
        return "sent"

    _, *crashed = run_with_crashes(worker)
    assert [run.crash and run.crash.point for run in crashed] == [
        *("before_step", "after_step") * 2,
        *("before_action", "after_action", "after_once", "before_result"),
    ]


def test_a_repeated_action_is_found_if_its_key_contains_a_random_stored_value() -> None:
    def worker(task: Task) -> None:
        order = task.saved or uuid.uuid4().hex
        task.save(order)
        task.once(f"pay {order}", int, happened=lambda: False)

    with pytest.raises(CrashTestFailed, match=r"the action 'pay \w+' ran 2 time"):
        run_with_crashes(worker)


def test_a_random_name_that_is_not_stored_is_reported() -> None:
    def worker(task: Task) -> None:
        task.step("order", lambda: uuid.uuid4().hex)
        task.step(f"pack {uuid.uuid4().hex}", int)

    with pytest.raises(CrashTestFailed, match="does a step's name or the worker's path vary"):
        run_with_crashes(worker)


def test_an_unknown_outcome_can_be_allowed() -> None:
    def worker(task: Task) -> None:
        task.once("pay", list)

    runs = run_with_crashes(worker, allow=UnknownOutcome)
    assert [run.crash.point for run in runs if run.error] == ["before_action", "after_action"]


def test_allow_does_not_excuse_a_failure_without_a_crash() -> None:
    def worker(task: Task) -> None:
        task.once("pay", list)
        raise Failed("always")

    with pytest.raises(Failed, match="always"):
        run_with_crashes(worker, allow=Failed)


def test_saving_before_the_work_is_found() -> None:
    def worker(task: Task) -> None:
        if not task.saved:
            task.save("written")
            (task.out / "file").write_text("text")

    assert failed_crashes(worker) == [Crash("after_save", 1)]


def test_relying_on_a_checkpoint_is_found() -> None:
    numbers, bank = itertools.count(1), []

    def worker(task: Task) -> None:
        task.save(task.saved or next(numbers))
        task.once("pay", lambda: bank.append(task.saved), happened=lambda: task.saved in bank)

    assert failed_crashes(worker, reset=bank.clear) == [Crash("after_action", "pay", state_lost=True)]


def test_a_crashed_attempt_cannot_save_or_return() -> None:
    async def worker(task: Task) -> object:
        async def step() -> None:
            task.save("step")

        found = task.saved
        try:
            with suppress(BaseException):
                async with asyncio.TaskGroup() as group:
                    group.create_task(step())
            return found
        finally:
            (task.state / "zenmesh-saved.json").write_text('"cleanup"')

    runs = run_with_crashes(worker, check=lambda run: None)
    assert [run.result for run in runs] == [None, None, "step", None, "cleanup", None]


def test_a_crash_test_that_tests_nothing_fails() -> None:
    cache: list[int] = []

    def cached(task: Task) -> None:
        if not cache:
            cache.append(1)
            task.save(1)

    assert failed_crashes(lambda task: 1) == []
    assert len(failed_crashes(cached)) == 3


def test_an_unprotected_effect_after_the_last_save_is_found() -> None:
    bank: list[int] = []

    def worker(task: Task) -> None:
        task.save("priced")
        bank.append(5)

    crashes = failed_crashes(worker, reset=bank.clear, check=lambda run: bank == [5])
    assert crashes == [Crash("before_result", ""), Crash("before_result", "", state_lost=True)]


def test_an_omitted_action_is_found() -> None:
    def worker(task: Task) -> None:
        task.once("mail", list, happened=lambda: True)

    assert failed_crashes(worker) == [Crash("before_action", "mail")]


@pytest.mark.parametrize("verdict", [False, 0, []])
def test_a_check_fails_with_any_false_value(verdict: object) -> None:
    with pytest.raises(AssertionError):
        run_with_crashes(lambda task: task.save(1), check=lambda run: verdict)


def test_a_retry_without_state_starts_from_the_beginning() -> None:
    starts: list[tuple[bool, list[str]]] = []

    def worker(task: Task) -> None:
        starts.append((task.resumed, os.listdir(task.out)))
        (task.out / "file").touch()
        task.once("pay", list)

    run_with_crashes(worker, allow=UnknownOutcome)
    assert starts == [(False, [])] * 9


def test_a_checkpoint_keeps_empty_directories_modes_and_symlinks() -> None:
    def worker(task: Task) -> list[bool]:
        if not task.resumed:
            (task.out / "parts").mkdir()
            (task.state / "tool").touch(0o755)
            (task.state / "link").symlink_to("tool")
        task.save(1)
        link = task.state / "link"
        return [(task.out / "parts").is_dir(), link.is_symlink(), os.access(link, os.X_OK)]

    assert run_with_crashes(worker)[0].result == [True, True, True]


@pytest.mark.long
def test_the_pytest_plugin_does_not_import_zenmesh() -> None:
    script = "import sys, zenmesh_pytest; print([name for name in sys.modules if name.startswith('zenmesh')])"
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "['zenmesh_pytest']\n"


def test_a_worker_does_not_change_the_working_directory_of_the_test() -> None:
    before = os.getcwd()
    run_worker(lambda task: os.chdir(task.dir))
    assert os.getcwd() == before


async def test_overlapping_workers_restore_the_tests_directory_and_arguments() -> None:
    before, second_started, first_ended = (os.getcwd(), sys.argv), trio.Event(), trio.Event()

    async def second(task: Task) -> None:
        second_started.set()
        await first_ended.wait()
        assert os.listdir() == sys.argv[1:] == []

    async with trio.open_nursery() as nursery:

        async def first(task: Task) -> None:
            nursery.start_soon(run_worker_async, second)
            await second_started.wait()

        await run_worker_async(first)
        first_ended.set()
    assert (os.getcwd(), sys.argv) == before


def test_a_relative_import_directory_still_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "beside_the_test.py").touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend("")
    before = sys.path[:]
    assert run_worker(lambda task: find_spec("beside_the_test") is not None).result is True
    assert sys.path == before


def test_sys_exit_is_a_failure_but_ctrl_c_stops_the_test() -> None:
    assert "sys.exit(0)" in str(run_worker(lambda task: sys.exit(0), allow=Failed).error)

    async def interrupted(task: Task) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run_worker(interrupted, allow=Exception)


@pytest.mark.long
def test_values_that_a_node_rejects_are_rejected() -> None:
    for value in ("\udc80", "x" * MAX_INPUT):
        with pytest.raises(UsageError):
            run_worker(lambda task: None, value)
    with pytest.raises(UnicodeEncodeError):
        run_worker(lambda task: "\udc80")
    with pytest.raises(Failed):
        run_worker(lambda task: "x" * MAX_RESULT)
    assert len(run_worker(lambda task: task.input, "x" * (MAX_RESULT - 2)).result) == MAX_RESULT - 2
    assert run_worker(lambda task: task.say("\udc80")).output == ["?"]


def test_connection_outlives_an_attempt_but_a_background_coroutine_does_not() -> None:
    ours, theirs = socket.socketpair()
    connection, background = [], []

    async def worker(task: Task) -> str:
        assert all(coroutine.cancelled() for coroutine in background)
        background.append(asyncio.create_task(asyncio.Event().wait()))
        if not connection:
            connection.extend(await asyncio.open_connection(sock=ours))
        theirs.send(b"hello\n")
        line = await connection[0].readline()
        return await task.step_async("decode", line.decode)

    async def close(task: Task) -> None:
        connection[1].close()
        await connection[1].wait_closed()

    with theirs:
        assert {run.result for run in run_with_crashes(worker)} == {"hello\n"}
        run_worker(close)


def test_sleep_async_returns_while_the_clock_is_frozen(monkeypatch: pytest.MonkeyPatch) -> None:
    readings = iter([1.6e9] * 1000)  # a loop that waits for the clock runs out of readings instead of hanging
    with monkeypatch.context() as patch:
        patch.setattr(asyncio.BaseEventLoop, "time", lambda loop: next(readings))
        assert run_worker(lambda task: task.sleep_async(5)).slept_s == 5
