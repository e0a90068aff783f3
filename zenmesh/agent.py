"""Write an agent as a Python function.

```python
from zenmesh.agent import Task, agent

@agent(version="1")
def count(task: Task) -> int:
    return len(task.input.split())

count.run()
```

The return value is the task's result, and an exception fails the task. If the task is cancelled or the agent has to
move to another node, `progress`, `save`, `check`, `sleep` and `once` raise `Interrupted`. After a move, the function
is called again and can resume from `task.saved`.

This module implements the JSON-lines contract, so the pool needs `mode = "lines"`. It requires only the standard
library, and the node makes it importable for every agent.
"""

from __future__ import annotations

import inspect
import json
import os
import queue
import sys
import threading
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

__all__ = ["Agent", "Failed", "Interrupted", "Task", "UnknownOutcome", "agent"]

_SAVED = "zenmesh-saved.json"  # in the task's state directory
_MAX_KEY = 256  # characters in the key of a once-only action
_MAX_TIMEOUT_S = 24 * 3600
_POLL_S = 1.0  # the interval between requests while an earlier attempt may still be running an action
_WATCHDOG_S = 1.0  # after an action's timeout, the process exits by itself if the node has not killed it


class Failed(Exception):
    """Raise this to fail the task with a message and no traceback.

    `retry_after_s` asks the borrower to wait that many seconds before a retry.
    """

    def __init__(self, message: str, *, retry_after_s: float = 0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class UnknownOutcome(Failed):
    """An earlier attempt started a once-only action, and it is not safe to repeat or to skip it."""


class Interrupted(BaseException):
    """The task was cancelled, or the agent must exit.

    Let it propagate. It derives from `BaseException`, so `except Exception` does not catch it.
    """


class Task:
    """The task that is passed to an agent's function."""

    def __init__(self, node: _Node, message: dict[str, Any], *, resumed: bool) -> None:
        self.id: str = message["id"]
        """The task ID."""
        self.key: str = message["key"]
        """The borrower's `--key`, with a suffix if another borrower of this pool has used the same key."""
        self.input: Any = message["input"]
        """The input, decoded from JSON. Text input is a `str`."""
        self.dir = Path(message["dir"])
        """The directory with the files that the borrower sent."""
        self.out = Path(message["out"])
        """The directory for files to return to the borrower."""
        self.state = Path(message["state"])
        """A directory that moves with the task, and is kept for the next turn of a conversation."""
        self.resumed = resumed
        """Whether another process or an earlier attempt started this task."""
        self._node = node
        self._idempotency_key: str = message.get("idempotency_key", "")
        self._changes = node.changes  # guards the fields below
        self._interrupted = False
        self._ended = False
        self._calls: set[str] = set()  # the keys of the `once` calls in progress
        self._answers: dict[str, dict[str, Any] | None] = {}  # by key; None until the node has answered
        self._granted: set[str] = set()  # the keys of the actions that only this task may run now

    @property
    def after(self) -> list[dict[str, Any]]:
        """The tasks that this one depends on, each with `task`, `name`, `swarm`, `answer`, `diff` and `cut`."""
        try:
            return list(json.loads(Path(os.environ["ZENMESH_AFTER"]).read_bytes()))
        except (KeyError, FileNotFoundError):
            return []

    @property
    def saved(self) -> Any:
        """The last value passed to `save` in this task or an earlier turn of its conversation, or `None`."""
        try:
            return json.loads((self.state / _SAVED).read_bytes())
        except FileNotFoundError:
            return None

    def save(self, value: object) -> None:
        """Atomically replace the saved value, then call `check`. The value must be JSON-serializable."""
        partial = self.state / f"{_SAVED}.{threading.get_ident()}"
        partial.write_text(json.dumps(value))
        partial.replace(self.state / _SAVED)
        self.check()

    def progress(self, done: float, note: str = "") -> None:
        """Report progress as a fraction from 0 to 1, then call `check`."""
        self._node.send("progress", task=self.id, value=done, note=note)
        self.check()

    def say(self, text: str, *, kind: str = "text") -> None:
        """Send a line of live output to the borrower. `kind` is `"text"`, `"thought"` or `"tool"`."""
        self._node.send("output", task=self.id, kind=kind, text=text)

    def event(self, kind: str, **fields: object) -> None:
        """Send a typed event, such as a tool call, a diff or a to-do list. See "Events" in the manual."""
        self._node.send("event", task=self.id, kind=kind, value=fields)

    def check(self) -> None:
        """Raise `Interrupted` if the task must stop. Call this, or a method that calls it, every few seconds."""
        if self._interrupted:
            raise Interrupted

    def sleep(self, seconds: float) -> None:
        """Sleep, but raise `Interrupted` as soon as the task must stop."""
        self._changes.wait(lambda: self._interrupted, seconds)
        self.check()

    def idempotency_key(self, key: str) -> str:
        """Return an idempotency key for the action `key`, to pass to an external service.

        It consists of 32 hexadecimal digits. It is the same in every attempt and at every lender, and for a task
        that is submitted again with the same `--key`. It differs between actions, tasks and borrowers.
        """
        import hashlib

        if not self._idempotency_key:
            raise Failed("the lender's node is too old to provide idempotency keys: upgrade it")
        return hashlib.sha256(f"{self._idempotency_key}:{key}".encode()).hexdigest()[:32]

    def once(
        self,
        key: str,
        action: Callable[[], object],
        *,
        happened: Callable[[], bool] | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Run `action` at most once across all attempts at this task.

        If an earlier attempt started the action and may still be running it, for example during a network
        partition, this call waits. A request that has already reached an external service can still complete after
        its sender has stopped, so also pass `idempotency_key` to the service if it accepts one.

        Args:
            key: The name of the action within the task, 1 to 256 characters.
            action: The function to run. Its return value is ignored.
            happened: Returns whether the action has taken effect. It is called, possibly many times, if an earlier
                attempt started the action but did not report that it finished. `False` leads to a new call of
                `action` only after that attempt is known to have stopped.
            timeout: The most seconds that `happened` and `action` may take together, up to one day. After that, the
                agent is killed and the task is retried. This lets a retry proceed while the first lender is
                unreachable. Without it, the retry waits up to five minutes for that lender.

        Returns:
            `True` if this call ran `action`, `False` if it had already happened.

        Raises:
            UnknownOutcome: An earlier attempt started the action, and either there is no `happened`, or that
                attempt could not be confirmed to have stopped.
            TypeError: `action` or `happened` returned an awaitable.
        """
        if inspect.iscoroutinefunction(action) or inspect.iscoroutinefunction(happened):
            raise TypeError("a once-only action must be a plain function, not an async one")
        if not 0 < len(key) <= _MAX_KEY:
            raise ValueError(f"the key of a once-only action must have 1 to {_MAX_KEY} characters")
        if timeout is not None and not 0 < timeout <= _MAX_TIMEOUT_S:
            raise ValueError(f"timeout must be greater than 0 and at most {_MAX_TIMEOUT_S} seconds")
        self._changes.wait(lambda: self._claim(key))
        try:
            while True:
                self._request(key, timeout)
                self._changes.wait(lambda: self._answers[key] or self._interrupted or self._ended)
                before = self._take_answer(key)
                if before == "done":
                    return False
                with _watchdog(timeout if key in self._granted else None):
                    if before and happened is not None and happened():
                        self._report("done", key)
                        return False
                    if not before or (before == "unknown" and happened is not None):
                        action()
                        self._report("done", key)
                        return True
                if before != "running":
                    raise UnknownOutcome(_explain_unknown(key, before))
                self._changes.wait(lambda: self._interrupted, _POLL_S)
        finally:
            self._unclaim(key)

    def _claim(self, key: str) -> bool:
        """Start a `once` call, unless another one with this key is in progress."""
        is_free = key not in self._calls
        self._calls.add(key)
        return is_free

    def _unclaim(self, key: str) -> None:
        with self._changes:
            self._calls.remove(key)
            if self._answers.get(key):
                del self._answers[key]
            if key in self._granted:
                self._report("release", key)

    def _request(self, key: str, timeout: float | None) -> None:
        """Ask for the grant, unless the request of an abandoned call is still open."""
        with self._changes:
            self.check()
            if key not in self._answers and not self._ended:
                self._node.send("effect", key=key, poll=True, timeout_s=None if timeout is None else float(timeout))
            self._answers.setdefault(key, None)

    def _take_answer(self, key: str) -> str:
        """Return the state of the earlier grant, or "" if there was none."""
        with self._changes:
            if (answer := self._answers.pop(key)) is None:
                self.check()
                raise Interrupted  # the task has ended, and this call is left over from it
        return "" if answer["granted"] else answer.get("before", "unconfirmed")

    def _report(self, op: str, key: str) -> None:
        with self._changes:
            self._node.send(op, key=key)
            self._granted.discard(key)

    def _on_answer(self, answer: dict[str, Any]) -> None:
        key = answer["key"]
        with self._changes:
            if answer["granted"] or answer.get("before") == "unknown":
                self._granted.add(key)
            if key in self._calls and not (self._interrupted or self._ended):
                self._answers[key] = answer
                return
            if key not in self._calls:
                self._answers.pop(key, None)
            if key in self._granted:
                self._report("release", key)

    def _interrupt(self) -> None:
        with self._changes:
            self._interrupted = True

    def _end(self) -> None:
        """Refuse further grants. The outcome must wait for `_granted` to empty, because it releases them all."""
        with self._changes:
            self._ended = True


def _explain_unknown(key: str, before: str) -> str:
    if before == "unknown":
        return f"an earlier attempt started {key!r}, and its outcome is unknown: pass happened= to check it"
    return (
        f"an earlier attempt started {key!r}, and may still be running it: its lender is unreachable, "
        "or the borrower's node is too old to confirm that it stopped"
    )


@contextmanager
def _watchdog(timeout: float | None) -> Iterator[None]:
    """Exit the process if the block outlasts `timeout`. This covers a node that hangs, or is too old to do it."""
    if timeout is None:
        yield
        return
    timer = threading.Timer(timeout + _WATCHDOG_S, os._exit, (1,))
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


class _Changes:
    """A lock for state that threads share. Leaving `with changes:` wakes everything that waits for that state."""

    def __init__(self) -> None:
        self._condition = threading.Condition()

    def __enter__(self) -> None:
        self._condition.acquire()

    def __exit__(self, *error: object) -> None:
        self._condition.notify_all()
        self._condition.release()

    def wait(self, is_ready: Callable[[], object], timeout: float | None = None) -> None:
        """Block until `is_ready`, which is called with the lock held, returns true or the timeout expires."""
        with self._condition:
            self._condition.wait_for(is_ready, timeout)


class _Node:
    """The connection to the node. It takes over standard input and output, so that `print` cannot corrupt it."""

    def __init__(self) -> None:
        sys.stdout.flush()
        self._input = os.fdopen(os.dup(0), "rb")
        self._output = os.fdopen(os.dup(1), "wb")
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        os.dup2(2, 1)
        self._writing = threading.Lock()
        self.changes = _Changes()
        self.tasks: queue.SimpleQueue[Task | None] = queue.SimpleQueue()
        self.draining = False

    def send(self, op: str, **members: object) -> None:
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
                    with self.changes:
                        self.tasks.put(task)
                elif op == "effect" and task is not None:
                    task._on_answer(message)
                elif op == "cancel" and task is not None and message["task"] == task.id:
                    task._interrupt()
                elif op == "drain":
                    break
        finally:
            self.draining = True
            if task is not None:
                task._interrupt()
            with self.changes:
                self.tasks.put(None)


class Agent:
    """A function that performs tasks. Create one with the `agent` decorator, and start it with `run`."""

    def __init__(self, work: Callable[[Task], object], ready: dict[str, object]) -> None:
        self.work = work
        """The decorated function."""
        self._ready = ready

    def run(self) -> None:
        """Perform tasks one at a time, until the node stops or the agent moves."""
        if os.isatty(0):
            sys.exit('this program is a zenmesh agent: add it to a pool with mode = "lines", and the node starts it')
        node = _Node()
        node.send("ready", **self._ready)
        threading.Thread(target=node.listen, daemon=True).start()
        for task in iter(node.tasks.get, None):
            try:
                node.send("result", task=task.id, value=self._result(task))
            except Interrupted:
                if not node.draining:
                    node.send("error", task=task.id, message="cancelled")
            except Failed as error:
                node.send("error", task=task.id, message=str(error), retry_after_s=error.retry_after_s)
            except Exception as error:
                traceback.print_exc()
                node.send("error", task=task.id, message=f"{type(error).__name__}: {error}")

    def _result(self, task: Task) -> object:
        try:
            value = self.work(task)
            if inspect.iscoroutine(value):
                import asyncio

                return asyncio.run(value)
            return value
        finally:
            task._end()
            task._changes.wait(lambda: not task._granted)


def agent(
    *, version: str = "1", programs: Sequence[str] = (), variables: Sequence[str] = ()
) -> Callable[[Callable[[Task], object]], Agent]:
    """Turn a function, plain or async, into an `Agent`.

    Args:
        version: The version of the saved state. A running task moves only to an agent with the same version.
        programs: Programs that the destination of a move must have.
        variables: Environment variables that the destination of a move must have.
    """
    dependencies = {"programs": list(programs), "variables": list(variables)}
    return lambda work: Agent(work, {"version": version, "state": True, "dependencies": dependencies})
