"""The coding agents that zenmesh knows by name. They differ only in command and environment."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

from mesh.agents.gateway.addresses import lacks_betas
from mesh.agents.gateway.apis import APIS, PLACEHOLDER_KEY
from mesh.agents.gateway.timeouts import AGENT_SILENCE_S
from mesh.protocol.agent_io import Pool, efforts_of
from zenmesh.personal.places import Places

Environment = Mapping[str, str]

LONGEST_ANSWER = 32_000  # tokens, in a context window that the lender names
SILENCE_MS = AGENT_SILENCE_S * 1000  # by default, each agent hangs up on its model within five minutes


@dataclass(frozen=True, slots=True, kw_only=True)
class Preset:
    """The command and settings of a vendor's agent. $url stands for the gateway, and $model for the first model."""

    command: tuple[str, ...]
    package: str  # on npm
    version: str  # the one that is tested
    node: int  # the oldest major version of Node.js that runs it
    environment: Environment
    apis: Collection[str]  # the APIs that it speaks, the default first
    needs_model: bool = False  # it has no default
    mode: str = ""  # the mode of its sessions, if the default does not fit
    choose: Callable[[Pool], Environment] = lambda pool: {}  # the variables for the model and context window
    takes_window: bool = True
    preloads: bool = False  # it reads neither its project nor its home before its first message
    aliases: Collection[str] = ()  # its short names for models, which the vendor's server does not know
    calls_home: Collection[str] = ()  # hosts that it contacts by itself, but does not need
    settings: Mapping[str, str] = field(default_factory=dict)  # files by path; their directories are read-only
    personal: Places = field(default_factory=Places)  # an absolute one lies in a directory of `settings`

    def variables(self, pool: Pool) -> Environment:
        return {**self.environment, **self.choose(pool)}


def _answer_limit(pool: Pool) -> int:
    """Return the longest answer in tokens. Servers refuse a request if prompt and answer may exceed the window."""
    return min(LONGEST_ANSWER, pool.context_window // 4)


def _claude(pool: Pool) -> Environment:
    variables = {"BASH_MAX_TIMEOUT_MS": str(min(pool.max_duration_s, 24 * 3600) * 1000)}
    if pool.models:
        aliases = (f"DEFAULT_{alias}_MODEL" for alias in ("FABLE", "OPUS", "SONNET", "HAIKU"))
        variables |= {f"ANTHROPIC_{name}": "$model" for name in ("MODEL", *aliases)}
    if any("claude" not in model for model in pool.models):
        variables["CLAUDE_CODE_MODEL_CAPABILITIES"] = "-mid_conv_system"  # chat templates refuse late system messages
    if lacks_betas(pool.model_url):  # the gateway can drop a beta, but not the fields that come with it
        variables["CLAUDE_CODE_DISABLE_EXPERIMENTAL_BETAS"] = "1"
    if pool.context_window:
        variables["CLAUDE_CODE_MAX_CONTEXT_TOKENS"] = str(pool.context_window)  # for models unknown to Claude Code
        variables["CLAUDE_CODE_AUTO_COMPACT_WINDOW"] = str(pool.context_window)  # for models known to Claude Code
        variables["CLAUDE_CODE_MAX_OUTPUT_TOKENS"] = str(_answer_limit(pool))
    return variables


def _codex(pool: Pool) -> Environment:
    provider = {
        "name": "zenmesh",
        "base_url": "$url/v1",
        "env_key": "OPENAI_API_KEY",
        "wire_api": "responses",
        "stream_idle_timeout_ms": SILENCE_MS,
    }
    config: dict[str, Any] = {"model_provider": "zenmesh", "model_providers": {"zenmesh": provider}}
    if pool.models:
        config["model"] = "$model"
    if pool.context_window:
        config["model_context_window"] = pool.context_window
    config["tools"] = {"update_plan": {"enabled": True}}  # to-do lists
    config["features"] = {"default_mode_request_user_input": True}  # else it asks only in plan mode
    return {"CODEX_CONFIG": json.dumps(config)}


def _gemini(pool: Pool) -> Environment:
    return {"GEMINI_MODEL": "$model"}  # if it is empty, Gemini CLI chooses a model


_OPENCODE_PROVIDERS = {  # for each API: opencode's provider name, npm library and URL path
    "chat": ("zenmesh", "@ai-sdk/openai-compatible", "/v1"),
    "openai": ("openai", "@ai-sdk/openai", "/v1"),
    "anthropic": ("anthropic", "@ai-sdk/anthropic", "/v1"),
    "gemini": ("google", "@ai-sdk/google", "/v1beta"),
}
# These models refuse what the Chat library sends. Bedrock's names have the vendor in front.
_REASONS_AT_OPENAI = re.compile(r"(openai\.)?(gpt-([5-9]|\d\d)|o\d|codex)")


def _opencode(pool: Pool) -> Environment:
    api = pool.model_api
    if api == "openai" and not (APIS[api].is_vendor(pool.model_url) or _REASONS_AT_OPENAI.match(pool.models[0])):
        api = "chat"
    name, library, path = _OPENCODE_PROVIDERS[api]
    timeouts = {"headerTimeout": SILENCE_MS, "chunkTimeout": SILENCE_MS}
    options = {"baseURL": f"$url{path}", "apiKey": PLACEHOLDER_KEY, **timeouts}
    model: dict[str, Any] = {"modalities": {"input": ["text", "image"], "output": ["text"]}}
    if pool.context_window:
        model["limit"] = {"context": pool.context_window, "output": _answer_limit(pool)}
    if api in ("chat", "openai"):  # opencode already knows the effort levels of other vendors' models
        model["variants"] = {effort: {"reasoningEffort": effort} for effort in efforts_of(pool)}
    config = {
        "model": f"{name}/$model",
        "small_model": f"{name}/$model",
        "enabled_providers": [name],
        "provider": {name: {"npm": library, "options": options, "models": {"$model": model}}},
        "snapshot": False,  # a second copy of the repository in its home
        "agent": {"title": {"disable": True}},
    }
    return {"OPENCODE_CONFIG_CONTENT": json.dumps(config)}


PRESETS: Mapping[str, Preset] = {
    "claude": Preset(
        command=("claude-agent-acp",),
        package="@agentclientprotocol/claude-agent-acp",
        version="0.101.0",
        node=22,
        environment={
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
            "CLAUDE_CODE_ENABLE_PROMPT_SUGGESTION": "false",  # a suggestion would resend the whole history
            "CLAUDE_CODE_ENABLE_TODO_TOOLS": "1",
            "CLAUDE_CODE_EAGER_FLUSH": "1",  # its history is on disk when a turn ends
            "CLAUDE_CODE_DISABLE_AGENT_PROGRESS_SUMMARIES": "1",  # extra requests, for a line that nobody sees
            "CLAUDE_CODE_DISABLE_BACKGROUND_TASKS": "1",  # the agent would end its turn before they finish
            "CLAUDE_CODE_DISABLE_CRON": "1",  # scheduled work would also outlive the turn
            "CLAUDE_CODE_DISABLE_WORKFLOWS": "1",  # workflows would also outlive the turn
            "BASH_DEFAULT_TIMEOUT_MS": "600000",  # long, since a slow build cannot move to the background
            "API_TIMEOUT_MS": str(SILENCE_MS),
            "CLAUDE_STREAM_IDLE_TIMEOUT_MS": str(SILENCE_MS),
            "CLAUDE_ENABLE_BYTE_WATCHDOG": "0",  # it waits for 30 minutes at most
            "API_FORCE_IDLE_TIMEOUT": "0",  # the five minutes of its runtime
        },
        apis=("anthropic",),
        choose=_claude,
        preloads=True,
        aliases=("default", "best", "fable", "opus", "opusplan", "sonnet", "haiku"),
        mode="acceptEdits",  # the default mode spends tokens on asking a model for permissions
        settings={"/etc/claude-code/managed-settings.json": '{"useAutoModeDuringPlan": false}'},  # in plan mode too
        personal=Places(
            instructions=".claude/CLAUDE.md",
            skills=".claude/skills",
            subagents=".claude/agents",
            commands=".claude/commands",
            subagent_tools="claude",
        ),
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
        },
        apis=("openai",),
        choose=_codex,
        settings={"/etc/codex/config.toml": "[features]\nplugins = false\n"},  # it would fetch them at each start
        personal=Places(
            instructions=".codex/AGENTS.md", subagents=".codex/agents", commands="", subagents_in_toml=True
        ),
    ),
    "gemini": Preset(
        command=("gemini", "--acp"),
        package="@google/gemini-cli",
        version="0.72.0",
        node=20,
        environment={
            "GEMINI_CLI_TRUST_WORKSPACE": "true",
            "GEMINI_CLI_NO_RELAUNCH": "true",
            "GEMINI_CLI_AUTH_OVERRIDE": "gemini-api-key",  # behind a base URL it would choose retired models
            "GEMINI_PTY_INFO": "child_process",  # on a terminal, a command would wait for somebody to type
            "GEMINI_API_HEADERS_TIMEOUT_MS": str(SILENCE_MS),  # it holds for the body too
        },
        apis=("gemini",),
        choose=_gemini,
        mode="default",  # an earlier turn may have entered plan mode, which Gemini CLI does not report
        takes_window=False,
        calls_home=("play.googleapis.com",),  # its usage statistics
        aliases=("auto", "pro", "flash", "flash-lite", "auto-gemini-3", "auto-gemini-2.5"),
        personal=Places(
            instructions=".gemini/GEMINI.md", subagents=".gemini/agents", commands="", subagent_tools="gemini"
        ),
    ),
    "opencode": Preset(
        command=("opencode", "acp"),
        package="opencode-ai",
        version="1.19.5",
        node=20,
        environment={
            "OPENCODE_DISABLE_MODELS_FETCH": "1",
            "OPENCODE_DISABLE_AUTOUPDATE": "1",
            "XDG_CONFIG_HOME": "/tmp/config",
        },
        # It would install packages into this directory at each start, if it could write there.
        settings={"/tmp/config/opencode/opencode.jsonc": "{}", "/tmp/config/opencode/.gitignore": ""},
        apis=("openai", "anthropic", "gemini"),
        choose=_opencode,
        needs_model=True,
        personal=Places(
            instructions="/tmp/config/opencode/AGENTS.md",
            subagents="/tmp/config/opencode/agents",
            commands="/tmp/config/opencode/commands",
            subagent_mode="subagent",
            subagent_tools="opencode",
        ),
    ),
}
