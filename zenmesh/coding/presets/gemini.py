"""The preset for Google's Gemini CLI, which supports ACP natively."""

from __future__ import annotations

from zenmesh.coding.presets.preset import (
    Ability,
    Dialect,
    Environment,
    OwnFiles,
    Places,
    PoolSettings,
    Preset,
    ProjectFiles,
)

_TOOLS = {
    "Read": ("read_file", "read_many_files", "list_directory"),
    "Grep": ("grep_search",),
    "Glob": ("glob",),
    "Edit": ("replace",),
    "Write": ("write_file",),
    "Bash": ("run_shell_command",),
    "WebFetch": ("web_fetch",),
    "WebSearch": ("google_web_search",),
    "Skill": ("activate_skill",),
    "TodoWrite": ("write_todos",),
}


def _choose(terms: PoolSettings) -> Environment:
    return {
        "GEMINI_MODEL": "$model",  # if it is empty, Gemini CLI chooses a model
        "GEMINI_API_HEADERS_TIMEOUT_MS": str(terms.silence_ms),  # this also applies to the body
    }


PRESET = Preset(
    title="Gemini CLI",
    command=("gemini", "--acp"),
    package="@google/gemini-cli",
    version="0.72.0",
    node=20,
    environment={
        "GEMINI_CLI_TRUST_WORKSPACE": "true",
        "GEMINI_CLI_NO_RELAUNCH": "true",
        "GEMINI_CLI_AUTH_OVERRIDE": "gemini-api-key",  # behind a base URL it would choose retired models
        "GEMINI_PTY_INFO": "child_process",  # on a terminal, commands would wait for input
    },
    calls_home=("play.googleapis.com",),  # its usage statistics
    hides_history=True,
    apis=("gemini",),
    choose=_choose,
    aliases=("auto", "pro", "flash", "flash-lite", "auto-gemini-3", "auto-gemini-2.5"),
    trial_model="pro",  # a free key has no quota for it
    abilities=(Ability.PLAN, Ability.MODEL, Ability.IMAGES, Ability.DOCUMENTS),
    mode="default",  # an earlier turn may have entered plan mode, which Gemini CLI does not report
    dialect=Dialect(
        saves_each_turn=True,
        rewinds=True,
        pdf="image",  # it drops images if it is sent any resource
        noise=r"\[MODE_UPDATE\] \w+",
        plan_title=r"Requesting plan approval for: (.+)",
    ),
    personal=Places(
        instructions=".gemini/GEMINI.md",
        subagents=".gemini/agents",
        commands="",
        subagent_limit=lambda tools: {"tools": [name for tool in tools for name in _TOOLS[tool]]},
    ),
    own=OwnFiles(
        variable="GEMINI_CLI_HOME",
        below=".gemini",
        places={
            "instructions": ("GEMINI.md",),
            "skills": ("skills",),
            "subagents": ("agents",),
            "commands": ("commands",),
        },
        toml_bodies={"commands": "prompt"},
        tool_names=_TOOLS,
    ),
    project=ProjectFiles(
        instructions=("GEMINI.md",), read_at_start=r"GEMINI(\.\w+)?\.md|\.gemini/.*", settings=".gemini"
    ),
)
