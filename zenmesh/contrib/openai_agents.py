"""Makes the model and tool calls of the OpenAI Agents SDK steps of the current task.

```python
assistant = Agent(name="assistant", model=DurableModel("gpt-5.5"), tools=[find_order])
```

Importing this module turns every local tool call, `on_handoff` callbacks, and the reads and writes of sessions, into
steps.
"""

from __future__ import annotations

import asyncio
import copy
import inspect
import json
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial, wraps
from operator import attrgetter
from typing import Any

from zenmesh.agent import AnswerTimeout, Failed
from zenmesh.agent.common.variables import setting
from zenmesh.agent.common.wrapped_errors import unwrap_cause
from zenmesh.agent.conversion.parts import ABSENT
from zenmesh.agent.conversion.round_trip import copy_if_plain
from zenmesh.agent.conversion.typed_json import from_json, to_json
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.client.async_client import AsyncClient
from zenmesh.client.client import Client
from zenmesh.contrib import _server_sessions
from zenmesh.contrib._closures import collect_variables
from zenmesh.contrib._objects import Decoder, Encoder, Unstorable
from zenmesh.contrib._remote import InvalidArguments, RemoteAgent
from zenmesh.contrib._results import decode_result, encode_result, read_annotation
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
)
from zenmesh.contrib._tools import Invocation, ToolOptions, find_own_error, run_once, run_tool, warn_of_hidden_error
from zenmesh.contrib._unstored import exclude_0_11
from zenmesh.contrib._versions import requiring

with requiring("openai-agents"):
    import agents
    import openai
    from agents import FunctionTool, Model, ModelResponse, MultiProvider, RunState, Usage, get_current_span
    from agents.agent_tool_state import (
        drop_agent_tool_run_result,
        get_agent_tool_state_scope,
        peek_agent_tool_run_result,
    )
    from agents.run import AgentRunner
    from agents.run_context import RunContextWrapper
    from agents.run_internal import tool_execution
    from agents.tool import (
        _SYNC_FUNCTION_TOOL_MARKER,
        _FailureHandlingFunctionToolInvoker,
        default_tool_error_function,
    )
    from agents.tool_context import ToolContext
    from agents.usage import _requests_for_response_without_usage, _response_usage_to_usage
    from openai.types.responses import ResponseOutputItem, ResponseStreamEvent

    from zenmesh.contrib import _openai_calls, _openai_sessions

    _probe = agents.function_tool(lambda: None, name_override="probe")
    attrgetter("_is_agent_tool", "_use_default_failure_error_function", "_failure_error_function")(_probe)
    attrgetter("qualified_name", "output_json_schema", "__wrapped__")(_probe)
    attrgetter("_invoke_tool_impl", "_on_handled_error")(_probe.on_invoke_tool)
    attrgetter("SQLiteSession._locked_connection", "run.AgentRunner.run", "run.AgentRunner.run_streamed")(agents)
    attrgetter("_invoke_function_tool_with_metadata")(tool_execution)

__all__ = ["DurableModel", "durable_tool", "remote_tool"]

_RESPONSE_FIELDS = ("response_id", "request_id", "raw_usage", "checkpoint_reason", "end_turn")
_FINAL_EVENTS = ("response.completed", "response.incomplete", "response.failed")
_OBJECT = "zenmesh_object"  # the only key of a stored output that is not JSON data
_OUTPUT = "zenmesh_output"  # likewise, with custom data or without a form that version 0.11 can read
_IS_STEP = "zenmesh_is_step"  # the attribute of a remote tool's function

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
        async def request() -> object:
            response = await self.wrapped.get_response(system_instructions, input, *args, **kwargs)
            fields = {name: getattr(response, name) for name in _RESPONSE_FIELDS if hasattr(response, name)}
            return {"output": list(map(_dump, response.output)), "usage": to_json(response.usage), "fields": fields}

        tools = _find_tools(*args, **kwargs)
        stored = await self._run_step("model", system_instructions, input, tools, request)
        output = _Stored.model_construct(output=stored["output"]).output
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
                stored = await step
                final = final or _Stored.model_construct(events=stored).events
                response = next(event.response for event in final if event.type in _FINAL_EVENTS)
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
    """Return a copy of a function tool with options for its steps. The calls of other tools are stored too.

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
        self._annotation = read_annotation(self._function if self._is_decorated else None)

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
            identity = text if parsed is None else parsed
            return self._load(context, await run_once(identity, call, self._options, partial(self._dump, context)))
        await _openai_calls.check_call(task, tool.qualified_name, context.tool_call_id)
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
        return self._load(context, record["result"])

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
        with setting(_USAGE, usage):
            output = await invoker(context, text)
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
        return self._dump(context, output)

    def _dump(self, context: ToolContext[Any], output: object) -> object:
        """Return an output as JSON data, with the custom data of an MCP server's extractor."""
        if (custom_data := getattr(context, "_custom_data", None)) is None:
            if (data := copy_if_plain(output)) is not ABSENT and not _has_only(data, _OBJECT, _OUTPUT):
                return data
            with suppress(Unstorable):
                if str(Decoder().decode(data := Encoder().encode(output))) == str(output):  # which the model receives
                    return {_OBJECT: data}
        if (task := CURRENT_TASK.get()) is not None:
            exclude_0_11(task)
        stored = encode_result(output, self._annotation)
        return {_OUTPUT: [stored, encode_result(custom_data)]}

    def _load(self, context: ToolContext[Any], stored: Any) -> Any:
        source = f"the tool {self._tool.name!r}"
        if _has_only(stored, _OUTPUT):
            context._custom_data = decode_result(source, stored[_OUTPUT][1])
            return decode_result(source, stored[_OUTPUT][0], self._annotation)
        return decode_result(source, {"data": stored[_OBJECT]}) if _has_only(stored, _OBJECT) else stored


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

    vars(invoke)[_IS_STEP] = True
    return FunctionTool(remote.name, remote.description, remote.parameters, invoke, strict_json_schema=False)


def _find_tools(model_settings: object = None, tools: Any = (), *_args: object, **_kwargs: object) -> Any:
    """Return the tools among the other arguments of a request."""
    return tools


def _note_turn(input: Any, output: Any) -> None:
    """Remember the turn that a response's tool calls belong to. The SDK does not pass the conversation to a tool."""
    if (task := CURRENT_TASK.get()) is not None:
        items = [{"role": "user", "content": input}] if isinstance(input, str) else input
        prompts = [item.get("content") if item.get("role") == "user" else None for item in items]
        ids = [item.call_id for item in output if item.type == "function_call"]
        calls = [*([item["call_id"]] if "call_id" in item else [] for item in items), ids]
        position = identify_turn(prompts, calls), identify_reply(calls, next(iter(ids), None))
        attempt_local(task, _note_turn, _Turns).update(dict.fromkeys(ids, position))
        _openai_calls.list_stored_calls(task).update(item.call_id for item in output if hasattr(item, "call_id"))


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


def _has_only(stored: object, *keys: str) -> bool:
    return isinstance(stored, dict) and len(stored) == 1 and stored.keys() <= {*keys}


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


def _install() -> None:
    """Wrap the parts of the SDK that have no hook. A streamed run copies `_RUN_CONTEXT` when it starts its tasks."""
    run, run_streamed = AgentRunner.run, AgentRunner.run_streamed
    invoke = tool_execution._invoke_function_tool_with_metadata

    @wraps(invoke)
    async def invoke_in_step(*, function_tool: Any, context: Any, **options: Any) -> Any:
        task, tool, invoker = CURRENT_TASK.get(), function_tool, function_tool.on_invoke_tool
        if task is not None and not (isinstance(invoker, _DurableInvoker) or hasattr(invoker, _IS_STEP)):
            call = tool.qualified_name, context.tool_call_id
            is_stored = await _openai_calls.prepare_step(task, *call, is_agent=tool._is_agent_tool)
            tool = durable_tool(tool) if is_stored else tool
        return await invoke(function_tool=tool, context=context, **options)

    @wraps(run)
    async def run_in_context(self: object, starting_agent: object, input: object, **options: Any) -> Any:
        with setting(_RUN_CONTEXT, _find_context(input, options.get("context"))):
            return await run(self, starting_agent, input, **_openai_sessions.wrap_session(options))

    @wraps(run_streamed)
    def stream_in_context(self: object, starting_agent: object, input: object, **options: Any) -> Any:
        with setting(_RUN_CONTEXT, _find_context(input, options.get("context"))):
            return run_streamed(self, starting_agent, input, **_openai_sessions.wrap_session(options))

    AgentRunner.run, AgentRunner.run_streamed = run_in_context, stream_in_context
    tool_execution._invoke_function_tool_with_metadata = invoke_in_step
    _openai_calls.install()
    _server_sessions.install()
    _openai_sessions.install()


_install()
