"""One interface to all three frameworks, with a mock model that never gives the same response twice.

A prompt is a script: a JSON list of turns, each a list of tool calls. The model's final reply is JSON too.
"""

from __future__ import annotations

import inspect
import json
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import wraps
from typing import Any

import agents
import pydantic_ai
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_core.tools import StructuredTool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, ToolRuntime, tools_condition
from langgraph.types import Command, interrupt
from openai.types.responses import ResponseFunctionToolCall, ResponseOutputMessage, ResponseOutputText
from pydantic_ai.models.function import FunctionModel

from zenmesh.agent.current import CURRENT_TASK
from zenmesh.contrib import not_stored
from zenmesh.contrib.langgraph import call_model, durable_tools
from zenmesh.contrib.openai_agents import DurableModel, durable_tool
from zenmesh.contrib.pydantic_ai import ZenmeshDurability

agents.set_tracing_disabled(True)


def script(*turns: list[tuple[str, dict[str, object]]], note: str = "") -> str:
    return json.dumps({"turns": turns, "note": note})


@not_stored
class Storage(list):
    """Stands for a database, which steps may read and change."""


@dataclass
class Tool:
    """A tool. If its function's first parameter is `context`, that receives the run's context."""

    function: Callable[..., Any]
    options: dict[str, Any] = field(default_factory=dict)
    needs_approval: bool = False


@dataclass
class Model:
    """Records its requests. `before` is awaited with each request's instructions and turn, and may raise."""

    requests: list[tuple[str, str, int]] = field(default_factory=list)
    before: Callable[[str, int], Awaitable[None]] | None = None
    images: list[str] = field(default_factory=list)  # those in the latest request, as data URLs

    async def respond(self, instructions: str, prompts: list[str], results: list[object]) -> str | list[Any]:
        """`results` are those of the tools since the last prompt. Return a reply, or calls with new IDs."""
        turns, turn, left = json.loads(prompts[-1])["turns"], 0, len(results)
        while left > 0:
            turn, left = turn + 1, left - len(turns[turn])
        self.requests.append((instructions, prompts[-1], turn))
        if self.before is not None:
            await self.before(instructions, turn)
        if turn < len(turns):
            return [(uuid.uuid4().hex, name, arguments) for name, arguments in turns[turn]]
        notes = [json.loads(prompt)["note"] for prompt in prompts]
        return json.dumps({"for": instructions, "results": results, "notes": notes, "serial": uuid.uuid4().hex})


async def approve(name: str, arguments: object) -> bool:
    return await CURRENT_TASK.get().ask_async(f"Allow {name} {json.dumps(arguments)}?", answer_type=bool)


def _adapt(function, annotation, unwrap, before=lambda arguments: True):
    """Return `function` with the framework's own context parameter. It is skipped if `before` returns False."""
    parameters = list(inspect.signature(function, eval_str=True).parameters.values())
    takes_context = bool(parameters) and parameters[0].name == "context"
    name = "runtime" if annotation == ToolRuntime[Any] else "context"

    def call(*args, **arguments):
        context = [unwrap(args[0] if args else arguments.pop(name))] if takes_context else []
        return function(
            *context,
            **{one.name: value for one, value in zip(parameters[takes_context:], args[takes_context:], strict=False)},
            **arguments,
        )

    async def call_async(*args, **arguments):
        return await call(*args, **arguments) if before(arguments) else "rejected"

    adapted = wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)
    if takes_context:
        parameters[0] = parameters[0].replace(name=name, annotation=annotation)
    adapted.__signature__ = inspect.Signature(parameters)
    adapted.__annotations__ = {one.name: one.annotation for one in parameters}
    adapted.__doc__ = "A tool."
    return adapted


def _options(tool, unwrap):
    """Return a tool's options, with callbacks that accept the framework's own context."""
    return {
        name: (lambda context, callback=value, **arguments: callback(unwrap(context), **arguments))
        if callable(value)
        else value
        for name, value in tool.options.items()
    }


class PydanticAI:
    def __init__(self, model):
        self.model = model

    async def _respond(self, messages, info):
        prompts, results, self.model.images = [], [], []
        for part in (part for message in messages for part in message.parts):
            if part.part_kind == "user-prompt":
                prompts, results = [*prompts, part.content], []
            elif part.part_kind == "tool-return":
                self.model.images += [file.data_uri for file in part.files if file.is_image]
                results.append("image" if part.files else part.content)
        response = await self.model.respond(messages[-1].instructions, prompts, results)
        if isinstance(response, str):
            return pydantic_ai.ModelResponse([pydantic_ai.TextPart(response)])
        return pydantic_ai.ModelResponse([pydantic_ai.ToolCallPart(name, data, id) for id, name, data in response])

    def build(self, tools, instructions, name):
        def unwrap(context):
            return context.deps

        adapted = [
            tool
            if isinstance(tool, pydantic_ai.Tool)
            else pydantic_ai.Tool(
                _adapt(tool.function, pydantic_ai.RunContext[Any], unwrap),
                metadata={"zenmesh": _options(tool, unwrap)},
                requires_approval=tool.needs_approval,
            )
            for tool in tools
        ]
        return pydantic_ai.Agent(
            FunctionModel(self._respond),
            name=name,
            instructions=instructions,
            tools=adapted,
            output_type=[str, pydantic_ai.DeferredToolRequests],
            capabilities=[ZenmeshDurability()],
        )

    async def run(self, prompt, tools=(), context=None, instructions="Help.", memory=None, name="assistant"):
        assistant, task = self.build(tools, instructions, name), CURRENT_TASK.get()
        history = None
        if memory is not None:  # pydantic-ai leaves this to the program
            history = await task.step_async(f"load {prompt}", memory.copy, result_type=list[pydantic_ai.ModelMessage])
        result = await assistant.run(prompt, deps=context, message_history=history)
        while isinstance(result.output, pydantic_ai.DeferredToolRequests):
            answers = pydantic_ai.DeferredToolResults()
            for call in result.output.approvals:
                is_approved = await approve(call.tool_name, call.args)
                answers.approvals[call.tool_call_id] = is_approved or pydantic_ai.ToolDenied("rejected")
            result = await assistant.run(
                deps=context, message_history=result.all_messages(), deferred_tool_results=answers
            )
        if memory is not None:
            await task.step_async(f"save {prompt}", lambda: memory.__setitem__(slice(None), result.all_messages()))
        return json.loads(result.output)

    def delegate(self, tools):
        async def delegate(context: pydantic_ai.RunContext[Any], input: str) -> str:
            return json.dumps(await self.run(input, tools, context.deps, "Assist.", name="delegate"))

        return pydantic_ai.Tool(delegate)

    def create_memory(self):
        return Storage()

    async def read_prompts(self, memory):
        return [part.content for message in memory for part in message.parts if part.part_kind == "user-prompt"]

    def image(self, data):
        return pydantic_ai.BinaryContent(data, media_type="image/png")


class _OpenAIModel(agents.Model):
    def __init__(self, model):
        self.model = model

    async def get_response(self, system_instructions, input, *args, **kwargs):
        prompts, order, results, self.model.images = [], [], {}, []
        for item in input:
            if item.get("role") == "user":
                prompts, order = [*prompts, item["content"]], []
            elif item.get("type") == "function_call":
                order.append(item["call_id"])
            elif item.get("type") == "function_call_output":
                if is_image := isinstance(output := item["output"], list):
                    self.model.images += [part["image_url"] for part in output if part["type"] == "input_image"]
                results[item["call_id"]] = "image" if is_image else output
        response = await self.model.respond(system_instructions, prompts, [results[id] for id in order])
        if isinstance(response, str):
            text = ResponseOutputText(type="output_text", text=response, annotations=[])
            fields = {"type": "message", "role": "assistant", "status": "completed"}
            output = [ResponseOutputMessage(id=uuid.uuid4().hex, content=[text], **fields)]
        else:
            output = [
                ResponseFunctionToolCall(type="function_call", call_id=id, name=name, arguments=json.dumps(data))
                for id, name, data in response
            ]
        return agents.ModelResponse(output=output, usage=agents.Usage(requests=1), response_id=None)

    def stream_response(self, *args, **kwargs):
        raise NotImplementedError


class OpenAIAgents:
    def __init__(self, model):
        self.model = model

    def build(self, tools, instructions, name, **options):
        def unwrap(context):
            return context.context

        adapted = [
            tool
            if isinstance(tool, agents.FunctionTool)
            else durable_tool(
                agents.function_tool(
                    _adapt(tool.function, agents.RunContextWrapper[Any], unwrap),
                    needs_approval=tool.needs_approval,
                    failure_error_function=None,
                ),
                **_options(tool, unwrap),
            )
            for tool in tools
        ]
        model = DurableModel(_OpenAIModel(self.model))
        return agents.Agent(name, instructions=instructions, model=model, tools=adapted, **options)

    async def run(self, prompt, tools=(), context=None, instructions="Help.", memory=None):
        assistant = self.build(tools, instructions, "assistant")
        result = await agents.Runner.run(assistant, prompt, context=context, session=memory)
        while result.interruptions:
            state = result.to_state()
            for call in result.interruptions:
                if await approve(call.name, json.loads(call.arguments)):
                    state.approve(call)
                else:
                    state.reject(call, rejection_message="rejected")
            result = await agents.Runner.run(assistant, state, session=memory)
        return json.loads(result.final_output)

    def delegate(self, tools):
        return durable_tool(self.build(tools, "Assist.", "delegate").as_tool("delegate", "A tool."))

    def create_memory(self):
        return agents.SQLiteSession("customer")

    async def read_prompts(self, memory):
        return [item["content"] for item in await memory.get_items() if item.get("role") == "user"]

    def image(self, data):
        return agents.ToolOutputImage(image_url=PydanticAI.image(self, data).data_uri)


class _ChatModel(BaseChatModel):
    model: Any
    _llm_type = property(lambda self: "mock")

    def _generate(self, *args, **kwargs):
        raise NotImplementedError

    async def _agenerate(self, messages, *args, **kwargs):
        prompts, results, self.model.images = [], [], []
        for message in messages:
            if message.type == "human":
                prompts, results = [*prompts, message.content], []
            elif isinstance(message, ToolMessage):
                blocks = [block for block in message.content_blocks if block["type"] == "image"]
                self.model.images += [f"data:{block['mime_type']};base64,{block['base64']}" for block in blocks]
                results.append("image" if blocks else message.content)
        response = await self.model.respond(messages[0].content, prompts, results)
        calls = (
            []
            if isinstance(response, str)
            else [{"id": id, "name": name, "args": data} for id, name, data in response]
        )
        return ChatResult(
            generations=[ChatGeneration(message=AIMessage("" if calls else response, tool_calls=calls))]
        )


class LangGraph:
    def __init__(self, model):
        self.model = model

    def build(self, tools, instructions, memory=None, state=MessagesState):
        async def think(state):
            return {
                "messages": [
                    await call_model(_ChatModel(model=self.model), [("system", instructions), *state["messages"]])
                ]
            }

        adapted = [tool if isinstance(tool, StructuredTool) else self._adapt(tool) for tool in tools]
        builder = StateGraph(state).add_node(think).add_node(ToolNode(adapted, awrap_tool_call=durable_tools))
        builder.add_edge(START, "think").add_conditional_edges("think", tools_condition).add_edge("tools", "think")
        return builder.compile(checkpointer=memory)

    def _adapt(self, tool):
        def unwrap(runtime):
            return runtime.context

        def ask(arguments):
            data = {name: value for name, value in arguments.items() if name != "runtime"}
            return not tool.needs_approval or interrupt([tool.function.__name__, data])["approved"]

        function = _adapt(tool.function, ToolRuntime[Any], unwrap, ask)
        kind = "coroutine" if inspect.iscoroutinefunction(function) else "func"
        return StructuredTool.from_function(**{kind: function}, metadata={"zenmesh": _options(tool, unwrap)})

    async def run(self, prompt, tools=(), context=None, instructions="Help.", memory=None):
        if memory is None and any(getattr(tool, "needs_approval", True) for tool in tools):
            memory = InMemorySaver()
        graph, config = self.build(tools, instructions, memory), {"configurable": {"thread_id": "customer"}}
        result = await graph.ainvoke({"messages": [prompt]}, config, context=context)
        while "__interrupt__" in result:
            answers = {one.id: {"approved": await approve(*one.value)} for one in result["__interrupt__"]}
            result = await graph.ainvoke(Command(resume=answers), config, context=context)
        return json.loads(result["messages"][-1].text)

    def delegate(self, tools):
        graph = self.build(tools, "Assist.")

        async def delegate(input: str) -> str:
            """A tool."""
            return (await graph.ainvoke({"messages": [input]}))["messages"][-1].text

        return StructuredTool.from_function(coroutine=delegate)

    def create_memory(self):
        return InMemorySaver()

    async def read_prompts(self, memory):
        state = await self.build([], "", memory).aget_state({"configurable": {"thread_id": "customer"}})
        return [message.content for message in state.values["messages"] if message.type == "human"]

    def image(self, data):
        return [{"type": "image", "base64": PydanticAI.image(self, data).base64, "mime_type": "image/png"}]


FRAMEWORKS = [PydanticAI, OpenAIAgents, LangGraph]
