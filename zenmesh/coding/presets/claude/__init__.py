"""The preset for Claude Code, which runs through its ACP server, `claude-agent-acp`."""

from __future__ import annotations

from zenmesh.coding.presets.preset import (
    SESSION_TITLE,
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


def _choose(terms: PoolSettings) -> Environment:
    variables = {
        "BASH_MAX_TIMEOUT_MS": str(min(terms.max_duration_s, 24 * 3600) * 1000),
        "API_TIMEOUT_MS": str(terms.silence_ms),
        "CLAUDE_STREAM_IDLE_TIMEOUT_MS": str(terms.silence_ms),
    }
    if terms.models:
        aliases = (f"DEFAULT_{alias}_MODEL" for alias in ("FABLE", "OPUS", "SONNET", "HAIKU"))
        variables |= {f"ANTHROPIC_{name}": "$model" for name in ("MODEL", *aliases)}
    if any("claude" not in model for model in terms.models):
        variables["CLAUDE_CODE_MODEL_CAPABILITIES"] = "-mid_conv_system"  # chat templates reject late system messages
    if terms.lacks_betas:  # the gateway can drop a beta, but not the fields that come with it
        variables["CLAUDE_CODE_DISABLE_EXPERIMENTAL_BETAS"] = "1"
    if terms.context_window:
        variables["CLAUDE_CODE_MAX_CONTEXT_TOKENS"] = str(terms.context_window)  # for models unknown to Claude Code
        variables["CLAUDE_CODE_AUTO_COMPACT_WINDOW"] = str(terms.context_window)  # for models known to Claude Code
        variables["CLAUDE_CODE_MAX_OUTPUT_TOKENS"] = str(terms.longest_answer)
    return variables


def _plain_form(message: str, form: Json) -> tuple[str, Json]:
    """Normalize a Claude Code form by dropping the free-text field after each question.

    The field is redundant, because zenmesh accepts free text for any question.
    """
    fields = form.get("properties", {})
    free = {f"{key}_custom" for key in fields}
    return message, {"properties": {key: field for key, field in fields.items() if key not in free}}


PRESET = Preset(
    title="Claude Code",
    command=("claude-agent-acp",),
    package="@agentclientprotocol/claude-agent-acp",
    version="0.117.1",
    node=22,
    environment={
        "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
        "CLAUDE_CODE_ENABLE_PROMPT_SUGGESTION": "false",  # a suggestion would resend the whole history
        "CLAUDE_CODE_ENABLE_TODO_TOOLS": "1",
        "CLAUDE_CODE_EAGER_FLUSH": "1",  # its history is on disk when a turn ends
        "CLAUDE_CODE_DISABLE_AGENT_PROGRESS_SUMMARIES": "1",  # extra requests for a line that is never shown
        "CLAUDE_CODE_DISABLE_BACKGROUND_TASKS": "1",  # the agent would end its turn before they finish
        "CLAUDE_CODE_DISABLE_CRON": "1",  # scheduled work would also outlive the turn
        "CLAUDE_CODE_DISABLE_WORKFLOWS": "1",  # workflows would also outlive the turn
        "BASH_DEFAULT_TIMEOUT_MS": "600000",  # long, since a slow build cannot move to the background
        "CLAUDE_ENABLE_BYTE_WATCHDOG": "0",  # its timeout is capped at 30 minutes
        "API_FORCE_IDLE_TIMEOUT": "0",  # disables its runtime's five-minute timeout
    },
    settings={"/etc/claude-code/managed-settings.json": '{"useAutoModeDuringPlan": false}'},  # see `mode`
    preloads=True,
    hides_history=True,
    apis=("anthropic",),
    choose=_choose,
    takes_window=True,
    aliases=("default", "best", "fable", "opus", "opusplan", "sonnet", "haiku"),
    abilities=(
        Ability.STEER,
        Ability.QUESTIONS,
        Ability.PLAN,
        Ability.MODEL,
        Ability.EFFORT,
        Ability.IMAGES,
        Ability.DOCUMENTS,
    ),
    efforts=("low", "medium", "high", "xhigh", "max"),
    mode="acceptEdits",  # the default mode spends tokens on asking a model for permissions
    dialect=Dialect(
        saves_each_turn=True,
        resumes_anywhere=True,
        # Without a payload, this changes no setting. It only stops the ACP server from starting a second Claude Code,
        # for `auth status`, with each session and each prompt.
        sign_in="gateway",
        session_meta={"claudeCode": {"options": {"title": SESSION_TITLE}}},
        tool_meta={"anthropic/alwaysLoad": True},  # otherwise the model must search for the tool first
        prompt_last=True,  # it looks for a command and for @files only in the last block
        plain_form=_plain_form,
        plan_drafts="/home/agent/.claude/plans/",
    ),
    personal=Places(
        instructions=".claude/CLAUDE.md",
        skills=".claude/skills",
        subagents=".claude/agents",
        commands=".claude/commands",
        subagent_limit=lambda tools: {"tools": ", ".join(tools)},
    ),
    own=OwnFiles(
        variable="CLAUDE_CONFIG_DIR",
        default="~/.claude",
        places={
            "instructions": ("CLAUDE.md", "rules"),
            "skills": ("skills",),
            "subagents": ("agents",),
            "commands": ("commands",),
        },
    ),
    project=ProjectFiles(
        instructions=("CLAUDE.local.md", "CLAUDE.md"),
        commands=(".claude/commands",),
        skills=(".claude/skills",),
        read_at_start=r"CLAUDE(\.\w+)?\.md|\.mcp\.json|\.claude/.*",
        settings=".claude",
    ),
    transcripts=f"{__name__}.transcripts:Claude",
    truncating_mcp_client="claude-code",
)
