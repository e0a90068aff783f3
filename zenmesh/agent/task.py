"""The task that an agent's function receives."""

from __future__ import annotations

import inspect
import json
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from contextvars import Context
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Literal, TypedDict, TypeVar, TypeVarTuple, Unpack, cast, overload

from zenmesh.agent.attempt.directories import Directories
from zenmesh.agent.attempt.hooks import Hooks
from zenmesh.agent.attempt.lifetime import Attempt, TaskConnection
from zenmesh.agent.attempt.step_reports import Try
from zenmesh.agent.cancellation import CancelHandler, CancelHandlers
from zenmesh.agent.common.waiting import Runner, resolve_awaitable, run_blocking
from zenmesh.agent.conversion.round_trip import Use, encode
from zenmesh.agent.saved_state import SavedState, dump_saved, is_own_file
from zenmesh.agent.session import TaskSession
from zenmesh.agent.steps.blocking import off_loop
from zenmesh.agent.steps.calls import Call, run_call
from zenmesh.agent.steps.captures.actions import check_repetition
from zenmesh.agent.steps.captures.step_data import StepData
from zenmesh.agent.steps.context import TaskContext
from zenmesh.agent.steps.messages import Inbox, Sender
from zenmesh.agent.steps.once import refuse_generator
from zenmesh.agent.steps.questions import ask
from zenmesh.agent.steps.starts import run_start
from zenmesh.agent.steps.step_inspection import INFER
from zenmesh.agent.steps.steps import Step, run_step
from zenmesh.agent.steps.timers import MAX_SLEEP_S, sleep_durably
from zenmesh.agent_contract import is_reserved
from zenmesh.tracing.spans import span, trace_api

_MAX_KEY = 256  # characters in the key of a once-only action
_MAX_KEY_BYTES = 900  # in UTF-8; the request to the borrower must fit in 1 KiB
_MAX_TIMEOUT_S = 24 * 3600
_MAX_HANDLER_NAME = 200
_NEEDS_AWAIT = "task.{0} cannot await its action or happened callback: use `await task.{0}_async(...)`"

ASYNC_RUNNER = Runner(False, resolve_awaitable, off_loop)

T = TypeVar("T")
Args = TypeVarTuple("Args")


class _CallOptions(TypedDict, total=False):
    """The keyword arguments that the overloads of `Task.call` share."""

    name: str | None
    to: str | Sequence[str]
    retries: int
    deadline_s: float | None
    max_usd: float | None
    max_tokens: int | None
    schema: str | None
    session: str | None
    if_busy: Literal["queue", "cancel", "reject"] | None


class _AskOptions(TypedDict, total=False):
    """The keyword arguments that the overloads of `Task.ask` share."""

    name: str | None
    timeout: float | None
    to: Literal["caller"] | None


class _ReceiveOptions(TypedDict, total=False):
    """The keyword arguments that the overloads of `Task.receive` share."""

    timeout: float | None
    sender: Sender | None


class Task:
    """The task that is passed to an agent's function."""

    def __init__(
        self, node: TaskConnection, message: dict[str, Any], *, resumed: bool, hooks: Hooks | None = None
    ) -> None:
        self.id: str = message["id"]
        """The task ID."""
        self.key: str = message["key"]
        """The borrower's `--key`, with a suffix if another borrower of this pool has used the same key."""
        self.caller: str = message.get("caller", "")
        """The name of the swarm that submitted the task, or its ID if several swarms have used that name."""
        self.user: str | None = message.get("user")
        """The person for whom `caller` submitted the task, or `None`. Only the caller vouches for it."""
        self.revision: int = message.get("revision", 1)
        """The `revision` of the `@agent` that ran the task's first attempt. It is the same in every replay."""
        self.resumed = resumed
        """Whether another process or an earlier attempt started this task."""
        self._idempotency_key: str = message.get("idempotency_key", "")
        self._trace: dict[str, Any] = message.get("trace") or {}
        self._socket: str | None = message.get("socket") or os.environ.get("ZENMESH_SOCKET")
        self._after_file: str | None = message.get("after") or os.environ.get("ZENMESH_AFTER")
        self._directories = Directories(message)
        self._create_directories: Callable[[], None] = lambda: None  # only a shared process creates them
        self._saved_state = SavedState(self._directories, self._idempotency_key)
        self._attempt = Attempt(node, self.id)
        state_files = {path.name for path in self._directories["state"].glob("*")} if resumed else set()
        has_state = bool(state_files)
        self._context = TaskContext(self._attempt, message, hooks or Hooks(), self._directories, has_state=has_state)
        replay = self._context.replay
        replay.places.has_other_state = replay.checks.has_other_state = not all(map(is_own_file, state_files))
        self._handlers = CancelHandlers(self._context)
        self.input: Any = message["input"]
        """The input, decoded from JSON. Text input is a `str`."""
        self._inbox = Inbox(self._context)
        self._thread_contexts: dict[object, Context] = {}  # the context variables of its jobs, by thread of a pool
        self.session = TaskSession(self._context, message.get("session"))
        """The task's session, with its `name` and `state`. It is false if the task has none."""

    @cached_property
    def dir(self) -> Path:
        """The directory with the files that the borrower sent."""
        return self._use_directory("dir")

    @cached_property
    def out(self) -> Path:
        """The directory for files to return to the borrower."""
        return self._use_directory("out")

    @cached_property
    def state(self) -> Path:
        """A directory that moves with the task, and is kept for the next turn of a conversation."""
        self._context.replay.uses_saved_state = True
        return self._use_directory("state")

    def _use_directory(self, role: str) -> Path:
        self._create_directories()
        return self._directories[role]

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

        `None` if there is none. Once you have read it, `receive` continues after the messages that the task had
        received before that `save`.
        """
        self._inbox.skip_to(self._saved_state.read_counts())
        if (value := self._saved_state.read()) is not None:  # otherwise, its progress may be in other files
            self._context.replay.note_saved_value(json.dumps(value))
        return value

    def save(self, value: object) -> None:
        """Atomically replace the saved value, which must be JSON data whose keys are strings.

        Like `check`, this raises `Interrupted` if the task must stop.
        """
        self._create_directories()
        self._saved_state.write(text := dump_saved(value), self._inbox.counts())
        self._context.replay.note_saved_value(text)
        self._context.replay.note_save()
        self.check()

    def progress(self, done: float, note: str = "") -> None:
        """Report progress as a fraction from 0 to 1.

        Like `check`, this raises `Interrupted` if the task must stop.
        """
        self._attempt.send("progress", value=done, note=note)
        self.check()

    def say(self, text: str, *, kind: str = "text") -> None:
        """Send a line of live output to the borrower. `kind` is `"text"`, `"thought"` or `"tool"`."""
        self._attempt.send("output", kind=kind, text=text)

    def write(self, value: object) -> None:
        """Append a text fragment or another value to the task's stream, which clients read with `task.stream()`.

        The value arrives exactly as written, after conversion to JSON. This does not wait for the reader.

        Raises:
            Failed: The value exceeds 256 KiB as JSON, or this attempt's stream would exceed 1 MiB.
            TypeError: The value has no JSON form.
            ValueError: The value contains NaN, an infinity or invalid Unicode.
        """
        self._context.stream.write(value if isinstance(value, str) else encode(value, Use.RESULT).data)

    def event(self, kind: str, **fields: object) -> None:
        """Send a typed event, such as a tool call, a diff or a to-do list. See "Events" in the manual."""
        self._attempt.send("event", kind=kind, value=fields)

    def check(self) -> None:
        """Raise `Interrupted` if the task must stop. Call this, or a method that calls it, every few seconds."""
        self._attempt.check()

    def sleep(self, seconds: float, *, name: str | None = None) -> None:
        """Sleep, but raise `Interrupted` as soon as the task must stop. In async code, use `sleep_async`.

        With a `name`, the sleep is a step that ends `seconds` after it first started, in whichever attempt. It
        suspends the task like `ask`, so it can last for up to 366 days without occupying a slot.
        """
        run_blocking(self._sleep(seconds, name, blocking_runner("sleep")))

    async def sleep_async(self, seconds: float, *, name: str | None = None) -> None:
        """Like `sleep`, but without blocking the event loop. A named sleep can race against steps and questions."""
        await self._sleep(seconds, name, ASYNC_RUNNER)

    async def _sleep(self, seconds: float, name: str | None, runner: Runner) -> None:
        if hasattr(seconds, "total_seconds"):
            raise TypeError("the length of a sleep is a number of seconds: pass the timedelta's total_seconds()")
        if name is None:
            is_replaying = not self._context.replay.may_start
            await self._context.hooks.sleep(self._attempt, min(seconds, 0.01) if is_replaying else seconds, runner)
            return
        validate_key(name, "the name of a sleep")
        if not seconds <= MAX_SLEEP_S:
            raise ValueError(f"a named sleep can last at most {MAX_SLEEP_S} seconds")
        await sleep_durably(self._context, name, float(seconds), runner)

    def on_cancel(self, name: str, function: Callable[[*Args], object], *args: *Args) -> CancelHandler:
        """Register `function(*args)` to run if the task is cancelled, even while it is suspended.

        After a cancellation, the task's function is replayed without starting anything new. Its handlers then run as
        steps, newest first. They do not run if the task fails.

        Args:
            name: The name of the handler, 1 to 200 characters. It must be unique among the task's handlers.
            function: A plain function or, in an async agent, an async one. Its result is ignored.
            *args: The function's arguments.

        Returns:
            An object whose `withdraw()` method unregisters the handler.

        Raises:
            ValueError: `name` is invalid or already used, or the caller is inside a step.
        """
        validate_key(name, "the name of a handler")
        if len(name) > _MAX_HANDLER_NAME:
            raise ValueError(f"the name of a handler must have at most {_MAX_HANDLER_NAME} characters")
        if not callable(function):
            raise TypeError("on_cancel requires a function, followed by its arguments")
        if inspect.iscoroutinefunction(function) and self._attempt.on_interrupt is None:
            raise TypeError("an async on_cancel handler requires an async agent")
        return self._handlers.register(name, function, args)

    def idempotency_key(self, key: str) -> str:
        """Return an idempotency key for the action `key`, to pass to an external service.

        The result consists of 32 hexadecimal digits. It stays the same across attempts and lenders, and when the task
        is resubmitted with the same `--key`. It differs between actions, tasks and borrowers.
        """
        import hashlib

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
                is called again, but only once the earlier attempt is known to have stopped. It is also called if
                `action` raises an exception, which is then raised only if the action has not taken effect.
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
        return run_blocking(self._once(key, action, happened, timeout, blocking_runner("once")))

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
        return await self._once(key, action, happened, timeout, ASYNC_RUNNER)

    async def _once(
        self,
        key: str,
        action: Callable[[], object],
        happened: Callable[[], object] | None,
        limit: float | None,
        runner: Runner,
    ) -> bool:
        validate_key(key, "the key of a once-only action")
        _validate_timeout(limit)
        refuse_generator(key, action)
        context = self._context
        data = StepData(context.captures, key, action, is_once=True, note=f"once:{key}")
        await context.replay.prepare_action(key, runner, partial(context.actions.begin, key, data))
        allowed = action if context.replay.may_start else None

        def around_action() -> AbstractContextManager[object]:
            check_repetition(context.captures, key, happened)
            return data.running()

        with context.hooks.reporting(context.attempt, Try.after(key)), data.checking():
            has_run = await context.once.run(key, allowed, happened, limit, runner, around_action=around_action)
        return await context.replay.park(runner) if has_run is None else has_run

    def step(
        self,
        name: str,
        function: Callable[[*Args], T],
        *args: *Args,
        once: bool = False,
        happened: Callable[..., object] | None = None,
        timeout: float | None = None,
        result_type: Any = INFER,
        retries: int = 0,
        strict: bool | None = None,
    ) -> T:
        """Call `function(*args)`, store its result at the borrower, and return the result.

        A later attempt at this task returns the stored result without calling `function`. The result is converted
        to JSON and back in the first attempt too, and is refused if it would not come back unchanged.

        If `function` raises an exception, that is stored instead, and is raised again when the task resumes. The
        name can then be used again. A retry of a failed task calls `function` again.

        Args:
            name: The name of the step, 1 to 256 characters. A repeated name is numbered, except with `once`,
                inside another step, in a thread, or in a task that uses saved progress.
            function: The function to run. Use `functools.partial` to pass keyword arguments.
            *args: The function's arguments. Their data must be the same in every attempt.
            once: Run `function` at most once, like `Task.once`. Otherwise, a crash before the result has been
                stored repeats the call.
            happened: Used with `once`, if `function` raises an exception, or an earlier attempt started it but stored
                no result. It receives `args`, unless it has no parameters. It returns the result, or `None` or
                `False` if the action has not taken effect. Any other falsy value is an `UnknownOutcome`.
            timeout: The time limit in seconds. With `once`, the agent is killed when it expires, as in `Task.once`.
                Without `once`, it requires `step_async`, which cancels `function` and raises `TimeoutError`.
            result_type: The type of the result. Defaults to the return annotation of `function`. If there is none,
                the result is plain JSON data.
            retries: How many times to call `function` again after an exception or a timeout. The delay doubles from
                about a second to a minute, and is at least the exception's `retry_after_s`. `Failed(retry=False)` is
                not retried. With `once`, this requires `happened`, which is called before each retry.
            strict: `False` declares that the task's path does not depend on this step, as with an alert, a login or
                a log entry. Its data may then differ between attempts, an attempt may add or skip it, and it never
                blocks a retry. It cannot be used with `once`. The default is that of the agent.

        Raises:
            Failed: The result exceeds a limit.
            UnknownOutcome: See `Task.once`.
            TypeError: The result has no JSON form, or `function` is async. Use `step_async` for async functions.
            ValueError: `name` is invalid or already used, or the result does not match its type. With `once`, a
                result that cannot be converted is returned as it is, with a warning.
        """
        if inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(happened):
            raise TypeError(_NEEDS_AWAIT.format("step"))
        if timeout is not None and not once:
            raise ValueError("a blocking function cannot be cancelled, so `timeout` requires step_async or once=True")
        step = Step(
            name, function, args, once, happened, timeout, result_type, retries, strict=strict, may_repeat=not once
        )
        return cast("T", run_blocking(self._step(step, blocking_runner("step"))))

    @overload
    async def step_async(
        self,
        name: str,
        function: Callable[[*Args], Awaitable[T]],
        *args: *Args,
        once: bool = False,
        happened: Callable[..., object] | None = None,
        timeout: float | None = None,  # noqa: ASYNC109
        result_type: Any = INFER,
        retries: int = 0,
        strict: bool | None = None,
    ) -> T: ...

    @overload
    async def step_async(
        self,
        name: str,
        function: Callable[[*Args], T],
        *args: *Args,
        once: bool = False,
        happened: Callable[..., object] | None = None,
        timeout: float | None = None,  # noqa: ASYNC109
        result_type: Any = INFER,
        retries: int = 0,
        strict: bool | None = None,
    ) -> T: ...

    async def step_async(
        self,
        name: str,
        function: Callable[[*Args], object],
        *args: *Args,
        once: bool = False,
        happened: Callable[..., object] | None = None,
        timeout: float | None = None,  # noqa: ASYNC109  with `once`, the node enforces it
        result_type: Any = INFER,
        retries: int = 0,
        strict: bool | None = None,
    ) -> Any:
        """Like `step`, but without blocking the event loop. `function` and `happened` may return awaitables.

        Steps can run concurrently. A plain function runs in a thread, with a copy of the caller's context variables.
        If the task is cancelled or moves, `function` is cancelled or its thread is abandoned, unless `once` is set.
        """
        step = Step(
            name, function, args, once, happened, timeout, result_type, retries, strict=strict, may_repeat=not once
        )
        return await self._step(step, ASYNC_RUNNER)

    @overload
    async def call(
        self, type: str, input: object = None, *, result_type: type[T], **options: Unpack[_CallOptions]
    ) -> T: ...

    @overload
    async def call(
        self, type: str, input: object = None, *, result_type: Any = Any, **options: Unpack[_CallOptions]
    ) -> Any: ...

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
        schema: str | None = None,
        session: str | None = None,
        if_busy: Literal["queue", "cancel", "reject"] | None = None,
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
            schema: The `hash` from `Client.schema`. Only an agent with this schema, or a compatible one, is used.
            session: Run the subtask in this session. It must have the name of this task's session, or start with
                this task's `session_prefix`.
            if_busy: If that session has unfinished tasks, "queue" behind them, "cancel" them, or "reject" the call.

        Raises:
            zenmesh.TaskFailed: The subtask failed, or its result does not match `result_type`.
            zenmesh.TaskCancelled: Someone else cancelled the subtask.
            Failed: The borrower rejected the subtask, for example because no swarm lends such an agent.
        """
        call = Call(
            type, input, name, result_type, to, retries, deadline_s, max_usd, max_tokens, schema, session, if_busy
        )
        return await self._call(call, ASYNC_RUNNER)

    call_async = call  # for consistency with `step_async`

    @overload
    def call_sync(
        self, type: str, input: object = None, *, result_type: type[T], **options: Unpack[_CallOptions]
    ) -> T: ...

    @overload
    def call_sync(
        self, type: str, input: object = None, *, result_type: Any = Any, **options: Unpack[_CallOptions]
    ) -> Any: ...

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
        schema: str | None = None,
        session: str | None = None,
        if_busy: Literal["queue", "cancel", "reject"] | None = None,
    ) -> Any:
        """Like `call`, but blocks. Use this in a synchronous function."""
        call = Call(
            type, input, name, result_type, to, retries, deadline_s, max_usd, max_tokens, schema, session, if_busy
        )
        return run_blocking(self._call(call, blocking_runner("call")))

    async def _call(self, call: Call, runner: Runner) -> Any:
        if call.name is not None:
            validate_key(call.name, "the name of a call")
        with span(f"call {call.type}", {"zenmesh.task.type": call.type}, "CLIENT"):
            return await run_call(self._context, call, runner)

    async def start(
        self,
        type: str,
        input: object = None,
        *,
        delay_s: float | None = 0,
        name: str | None = None,
        to: str | Sequence[str] = (),
        retries: int = 0,
        deadline_s: float | None = None,
        max_usd: float | None = None,
        max_tokens: int | None = None,
        schema: str | None = None,
        session: str | None = None,
        if_busy: Literal["queue", "cancel", "reject"] | None = None,
    ) -> str:
        """Start a task that outlives this one, and return its ID without waiting for it.

        The task is started once, however often this task is replayed or retried. Like a call, it needs a
        `subtask_depth` of at least 1, and it stays within this task's permissions and spending limits.

        Args:
            delay_s: How many seconds the task waits before it runs. `deadline_s` counts from then. The other
                arguments are those of `call`.

        Raises:
            Failed: The borrower rejected the task, for example because no swarm lends such an agent.
        """
        call = Call(type, input, name, Any, to, retries, deadline_s, max_usd, max_tokens, schema, session, if_busy)
        return await self._start(call, delay_s, ASYNC_RUNNER)

    start_async = start

    def start_sync(
        self,
        type: str,
        input: object = None,
        *,
        delay_s: float | None = 0,
        name: str | None = None,
        to: str | Sequence[str] = (),
        retries: int = 0,
        deadline_s: float | None = None,
        max_usd: float | None = None,
        max_tokens: int | None = None,
        schema: str | None = None,
        session: str | None = None,
        if_busy: Literal["queue", "cancel", "reject"] | None = None,
    ) -> str:
        """Like `start`, but blocks until the task is stored. Use this in a synchronous function."""
        call = Call(type, input, name, Any, to, retries, deadline_s, max_usd, max_tokens, schema, session, if_busy)
        return run_blocking(self._start(call, delay_s, blocking_runner("start")))

    async def _start(self, call: Call, delay_s: float | None, runner: Runner) -> str:
        if call.name is not None:
            validate_key(call.name, "the name of a start")
        with span(f"start {call.type}", {"zenmesh.task.type": call.type}, "CLIENT"):
            return await run_start(self._context, call, 0 if delay_s is None else delay_s, runner)

    @overload
    def ask(self, text: str, *, answer_type: type[T], **options: Unpack[_AskOptions]) -> T: ...

    @overload
    def ask(self, text: str, *, answer_type: Any = str, **options: Unpack[_AskOptions]) -> Any: ...

    def ask(
        self,
        text: str,
        *,
        answer_type: Any = str,
        name: str | None = None,
        timeout: float | None = None,
        to: Literal["caller"] | None = None,
    ) -> Any:
        """Ask the borrower's user or program a question, and return the answer.

        The answer is stored like the result of a step, so no later attempt asks again. If it does not arrive within
        about a second and no other step is in progress, the task is suspended: this call raises `Interrupted`, and
        the slot becomes free. Once there is an answer, the function runs again from the top, on any lender. Put the
        work that precedes a question in steps, so that it is not repeated.

        Args:
            text: The question, up to 8,000 characters. It must be the same in every attempt.
            answer_type: The type of the answer, such as `bool`, a `Literal` or a pydantic model. The borrower
                refuses an answer that does not match it.
            name: Identifies the question within the task. By default, repeated questions are numbered like steps.
            timeout: How many seconds to wait, from when the question was first asked. By default there is no limit.
            to: With `"caller"`, the caller of a hosted agent or an A2A client sees and answers the question. They
                see no other question.

        Raises:
            AnswerTimeout: There was no answer within `timeout`. Later attempts raise it too.
            Failed: A limit was exceeded, or the answer `name` was given to a different text.
            ValueError: An argument is invalid, or `name` is already used.
        """
        return run_blocking(ask(self._context, text, answer_type, name, timeout, to, blocking_runner("ask")))

    @overload
    async def ask_async(self, text: str, *, answer_type: type[T], **options: Unpack[_AskOptions]) -> T: ...

    @overload
    async def ask_async(self, text: str, *, answer_type: Any = str, **options: Unpack[_AskOptions]) -> Any: ...

    async def ask_async(
        self,
        text: str,
        *,
        answer_type: Any = str,
        name: str | None = None,
        timeout: float | None = None,  # noqa: ASYNC109  the borrower enforces it, also while the task is suspended
        to: Literal["caller"] | None = None,
    ) -> Any:
        """Like `ask`, but without blocking the event loop. A suspension cancels the function's current `await`."""
        return await ask(self._context, text, answer_type, name, timeout, to, ASYNC_RUNNER)

    @overload
    def receive(self, name: str, *, message_type: type[T], **options: Unpack[_ReceiveOptions]) -> T: ...

    @overload
    def receive(self, name: str, *, message_type: Any = Any, **options: Unpack[_ReceiveOptions]) -> Any: ...

    def receive(
        self, name: str, *, message_type: Any = Any, timeout: float | None = None, sender: Sender | None = None
    ) -> Any:
        """Return the next message that a client has sent to this task with `send`, waiting for one if necessary.

        Each message is received once, in the order in which those with its name were stored. A wait suspends the
        task, like `ask`. A call that times out or is cancelled leaves its message for the next call.

        Args:
            name: The name that the sender uses, 1 to 100 characters. It can be received any number of times.
            message_type: The type of the message, like the `answer_type` of `ask`. A message that does not match it
                is refused, or skipped with a warning if it was sent before the wait began.
            timeout: How many seconds to wait, from when this call was first made. By default there is no limit.
            sender: A hosted agent must say who sends the message: the `"caller"`, or a client of the `"owner"`.

        Raises:
            MessageTimeout: No message arrived within `timeout`.
            Failed: A limit was exceeded.
            ValueError: An argument is invalid, or the caller is inside a step.
        """
        return run_blocking(self._inbox.receive(name, sender, message_type, timeout, blocking_runner("receive")))

    @overload
    async def receive_async(self, name: str, *, message_type: type[T], **options: Unpack[_ReceiveOptions]) -> T: ...

    @overload
    async def receive_async(
        self, name: str, *, message_type: Any = Any, **options: Unpack[_ReceiveOptions]
    ) -> Any: ...

    async def receive_async(
        self,
        name: str,
        *,
        message_type: Any = Any,
        timeout: float | None = None,  # noqa: ASYNC109  the borrower enforces it, also while the task is suspended
        sender: Sender | None = None,
    ) -> Any:
        """Like `receive`, but without blocking the event loop. It can race against steps and named sleeps."""
        return await self._inbox.receive(name, sender, message_type, timeout, ASYNC_RUNNER)

    @property
    def suspended(self) -> bool:
        """Whether the function is being interrupted to wait for an answer or a named sleep. Use it in `finally`."""
        return self._context.suspension.awaited is not None

    async def _step(self, step: Step, runner: Runner) -> Any:
        validate_key(step.name, "the name of a step")
        _validate_timeout(step.timeout)
        if type(step.retries) is not int or step.retries < 0:
            raise ValueError(f"retries must be a non-negative integer, not {step.retries!r}")
        if trace_api() is None:
            return await run_step(self._context, step, runner)
        is_replayed = True

        async def resolve(returned: object) -> object:
            nonlocal is_replayed
            is_replayed = False
            return await runner.resolve(returned)

        with span("step", {"zenmesh.step.name": step.name}) as traced:
            result = await run_step(self._context, step, runner._replace(resolve=resolve))
            traced.set_attribute("zenmesh.step.replayed", is_replayed)
            return result


def blocking_runner(method: str) -> Runner:
    """Return the runner for a blocking method of `Task`. Errors name the method."""
    return Runner(True, partial(_refuse_awaitable, method))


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
    if is_reserved(key):
        raise ValueError(f"{what} is reserved: {key!r}")


async def _refuse_awaitable(method: str, value: object) -> object:
    if not inspect.isawaitable(value):
        return value
    if stop := getattr(value, "close", None) or getattr(value, "cancel", None):
        stop()
    raise TypeError(_NEEDS_AWAIT.format(method))
