"""The fields of a preset. Each default claims nothing: a preset gets only what it declares."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Literal, NamedTuple

Environment = Mapping[str, str]
Json = dict[str, Any]

LONGEST_ANSWER = 32_000  # tokens, in a context window that the lender names
SESSION_TITLE = "zenmesh"  # an agent asks no model for the title of a session that has one
SUBAGENT_TOOLS = ("Read", "Grep", "Glob", "Edit", "Write", "Bash", "WebFetch", "WebSearch", "Skill", "TodoWrite")


class Ability(StrEnum):
    """A feature of a coding agent. An agent without `STEER` gets the borrower's remarks as its next prompt."""

    STEER = "steer"  # words reach the model in the running turn
    QUESTIONS = "questions"
    PLAN = "plan"
    MODEL = "model"
    EFFORT = "effort"
    IMAGES = "images"
    DOCUMENTS = "documents"


class Terms(NamedTuple):
    """The settings of a pool and its gateway that an agent must be told."""

    models: Sequence[str]  # the default first. Empty: the agent chooses
    model_api: str
    efforts: Sequence[str]
    context_window: int  # in tokens; 0: the agent knows it
    max_duration_s: int  # of one task
    at_vendor: bool  # the model's server is that of the API's vendor
    lacks_betas: bool  # the server refuses Anthropic's newer betas
    key: str  # it stands in for the lender's key, which only the gateway has
    silence_ms: int  # how long the agent must wait for its model. By default, each one hangs up within five minutes

    @property
    def longest_answer(self) -> int:
        """The limit in tokens. Servers refuse a request if prompt and answer may exceed the window."""
        return min(LONGEST_ANSWER, self.context_window // 4)


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialect:
    """How an agent differs from the Agent Client Protocol, and what that protocol leaves open."""

    saves_each_turn: bool = False  # its history is on disk when a turn ends, so its process can stay
    rewinds: bool = False  # `session/cancel` drops the whole turn from its history, so it is killed instead
    resumes_anywhere: bool = False  # it finds a session from any directory, so one may begin in a subdirectory
    sign_in: str = ""  # a method of `authenticate` that it offers to a client with this key in the `_meta` of `auth`
    session_meta: Json = field(default_factory=dict)  # the `_meta` of `session/new`
    tool_meta: Json = field(default_factory=dict)  # the `_meta` of each tool of the adapter's MCP server
    prompt_last: bool = False  # the prompt's text goes after the attachments
    pdf: Literal["resource", "image", "file"] = "resource"  # the block for a PDF; "file" only names its path
    noise: str = ""  # a regular expression for chunks of a message that are not for the user
    failure_meta: Callable[[Json], bool] = lambda meta: False  # this `_meta` of a session's update fails the turn
    async_meta: Callable[[Json], bool] = lambda meta: False  # it works on after a question with this `_meta`
    plain_form: Callable[[str, Json], tuple[str, Json]] = lambda message, form: (message, form)  # of a question
    plan_option: str = ""  # the config option for plan mode, if that is not one of its modes
    after_plan: str = ""  # the mode after plan mode, if that is not its first other mode
    plan_title: str = ""  # a regular expression for the title of a call that proposes a plan; group 1 is its file
    answer_is_plan: bool = False  # it has no tool that proposes a plan
    plan_drafts: str = ""  # the directory of its drafts. They are not shown as edits, since the plan follows


PLAIN_ACP = Dialect()


def any_of(dialects: Sequence[Dialect]) -> Dialect:
    """Return the dialect that understands the messages of all these agents.

    It has only the fields that act on an agent's own marks in a message, so other agents notice nothing.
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
    """Where a lent agent looks for personal files, relative to its home unless absolute, and how it wants them."""

    instructions: str = ".agents/AGENTS.md"
    skills: str = ".agents/skills"
    subagents: str = ".agents/agents"
    commands: str = ".agents/commands"  # empty: it takes none over ACP, so each becomes a skill
    subagent_toml: str = ""  # if a sub-agent is a TOML file: the key of its instructions
    subagent_fields: Json = field(default_factory=dict)  # the front matter that marks a sub-agent
    # The front matter that limits a sub-agent to some of SUBAGENT_TOOLS. None: it gets the limit in words.
    subagent_limit: Callable[[Sequence[str]], Json] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnFiles:
    """The files of the user's own copy of the agent, which she may send as personal files."""

    variable: str = ""  # it replaces `default`
    default: str = "~"
    below: str = ""  # the agent's directory, below that
    places: Mapping[str, Sequence[str]] = field(default_factory=dict)  # in that directory, by the fields of `Places`
    toml_bodies: Mapping[str, str] = field(default_factory=dict)  # for a kind in TOML: the key of its text
    tool_names: Mapping[str, Sequence[str]] = field(default_factory=dict)  # its names for SUBAGENT_TOOLS
    settings: str = ""  # a regular expression for the names of its settings files, which never travel

    def directory(self, environment: Environment) -> str:
        """Return the agent's directory under these variables. It may begin with `~`."""
        return f"{environment.get(self.variable) or self.default}/{self.below}".removesuffix("/")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectFiles:
    """The files that the agent reads in a repository."""

    instructions: Sequence[str] = ()  # a chat offers to send those that git ignores
    commands: Sequence[str] = ()  # directories; a chat completes their names
    skills: Sequence[str] = ()
    read_at_start: str = ""  # a regular expression for paths. If one changes, the agent starts anew
    settings: str = ""  # the directory of a project's settings, which may choose the model


@dataclass(frozen=True, slots=True, kw_only=True)
class Preset:
    """A vendor's coding agent. In its variables, $url stands for the gateway, and $model for the model."""

    # its program
    title: str = ""  # its name for people
    command: tuple[str, ...]
    package: str  # on npm
    version: str  # the one that is tested
    node: int  # the oldest major version of Node.js that runs it
    environment: Environment = field(default_factory=dict)
    settings: Mapping[str, str] = field(default_factory=dict)  # files by path; their directories are read-only
    calls_home: Collection[str] = ()  # hosts that it contacts by itself, but does not need
    preloads: bool = False  # it reads neither its project nor its home before its first message
    hides_history: bool = False  # its history is in hidden directories of its home, so a check may use the others

    # its model
    apis: Collection[str]  # the APIs that it speaks, the default first
    choose: Callable[[Terms], Environment] = lambda terms: {}  # the variables that depend on the pool
    needs_model: bool = False  # it has no default
    takes_window: bool = False  # `choose` tells it the context window
    aliases: Collection[str] = ()  # patterns of its own names for models, which the vendor's server does not know
    trial_model: str = ""  # the model that it chooses for hard work, if it takes another for a tiny prompt
    # Its shell tools, unless it has the usual `bash`: the arguments that run a command. A scripted model needs them.
    shell_tools: Mapping[str, Callable[[str], Json]] = field(default_factory=dict)

    # its sessions
    abilities: Collection[Ability] = ()
    efforts: tuple[str, ...] = ()  # with `Ability.EFFORT`
    mode: str = ""  # the mode of its sessions, if the default does not fit
    dialect: Dialect = PLAIN_ACP

    # its files
    personal: Places = field(default_factory=Places)  # an absolute one lies in a directory of `settings`
    own: OwnFiles = field(default_factory=OwnFiles)
    project: ProjectFiles = field(default_factory=ProjectFiles)
    transcripts: str = ""  # MODULE:CLASS of its `zenmesh.handover.transcripts.Program`, if conversations can move
