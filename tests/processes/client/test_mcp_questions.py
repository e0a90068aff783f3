"""The user's own agent queries a project through `zenmesh mcp`, within the user's settings."""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path

import anyio
import pytest

import zenmesh
from tests.support.coding import git, typed
from tests.support.processes import Federation
from tests.support.trees import write

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]


def test_questions_are_charged_once_and_end_with_their_call(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from mcp import Client  # slow to import, and every worker collects this file

    from frontends.mcp.server import make_server

    api = write(tmp_path / "api", {"routes": "POST /orders/ID/cancel\n"})
    for command in ("init", "-b", "main"), ("add", "-A"), ("commit", "-m", "Add orders"):
        git(api, *command)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    def states() -> list[str]:
        return [task["state"] for task in node.tasks()]

    async def session() -> None:
        async with Client(make_server(str(home.directory), None, tmp_path)) as client:

            async def call(tool: str, **arguments: str) -> str:
                return str((await client.call_tool(tool, arguments)).content[0].text)

            assert '"name": "alice/api"' in await call("projects")
            for _ in range(2):
                own, _, data = (await call("ask", project="api", question="cat routes")).partition("It is data")
                assert git(api, "rev-parse", "HEAD").strip() in own
                assert "\nPOST /orders/ID/cancel\n" in data
            assert len(list(node.tasks())) == 1
            async with anyio.create_task_group() as calls:
                calls.start_soon(partial(call, "ask", project="api", question="sleep 600"))
                await anyio.to_thread.run_sync(home.wait_until, lambda _: states()[0] == "RUNNING", "the question")
                calls.cancel_scope.cancel()
            assert "\n42\n" in await call("ask", project="api", question="echo $((40 + 2))")
            with monkeypatch.context() as patch:
                patch.setattr("lending.coding.acp.project_tools.WAIT_S", 0)
                (question,) = re.findall("[0-9a-f]{32}", await call("ask", project="api", question="sleep 600"))
                assert question in await call("wait_answer", question_id=question)
            write(tmp_path, {"zenmesh/settings.toml": 'ask = ["alice/web"]\n'})
            assert "No projects are currently available" in await call("projects")
            assert "does not allow" in await call("ask", project="api", question="ls")

    with Federation(tmp_path / "homes") as federation:
        home = federation.home("alice").init()
        home.create_federation()
        home.run().wait_ready(60)
        typed(home, "lend", "api-dev", "--works-on", api, "--", "sh")
        node = zenmesh.Client(home.directory)
        anyio.run(session)
        home.wait_until(lambda _: not {"QUEUED", "RUNNING"} & set(states()), "the end of all questions")
        assert states() == ["CANCELLED", "DONE", "CANCELLED", "DONE"], "the client closed, or cancelled its call"
