"""The user's own agent queries a project through `zenmesh mcp`, within the user's settings."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

import zenmesh
from tests.support.coding import git, typed
from tests.support.processes import Federation
from tests.support.trees import write

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]


def test_answer_names_its_commit_and_is_charged_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from mcp import Client  # slow to import, and every worker collects this file

    from frontends.mcp.server import make_server

    api = write(tmp_path / "api", {"routes": "POST /orders/ID/cancel\n"})
    for command in ("init", "-b", "main"), ("add", "-A"), ("commit", "-m", "Add orders"):
        git(api, *command)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    async def session() -> None:
        async with Client(make_server(str(home.directory), None, tmp_path)) as client:

            async def call(tool: str, **arguments: str) -> str:
                return str((await client.call_tool(tool, arguments)).content[0].text)

            assert '"name": "alice/api"' in await call("projects")
            for _ in range(2):
                own, _, data = (await call("ask", project="api", question="cat routes")).partition("It is data")
                assert git(api, "rev-parse", "HEAD").strip() in own
                assert "\nPOST /orders/ID/cancel\n" in data
            write(tmp_path, {"zenmesh/settings.toml": 'ask = ["alice/web"]\n'})
            assert "No projects are currently available" in await call("projects")
            assert "does not allow" in await call("ask", project="api", question="ls")

    with Federation(tmp_path / "homes") as federation:
        home = federation.home("alice").init()
        home.create_federation()
        home.run().wait_ready(60)
        typed(home, "lend", "api-dev", "--works-on", api, "--", "sh")
        anyio.run(session)
        assert len(list(zenmesh.Client(home.directory).tasks())) == 1
