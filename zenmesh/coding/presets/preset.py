"""The schema of a preset. Defaults are conservative: a preset supports only what it declares."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Literal, NamedTuple

Environment = Mapping[str, str]
Json = dict[str, Any]

LONGEST_ANSWER = 32_000  # maximum output tokens when the lender specifies the context window
SESSION_TITLE = "zenmesh"  # setting a title stops the agent from asking a model to generate one
SUBAGENT_TOOLS = ("Read", "Grep", "Glob", "Edit", "Write", "Bash", "WebFetch", "WebSearch", "Skill", "TodoWrite")


class Ability(StrEnum):
    """An optional feature of a coding agent.

    For example, if an agent lacks `STEER`, steering messages are delivered as its next prompt instead.
    """

    STEER = "steer"  # messages reach the model during the running turn
    QUESTIONS = "questions"
    PLAN = "plan"
    MODEL = "model"
    EFFORT = "effort"
    IMAGES = "images"
    DOCUMENTS = "documents"


class PoolSettings(NamedTuple):
    """The pool and gateway settings that must be passed to an agent."""

    models: Sequence[str]  # the default comes first; if empty, the agent chooses
    model_api: str
    efforts: Sequence[str]
    context_window: int  # in tokens, or 0 if the agent already knows it
    max_duration_s: int  # per task
    at_vendor: bool  # the model server is run by the API's vendor
    lacks_betas: bool  # the server rejects Anthropic's newer betas
    key: str  # a placeholder for the lender's API key, which only the gateway has
    silence_ms: int  # how long to wait for the model; by default, every agent times out within five minutes

    @property
    def longest_answer(self) -> int:
        """The maximum number of output tokens.

        This is capped at a quarter of the context window, to leave room for the prompt. Servers reject a request if
        the prompt and the maximum output together exceed the window.
        """
        return min(LONGEST_ANSWER, self.context_window // 4)


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialect:
    """How an agent deviates from the Agent Client Protocol (ACP).

    This also covers behavior that the protocol leaves unspecified.
    """

    saves_each_turn: bool = False  # the agent's history is on disk when a turn ends, so its process can keep running
    rewinds: bool = False  # `session/cancel` drops the whole turn from the history, so the agent is killed instead
    # The agent finds its sessions from any directory, so one may start in a subdirectory.
    resumes_anywhere: bool = False
    sign_in: str = ""  # an `authenticate` method, offered to clients that put this key in the `_meta` of `auth`
    session_meta: Json = field(default_factory=dict)  # the `_meta` of `session/new`
    tool_meta: Json = field(default_factory=dict)  # the `_meta` of each tool of the adapter's MCP server
    prompt_last: bool = False  # the prompt's text goes after the attachments
    pdf: Literal["resource", "image", "file"] = "resource"  # the block type for a PDF; "file" sends only its path
    noise: str = ""  # a regular expression for message chunks to hide from the user
    failure_meta: Callable[[Json], bool] = lambda meta: False  # true if an update's `_meta` means the turn failed
    # True if a question's `_meta` means that the agent does not wait for the answer.
    async_meta: Callable[[Json], bool] = lambda meta: False
    # Normalizes the form of a question.
    plain_form: Callable[[str, Json], tuple[str, Json]] = lambda message, form: (message, form)
    plan_option: str = ""  # the config option that selects plan mode, if the agent has no ACP mode for it
    after_plan: str = ""  # the mode to use after plan mode; defaults to the agent's first other mode
    plan_title: str = ""  # a regular expression for the title of a call that proposes a plan; group 1 is its file
    answer_is_plan: bool = False  # the agent has no tool for proposing a plan, so its answer is the plan
    plan_drafts: str = ""  # the directory for plan drafts, which are not shown as edits since the plan follows


PLAIN_ACP = Dialect()


def any_of(dialects: Sequence[Dialect]) -> Dialect:
    """Combine the ACP dialects of several agents into one that can handle messages from any of them.

    The result includes only the dialect fields that take effect when a message contains an agent-specific marker.
    Those fields are safe to combine, because they have no effect on agents that never send the marker.
    """

    def plain_form(message: str, form: Json) -> tuple[str, Json]:
        for one in dialects:
            message, form = one.plain_form(message, form)
        return message, form

    return Dialect(
        session_meta={key: value for one in dialects for key, value in one.session_meta.items()},
        tool_meta={key: value for one in dialects for key, value in one.tool_meta.items()},
        noise="|".join(one.noise for one in dialects if one.noise),
        failure_meta=lambda meta: any(one.failure_meta(meta) for one in dialects),
        async_meta=lambda meta: any(one.async_meta(meta) for one in dialects),
        plain_form=plain_form,
        plan_option=next((one.plan_option for one in dialects if one.plan_option), ""),
        after_plan=next((one.after_plan for one in dialects if one.after_plan), ""),
        plan_title=next((one.plan_title for one in dialects if one.plan_title), ""),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Places:
    """The locations and formats in which a borrowed agent expects personal files.

    Relative paths are resolved from the agent's home directory.
    """

    instructions: str = ".agents/AGENTS.md"
    skills: str = ".agents/skills"
    subagents: str = ".agents/agents"
    # Empty if the agent has no commands over ACP; each command then becomes a skill.
    commands: str = ".agents/commands"
    subagent_toml: str = ""  # if a sub-agent is a TOML file: the key of its instructions
    subagent_fields: Json = field(default_factory=dict)  # the front matter that marks a sub-agent
    # Builds the front matter that restricts a sub-agent to some SUBAGENT_TOOLS. If None, the prompt states the limit.
    subagent_limit: Callable[[Sequence[str]], Json] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnFiles:
    """The locations in which the user's locally installed agent keeps files that can be sent as personal files."""

    variable: str = ""  # an environment variable that overrides `default`
    default: str = "~"
    below: str = ""  # the agent's subdirectory within that directory
    places: Mapping[str, Sequence[str]] = field(default_factory=dict)  # paths within it, keyed by `Places` field
    toml_bodies: Mapping[str, str] = field(default_factory=dict)  # for kinds stored as TOML: the key of the body
    tool_names: Mapping[str, Sequence[str]] = field(default_factory=dict)  # its names for SUBAGENT_TOOLS
    settings: str = ""  # a regular expression for the names of its settings files, which are never sent

    def directory(self, environment: Environment) -> str:
        """Return the agent's data directory, given the environment variables in `environment`.

        The path may start with `~`.
        """
        return f"{environment.get(self.variable) or self.default}/{self.below}".removesuffix("/")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectFiles:
    """The instruction and configuration files that a coding agent reads from a repository."""

    instructions: Sequence[str] = ()  # a chat offers to send those that git ignores
    commands: Sequence[str] = ()  # directories; a chat completes their names
    skills: Sequence[str] = ()
    read_at_start: str = ""  # a regular expression for paths whose changes require restarting the agent
    settings: str = ""  # the directory of a project's settings, which may choose the model


@dataclass(frozen=True, slots=True, kw_only=True)
class Preset:
    """Describes how to install, configure and run a vendor's coding agent.

    In the values of environment variables, `$url` expands to the gateway's URL and `$model` to the model name.
    """

    # the program
    title: str = ""  # the display name
    command: tuple[str, ...]
    package: str  # on npm
    version: str  # the tested version
    node: int  # the oldest major version of Node.js that runs it
    environment: Environment = field(default_factory=dict)
    settings: Mapping[str, str] = field(default_factory=dict)  # files by path; their directories are read-only
    calls_home: Collection[str] = ()  # hosts that the agent contacts by itself, but does not need
    preloads: bool = False  # the agent reads neither its project nor its home before the first message
    # The history is in hidden directories of the agent's home, so a check may use the others.
    hides_history: bool = False

    # the model
    apis: Collection[str]  # the supported APIs, default first
    choose: Callable[[PoolSettings], Environment] = lambda terms: {}  # the variables that depend on the pool
    needs_model: bool = False  # it has no default model
    takes_window: bool = False  # `choose` passes it the context window size
    aliases: Collection[str] = ()  # patterns for its own model aliases, which the vendor's server does not recognize
    trial_model: str = ""  # the agent's model for hard tasks, if it picks a different one for tiny prompts
    # The agent's shell tools other than `bash`, each with a function that builds its arguments. Scripted models use
    # these to run commands.
    shell_tools: Mapping[str, Callable[[str], Json]] = field(default_factory=dict)

    # sessions
    abilities: Collection[Ability] = ()
    efforts: tuple[str, ...] = ()  # with `Ability.EFFORT`
    mode: str = ""  # the mode of its sessions, if the default does not fit
    dialect: Dialect = PLAIN_ACP

    # files
    personal: Places = field(default_factory=Places)  # absolute paths must be in a directory of `settings`
    own: OwnFiles = field(default_factory=OwnFiles)
    project: ProjectFiles = field(default_factory=ProjectFiles)
    # MODULE:CLASS of its `zenmesh.coding.handover.transcripts.Program`, if it supports import and export.
    transcripts: str = ""

    # The agent's name as an MCP client, if its dialog truncates the message of a form from `zenmesh mcp`.
    truncating_mcp_client: str = ""
