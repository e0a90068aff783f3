"""Stores the calls of the OpenAI Agents SDK's shell, custom, patch and computer tools, and its handoffs' callbacks.

The SDK has no hook for these, so `install` wraps the methods that execute them.
"""

from __future__ import annotations

import copy
import uuid
from collections.abc import Callable
from functools import partial, wraps
from types import SimpleNamespace
from typing import Any

from agents import ApplyPatchResult, Handoff, ShellResult
from agents.run_internal import tool_actions

from zenmesh.agent import Task
from zenmesh.agent.attempt.suspension import ENCLOSING_STEPS
from zenmesh.agent.common.waiting import resolve_awaitable
from zenmesh.agent.conversion.typed_json import PLAIN
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib._closures import read_closure
from zenmesh.contrib._results import decode_result, encode_result
from zenmesh.contrib._server_sessions import check_session
from zenmesh.contrib._steps import Body, attempt_local, name_step
from zenmesh.contrib._tools import Invocation, run_tool
from zenmesh.contrib._unstored import exclude_0_11, is_replaying_0_11, stop_replay_of_0_11, stop_unless_same

_EDITS = ("create_file", "update_file", "delete_file")


def list_stored_calls(task: Task) -> set[str]:
    """Return the IDs of the tool calls in the responses that this attempt has received from a `DurableModel`."""
    return attempt_local(task, list_stored_calls, set[str])


async def prepare_step(task: Task, tool: str, call_id: str, *, is_agent: bool = False) -> bool:
    """Return whether a call of a tool without `durable_tool` must run as a step. Stop before a repetition."""
    if call_id not in list_stored_calls(task) and ENCLOSING_STEPS.get():
        return False  # the program has put the whole run in a step
    if await is_replaying_0_11(task):
        if not is_agent:  # the calls of its own tools are checked
            stop_replay_of_0_11(f"the tool {tool!r}")
        return False  # the names of the steps inside it must not change
    exclude_0_11(task)
    return True


async def check_call(task: Task, tool: str, call_id: str) -> None:
    """Stop a replay in which a model that is not stored has called a tool again, under a new ID."""
    if call_id in list_stored_calls(task) or ENCLOSING_STEPS.get():
        return
    if await is_replaying_0_11(task):
        stop_replay_of_0_11(f"the tool {tool!r}, unless its model is stored")
    message = f"a replay would run the tool {tool!r} again, because its model has made a new call"
    await stop_unless_same(tool, name_step("", call_id), f"{message}. Wrap that model in DurableModel")


def _describe(name: str, call_id: str | None, body: Body, function: object, context: Any) -> Invocation:
    deps = context and context.context
    return Invocation(
        tool=name,
        call_id=call_id,
        body=body,
        function=function,
        is_threaded=False,
        shared={"context": deps},
        subject=deps,
        context=context,
        arguments={},
    )


async def _call(name: str, tool_call: Any, context: Any, kind: Any, function: Callable[..., Any], *args: Any) -> Any:
    """Call the function behind a tool. `kind` is the type of its result."""
    call_id = tool_call["call_id"] if isinstance(tool_call, dict) else tool_call.call_id
    if (task := CURRENT_TASK.get()) is None or not await prepare_step(task, name, call_id):
        return await resolve_awaitable(function(*args))

    async def run() -> object:
        return encode_result(await resolve_awaitable(function(*args)), kind)

    await check_call(task, name, call_id)
    record = await run_tool(f"tool:{name}", call_id, _describe(name, call_id, run, function, context))
    return decode_result(f"the tool {name!r}", record["result"], kind)


def _store_calls(action: Any, field: str, attribute: str, kind: Any) -> None:
    """Make an action execute a copy of its tool. That is the call's `field`, and `attribute` does the work."""
    execute = action.execute

    @wraps(execute)
    async def execute_stored(*, call: Any, context_wrapper: Any, **options: Any) -> Any:
        tool = getattr(call, field)
        if CURRENT_TASK.get() is not None and (target := getattr(tool, attribute)) is not None:
            store = partial(partial, _call, tool.name, call.tool_call, context_wrapper, kind)
            edits = {name: store(getattr(target, name)) for name in _EDITS if hasattr(target, name)}
            setattr(call := copy.copy(call), field, tool := copy.copy(tool))
            setattr(tool, attribute, SimpleNamespace(**edits) if attribute == "editor" else store(target))
        return await execute(call=call, context_wrapper=context_wrapper, **options)

    action.execute = staticmethod(execute_stored)


def _store_computer_actions() -> None:
    perform = tool_actions.ComputerAction._execute_action_and_capture

    async def perform_stored(computer: object, tool_call: Any) -> Any:
        async def perform_in_session() -> Any:
            await check_session("computer", type(computer).__name__)
            return await perform(computer, tool_call)

        return await _call("computer", tool_call, None, PLAIN, lambda: perform_in_session())

    tool_actions.ComputerAction._execute_action_and_capture = staticmethod(perform_stored)


def _wrap_handoff(handoff: Any) -> Any:
    """Return a handoff's `on_invoke_handoff`. In a task, its `on_handoff` callback runs as a step, like a tool."""
    invoke, name = vars(handoff)["on_invoke_handoff"], handoff.tool_name
    if (task := CURRENT_TASK.get()) is None:
        return invoke
    # Those of the SDK's `handoff` function.
    variables = read_closure(invoke.args[0]) if isinstance(invoke, partial) and invoke.args else {}

    async def invoke_unstored(*args: Any) -> object:
        if await is_replaying_0_11(task):
            stop_replay_of_0_11(f"the handoff {name!r}")
        message = f"a replay would run the handoff {name!r} again. Create it with `handoff(agent, on_handoff=...)`"
        await stop_unless_same(name, uuid.uuid4().hex, message)
        return await invoke(*args)

    async def invoke_in_step(context: Any, text: str | None = None) -> object:
        async def run() -> None:
            await invoke(context, text)

        await run_tool(f"handoff:{name}", text, _describe(name, None, run, variables["on_handoff"], context))
        return variables["agent"]

    if not variables.keys() >= {"agent", "on_handoff"}:
        return invoke if ENCLOSING_STEPS.get() else invoke_unstored
    return invoke if variables["on_handoff"] is None else invoke_in_step


def install() -> None:
    """Wrap the SDK's actions and handoffs."""
    _store_calls(tool_actions.LocalShellAction, "local_shell_tool", "executor", PLAIN)
    _store_calls(tool_actions.ShellAction, "shell_tool", "executor", ShellResult | str)
    _store_calls(tool_actions.CustomToolAction, "custom_tool", "on_invoke_tool", PLAIN)
    _store_calls(tool_actions.ApplyPatchAction, "apply_patch_tool", "editor", ApplyPatchResult | str | None)
    _store_computer_actions()
    Handoff.on_invoke_handoff = property(_wrap_handoff, lambda one, value: vars(one).update(on_invoke_handoff=value))
