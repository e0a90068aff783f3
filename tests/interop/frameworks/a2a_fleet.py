"""The A2A SDK's client and Microsoft Agent Framework each continue a task through another machine of a fleet.

The first machine leads the shared tasks, runs the agent and serves the clients. It is killed after the payments.
"""

from __future__ import annotations

import asyncio
import uuid
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
from a2a.client import A2ACardResolver, A2AClientError, ClientConfig, ClientFactory
from a2a.types import GetTaskRequest, Message, Part, Role, SendMessageRequest, SubscribeToTaskRequest, TaskState
from agent_framework import AgentResponse, AgentSession
from agent_framework_a2a import A2AAgent

from frontends.a2a.tokens import Tokens
from tests.support.a2a_servers import serving
from zenmesh.testing import Federation

WORKERS = '''
import asyncio
from pathlib import Path
from zenmesh.agent import Task

HERE = Path(__file__).parent

def pay(order, user):
    with (HERE / "payments").open("a") as payments:
        print(order, user, file=payments)

async def refund(task: Task, order: str) -> str:
    """Refund an order."""
    task.write("Checking. ")
    await task.step_async("pay", pay, order, task.user, once=True)
    task.write("Paid. ")
    while not (HERE / "killed").exists():
        await asyncio.sleep(0.05)
    address = await task.ask_async("Where do we send the receipt?", to="caller")
    task.write("Sent. ")
    return f"{order}: receipt sent to {address}"
'''
QUESTION, PAID = "Where do we send the receipt?", "Checking. Paid. "


def message(text: str, task_id: str = "") -> SendMessageRequest:
    parts = [Part(text=text)]
    return SendMessageRequest(
        message=Message(message_id=uuid.uuid4().hex, task_id=task_id, role=Role.ROLE_USER, parts=parts)
    )


class Transcript:
    """What a client of the SDK knows about a task."""

    def __init__(self) -> None:
        self.id, self.status, self.texts = "", None, {}

    def apply(self, event) -> None:
        if event.HasField("task"):
            self.id, self.status = event.task.id, event.task.status
            self.texts = {one.artifact_id: "".join(part.text for part in one.parts) for one in event.task.artifacts}
        elif event.HasField("status_update"):
            self.status = event.status_update.status
        else:
            artifact = event.artifact_update.artifact
            earlier = self.texts[artifact.artifact_id] if event.artifact_update.append else ""
            self.texts[artifact.artifact_id] = earlier + "".join(part.text for part in artifact.parts)


async def with_sdk(http, cards, failure: asyncio.Barrier, binding: str) -> None:
    config = ClientConfig(httpx_client=http, supported_protocol_bindings=[binding])
    first, second, third = (ClientFactory(config).create(card) for card in cards)
    seen, opening = Transcript(), message(binding)
    stream = first.send_message(opening)
    while seen.texts.get("stream") != PAID:
        seen.apply(await anext(stream))
    task_id = seen.id
    await failure.wait()
    with pytest.raises(A2AClientError):
        async for _ in stream:
            pass
    await failure.wait()

    async for event in second.subscribe(SubscribeToTaskRequest(id=task_id)):
        seen.apply(event)
        if seen.status.state == TaskState.TASK_STATE_INPUT_REQUIRED:
            break
    assert (seen.texts, seen.status.message.parts[0].text) == ({"stream": PAID}, QUESTION)
    answer = message("bob@example.com", task_id)
    expected = {"stream": f"{PAID}Sent. ", "result": f"{binding}: receipt sent to bob@example.com"}
    for client, request in (second, answer), (third, answer), (third, opening):
        async for event in client.send_message(request):
            seen.apply(event)
        assert (seen.id, seen.status.state, seen.texts) == (task_id, TaskState.TASK_STATE_COMPLETED, expected)
    assert (await third.get_task(GetTaskRequest(id=task_id))).status == seen.status


async def with_agent_framework(http, cards, failure: asyncio.Barrier) -> None:
    first, second, _ = (A2AAgent(agent_card=card, http_client=http) for card in cards)
    updates, stream = [], aiter(first.run("framework", stream=True, background=True))
    while not updates or AgentResponse.from_updates(updates).text != PAID:
        updates.append(await anext(stream))
    token = next(update.continuation_token for update in updates if update.continuation_token)
    await failure.wait()
    with pytest.raises(A2AClientError):
        async for _ in stream:
            pass
    await failure.wait()

    async for update in second.run(stream=True, continuation_token=token):
        if update.user_input_requests:
            break
    assert update.user_input_requests[0].text == QUESTION
    state = {**token, "task_state": TaskState.TASK_STATE_INPUT_REQUIRED}
    reply = await second.run("carol@example.com", session=AgentSession(service_session_id=state))
    assert [one.text for one in reply.messages] == [f"{PAID}Sent. ", "framework: receipt sent to carol@example.com"]


def test_tasks_continue_through_another_machine_and_pay_once(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "a2a_refunds.py").write_text(WORKERS)
    monkeypatch.syspath_prepend(tmp_path)
    token = Tokens(tmp_path / "tokens").add("shop")
    with Federation("a", "b", "c") as federation, ExitStack() as stack:
        assert list(federation["a"].tasks(shared=True)) == []
        leader = federation.wait_for(lambda: federation["a"].status()["shared_tasks"]["leader"])
        names = sorted("abc", key=lambda name: name != leader)
        federation[leader].lend("refund", "a2a_refunds:refund", concurrency=3)
        options = tmp_path / "tokens", "--agent", "refund", "--shared"
        servers = [stack.enter_context(serving(federation.directory / name, *options)) for name in names]

        def fail_over() -> None:
            federation[names[1]].lend("refund", "a2a_refunds:refund", concurrency=3)
            servers[0].process.kill()
            federation.kill(leader)
            (tmp_path / "killed").touch()
            for name in names[1:]:
                shared = lambda name=name: federation[name].status()["shared_tasks"]  # noqa: E731
                federation.wait_for(lambda shared=shared: shared()["leader"] in names[1:], 120)

        async def run_clients() -> None:
            async with httpx.AsyncClient(headers={"Authorization": f"Bearer {token}"}, timeout=120) as http:
                cards = [await A2ACardResolver(http, server.urls["refund"]).get_agent_card() for server in servers]
                failure = asyncio.Barrier(4)
                async with asyncio.timeout(300), asyncio.TaskGroup() as clients:
                    clients.create_task(with_agent_framework(http, cards, failure))
                    for binding in "JSONRPC", "HTTP+JSON":
                        clients.create_task(with_sdk(http, cards, failure, binding))
                    await failure.wait()
                    await asyncio.to_thread(fail_over)
                    await failure.wait()

        for name in names:
            federation.wait_for(lambda name=name: "refund" in str(federation[name].agents()))
            federation[name].schema("refund", timeout=60)
        asyncio.run(run_clients())
        tasks = list(federation[names[1]].tasks(shared=True))
        assert [(one["attempts"][0]["swarm"], one["swarm"]) for one in tasks] == [(leader, names[1])] * 3
    payments = sorted((tmp_path / "payments").read_text().splitlines())
    assert payments == ["HTTP+JSON shop", "JSONRPC shop", "framework shop"]
