"""Durable steps: results that the borrower stores, so that later attempts at a task do not compute them again."""

from __future__ import annotations

import inspect
import itertools
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

from zenmesh.agent.attempt.step_reports import Try
from zenmesh.agent.attempt.step_requests import Answer, Reply, size_of
from zenmesh.agent.attempt.stream import Recording, recording_writes
from zenmesh.agent.common.introspection import read_signature
from zenmesh.agent.common.waiting import Runner, running_trio
from zenmesh.agent.conversion.round_trip import find_certain_change
from zenmesh.agent.errors import Failed, Interrupted, UnknownOutcome, is_storable, unstored, unwrap_group
from zenmesh.agent.replay.replay import Work
from zenmesh.agent.steps.captures.actions import check_repetition
from zenmesh.agent.steps.captures.step_data import SESSION_STATE, Changes, StepData
from zenmesh.agent.steps.context import TaskContext
from zenmesh.agent.steps.once import fail_as_unknown, refuse_generator
from zenmesh.agent.steps.step_inspection import (
    Fingerprint,
    fingerprint_arguments,
    hash_arguments,
    result_type_of,
)
from zenmesh.agent.steps.step_results import (
    INEXACT,
    WITH_WRITES,
    describe_action,
    describe_result,
    load_result,
    split_arguments,
    split_value,
)
from zenmesh.agent.steps.timers import wait_durably
from zenmesh.codes import Code, Coded

_FIRST_BACKOFF_S = 1.0
_LONGEST_BACKOFF_S = 60.0
_LONGEST_RETRY_AFTER_S = 24 * 3600.0
_DURABLE_BACKOFF_S = 10.0  # a longer wait frees the task's slot
_MAX_TRACES = 512 << 10  # bytes of JSON that are stored with a failure


class Step(NamedTuple):
    """A call of `Task.step` or `Task.step_async`."""

    name: str
    function: Callable[..., object]
    args: tuple[object, ...]
    once: bool = False
    happened: Callable[..., object] | None = None
    timeout: float | None = None
    result_type: Any = Any
    retries: int = 0
    keeps_result: bool = True  # otherwise, only its completion is stored
    group: str = ""  # describes the steps that can take each other's place, such as the requests to one model
    tool: object = None  # for an adapter's step, the program's function that it calls
    strict: bool | None = None  # `run_step` replaces None with the agent's default
    may_repeat: bool = False  # a repeated name is numbered


async def run_step(context: TaskContext, step: Step, runner: Runner) -> Any:
    """Return the step's stored result. If it has none, run its function and store the outcome first."""
    if step.happened is not None and not step.once:
        raise ValueError("`happened` requires once=True")
    if step.once and step.retries and step.happened is None:
        raise ValueError(
            "`retries` with once=True requires `happened`, because an action can fail after it has acted"
        )
    if step.once and step.strict is False:
        raise ValueError("strict=False cannot be used with once=True: a replay must never skip a once-only step")
    if step.once:
        refuse_generator(step.name, step.function)
    is_strict = step.once or (context.is_strict if step.strict is None else step.strict)
    step = step._replace(result_type=result_type_of(step.function, step.result_type), strict=is_strict)
    fingerprint = fingerprint_arguments(step.args, context.directories, context.item_texts)
    if step.may_repeat:

        def hash_data() -> str:
            return fingerprint.data + _inspect_data(context, step, fingerprint).captures

        if (name := context.number_name(step.name, runner, hash_data, is_strict=is_strict)) != step.name:
            step = step._replace(name=name)
    for value in fingerprint.opaque:
        context.hooks.note_opaque_argument(step.name, value)
    data, delay_s = _inspect_data(context, step, fingerprint), 0.0
    for retry in itertools.count():
        use = _Use(context, step, fingerprint, data, runner, delay_s, retry >= step.retries)
        try:
            stored = await use.run()
            break
        except Exception as error:
            context.names.note_failure(step.name, fingerprint.data + data.captures)
            is_retryable = all(map(_is_retryable, unwrap_group(error)))
            if retry >= step.retries or not (is_retryable and context.replay.causes.is_failure_of(error, step.name)):
                raise
            delay_s = _backoff_s(retry, error)
    result = await use.load(stored)
    context.replay.checks.variables.note_result(step.name, result)
    return result


def _inspect_data(context: TaskContext, step: Step, fingerprint: Fingerprint) -> StepData:
    is_adapter = str(getattr(step.function, "__module__", "")).startswith("zenmesh.contrib.")
    function = (step.tool or step.function) if step.strict else None
    return StepData(
        context.captures, step.name, function, step.args, fingerprint.opaque, is_once=step.once, is_tool=is_adapter
    )


def _is_retryable(error: BaseException) -> bool:
    return is_storable(error) and (not isinstance(error, Failed) or error.retry)


def _backoff_s(retry: int, error: Exception) -> float:
    """Return the delay before a retry: exponential with jitter, and at least the error's `retry_after_s`."""
    import random

    longest = min(_FIRST_BACKOFF_S * 2 ** min(retry, 16), _LONGEST_BACKOFF_S)
    delay_s = random.SystemRandom().uniform(longest / 2, longest)
    for one in unwrap_group(error):
        with suppress(TypeError, ValueError):  # it may be the text of a header
            delay_s = max(delay_s, min(float(getattr(one, "retry_after_s", 0)), _LONGEST_RETRY_AFTER_S))
    return delay_s


class _Use:
    """One use of a step's name, which ends with a result or an exception."""

    def __init__(
        self,
        context: TaskContext,
        step: Step,
        fingerprint: Fingerprint,
        data: StepData,
        runner: Runner,
        delay_s: float,
        is_last_try: bool,
    ) -> None:
        self._context = context
        self._step = step
        self._fingerprint = fingerprint
        self._runner = runner
        self._delay_s = delay_s
        self._is_last_try = is_last_try
        self._stored_as = step.name
        self._recording = Recording()
        self._work = Work(
            look_up=self._look_up_action if step.once else self._look_up,
            perform=self._perform,
            is_once=step.once,
            is_ordinary=not step.once,
            is_strict=bool(step.strict),
            group=step.group if step.strict else "",
            describe_traces=self._describe_traces,
            restore_traces=self._restore_traces,
            arguments=f"{fingerprint.data} {data.captures}" if step.once else "",
            on_start=data.watch,
        )
        self._data = data
        self._began = 0.0
        self._outcomes = context.replay.outcomes
        self._has_changed_state = False
        # For a once-only step:
        self._shield = ExitStack()
        self._results: list[object] = []  # its result, if this attempt has obtained it
        self._sent: tuple[Reply, Answer] | None = None

    async def run(self) -> Answer:
        """Return the step as the borrower has it, or raise its exception."""
        context, name = self._context, self._step.name
        context.attempt.check_running()
        try:
            with (
                context.names.claim(name),
                context.suspension.working(name),
                self._shield,
                self._recorded(),
                self._data.checking(),
            ):
                try:
                    return await context.replay.run(name, self._runner, self._work)
                except Interrupted:
                    if self._sent is None or not context.attempt.is_cancelled:
                        raise
                    # The function receives the result of an action that outlasted the task's cancellation, so it can
                    # still register a handler that undoes it. It is interrupted again at its next step or `await`.
                    context.attempt.postpone_cancellation()
                    context.has_unordered_result = True
                    return self._sent[1]
        finally:
            if self._has_changed_state:  # a once-only step has first stored its result
                problem = f"the session's state changed during step {name!r}, which a replay would skip"
                context.attempt.abort(Failed(f"{problem}: change it after the step has returned", retry=False))

    async def load(self, stored: Answer) -> Any:
        """Return the result in a stored step."""
        step, kind = self._step, stored.get("kind", "step")
        arguments = self._fingerprint.data if step.strict else split_arguments(stored)[0]
        way_out = "" if step.once else ", or pass strict=False if they do not matter"
        expected = kind if kind in (WITH_WRITES, INEXACT) else "step"
        self._context.check_same(step.name, stored, expected, arguments, way_out, step.args)
        if step.strict:
            self._check_paths(split_arguments(stored)[1])
            self._data.compare(stored.get("captures", ""))
        result, writes = split_value(stored)
        if not self._recording.writes:  # each attempt's stream starts empty
            for value in writes:
                self._context.stream.write(value)
        if kind == INEXACT:
            if step.happened is not None and not self._results:
                await self._context.hooks.before_happened(step.name, self._runner)
            return self._results[0] if self._results else await _recover(step, self._runner, step.result_type, result)
        return load_result(step.name, result, self._context.use_hints(stored), step.result_type)

    def _check_paths(self, paths: str) -> None:
        if paths and paths != self._fingerprint.paths:
            text = (
                f"step {self._step.name!r} has returned the result that an earlier attempt stored for a different"
                " path. Choose the path in a step of its own, so that it is the same in every attempt"
            )
            self._context.replay.stop(Coded(Code.OUTCOME_CHANGED, text))

    @contextmanager
    def _recorded(self) -> Iterator[None]:
        """Record what the step writes. If it fails, the next use of its name removes that from the stream."""
        context = self._context
        if (failed := context.failed_writes.pop(self._step.name, None)) is not None:
            context.stream.withdraw(failed)
        with recording_writes() as self._recording:
            try:
                yield
            except BaseException:
                context.failed_writes[self._step.name] = self._recording
                raise

    def _describe_traces(self) -> dict[str, Any]:
        traces = {"names": self._context.names.generated_in(self._step.name), "writes": self._recording.values}
        kept = {name: items for name, items in traces.items() if items and size_of(items) <= _MAX_TRACES // 2}
        if self._step.strict and (self._fingerprint.data or self._data.captures):
            kept["data"] = [self._context.replay.store.code, self._fingerprint.data, self._data.captures]
        return {**kept, "is_cut": True} if traces["names"] and "names" not in kept else kept

    def _compare_failed(self, code: str, arguments: str, captures: str) -> None:
        """Stop the task if unchanged code would receive the failure of a step that had other data."""
        if code == self._context.replay.store.code and arguments != self._fingerprint.data:
            text = (
                f"step {self._step.name!r} failed with different arguments in an earlier attempt. Compute whatever"
                ' varies in a step of its own, as in `now = task.step("now", time.time)`'
            )
            way_out = "" if self._step.once else ", or pass strict=False if they do not matter"
            self._context.replay.stop(Coded(Code.OUTCOME_CHANGED, text + way_out))
        self._data.compare(captures)

    def _restore_traces(self, traces: dict[str, Any]) -> None:
        if self._step.strict and "data" in traces:
            self._compare_failed(*traces["data"])
        self._context.names.reserve_generated(traces.get("names", ()))
        for value in traces.get("writes", ()):
            self._context.stream.write(value)

    async def _perform(self) -> Answer:
        context, current = self._context, Try.after(self._step.name, self._delay_s)
        with context.hooks.reporting(context.attempt, current):
            await self._back_off()
            current.end_backoff()
            self._began = time.monotonic()
            return await (self._act() if self._step.once else self._compute())

    async def _back_off(self) -> None:
        context = self._context
        if self._delay_s > _DURABLE_BACKOFF_S:
            with suppress(Failed):  # the task has too many timers
                await wait_durably(context, self._delay_s, self._runner, is_backoff=True)
                return
        if self._delay_s:
            await context.hooks.sleep(context.attempt, self._delay_s, self._runner)

    async def _call(self, function: Callable[..., object]) -> object:
        context, step = self._context, self._step
        state, uses = context.show_session_state(), context.state_uses[()]
        with self._data.running() as changes:
            try:
                async with context.hooks.running_step(step.name, self._runner, once=step.once):
                    result = await _within(step, self._runner.resolve(function(*step.args)))
            finally:
                self._note_state_change(state, uses, changes)
        return context.suspension.accept_result(result if step.keeps_result else None)

    def _note_state_change(self, state: object, uses: int, changes: Changes) -> None:
        """Record whether the step has changed the session's state. `state` and `uses` are from before it ran."""
        context, replay = self._context, self._context.replay
        if context.show_session_state() != state:
            # Otherwise, a concurrent branch may have made the change.
            self._has_changed_state = replay.outcomes == self._outcomes and context.state_uses[()] == uses
            if not self._has_changed_state and context.state_uses[replay.current_key]:
                changes |= SESSION_STATE

    def _describe(self, describe: Callable[..., Answer], result: object) -> Answer:
        data, paths, _ = self._fingerprint
        if paths:
            data, self._work.paths = f"{data}:{paths}", paths
        try:
            fields = describe(
                self._step.name, self._step.result_type, data, self._recording.values, result, self._began
            )
        except Exception as error:
            if self._step.once or isinstance(error, Failed):  # the action has happened, or a limit is exceeded
                unstored(error)
            raise
        if self._context.input_hints is None:  # a rerun with the same key must receive the same value
            fields.pop("hints", None)
        hashes = {"captures": self._data.record, "place": self._work.place}
        return {**fields, **{name: text for name, text in hashes.items() if text}}

    # a repeatable step

    async def _look_up(self) -> Answer | None:
        """Find the step's result. If a retry passes other paths, the step has a second result under another name."""
        context, name = self._context, self._step.name
        stored = await context.requests.find(name, self._runner)
        await context.shifted_numbers.check(name, self._data.record, stored, self._runner)
        if stored is None or not (paths := split_arguments(stored)[1]):
            return stored
        self._work.paths = context.replay.history.paths.get(name, self._fingerprint.paths)
        if self._work.paths == paths or split_arguments(stored)[0] != self._fingerprint.data:
            return stored
        self._stored_as = f"{name[:200]}:{hash_arguments((name, self._work.paths))[:16]}"
        return await context.requests.find(self._stored_as, self._runner)

    async def _compute(self) -> Answer:
        context, runner = self._context, self._runner
        result = await self._call(runner.adapt(self._step.function))
        if context.attempt.is_unwinding:  # the function may have caught its interruption, and returned a fallback
            raise Interrupted
        if self._has_changed_state:  # if the result were stored, a retry would succeed without the change
            raise Interrupted
        if self._step.name in context.replay.history.changes:  # a replay that finds the result must know that too
            await runner.wait(
                context.attempt.changes, lambda: context.replay.is_stored() or context.attempt.is_stopping
            )
        return await context.requests.put(self._stored_as, self._describe(describe_result, result), runner)

    # a once-only step

    async def _look_up_action(self) -> Answer | None:
        """Find the action's result, or confirm that one could be stored, before the action starts."""
        step = self._step
        try:
            _bind_happened(step, self._runner)
            stored = await self._context.requests.find_action(step.name, self._runner)
            if stored is None and (change := find_certain_change(step.result_type)):
                raise TypeError(
                    f"step {step.name!r} was not started, because its result could not be stored: {change}"
                )
        except TypeError as error:
            unstored(error)
            raise
        return stored

    async def _act(self) -> Answer:
        context, step, runner = self._context, self._step, self._runner
        if earlier := context.replay.history.unfinished.get(step.name):  # `happened` would look for another action
            arguments, _, captures = earlier.partition(" ")
            context.check_same(step.name, {"arguments": arguments}, "step", self._fingerprint.data, args=step.args)
            self._data.compare(captures, is_unfinished=True)
        action = self._run_action if context.replay.may_start else None
        happened = step.happened and self._has_happened
        if (
            await context.once.run(step.name, action, happened, step.timeout, Runner(runner.blocks), self._store)
            is None
        ):
            await context.replay.park(runner)
        if self._sent is None:  # an earlier attempt has completed the action
            if (stored := await self._look_up_action()) is not None:
                return stored
            if happened is not None:
                await context.hooks.before_happened(step.name, runner)
            if not await self._has_happened():
                raise UnknownOutcome(
                    f"an earlier attempt completed {step.name!r} without storing a result: pass a `happened` callback"
                    " that returns the result"
                )
            self._store()
        assert self._sent is not None, "`_store` has sent the result"
        try:
            answer = await context.requests.receive(step.name, self._sent[0], runner)
        except Failed:
            context.once.report("done", step.name)
            raise
        return answer if answer["found"] else self._sent[1]

    async def _run_action(self) -> None:
        check_repetition(self._context.captures, self._step.name, self._step.happened)
        # The permission to act must not be released while a thread is still acting.
        self._shield.enter_context(self._context.attempt.shielded())
        function = self._runner.adapt(self._step.function, self._store_despite_cancellation)
        try:
            self._results.append(await self._call(function))
        except Exception as error:  # the reply may have been lost
            if not self._context.attempt.is_stopping:
                self._is_last_try |= not all(map(_is_retryable, unwrap_group(error)))
                with suppress(Exception):  # the next try asks again
                    await self._has_happened()
            if not self._results:
                raise

    async def _has_happened(self) -> bool:
        try:
            found = await _ask_happened(self._step, self._runner)
        except Exception as error:
            if self._is_last_try or not all(map(_is_retryable, unwrap_group(error))):
                fail_as_unknown(self._context.attempt, self._step.name, error)
            raise
        if found is not None:
            self._results.append(found)
        return bool(self._results)

    def _store_despite_cancellation(self, result: object) -> None:
        if not inspect.isawaitable(result):
            self._results.append(result)
            self._store()

    def _store(self) -> None:
        context, name = self._context, self._step.name
        try:
            fields = self._describe(describe_action, self._results[0])
        except BaseException:
            context.once.report("done", name)
            raise
        reply = Reply()

        def on_answer(answer: Answer) -> None:
            context.once.end_storing(name)
            reply(answer)

        context.once.begin_storing(name)
        context.requests.send("put_step", name, on_answer, once=True, **fields)
        self._sent = reply, fields
        context.once.end_action(name)


async def _recover(step: Step, runner: Runner, result_type: Any, record: Answer) -> object:
    """Return the result of an action that an earlier attempt has completed, but could not store exactly."""
    if (found := await _ask_happened(step, runner)) is not None:
        return found
    if result_type is Any and "json" in record:
        return record["json"]
    as_json = ", or result_type=Any to receive its JSON form" if "json" in record else ""
    raise Failed(
        f"the action of step {step.name!r} has completed and will not run again, but its result is not available"
        f" ({record['problem']}). Pass a `happened` callback that returns the result{as_json}"
    )


async def _ask_happened(step: Step, runner: Runner) -> object:
    """Return the result that the step's `happened` callback has found, or None."""
    happened = _bind_happened(step, runner)
    found = None if happened is None else await runner.resolve(happened())
    if found is None or found is False:
        return None
    with suppress(ValueError, TypeError):  # an array or a table has no truth value
        if not found:
            raise UnknownOutcome(
                f"`happened` returned {found!r} for step {step.name!r}, which may mean that it has found nothing."
                " Return None if the action has not happened, as in `return receipts or None`, and otherwise a"
                " value that is not empty or zero"
            )
    return found


def _bind_happened(step: Step, runner: Runner) -> Callable[[], object] | None:
    """Bind the step's arguments to `happened`, unless it takes none.

    A mismatch is reported now. Otherwise it would go unnoticed until a crash made the callback necessary.
    """
    if step.happened is None:
        return None
    signature = read_signature(step.happened)
    for args in (step.args, ()):
        with suppress(TypeError):
            signature.bind(*args)
            return partial(runner.adapt(step.happened), *args)
    raise TypeError(f"`happened` must accept the arguments of step {step.name!r}, or no arguments")


async def _within(step: Step, awaitable: Awaitable[object]) -> object:
    """Await a step's function. Cancel it and raise `TimeoutError` when the step's timeout expires."""
    if step.timeout is None or step.once:  # the node enforces the timeout of an action
        return await awaitable
    if trio := running_trio():
        with trio.move_on_after(step.timeout):
            return await awaitable
    else:
        import asyncio

        began = asyncio.get_running_loop().time()
        try:
            return await asyncio.wait_for(awaitable, step.timeout)
        except asyncio.TimeoutError:  # noqa: UP041  it differs from TimeoutError before Python 3.11
            if asyncio.get_running_loop().time() - began < step.timeout:
                raise  # the function's own exception
    raise TimeoutError(f"step {step.name!r} exceeded its timeout of {step.timeout:g} s")
