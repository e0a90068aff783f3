"""The client shows one warning for each change that a backup has not received."""

from __future__ import annotations

import asyncio
import json
from contextlib import aclosing
from unittest.mock import AsyncMock

import pytest

import zenmesh
from chaos.simulator.customers import row_in
from mesh.api import routes
from mesh.protocol.commands import Success
from tests.support.backed import backed, lose_copies
from wire.time import SECOND


class LaggingQueen:
    """A transport to a simulated node whose backup receives nothing."""

    def __init__(self):
        self.sim, agents = backed()
        agents.takes = 3600 * SECOND
        lose_copies(self.sim)

    def request(self, method, target, body=b""):
        outcome = self.sim.world.ask(self.sim["alpha"], routes.parse(target.removeprefix(routes.PREFIX), body))
        status, answer = routes.answer(Success(result=row_in(outcome)))
        return status, json.dumps(answer).encode()


@pytest.mark.long
def test_each_change_warns_once():
    warnings = []
    task = zenmesh.connect(LaggingQueen(), on_warning=warnings.append).submit("indexer")
    task.send("item", 1)
    task.send("item", 2)
    task.refresh()
    task.cancel()
    assert [warning.code for warning in warnings] == ["backup_behind"] * 4 + ["messages_unreceived"]


@pytest.mark.long
def test_an_a2a_client_is_warned_only_in_the_response_to_its_change():
    from a2a import types
    from a2a.server.context import ServerCallContext
    from google.protobuf.json_format import MessageToDict

    from frontends.a2a.gate import CALL, Call
    from frontends.a2a.handler import AgentHandler
    from frontends.a2a.quota import TaskQuota
    from frontends.a2a.tasks import AgentTasks
    from frontends.a2a.warnings import note_warning

    async def responses():
        node = zenmesh.AsyncClient(LaggingQueen(), on_warning=note_warning)
        tasks = AgentTasks(node, "indexer", {}, TaskQuota(5, AsyncMock(return_value=0)))
        tasks.schema.get = AsyncMock(return_value={"input": {"type": "string"}})
        handler, context = AgentHandler(tasks), ServerCallContext(state={CALL: Call("shop")})
        message = types.Message(message_id="1", role=types.Role.ROLE_USER, parts=[types.Part(text="hello")])
        request = types.SendMessageRequest(message=message, configuration={"return_immediately": True})
        sent = await handler.on_message_send(request, context)
        async with aclosing(handler.on_message_send_stream(request, context)) as events:
            streamed = await anext(events)
        found = await handler.on_get_task(types.GetTaskRequest(id=sent.id), context)
        return sent, streamed, found, await handler.on_cancel_task(types.CancelTaskRequest(id=sent.id), context)

    codes = [MessageToDict(task.metadata).get("warningCodes") for task in asyncio.run(responses())]
    assert codes == [["backup_behind"], ["backup_behind"], None, ["backup_behind"]]
