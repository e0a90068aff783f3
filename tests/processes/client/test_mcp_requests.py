"""The user's own agent requests a change through `zenmesh mcp`, which asks for confirmation by elicitation."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

import zenmesh
from tests.support.coding import git, typed
from tests.support.processes import Federation
from tests.support.trees import write

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]
WORDS = "echo currency >> fields"


def test_request_needs_approval_and_a_later_session_gets_the_decision(tmp_path: Path) -> None:
    from mcp import Client  # slow to import, and every worker collects this file
    from mcp.types import ElicitResult

    from frontends.mcp.server import make_server
    from frontends.mcp.tools import Tools

    api, asked = write(tmp_path / "api", {"fields": "id\n"}), []
    for command in ("init", "-b", "main"), ("add", "-A"), ("commit", "-m", "Add orders"):
        git(api, *command)

    async def request(answer: ElicitResult | None, mode: str = "auto") -> tuple[bool, str]:
        async def user(context: object, question: object) -> ElicitResult | None:
            asked.append(question.message)
            return answer

        server = make_server(str(home.directory), None, tmp_path)
        async with Client(server, elicitation_callback=answer and user, mode=mode) as client:
            result = await client.call_tool("request_change", {"project": "api", "request": WORDS})
            return result.is_error, result.content[0].text

    async def look_up(task: str) -> str:
        async with Client(make_server(str(home.directory), None, tmp_path)) as client:
            return str((await client.call_tool("wait_task", {"task": task, "seconds": 0})).content[0].text)

    with Federation(tmp_path / "homes") as federation:
        home = federation.home("alice").init()
        home.create_federation()
        home.run().wait_ready(60)
        typed(home, "lend", "api-dev", "--works-on", api, "--", "sh")
        node = zenmesh.Client(home.directory)
        for no in None, ElicitResult(action="decline"), ElicitResult(action="accept", content={"send": False}):
            failed, text = anyio.run(request, no, "legacy" if no and no.content else "auto")
            assert failed
            assert "did not approve" in text
        assert not list(node.tasks())
        _, told = anyio.run(request, ElicitResult(action="accept", content={}))
        assert [question.endswith(f"\n> {WORDS}") for question in asked] == [True] * 3
        (task,) = node.tasks()
        assert all(part in told for part in ("Do not wait", "call wait_task", f'"task": "{task["id"]}"'))
        review = node.task(task["id"]).wait(60)["review"]
        typed(home, "review", "accept", review["id"], "--branch", "currency")
        node.task(task["id"]).review(60)
        assert all(part in anyio.run(look_up, task["id"]) for part in ('"accepted"', '"branch": "currency"'))
        assert node.call("lent/show", {"task": task["id"]})["runs"][0]["files"] == ["fields"]
        failed, text = anyio.run(request, None)
        assert not failed
        assert all(part in text for part in ('"accepted"', '"branch": "currency"', "+currency"))
        assert len(list(node.tasks())) == 1
        tools = Tools(node, tmp_path)
        assert '"state": "accepted"' in tools.cancel_task(task["id"])
        unwanted = node.submit("api-dev", text="echo tax >> fields")
        unwanted.wait(60)
        assert "can accept" in tools.wait_task(unwanted.id)
        assert "asked to withdraw" in tools.cancel_task(unwanted.id)
        home.wait_until(lambda _: unwanted.refresh()["review"]["state"] == "withdrawn", "the withdrawal")
        assert '"state": "cancelled"' in tools.cancel_task(unwanted.id)
        assert "can accept" not in tools.wait_task(unwanted.id)
