"""The coding agents that zenmesh knows by name. They differ only in command and environment, so they are data."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass

from mesh.agents.gateway.apis import PLACEHOLDER_KEY

Environment = Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Preset:
    """How to start one vendor's agent. In an environment, $url is the gateway and $model the pool's first model."""

    command: tuple[str, ...]
    package: str  # on npm
    version: str  # the one that is tested
    node: int  # the oldest major version of Node.js that runs it
    environment: Environment
    apis: Mapping[str, Environment]  # the APIs that it speaks, the default first, and how to choose a model of each
    needs_model: bool = False  # it has no default
    mode: str = ""  # the mode of its sessions, if the default does not fit


def _codex(**settings: str) -> Environment:
    provider = {"name": "zenmesh", "base_url": "$url/v1", "env_key": "OPENAI_API_KEY", "wire_api": "responses"}
    config = {"model_provider": "zenmesh", "model_providers": {"zenmesh": provider}, **settings}
    return {"CODEX_CONFIG": json.dumps(config)}


def _opencode(name: str, library: str, path: str) -> Environment:
    options = {"baseURL": f"$url{path}", "apiKey": PLACEHOLDER_KEY}
    config = {
        "model": f"{name}/$model",
        "small_model": f"{name}/$model",
        "enabled_providers": [name],
        "provider": {name: {"npm": library, "options": options, "models": {"$model": {}}}},
        "snapshot": False,  # a second copy of the repository in its home
        "agent": {"title": {"disable": True}},
    }
    return {"OPENCODE_CONFIG_CONTENT": json.dumps(config)}


_CLAUDE_MODELS = ("MODEL", "DEFAULT_OPUS_MODEL", "DEFAULT_SONNET_MODEL", "DEFAULT_HAIKU_MODEL")

PRESETS: Mapping[str, Preset] = {
    "claude": Preset(
        command=("claude-agent-acp",),
        package="@agentclientprotocol/claude-agent-acp",
        version="0.101.0",
        node=22,
        environment={
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
            "CLAUDE_CODE_ENABLE_PROMPT_SUGGESTION": "false",  # it would send the whole history once more
        },
        apis={"anthropic": {f"ANTHROPIC_{name}": "$model" for name in _CLAUDE_MODELS}},
        mode="acceptEdits",  # by default it spends tokens on asking a model for permissions
    ),
    "codex": Preset(
        command=("codex-acp",),
        package="@agentclientprotocol/codex-acp",
        version="2.13.0",
        node=20,
        environment={
            "MODEL_PROVIDER": "zenmesh",
            "DEFAULT_AUTH_REQUEST": json.dumps({"methodId": "api-key"}),
            "INITIAL_AGENT_MODE": "agent-full-access",  # its own sandbox cannot start inside ours
            **_codex(),
        },
        apis={"openai": _codex(model="$model")},
    ),
    "gemini": Preset(
        command=("gemini", "--acp"),
        package="@google/gemini-cli",
        version="0.72.0",
        node=20,
        environment={"GEMINI_CLI_TRUST_WORKSPACE": "true", "GEMINI_CLI_NO_RELAUNCH": "true"},
        apis={"gemini": {"GEMINI_MODEL": "$model"}},
    ),
    "opencode": Preset(
        command=("opencode", "acp"),
        package="opencode-ai",
        version="1.19.5",
        node=20,
        environment={"OPENCODE_DISABLE_MODELS_FETCH": "1", "OPENCODE_DISABLE_AUTOUPDATE": "1"},
        apis={
            "openai": _opencode("zenmesh", "@ai-sdk/openai-compatible", "/v1"),
            "anthropic": _opencode("anthropic", "@ai-sdk/anthropic", "/v1"),
            "gemini": _opencode("google", "@ai-sdk/google", "/v1beta"),
        },
        needs_model=True,
    ),
}
