"""Makes the model and tool calls in a LangGraph graph steps of the current task. The graph needs no checkpointer.

```python
async def think(state: MessagesState):
    return {"messages": [await call_model(model, state["messages"])]}

builder.add_node(think).add_node(ToolNode(tools, awrap_tool_call=durable_tools))
```

Importing this module also makes other nodes, checkpointers, stores and `@task` functions safe to replay.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import Any

from zenmesh.agent.conversion.round_trip import Use, decode, encode
from zenmesh.agent.conversion.typed_json import to_json
from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.replay.replay import note_step
from zenmesh.client.async_client import AsyncClient
from zenmesh.client.client import Client
from zenmesh.contrib import _server_sessions
from zenmesh.contrib._closures import read_closure
from zenmesh.contrib._objects import read_contents
from zenmesh.contrib._remote import InvalidArguments, RemoteAgent
from zenmesh.contrib._results import decode_result, encode_result
from zenmesh.contrib._snapshots import Snapshot
from zenmesh.contrib._steps import (
    Paused,
    describe_request,
    fingerprint_run,
    hash_variables,
    identify_reply,
    identify_turn,
    name_step,
    refuse,
    refuse_own_history,
    reuse_responses,
    run_request,
)
from zenmesh.contrib._tools import Invocation, ToolOptions, find_outcome, run_once, run_tool, warn_of_hidden_error
from zenmesh.contrib._unstored import exclude_0_11
from zenmesh.contrib._versions import requiring

with requiring("langgraph"):
    from langchain_core.callbacks import BaseCallbackHandler
    from langchain_core.messages import (
        AIMessage,
        BaseMessage,
        HumanMessage,
        SystemMessage,
        ToolMessage,
        convert_to_messages,
    )
    from langchain_core.runnables import Runnable, ensure_config
    from langchain_core.runnables.config import merge_configs
    from langchain_core.tools import StructuredTool, ToolException
    from langgraph._internal._constants import CONFIG_KEY_RUNTIME
    from langgraph.errors import GraphBubbleUp
    from langgraph.prebuilt.tool_node import ToolCallRequest
    from langgraph.runtime import get_runtime
    from langgraph.store.memory import InMemoryStore
    from langgraph.types import Command, Interrupt

    from zenmesh.contrib import (
        _langgraph_checkpoints,
        _langgraph_events,
        _langgraph_nodes,
        _langgraph_stores,
        _langgraph_tasks,
    )
    from zenmesh.contrib._langgraph_checkpoints import VARIABLES, digest_data, read_metadata
    from zenmesh.contrib._langgraph_events import recording_events, repeat_events
    from zenmesh.contrib._langgraph_interrupts import Interrupts, OwnInterrupt
    from zenmesh.contrib._langgraph_messages import (
        dump_message,
        find_messages,
        load_message,
        recording_responses,
        stream_response,
    )

    attrgetter("_data", "_vectors")(InMemoryStore())
    attrgetter("response_schema")(Interrupt(None))
    _langgraph_checkpoints.install()
    _langgraph_events.install()
    _langgraph_nodes.install()
    _langgraph_stores.install()
    _langgraph_tasks.install()
    _server_sessions.install()

__all__ = ["call_model", "durable_tools", "remote_tool"]

_OUTPUT = "zenmesh_output"  # the key of a structured output that is stored with hints or events


class _ModelTags(BaseCallbackHandler):
    """Records the tags of a model call, which may be set on the model or on any runnable that wraps it."""

    run_inline = True
    tags: Sequence[str] = ()

    def on_chat_model_start(self, *_args: Any, tags: list[str] | None = None, **_kwargs: Any) -> None:
        self.tags = [tag for tag in tags or () if not tag.startswith("seq:step")]


class _ToolErrors(BaseCallbackHandler):
    """Records a tool's exceptions, which `handle_tool_errors` may turn into messages."""

    run_inline = True
    errors: Sequence[BaseException] = ()

    def on_tool_error(self, error: BaseException, **_kwargs: Any) -> None:
        self.errors = [*self.errors, error]


async def call_model(model: Runnable[Any, Any], messages: Sequence[Any] | str, *, result_type: Any = None) -> Any:
    """Return `await model.ainvoke(messages)`, and store the response. Outside a task, nothing is stored.

    For a model from `with_structured_output`, pass the type of its output as `result_type`. The graph's `messages`
    stream receives a stored response as one message, but does not receive a stored structured output.
    """
    history = convert_to_messages([messages] if isinstance(messages, str) else messages)
    if (task := CURRENT_TASK.get()) is None:
        return await model.ainvoke(history)
    node, replayed = ensure_config()["metadata"], True

    async def request() -> object:
        nonlocal replayed
        replayed, recorder = False, _ModelTags()
        with recording_events(history) as describe_events:
            response = await model.ainvoke(history, merge_configs(ensure_config(), {"callbacks": [recorder]}))
        if result_type is not None:
            data, hints = encode(response, Use.STEP, result_type)
            if not ((events := describe_events()) or hints):
                return data
            exclude_0_11(task)
            return {_OUTPUT: data, "hints": hints, **events}
        if not isinstance(response, BaseMessage):
            raise TypeError(f"the model returned {type(response).__name__} instead of a message: pass result_type")
        return {**dump_message(response), "tags": list(recorder.tags), **describe_events()}

    # The namespace lists the enclosing subgraphs as "node:ID|node:ID". The IDs are random.
    graphs = [part.partition(":")[0] for part in node.get("langgraph_checkpoint_ns", "").split("|")]
    node_name = node.get("langgraph_node")
    label = f"model:{node_name}" if node_name else "model"

    def identify(messages: Sequence[BaseMessage]) -> object:
        prompts = [message.content for message in messages if isinstance(message, HumanMessage)]
        calls = [call["id"] for message in messages if isinstance(message, AIMessage) for call in message.tool_calls]
        return graphs, node.get("langgraph_path"), prompts, calls

    prompts = [message.content if isinstance(message, HumanMessage) else None for message in history]
    await refuse_own_history(label, prompts, lambda end: identify(history[:end]))
    run = (get_runtime().context, _read_settings(ensure_config())) if node_name else None
    instructions = [message.content for message in history if isinstance(message, SystemMessage)]
    variables = ensure_config()["configurable"].get(VARIABLES, "").split()
    variables += hash_variables({}, [run[0], *run[1].values()] if run else ())
    fingerprint = fingerprint_run(Snapshot(run).digest(), instructions, variables)
    group = describe_request("/".join(graphs) or label, history and getattr(history[-1], "tool_call_id", None))
    stored = await run_request(label, identify(history), request, fingerprint, group)
    if result_type is not None and not (isinstance(stored, dict) and _OUTPUT in stored):
        stored = {_OUTPUT: stored, "hints": ""}
    if replayed:
        repeat_events(f"the model of the node {node_name!r}", stored, history, has_tools=False)
    if result_type is not None:
        return decode(stored[_OUTPUT], result_type, stored["hints"], Use.STEP)
    if node_name:
        stream_response(stored, is_replayed=replayed)
    return load_message("the model", stored)


async def durable_tools(request: ToolCallRequest, execute: Callable[[ToolCallRequest], Awaitable[Any]]) -> Any:
    """Store each tool call's result and changes to the context. Pass this to `ToolNode` as `awrap_tool_call`.

    A tool with `metadata={"zenmesh": {"once": True}}` runs at most once per task for the same arguments. That
    dictionary also accepts `key`, `happened` and `timeout`.
    """
    call, options = request.tool_call, ToolOptions.from_metadata(request.tool and request.tool.metadata)
    if (task := CURRENT_TASK.get()) is None:
        return await execute(request)
    name, arguments, config = call["name"], call["args"], request.runtime.config
    bubbled: list[BaseException] = []
    note_step(name)  # a repeated once-only call has none
    streamed: set[int] = set()  # the stages that have run in this attempt

    async def run(interrupts: Interrupts, events: list[object]) -> object:
        streamed.add(len(interrupts.answers))
        with _recording_writes(request, events), recording_responses() as responses, recording_events(()) as describe:
            record = {**await run_isolated(interrupts), **describe()}
        record = {**record, "responses": responses} if responses else record
        return {**record, "events": encode_result(events)} if events else record

    async def run_isolated(interrupts: Interrupts) -> Any:
        try:
            with interrupts.isolate(), reuse_responses(interrupts.responses) as responses:
                result = await _execute_reporting(request, execute)
        except OwnInterrupt as interrupt:
            invocation = _describe_call(request, partial(execute, request))
            if options.once and (options.happened is None or await find_outcome(invocation, options) is not None):
                refuse(
                    f"the once-only tool {name!r} calls interrupt(), after which LangGraph runs it again from the"
                    " start. Call interrupt() before the action and give the tool a `happened` option, or call it in"
                    " an earlier node"
                )
            return {"interrupt": encode_result(interrupt.args), "responses": responses}
        except GraphBubbleUp as error:  # from a graph that the tool has called, which a replay must call again
            if options.once:
                refuse(
                    f"the once-only tool {name!r} calls a graph that was interrupted: make that graph's own tools"
                    " once-only instead"
                )
            bubbled.append(error)
            raise Paused from None
        if isinstance(result, ToolMessage) and result.artifact is None:
            return dump_message(result)
        return _dump_object(result, request)

    def dump(result: object) -> object:
        if isinstance(result, Command):
            return _dump_object(result, request)
        content = result if isinstance(result, str) else json.dumps(to_json(result), ensure_ascii=False)
        return dump_message(ToolMessage(content, name=name, tool_call_id=call["id"]))

    async def run_stage(interrupts: Interrupts) -> Any:
        events: list[object] = []
        stored = await run_stored(interrupts, events)
        if stored is not None and "events" in stored and not events:
            for event in decode_result(f"the tool {name!r}", stored["events"]):
                request.runtime.stream_writer(event)
        if stored is not None and len(interrupts.answers) not in streamed:
            repeat_events(f"the tool {name!r}", stored, (), has_tools=True)
            for response in stored.get("responses", ()):
                stream_response(response, is_replayed=True)
        return stored

    async def run_stored(interrupts: Interrupts, events: list[object]) -> Any:
        stage, invocation = len(interrupts.answers), _describe_call(request, partial(run, interrupts, events))
        if options.once:
            turn, reply = _locate_call(request)
            invocation = replace(invocation, turn=turn, reply=reply, is_error=_is_error)
            return await run_once(arguments, invocation, options, dump, stage and digest_data(interrupts.answers))
        identity = (call["id"], arguments, stage) if stage else (call["id"], arguments)
        try:
            stored = (await run_tool(f"tool:{name}", identity, invocation))["result"]
        except Paused:
            raise bubbled.pop() from None
        return await run(interrupts, events) if stored is None else stored  # version 0.9 stored None for a `Command`

    with Interrupts.track(task, config, name_step(name, (call["id"], arguments))) as interrupts:
        while True:
            try:
                stored = await interrupts.remember(run_stage)
            except Exception as error:
                if _handles_errors(execute):
                    warn_of_hidden_error(name, error)
                raise
            if stored is None or "interrupt" not in stored:
                return _load_tool_result(stored, request)
            interrupts.responses = stored.get("responses", [])
            await interrupts.ask(*decode_result(f"the tool {name!r}", stored["interrupt"]))


async def _execute_reporting(request: ToolCallRequest, execute: Callable[[ToolCallRequest], Awaitable[Any]]) -> Any:
    config, callbacks, recorder = request.runtime.config, request.runtime.config.get("callbacks"), _ToolErrors()
    config["callbacks"] = merge_configs(config, {"callbacks": [recorder]})["callbacks"]
    try:
        result = await execute(request)
    finally:
        config["callbacks"] = callbacks
    for error in recorder.errors:
        warn_of_hidden_error(request.tool_call["name"], error)
    return result


def _handles_errors(execute: object) -> bool:
    """Return whether a `ToolNode` passes the exceptions of its wrapper to the model. Its default is a function."""
    policy = getattr(read_closure(execute).get("self"), "_handle_tool_errors", False)
    return bool(policy) and getattr(policy, "__module__", None) != ToolCallRequest.__module__


@contextmanager
def _recording_writes(request: ToolCallRequest, events: list[object]) -> Iterator[None]:
    """Collect what a tool writes to the graph's `custom` stream."""
    runtime, write = request.runtime, request.runtime.stream_writer
    settings = runtime.config.get("configurable", {})

    def record(event: object) -> None:
        events.append(event)
        write(event)

    runtime.stream_writer = record
    if CONFIG_KEY_RUNTIME in settings:
        recording = settings[CONFIG_KEY_RUNTIME].override(stream_writer=record)
        runtime.config["configurable"] = {**settings, CONFIG_KEY_RUNTIME: recording}
    try:
        yield
    finally:
        runtime.stream_writer, runtime.config["configurable"] = write, settings


def _describe_call(request: ToolCallRequest, body: Callable[[], Awaitable[Any]]) -> Invocation:
    call, runtime, tool = request.tool_call, request.runtime, request.tool
    function = getattr(tool, "coroutine", None) or getattr(tool, "func", None) or getattr(tool, "_run", None)
    shared: dict[str, object] = {"context": runtime.context, **_langgraph_stores.read_memory(runtime.store)}
    # Any tool can call `get_config`.
    subject: object = runtime.context, _read_settings(runtime.config), read_metadata(runtime.config)
    if function is not None and not inspect.signature(function).parameters.keys() <= tool.args.keys():
        state = read_contents(request.state)
        shared["state"] = {key: state[key] for key in state if key != "messages"} if isinstance(state, dict) else None
        subject = subject, shared["state"]
    return Invocation(
        tool=call["name"],
        call_id=call["id"],
        body=body,
        function=function,
        is_threaded=True,  # LangChain runs even an async tool in a task of its own
        shared=shared,
        subject=subject,
        context=runtime,
        arguments=call["args"],
    )


def _is_error(stored: Any) -> bool:
    return bool(stored.get("type") == "tool" and stored["data"].get("status") == "error")


def _locate_call(request: ToolCallRequest) -> tuple[str | None, str | None]:
    """Return a call's turn and reply. The state may have several lists of messages, under any names."""
    call_id = request.tool_call["id"]
    for messages in (one for _, one in Snapshot(request.state).nodes.values() if isinstance(one, list)):
        ids = [[call["id"] for call in one.tool_calls] if isinstance(one, AIMessage) else [] for one in messages]
        if reply := identify_reply(ids, call_id):
            prompts = [one.content if isinstance(one, HumanMessage) else None for one in messages]
            return identify_turn(prompts, ids), reply
    return call_id, None


def _read_settings(config: Any) -> dict[str, object]:
    """Return the entries of `configurable` that the program has set."""
    items = config.get("configurable", {}).items()
    return {name: value for name, value in items if not name.startswith(("__", "checkpoint_"))}


def _dump_object(result: object, request: ToolCallRequest) -> object:
    """A `Command` may repeat, edit or remove the state's messages, whose IDs differ in every attempt."""
    used = {message.id for message in find_messages(result) if message.id}
    positions = {one.id: index for index, one in enumerate(find_messages(request.state)) if one.id in used}
    return {"object": encode_result(result), "call": request.tool_call["id"], "positions": positions}


def _load_tool_result(stored: Any, request: ToolCallRequest) -> Any:
    tool, call_id = request.tool_call["name"], request.tool_call["id"]
    if stored is None:
        refuse(f"the once-only tool {tool!r} has run, but version 0.9 did not store the Command that it returned")
    source = f"the tool {tool!r}"
    result = decode_result(source, stored["object"]) if "object" in stored else load_message(source, stored)
    positions = stored.get("positions", {})
    history = find_messages(request.state) if positions else []
    for message in find_messages(result):
        if message.id in positions:
            message.id = history[positions[message.id]].id
        elif isinstance(message, ToolMessage) and (message is result or message.tool_call_id == stored["call"]):
            # A repeated once-only call needs a new message ID, or its result would replace the earlier message.
            message.tool_call_id, message.id = call_id, None
    return result


async def remote_tool(
    type: str, *, description: str | None = None, client: Client | AsyncClient | None = None, **options: Any
) -> StructuredTool:
    """Return a tool that runs the agent `type`: as a subtask inside a task, or otherwise through `client`.

    The tool has the agent's input schema and, by default, its description. `options` are passed to `Task.call`, or
    to the client's `submit`.
    """
    remote = await RemoteAgent.fetch(type, description, client, options)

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
