"""Makes the model and tool calls of the OpenAI Agents SDK steps of the current task.

```python
assistant = Agent(name="assistant", model=DurableModel("gpt-5.5"), tools=[durable_tool(find_order)])
```

Importing this module also turns `on_handoff` callbacks, and the reads and writes of sessions, into steps.
"""

from __future__ import annotations

import asyncio
import copy
import inspect
import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial, wraps
from operator import attrgetter
from typing import Any

from zenmesh.agent import AnswerTimeout, Failed
from zenmesh.agent.common.wrapped_errors import unwrap_cause
from zenmesh.agent.conversion.typed_json import from_json, to_json
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.client.async_client import AsyncClient
from zenmesh.client.client import Client
from zenmesh.codes import Code
from zenmesh.contrib._closures import collect_variables, read_closure
from zenmesh.contrib._objects import Decoder, Encoder, Unstorable
from zenmesh.contrib._remote import InvalidArguments, RemoteAgent
from zenmesh.contrib._snapshots import Snapshot
from zenmesh.contrib._steps import (
    Body,
    Fingerprint,
    Paused,
    attempt_local,
    describe_request,
    fingerprint_run,
    hash_variables,
    identify_reply,
    identify_turn,
    refuse,
    refuse_own_history,
    run_request,
    warn,
)
from zenmesh.contrib._tools import Invocation, ToolOptions, find_own_error, run_once, run_tool, warn_of_hidden_error
from zenmesh.contrib._versions import requiring

with requiring("openai-agents"):
    import agents
    import openai
    from agents import FunctionTool, Handoff, Model, ModelResponse, MultiProvider, RunState, Usage, get_current_span
    from agents.agent_tool_state import (
        drop_agent_tool_run_result,
        get_agent_tool_state_scope,
        peek_agent_tool_run_result,
    )
    from agents.run import AgentRunner
    from agents.run_context import RunContextWrapper
    from agents.tool import (
        _SYNC_FUNCTION_TOOL_MARKER,
        ToolOutputFileContent,
        ToolOutputImage,
        ToolOutputText,
        _FailureHandlingFunctionToolInvoker,
        default_tool_error_function,
    )
    from agents.tool_context import ToolContext
    from agents.usage import _requests_for_response_without_usage, _response_usage_to_usage
    from openai.types.responses import ResponseOutputItem, ResponseStreamEvent

    from zenmesh.contrib import _openai_sessions

    _probe = agents.function_tool(lambda: None, name_override="probe")
    attrgetter("_is_agent_tool", "_use_default_failure_error_function", "_failure_error_function")(_probe)
    attrgetter("qualified_name", "output_json_schema", "__wrapped__")(_probe)
    attrgetter("_invoke_tool_impl", "_on_handled_error")(_probe.on_invoke_tool)
    attrgetter("SQLiteSession._locked_connection", "run.AgentRunner.run", "run.AgentRunner.run_streamed")(agents)

__all__ = ["DurableModel", "durable_tool", "remote_tool"]

_RESPONSE_FIELDS = ("response_id", "request_id", "raw_usage", "checkpoint_reason", "end_turn")
_FINAL_EVENTS = ("response.completed", "response.incomplete", "response.failed")
_OBJECT = "zenmesh_object"  # the only key of a stored output that is not JSON data

_Turns = dict[str, tuple[str, str | None]]  # the turn and the reply of each tool call, by its ID

_RUN_CONTEXT: ContextVar[object] = ContextVar("zenmesh_run_context", default=None)  # the SDK does not tell a model
_USAGE: ContextVar[_Usage | None] = ContextVar("zenmesh_usage", default=None)  # that of the current tool call


class _Stored(openai.BaseModel):
    """`model_construct` rebuilds these objects without validation, as the OpenAI client does for a response."""

    output: list[ResponseOutputItem]
    events: list[ResponseStreamEvent]


class _Unfinished(Exception):
    """A stream ended without a complete response, so it must not be stored."""


class DurableModel(Model):
    """Wraps a model, or the name of one, and stores each of its responses. Outside a task, nothing is stored.

    A request is identified by its input and by the agent's name, so editing the instructions does not repeat it.
    `name` replaces the agent's name.
    """

    def __init__(self, model: Model | str, *, name: str | None = None) -> None:
        self._model = model
        self._name = name

    @property
    def wrapped(self) -> Model:
        """The underlying model. A name is resolved on first use, because that requires an API key."""
        if isinstance(self._model, str):
            self._model = MultiProvider().get_model(self._model)
        return self._model

    def get_default_model_settings(self) -> Any:
        return self.wrapped.get_default_model_settings()

    def get_retry_advice(self, request: Any) -> Any:
        return self.wrapped.get_retry_advice(request)

    async def close(self) -> None:
        await self.wrapped.close()

    async def get_response(self, system_instructions: str | None, input: Any, *args: Any, **kwargs: Any) -> Any:
        is_replayed = True

        async def request() -> object:
            nonlocal is_replayed
            is_replayed = False
            response = await self.wrapped.get_response(system_instructions, input, *args, **kwargs)
            fields = {name: getattr(response, name) for name in _RESPONSE_FIELDS if hasattr(response, name)}
            return {"output": list(map(_dump, response.output)), "usage": to_json(response.usage), "fields": fields}

        tools = _find_tools(*args, **kwargs)
        stored = await self._run_step("model", system_instructions, input, tools, request)
        output = _Stored.model_construct(output=stored["output"]).output
        if is_replayed:
            _warn_of_unstored_tools(output, tools)
        _note_turn(input, output)
        _count_response(usage := from_json(stored["usage"], Usage))
        fields = {name: value for name, value in stored["fields"].items() if name in ModelResponse.__annotations__}
        return ModelResponse(output=output, usage=usage, **fields)

    async def stream_response(
        self, system_instructions: str | None, input: Any, *args: Any, **kwargs: Any
    ) -> AsyncIterator[Any]:
        live: asyncio.Queue[Any] = asyncio.Queue()
        final: list[Any] = []  # withheld until the response is stored, because the runner then calls the tools

        async def request() -> object:
            events: list[dict[str, Any]] = []
            async with aclosing(self.wrapped.stream_response(system_instructions, input, *args, **kwargs)) as stream:
                async for event in stream:
                    _append_event(events, _dump(event))
                    (final.append if final or event.type in _FINAL_EVENTS else live.put_nowait)(event)
            if not final or final[0].type != "response.completed":
                raise _Unfinished
            return events

        tools = _find_tools(*args, **kwargs)
        step = asyncio.create_task(self._run_step("model_stream", system_instructions, input, tools, request))
        step.add_done_callback(lambda _: live.put_nowait(None))
        try:
            while (event := await live.get()) is not None:
                yield event
            with suppress(_Unfinished):
                stored, is_replayed = await step, not final
                final = final or _Stored.model_construct(events=stored).events
                response = next(event.response for event in final if event.type in _FINAL_EVENTS)
                if is_replayed:
                    _warn_of_unstored_tools(response.output, tools)
                _note_turn(input, response.output)
                unreported = Usage(requests=_requests_for_response_without_usage(response))
                _count_response(_response_usage_to_usage(response.usage) if response.usage else unreported)
            for event in final:
                yield event
        finally:
            step.cancel()
            await asyncio.gather(step, return_exceptions=True)

    async def _run_step(self, label: str, instructions: str | None, input: Any, tools: Any, request: Body) -> Any:
        items = [{"role": "user", "content": input}] if isinstance(input, str) else input
        prompts = [item.get("content") if item.get("role") == "user" else None for item in items]
        await refuse_own_history(label, prompts, lambda end: self._identify(instructions, items[:end]))
        group = describe_request(self._name or _current_agent_name() or label, items and items[-1].get("call_id"))
        identity = self._identify(instructions, items)
        return await run_request(label, identity, request, _fingerprint(instructions, tools), group)

    def _identify(self, instructions: str | None, items: list[Any]) -> object:
        prompts = [item.get("content") for item in items if item.get("role") == "user"]
        calls = [item["call_id"] for item in items if "call_id" in item]
        return self._name or _current_agent_name() or instructions, prompts, calls


def durable_tool(
    tool: FunctionTool,
    *,
    once: bool = False,
    happened: Callable[..., object] | None = None,
    timeout: float | None = None,
    key: Callable[..., object] | None = None,
) -> FunctionTool:
    """Return a copy of a function tool that stores the result of each call, and its changes to the run's context.

    With `once`, the tool runs at most once per task for the same arguments, or for the same result of `key`. Both
    `key` and `happened` receive the model's arguments by keyword, optionally after the context. See `Task.step` for
    the meaning of the other options.
    """
    durable = copy.copy(tool)
    durable.on_invoke_tool = _DurableInvoker(
        tool, ToolOptions(once=once, happened=happened, timeout=timeout, key=key)
    )
    return durable


class _DurableInvoker(_FailureHandlingFunctionToolInvoker):
    """Invokes a tool in a step. The SDK validates the arguments of a `needs_approval` callback only for this base."""

    def __init__(self, tool: FunctionTool, options: ToolOptions) -> None:
        self._tool, self._options, invoker = tool, options, tool.on_invoke_tool
        self._is_decorated = type(invoker) is _FailureHandlingFunctionToolInvoker
        super().__init__(invoker._invoke_tool_impl if self._is_decorated else invoker, None)
        self._function = getattr(tool, "__wrapped__", None if self._is_decorated else invoker)

    def __agents_bind_function_tool__(self, function_tool: FunctionTool) -> _DurableInvoker:
        return self

    async def __call__(self, context: ToolContext[Any], text: str) -> Any:
        tool, parsed = self._tool, _parse_arguments(text)
        if (task := CURRENT_TASK.get()) is None:
            return await tool.on_invoke_tool(context, text)
        usage = _Usage(context.usage if tool._is_agent_tool else None)
        errors: list[Exception] = []  # those that the SDK has turned into a message for the model
        turn, reply = attempt_local(task, _note_turn, _Turns).get(context.tool_call_id, (context.tool_call_id, None))
        call = Invocation(
            tool=tool.qualified_name,
            call_id=context.tool_call_id,
            body=partial(self._invoke, context, text, usage, errors),
            function=self._function,
            is_threaded=getattr(tool.on_invoke_tool, _SYNC_FUNCTION_TOOL_MARKER, False),
            shared={"context": context.context},
            subject=context.context if self._takes_context else None,
            context=context,
            arguments=parsed if isinstance(parsed, dict) else {},
            turn=turn,
            reply=reply,
            is_error=lambda result: bool(errors),
            usage=usage,
            owner=self._invoke_tool_impl,
        )
        if self._options.once:
            return _load_output(await run_once(text if parsed is None else parsed, call, self._options, self._dump))
        try:
            while True:
                record = await run_tool(f"tool:{tool.qualified_name}", (context.tool_call_id, text), call)
                # Version 0.9 stored None for a sub-agent that was waiting for an approval.
                if not (tool._is_agent_tool and record.keys() == {"result"} and record["result"] is None):
                    break
        except Paused:
            return None  # the runner ignores it, and finds the sub-agent's interruptions
        if _is_waiting_for_approval(context):  # a replay has skipped the sub-agent's run after the approval
            drop_agent_tool_run_result(context.tool_call, scope_id=get_agent_tool_state_scope(context))
        return _load_output(record["result"])

    @property
    def _takes_context(self) -> bool:
        """Whether the function has a parameter that the model does not supply."""
        if self._function is None:
            return True
        return not inspect.signature(self._function).parameters.keys() <= {
            *self._tool.params_json_schema.get("properties", ())
        }

    async def _invoke(self, context: ToolContext[Any], text: str, usage: _Usage, errors: list[Exception]) -> object:
        tool = self._tool

        async def invoke_function(context: ToolContext[Any], text: str) -> object:
            try:
                return await self._invoke_tool_impl(context, text)
            except Exception as error:
                errors.append(error)
                raise

        invoker = tool.on_invoke_tool
        if self._is_decorated:
            invoker = _FailureHandlingFunctionToolInvoker(
                invoke_function, invoker._on_handled_error, function_tool=tool
            )
        token = _USAGE.set(usage)
        try:
            output = await invoker(context, text)
        finally:
            _USAGE.reset(token)
        is_default = (
            tool._use_default_failure_error_function or tool._failure_error_function is default_tool_error_function
        )
        for error in errors:
            failure = (own := find_own_error(error)) or unwrap_cause(error, Failed)
            if not is_default:
                warn_of_hidden_error(tool.name, error)
            elif own or (isinstance(failure, Failed) and not isinstance(failure, AnswerTimeout)):
                raise failure  # the SDK would only tell the model that the tool has failed
        if _is_waiting_for_approval(context):
            if self._options.once:
                refuse(
                    f"the once-only tool {tool.name!r} is an agent that needs an approval: make that agent's own"
                    " tools once-only instead"
                )
            if not usage.responses:
                refuse(
                    f"the agent behind the tool {tool.name!r} needs an approval, but its responses are not stored:"
                    " wrap its model in DurableModel"
                )
            raise Paused
        return self._dump(output)

    def _dump(self, output: object) -> object:
        return _dump_output(output) if self._tool.output_json_schema is None else to_json(output)


def _is_waiting_for_approval(context: ToolContext[Any]) -> bool:
    """Return whether the SDK has an interrupted run of a sub-agent for this call."""
    call, scope = context.tool_call, get_agent_tool_state_scope(context)
    result = None if call is None else peek_agent_tool_run_result(call, scope_id=scope)
    find = getattr(agents.agent_tool_state, "_questions_to_offer", None)  # added in 0.29
    return bool(find(result) if find else getattr(result, "interruptions", None))


@dataclass
class _Usage:
    """The usage of the stored responses inside a tool call. The SDK adds an agent tool's to the run's `total`."""

    total: Any  # None for other tools
    parent: _Usage | None = field(default_factory=_USAGE.get)
    own: Any = field(default_factory=Usage)
    responses: int = 0

    def add(self, usage: object) -> None:
        self.responses += 1
        self.own.add(usage)
        if self.total is not None and self.parent is not None:
            self.parent.add(usage)

    def dump(self) -> object:
        return to_json(self.own) if self.total is not None and self.responses else None

    def load(self, data: object) -> None:
        self.total.add(usage := from_json(data, Usage))
        self.add(usage)


def _count_response(usage: object) -> None:
    if (current := _USAGE.get()) is not None:
        current.add(usage)


async def remote_tool(
    type: str, *, description: str | None = None, client: Client | AsyncClient | None = None, **options: Any
) -> FunctionTool:
    """Return a tool that runs the agent `type`: as a subtask inside a task, or otherwise through `client`.

    The tool has the agent's input schema and, by default, its description. `options` are passed to `Task.call`, or
    to the client's `submit`.
    """
    remote = await RemoteAgent.fetch(type, description, client, options)

    async def invoke(context: ToolContext[Any], text: str) -> str:
        try:
            return await remote.call(_parse_arguments(text))
        except InvalidArguments as error:
            return f"Error: {error}"

    return FunctionTool(remote.name, remote.description, remote.parameters, invoke, strict_json_schema=False)


def _find_tools(model_settings: object = None, tools: Any = (), *_args: object, **_kwargs: object) -> Any:
    """Return the tools among the other arguments of a request."""
    return tools


def _warn_of_unstored_tools(output: Any, tools: Any) -> None:
    """Warn if a stored response calls a function tool that has no step. MCP and remote tools are left out."""
    called = {item.name for item in output if item.type == "function_call"}
    for tool in tools:
        is_plain = isinstance(tool, FunctionTool) and not isinstance(tool.on_invoke_tool, _DurableInvoker)
        if is_plain and tool.name in called and hasattr(tool, "__wrapped__"):
            warn(Code.NOT_DURABLE, f"every attempt runs the tool {tool.name!r} again: wrap it in durable_tool")


def _note_turn(input: Any, output: Any) -> None:
    """Remember the turn that a response's tool calls belong to. The SDK does not pass the conversation to a tool."""
    if (task := CURRENT_TASK.get()) is not None:
        items = [{"role": "user", "content": input}] if isinstance(input, str) else input
        prompts = [item.get("content") if item.get("role") == "user" else None for item in items]
        ids = [item.call_id for item in output if item.type == "function_call"]
        calls = [*([item["call_id"]] if "call_id" in item else [] for item in items), ids]
        position = identify_turn(prompts, calls), identify_reply(calls, next(iter(ids), None))
        attempt_local(task, _note_turn, _Turns).update(dict.fromkeys(ids, position))


def _fingerprint(instructions: str | None, tools: object) -> Fingerprint | None:
    if CURRENT_TASK.get() is None:
        return None
    variables = hash_variables(collect_variables(None, {}, tools), [_RUN_CONTEXT.get()])
    return fingerprint_run(Snapshot(_RUN_CONTEXT.get()).digest(), instructions, variables)


def _current_agent_name() -> str | None:
    """Return the name of the agent that is calling a model, or None if the model is called without a runner.

    The SDK does not pass the agent to a model. It does set the current span, even if tracing is disabled.
    """
    if (span := get_current_span()) is None:
        return None
    name: str | None = getattr(span.span_data, "name" if span.span_data.type == "agent" else "agent_name", None)
    return name


def _parse_arguments(text: str) -> object:
    try:
        return json.loads(text or "{}")
    except ValueError:
        return None


def _dump(item: Any) -> Any:
    return item.model_dump(mode="json", by_alias=True, exclude_unset=True, warnings=False)


def _dump_output(output: object) -> object:
    """Return a tool's output as JSON data. One that cannot be stored becomes the text that the model receives."""
    with suppress(TypeError, ValueError):
        if json.loads(json.dumps(output, allow_nan=False)) == output and not _is_object(output):
            return output
    with suppress(Unstorable):
        data = Encoder().encode(output)
        if str(Decoder().decode(data)) == str(output):
            return {_OBJECT: data}
    structured = (ToolOutputText, ToolOutputImage, ToolOutputFileContent)
    items = output if isinstance(output, list | tuple) else [output]
    return to_json(output) if any(isinstance(item, structured) for item in items) else str(output)


def _load_output(stored: Any) -> Any:
    try:
        return Decoder().decode(stored[_OBJECT]) if _is_object(stored) else stored
    except Unstorable as error:
        refuse(f"the stored output of a tool cannot be restored: {error}")


def _is_object(stored: object) -> bool:
    return isinstance(stored, dict) and stored.keys() == {_OBJECT}


def _append_event(events: list[dict[str, Any]], event: dict[str, Any]) -> None:
    """Append an event, merging consecutive deltas. One event per token could exceed a step's size limit."""
    target = ("type", "item_id", "output_index", "content_index", "summary_index")
    is_text = isinstance(event.get("delta"), str) and event["type"] != "response.audio.delta"
    if is_text and events and all(events[-1].get(key) == event.get(key) for key in target):
        events[-1]["delta"] += event["delta"]
    else:
        events.append(event)


def _find_context(input: object, context: object) -> object:
    if context is None and isinstance(input, RunState):
        context = input._context
    return context.context if isinstance(context, RunContextWrapper) else context


def _wrap_handoff(handoff: Any) -> Any:
    """Return a handoff's `on_invoke_handoff`. In a task, its `on_handoff` callback runs as a step, like a tool."""
    invoke = vars(handoff)["on_invoke_handoff"]
    if CURRENT_TASK.get() is None or not (isinstance(invoke, partial) and invoke.args):
        return invoke
    variables = read_closure(invoke.args[0])  # those of the SDK's `handoff` function
    if variables.get("on_handoff") is None or "agent" not in variables:
        return invoke

    async def invoke_in_step(context: RunContextWrapper[Any], text: str | None = None) -> object:
        async def run() -> None:
            await invoke(context, text)

        call = Invocation(
            tool=handoff.tool_name,
            call_id=None,
            body=run,
            function=variables["on_handoff"],
            is_threaded=False,
            shared={"context": context.context},
            subject=context.context,
            context=context,
            arguments={},
        )
        await run_tool(f"handoff:{handoff.tool_name}", text, call)
        return variables["agent"]

    return invoke_in_step


def _install() -> None:
    """Wrap the parts of the SDK that have no hook. A streamed run copies `_RUN_CONTEXT` when it starts its tasks."""
    run, run_streamed = AgentRunner.run, AgentRunner.run_streamed

    @contextmanager
    def publishing(input: object, options: dict[str, Any]) -> Iterator[None]:
        token = _RUN_CONTEXT.set(_find_context(input, options.get("context")))
        try:
            yield
        finally:
            _RUN_CONTEXT.reset(token)

    @wraps(run)
    async def run_in_context(self: object, starting_agent: object, input: object, **options: Any) -> Any:
        with publishing(input, options):
            return await run(self, starting_agent, input, **_openai_sessions.wrap_session(options))

    @wraps(run_streamed)
    def stream_in_context(self: object, starting_agent: object, input: object, **options: Any) -> Any:
        with publishing(input, options):
            return run_streamed(self, starting_agent, input, **_openai_sessions.wrap_session(options))

    AgentRunner.run, AgentRunner.run_streamed = run_in_context, stream_in_context
    Handoff.on_invoke_handoff = property(_wrap_handoff, lambda one, value: vars(one).update(on_invoke_handoff=value))
    _openai_sessions.install()


_install()
