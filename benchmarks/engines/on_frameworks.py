"""The workload of `benchmarks.adapters`. Each agent's input says whether to use the adapter, and how many turns."""

from __future__ import annotations

from pathlib import Path
from statistics import median

from benchmarks.engines import main
from benchmarks.engines.on_zenmesh import start
from benchmarks.engines.paths import Meter

TOOL = '''
async def search(query: str) -> str:
    """Search the web."""
    return "word " * 200
'''
AGENTS = {
    "pydantic_ai": """
from pydantic_ai import Agent, ModelResponse, TextPart, ToolCallPart, UsageLimits
from pydantic_ai.models.function import FunctionModel
from zenmesh.contrib.pydantic_ai import ZenmeshDurability

async def work(task):
    is_durable, turns = task.input

    async def respond(messages, info):
        if (turn := len(messages) // 2 + 1) == turns:
            return ModelResponse([TextPart("done")])
        return ModelResponse([ToolCallPart("search", {"query": str(turn)}, f"call_{turn}")])

    capabilities = [ZenmeshDurability()] if is_durable else []
    agent = Agent(FunctionModel(respond), name="searcher", tools=[search], capabilities=capabilities)
    return (await agent.run("Search", usage_limits=UsageLimits(request_limit=None))).output
""",
    "openai_agents": """
import json
from agents import Agent, Model, ModelResponse, Runner, Usage, function_tool, set_tracing_disabled
from openai.types.responses import ResponseFunctionToolCall, ResponseOutputMessage, ResponseOutputText
from zenmesh.contrib.openai_agents import DurableModel, durable_tool

set_tracing_disabled(True)

class FakeModel(Model):
    def __init__(self, turns):
        self.turns = turns

    async def get_response(self, system_instructions, input, *args, **options):
        if (turn := len(input) // 2 + 1) == self.turns:
            text = [ResponseOutputText(type="output_text", text="done", annotations=[])]
            item = ResponseOutputMessage(id="end", type="message", role="assistant", status="completed", content=text)
        else:
            call = {"name": "search", "call_id": f"call_{turn}", "arguments": json.dumps({"query": str(turn)})}
            item = ResponseFunctionToolCall(type="function_call", **call)
        return ModelResponse(output=[item], usage=Usage(), response_id=None)

    def stream_response(self, *args, **options):
        raise NotImplementedError

async def work(task):
    is_durable, turns = task.input
    model, tool = FakeModel(turns), function_tool(search)
    if is_durable:
        model, tool = DurableModel(model), durable_tool(tool)
    agent = Agent(name="searcher", model=model, tools=[tool])
    return (await Runner.run(agent, "Search", max_turns=turns + 1)).final_output
""",
    "langgraph": """
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_core.tools import tool
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from zenmesh.contrib.langgraph import call_model, durable_tools

class FakeModel(BaseChatModel):
    turns: int

    @property
    def _llm_type(self):
        return "fake"

    def _generate(self, messages, *args, **options):
        turn = len(messages) // 2 + 1
        call = {"name": "search", "args": {"query": str(turn)}, "id": f"call_{turn}"}
        message = AIMessage("done", tool_calls=[call] if turn < self.turns else [])
        return ChatResult(generations=[ChatGeneration(message=message)])

    async def _agenerate(self, messages, *args, **options):
        return self._generate(messages)

async def work(task):
    is_durable, turns = task.input
    model = FakeModel(turns=turns)

    async def think(state: MessagesState):
        reply = call_model(model, state["messages"]) if is_durable else model.ainvoke(state["messages"])
        return {"messages": [await reply]}

    tools = ToolNode([tool(search)], awrap_tool_call=durable_tools if is_durable else None)
    graph = StateGraph(MessagesState).add_node(think).add_node(tools)
    graph.add_edge(START, "think").add_conditional_edges("think", tools_condition).add_edge("tools", "think")
    state = await graph.compile().ainvoke({"messages": ["Search"]}, {"recursion_limit": 3 * turns})
    return state["messages"][-1].text
""",
}


async def adapters(rounds: int, *sizes: int) -> dict[str, list[list[float]]]:
    """Return the CPU time per model call, by framework and size: with the adapter, and without it."""

    async def run_agent(name: str, is_durable: bool, turns: int) -> None:
        assert await client.run(name, [is_durable, turns]) == "done"

    async def time_call(name: str, is_durable: bool, turns: int) -> float:
        usages = [await meter.measure(run_agent(name, is_durable, turns)) for _ in range(rounds)]
        return median(sum(usage.values()) for usage in usages) / turns

    (client,), meter, costs = await start("", 1), Meter({}), {}
    for name, source in AGENTS.items():
        Path(f"with_{name}.py").write_text(TOOL + source)  # noqa: ASYNC240  nothing is being measured
        await client.lend(name, f"with_{name}:work")
        await run_agent(name, True, 3)
        await meter.calibrate()
        costs[name] = [[await time_call(name, is_durable, turns) for is_durable in (True, False)] for turns in sizes]
        await client.stop_lending(name)
    return costs


if __name__ == "__main__":
    main(adapters)
