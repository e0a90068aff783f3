"""The preset for opencode, which supports ACP natively and works with models from several vendors."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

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

_PROVIDERS = {  # for each API: opencode's provider name, npm library and URL path
    "chat": ("zenmesh", "@ai-sdk/openai-compatible", "/v1"),
    "openai": ("openai", "@ai-sdk/openai", "/v1"),
    "anthropic": ("anthropic", "@ai-sdk/anthropic", "/v1"),
    "gemini": ("google", "@ai-sdk/google", "/v1beta"),
}
# These models reject requests from the Chat library. Bedrock prefixes model names with the vendor.
_REASONS_AT_OPENAI = r"(openai\.)?(gpt-([5-9]|\d\d)|o\d|codex)"
_PERMISSIONS = {  # the permission that covers each tool
    "Read": "read",
    "Grep": "grep",
    "Glob": "glob",
    "Edit": "edit",
    "Write": "edit",
    "Bash": "bash",
    "WebFetch": "webfetch",
    "WebSearch": "websearch",
    "Skill": "skill",
    "TodoWrite": "todowrite",
}


def _choose(terms: PoolSettings) -> Environment:
    api = terms.model_api
    if api == "openai" and not (terms.at_vendor or re.match(_REASONS_AT_OPENAI, terms.models[0])):
        api = "chat"
    name, library, path = _PROVIDERS[api]
    timeouts = {"headerTimeout": terms.silence_ms, "chunkTimeout": terms.silence_ms}
    options = {"baseURL": f"$url{path}", "apiKey": terms.key, **timeouts}
    model: Json = {"modalities": {"input": ["text", "image"], "output": ["text"]}}
    if terms.context_window:
        model["limit"] = {"context": terms.context_window, "output": terms.longest_answer}
    if api in ("chat", "openai"):  # opencode already knows the effort levels of other vendors' models
        model["variants"] = {effort: {"reasoningEffort": effort} for effort in terms.efforts}
    config = {
        "model": f"{name}/$model",
        "small_model": f"{name}/$model",
        "enabled_providers": [name],
        "provider": {name: {"npm": library, "options": options, "models": {"$model": model}}},
        "snapshot": False,  # this would keep a second copy of the repository in its home
        "agent": {"title": {"disable": True}},
    }
    return {"OPENCODE_CONFIG_CONTENT": json.dumps(config)}


def _limit(tools: Sequence[str]) -> Json:
    denied = {permission for tool, permission in _PERMISSIONS.items() if tool not in tools}
    denied.add("task")  # the task tool would start a sub-agent without these restrictions
    return {"permission": dict.fromkeys(sorted(denied), "deny")}


PRESET = Preset(
    title="opencode",
    command=("opencode", "acp"),
    package="opencode-ai",
    version="1.19.5",
    node=20,
    environment={
        "OPENCODE_DISABLE_MODELS_FETCH": "1",
        "OPENCODE_DISABLE_AUTOUPDATE": "1",
        "XDG_CONFIG_HOME": "/tmp/config",
    },
    # opencode would install packages into this directory at each start, so these files make it read-only.
    settings={"/tmp/config/opencode/opencode.jsonc": "{}", "/tmp/config/opencode/.gitignore": ""},
    hides_history=True,
    apis=("openai", "anthropic", "gemini"),
    choose=_choose,
    needs_model=True,
    takes_window=True,
    aliases=("*/*",),  # PROVIDER/MODEL
    abilities=(Ability.PLAN, Ability.MODEL, Ability.EFFORT, Ability.IMAGES, Ability.DOCUMENTS),
    efforts=("low", "medium", "high"),
    dialect=Dialect(
        saves_each_turn=True,
        pdf="file",  # its model would get an error
        after_plan="build",
        answer_is_plan=True,
    ),
    personal=Places(
        instructions="/tmp/config/opencode/AGENTS.md",
        subagents="/tmp/config/opencode/agents",
        commands="/tmp/config/opencode/commands",
        subagent_fields={"mode": "subagent"},
        subagent_limit=_limit,
    ),
    own=OwnFiles(
        variable="XDG_CONFIG_HOME",
        default="~/.config",
        below="opencode",
        places={
            "instructions": ("AGENTS.md",),
            "skills": ("skills",),
            "subagents": ("agents",),
            "commands": ("commands",),
        },
        tool_names={tool: (permission,) for tool, permission in _PERMISSIONS.items()},
        settings=r"opencode(\.local)?\.(jsonc?|toml|ya?ml)",
    ),
    project=ProjectFiles(
        instructions=("AGENTS.md",), commands=(".opencode/commands",), read_at_start=r"opencode\.jsonc?|\.opencode/.*"
    ),
)
