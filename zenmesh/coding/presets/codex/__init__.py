"""The preset for OpenAI's Codex, which runs through its ACP server, `codex-acp`."""

from __future__ import annotations

import json

from zenmesh.coding.presets.preset import (
    Ability,
    Dialect,
    Environment,
    Json,
    OwnFiles,
    Places,
    PoolSettings,
    Preset,
    ProjectFiles,
)

_SUBAGENT_TEXT = "developer_instructions"
_OTHER = "None of the above"


def _choose(terms: PoolSettings) -> Environment:
    provider = {
        "name": "zenmesh",
        "base_url": "$url/v1",
        "env_key": "OPENAI_API_KEY",
        "wire_api": "responses",
        "stream_idle_timeout_ms": terms.silence_ms,
    }
    config: Json = {"model_provider": "zenmesh", "model_providers": {"zenmesh": provider}}
    if terms.models:
        config["model"] = "$model"
    if terms.context_window:
        config["model_context_window"] = terms.context_window
    config["tools"] = {"update_plan": {"enabled": True}}  # to-do lists
    config["features"] = {"default_mode_request_user_input": True}  # otherwise it asks only in plan mode
    return {"CODEX_CONFIG": json.dumps(config)}


def _command(command: str) -> Json:
    return {"cmd": command, "yield_time_ms": 30_000}


def _command_in_javascript(command: str) -> Json:
    """Return the arguments for a tool call that runs the shell `command` through a JavaScript snippet.

    This mimics the way in which Codex's default model runs commands.
    """
    return {"input": f"text(await tools.exec_command({json.dumps(_command(command))}))"}


def _plain_form(message: str, form: Json) -> tuple[str, Json]:
    """Normalize a Codex question form, using each field's title as its question.

    The free-text option and field are dropped, because zenmesh accepts free text for any question.
    """
    fields = {}
    for key, field in form.get("properties", {}).items():
        meta = field.get("_meta", {}).get("codex")
        if meta is None:  # a form from an MCP server
            return message, form
        if meta.get("role") != "user_note":
            choices = [row for row in field.get("oneOf", ()) if row["const"] != _OTHER]
            fields[key] = field | {"description": field.get("title", ""), "oneOf": choices}
    questions = [field["description"] for field in fields.values()]
    return questions[0] if len(questions) == 1 else message, {"properties": fields}


def _has_failed(meta: Json) -> bool:
    """Return True if a turn's metadata shows that the turn failed.

    Codex reports the failure only in this metadata, and otherwise ends the turn as if it had succeeded.
    """
    match meta:
        case {"codex": {"threadStatus": {"type": "systemError"}}}:
            return True
    return False


PRESET = Preset(
    title="Codex",
    command=("codex-acp",),
    package="@agentclientprotocol/codex-acp",
    version="2.13.0",
    node=20,
    environment={
        "MODEL_PROVIDER": "zenmesh",
        "DEFAULT_AUTH_REQUEST": json.dumps({"methodId": "api-key"}),
        "INITIAL_AGENT_MODE": "agent-full-access",  # its own sandbox cannot start inside ours
    },
    settings={"/etc/codex/config.toml": "[features]\nplugins = false\n"},  # Codex would fetch plugins at each start
    hides_history=True,
    apis=("openai",),
    choose=_choose,
    takes_window=True,
    shell_tools={"exec_command": _command, "exec": _command_in_javascript},
    abilities=(
        Ability.STEER,
        Ability.QUESTIONS,
        Ability.PLAN,
        Ability.MODEL,
        Ability.EFFORT,
        Ability.IMAGES,
        Ability.DOCUMENTS,
    ),
    efforts=("low", "medium", "high", "xhigh"),
    dialect=Dialect(
        saves_each_turn=True,
        resumes_anywhere=True,
        pdf="file",  # its model would get base64 as text
        failure_meta=_has_failed,
        async_meta=lambda meta: meta.get("codex") == {"delivery": "async"},
        plain_form=_plain_form,
        plan_option="collaboration_mode",  # its option `mode` is about permissions
    ),
    personal=Places(
        instructions=".codex/AGENTS.md", subagents=".codex/agents", commands="", subagent_toml=_SUBAGENT_TEXT
    ),
    own=OwnFiles(
        variable="CODEX_HOME",
        default="~/.codex",
        places={
            "instructions": ("AGENTS.md",),
            "skills": ("skills",),
            "subagents": ("agents",),
            "commands": ("prompts",),
        },
        toml_bodies={"subagents": _SUBAGENT_TEXT},
        settings=r"openai\.ya?ml",
    ),
    project=ProjectFiles(
        instructions=("AGENTS.override.md", "AGENTS.md"), read_at_start=r"\.codex/.*", settings=".codex"
    ),
    transcripts=f"{__name__}.transcripts:Codex",
)
