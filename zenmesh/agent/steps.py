"""Durable steps: results that the borrower stores, so that later attempts at a task do not compute them again.

`Task.step` and `Task.step_async` share these coroutines. They suspend only inside a `Runner`, so with the blocking
runner they never do.
"""

from __future__ import annotations

import inspect
import itertools
import json
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

from zenmesh.agent.errors import Failed, Interrupted, UnknownOutcome
from zenmesh.agent.introspection import read_signature
from zenmesh.agent.round_trip import find_certain_change
from zenmesh.agent.step_signatures import hash_arguments, result_type_of
from zenmesh.agent.stream import recording_writes
from zenmesh.agent.suspension import ENCLOSING_STEPS, Suspension
from zenmesh.agent.values import InvalidValue, from_json, to_json
from zenmesh.agent.waiting import Changes, running_trio

MAX_RESULT = 8 << 20  # bytes of JSON
MAX_SMALL = 1 << 20  # of a call's input, and of a result at a lender before 0.10
WITH_WRITES = "streamed"  # the kind of a step whose stored value is the pair of its result and its writes
# The kind of a once-only step whose result does not survive its conversion to JSON and back. The stored value is like
# that of `WITH_WRITES`, but its first item is an object with the `problem` and, if there is one, the result's `json`.
INEXACT = "inexact"
_MAX_OPEN = 8  # unanswered requests; further steps wait
_LENDER_TOO_OLD = "a result of more than 1 MiB requires zenmesh 0.10 or newer: upgrade the lender's node"

Answer = dict[str, Any]  # the node's `step` message
Wait = Callable[..., Awaitable[None]]  # takes a predicate and an optional timeout, like `Changes.wait_async`


class Runner(NamedTuple):
    """How a step waits: by blocking its thread, or in an event loop."""

    wait: Wait
    resolve: Callable[[object], Awaitable[object]]  # turns what a user's function returned into its result
    adapt: Callable[..., Callable[..., object]] = lambda function, finish=None: function  # like `off_loop`


class Step(NamedTuple):
    """A call of `Task.step` or `Task.step_async`."""

    name: str
    function: Callable[..., object]
    args: tuple[object, ...]
    once: bool
    happened: Callable[..., object] | None
    timeout: float | None
    result_type: Any


class TaskConnection(Protocol):
    """The part of the connection to the node that a task uses."""

    changes: Changes

    def send(self, op: str, **members: object) -> None: ...


class StepTask(Protocol):
    """The part of `Task` that steps use. `Task` imports this module, so this module cannot import it."""

    id: str
    _node: TaskConnection
    _changes: Changes
    _steps: Steps
    _suspension: Suspension
    _interrupted: bool
    _is_unwinding: bool
    _ended: bool

    def check(self) -> None: ...

    def write(self, value: object) -> None: ...

    def _call_step(self, step: Step) -> object: ...

    def _report(self, op: str, key: str) -> None: ...

    def _end_action(self, key: str) -> None: ...

    @property
    def _once(self) -> Callable[..., Awaitable[bool]]: ...


class Steps:
    """Runs the steps of one attempt at a task."""

    def __init__(self, task: StepTask, *, is_supported: bool, max_result: int = MAX_RESULT) -> None:
        self._task = task
        self._is_supported = is_supported
        self._max_result = max_result
        self._ids = itertools.count(1)
        # `task._changes` guards the fields below.
        self._names: set[str] = set()
        self._nested: dict[str, set[str]] = {}  # by unfinished step: the steps that have finished inside it
        self._sent: set[str] = set()  # the steps whose results this attempt has sent
        self._open: dict[int, str | None] = {}  # unanswered requests; the name, if it looks up a repeatable step
        self._waits: set[int] = set()  # the open requests that wait for a subtask
        self._answers: dict[int, Answer | None] = {}  # only for the requests that a step is waiting for
        self._inherited: int | None = None  # how many steps earlier attempts have stored
        self._found: set[str] = set()  # those that this attempt has read

    async def run(self, step: Step, runner: Runner) -> Any:
        """Return the step's stored result. If it has none, run its function and store the result first."""
        if step.happened is not None and not step.once:
            raise ValueError("`happened` requires once=True")
        result_type, arguments = result_type_of(step.function, step.result_type), hash_arguments(step.args)
        self._check()
        originals: list[object] = []  # a once-only step's result, if this attempt has obtained it
        with self.claim(step.name), self._task._suspension.working(step.name), recording_writes() as writes:
            if step.once:
                describe = partial(_describe_action, step.name, result_type, arguments, writes)
                stored = await self._run_once(step, runner, describe, result_type, originals)
            else:
                describe = partial(_describe, step.name, result_type, arguments, writes)
                stored = await self._run_repeatable(step, runner, describe)
        kind = stored.get("kind", "step")
        check_same(step.name, stored, kind if kind in (WITH_WRITES, INEXACT) else "step", arguments)
        result, stored_writes = split_value(stored)
        if not writes:  # each attempt's stream starts empty
            for value in stored_writes:
                self._task.write(value)
        if kind == INEXACT:
            return originals[0] if originals else await _recover(step, runner, result_type, result)
        return load_result(step.name, result, result_type)

    async def _run_repeatable(self, step: Step, runner: Runner, describe: Callable[..., Answer]) -> Answer:
        if (stored := await self.find(step.name, runner.wait)) is not None:
            return stored
        began = time.monotonic()
        returned = self._task._call_step(step._replace(function=runner.adapt(step.function)))
        result = await _within(step, runner.resolve(returned))
        if self._task._is_unwinding:  # the function may have caught its interruption, and returned a fallback
            raise Interrupted
        return await self.put(step.name, describe(result, began), runner.wait)

    async def _run_once(
        self, step: Step, runner: Runner, describe: Callable[..., Answer], result_type: Any, results: list[object]
    ) -> Answer:
        task, name, began = self._task, step.name, time.monotonic()
        happened = _bind_happened(step, runner)
        # This lookup also confirms, before the action starts, that the borrower can store its result.
        if (answer := await self.get(name, runner.wait, once=True))["found"]:
            return answer
        if change := find_certain_change(result_type):
            raise TypeError(f"step {name!r} was not started, because its result could not be stored: {change}")
        sent: list[tuple[int, Answer]] = []

        async def act() -> None:
            # The permission to act must not be released while a thread is still acting.
            function = runner.adapt(step.function, store_despite_cancellation)
            results.append(await runner.resolve(task._call_step(step._replace(function=function))))

        def store_despite_cancellation(result: object) -> None:
            if not inspect.isawaitable(result):
                results.append(result)
                store()

        async def check() -> bool:
            found = None if happened is None else await runner.resolve(happened())
            if found is not None and found is not False:
                results.append(found)
            return bool(results)

        def store() -> None:
            try:
                fields = describe(results[0], began)
            except BaseException:
                task._report("done", name)
                raise
            sent.append((self._send("put_step", name, once=True, **fields), fields))
            task._end_action(name)

        await task._once(name, act, happened and check, step.timeout, runner.wait, _await, store)
        if not sent:  # an earlier attempt has completed the action
            if (answer := await self.get(name, runner.wait, once=True))["found"]:
                return answer
            if not await check():
                raise UnknownOutcome(
                    f"an earlier attempt completed {name!r} without storing a result: pass a `happened` callback"
                    " that returns the result"
                )
            store()
        try:
            answer = await self._receive(name, sent[0][0], runner.wait)
        except Failed:
            task._report("done", name)
            raise
        return answer if answer["found"] else sent[0][1]

    @contextmanager
    def claim(self, names: str | Iterator[str], message: str = "") -> Iterator[str]:
        """Reserve a name, or the first free one of `names`, for the rest of the attempt.

        If the block raises, the name can be used again. A retry of the step then reads the steps that have finished
        inside it. Names from an iterator are not reused in this way, so the retry makes new calls.
        """
        with self._task._changes:
            name = names if isinstance(names, str) else next(one for one in names if one not in self._names)
            if name in self._names:
                raise ValueError(
                    message
                    or f"the step name {name!r} is already used in this task: give each step its own name, for"
                    " example by appending the loop index"
                )
            self._names.add(name)
            self._names -= self._nested.pop(name, set())
        try:
            yield name
        except BaseException:
            with self._task._changes:
                self._names.remove(name)
            raise
        with self._task._changes:
            finished = self._nested.pop(name, set())
            if isinstance(names, str) and (enclosing := ENCLOSING_STEPS.get()):
                self._nested.setdefault(enclosing[-1], set()).update(finished, [name])

    # requests to the borrower

    async def find(self, name: str, wait: Wait) -> Answer | None:
        """Return the stored step, or None.

        After this attempt has read all earlier attempts' steps, a new step needs no lookup, and costs one round trip.
        """
        if len(self._found) == self._inherited and name not in self._sent:
            self._check()
            return None
        answer = await self.get(name, wait)
        return answer if answer["found"] else None

    async def get(self, name: str, wait: Wait, **fields: object) -> Answer:
        """Ask the borrower for a step."""
        return await self.request("get_step", name, wait, "", **fields)

    async def request(self, op: str, name: str, wait: Wait, label: str = "", **fields: object) -> Answer:
        """Send a request about a step, and return the answer. In errors, `label` replaces a generated name."""
        await self._await_room(wait)
        self._check()
        return await self._receive(name, self._send(op, name, **fields), wait, label)

    def notify(self, op: str, name: str, **fields: object) -> None:
        """Send a request about a step, and ignore the answer."""
        id_ = self._send(op, name, **fields)
        with self._task._changes:
            del self._answers[id_]

    async def put(self, name: str, fields: Answer, wait: Wait) -> Answer:
        """Store a result durably, and return the step as the borrower has it.

        The result is sent even if the task must stop, so that the agent does not repeat the step after a move.
        """
        await self._await_room(wait)
        self._sent.add(name)
        answer = await self._receive(name, self._send("put_step", name, **fields), wait)
        return answer if answer["found"] else fields

    def on_answer(self, answer: Answer) -> None:
        """Handle the node's `step` message."""
        with self._task._changes:
            if answer["id"] not in self._open:
                return
            name = self._open.pop(answer["id"])
            self._waits.discard(answer["id"])
            if self._inherited is None:
                self._inherited = answer.get("count")
            if name is not None and answer.get("found") and answer["index"] < (self._inherited or 0):
                self._found.add(name)
            if answer["id"] in self._answers:
                self._answers[answer["id"]] = answer

    async def _await_room(self, wait: Wait) -> None:
        def has_room() -> bool:
            return len(self._open) - len(self._waits) < _MAX_OPEN or self._task._interrupted or self._task._ended

        if not has_room():
            await wait(has_room)

    def _send(self, op: str, name: str, **fields: object) -> int:
        if not self._is_supported:  # an old lender forwards only this text: see `old_sentences.py`
            raise Failed("the lender's node is too old to store steps: the lender must upgrade zenmesh")
        with self._task._changes:
            id_ = next(self._ids)
            self._open[id_] = None if op == "put_step" or fields.get("once") else name
            if op == "wait_call":
                self._waits.add(id_)
            self._answers[id_] = None
        if self._max_result < MAX_RESULT and size_of(fields.get("value")) > self._max_result:
            self.on_answer({"id": id_, "error": _LENDER_TOO_OLD})  # that lender would kill this process
        else:
            self._task._node.send(op, task=self._task.id, id=id_, name=name, **fields)
        return id_

    async def _receive(self, name: str, id_: int, wait: Wait, label: str = "") -> Answer:
        task = self._task
        try:
            await wait(lambda: self._answers[id_] or task._interrupted or task._ended)
        finally:
            with task._changes:
                answer = self._answers.pop(id_)
        self._check()
        assert answer is not None, "the wait ends with an answer unless the task must stop"
        if "error" in answer:
            raise Failed(f"{label or f'step {name!r}'} failed: {answer['error']}")
        return answer

    def _check(self) -> None:
        self._task.check()
        if self._task._ended:
            raise Interrupted  # this call is left over from a task that has ended


def check_same(name: str, stored: Answer, kind: str, arguments: str) -> None:
    """Raise `Failed` if a stored step is the result of a different call."""
    if (stored.get("kind", "step"), stored.get("arguments", "")) != (kind, arguments):
        raise Failed(
            f"an earlier attempt stored the step {name!r} with different arguments. A step's arguments must be the"
            " same in every attempt: compute times and random values in a step of their own. If a new release has"
            " changed their fields or default values, restore those and retry the task"
        )


def split_value(stored: Answer) -> tuple[Any, list[object]]:
    """Return a stored step's result, and the values that the step passed to `Task.write`."""
    result, writes = stored["value"] if stored.get("kind") in (WITH_WRITES, INEXACT) else (stored["value"], [])
    return result, writes


def size_of(value: object) -> int:
    """Return the size in bytes of JSON data in a message to the node. Raises ValueError for invalid Unicode."""
    return len(json.dumps(value, ensure_ascii=False).encode())


def check_size(name: str, value: object) -> None:
    """Raise `Failed` if JSON data is too large to be stored as a step."""
    if (size := size_of(value)) > MAX_RESULT:
        raise Failed(
            f"the result of step {name!r} has {size:,} bytes as JSON, which exceeds the limit of"
            f" {MAX_RESULT >> 20} MiB: store the data elsewhere and return a reference to it"
        )


def load_result(name: str, value: object, result_type: Any) -> Any:
    """Convert a step's JSON data to `result_type`."""
    try:
        return from_json(value, result_type)
    except InvalidValue as error:
        raise InvalidValue(f"the stored result of step {name!r} does not match its type: {error}") from None


def _describe(
    name: str, result_type: Any, arguments: str, writes: list[object], result: object, began: float
) -> Answer:
    """Return the fields of the `put_step` message for a function's result."""
    try:
        check_size(name, value := to_json(result, result_type))
    except (TypeError, ValueError) as error:
        kind = InvalidValue if isinstance(error, ValueError) else TypeError
        raise kind(f"cannot store the result of step {name!r}: {error}") from None
    fields = {"value": value, "arguments": arguments, "duration_ms": round(1000 * (time.monotonic() - began))}
    if not writes:
        return fields
    if (size := size_of(value := [value, list(writes)])) > MAX_RESULT:
        raise Failed(
            f"the result and the writes of step {name!r} have {size:,} bytes as JSON, which exceeds the limit of"
            f" {MAX_RESULT >> 20} MiB: split the step, or write outside it"
        )
    return {**fields, "value": value, "kind": WITH_WRITES}


def _describe_action(
    name: str, result_type: Any, arguments: str, writes: list[object], result: object, began: float
) -> Answer:
    """Like `_describe`, but record a result that cannot be converted instead of raising, since the action has run."""
    try:
        return _describe(name, result_type, arguments, writes, result, began)
    except Failed as error:
        raise Failed(f"{error}. The step's action has completed, and will not run again") from None
    except Exception as error:  # a validator or a serializer may raise anything
        record = {"problem": str(error).encode(errors="replace")[:1000].decode(errors="ignore")}
    with suppress(Exception):  # the function may have closed or replaced sys.stderr
        sys.stderr.write(
            f"warning: {record['problem']}. The action has completed, and this attempt continues with its result. A"
            " later attempt needs `happened` to obtain the result\n"
        )
    candidates: list[list[object]] = [[record, list(writes)], [record, []]]
    with suppress(Exception):
        size_of(data := to_json(result))  # raises for invalid Unicode
        candidates.insert(0, [{**record, "json": data}, list(writes)])
    value = next(one for one in candidates if size_of(one) <= MAX_RESULT)
    return {**_describe(name, Any, arguments, [], None, began), "value": value, "kind": INEXACT}


async def _recover(step: Step, runner: Runner, result_type: Any, record: Answer) -> object:
    """Return the result of an action that an earlier attempt has completed, but could not store exactly."""
    if (happened := _bind_happened(step, runner)) is not None:
        found = await runner.resolve(happened())
        if found is not None and found is not False:
            return found
    if result_type is Any and "json" in record:
        return record["json"]
    as_json = ", or result_type=Any to receive its JSON form" if "json" in record else ""
    raise Failed(
        f"the action of step {step.name!r} has completed and will not run again, but its result is not available"
        f" ({record['problem']}). Pass a `happened` callback that returns the result{as_json}"
    )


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


async def _await(awaitable: Any) -> object:
    return await awaitable


async def _within(step: Step, awaitable: Awaitable[object]) -> object:
    """Await a repeatable step's function. Cancel it and raise `TimeoutError` when the step's timeout expires."""
    if step.timeout is None:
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
