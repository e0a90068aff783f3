"""Runs an agent's function for each task, in an event loop if it is async."""

from __future__ import annotations

import inspect
import signal
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial, wraps
from typing import Any, Literal, cast, overload

from zenmesh.agent.current import CURRENT_TASK, shared_slots
from zenmesh.agent.process.attempt_span import AttemptSpan
from zenmesh.agent.process.conclusion import call_function, report_result
from zenmesh.agent.process.connection import Connection
from zenmesh.agent.process.context_variables import call_in_own_context, isolate_thread_pools
from zenmesh.agent.process.event_loop import run_asyncio, run_cancellable, run_until_complete
from zenmesh.agent.process.failures import on_sigint, reporting_errors
from zenmesh.agent.task import Task
from zenmesh.agent.typed_function import adapt_function, describe_function, find_default_parameter
from zenmesh.agent_contract import MAX_REVISION

MAX_CONCURRENCY = 1000


class Agent:
    """A function that performs tasks. Create one with the `agent` decorator, and start it with `run`."""

    def __init__(
        self,
        work: Callable[..., object],
        ready: dict[str, object],
        loop: str = "asyncio",
        strict: bool = True,
        on_warning: str = "fail",
    ) -> None:
        self.is_hosted = ready.get("hosted") is True
        """Whether the function runs only as a hosted agent."""
        self.revision = cast("int", ready.get("revision", 1))
        """The `Task.revision` of the tasks that start with this code."""
        self.work = _with_checks(adapt_function(work), strict, on_warning)
        """The decorated function. It takes only the task, because a typed function is wrapped."""
        self.__name__: str = getattr(work, "__name__", type(work).__name__)
        self.__doc__ = work.__doc__
        self._ready = ready
        self._loop = loop
        self._executor: Any = None  # asyncio's default thread pool, if `run` owns the loop
        self._task: Task | None = None  # the latest task in the event loop

    def run(self) -> None:
        """Perform tasks until the node stops or the agent moves.

        If the function is async, the event loop keeps running between tasks.
        """
        if self._loop == "trio":
            import trio  # before the agent reports that it is ready
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            with suppress(ValueError):  # this is not the main thread
                signal.signal(signal.SIGINT, on_sigint)
        if self._is_shared:
            from zenmesh.agent.process import shared_runner

            shared_runner.run(self.work, self._ready, self._loop)
            return
        node = self._connect()
        while True:
            node.changes.wait(lambda: node.tasks)
            if (task := node.take_task()) is None:
                return
            CURRENT_TASK.set(task)
            span = AttemptSpan(task)
            with reporting_errors(node, task):
                try:
                    value = call_in_own_context(call_function, task, self.work)
                    if inspect.isawaitable(value):
                        break
                except BaseException as error:
                    span.finish(error=error)
                    raise
                span.finish(value)
                report_result(task, value)
        if self._loop == "trio":
            trio.run(self._serve, node, (task, value, span))
            return
        import asyncio

        async def serve() -> None:
            await self._replace_executor()
            await self._serve(node, (task, value, span))

        if asyncio.isfuture(value):  # it already belongs to a loop
            run_until_complete(value.get_loop(), serve(), lambda: self._task)
        else:
            run_asyncio(serve(), lambda: self._task)

    async def run_async(self) -> None:
        """Like `run`, but in the caller's asyncio or trio event loop.

        Use this to open connections before the first task, and to close them after the last.
        """
        if self._is_shared:
            from zenmesh.agent.process import shared_runner

            await shared_runner.serve(self.work, self._ready)
        else:
            await self._serve(self._connect(), None)

    @property
    def _is_shared(self) -> bool:
        return "concurrency" in self._ready and shared_slots() > 0

    def _connect(self) -> Connection:
        isolate_thread_pools()
        node = Connection()
        node.send("ready", **self._ready, **describe_function(self.work))
        threading.Thread(target=node.listen, daemon=True).start()
        return node

    async def _serve(self, node: Connection, started: tuple[Task, object, AttemptSpan] | None) -> None:
        """Perform tasks in the running event loop.

        If the agent's function has already been called for a task, pass that task, the returned awaitable and
        the attempt's span as `started`. That task is finished first.
        """
        if started is not None:
            started[2].activate()
            await self._perform(node, started[0], lambda task: started[1], started[2])
        while True:
            await node.changes.wait_async(lambda: node.tasks)
            if (task := node.take_task()) is None:
                return
            await self._perform(node, task, self.work, AttemptSpan(task))

    async def _perform(self, node: Connection, task: Task, work: Callable[[Task], object], span: AttemptSpan) -> None:
        self._task = task
        CURRENT_TASK.set(task)
        get_result = await run_cancellable(task, work)
        if task._attempt.is_interrupted and self._executor is not None:
            await self._replace_executor()
        await span.finish_async(get_result)
        with reporting_errors(node, task):
            report_result(task, get_result())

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


def _with_checks(work: Callable[[Task], object], is_strict: bool, on_warning: str) -> Callable[[Task], object]:
    if parameter := find_default_parameter(work):
        raise TypeError(
            f"the second parameter of the agent's function, {parameter!r}, has a default value, so it would never"
            f" receive the task's input. To receive the input, remove the default, as in `{parameter}: T | None`."
            f" Otherwise, make it keyword-only, as in `(task, *, {parameter}=...)`"
        )
    if is_strict and on_warning == "fail":
        return work

    @wraps(work)
    def call(task: Task) -> object:
        __tracebackhide__ = True
        task._context.is_strict = is_strict
        task._context.replay.warnings.are_fatal = on_warning == "fail"
        return work(task)

    return call


AgentFunction = Callable[[Task], object] | Callable[[Task, Any], object]


@overload
def agent(work: AgentFunction, /) -> Agent: ...


@overload
def agent(
    *,
    version: str = "1",
    programs: Sequence[str] = (),
    variables: Sequence[str] = (),
    loop: Literal["asyncio", "trio"] = "asyncio",
    concurrency: int = 1,
    strict: bool = True,
    hosted: bool | None = None,
    on_warning: Literal["warn", "fail"] = "fail",
    revision: int = 1,
) -> Callable[[AgentFunction], Agent]: ...


def agent(
    work: AgentFunction | None = None,
    /,
    *,
    version: str = "1",
    programs: Sequence[str] = (),
    variables: Sequence[str] = (),
    loop: Literal["asyncio", "trio"] = "asyncio",
    concurrency: int = 1,
    strict: bool = True,
    hosted: bool | None = None,
    on_warning: Literal["warn", "fail"] = "fail",
    revision: int = 1,
) -> Agent | Callable[[AgentFunction], Agent]:
    """Turn a function, plain or async, into an `Agent`. Use it as `@agent`, or with options as `@agent(...)`.

    Args:
        version: The version of the saved state. A running task moves only to an agent with the same version.
        programs: Programs that must be installed on a node for the agent to move there.
        variables: Environment variables that must be set on a node for the agent to move there.
        loop: The event loop in which `Agent.run` runs an async function.
        concurrency: How many tasks each process runs concurrently, unless the pool sets its own `concurrency`. More
            than 1 requires an async function.
        strict: The default for `strict` in the agent's ordinary steps. See `Task.step`.
        hosted: Run each request from another swarm as this node's own task, whose steps, questions and subtasks the
            caller can neither see nor change. To lend the agent outside your swarm and fleet, you must specify True
            or False, here or in `lend`.
        on_warning: By default, a replay warning stops the task before its next action. With "warn", the task
            continues, and may repeat an action or return a wrong result.
        revision: Increase it for a change that tasks which have already started cannot replay, and keep their code
            under `if task.revision < N`. Code with a lower revision never receives a task that started with this one.
    """
    if work is not None and not callable(work):
        raise TypeError(f"the options of `agent` are keyword arguments, as in `@agent(version=...)`, not {work!r}")
    if type(concurrency) is not int or not 1 <= concurrency <= MAX_CONCURRENCY:
        raise ValueError(f"concurrency must be an integer from 1 to {MAX_CONCURRENCY}, not {concurrency!r}")
    if type(revision) is not int or not 1 <= revision <= MAX_REVISION:
        raise ValueError(f"revision must be an integer from 1 to {MAX_REVISION:,}, not {revision!r}")
    if loop not in ("asyncio", "trio"):
        raise ValueError(f'loop must be "asyncio" or "trio", not {loop!r}')
    if on_warning not in ("warn", "fail"):
        raise ValueError(f'on_warning must be "warn" or "fail", not {on_warning!r}')
    dependencies = {"programs": list(programs), "variables": list(variables)}

    def decorate(work: Callable[..., object]) -> Agent:
        if isinstance(inner := inspect.unwrap(work), Agent):
            raise TypeError(f"`@agent` must be the top decorator of {inner.__name__}: move the others below it")
        ready: dict[str, object] = {"version": version, "state": True, "dependencies": dependencies}
        ready |= {} if hosted is None else {"hosted": bool(hosted)}
        ready |= {} if revision == 1 else {"revision": revision}
        if _is_async(work):
            ready["concurrency"] = concurrency
        elif concurrency > 1:
            raise TypeError(f"concurrency={concurrency} requires an async function: use `async def`, or raise count")
        return Agent(work, ready, loop, strict, on_warning)

    return decorate if work is None else decorate(work)


def _is_async(work: Callable[..., object]) -> bool:
    """Return True for an async function or callable object, even behind `partial` or a decorator's wrapper."""
    inner = inspect.unwrap(work, stop=inspect.iscoroutinefunction)
    if isinstance(inner, partial):
        return _is_async(inner.func)
    return inspect.iscoroutinefunction(inner) or inspect.iscoroutinefunction(type(inner).__call__)
