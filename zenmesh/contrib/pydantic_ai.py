"""Makes a pydantic-ai agent durable: each model request and tool call becomes a step of the current task.

```python
assistant = Agent("openai:gpt-5.5", name="assistant", capabilities=[ZenmeshDurability()])
```

This module implements pydantic-ai's interface for durable engines, `pydantic_ai.durable_exec`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any

from zenmesh.agent.common.waiting import resolve_awaitable
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.client.async_client import AsyncClient
from zenmesh.client.client import Client
from zenmesh.contrib import _server_sessions
from zenmesh.contrib._closures import collect_variables
from zenmesh.contrib._remote import InvalidArguments, RemoteAgent
from zenmesh.contrib._results import decode_result, encode_result, read_annotation
from zenmesh.contrib._snapshots import Snapshot
from zenmesh.contrib._steps import (
    Body,
    Fingerprint,
    describe_request,
    fingerprint_run,
    hash_variables,
    identify_reply,
    identify_turn,
    is_upgraded,
    run_request,
    run_step,
)
from zenmesh.contrib._tools import Invocation, ToolOptions, run_once, run_tool
from zenmesh.contrib._versions import requiring

with requiring("pydantic-ai"):
    from pydantic_ai import ModelRetry, RunUsage, Tool
    from pydantic_ai.durable_exec import (
        JSON_CODEC,
        BaseDurabilityCapability,
        CapabilityOperationParams,
        DurabilityEngineSpec,
        DynamicToolsetCallToolParams,
        EventStreamHandlerId,
        JournalCallableOperationBackend,
        ModelRequestId,
        ModelRequestParams,
        RoleBasedOperationConfig,
        ToolsetCallToolId,
        ToolsetCallToolParams,
        WorkspaceCallParams,
    )
    from pydantic_ai.durable_exec._toolset import wrap_tool_call_result
    from pydantic_ai.messages import ModelMessage, SystemPromptPart, ToolCallPart, UserPromptPart

    from zenmesh.contrib._pydantic_values import dump_value, load_value

    attrgetter("_effective_event_stream_handler", "wrap_output_process")(BaseDurabilityCapability)
    attrgetter("durable")(Tool(lambda: None))
    _server_sessions.install()

__all__ = ["ZenmeshDurability", "remote_tool"]


class ZenmeshDurability(BaseDurabilityCapability[Any]):
    """The capability that stores an agent's model responses and tool results. Outside a task, it has no effect.

    A tool with `metadata={"zenmesh": {"once": True}}` runs at most once per task for the same arguments. That
    dictionary also accepts `key`, `happened` and `timeout`.
    """

    engine_spec = DurabilityEngineSpec(
        engine_name="zenmesh",
        durable_unit_noun="step",
        durable_container_noun="task",
        codec=JSON_CODEC,
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        tool_config_key="zenmesh",
    )

    @property
    def in_durable_context(self) -> bool:
        """Whether the caller belongs to a task."""
        return CURRENT_TASK.get() is not None

    def get_durable_operation_backend(self) -> _Backend:
        """Return the object that runs this agent's operations as steps."""
        return _Backend(self.name, self.default_model_id, self._effective_event_stream_handler())

    async def wrap_output_process(self, ctx: Any, *, output_context: Any, output: Any, handler: Any) -> Any:
        """Run an output function as a step, like a tool."""
        task, outputs = CURRENT_TASK.get(), []
        is_stored = output_context.has_function and not ctx.partial_output
        if task is None or not is_stored or await is_upgraded(task, is_async=True):
            return await handler(output)

        async def run() -> object:
            outputs.append(await handler(output))
            return encode_result(outputs[0])

        name = output_context.function_name or "output"
        call = replace(_describe_callback(name, None, ctx, run), usage=_Usage(ctx.usage), owner=ctx.agent)
        record = await run_tool(
            f"{self.name}__output", (ctx.tool_call_id, _identify_conversation(ctx.messages)), call
        )
        return outputs[0] if outputs else decode_result(f"the output function {name!r}", record["result"])


async def remote_tool(
    type: str, *, description: str | None = None, client: Client | AsyncClient | None = None, **options: Any
) -> Tool[Any]:
    """Return a tool that runs the agent `type`: as a subtask inside a task, or otherwise through `client`.

    The tool has the agent's input schema and, by default, its description. `options` are passed to `Task.call`, or
    to the client's `submit`.
    """
    remote = await RemoteAgent.fetch(type, description, client, options)

    async def call(**arguments: object) -> str:
        try:
            return await remote.call(arguments)
        except InvalidArguments as error:
            raise ModelRetry(str(error)) from error

    tool = Tool.from_schema(call, remote.name, remote.description, remote.parameters)
    tool.durable = False  # the call is already a step, so this tool can be added to a single run
    return tool


@dataclass
class _PassThrough:
    """A `CacheIdentity` and a `ResultCodec` that leave an operation's parameters and result to `_Backend.execute`."""

    codec: object  # the operation's own

    def project(self, params: object) -> tuple[object, ...]:
        return params, self.codec

    def dump(self, value: object) -> object:
        return value

    load = dump


class _Backend(JournalCallableOperationBackend[dict[str, Any]]):
    def __init__(self, agent_name: str, default_model_id: str | None, handler: object) -> None:
        config = RoleBasedOperationConfig(model={}, event={}, capability={}, tool={})
        super().__init__(agent_name=agent_name, default_model_id=default_model_id, config=config)
        self._agent_name = agent_name
        self._handler = handler  # of events; it runs inside the step of a streamed request

    def bind(self, operation: Any) -> Any:
        direct = _PassThrough(operation.result_codec)
        return super().bind(replace(operation, cache_identity=direct, result_codec=direct))

    async def execute(
        self, *, operation_id: object, name: str, body: Body, cache_key: tuple[Any, ...], config: object
    ) -> object:
        params, codec = cache_key
        # A step for each event would triple the number of steps.
        if isinstance(operation_id, EventStreamHandlerId) or CURRENT_TASK.get() is None:
            return await body()
        if isinstance(operation_id, ToolsetCallToolId):
            return await _call_tool(name, params, body, codec)

        async def run() -> object:
            return dump_value(codec, await body())

        return load_value(repr(name), codec, await self._run(operation_id, name, run, params))

    async def _run(self, operation_id: object, name: str, body: Body, params: Any) -> object:
        if isinstance(operation_id, ModelRequestId):
            # The name omits the model, so that a later attempt finds the response of a fallback model.
            name = f"{self._agent_name}__model.{'request_stream' if operation_id.streaming else 'request'}"
            parts = params.model_request_parameters.instruction_parts or ()
            system = [part for one in params.messages for part in one.parts if isinstance(part, SystemPromptPart)]
            instructions = [part.content for part in (*parts, *system)]
            fingerprint = _fingerprint(params.run_context, instructions)
            ids = [getattr(part, "tool_call_id", None) for part in params.messages[-1].parts[-1:]]
            group = describe_request(self._agent_name, *ids)
            if self._handler is None or not operation_id.streaming:
                return await run_request(name, _identify(params), body, fingerprint, group)
            call = _describe_callback("event_stream_handler", self._handler, params.run_context, body)
            return (await run_tool(name, _identify(params), call, fingerprint, group))["result"]
        return await run_step(name, _identify(params), body)


def _fingerprint(context: Any, instructions: object) -> Fingerprint:
    settings = {**(context.metadata or {}), "user_id": getattr(context, "user_id", None)}
    variables = hash_variables(settings | collect_variables(None, {}, context.agent), [context.deps])
    return fingerprint_run(Snapshot(context.deps).digest(), instructions, variables)


def _describe_callback(name: str, function: object, context: Any, body: Body) -> Invocation:
    return Invocation(
        tool=name,
        call_id=None,
        body=body,
        function=function,
        is_threaded=False,
        shared={"deps": context.deps},
        subject=context.deps,
        context=context,
        arguments={},
    )


async def _call_tool(name: str, params: Any, body: Body, codec: object) -> object:
    context, tool = params.ctx, getattr(params, "tool", None)
    schema = getattr(getattr(tool, "call_func", None), "__self__", None)  # only a function toolset's tool has one
    subject = context.deps, context.metadata, getattr(context, "user_id", None)
    annotation = read_annotation(function := getattr(schema, "function", None))

    async def run() -> object:
        return dump_value(codec, await body(), annotation)

    async def dump(found: object) -> object:
        return dump_value(codec, await wrap_tool_call_result(resolve_awaitable(found)), annotation)

    call = Invocation(
        tool=params.name,
        call_id=context.tool_call_id,
        body=run,
        function=function,
        is_threaded=not getattr(tool, "is_async", isinstance(params, ToolsetCallToolParams)),
        shared={"deps": context.deps},
        subject=subject if getattr(schema, "takes_ctx", True) else None,
        context=context,
        arguments=params.tool_args,
        turn=_identify_turn(context.messages),
        reply=identify_reply(list(map(_list_call_ids, context.messages)), context.tool_call_id),
        is_error=lambda result: result["kind"] in ("model_retry", "tool_failed"),
        usage=_Usage(context.usage),
        owner=context.agent if isinstance(params, DynamicToolsetCallToolParams) else None,  # it has no `function`
    )
    options = ToolOptions.from_metadata((params.tool_def if tool is None else tool.tool_def).metadata)
    if options.once:
        identity = name, _arguments_as_sent(params), context.tool_call_approved
        result = await run_once(identity, call, options, dump)
        if options.key and context.tool_call_approved and result["kind"] == "approval_required":
            result = await run_once(identity, call, options, dump, stage=1)
    else:
        result = (await run_tool(name, _identify(params), call))["result"]
    return load_value(f"the tool {params.name!r}", codec, result, annotation)


class _Usage:
    """A sub-agent need not be durable, so only the run's total shows what it has used."""

    def __init__(self, total: Any) -> None:
        self._total, self._requests = total, total.requests

    def dump(self) -> object:
        return None if self._total.requests == self._requests else JSON_CODEC.dump(RunUsage, self._total)

    def load(self, data: object) -> None:
        if (stored := JSON_CODEC.load(RunUsage, data)).requests > self._total.requests:
            self._total.incr(stored - self._total)


def _identify(params: Any) -> object:
    """Return what distinguishes an operation from concurrent ones, and is the same in every attempt."""
    if isinstance(params, ModelRequestParams):
        return _identify_conversation(params.messages)
    details: object = None
    if isinstance(params, ToolsetCallToolParams | DynamicToolsetCallToolParams):
        details = params.name
    elif isinstance(params, CapabilityOperationParams):  # other arguments can contain messages with timestamps
        details = {name: value for name, value in params.arguments.items() if isinstance(value, str | int | float)}
    elif isinstance(params, WorkspaceCallParams):
        details = params.call
    context = getattr(params, "ctx", None) or getattr(params, "run_context", None)
    if context is None:
        return details
    return details, context.tool_call_id, _identify_conversation(context.messages)


def _identify_conversation(messages: Sequence[ModelMessage]) -> object:
    """Return the user prompts and the tool call IDs. Instructions may contain a date, so they are omitted."""
    parts = [part for message in messages for part in message.parts]
    prompts = [part.content for part in parts if isinstance(part, UserPromptPart)]
    return prompts, [part.tool_call_id for part in parts if isinstance(part, ToolCallPart)]


def _identify_turn(messages: Sequence[ModelMessage]) -> str:
    parts = [part for message in messages for part in message.parts]
    return identify_turn(
        [part.content if isinstance(part, UserPromptPart) else None for part in parts],
        [[part.tool_call_id] if isinstance(part, ToolCallPart) else [] for part in parts],
    )


def _list_call_ids(message: ModelMessage) -> list[str]:
    return [part.tool_call_id for part in message.parts if isinstance(part, ToolCallPart)]


def _arguments_as_sent(params: Any) -> object:
    """Return the model's arguments. The validated ones can contain generated defaults, such as a UUID."""
    parts = (part for message in reversed(params.ctx.messages) for part in message.parts)
    calls = (part for part in parts if isinstance(part, ToolCallPart))
    call = next((call for call in calls if call.tool_call_id == params.ctx.tool_call_id), None)
    return params.tool_args if call is None else call.args_as_dict()
