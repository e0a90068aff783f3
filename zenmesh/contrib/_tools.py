"""Runs a framework's tool calls as steps, together with their changes to the run's context."""

from __future__ import annotations

import asyncio
import copy
import dis
import inspect
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from types import CellType
from typing import Any, NamedTuple, Protocol

from zenmesh.agent import Failed, Task
from zenmesh.agent.common.waiting import resolve_awaitable
from zenmesh.agent.common.wrapped_errors import unwrap_cause
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.replay.stored_errors import raise_again
from zenmesh.agent.steps.step_inspection import fingerprint_arguments
from zenmesh.agent.steps.steps import Step
from zenmesh.agent.task import ASYNC_RUNNER
from zenmesh.codes import Code, Coded
from zenmesh.contrib._closures import collect_variables, read_closure
from zenmesh.contrib._objects import Unstorable, read_contents, register_package
from zenmesh.contrib._shared_state import SharedState, describe_lost_change, restore_changes
from zenmesh.contrib._snapshots import Snapshot, apply_changes
from zenmesh.contrib._steps import (
    Body,
    Fingerprint,
    Paused,
    Record,
    attempt_local,
    fingerprint_run,
    has_started,
    name_step,
    note_format,
    number_step,
    peek_record,
    refuse,
    warn,
)
from zenmesh.contrib._tool_source import find_change
from zenmesh.contrib._unrestored import digest_without_counters, read_data, snapshot_restorable
from zenmesh.contrib._unstored import count_steps_of_0_11
from zenmesh.errors import UsageError

_OWN_MODULES = ("zenmesh.agent.", "zenmesh.contrib.")
_STATE = "zenmesh_state"  # the attribute of a tool's exception that has the tool's changes


@dataclass(frozen=True, kw_only=True)
class ToolOptions:
    """The options of `Task.step` that a tool can set, and the function that returns a call's business key."""

    once: bool = False
    happened: Callable[..., object] | None = None
    timeout: float | None = None
    key: Callable[..., object] | None = None

    def __post_init__(self) -> None:
        if not self.once and (self.happened, self.timeout, self.key) != (None, None, None):
            raise ValueError("a tool's `happened`, `timeout` and `key` options require once=True")
        if self.key is not None and not callable(self.key):
            raise TypeError("a tool's `key` option must be a function of the tool's arguments")

    @classmethod
    def from_metadata(cls, metadata: Mapping[str, Any] | None) -> ToolOptions:
        """Read the `zenmesh` entry of a tool's metadata. An unknown option raises TypeError."""
        return cls(**(metadata or {}).get("zenmesh", {}))


class Usage(Protocol):
    """A run's token counts, to which a tool adds those of a sub-agent."""

    def dump(self) -> Any:
        """Return what the call has added as JSON data, or None."""

    def load(self, data: Any) -> None:
        """Add the counts of a stored call."""


@dataclass(frozen=True, kw_only=True)
class Invocation:
    """A call of a tool."""

    tool: str
    call_id: str | None
    body: Body
    function: object  # the user's function, if it is known
    is_threaded: bool  # whether the function runs outside the coroutine of `body`
    shared: Mapping[str, object]  # what the framework lets the tool change, by name
    subject: object  # the part of the run that can tell the tool on whose behalf it acts
    context: object  # the framework's context object, for `key` and `happened`
    arguments: Mapping[str, Any]
    turn: str | None = None  # see `identify_turn`
    reply: str | None = None  # see `identify_reply`
    is_error: Callable[[Any], bool] = lambda result: False  # whether the framework has made it from an exception
    usage: Usage | None = None
    owner: object = None  # the framework's object through which it can call more of the user's functions

    @property
    def deps(self) -> object:
        """The program's own context object."""
        return self.shared.get("deps", self.shared.get("context"))


class _Subject(NamedTuple):
    """The data that can tell a tool on whose behalf it acts."""

    digest: str
    stable: str  # a hash without the process's counters
    data: str  # a hash that includes the objects of libraries
    opaque: list[object]
    collections: dict[str, tuple[object, str]]  # the closures' lists, sets and assigned variables, with hashes

    def matches(self, other: _Subject) -> bool:
        """Collections usually gather results, so two differ only if both their identity and their contents do."""
        pairs = ((one, other.collections.get(name, one)) for name, one in self.collections.items())
        is_same = self.stable == other.stable and list(map(id, self.opaque)) == list(map(id, other.opaque))
        return is_same and all(new is old or digest == earlier for (new, digest), (old, earlier) in pairs)


@dataclass
class _Action:
    """What this attempt knows about a once-only step."""

    name: str | None = None
    deps: object = None  # those of the first call
    turn: str | None = None  # likewise
    calls: set[str | None] = field(default_factory=set)  # some providers use the same IDs in every run
    subjects: list[_Subject] = field(default_factory=list)  # before and after the first call
    record: Record | None = None  # that of the latest try
    replies: dict[str | None, str | None] = field(default_factory=dict)  # the ID of the first call in each reply
    errors: dict[tuple[str | None, str | None], Record] = field(default_factory=dict)  # by reply and call ID


async def run_tool(
    label: str, identity: object, call: Invocation, fingerprint: Fingerprint | None = None, group: str = ""
) -> Record:
    """Run a tool as a step, or restore its changes. Return its record."""
    if (task := CURRENT_TASK.get()) is None:
        return {"result": await call.body()}
    register_package(call.function)
    fingerprint = fingerprint or fingerprint_run(Snapshot(call.subject).digest(), None)
    async with number_step(task, label, identity, fingerprint) as (name, fields):
        record = await _run(task, name, call, fields, group=group)
    note_format(task, record)
    return record


async def run_once(
    identity: object, call: Invocation, options: ToolOptions, dump: Callable[[Any], Any], stage: object = 0
) -> Any:
    """Run a once-only tool, or return the result of an earlier call with the same key or `identity`.

    The identity must not include the ID of the call or anything about the run: a model that repeats a call gives it a
    new ID, and a run may be repeated after an error. `dump` converts the result of `happened` like that of the tool.
    A tool that has stopped to ask for approval runs again in another `stage`, unless `happened` reports its action.
    So does one whose exception was passed to the model, if the model calls it again.
    """
    if (task := CURRENT_TASK.get()) is None:
        return await call.body()
    register_package(call.function)
    label, subject = f"tool:{call.tool}", _describe_subject(call)
    unkeyed = name = name_step(label, (identity, stage) if stage else identity)
    if options.key is not None:
        key = await resolve_awaitable(_bind(options.key, call)())
        for other in [None] if key is None else fingerprint_arguments((key,), {}).opaque:
            refuse(f"the key of the tool {call.tool!r} must be data, such as an ID, and not {type(other).__name__}")
        identity, name = ("key", key), name_step(label, ("key", key, stage))
    action, has_failed = attempt_local(task, name, _Action), False

    async def happened() -> Any:
        result = await find_outcome(call, options)
        return None if result is None else await resolve_awaitable(dump(result))

    async def perform() -> Any:
        nonlocal has_failed
        if (stage or action.errors) and (found := await happened()):
            return found
        if call.is_error(result := await call.body()):  # the action may have happened although its reply was lost
            has_failed = not (found := await happened())
            return found or result
        return result

    def verify(record: Record) -> None:
        is_unsure = record.get("call", call.call_id) != call.call_id and subject.digest not in record["subjects"]
        if options.key is None and is_unsure and subject.stable not in record["subjects"]:
            _refuse_repeat(call.tool)
        if options.key is None and (is_unsure or record.get("turn", call.turn) != call.turn):
            _warn_of_repeat(call.tool)

    lock = attempt_local(task, (label, name_step(label, identity)), asyncio.Lock)
    is_parallel = lock.locked()
    async with lock:
        if options.key is None and action.subjects and not any(map(subject.matches, action.subjects)):
            _refuse_repeat(call.tool)
        if action.name is None:
            is_adopted = options.key is not None and await _adopt_unkeyed(task, unkeyed, call, subject.digest)
            action.name = unkeyed if is_adopted else name
        is_reused = call.call_id in action.calls
        action.calls.add(call.call_id)
        is_in_same_reply = action.replies.setdefault(call.reply, call.call_id) != call.call_id
        is_in_same_reply &= call.reply is not None or is_parallel
        if options.key is None and is_in_same_reply:
            _warn_of_equal_calls(call.tool)
        if (earlier := action.errors.get((call.reply, call.call_id))) is not None:
            return copy.deepcopy(earlier["result"])
        if action.record is not None and action.record.get("has_failed") and not is_in_same_reply:
            if options.happened is None:
                _warn_of_repeated_error(call.tool)
            else:
                action.name, action.record = name_step(label, (name, "try", len(action.errors))), None
        if action.record is not None:
            is_exact = any((one.digest, one.data) == (subject.digest, subject.data) for one in action.subjects)
            if options.key is None and (is_reused or call.turn != action.turn or not is_exact):
                _warn_of_repeat(call.tool)
            _repeat_changes(action, action.record, call, subject.digest)
            return copy.deepcopy(action.record["result"])
        action.subjects.append(subject)
        action.deps, action.turn = call.deps, call.turn

        def fields() -> Record:
            after = _describe_subject(call)
            digests = [subject.digest, after.digest, subject.stable, after.stable]
            failure = {"has_failed": True} if has_failed else {}
            return {"call": call.call_id, "turn": call.turn, "subjects": digests, **failure}

        try:
            guarded, check = replace(call, body=perform), happened if options.happened else None
            action.record = await _run(
                task, action.name, guarded, fields, verify, check, once=True, timeout=options.timeout
            )
        finally:
            action.subjects.append(_describe_subject(call))
        if action.record.get("has_failed"):
            action.errors[call.reply, call.call_id] = action.record
    return copy.deepcopy(action.record["result"])


async def find_outcome(call: Invocation, options: ToolOptions) -> object:
    """Return the result with which a tool's `happened` callback reports its action, or None."""
    result = options.happened and await resolve_awaitable(_bind(options.happened, call)())
    return None if result is False else result


def _repeat_changes(action: _Action, record: Record, call: Invocation, digest: str) -> None:
    """Give a repeated call the first one's changes. A run that is repeated may have a new context without them."""
    if (state := record.get("state", {})).get("lost") and call.deps is not action.deps:
        restore_changes(Snapshot(None), {**state, "changes": []}, call.tool)
    if not state.get("changes"):
        return
    before, after = (one.digest for one in action.subjects[-2:])
    if digest == before:
        with suppress(Unstorable):
            variables = collect_variables(call.function, call.shared, call.owner)
            apply_changes(variables, state["changes"])
            return
    elif digest == after or before == after or call.deps is action.deps:
        return
    refuse(
        f"the once-only tool {call.tool!r} has already run, and its changes cannot be repeated in this run's context."
        " Pass the same context object to a run that you repeat"
    )


async def _run(
    task: Task,
    name: str,
    call: Invocation,
    fields: Callable[[], Record],
    verify: Callable[[Record], None] = lambda record: None,
    happened: Body | None = None,
    **options: Any,
) -> Record:
    """Run a step. Its result is wrapped, so that `happened` can report one that is None or False."""
    await count_steps_of_0_11(task)  # before the replay has passed them
    state = attempt_local(task, asyncio.get_running_loop(), SharedState)
    snapshot = snapshot_restorable(collect_variables(call.function, call.shared, call.owner))
    has_run = False
    with state.enter(name, call.tool, snapshot, is_threaded=call.is_threaded) as tracked:

        async def perform() -> Record:
            nonlocal has_run
            has_run = True
            try:
                result = await state.run(tracked, call.body, call.subject)
            except Paused:
                raise
            except Exception as error:
                vars(error).pop(_STATE, None)  # that of a nested tool
                if changes := state.finish(tracked):
                    vars(error)[_STATE] = changes
                raise
            record = {"result": result, **fields()}
            if changes := state.finish(tracked):
                record["state"] = changes
            for lost in changes.get("lost", ()):
                task._context.replay.warnings.foresee(describe_lost_change(call.tool, lost))
            if call.usage and (usage := call.usage.dump()):
                record["usage"] = usage
            return record

        async def recover() -> Record | None:
            nonlocal has_run
            assert happened is not None
            result, changes = await state.run(tracked, happened, call.subject), state.finish(tracked)
            if result is None:
                return None
            if not changes:
                advice = "Make the same changes in `happened`, which can receive the context, and retry the task"
                _report_lost_changes(call, "`happened` has supplied its result", advice)
            has_run = True
            return {"result": result, **fields(), **({"state": changes} if changes else {})}

        try:
            step = Step(name, perform, (), happened=recover if happened else None, tool=call.function, **options)
            record: Record = await task._step(step, ASYNC_RUNNER)
        except Exception as error:
            if hasattr(
                type(error), _STATE
            ):  # a replayed exception has a property for each attribute that it has lost
                refuse(
                    f"the task cannot resume, because the tool {call.tool!r} raised an exception after changes that"
                    " were too large to store with it. Catch the exception in the tool, and return an error message"
                )
            if not has_run:
                state.restore(tracked, vars(error).get(_STATE, {}))
            raise
        if not has_run:
            verify(record)
            if record.keys() == {"result"}:
                advice = "Check what the task has already done, and submit it again with a new key"
                _report_lost_changes(call, "version 0.9 stored only its result", advice)
            state.restore(tracked, record.get("state", {}))
            if call.usage and "usage" in record:
                call.usage.load(record["usage"])
    return record


def _report_lost_changes(call: Invocation, reason: str, advice: str) -> None:
    """Fail if a call whose changes are unknown evidently makes some, and warn if it could have."""
    closure, shared = read_closure(call.function), call.shared if call.subject is not None else {}
    snapshot = Snapshot({**closure, **shared})
    paths = [snapshot.paths[key] for key in snapshot.mutable]
    names = {next((name for name in reversed(path) if isinstance(name, str)), None) for path in paths}
    if not names - {None, "state"}:
        return
    change = find_change(call.function, call.arguments, names)
    if isinstance(change, str) and len(snapshot_restorable({**closure, **shared}).mutable) > 1:
        refuse(f"the task cannot resume, because the tool {call.tool!r} changes `{change}`, but {reason}. {advice}")
    if change or names & closure.keys():
        warn(Code.TOOL_CHANGE_LOST, f"any changes that the tool {call.tool!r} made to its context are lost: {reason}")


async def _adopt_unkeyed(task: Task, name: str, call: Invocation, digest: str) -> bool:
    """Return whether this call has already started under `name`, before a new release gave its tool a key."""
    record, adopted = await peek_record(task, name, once=True), attempt_local(task, _adopt_unkeyed, set[str])
    if record is None and not await has_started(task, name):
        return False
    if name in adopted:
        return False
    if record and record.get("call", call.call_id) != call.call_id and digest not in record["subjects"]:
        return False
    adopted.add(name)
    return True


def _describe_subject(call: Invocation) -> _Subject:
    """The function's name counts too, because the tools of two agents can have one name."""
    closure = collect_variables(call.function, {})
    captured = {name: value for name, value in closure.items() if not isinstance(value, list | set | CellType)}
    snapshot = Snapshot(root := (call.subject, captured, getattr(call.function, "__qualname__", None)))
    return _Subject(
        snapshot.digest(),
        digest_without_counters(root, read_contents),
        Snapshot(root, read=read_data).digest(),
        [one for one in snapshot.opaque if not callable(one)],
        {name: (value, Snapshot(value).digest()) for name, value in closure.items() if name not in captured},
    )


def _warn_of_repeat(tool: str) -> None:
    warn(
        Code.TOOL_RESULT_REUSED,
        f"the once-only tool {tool!r} did not run, and returned its result for an earlier user message, run or"
        " context. Give the tool a `key` option that is equal only for calls that are the same action",
    )


def _warn_of_equal_calls(tool: str) -> None:
    warn(
        Code.TOOL_RESULT_REUSED,
        f"one reply of the model calls the once-only tool {tool!r} twice with the same arguments, and the second call"
        " would not run. Give the tool a `key` option that is equal only for calls that are the same action, or an"
        " argument that tells them apart",
    )


def _warn_of_repeated_error(tool: str) -> None:
    warn(
        Code.TOOL_RESULT_REUSED,
        f"the once-only tool {tool!r} has failed, and the model's next call would only receive that error again. Give"
        " the tool a `happened` option that finds out whether it has acted, so that it can be tried again",
    )


def _refuse_repeat(tool: str) -> None:
    refuse(
        f"the once-only tool {tool!r} was called again with the same arguments but a different context, so it is"
        " unclear whether this is a new action. Give the tool a `key` option that returns the action's business key,"
        " such as the customer and the order"
    )


def find_own_error(error: BaseException) -> BaseException | None:
    """Return the error with which zenmesh has refused a request of a tool, if `error` is or wraps one."""
    for kind in (Failed, UsageError, ValueError, TypeError):
        if isinstance(own := unwrap_cause(error, kind), kind) and not isinstance(own, TimeoutError):
            trace = own.__traceback__
            while trace and trace.tb_next:
                trace = trace.tb_next
            # The frame is also zenmesh's if a step's function is built in, or if its exception is replayed.
            if trace and trace.tb_frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
                is_raised = dis.opname[(code := trace.tb_frame.f_code).co_code[trace.tb_lasti]] == "RAISE_VARARGS"
                return own if is_raised and code is not raise_again.__code__ else None
    return None


def warn_of_hidden_error(tool: str, error: BaseException) -> None:
    """Report an error of zenmesh's that the program's error handler has turned into a message for the model."""
    if (own := find_own_error(error)) and (task := CURRENT_TASK.get()):
        text = f"the tool {tool!r} failed, and only the model was told: {own}"
        task._context.replay.warn(Coded(Code.TOOL_ERROR_HIDDEN, text), is_lasting=True)  # a retry skips the tool


def _bind(function: Callable[..., object], call: Invocation) -> Callable[[], object]:
    """Bind a call's arguments by keyword. A function with one more parameter first receives the context."""
    with suppress(ValueError):  # some built-in functions have no signature
        for first in list(inspect.signature(function).parameters.values())[:1]:
            is_positional = first.kind in (first.POSITIONAL_ONLY, first.POSITIONAL_OR_KEYWORD)
            if is_positional and first.name not in call.arguments and first.default is first.empty:
                return lambda: function(call.context, **call.arguments)
    return lambda: function(**call.arguments)
