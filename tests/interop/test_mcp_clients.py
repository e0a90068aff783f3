"""Real coding agents use `zenmesh mcp`, registered with the manual's commands. Their model is scripted."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

import zenmesh
from tests.support import npm, workshop
from tests.support.coding import git, repository, typed
from tests.support.documents import ROOT
from tests.support.loopback import loopback_only
from tests.support.processes import Federation
from tests.support.scripted_model import Call, Request, Say, ScriptedModel
from tests.support.terminal import DOWN, ENTER, Terminal

pytestmark = [pytest.mark.processes, pytest.mark.node]

REFUND = '''
from dataclasses import dataclass

@dataclass
class Item:
    cents: int

@dataclass
class Order:
    items: list[Item]

def refund(task, order: Order) -> int:
    """Give the money back."""
    cents = sum(item.cents for item in order.items)
    return cents if cents < 1000 or task.ask("Refund so much?", answer_type=bool) else 0
'''


def line_of_the_manual(program: str, server: str = "zenmesh") -> list[str]:
    return str(
        re.findall(rf"(?m)^{program} mcp add {server} .*", (ROOT / "docs/guides/mcp.md").read_text())[0]
    ).split()


def isolated(command: list[str], repo: Path, model: ScriptedModel, **variables: str) -> list[str]:
    path = os.pathsep.join([str(Path(sys.executable).parent), str(npm.claude_code().parent), npm.coding_agents()])
    environment = {"ANTHROPIC_BASE_URL": model.url, "ANTHROPIC_API_KEY": "made-up", "ENABLE_TOOL_SEARCH": "false"}
    environment["CLAUDE_CODE_MCP_STARTUP_WAIT_MS"] = "60000"  # or the first turn may begin without the tools
    return loopback_only(
        command, home=repo.with_name("user"), path=path, environment=environment | variables, model=model
    )


def run(command: list[str], repo: Path, model: ScriptedModel) -> str:
    words = isolated(command, repo, model)
    ran = subprocess.run(words, cwd=repo, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=200)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def newest_task(request: Request) -> dict[str, str]:
    return {"task": re.findall(r"Task ([0-9a-f]{32})", "".join(request.results))[-1]}


@pytest.mark.covered_by(
    "tests/processes/client/test_mcp_tools.py::test_a_conversation_about_a_repository",
    "tests/interop/test_mcp_clients.py::test_claude_code_calls_a_typed_tool",
    "tests/interop/test_mcp_clients.py::test_claude_codes_dialog_shows_the_whole_request_and_accept_sends_it",
)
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


def test_claude_code_calls_a_typed_tool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    repo = workshop.repository(tmp_path / "project")
    (tmp_path / "refunding.py").write_text(REFUND)
    monkeypatch.syspath_prepend(tmp_path)
    with zenmesh.LocalFederation("billing") as mesh, ScriptedModel() as model:
        mesh["billing"].lend("refund", "refunding:refund")
        run(line_of_the_manual("claude", "billing"), repo, model)
        (tmp_path / "user/.zenmesh").symlink_to(mesh.directory / "billing")
        large = Call("mcp__billing__refund", {"items": [{"cents": 5000}]})
        prompt = model.prompt(
            "Refund both orders.",
            Call("mcp__billing__refund", {"items": [{"cents": 300}, {"cents": 21}]}),
            large,
            large,
            lambda request: Say("\n".join(request.results)),
        )
        said = run(["claude", "-p", prompt, "--tools", "", "--allowedTools", "mcp__billing"], repo, model)
        assert len(list(mesh["billing"].tasks())) == 2, "the repeated call is the same task"
        (question,) = mesh["billing"].questions()
    assert "321" in said.partition("waiting for your user")[0]
    assert said.count(f"--question {question['id']}") == 2
    offered = json.dumps([request.tools for request in model.requests])
    assert ("mcp__billing__refund" in offered, "submit_task" in offered) == (True, False)


@pytest.mark.parametrize("fullscreen", ["1", pytest.param("0", marks=pytest.mark.soak)])
def test_claude_codes_dialog_shows_the_whole_request_and_accept_sends_it(tmp_path: Path, fullscreen: str) -> None:
    repo, words = repository(tmp_path / "api", {"fields": "id\n"}), [f"field{number:02}" for number in range(60)]
    request = f"true {' '.join(words[:50])}\n\n  true {' '.join(words[50:])}"
    with Federation(tmp_path / "homes") as federation, ScriptedModel() as model:
        (alice,) = federation.form("alice")
        git(repo, "branch", "-M", "main")
        typed(alice, "lend", "api-dev", "--works-on", repo, "--", "sh")
        run(line_of_the_manual("claude"), repo, model)
        (tmp_path / "user/.zenmesh").symlink_to(alice.directory)
        settings = json.loads((path := tmp_path / "user/.claude.json").read_text())
        settings |= {"hasCompletedOnboarding": True, "customApiKeyResponses": {"approved": ["made-up"]}}
        settings["projects"][str(repo)]["hasTrustDialogAccepted"] = True
        path.write_text(json.dumps(settings))
        call = Call("mcp__zenmesh__request_change", {"project": "api", "request": request})
        command = ["claude", model.prompt("Request it.", call, Say("Requested.")), "--allowedTools", "mcp__zenmesh"]
        program = isolated(command, repo, model, TERM="xterm-256color", CLAUDE_CODE_NO_FLICKER=fullscreen)
        with Terminal(None, repo, program=program, columns=80, lines=24) as terminal:

            def dialog() -> str:
                return terminal.text.rpartition("requests your input")[2]

            terminal.shows("Decline")
            seen, last = "", int(re.findall(r"1/(\d+):", dialog())[0])
            for focus in "Send this", *(f"{number}/{last}" for number in range(1, last + 1)), "Accept":
                terminal.wait_until(lambda focus=focus: re.search(f"❯.{{1,3}}{focus}", dialog()), focus)
                seen += dialog()
                terminal.press(DOWN * (focus != "Accept"))
            assert [word for word in words if word not in seen] == []
            pressed = time.monotonic()

            def is_accepted() -> bool:
                # Claude Code ignores Enter for a moment after Accept is selected, and each press restarts that delay.
                nonlocal pressed
                if time.monotonic() - pressed > 2:
                    terminal.press(ENTER)
                    pressed = time.monotonic()
                return "Requested." in terminal.text

            terminal.wait_until(is_accepted, "the tool's result")
        assert [task["requested_from"] for task in alice.call("task/list")["tasks"]] == ["alice/api"]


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
