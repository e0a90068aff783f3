"""Write an agent as one function. This module speaks the `lines` contract for it.

    from zenmesh.agent import Task, agent

    @agent(version="1")
    def count(task: Task) -> int:
        return len(task.input.split())

    count.run()

The function's value is the task's result, and an exception fails the task. `progress`, `save`, `check`, `sleep` and
`once` raise `Interrupted` when the task is cancelled or the agent must move. After a move the function is called
again, and finds what it saved in `task.saved`.

It needs the standard library alone. The node makes it importable for every agent.
"""

from __future__ import annotations

import inspect
import json
import os
import queue
import sys
import threading
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

__all__ = ["Agent", "Failed", "Interrupted", "Task", "UnknownOutcome", "agent"]

_SAVED = "zenmesh-saved.json"  # in the task's state directory
_MAX_KEY = 256  # characters of an effect's key


class Failed(Exception):
    """Fail the task with this message. `retry_after_s` asks the borrower to wait before it tries again."""

    def __init__(self, message: str, *, retry_after_s: float = 0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class UnknownOutcome(Failed):
    """An earlier attempt began a once-only action, and did not say that it finished."""


class Interrupted(BaseException):
    """The task was cancelled, or the agent must exit. Let it propagate: it is a `BaseException`."""


class Task:
    """One task, as the agent's function sees it."""

    def __init__(self, node: _Node, message: dict[str, Any], *, resumed: bool) -> None:
        self.id: str = message["id"]
        self.key: str = message["key"]  # the same in every attempt
        self.input: Any = message["input"]
        self.dir = Path(message["dir"])  # the files that the borrower sent
        self.out = Path(message["out"])  # files for the borrower
        self.state = Path(message["state"])  # moves with the task, and stays for the next turn of a conversation
        self.resumed = resumed  # another process or attempt began this task
        self._node = node
        self._interrupted = threading.Event()
        self._answers: queue.SimpleQueue[dict[str, Any] | None] = queue.SimpleQueue()
        self._asking = threading.Lock()

    @property
    def after(self) -> list[dict[str, Any]]:
        """The tasks that this one ran after, each with `task`, `name`, `swarm`, `answer`, `diff` and `cut`."""
        try:
            return list(json.loads(Path(os.environ["ZENMESH_AFTER"]).read_bytes()))
        except (KeyError, FileNotFoundError):
            return []

    @property
    def saved(self) -> Any:
        """The last value given to `save`, in this task or an earlier turn of its conversation; else None."""
        try:
            return json.loads((self.state / _SAVED).read_bytes())
        except FileNotFoundError:
            return None

    def save(self, value: object) -> None:
        """Replace the saved value atomically, then call `check`. The value must be JSON."""
        partial = self.state / f"{_SAVED}.{threading.get_ident()}"
        partial.write_text(json.dumps(value))
        partial.replace(self.state / _SAVED)
        self.check()

    def progress(self, done: float, note: str = "") -> None:
        """Report how much is done, from 0 to 1, then call `check`."""
        self._node.say("progress", task=self.id, value=done, note=note)
        self.check()

    def say(self, text: str, *, kind: str = "text") -> None:
        """Show the borrower a line now. `kind` is "text", "thought" or "tool"."""
        self._node.say("output", task=self.id, kind=kind, text=text)

    def event(self, kind: str, **fields: object) -> None:
        """Show the borrower a tool call, a diff or a to-do list. The manual's page "Events" has kinds and fields."""
        self._node.say("event", task=self.id, kind=kind, value=fields)

    def check(self) -> None:
        """Raise `Interrupted` if the task must stop. Call this, or a method that does, every few seconds."""
        if self._interrupted.is_set():
            raise Interrupted

    def sleep(self, seconds: float) -> None:
        """Wait, but raise `Interrupted` as soon as the task must stop."""
        self._interrupted.wait(seconds)
        self.check()

    def once(self, key: str, action: Callable[[], object], *, happened: Callable[[], bool] | None = None) -> bool:
        """Call `action` unless an attempt at this task has done so. Return True if it was called now.

        If an earlier attempt died during the action, `happened` must tell whether it took effect. Without
        `happened`, this raises `UnknownOutcome`.
        """
        if len(key) > _MAX_KEY:
            raise ValueError(f"the key of a once-only action has at most {_MAX_KEY} characters")
        if inspect.iscoroutinefunction(action):
            raise TypeError("a once-only action must be a plain function, not an async one")
        with self._asking:
            self.check()
            self._node.say("effect", key=key)
            answer = self._answers.get()
        if answer is None:
            raise Interrupted
        due = bool(answer["granted"])
        if not due:
            if answer.get("before") == "done":
                return False
            if happened is None:
                raise UnknownOutcome(f"an earlier attempt began {key!r}, and its outcome is unknown")
            due = not happened()
        if due:
            action()
        self._node.say("done", key=key)
        return due

    def _interrupt(self) -> None:
        self._interrupted.set()
        self._answers.put(None)


class _Node:
    """The channel to the node. It takes over standard input and output, so that nothing else can write to it."""

    def __init__(self) -> None:
        sys.stdout.flush()
        self._input = os.fdopen(os.dup(0), "rb")
        self._output = os.fdopen(os.dup(1), "wb")
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        os.dup2(2, 1)
        self._writing = threading.Lock()
        self.tasks: queue.SimpleQueue[Task | None] = queue.SimpleQueue()
        self.draining = False

    def say(self, op: str, **members: object) -> None:
        text = json.dumps({"op": op, **members}, allow_nan=False, ensure_ascii=False)
        line = text.encode(errors="strict" if op == "result" else "replace")
        with self._writing:
            self._output.write(line + b"\n")
            self._output.flush()

    def listen(self) -> None:
        """Read the node's messages until `drain` arrives or the input closes."""
        task, resumed = None, False
        try:
            for message in map(json.loads, self._input):
                op = message["op"]
                if op == "start":
                    resumed = message["resume"]
                elif op == "task":
                    task, resumed = Task(self, message, resumed=resumed or message.get("resume", False)), False
                    self.tasks.put(task)
                elif op == "effect" and task is not None:
                    task._answers.put(message)
                elif op == "cancel" and task is not None and message["task"] == task.id:
                    task._interrupt()
                elif op == "drain":
                    break
        finally:
            self.draining = True
            if task is not None:
                task._interrupt()
            self.tasks.put(None)


class Agent:
    """A function that does tasks. `run` serves the node with it."""

    def __init__(self, work: Callable[[Task], object], ready: dict[str, object]) -> None:
        self.work = work
        self._ready = ready

    def run(self) -> None:
        """Take one task after another, until the node stops or the agent moves."""
        if os.isatty(0):
            sys.exit('this is a zenmesh agent: a node starts it, from a pool with mode = "lines"')
        node = _Node()
        node.say("ready", **self._ready)
        threading.Thread(target=node.listen, daemon=True).start()
        for task in iter(node.tasks.get, None):
            try:
                node.say("result", task=task.id, value=self._result(task))
            except Interrupted:
                if not node.draining:
                    node.say("error", task=task.id, message="cancelled")
            except Failed as error:
                node.say("error", task=task.id, message=str(error), retry_after_s=error.retry_after_s)
            except Exception as error:
                traceback.print_exc()
                node.say("error", task=task.id, message=f"{type(error).__name__}: {error}")

    def _result(self, task: Task) -> object:
        value = self.work(task)
        if inspect.iscoroutine(value):
            import asyncio

            return asyncio.run(value)
        return value


def agent(
    *, version: str = "1", programs: Sequence[str] = (), variables: Sequence[str] = ()
) -> Callable[[Callable[[Task], object]], Agent]:
    """Turn a function, plain or async, into an `Agent`.

    A task moves only to an agent of the same `version`, on a machine that has these `programs` and environment
    `variables`.
    """
    dependencies = {"programs": list(programs), "variables": list(variables)}
    return lambda work: Agent(work, {"version": version, "state": True, "dependencies": dependencies})
