"""Write an agent as a Python function.

```python
from zenmesh.agent import Task, agent

@agent(version="1")
def count(task: Task) -> int:
    return len(task.input.split())

count.run()
```

The return value is the task's result, and an exception or `sys.exit` fails the task. If the task is cancelled or the
agent has to move to another node, `progress`, `save`, `check`, `sleep` and `once` raise `Interrupted`. After a move,
the function is called again and can resume from `task.saved`.

The function can be `async`. All tasks of a process then share one event loop, asyncio or trio, and a cancellation or
a move cancels the current `await`.

This module implements the JSON-lines contract, so the pool needs `mode = "lines"`. It requires only the standard
library, and the node makes it importable for every agent.
"""

from __future__ import annotations

import errno
import inspect
import io
import json
import os
import select
import signal
import sys
import threading
import traceback
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, BinaryIO, Literal

__all__ = ["Agent", "Failed", "Interrupted", "Task", "UnknownOutcome", "agent"]

_SAVED = "zenmesh-saved.json"  # in the task's state directory
_MAX_KEY = 256  # characters in the key of a once-only action
_MAX_KEY_BYTES = 900  # in UTF-8; the request to the borrower must fit in 1 KiB
_MAX_MESSAGE = 64 * 1024  # characters of an error message; the node kills an agent that sends an oversized line
_MAX_TIMEOUT_S = 24 * 3600
_POLL_S = 1.0  # the interval between requests while an earlier attempt may still be running an action
_NEEDS_AWAIT = "task.once cannot await its action or happened callback: use `await task.once_async(...)`"
_CLOSED_STATE = Path("/home/agent")  # the task's state directory in a closed sandbox
_NO_NETWORK = (
    ". The agent runs in a closed sandbox, which can reach only its pool's allow_hosts, through $HTTPS_PROXY."
    " To allow more, the lender can run `zenmesh lend` with --add-host HOST:PORT, or with --open"
)
_RELATIVE_PATH = (
    ". The agent has its own working directory, so relative paths do not refer to your project. Use an absolute path,"
    " or send the file with the task and open it in task.dir"
)
_HIDDEN_PATH = (
    ". The closed sandbox hides the lender's files. To expose one, pass its path to `lend` as read= or --read"
)
_WATCHDOG_S = 1.0  # the process exits this long after an action's timeout, if the node has not killed it by then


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
        self._pid = os.getpid()
        self._failure: BaseException | None = None  # replaces the async function's outcome
        self._is_unwinding = False  # `Interrupted` was raised, or the function's `await` was cancelled
        self._on_interrupt: Callable[[], object] | None = None  # cancels an async function; any thread may call it
        self._calls: set[str] = set()  # the keys of the `once` calls in progress
        self._answers: dict[str, dict[str, Any] | None] = {}  # by key; None until the node has answered
        self._granted: set[str] = set()  # the keys of the actions that only this task may run now

    @property
    def after(self) -> list[dict[str, Any]]:
        """The tasks that this task depends on.

        Each is a dictionary with the keys `task`, `name`, `swarm`, `answer`, `diff` and `cut`. `cut` is true if the
        content was truncated.
        """
        try:
            return list(json.loads(Path(os.environ["ZENMESH_AFTER"]).read_bytes()))
        except (KeyError, FileNotFoundError):
            return []

    @property
    def saved(self) -> Any:
        """The last value passed to `save` in this task or in an earlier turn of its conversation.

        `None` if there is none.
        """
        try:
            return json.loads((self.state / _SAVED).read_bytes())
        except FileNotFoundError:
            return None

    def save(self, value: object) -> None:
        """Atomically replace the saved value, which must be JSON-serializable.

        Like `check`, this raises `Interrupted` if the task must stop.
        """
        partial = self.state / f"{_SAVED}.{threading.get_ident()}"
        partial.write_text(json.dumps(value))
        partial.replace(self.state / _SAVED)
        self.check()

    def progress(self, done: float, note: str = "") -> None:
        """Report progress as a fraction from 0 to 1.

        Like `check`, this raises `Interrupted` if the task must stop.
        """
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
            self._is_unwinding = True
            raise Interrupted

    def sleep(self, seconds: float) -> None:
        """Sleep, but raise `Interrupted` as soon as the task must stop. In async code, use `sleep_async`."""
        self._changes.wait(lambda: self._interrupted, seconds)
        self.check()

    async def sleep_async(self, seconds: float) -> None:
        """Like `sleep`, but without blocking the event loop."""
        await self._changes.wait_async(lambda: self._interrupted, seconds)
        self.check()

    def idempotency_key(self, key: str) -> str:
        """Return an idempotency key for the action `key`, to pass to an external service.

        The result consists of 32 hexadecimal digits. It stays the same across attempts and lenders, and when the task
        is resubmitted with the same `--key`. It differs between actions, tasks and borrowers.
        """
        import hashlib

        if not self._idempotency_key:
            raise Failed("the lender's node is too old to provide idempotency keys: the lender must upgrade zenmesh")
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
                attempt started the action but did not report that it finished. If it returns `False`, `action`
                is called again, but only once the earlier attempt is known to have stopped.
            timeout: The time limit in seconds for `happened` and `action` combined, at most one day. When it expires,
                the agent is killed and the task is retried. A timeout lets a retry proceed while the first lender is
                unreachable. Without a timeout, the retry waits up to five minutes for that lender.

        Returns:
            `True` if this call ran `action`, `False` if it had already happened.

        Raises:
            UnknownOutcome: An earlier attempt started the action, and either there is no `happened`, or that
                attempt could not be confirmed to have stopped.
            TypeError: `key` is not a string, or `action` or `happened` returned an awaitable. Use `once_async` for
                awaitables.
            ValueError: `key` or `timeout` is invalid.
        """
        if inspect.iscoroutinefunction(action) or inspect.iscoroutinefunction(happened):
            raise TypeError(_NEEDS_AWAIT)

        async def wait(is_ready: Callable[[], object], seconds: float | None = None) -> None:
            self._changes.wait(is_ready, seconds)

        try:
            self._once(key, action, happened, timeout, wait, _refuse_awaitable).send(None)
        except StopIteration as stop:
            return bool(stop.value)
        raise AssertionError("unreachable: the blocking version of once() must never await")

    async def once_async(
        self,
        key: str,
        action: Callable[[], object],
        *,
        happened: Callable[[], bool | Awaitable[bool]] | None = None,
        timeout: float | None = None,  # noqa: ASYNC109  the node enforces it, also if this process hangs
    ) -> bool:
        """Like `once`, but without blocking the event loop. `action` and `happened` may return awaitables.

        If the task is cancelled or moves while `action` is running, the cancellation is delayed until `action`
        returns.
        """
        return await self._once(key, action, happened, timeout, self._changes.wait_async, _resolve)

    async def _once(
        self,
        key: str,
        action: Callable[[], object],
        happened: Callable[[], object] | None,
        limit: float | None,
        wait: Callable[..., Awaitable[None]],
        resolve: Callable[[object], Awaitable[object]],
    ) -> bool:
        """Implement both `once` and `once_async`.

        This coroutine suspends only inside the `wait` and `resolve` callbacks.
        """
        _validate_key(key)
        if limit is not None and not 0 < limit <= _MAX_TIMEOUT_S:
            raise ValueError(f"timeout must be greater than 0 and at most {_MAX_TIMEOUT_S} seconds")
        await wait(lambda: self._claim(key))
        try:
            while True:
                self._request(key, limit)
                await wait(lambda: self._answers[key] or self._interrupted or self._ended)
                before = self._take_answer(key)
                if before == "done":
                    return False
                with self._enforce(limit if key in self._granted else None):
                    if before and happened is not None and await resolve(happened()):
                        self._report("done", key)
                        return False
                    if not before or (before == "unknown" and happened is not None):
                        await resolve(action())
                        self._report("done", key)
                        return True
                if before != "running":
                    raise UnknownOutcome(_explain_unknown(key, before))
                await wait(lambda: self._interrupted, _POLL_S)
        finally:
            self._unclaim(key)

    def _enforce(self, timeout: float | None) -> AbstractContextManager[None]:
        """Return a context manager that enforces an action's timeout. `zenmesh.testing` overrides this."""
        return _watchdog(timeout)

    def _claim(self, key: str) -> bool:
        """Mark a `once` call with this key as in progress. Return False if such a call is already in progress."""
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
        """Ask the node for permission to run the once-only action `key`.

        If an earlier call sent this request and was interrupted before it read the response, the request is not sent
        again.
        """
        with self._changes:
            self.check()
            if key not in self._answers and not self._ended:
                self._node.send("effect", key=key, poll=True, timeout_s=None if timeout is None else float(timeout))
            self._answers.setdefault(key, None)

    def _take_answer(self, key: str) -> str:
        """Consume the node's response to a request to run a once-only action.

        Return the state in which an earlier attempt left the action, or "" if no attempt has started it.
        """
        with self._changes:
            if (answer := self._answers.pop(key)) is None:
                self.check()
                raise Interrupted  # the task has ended, and this call is left over from it
        return "" if answer["granted"] else answer.get("before", "unconfirmed")

    def _report(self, op: str, key: str) -> None:
        with self._changes:
            self._node.send(op, key=key)
            self._granted.discard(key)
            self._cancel_soon()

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
            self._cancel_soon()

    def _abort(self, error: BaseException) -> None:
        """Cancel the agent's async function and fail the task with `error`, unless it is already being stopped."""
        if not self._interrupted:
            self._failure = _exit_as_failure(error)
            self._interrupt()

    def _cancel_soon(self) -> None:
        if self._interrupted and self._on_interrupt is not None:
            self._on_interrupt()

    def _cancel(self, cancel: Callable[[], object]) -> None:
        """Cancel the agent's async function, unless it is running a once-only action or was already cancelled.

        A second cancellation would interrupt the function's `finally` blocks.
        """
        with self._changes:
            if not (self._granted or self._is_unwinding or self._ended):
                self._is_unwinding = True
                cancel()

    def _end(self) -> None:
        """Mark the task as ended, so that no new once-only action can start.

        Actions that have already started (`_granted`) may still be running. The caller must wait for them before it
        reports the task's outcome to the node, because that report ends the task's permission to run them.
        """
        with self._changes:
            self._ended = True


def _validate_key(key: object) -> None:
    """Reject a key that would not reach the borrower unchanged, because the response would never match it."""
    if not isinstance(key, str):
        raise TypeError(f"the key of a once-only action must be a string, not {type(key).__name__}")
    try:
        size = len(key.encode())
    except UnicodeEncodeError:
        raise ValueError(f"the key of a once-only action must be valid Unicode, got {key!r}") from None
    if not 0 < len(key) <= _MAX_KEY or size > _MAX_KEY_BYTES:
        raise ValueError(
            f"the key of a once-only action must have 1 to {_MAX_KEY} characters, and at most {_MAX_KEY_BYTES} bytes"
        )


async def _resolve(value: object) -> object:
    """Await `value` until the result is no longer awaitable."""
    while inspect.isawaitable(value):
        value = await value
    return value


async def _refuse_awaitable(value: object) -> object:
    if not inspect.isawaitable(value):
        return value
    if stop := getattr(value, "close", None) or getattr(value, "cancel", None):
        stop()
    raise TypeError(_NEEDS_AWAIT)


def _running_trio() -> Any:
    """Return the trio module if the caller is a trio task, otherwise None."""
    if (trio := sys.modules.get("trio")) is not None:
        with suppress(RuntimeError):
            trio.lowlevel.current_task()
            return trio
    return None


def _thread_safe(callback: Callable[[], object]) -> Callable[[], None]:
    """Return a function that any thread can call to run `callback` in the current event loop."""
    if trio := _running_trio():
        schedule = trio.lowlevel.current_trio_token().run_sync_soon
    else:
        import asyncio

        schedule = asyncio.get_running_loop().call_soon_threadsafe

    def call() -> None:
        with suppress(RuntimeError):  # the loop has closed
            schedule(callback)

    return call


async def _wait_for_event(event: Any, seconds: float | None) -> None:
    if trio := _running_trio():
        with trio.move_on_after(float("inf") if seconds is None else seconds):
            await event.wait()
        return
    import asyncio

    timer = None if seconds is None else asyncio.get_running_loop().call_later(seconds, event.set)
    try:
        await event.wait()
    finally:
        if timer is not None:
            timer.cancel()


def _explain_unknown(key: str, before: str) -> str:
    if before == "unknown":
        return (
            f"an earlier attempt started {key!r}, and its outcome is unknown: pass a `happened` callback to check"
            " whether it completed"
        )
    return (
        f"an earlier attempt started {key!r}, and may still be running it: that attempt's lender is unreachable, or"
        " the borrower's node is too old to confirm that the attempt stopped"
    )


@contextmanager
def _watchdog(timeout: float | None) -> Iterator[None]:
    """Exit the process if the block takes longer than `timeout`, plus a grace period.

    This is a fallback. The node normally enforces the timeout, but the node may hang, or run a version that does not
    support timeouts.
    """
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
    """A lock for state that is shared between threads.

    Releasing the lock wakes all threads and async tasks that are waiting for the state to change.
    """

    def __init__(self) -> None:
        self._condition = threading.Condition()
        self._wakers: list[Callable[[], None]] = []

    def __enter__(self) -> None:
        self._condition.acquire()

    def __exit__(self, *error: object) -> None:
        self._condition.notify_all()
        while self._wakers:
            self._wakers.pop()()
        self._condition.release()

    def wait(self, is_ready: Callable[[], object], timeout: float | None = None) -> None:
        """Block until the `is_ready` callback returns true or the timeout expires.

        The callback runs with the lock held.
        """
        with self._condition:
            self._condition.wait_for(is_ready, timeout)

    async def wait_async(self, is_ready: Callable[[], object], seconds: float | None = None) -> None:
        """Like `wait`, but without blocking the event loop."""
        if trio := _running_trio():
            new_event, clock = trio.Event, trio.current_time
        else:
            import asyncio

            new_event, clock = asyncio.Event, asyncio.get_running_loop().time
        deadline = None if seconds is None else clock() + seconds
        while True:
            wake = _thread_safe((event := new_event()).set)
            with self._condition:
                if is_ready():
                    return
                self._wakers.append(wake)
            try:
                await _wait_for_event(event, None if deadline is None else max(0, deadline - clock()))
            finally:
                with self._condition, suppress(ValueError):
                    self._wakers.remove(wake)
            if deadline is not None and clock() >= deadline:
                return


def _encode(op: str, members: dict[str, object]) -> bytes:
    """Encode a message for the node as JSON.

    Invalid Unicode characters are replaced, except in a "result" message, where they raise an error.
    """
    text = json.dumps({"op": op, **members}, allow_nan=False, ensure_ascii=False)
    return text.encode(errors="strict" if op == "result" else "replace")


class _CooperativeInput(io.FileIO):
    """Waits for data in `select`. If gevent has turned threads into greenlets, a blocking read stops them all."""

    def readinto(self, buffer: Any) -> int | None:
        with suppress(ValueError):  # the descriptor is too high for `select`
            select.select([self.fileno()], [], [])
        return super().readinto(buffer)


@cache
def _claim_standard_streams() -> tuple[BinaryIO, BinaryIO]:
    """Reserve standard input and output for the connection to the node, and return them.

    Other code and subprocesses then read from /dev/null and print to standard error, and cannot corrupt the protocol.
    """
    if os.isatty(0):
        sys.exit('this program is a zenmesh agent: add it to a pool with mode = "lines", and the node will start it')
    sys.stdout.flush()
    streams = io.BufferedReader(_CooperativeInput(os.dup(0))), os.fdopen(os.dup(1), "wb")
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    os.dup2(2, 1)
    return streams


def _has_child_process() -> bool:
    """Return True if this process has a child that it has not waited for. The child's status is not consumed."""
    if not hasattr(os, "waitid"):  # macOS, before Python 3.13
        return False
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


class _Node:
    """The connection to the node, over standard input and output."""

    def __init__(self) -> None:
        self._input, self._output = _claim_standard_streams()
        self._directory = ""
        with suppress(OSError):  # it has been deleted
            self._directory = os.getcwd()
        self._writing = threading.Lock()
        self.changes = _Changes()
        self.tasks: deque[Task | None] = deque()  # None: there will be no more
        self.draining = False

    def send(self, op: str, **members: object) -> None:
        line = _encode(op, members)
        with self._writing:
            self._output.write(line + b"\n")
            self._output.flush()

    def take_task(self) -> Task | None:
        """Remove the next task from the queue, and undo any `os.chdir` of the previous task."""
        if (task := self.tasks.popleft()) is not None:
            with suppress(OSError):
                os.chdir(self._directory)
        return task

    def confirm_cancellation(self, task: Task) -> None:
        """Report that a cancelled task has stopped, or make the agent exit if a subprocess may still be running.

        When the agent exits, the node kills its descendants, ends the task, and starts a new process.
        """
        if not _has_child_process():
            self.send("error", task=task.id, message="cancelled")
            return
        self.send("output", task=task.id, kind="text", text="[zenmesh] restarting the agent to stop its subprocesses")
        with self.changes:
            self.tasks.append(None)

    def listen(self) -> None:
        """Read and handle the node's messages, until the node sends `drain` or closes standard input."""
        task, resumed = None, False
        try:
            for message in map(json.loads, self._input):
                op = message["op"]
                if op == "start":
                    resumed = message["resume"]
                elif op == "task":
                    task, resumed = Task(self, message, resumed=resumed or message.get("resume", False)), False
                    with self.changes:
                        self.tasks.append(task)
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
                self.tasks.append(None)


class Agent:
    """A function that performs tasks. Create one with the `agent` decorator, and start it with `run`."""

    def __init__(self, work: Callable[[Task], object], ready: dict[str, object], loop: str = "asyncio") -> None:
        self.work = work
        """The decorated function."""
        self._ready = ready
        self._loop = loop
        self._executor: Any = None  # asyncio's default thread pool, if `run` owns the loop
        self._task: Task | None = None  # the latest task in the event loop

    def run(self) -> None:
        """Perform tasks one at a time, until the node stops or the agent moves.

        If the function is async, the event loop starts with the first task and keeps running between tasks.
        """
        if self._loop == "trio":
            import trio  # before the agent reports that it is ready
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            with suppress(ValueError):  # this is not the main thread
                signal.signal(signal.SIGINT, _on_sigint)
        node = self._connect()
        while True:
            node.changes.wait(lambda: node.tasks)
            if (task := node.take_task()) is None:
                return
            with _reporting_errors(node, task):
                try:
                    value = self.work(task)
                    if inspect.isawaitable(value):
                        break
                except BaseException:
                    _finish(task)
                    raise
                _finish(task)
                node.send("result", task=task.id, value=value)
        if self._loop == "trio":
            trio.run(self._serve, node, (task, value))
            return
        import asyncio

        async def serve() -> None:
            await self._replace_executor()
            await self._serve(node, (task, value))

        if asyncio.isfuture(value):  # it already belongs to a loop
            _run_until_complete(value.get_loop(), serve(), lambda: self._task)
        else:
            _run_asyncio(serve(), lambda: self._task)

    async def run_async(self) -> None:
        """Like `run`, but in the caller's asyncio or trio event loop.

        Use this to open connections before the first task, and to close them after the last.
        """
        await self._serve(self._connect(), None)

    def _connect(self) -> _Node:
        node = _Node()
        node.send("ready", **self._ready)
        threading.Thread(target=node.listen, daemon=True).start()
        return node

    async def _serve(self, node: _Node, started: tuple[Task, object] | None) -> None:
        """Perform tasks in the running event loop.

        If the agent's function has already been called for a task, pass that task and the returned awaitable as
        `started`. That task is finished first.
        """
        if started is not None:
            await self._perform(node, started[0], lambda task: started[1])
        while True:
            await node.changes.wait_async(lambda: node.tasks)
            if (task := node.take_task()) is None:
                return
            await self._perform(node, task, self.work)

    async def _perform(self, node: _Node, task: Task, work: Callable[[Task], object]) -> None:
        self._task = task
        get_result = await _run_cancellable(task, work)
        task._end()
        await node.changes.wait_async(lambda: not task._granted)
        if task._interrupted and self._executor is not None:
            await self._replace_executor()
        with _reporting_errors(node, task):
            node.send("result", task=task.id, value=get_result())

    async def _replace_executor(self) -> None:
        """Replace asyncio's default thread pool, and wait for the old pool's threads to finish.

        This is needed because cancelling `asyncio.to_thread` does not stop its thread. A thread left over from one
        task could otherwise write to the next task's files.
        """
        import asyncio
        from concurrent.futures import ThreadPoolExecutor

        old, self._executor = self._executor, ThreadPoolExecutor(thread_name_prefix="asyncio")
        asyncio.get_running_loop().set_default_executor(self._executor)
        if old is not None:
            await asyncio.to_thread(old.shutdown)


def _finish(task: Task) -> None:
    task._end()
    task._changes.wait(lambda: not task._granted)


def _run_asyncio(main: Coroutine[Any, Any, Any], get_task: Callable[[], Task | None]) -> Any:
    """Like `asyncio.run`, but using `_run_until_complete`."""
    import asyncio

    if not hasattr(asyncio, "Runner"):  # an agent's interpreter may be older than Python 3.11
        return asyncio.run(main)
    with asyncio.Runner() as runner:
        return _run_until_complete(runner.get_loop(), main, get_task)


def _run_until_complete(loop: Any, main: Coroutine[Any, Any, Any], get_task: Callable[[], Task | None]) -> Any:
    """Run `main` in an asyncio loop. If another coroutine calls `sys.exit`, fail the current task and continue.

    asyncio raises `SystemExit` and `KeyboardInterrupt` from the loop itself, bypassing the agent's function.
    """
    future = loop.create_task(main)
    while True:
        try:
            return loop.run_until_complete(future)
        except (SystemExit, KeyboardInterrupt) as error:
            if future.done() or (task := get_task()) is None or task._ended or _ends_process(error, task):
                raise
            task._abort(error)


async def _run_cancellable(task: Task, work: Callable[[Task], object]) -> Callable[[], object]:
    """Run `work` until it finishes or the task is interrupted.

    Return a function that, when called, returns the result of `work` or raises its exception.
    """
    outcome: Callable[[], object] = partial(_raise, Interrupted())

    async def run(cancel: Callable[[], object], cancelled: type[BaseException]) -> None:
        nonlocal outcome
        with task._changes:
            task._on_interrupt = _thread_safe(partial(task._cancel, cancel))
            task._cancel_soon()
        try:
            value = await _resolve(work(task))
            outcome = lambda: value  # noqa: E731
        except BaseException as error:
            if isinstance(error, cancelled) or _ends_process(error, task):
                raise
            if not any(isinstance(one, cancelled) for one in _leaves(error)):
                outcome = partial(_raise, error)
            elif not task._interrupted:
                raise

    if trio := _running_trio():
        with trio.CancelScope() as scope:
            await run(scope.cancel, trio.Cancelled)
        return outcome
    import asyncio

    child: asyncio.Task[None] = asyncio.ensure_future(run(lambda: child.cancel(), asyncio.CancelledError))
    try:
        await asyncio.wait([child])
    finally:
        if child.cancel():  # the caller of `run_async` was cancelled
            await asyncio.wait([child])
    if task._failure is not None:
        return partial(_raise, task._failure)
    if child.cancelled() and not task._interrupted:
        return partial(_raise, Failed("the agent's function was cancelled by its own code"))
    return outcome


def _raise(error: BaseException) -> None:
    raise error


def _leaves(error: BaseException) -> list[BaseException]:
    """Return the individual exceptions in an exception group. For any other exception, return just that exception."""
    if not any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__):  # or its backport
        return [error]
    return [leaf for inner in error.exceptions for leaf in _leaves(inner)]  # type: ignore[attr-defined]


def _is_network_unreachable(error: BaseException) -> bool:
    """Return True if `error`, or an exception that led to it, is a failed host name lookup or a missing route."""
    import socket

    chain = [error]
    for link in chain:
        if isinstance(link, socket.gaierror) or (isinstance(link, OSError) and link.errno == errno.ENETUNREACH):
            return True
        if (cause := link.__cause__ or link.__context__) is not None:
            chain.extend(leaf for leaf in _leaves(cause) if leaf not in chain)
    return False


def _advice(error: BaseException, task: Task) -> str:
    """Return a hint to append to the message of an error that the agent's environment may have caused, or ""."""
    is_closed = task.state == _CLOSED_STATE
    if is_closed and _is_network_unreachable(error):
        return _NO_NETWORK
    if not isinstance(error, FileNotFoundError) or not isinstance(error.filename, (str, bytes, os.PathLike)):
        return ""
    if any(frame.f_globals.get("__name__") == "subprocess" for frame, _ in traceback.walk_tb(error.__traceback__)):
        return ""  # the name of a program
    path = Path(os.fsdecode(error.filename))
    if {task.dir, task.out, task.state} & {*path.parents}:
        return ""
    return ("" if path.is_absolute() else _RELATIVE_PATH) + (_HIDDEN_PATH if is_closed else "")


def _on_sigint(number: int, frame: object) -> None:
    """Act like Python's default handler. This one appears in tracebacks, so `_ends_process` can recognize it."""
    raise KeyboardInterrupt


def _ends_process(error: BaseException, task: Task) -> bool:
    """Return True if `error` must end the process instead of failing the task.

    This applies in a child that the function has forked, and to an exit that a signal caused. For example, a machine
    that is shutting down sends SIGTERM, and the task must then resume elsewhere.
    """
    if os.getpid() != task._pid:
        return True
    handlers = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    codes = [getattr(getattr(handler, "func", handler), "__code__", None) for handler in handlers]
    for leaf in _leaves(error):
        if isinstance(leaf, KeyboardInterrupt) and _on_sigint not in handlers:
            return True
        frames = traceback.walk_tb(leaf.__traceback__)
        if isinstance(leaf, (SystemExit, KeyboardInterrupt)) and any(frame.f_code in codes for frame, _ in frames):
            return True
    return False


def _exit_as_failure(error: BaseException) -> BaseException:
    """Convert `SystemExit` to `Failed`, and return any other exception unchanged.

    Even status 0 is a failure, because the rest of the function was skipped and there is no result.
    """
    if not isinstance(error, SystemExit):
        return error
    argument = "" if error.code is None else repr(error.code)
    failure = Failed(f"the agent's function called sys.exit({argument}) instead of returning a result")
    failure.__cause__ = error
    return failure


@contextmanager
def _reporting_errors(node: _Node, task: Task) -> Iterator[None]:
    """Catch exceptions from the block, and report them to the node as the task's error.

    An exception that escaped would end the process, and the task would be retried as if the agent had crashed.
    Exception groups, as raised by task groups and nurseries, are unwrapped first.
    """
    try:
        yield
    except BaseException as error:
        if _ends_process(error, task):
            raise
        first = (leaves := _leaves(error))[0]
        if task._interrupted and any(isinstance(one, (Interrupted, SystemExit)) for one in leaves):
            if not node.draining:
                node.confirm_cancellation(task)
            return
        if not isinstance(first, Failed):
            with suppress(Exception):  # the function may have closed or replaced sys.stderr
                traceback.print_exc()
        try:
            _send_error(node, task, _exit_as_failure(first))
        except Exception as problem:  # for example, from a faulty `__str__`
            message = f"{type(first).__name__} (reporting it raised {type(problem).__name__}: {problem})"
            node.send("error", task=task.id, message=message)


def _send_error(node: _Node, task: Task, error: BaseException) -> None:
    text = str(error)[:_MAX_MESSAGE]
    if isinstance(error, Failed):
        node.send("error", task=task.id, message=text, retry_after_s=error.retry_after_s)
    else:
        node.send("error", task=task.id, message=f"{type(error).__name__}: {text}{_advice(error, task)}")


def agent(
    *,
    version: str = "1",
    programs: Sequence[str] = (),
    variables: Sequence[str] = (),
    loop: Literal["asyncio", "trio"] = "asyncio",
) -> Callable[[Callable[[Task], object]], Agent]:
    """Turn a function, plain or async, into an `Agent`.

    Args:
        version: The version of the saved state. A running task moves only to an agent with the same version.
        programs: Programs that must be installed on a node for the agent to move there.
        variables: Environment variables that must be set on a node for the agent to move there.
        loop: The event loop in which `Agent.run` runs an async function.
    """
    if loop not in ("asyncio", "trio"):
        raise ValueError(f'loop must be "asyncio" or "trio", not {loop!r}')
    dependencies = {"programs": list(programs), "variables": list(variables)}
    return lambda work: Agent(work, {"version": version, "state": True, "dependencies": dependencies}, loop)
