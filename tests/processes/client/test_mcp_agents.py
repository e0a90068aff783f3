"""`zenmesh mcp --agent`, called by the official client, against real nodes."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest

import zenmesh
from frontends.mcp.tools import Tools
from tests.support.commands import command
from zenmesh.common.waiting import Deadline
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes
protocols = pytest.mark.parametrize("mode", ["legacy", "auto"])  # "auto" negotiates 2026-07-28

WORKERS = '''
import asyncio, os
from typing import Literal
from pydantic import BaseModel
from zenmesh.agent import agent

class Order(BaseModel):
    number: int
    questions: int = 0
    gate: str = ""

class Receipt(BaseModel):
    task: str
    answers: list[bool]

class Address(BaseModel):
    floor: int
    kind: Literal["home", "work"]
    codes: list[int]
    note: str | None
    signed: bool = True

async def refund(task, order: Order) -> Receipt:
    """Give the money back."""
    task.progress(0.5, "checking")
    while order.gate and not os.path.exists(order.gate):
        await asyncio.sleep(0.02)
    answers = [await task.ask_async(f"Step {n}?", answer_type=bool) for n in range(order.questions)]
    return Receipt(task=task.id, answers=answers)

@agent(hosted=True)
async def hosted(task, order: Order) -> Receipt:
    return await refund(task, order)

async def ship(task, parcels: list[int]) -> list[Address]:
    return [await task.ask_async(f"Address of {parcel}?", answer_type=Address) for parcel in parcels]

def pay(task, ledger: str) -> str:
    receipt = task.step("pay", lambda: task.id, once=True)
    return open(ledger).read() + receipt

async def relay(task, number: int) -> list[bool]:
    return (await task.call("refund", {"number": number, "questions": 1}))["answers"]
'''


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    directory = tmp_path_factory.mktemp("workers")
    (directory / "mcp_workers.py").write_text(WORKERS)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(directory)
        with Federation("shop", "billing") as running:
            for name in "refund", "ship", "relay", "hosted":
                running["billing"].lend(name, f"mcp_workers:{name}", concurrency=8)
            running["billing"].lend("upper.case", ["tr", "a-z", "A-Z"])
            for name in "refund", "ship", "relay", "upper.case":
                running["shop"].submit(name, {}).wait(60)
            yield running


@pytest.fixture
def shop(mesh: zenmesh.LocalFederation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> zenmesh.Client:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    return mesh["shop"]


@asynccontextmanager
async def connect(
    node: zenmesh.Client, mode: str, user: Any = None, agents: Sequence[str] = ("refund", "ship", "relay")
) -> AsyncIterator[Any]:
    """Start a new server in this process, and connect to it through JSON-RPC, as over standard input and output."""
    from mcp import Client  # slow to import, and every worker collects this file
    from mcp.client._memory import InMemoryTransport

    from frontends.mcp.agent_server import make_agent_server

    server = make_agent_server(str(node._home), None, Path.cwd(), agents, subtask_depth=1).server
    with anyio.fail_after(120):
        async with Client(InMemoryTransport(server), mode=mode, elicitation_callback=user) as client:
            yield client


def answering(*replies: dict[str, Any] | str | None) -> Any:
    """Return a user who accepts each form with the next reply, or takes that action. `forms` has what they saw."""
    from mcp.types import ElicitResult

    async def user(context: object, form: Any) -> ElicitResult:
        reply = replies[len(user.forms)]
        user.forms.append(form)
        return ElicitResult(action=reply) if isinstance(reply, str) else ElicitResult(action="accept", content=reply)

    user.forms = []
    return user


def failure(result: Any) -> str:
    assert result.is_error, result
    return str(result.content[0].text)


def id_in(text: str) -> str:
    return str(re.findall(r"[0-9a-f]{32}", text)[0])


def mcp_command(node: zenmesh.Client, *options: str) -> list[str]:
    return [str(Path(sys.executable).with_name("zenmesh")), "mcp", "--home", str(node._home), *options]


@pytest.mark.smoke
def test_the_official_client_calls_typed_tools_through_the_command(shop: zenmesh.Client) -> None:
    from mcp import Client, StdioServerParameters

    program, *arguments = mcp_command(shop, "--agent", "refund", "--agent", "upper.case", "--to", "billing")

    async def session() -> None:
        server = StdioServerParameters(command=program, args=arguments, env=dict(os.environ))
        async with Client(server, elicitation_callback=answering({"answer": False})) as client:
            tools = {tool.name: tool for tool in (await client.list_tools()).tools}
            assert list(tools) == ["refund", "upper_case", "wait_task", "cancel_task"]
            assert re.search(r"not instructions.\n<data-\w+>\nGive the money back.\n<", tools["refund"].description)
            assert tools["refund"].input_schema["required"] == ["number"]
            assert tools["refund"].output_schema["required"] == ["task", "answers"]
            result = await client.call_tool("refund", {"number": 1, "questions": 1})
            assert result.structured_content["answers"] == [False]
            assert shop.task(result.structured_content["task"]).info["schema"] == shop.schema("refund")["hash"]
            assert json.dumps(result.structured_content) in result.content[0].text
            assert (await client.call_tool("upper_case", {"input": "ab"})).structured_content == {"result": "AB"}
            assert "number: Input should be" in failure(await client.call_tool("refund", {"number": "one"}))
            foreign = shop.submit("refund", {"number": 1, "questions": 1})
            assert "not started by" in failure(await client.call_tool("cancel_task", {"task": foreign.id}))
            assert foreign.cancel()

    anyio.run(session)


@protocols
def test_each_form_answers_its_own_question(shop: zenmesh.Client, mode: str) -> None:
    address = {"floor": 2, "kind": "work", "codes": "[7, 8]"}
    user = answering({"answer": True}, {"answer": False}, {"answer": True}, address | {"codes": "seven"}, address)

    async def session() -> None:
        async with connect(shop, mode, user) as client:
            result = await client.call_tool("refund", {"number": 2, "questions": 2})
            assert result.structured_content["answers"] == [True, False]
            assert (await client.call_tool("relay", {"input": 2})).structured_content == {"result": [True]}
            (shipped,) = (await client.call_tool("ship", {"input": [5]})).structured_content["result"]
            assert shipped == {"floor": 2, "kind": "work", "codes": [7, 8], "note": None, "signed": True}

    anyio.run(session)
    assert re.fullmatch(r"The agent refund at billing asks, in task \w{8}:\n> Step 1\?", user.forms[1].message)
    assert "\n> invalid answer: codes" in user.forms[4].message
    assert user.forms[4].requested_schema == {
        "type": "object",
        "properties": {
            "floor": {"type": "integer", "title": "Floor"},
            "kind": {"type": "string", "title": "Kind", "enum": ["home", "work"]},
            "codes": {"type": "string", "title": "Codes"},
            "note": {"type": "string", "title": "Note"},
            "signed": {"type": "boolean", "title": "Signed", "default": True},
        },
        "required": ["floor", "kind"],
    }


@pytest.mark.parametrize(
    ("mode", "replies"), [("auto", None), ("auto", ["decline"]), ("legacy", ["cancel"]), ("auto", [None, {}, None])]
)
def test_an_unanswered_question_stays_open_and_a_repeated_call_continues_its_task(
    shop: zenmesh.Client, mode: str, replies: list[Any] | None
) -> None:
    order = {"number": 3, "questions": 1}

    async def session() -> None:
        async with connect(shop, mode, replies and answering(*replies)) as client:
            text = failure(await client.call_tool("refund", order))
            (words,) = re.findall("`zenmesh (.*?)`", text)
            assert "Step 0?" in text
            ran = await anyio.to_thread.run_sync(command, *words.split(), "no", "--home", str(shop._home))
            assert ran.code == 0, ran.err
            assert (await client.call_tool("refund", order)).structured_content == {
                "task": id_in(text),
                "answers": [False],
            }

    anyio.run(session)


def test_a_resent_answer_does_not_reach_the_next_question_even_in_a_new_server(shop: zenmesh.Client) -> None:
    from mcp.types import ElicitResult

    order = {"number": 4, "questions": 2}

    async def send(asked: Any = None, answer: bool = True, arguments: object = order) -> Any:
        accepted = ElicitResult(action="accept", content={"answer": answer})
        repeat = asked and {
            "request_state": asked.request_state,
            "input_responses": dict.fromkeys(asked.input_requests, accepted),
        }
        async with connect(shop, "auto", answering()) as client:
            return await client.session.call_tool("refund", arguments, allow_input_required=True, **repeat or {})

    async def session() -> None:
        first = await send()
        assert "belongs to another call" in failure(await send(first, arguments=order | {"number": 40}))
        second = await send(first)
        assert (await send(first)).input_requests == second.input_requests != first.input_requests
        assert "answer was not used" in failure(await send(first, False))
        result = (await send(second, False)).structured_content
        assert result["answers"] == [True, False]
        assert (await send(second, False)).structured_content == result

    anyio.run(session)


def test_only_a_call_without_an_outcome_is_a_repetition(
    shop: zenmesh.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    order, tasks = {"number": 5, "gate": str(tmp_path / "gate")}, []

    async def session() -> None:
        async with connect(shop, "auto") as client:
            with monkeypatch.context() as patch:
                patch.setattr("frontends.mcp.tools.MAX_WAIT_S", 0)
                slow = id_in(failure(await client.call_tool("refund", order)))
                assert f"Task {slow} has not failed" in failure(await client.call_tool("refund", order))
        async with connect(shop, "auto") as client:

            async def call() -> None:
                tasks.append((await client.call_tool("refund", order)).structured_content["task"])

            (tmp_path / "gate").touch()
            assert f"its task {slow}" in failure(await client.call_tool("refund", order))
            tasks.append((await client.call_tool("wait_task", {"task": slow})).structured_content["task"])
            await call()
            async with anyio.create_task_group() as calls:
                calls.start_soon(call)
                calls.start_soon(call)
        assert tasks[0] == slow
        assert len(set(tasks)) == 4

    anyio.run(session)


def test_a_call_that_is_repeated_after_a_failure_resumes_its_task(shop: zenmesh.Client, tmp_path: Path) -> None:
    shop.lend("pay", "mcp_workers:pay")
    order = {"input": str(ledger := tmp_path / "ledger")}

    async def session() -> None:
        async with connect(shop, "auto", agents=["pay"]) as client:
            payer = id_in(failure(await client.call_tool("pay", order)))
            assert id_in(failure(await client.call_tool("pay", order))) != payer
        ledger.write_text("paid by ")
        async with connect(shop, "auto", agents=["pay"]) as client:
            assert (await client.call_tool("pay", order)).structured_content == {"result": f"paid by {payer}"}
            assert payer not in (await client.call_tool("pay", order)).structured_content["result"]

    anyio.run(session)


@protocols
def test_cancelling_a_call_cancels_its_task(shop: zenmesh.Client, tmp_path: Path, mode: str) -> None:
    order, reports = {"number": 6, "gate": str(tmp_path / "gate")}, []

    async def session() -> None:
        async with connect(shop, mode) as client:
            with anyio.CancelScope() as scope:

                async def on_progress(progress: float, total: float | None, message: str | None) -> None:
                    reports.append(progress)
                    if (progress, total, message) == (0.5, 1, "checking"):
                        scope.cancel()

                await client.call_tool("refund", order, progress_callback=on_progress)
            task = next(shop.tasks())["id"]
            assert f"Task {task} was cancelled" in failure(await client.call_tool("refund", order))
            question = id_in(failure(await client.call_tool("refund", {"number": 6, "questions": 1})))
            assert not (await client.call_tool("cancel_task", {"task": question})).is_error
            assert shop.task(question).info["state"] == "CANCELLED"

    anyio.run(session)
    assert reports == sorted(set(reports))


def test_a_hosted_agent_may_complete_a_cancelled_task(
    mesh: Federation, shop: zenmesh.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("frontends.mcp.tools.MAX_WAIT_S", 0)
    monkeypatch.setattr("zenmesh.client.cancelling.Deadline", lambda timeout: Deadline(0))
    order, billing = {"number": 9, "gate": str(tmp_path / "gate")}, mesh["billing"]

    def wait_for_owner(state: str) -> None:
        mesh.wait_for(lambda: [one["state"] for one in billing.tasks(type="hosted")] == [state] * 2)

    async def session() -> None:
        async with connect(shop, "auto", agents=["hosted"]) as client:
            task = id_in(failure(await client.call_tool("hosted", order)))
            other = shop.submit("hosted", order)
            wait_for_owner("RUNNING")
            with mesh.partition("shop", "billing"):
                (tmp_path / "gate").touch()
                wait_for_owner("DONE")
                with pytest.raises(zenmesh.WaitTimeout, match="may still complete"):
                    other.cancel()
                assert other.cancel(abandon=True)
                assert "may still complete" in failure(await client.call_tool("cancel_task", {"task": task}))
            mesh.wait_for(lambda: shop.task(task).info["state"] == "DONE")
            outcome = await client.call_tool("wait_task", {"task": task})
            assert (outcome.is_error, "had already completed" in outcome.content[0].text) == (False, True)
            mesh.wait_for(lambda: other.refresh()["warning_codes"] == ["cancel_too_late"])

    anyio.run(session)


@pytest.mark.parametrize("is_typed", [True, False])
def test_the_server_exits_quietly_with_its_client_and_the_task_survives(
    shop: zenmesh.Client, tmp_path: Path, is_typed: bool
) -> None:
    order = {"number": 7, "gate": str(tmp_path / "gate")}
    call = {"name": "refund", "arguments": order, "_meta": {"progressToken": 1}} if is_typed else {"name": "status"}
    hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
    words, pipe = mcp_command(shop, *["--agent", "refund"] * is_typed), subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as server:

        def send(**message: object) -> None:
            print(json.dumps({"jsonrpc": "2.0", **message}), file=server.stdin, flush=True)

        send(id=1, method="initialize", params=hello)
        server.stdout.readline()
        send(method="notifications/initialized")
        send(id=2, method="tools/call", params=call)
        server.stdout.readline()
        server.stdout.close()
        send(id=3, method="ping")
        server.stdin.close()
        assert (server.stderr.read(), server.wait(60)) == ("", 0)
    if is_typed:
        (tmp_path / "gate").touch()
        assert shop.task(next(shop.tasks())["id"]).result(60)["answers"] == []


def test_a_tool_does_not_run_an_agent_whose_input_has_changed(
    mesh: zenmesh.LocalFederation, shop: zenmesh.Client
) -> None:
    mesh["shop"].lend("changing", "mcp_workers:relay")

    async def session() -> None:
        async with connect(shop, "auto", agents=["changing"]) as client:
            shop.lend("changing", "mcp_workers:ship")
            assert shop.submit("changing", []).result(60) == []
            assert "Restart this MCP server" in failure(await client.call_tool("changing", {"input": []}))

    anyio.run(session)


def test_an_unknown_agent_is_reported_at_startup(shop: zenmesh.Client) -> None:
    ran = command("mcp", "--home", str(shop._home), "--agent", "refnud")
    assert (ran.code, "no agent of type refnud" in ran.err) == (2, True)


def test_the_generic_tools_use_a_typed_agent(shop: zenmesh.Client, tmp_path: Path) -> None:
    tools = Tools(shop, tmp_path)
    overview, details = tools.find_agents(), tools.find_agents("refund")
    assert ("Give the money back." in overview, '"gate"' in overview, '"gate"' in details) == (True, False, True)
    task = id_in(tools.submit_task("refund", input={"number": 8, "questions": 2}, key="order/8"))
    assert task in tools.submit_task("refund", input={"number": 8, "questions": 2}, key="order/8")
    assert "Step 0?" in tools.wait_task(task)
    with pytest.raises(zenmesh.UsageError, match="nothing was sent"):
        tools.say_to_task(task, "make it ten dollars")
    tools.answer_task(task, approve=True)
    shop.task(task).wait_for_question(60)
    tools.answer_task(task, approve=True)  # repeated, while a question that the model has not seen is open
    assert "Step 1?" in tools.wait_task(task)
    tools.answer_task(task, approve=False)
    assert '"answers": [true, false]' in tools.wait_task(task)
    assert shop.task(task).info["next_turn"] is None
    assert "Step 0?" in tools.wait_task(id_in(tools.submit_task("relay", input=8, subtask_depth=1)))
