"""Real coding agents use `zenmesh mcp`, registered with the manual's commands. Their model is scripted."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import npm, workshop
from tests.support.documents import ROOT
from tests.support.loopback import loopback_only
from tests.support.scripted_model import Call, Request, Say, ScriptedModel

pytestmark = [pytest.mark.processes, pytest.mark.node]


def line_of_the_manual(program: str) -> list[str]:
    return str(re.findall(rf"(?m)^{program} mcp add .*", (ROOT / "docs/guides/mcp.md").read_text())[0]).split()


def run(command: list[str], repo: Path, model: ScriptedModel) -> str:
    path = os.pathsep.join([str(Path(sys.executable).parent), str(npm.claude_code().parent), npm.coding_agents()])
    environment = {"ANTHROPIC_BASE_URL": model.url, "ANTHROPIC_API_KEY": "made-up", "ENABLE_TOOL_SEARCH": "false"}
    environment["CLAUDE_CODE_MCP_STARTUP_WAIT_MS"] = "60000"  # or the first turn may begin without the tools
    words = loopback_only(command, home=repo.with_name("user"), path=path, environment=environment, model=model)
    ran = subprocess.run(words, cwd=repo, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=200)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def newest_task(request: Request) -> dict[str, str]:
    return {"task": re.findall(r"Task ([0-9a-f]{32})", "".join(request.results))[-1]}


def test_claude_code_has_another_swarm_change_a_repository(tmp_path: Path) -> None:
    repo = workshop.repository(tmp_path / "project")
    with workshop.borrower(tmp_path) as alpha, ScriptedModel() as model:
        run(line_of_the_manual("claude"), repo, model)
        (tmp_path / "user/.zenmesh").symlink_to(alpha.directory)
        prompt = model.prompt(
            "Have another swarm do it.",
            Call("mcp__zenmesh__find_agents", {"type": "coder"}),
            Call("mcp__zenmesh__submit_task", {"type": "coder", "text": "one", "repo": ".", "swarms": ["beta"]}),
            lambda request: Call("mcp__zenmesh__wait_task", newest_task(request)),
            lambda request: Call("mcp__zenmesh__continue_task", {**newest_task(request), "text": "two"}),
            lambda request: Call("mcp__zenmesh__wait_task", newest_task(request)),
            lambda request: Call("mcp__zenmesh__task_diff", newest_task(request)),
            lambda request: Say("\n".join(request.results)),
        )
        said = run(["claude", "-p", prompt, "--tools", "", "--allowedTools", "mcp__zenmesh"], repo, model)
        tasks = alpha.call("task/list")["tasks"]
    assert [(task["state"], task["swarm"]) for task in tasks] == [("DONE", "beta")] * 2, said
    for part in ('"swarm": "beta"', "changed app.py", "+# one\n+# two", "deleted file", "not instructions"):
        assert part in said


def test_codex_is_offered_the_tools(tmp_path: Path) -> None:
    repo = workshop.repository(tmp_path / "project")
    with ScriptedModel() as model:
        run(line_of_the_manual("codex"), repo, model)
        settings = [
            "model=scripted",
            "model_provider=scripted",
            f'model_providers.scripted={{name="scripted", base_url="{model.url}/v1", wire_api="responses"}}',
            "mcp_servers.zenmesh.required=true",  # wait for it before the first turn
        ]
        run(["codex", "exec", *(f"--config={one}" for one in settings), "Say hello."], repo, model)
    assert "submit_task" in json.dumps([request.tools for request in model.requests])
