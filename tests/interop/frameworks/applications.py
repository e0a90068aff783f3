"""An application that is not a task calls the agents of the node at $ZENMESH_HOME, with each framework."""

from __future__ import annotations

import asyncio
import json

import pytest

import zenmesh
from tests.interop.frameworks import adapter_cases
from tests.interop.frameworks.adapter_cases import echo
from zenmesh.contrib.pydantic_ai import remote_tool
from zenmesh.testing import run_worker_async

pytestmark = pytest.mark.anyio
anyio_backend, server, framework = adapter_cases.anyio_backend, adapter_cases.server, adapter_cases.framework


@pytest.mark.parametrize("connect", [zenmesh.Client, zenmesh.AsyncClient])
async def test_the_model_calls_the_agent_and_corrects_its_input(framework, server, connect):
    turns = [("policy", {"subject": "books"})], [("policy", {"topic": "books"})]
    refusal, result = json.loads(
        await framework.run(json.dumps(turns), echo, {}, ["policy"], "Help.", client=connect())
    )
    assert "topic: Field required" in refusal
    assert result == "books are refundable"
    assert "Explain the refund policy." in json.dumps(server.requests[-1].body["tools"])


async def test_cancelling_the_call_cancels_the_task():
    async with zenmesh.AsyncClient() as node, asyncio.timeout(60):
        call = asyncio.create_task((await remote_tool("slow", client=node)).function(input="now"))
        while not (running := [task async for task in node.tasks(type="slow", state="RUNNING")]):
            pass
        call.cancel()
        await asyncio.wait([call])
        assert (await node.task(running[0]["id"])).info["state"] == "CANCELLED"


async def test_a_client_is_required_outside_a_task_and_refused_inside():
    with pytest.raises(zenmesh.UsageError, match="pass `client`"):
        await remote_tool("policy")
    tool = await remote_tool("policy", client=zenmesh.Client())

    async def worker(task):
        await tool.function(topic="books")

    assert "a replay would repeat" in str((await run_worker_async(worker, allow=Exception)).error)
