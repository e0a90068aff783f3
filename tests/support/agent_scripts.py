"""What a test must know of each real coding agent: its models, and the steps with which a model uses its tools."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from tests.support.scripted_model import Call, Request, Say, Shell, Step

_QUESTION = {
    "question": "Which colour?",
    "header": "Colour",
    "options": [{"label": name, "description": f"{name} is nice"} for name in ("Red", "Blue")],
}


@dataclass(frozen=True, kw_only=True)
class Script:
    """One agent. The fields from `plan_files` on are the promises of docs/coding/reference/presets.md."""

    models: tuple[str, str]  # the lender's default, and the borrower's choice
    asking: Sequence[Step] = ()  # they ask "Which colour?"
    proposing: Callable[[str], Sequence[Step]] = lambda plan: [Say(plan)]
    writing: Sequence[Step] = (Shell("touch early"),)  # they try to create a file in plan mode
    plan_files: Mapping[str, str] = field(default_factory=dict)  # they put a repository into plan mode
    lists_subagent: str = "Watches for reefs"  # to its model, if the sub-agent may only read and search
    shows_pdf: bool = False
    tells_exit_status: bool = False


def _plans(request: Request, end: str = "") -> str:
    return str(re.findall(rf"/home/agent[^ \"`]*/plans{end}", json.dumps(request.body))[-1])


SCRIPTS = {
    "claude": Script(
        models=("claude-opus-4-6", "claude-sonnet-4-6"),
        asking=[Call("AskUserQuestion", {"questions": [_QUESTION | {"multiSelect": False}]})],
        proposing=lambda plan: [
            lambda request: Call("Write", {"file_path": _plans(request, r"/[\w-]+\.md"), "content": plan}),
            Call("ExitPlanMode", {}),
        ],
        plan_files={".claude/settings.json": '{"permissions": {"defaultMode": "plan"}}'},
        lists_subagent="Watches for reefs (Tools: Read, Grep)",
        shows_pdf=True,
        tells_exit_status=True,
    ),
    "codex": Script(
        models=("gpt-5.5", "gpt-6.1-sol"),
        asking=[Call("request_user_input", {"questions": [_QUESTION | {"id": "colour"}]})],
        proposing=lambda plan: [Say(f"<proposed_plan>\n{plan}\n</proposed_plan>")],
        tells_exit_status=True,
    ),
    "gemini": Script(
        models=("gemini-3.1-pro-preview", "gemini-3.5-flash"),  # Gemini CLI requests a newer model instead
        proposing=lambda plan: [
            lambda request: Call("write_file", {"file_path": f"{_plans(request)}/plan.md", "content": plan}),
            Call("exit_plan_mode", {"plan_filename": "plan.md"}),
        ],
        writing=(),  # it has no shell in plan mode
        plan_files={".gemini/settings.json": '{"general": {"defaultApprovalMode": "plan"}}'},
        shows_pdf=True,
    ),
    "opencode": Script(
        models=("qwen3:8b", "qwen3:32b"),
        plan_files={"opencode.json": '{"default_agent": "plan"}'},
        tells_exit_status=True,
    ),
}


def use(tool: str, **arguments: object) -> Step:
    """Return a step that calls a tool of the adapter's MCP server, by the name that the agent has given it."""

    def step(request: Request) -> Call | Say:
        if "exec" in request.tools:  # the default model of Codex calls its tools from JavaScript
            return Call("exec", {"input": f"text(await tools.mcp__zenmesh__{tool}({json.dumps(arguments)}))"})
        names = [name for name in request.tools if name == tool or name.endswith(f"_{tool}")]
        return Call(names[0], arguments) if names else Say("I have no such tool.")

    return step


def repeat_result(request: Request) -> Say:
    """A step that answers with the result of the last tool call."""
    return Say(request.results[-1])


def chosen(request: Request) -> tuple[str, str]:
    """Return the model and the effort of a request."""
    body = request.body
    effort = body.get("reasoning_effort") or (body.get("reasoning") or body.get("output_config") or {}).get("effort")
    return body.get("model") or re.findall("models/(.*):", request.path)[0], effort or ""
