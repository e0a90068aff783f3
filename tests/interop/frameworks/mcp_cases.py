"""A replay skips the calls of an MCP server's tools, and does not continue in a session that lacks them."""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
import uuid
from contextlib import contextmanager

import agents
import mcp
import pytest
import uvicorn
from agents.mcp import MCPServerStdio, MCPServerStreamableHttp
from langchain_core.tools import tool
from mcp.server.mcpserver import MCPServer
from pydantic_ai.mcp import MCPToolset

from tests.interop.frameworks.pattern_cases import OpenAIModel, World, create_graph, create_pydantic_agent
from tests.interop.frameworks.unwrapped_cases import model_and_tools, resume, run_and_ask
from zenmesh.agent import Failed
from zenmesh.contrib import declare_stateless
from zenmesh.contrib.openai_agents import DurableModel
from zenmesh.testing import run_worker_async

pytestmark = pytest.mark.anyio

CALLS = [("add", {}), ("confirm", {}), ("order", {})]
STDIO_SERVER = """
from mcp.server.mcpserver import MCPServer
server = MCPServer("local shop")
server.tool("add")(lambda: "added")
server.run()
"""


@pytest.fixture
def anyio_backend():
    return "asyncio"


@contextmanager
def serving(world, name, *, has_sessions):
    """Yield the URL of a Streamable HTTP server. With sessions, it speaks only the protocol that has them."""
    shop = MCPServer(name)
    shop.tool("add")(lambda: world.act("add"))
    shop.tool("order")(lambda: world.act("order"))
    app = shop.streamable_http_app(stateless_http=not has_sessions)

    async def serve(scope, receive, send):
        if has_sessions and (b"mcp-method", b"server/discover") in scope.get("headers", ()):
            await send({"type": "http.response.start", "status": 400})
            return await send({"type": "http.response.body"})
        return await app(scope, receive, send)

    server = uvicorn.Server(uvicorn.Config(serve, log_level="critical", timeout_graceful_shutdown=1))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        (thread := threading.Thread(target=lambda: asyncio.run(server.serve([listener])))).start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}/mcp"
        finally:
            server.should_exit = True
            thread.join()


def create_confirm(world):
    async def confirm() -> bool:
        """Ask the customer."""
        return await world.ask("Buy?")

    return confirm


async def shop_with_pydantic_ai(world, url):
    toolsets = [MCPToolset(url, id="shop")]
    await create_pydantic_agent(world, "buyer", *CALLS, tools=[create_confirm(world)], toolsets=toolsets).run("Buy.")


async def shop_with_openai_agents(world, url):
    async with MCPServerStreamableHttp({"url": url}, client_session_timeout_seconds=60) as server:
        model, tools = DurableModel(OpenAIModel(world, CALLS)), [agents.function_tool(create_confirm(world))]
        await agents.Runner.run(agents.Agent("buyer", model=model, tools=tools, mcp_servers=[server]), "Buy.")


async def shop_with_langgraph(world, url):
    async with mcp.Client(url) as client:

        def adapt(name):
            async def call() -> str:
                return (await client.call_tool(name, {})).content[0].text

            return tool(name, description="Shop.")(call)

        tools = [adapt("add"), tool(create_confirm(world)), adapt("order")]
        await create_graph(world, *CALLS, tools=tools).ainvoke({"messages": ["Buy."]})


@pytest.mark.parametrize("shop", [shop_with_pydantic_ai, shop_with_openai_agents, shop_with_langgraph])
@pytest.mark.parametrize("server", ["with sessions", "declared", "without sessions"])
async def test_a_replay_makes_a_new_call_only_if_the_session_does_not_matter(shop, server):
    world, name = World(), uuid.uuid4().hex
    declare_stateless(*[name] * (server == "declared"))
    with serving(world, name, has_sessions=server != "without sessions") as url:
        task = await run_worker_async(lambda task: shop(world, url), answers=world.answer, allow=Failed)
    if server == "with sessions":
        assert (world.actions, [text.code for text in task.warnings]) == (["add"], ["session_lost"])
        assert f"declare_stateless({name!r})" in str(task.error)
    else:
        assert (world.actions, task.error, task.warnings) == (["add", "order"], None, [])


async def test_each_approved_call_is_made_once():
    async def worker(task):
        options = {"require_approval": "always", "client_session_timeout_seconds": 60}
        async with MCPServerStreamableHttp({"url": url}, **options) as server:
            model = DurableModel(OpenAIModel(world, [("order", {"number": 1}), ("order", {"number": 2})]))
            await run_and_ask(world, agents.Agent("buyer", model=model, mcp_servers=[server]))

    with serving(world := World(), "shop", has_sessions=False) as url:
        await run_worker_async(worker, answers=world.answer)
    assert (world.actions, len(world.questions)) == (["order", "order"], 3)


async def test_any_tool_that_0_11_has_stored_may_have_called_the_server():
    async def run(world):
        await model_and_tools(world)
        async with mcp.Client(url) as client:
            await client.call_tool("order", {})

    with serving(world := World(), "shop", has_sessions=True) as url:
        task = await resume("model_and_tools", world, run)
    assert (world.actions, [text.code for text in task.warnings]) == (["charge"], ["session_lost"])


async def test_a_stdio_server_has_a_session_also_in_the_steps_of_the_program():
    async def worker(task):
        command = {"command": sys.executable, "args": ["-c", STDIO_SERVER]}
        async with MCPServerStdio(command, client_session_timeout_seconds=120) as server:

            async def add():
                await server.call_tool("add", {})

            await task.step_async("first", add)
            await task.ask_async("More?")
            await task.step_async("second", add)

    task = await run_worker_async(worker, answers=["yes"], allow=Failed)
    assert "the MCP server 'local shop' has a new session" in str(task.error)


async def test_calls_that_every_attempt_repeats_rebuild_the_session():
    world = World()

    async def worker(task):
        async with mcp.Client(url) as client:

            async def buy():
                await client.call_tool("add", {})
                await task.ask_async("Buy?")
                await client.call_tool("order", {})

            await task.step_async("buy", buy)

    with serving(world, "shop", has_sessions=True) as url:
        assert not (await run_worker_async(worker, answers=["yes"])).warnings
    assert world.actions == ["add", "add", "order"]
