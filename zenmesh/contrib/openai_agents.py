"""Makes the model and tool calls of the OpenAI Agents SDK steps of the current task.

```python
assistant = Agent(name="assistant", model=DurableModel("gpt-5.5"), tools=[durable_tool(find_order)])
```
"""

from __future__ import annotations

import asyncio
import copy
import json
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress
from typing import Any

import openai
from agents import FunctionTool, Model, ModelResponse, MultiProvider, Usage, get_current_span
from agents.tool import ToolOutputFileContent, ToolOutputImage, ToolOutputText
from agents.tool_context import ToolContext
from openai.types.responses import ResponseOutputItem, ResponseStreamEvent

from zenmesh.agent.values import from_json, to_json
from zenmesh.contrib._remote import InvalidArguments, RemoteAgent
from zenmesh.contrib._steps import ToolOptions, run_once, run_step

__all__ = ["DurableModel", "durable_tool", "remote_tool"]

_RESPONSE_FIELDS = ("response_id", "request_id", "raw_usage", "checkpoint_reason", "end_turn")
_FINAL_EVENTS = ("response.completed", "response.incomplete", "response.failed")


class _Stored(openai.BaseModel):
    """`model_construct` rebuilds these objects without validation, as the OpenAI client does for a response."""

    output: list[ResponseOutputItem]
    events: list[ResponseStreamEvent]


class _Unfinished(Exception):
    """A stream ended without a complete response, so it must not be stored."""


class DurableModel(Model):
    """Wraps a model, or the name of one, and stores each of its responses. Outside a task, nothing is stored.

    A request is identified by its input and by the agent's name, so editing the instructions does not repeat it. If
    different agents have the same name and run concurrently on the same input, give each model its own `name`.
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
            fields = {name: getattr(response, name) for name in _RESPONSE_FIELDS}
            return {"output": list(map(_dump, response.output)), "usage": to_json(response.usage), "fields": fields}

        stored = await run_step("model", self._identify(system_instructions, input), request)
        output = _Stored.model_construct(output=stored["output"]).output
        return ModelResponse(output=output, usage=from_json(stored["usage"], Usage), **stored["fields"])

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

        step = asyncio.create_task(run_step("model_stream", self._identify(system_instructions, input), request))
        step.add_done_callback(lambda _: live.put_nowait(None))
        try:
            while (event := await live.get()) is not None:
                yield event
            with suppress(_Unfinished):
                stored = await step
                final = final or _Stored.model_construct(events=stored).events
            for event in final:
                yield event
        finally:
            step.cancel()
            await asyncio.gather(step, return_exceptions=True)

    def _identify(self, instructions: str | None, input: Any) -> object:
        items = [{"role": "user", "content": input}] if isinstance(input, str) else input
        prompts = [item.get("content") for item in items if item.get("role") == "user"]
        calls = [item["call_id"] for item in items if "call_id" in item]
        return self._name or _current_agent_name() or instructions, prompts, calls


def durable_tool(
    tool: FunctionTool,
    *,
    once: bool = False,
    happened: Callable[..., object] | None = None,
    timeout: float | None = None,
) -> FunctionTool:
    """Return a copy of a function tool that stores the result of each call.

    With `once`, the tool runs at most once per task for the same arguments. `happened` receives the model's arguments
    as keyword arguments. See `Task.step` for the meaning of these options.
    """
    options = ToolOptions(once=once, happened=happened, timeout=timeout)
    if callable(tool.needs_approval):  # the SDK validates that callback's arguments only for its own invoker
        raise ValueError("a durable tool cannot have a needs_approval callback: call task.ask_async in the tool")

    def dump(output: object) -> object:
        return _dump_output(output) if tool.output_json_schema is None else to_json(output)

    async def invoke(context: ToolContext[Any], text: str) -> Any:
        async def call() -> object:
            return dump(await tool.on_invoke_tool(context, text))

        if once:
            arguments = parsed if isinstance(parsed := _parse_arguments(text), dict) else {}
            return await run_once(
                tool.qualified_name, text if parsed is None else parsed, call, options, arguments, dump
            )
        return await run_step(f"tool:{tool.qualified_name}", (context.tool_call_id, text), call)

    durable = copy.copy(tool)
    durable.on_invoke_tool = invoke
    return durable


async def remote_tool(type: str, *, description: str | None = None, **options: Any) -> FunctionTool:
    """Return a tool that runs the agent `type` as a subtask. Call this inside a task.

    The tool has the agent's input schema and, by default, its description. `options` are passed to `Task.call`.
    """
    remote = await RemoteAgent.fetch(type, description, options)

    async def invoke(context: ToolContext[Any], text: str) -> str:
        try:
            return await remote.call(_parse_arguments(text))
        except InvalidArguments as error:
            return f"Error: {error}"

    return FunctionTool(remote.name, remote.description, remote.parameters, invoke, strict_json_schema=False)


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
    """Return a tool's output as JSON data that the SDK presents to the model in the same way."""
    structured = (ToolOutputText, ToolOutputImage, ToolOutputFileContent)
    if isinstance(output, structured):
        return to_json(output)
    if isinstance(output, list | tuple) and any(isinstance(item, structured) for item in output):
        return to_json(output)
    with suppress(TypeError, ValueError):
        if json.loads(json.dumps(output, allow_nan=False)) == output:
            return output
    return str(output)


def _append_event(events: list[dict[str, Any]], event: dict[str, Any]) -> None:
    """Append an event, merging consecutive deltas. One event per token could exceed a step's size limit."""
    target = ("type", "item_id", "output_index", "content_index", "summary_index")
    is_text = isinstance(event.get("delta"), str) and event["type"] != "response.audio.delta"
    if is_text and events and all(events[-1].get(key) == event.get(key) for key in target):
        events[-1]["delta"] += event["delta"]
    else:
        events.append(event)
