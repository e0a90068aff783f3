"""Makes the model and tool calls in a LangGraph graph steps of the current task. The graph needs no checkpointer.

```python
async def think(state: MessagesState):
    return {"messages": [await call_model(model, state["messages"])]}

builder.add_node(think).add_node(ToolNode(tools, awrap_tool_call=durable_tools))
```
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import (
    AIMessage,
    BaseMessage,
    HumanMessage,
    ToolMessage,
    convert_to_messages,
    message_to_dict,
    messages_from_dict,
)
from langchain_core.runnables import Runnable, ensure_config
from langchain_core.runnables.config import merge_configs, set_config_context
from langchain_core.tools import StructuredTool, ToolException
from langgraph.constants import TAG_NOSTREAM
from langgraph.graph.message import push_message
from langgraph.prebuilt.tool_node import ToolCallRequest

from zenmesh.agent.values import from_json, to_json
from zenmesh.contrib._remote import InvalidArguments, RemoteAgent
from zenmesh.contrib._steps import ToolOptions, run_once, run_step

__all__ = ["call_model", "durable_tools", "remote_tool"]


class _ModelTags(BaseCallbackHandler):
    """Records the tags of a model call, which may be set on the model or on any runnable that wraps it."""

    run_inline = True
    tags: Sequence[str] = ()

    def on_chat_model_start(self, *_args: Any, tags: list[str] | None = None, **_kwargs: Any) -> None:
        self.tags = [tag for tag in tags or () if not tag.startswith("seq:step")]


def _stream_stored_message(message: BaseMessage, tags: list[str]) -> None:
    """Send a stored response to the graph's `messages` stream, which received its tokens in the first attempt."""
    if TAG_NOSTREAM in tags:
        return
    with set_config_context(merge_configs(ensure_config(), {"metadata": {"tags": tags} if tags else {}})) as context:
        context.run(push_message, message, state_key=None)


async def call_model(model: Runnable[Any, Any], messages: Sequence[Any] | str, *, result_type: Any = None) -> Any:
    """Return `await model.ainvoke(messages)`, and store the response. Outside a task, nothing is stored.

    For a model from `with_structured_output`, pass the type of its output as `result_type`. The graph's `messages`
    stream receives a stored response as one message, but does not receive a stored structured output.
    """
    history = convert_to_messages([messages] if isinstance(messages, str) else messages)
    prompts = [message.content for message in history if isinstance(message, HumanMessage)]
    calls = [call["id"] for message in history if isinstance(message, AIMessage) for call in message.tool_calls]
    node = ensure_config()["metadata"]
    replayed = True

    async def request() -> object:
        nonlocal replayed
        replayed, recorder = False, _ModelTags()
        response = await model.ainvoke(history, merge_configs(ensure_config(), {"callbacks": [recorder]}))
        if result_type is not None:
            return to_json(response, result_type)
        if not isinstance(response, BaseMessage):
            raise TypeError(f"the model returned {type(response).__name__} instead of a message: pass result_type")
        return {**message_to_dict(response), "tags": list(recorder.tags)}

    # The namespace lists the enclosing subgraphs as "node:ID|node:ID". The IDs are random.
    graphs = [part.partition(":")[0] for part in node.get("langgraph_checkpoint_ns", "").split("|")]
    identity = graphs, node.get("langgraph_path"), prompts, calls
    node_name = node.get("langgraph_node")
    stored = await run_step(f"model:{node_name}" if node_name else "model", identity, request)
    if result_type is not None:
        return from_json(stored, result_type)
    message = messages_from_dict([stored])[0]
    if replayed and node_name and message.id:
        _stream_stored_message(message, stored.get("tags", []))
    return message


async def durable_tools(request: ToolCallRequest, execute: Callable[[ToolCallRequest], Awaitable[Any]]) -> Any:
    """Store the result of each tool call. Pass this to `ToolNode` as `awrap_tool_call`.

    A tool with `metadata={"zenmesh": {"once": True}}` runs at most once per task for the same arguments. That
    dictionary also accepts `happened` and `timeout`. A `Command` is not stored, so its tool runs in every attempt.
    """
    call, options = request.tool_call, ToolOptions.from_metadata(request.tool and request.tool.metadata)
    name, arguments = call["name"], call["args"]
    commands: list[object] = []

    async def run() -> object:
        if isinstance(result := await execute(request), ToolMessage):
            return message_to_dict(result)
        commands.append(result)
        return None

    def dump(result: object) -> object:
        content = result if isinstance(result, str) else json.dumps(to_json(result), ensure_ascii=False)
        return message_to_dict(ToolMessage(content, name=name, tool_call_id=call["id"]))

    if options.once:
        stored = await run_once(name, arguments, run, options, arguments, dump)
    else:
        stored = await run_step(f"tool:{name}", (call["id"], arguments), run)
    if stored is not None:
        # A repeated once-only call needs a new message ID, or its result would replace the earlier message.
        return messages_from_dict([stored])[0].model_copy(update={"tool_call_id": call["id"], "id": None})
    if options.once:
        raise TypeError(f"the once-only tool {name!r} returned a Command, which cannot be stored")
    return commands[0] if commands else await execute(request)


async def remote_tool(type: str, *, description: str | None = None, **options: Any) -> StructuredTool:
    """Return a tool that runs the agent `type` as a subtask. Call this inside a task.

    The tool has the agent's input schema and, by default, its description. `options` are passed to `Task.call`.
    """
    remote = await RemoteAgent.fetch(type, description, options)

    async def call(**arguments: object) -> str:
        try:
            return await remote.call(arguments)
        except InvalidArguments as error:
            raise ToolException(str(error)) from error

    return StructuredTool(
        name=remote.name,
        description=remote.description,
        args_schema=remote.parameters,
        coroutine=call,
        handle_tool_error=True,
    )
