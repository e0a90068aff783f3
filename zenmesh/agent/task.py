"""The task that an agent's function receives."""

from __future__ import annotations

import inspect
import json
import os
import re
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, TypeVar, cast, overload

from zenmesh.agent.blocking import off_loop
from zenmesh.agent.calls import Call, run_call
from zenmesh.agent.errors import Failed, Interrupted, UnknownOutcome, exit_as_failure
from zenmesh.agent.questions import ask
from zenmesh.agent.step_signatures import INFER
from zenmesh.agent.steps import MAX_RESULT, MAX_SMALL, Runner, Step, Steps, TaskConnection, Wait
from zenmesh.agent.stream import RECORDED_WRITES, exceeded_limit
from zenmesh.agent.suspension import Suspension
from zenmesh.agent.values import to_json
from zenmesh.agent.waiting import resolve_awaitable
from zenmesh.tracing.spans import span

SAVED_FILE = "zenmesh-saved.json"  # in the task's state directory
_MAX_KEY = 256  # characters in the key of a once-only action
_MAX_KEY_BYTES = 900  # in UTF-8; the request to the borrower must fit in 1 KiB
_MAX_TIMEOUT_S = 24 * 3600
_POLL_S = 1.0  # the interval between requests while an earlier attempt may still be running an action
_NEEDS_AWAIT = "task.{0} cannot await its action or happened callback: use `await task.{0}_async(...)`"
_WATCHDOG_S = 1.0  # the process exits this long after an action's timeout, if the node has not killed it by then
_HASH_SUFFIX = re.compile(r":[0-9a-f]{16}(:\d+)?$")  # adapters append it; span names should not be unique

T = TypeVar("T")


class Task:
    """The task that is passed to an agent's function."""

    def __init__(self, node: TaskConnection, message: dict[str, Any], *, resumed: bool) -> None:
        self.id: str = message["id"]
        """The task ID."""
        self.key: str = message["key"]
        """The borrower's `--key`, with a suffix if another borrower of this pool has used the same key."""
        self.input: Any = message["input"]
        """The input, decoded from JSON. Text input is a `str`."""
        self.caller: str = message.get("caller", "")
        """The name of the swarm that submitted the task, or its ID if several swarms have used that name."""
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
        self._trace: dict[str, Any] = message.get("trace") or {}
        self._socket: str | None = message.get("socket") or os.environ.get("ZENMESH_SOCKET")
        self._after_file: str | None = message.get("after") or os.environ.get("ZENMESH_AFTER")
        self._written, self._writing = 0, threading.Lock()  # the bytes in its stream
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
        self._has_steps: bool = message.get("steps", False)  # a node that supports steps also supports streams
        max_result = MAX_RESULT if message.get("large_steps") else MAX_SMALL
        self._steps = Steps(self, is_supported=self._has_steps, max_result=max_result)
        self._suspension = Suspension(self)

    @property
    def after(self) -> list[dict[str, Any]]:
        """The tasks that this task depends on.

        Each is a dictionary with the keys `task`, `name`, `swarm`, `answer`, `diff` and `cut`. `cut` is true if the
        content was truncated.
        """
        try:
            return list(json.loads(Path(self._after_file).read_bytes())) if self._after_file else []
        except FileNotFoundError:
            return []

    @property
    def saved(self) -> Any:
        """The last value passed to `save` in this task or in an earlier turn of its conversation.

        `None` if there is none.
        """
        try:
            return json.loads((self.state / SAVED_FILE).read_bytes())
        except FileNotFoundError:
            return None

    def save(self, value: object) -> None:
        """Atomically replace the saved value, which must be JSON-serializable.

        Like `check`, this raises `Interrupted` if the task must stop.
        """
        partial = self.state / f"{SAVED_FILE}.{threading.get_ident()}"
        partial.write_text(json.dumps(value))
        partial.replace(self.state / SAVED_FILE)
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

    def write(self, value: object) -> None:
        """Append a text fragment or another value to the task's stream, which clients read with `task.stream()`.

        The value arrives exactly as written, after conversion to JSON. This does not wait for the reader.

        Raises:
            Failed: The value exceeds 256 KiB as JSON, this attempt's stream would exceed 1 MiB, or the lender's node
                is too old.
            TypeError: The value has no JSON form.
            ValueError: The value contains NaN, an infinity or invalid Unicode.
        """
        if not self._has_steps:
            raise Failed("the lender's node is too old to forward a stream: the lender must upgrade zenmesh")
        data = value if isinstance(value, str) else to_json(value)
        size = len(json.dumps(data, ensure_ascii=False).encode())
        with self._writing:
            if error := exceeded_limit(size, self._written):
                raise Failed(error)
            self._written += size + 1
        for writes in RECORDED_WRITES.get():
            writes.append(data)
        self._node.send("write", task=self.id, value=data)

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
            raise TypeError(_NEEDS_AWAIT.format("once"))
        resolve = partial(_refuse_awaitable, "once")
        return run_blocking(self._once(key, action, happened, timeout, self._wait_blocking, resolve))

    async def once_async(
        self,
        key: str,
        action: Callable[[], object],
        *,
        happened: Callable[[], bool | Awaitable[bool]] | None = None,
        timeout: float | None = None,  # noqa: ASYNC109  the node enforces it, also if this process hangs
    ) -> bool:
        """Like `once`, but waits without blocking the event loop. `action` and `happened` may return awaitables.

        Both are called on the event loop. To run a blocking function in a thread, use `step_async` with `once=True`.

        If the task is cancelled or moves while `action` is running, the cancellation is delayed until `action`
        returns.
        """
        return await self._once(key, action, happened, timeout, self._changes.wait_async, resolve_awaitable)

    def step(
        self,
        name: str,
        function: Callable[..., T],
        *args: object,
        once: bool = False,
        happened: Callable[..., object] | None = None,
        timeout: float | None = None,
        result_type: Any = INFER,
    ) -> T:
        """Call `function(*args)`, store its result at the borrower, and return the result.

        A later attempt at this task returns the stored result without calling `function`. If `function` raises an
        exception, nothing is stored. The result is converted to JSON and back in the first attempt too, so every
        attempt receives the same value.

        Args:
            name: The name of the step, 1 to 256 characters. It must be unique within the task.
            function: The function to run. Use `functools.partial` to pass keyword arguments.
            *args: The function's arguments. Their data must be the same in every attempt.
            once: Run `function` at most once, like `Task.once`. Otherwise, a crash before the result has been
                stored repeats the call.
            happened: Used with `once`, if an earlier attempt started `function` but stored no result. It receives
                `args`, unless it has no parameters. It returns the result, or `None` or `False` if the action has not
                taken effect.
            timeout: The time limit in seconds. With `once`, the agent is killed when it expires, as in `Task.once`.
                Without `once`, it requires `step_async`, which cancels `function` and raises `TimeoutError`.
            result_type: The type of the result. Defaults to the return annotation of `function`. If there is none,
                the result is plain JSON data.

        Raises:
            Failed: The result exceeds a limit, the borrower's node is too old, or an earlier attempt stored this
                step with different arguments.
            UnknownOutcome: See `Task.once`.
            TypeError: The result has no JSON form, or `function` is async. Use `step_async` for async functions.
            ValueError: `name` is invalid or already used, or the result does not match its type. With `once`, a
                result that cannot be converted is returned as it is, with a warning.
        """
        if inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(happened):
            raise TypeError(_NEEDS_AWAIT.format("step"))
        if timeout is not None and not once:
            raise ValueError("a blocking function cannot be cancelled, so `timeout` requires step_async or once=True")
        runner = Runner(self._wait_blocking, partial(_refuse_awaitable, "step"))
        step = Step(name, function, args, once, happened, timeout, result_type)
        return cast("T", run_blocking(self._step(step, runner)))

    @overload
    async def step_async(
        self,
        name: str,
        function: Callable[..., Awaitable[T]],
        *args: object,
        once: bool = False,
        happened: Callable[..., object] | None = None,
        timeout: float | None = None,  # noqa: ASYNC109
        result_type: Any = INFER,
    ) -> T: ...

    @overload
    async def step_async(
        self,
        name: str,
        function: Callable[..., T],
        *args: object,
        once: bool = False,
        happened: Callable[..., object] | None = None,
        timeout: float | None = None,  # noqa: ASYNC109
        result_type: Any = INFER,
    ) -> T: ...

    async def step_async(
        self,
        name: str,
        function: Callable[..., object],
        *args: object,
        once: bool = False,
        happened: Callable[..., object] | None = None,
        timeout: float | None = None,  # noqa: ASYNC109  with `once`, the node enforces it
        result_type: Any = INFER,
    ) -> Any:
        """Like `step`, but without blocking the event loop. `function` and `happened` may return awaitables.

        Steps can run concurrently. A plain function runs in a thread, with a copy of the caller's context variables.
        If the task is cancelled or moves, `function` is cancelled or its thread is abandoned, unless `once` is set.
        """
        step = Step(name, function, args, once, happened, timeout, result_type)
        return await self._step(step, Runner(self._changes.wait_async, resolve_awaitable, off_loop))

    async def call(
        self,
        type: str,
        input: object = None,
        *,
        name: str | None = None,
        result_type: Any = Any,
        to: str | Sequence[str] = (),
        retries: int = 0,
        deadline_s: float | None = None,
        max_usd: float | None = None,
        max_tokens: int | None = None,
    ) -> Any:
        """Run another agent as a subtask, and return its result. This task needs a `subtask_depth` of at least 1.

        A call is a step: a later attempt waits for the same subtask, or receives its stored result or failure. The
        subtask's cost counts against this task's limits. Cancelling the call or this task cancels the subtask.

        Args:
            type: The agent type.
            input: The subtask's input, such as JSON data or a pydantic model.
            name: The name of the step. By default, it is derived from `type` and `input`.
            result_type: Validate the result, and convert it to this type.
            to: The swarms that may run the subtask. By default, those that may run this task.
            retries: How many times to retry the subtask if its agent reports an error.
            deadline_s: Fail the subtask if it has not finished after this many seconds.
            max_usd: The subtask's spending limit, in US dollars.
            max_tokens: The subtask's token limit.

        Raises:
            zenmesh.TaskFailed: The subtask failed, or its result does not match `result_type`.
            zenmesh.TaskCancelled: Someone else cancelled the subtask.
            Failed: The borrower rejected the subtask, for example because no swarm lends such an agent.
        """
        call = Call(type, input, name, result_type, to, retries, deadline_s, max_usd, max_tokens)
        return await self._call(call, self._changes.wait_async)

    def call_sync(
        self,
        type: str,
        input: object = None,
        *,
        name: str | None = None,
        result_type: Any = Any,
        to: str | Sequence[str] = (),
        retries: int = 0,
        deadline_s: float | None = None,
        max_usd: float | None = None,
        max_tokens: int | None = None,
    ) -> Any:
        """Like `call`, but blocks. Use this in a synchronous function."""
        call = Call(type, input, name, result_type, to, retries, deadline_s, max_usd, max_tokens)
        return run_blocking(self._call(call, self._wait_blocking))

    async def _call(self, call: Call, wait: Wait) -> Any:
        if call.name is not None:
            validate_key(call.name, "the name of a call")
        with span(f"call {call.type}", {"zenmesh.task.type": call.type}, "CLIENT"):
            return await run_call(self, call, wait)

    def ask(self, text: str, *, answer_type: Any = str, name: str | None = None, timeout: float | None = None) -> Any:
        """Ask the borrower's user or program a question, and return the answer.

        The answer is stored like the result of a step, so no later attempt asks again. If it does not arrive within
        about a second and no other step is in progress, the task is suspended: this call raises `Interrupted`, and
        the slot becomes free. Once there is an answer, the function runs again from the top, on any lender. Put the
        work that precedes a question in steps, so that it is not repeated.

        Args:
            text: The question, up to 8,000 characters. It must be the same in every attempt.
            answer_type: The type of the answer, such as `bool`, a `Literal` or a pydantic model. The borrower
                refuses an answer that does not match it.
            name: Identifies the question within the task. It is needed only to ask the same text more than once.
            timeout: How many seconds to wait, from when the question was first asked. By default there is no limit.

        Raises:
            AnswerTimeout: There was no answer within `timeout`. Later attempts raise it too.
            Failed: A limit was exceeded, a node is too old, or the answer `name` was given to a different text.
            ValueError: An argument is invalid, or this attempt has already asked the question.
        """
        return run_blocking(ask(self, text, answer_type, name, timeout, self._wait_blocking))

    async def ask_async(
        self,
        text: str,
        *,
        answer_type: Any = str,
        name: str | None = None,
        timeout: float | None = None,  # noqa: ASYNC109  the borrower enforces it, also while the task is suspended
    ) -> Any:
        """Like `ask`, but without blocking the event loop. A suspension cancels the function's current `await`."""
        return await ask(self, text, answer_type, name, timeout, self._changes.wait_async)

    @property
    def suspended(self) -> bool:
        """Whether the function is being interrupted in order to wait for an answer. Use it in a `finally` block."""
        return self._suspension.awaited is not None

    async def _step(self, step: Step, runner: Runner) -> Any:
        validate_key(step.name, "the name of a step")
        _validate_timeout(step.timeout)

        is_replayed = True

        async def resolve(returned: object) -> object:
            nonlocal is_replayed
            is_replayed = False
            return self._suspension.accept_result(await runner.resolve(returned))

        with span(f"step {_HASH_SUFFIX.sub('', step.name)}", {"zenmesh.step.name": step.name}) as traced:
            result = await self._steps.run(step, runner._replace(resolve=resolve))
            if traced is not None:
                traced.set_attribute("zenmesh.step.replayed", is_replayed)
            return result

    def _call_step(self, step: Step) -> object:
        """Call a step's function. `zenmesh.testing` overrides this."""
        return step.function(*step.args)

    async def _wait_blocking(self, is_ready: Callable[[], object], seconds: float | None = None) -> None:
        self._changes.wait(is_ready, seconds)

    async def _once(
        self,
        key: str,
        action: Callable[[], object],
        happened: Callable[[], object] | None,
        limit: float | None,
        wait: Callable[..., Awaitable[None]],
        resolve: Callable[[object], Awaitable[object]],
        report_done: Callable[[], None] | None = None,
    ) -> bool:
        """Implement `once`, `once_async` and once-only steps. A step reports its result in `report_done`.

        This coroutine suspends only inside the `wait` and `resolve` callbacks.
        """
        validate_key(key, "the key of a once-only action")
        _validate_timeout(limit)
        report_done = report_done or partial(self._report, "done", key)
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
                        report_done()
                        return False
                    if not before or (before == "unknown" and happened is not None):
                        await resolve(action())
                        report_done()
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
            self._end_action(key)

    def _end_action(self, key: str) -> None:
        with self._changes:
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
            self._failure = exit_as_failure(error)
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


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that blocks its thread instead of suspending."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast("T", stop.value)
    raise AssertionError("unreachable: the blocking version of a method must never await")


def _validate_timeout(timeout: float | None) -> None:
    if timeout is not None and not 0 < timeout <= _MAX_TIMEOUT_S:
        raise ValueError(f"timeout must be greater than 0 and at most {_MAX_TIMEOUT_S} seconds")


def validate_key(key: object, what: str) -> None:
    """Reject a key that would not reach the borrower unchanged, because the response would never match it."""
    if not isinstance(key, str):
        raise TypeError(f"{what} must be a string, not {type(key).__name__}")
    try:
        size = len(key.encode())
    except UnicodeEncodeError:
        raise ValueError(f"{what} must be valid Unicode, got {key!r}") from None
    if not 0 < len(key) <= _MAX_KEY or size > _MAX_KEY_BYTES:
        raise ValueError(f"{what} must have 1 to {_MAX_KEY} characters, and at most {_MAX_KEY_BYTES} bytes")


async def _refuse_awaitable(method: str, value: object) -> object:
    if not inspect.isawaitable(value):
        return value
    if stop := getattr(value, "close", None) or getattr(value, "cancel", None):
        stop()
    raise TypeError(_NEEDS_AWAIT.format(method))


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
