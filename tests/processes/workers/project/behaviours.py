"""The workers that `test_behaviours.py` runs. A task's input names one of these functions and its arguments."""

import argparse
import asyncio
import contextlib
import fcntl
import importlib
import importlib.resources
import inspect
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import zenmesh
from zenmesh.agent import Failed, agent


def dispatch(task):
    name, *arguments = task.input
    return globals()[name](task, *arguments)


async def dispatch_async(task):
    result = dispatch(task)
    return await result if inspect.isawaitable(result) else result


dispatch_in_trio = agent(loop="trio")(dispatch)
dispatch_async_in_trio = agent(loop="trio")(dispatch_async)


def echo(task, value):
    return value


# types


def return_model(task):
    from typed_workers import Ticket

    return [Ticket(id=7)]


def read_schema(task, type_):
    import zenmesh

    return zenmesh.connect().schema(type_)


# modules and arguments


def import_late(task, name):
    return importlib.import_module(name).__name__


def import_from_namespace(task):
    from namespace import part

    return part.__name__


def read_package_data(task):
    return importlib.resources.files("package").joinpath("data.txt").read_text()


def parse_arguments(task):
    argparse.ArgumentParser().parse_args()
    return sys.argv[1:]


# files


def read(task, path):
    return Path(path).read_text()


def use_scratch_file(task):
    Path("scratch.txt").write_text("scratch")
    return Path("scratch.txt").read_text()


def enter_deleted_directory(task):
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)


def copy_files(task):
    (task.out / "sub").mkdir()
    (task.out / "sub/copy").write_bytes((task.dir / "sent").read_bytes())
    (task.out / "inside").symlink_to("sub/copy")
    (task.out / "outside").symlink_to(task.dir / "sent")


# exits


class Fatal(BaseException):
    pass


class UnprintableError(Exception):
    def __str__(self):
        raise RuntimeError("no text")


ERRORS = {
    "base": lambda: Fatal("fatal"),
    "keyboard": KeyboardInterrupt,
    "cancelled": asyncio.CancelledError,
    "generator": GeneratorExit,
    "group": lambda: BaseExceptionGroup("several", [SystemExit(3), ValueError()]),
    "unprintable": UnprintableError,
    "delay": lambda: Failed("busy", retry_after_s=float("inf")),
    "huge": lambda: Failed("x" * (17 << 20)),
}


def call_exit(task, code):
    sys.exit(code)


def throw(task, name):
    raise ERRORS[name]()


def throw_without_stderr(task):
    with open(os.devnull, "w") as closed:
        sys.stderr = closed
    raise ValueError("unlogged")


def restore_stderr(task):
    sys.stderr = sys.__stderr__


def exit_in_forked_child(task):
    if not (child := os.fork()):
        sys.exit(7)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def use_task_in_forked_child(task):
    uses = [
        lambda: task.step("a", int),
        lambda: task.once("b", int),
        lambda: task.ask("c"),
        lambda: task.receive("d"),
        lambda: task.call_sync("e", ""),
    ]
    if not (child := os.fork()):
        refused = 0
        for use in uses:
            try:
                use()
            except Failed as error:
                refused += "forked child" in str(error)
        os._exit(refused if task.out.is_dir() else 0)
    return task.step("a", lambda: os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))


async def in_coroutine(task, name, *arguments):
    await task.sleep_async(0)
    return globals()[name](task, *arguments)


async def in_thread(task, name, *arguments):
    await asyncio.to_thread(globals()[name], task, *arguments)


async def in_gather(task, *arguments):
    await asyncio.gather(in_coroutine(task, *arguments), asyncio.sleep(600))


async def in_background(task, *arguments):
    background = asyncio.create_task(in_coroutine(task, *arguments))
    try:
        await asyncio.sleep(600)
    finally:
        background.cancel()


async def in_nursery(task, *arguments):
    import trio

    async with trio.open_nursery() as nursery:
        nursery.start_soon(in_coroutine, task, *arguments)


async def act_concurrently(task, count):
    acted = []

    async def act(number):
        acted.append(number)
        return number

    results = await asyncio.gather(*(task.step_async(f"act {n}", act, n, once=True) for n in range(count)))
    return [sum(results), len(acted)]


def crash_once(task, name):
    if task.resumed:
        return task.saved
    task.save("saved before the crash")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    signal.raise_signal(signal.Signals[name])
    raise AssertionError("the signal had no effect")


# limits


def nested_lists(task, depth):
    value = []
    for _ in range(depth - 1):
        value = [value]
    return value


def evaluate(task, expression):
    return eval(expression)


def once(task, expression):
    return task.once(eval(expression), list)


def block(task):
    task.say("started")
    silent, _other = socket.socketpair()
    silent.recv(1)


# cancellation


@contextlib.contextmanager
def _announced(task):
    try:
        task.say("started")
        yield
    finally:
        task.say("cleaned up")


def wait(task):
    with _announced(task):
        while True:
            task.check()
            time.sleep(0.01)


async def wait_async(task):
    with _announced(task):
        await asyncio.Event().wait()


def wait_with_subprocess(task):
    with open("lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        child = subprocess.Popen(["sleep", "600"], stdin=lock)  # holds the lock until it exits
    task.say("started")
    while child.poll() is None:
        task.sleep(0.02)


async def wait_with_subprocess_async(task):
    await asyncio.to_thread(wait_with_subprocess, task)


def take_lock(task):
    with open("lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    return "free"


def wait_for_file(task, path):
    task.say("started")
    while not os.path.exists(path):
        task.sleep(0.02)
    return "finished"


# streams


def write_all(task, values, error=""):
    for value in values:
        task.write(value)
    if error:
        raise RuntimeError(error)


def write_large(task, size, count):
    for _ in range(count):
        task.write("x" * size)


def write_and_wait(task, path):
    task.write("before")
    wait_for_file(task, path)
    task.write("after")


def store_steps(task, size):
    return [len(task.step(name, lambda: "x" * size, once=name == "once")) for name in ("plain", "once")]


def call_after_a_crash(task, type_):
    token = task.step("token", lambda: os.urandom(8).hex())
    echoed = task.call_sync(type_, ["echo", token])
    if not task.resumed:
        task.save(token)
        os._exit(1)
    with zenmesh.connect() as node:
        node.publish("alerts/resumed", token)
    return task.saved == token == echoed


def hash_a_word(task):
    return hash("zenmesh")


async def capture_a_random_order(task):
    customer, order = os.urandom(8).hex(), os.urandom(8).hex()
    await task.step_async("create", lambda: [customer, order])
    raise ConnectionError
