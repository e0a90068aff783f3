"""The settings of a task: one row for each, with its type, its spellings, and what derived tasks inherit.

The command line, the chat, the editor, the page and plan files build their options from `SETTINGS`. A test holds
the typed signatures against it: `TaskOptions` here and in the node's API, the MCP tools, and the requests of a hive.

A new setting takes a row and a key of `TaskOptions` here. CONTRIBUTING.md has its further way to the agent.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum
from os import PathLike
from typing import Any, Literal, NamedTuple, TypedDict


class TaskOptions(TypedDict, total=False):
    """The keyword arguments that `submit` and `map` share."""

    repo: str | PathLike[str] | None
    dir: str | PathLike[str] | None
    exclude: str | Sequence[str]
    include: str | Sequence[str]
    history: bool
    want_files: bool
    to: str | Sequence[str]
    lease: str | None
    priority: Literal["low", "normal", "high", "critical"] | None
    budget: float | None
    max_tokens: int | None
    max_usd: float | None
    retries: int | None
    deadline_s: float | None
    memory_prefix: str | None
    subtask_depth: int | None
    setup: str | None
    check: str | None
    check_rounds: int | None
    after: str | Sequence[str]
    name: str | None
    model: str | None
    effort: str | None
    plan: bool
    attach: str | PathLike[str] | Sequence[str | PathLike[str]]
    attached: bool
    handover: tuple[str, Sequence[tuple[str, str]]] | None
    best_of: int | None
    before_acceptance: bool
    conversation_usd: float | None
    personal: Mapping[str, str | PathLike[str] | Sequence[str | PathLike[str]]]
    checks: Literal["always", "changes", "never"] | None
    start_in: str | None
    despite_block: Sequence[str] | None
    read_only: bool
    ask: str | Sequence[str]
    request_changes: str | Sequence[str]
    project_tools: bool


class Derived(Enum):
    """The ways in which a task follows from another one, its parent."""

    TURN = "`--continue`"
    CHAT = "chat"  # also an editor, and `zenmesh.Conversation`
    SAY = "`task say`"  # also `task answer`, the page, and words that came too late for a turn
    SEND_BACK = "send-back"
    RETRY = "retry"  # another attempt of the same task
    ATTEMPT = "best-of attempt"
    CHECK = "`task check`"
    CHECK_RUN = "check run"  # the run of a check command in the borrower's own sandbox
    MERGE = "merge"
    SUBTASK = "subtask"


class Gets(Enum):
    """What a derived task gets of its parent's setting."""

    SAME = "same"  # unless it names its own
    WITHIN = "within"  # at most what the parent has left, whatever it names
    SHARE = "share"  # an even part


Decisions = Mapping[Derived, Gets | str]  # a text says why the setting is not inherited


class Setting(NamedTuple):
    """One setting. `name` is its keyword in Python."""

    name: str
    type: type  # `list` is a list of texts, and `dict` a table of such lists
    flag: str  # on the command line, with the name of its value
    help: str
    inherited: Decisions
    offered: str = ""  # who has it beside Python: submit, map, chat, editor, page, mcp, hive, plan, user
    spelled: Mapping[str, str] = {}  # where its name differs: in one of those, the api, or a command's code
    bounds: tuple[float, float] | None = None
    stored: str = ""  # its attribute of the node's task; "options" for one of `AgentOptions`. Empty: it is not copied
    of_directory: bool = False  # it makes sense only for the directory that it was given for

    def spelling(self, front_end: str) -> str:
        return self.spelled.get(front_end, self.name)


def _all(decision: Gets | str, **others: Gets | str) -> Decisions:
    """Return `decision` for each kind of derived task, except for the kinds that `others` names."""
    return dict.fromkeys(Derived, decision) | {Derived[kind.upper()]: other for kind, other in others.items()}


SAME, WITHIN, SHARE = Gets.SAME, Gets.WITHIN, Gets.SHARE
_LOCAL = "It runs on your own machine, without a model."
_EACH_TURN = "Each `task submit` names its own."
_OWN_WORK = "A subtask is other work, and names its own."
_ONE_TASK = "It is about one task."
_AS_NOW = "Each turn sends these files as they are then."
_ON_REQUEST = "The agent gets this right only where you give it."

_FILES = _all(SAME, subtask=WITHIN)
_PROJECT = _all(SAME, subtask=_OWN_WORK)
_COMMAND = _all(SAME, subtask=_OWN_WORK, merge="A merge runs the commands of all the steps that it joins.")
_PLACE = _all(SAME, check_run=_LOCAL, subtask=WITHIN)
_CHOICE = _all(SAME, check_run=_LOCAL, subtask=_OWN_WORK)
_SPENDING = _all(
    SAME, turn=_EACH_TURN, send_back=WITHIN, retry=WITHIN, attempt=SHARE, check_run=_LOCAL, subtask=WITHIN
)
_RIGHT = _all(_ON_REQUEST, say=SAME, retry=SAME, attempt=SAME, subtask=WITHIN)
_ASKING = _all(_ON_REQUEST, turn=SAME, chat=SAME, say=SAME, send_back=SAME, retry=SAME, attempt=SAME)
_ONCE = _all(_ONE_TASK, retry=SAME, attempt=SAME)

# fmt: off
_ROWS = (
    Setting(
        "repo", str, "--repo DIR", "Send this git repository, without ignored files. Changes come back.",
        _FILES, "submit map chat mcp hive plan", of_directory=True,
    ),
    Setting(
        "dir", str, "--dir DIR", "Send a copy of this directory.",
        _FILES, "submit map", {"api": "files", "command": "directory"}, of_directory=True,
    ),
    Setting(
        "exclude", list, "--exclude PATTERN", "Leave these files out, as .zenmeshignore does. Repeatable.",
        _FILES, "submit map chat plan user", {"api": "files"},
    ),
    Setting(
        "include", list, "--include PATTERN", "Send these files although git ignores them. Repeatable.",
        _FILES, "submit map chat plan", {"api": "files"}, of_directory=True,
    ),
    Setting(
        "history", bool, "--history", "Send the branch's commits too, with tags and the default branch.",
        _PROJECT, "submit map chat mcp plan user", stored="history", of_directory=True,
    ),
    Setting(
        "want_files", bool, "--files", "Keep the agent's files for `task wait ID --out DIR`.",
        _all(SAME, turn=_EACH_TURN, chat=_EACH_TURN, check_run=_LOCAL, subtask=_OWN_WORK),
        "submit map", {"command": "files"}, stored="want_files",
    ),
    Setting(
        "to", list, "--to SWARM", "Run it only at this swarm. Repeatable.",
        _PLACE, "submit map chat page mcp hive plan user",
        {"api": "swarms", "mcp": "swarms", "page": "swarm", "plan": "swarm"}, stored="swarms",
    ),
    Setting(
        "lease", str, "--lease ID", "Run it on an agent that you hold: `zenmesh leases`.",
        _all("A lease is one agent for a short time. `--to` limits where later tasks run.", retry=SAME),
        "submit mcp hive", stored="lease",
    ),
    Setting(
        "priority", str, "--priority P", "low, normal, high or critical, among your tasks.",
        _all(SAME, turn=_EACH_TURN, chat=_EACH_TURN, subtask=WITHIN), "submit map page hive", stored="priority",
    ),
    Setting(
        "budget", float, "--budget N", "The most that the agent may cost an hour.",
        _PLACE, "submit map mcp hive", bounds=(0, 1e9), stored="budget_milli",
    ),
    Setting(
        "max_tokens", int, "--max-tokens N", "The most model tokens that a task may spend.",
        _SPENDING, "submit map chat page mcp hive plan user", bounds=(1, 10**12), stored="max_tokens",
    ),
    Setting(
        "max_usd", float, "--max-usd N", "The most dollars that a task may spend.",
        _SPENDING, "submit map chat editor page mcp hive plan user", bounds=(0.0001, 1_000_000),
        stored="max_micro_usd",
    ),
    Setting(
        "conversation_usd", float, "--conversation-usd N", "The most dollars that all turns together may spend.",
        _all(SAME, retry=WITHIN, attempt=SHARE, check_run=_LOCAL, subtask=WITHIN),
        "submit chat editor page user", bounds=(0.0001, 1_000_000), stored="conversation_micro_usd",
    ),
    Setting(
        "retries", int, "--retries N", "Try again up to N times when the agent reports an error.",
        _all(_ONE_TASK, send_back=SAME, retry=WITHIN, attempt=SAME, merge=SAME),
        "submit map plan", bounds=(0, 100), stored="retries",
    ),
    Setting(
        "deadline_s", float, "--deadline DURATION", "Give up after this time, such as 30m.",
        _all(
            SAME, turn=_EACH_TURN, retry=WITHIN, check="A check waits for its tasks, however long they take.",
            check_run=_LOCAL, subtask="A subtask ends with its parent.",
        ),
        "submit map hive", {"command": "deadline"}, bounds=(1, 30 * 24 * 3600), stored="duration_ms",
    ),
    Setting(
        "memory_prefix", str, "--memory-prefix PREFIX", "Let the agent use the shared keys with this prefix.",
        _RIGHT, "submit map chat plan", stored="options",
    ),
    Setting(
        "subtask_depth", int, "--subtask-depth N", "Let the agent submit subtasks, N levels deep.",
        _RIGHT, "submit map", bounds=(0, 4), stored="subtask_depth",
    ),
    Setting(
        "ask", list, "--ask PROJECT", "Let the agent ask this project, in words only. Repeatable.",
        _ASKING, "submit map chat user", stored="ask",
    ),
    Setting(
        "request_changes", list, "--request-changes PROJECT", "Let it request changes there, unasked. Repeatable.",
        _ASKING, "submit chat user", stored="request_changes",
    ),
    Setting(
        "project_tools", bool, "", "The agent has tools for other projects. Your node sets it as needed.",
        _ASKING, stored="options",
    ),
    Setting(
        "setup", str, "--setup COMMAND", "Run this before the agent, such as 'npm ci'.",
        _COMMAND, "submit map chat plan", stored="project", of_directory=True,
    ),
    Setting(
        "check", str, "--check COMMAND", "This must pass afterwards, such as 'npm test'.",
        _COMMAND, "submit map chat mcp hive plan", stored="project", of_directory=True,
    ),
    Setting(
        "check_rounds", int, "--check-rounds N", "Give a failed check back N times. Default: 2.",
        _PROJECT, "submit map plan", bounds=(0, 20), stored="project", of_directory=True,
    ),
    Setting(
        "after", list, "--after ID", "Wait for this task, and start from its outcome. Repeatable.",
        _ONCE, "submit map hive plan", {"plan": "needs"}, stored="after",
    ),
    Setting(
        "model", str, "--model NAME", "A model on offer. It holds for the conversation.",
        _CHOICE, "submit map chat editor mcp plan user", stored="model",
    ),
    Setting(
        "effort", str, "--effort LEVEL", "How hard the model thinks, such as low or high.",
        _CHOICE, "submit map chat editor mcp plan user", stored="effort",
    ),
    Setting(
        "attach", list, "--attach FILE", "Send an image or a document. Repeatable.",
        _ONCE, "submit map chat", {"api": "attachments"}, stored="attachments",
    ),
    Setting(
        "personal", dict, "", "Your instructions, skills, sub-agents and commands.",
        _all(SAME, turn=_AS_NOW, chat=_AS_NOW, check_run=_LOCAL, subtask="Only the agent that you chose gets them."),
        "user", stored="personal",
    ),
    Setting(
        "before_acceptance", bool, "--before-acceptance", "With --after: do not wait for an owner's review.",
        _all(_ONE_TASK, retry=SAME, attempt=SAME, merge=SAME), "submit map plan", stored="before_acceptance",
    ),
    Setting(
        "plan", bool, "--plan", "Change nothing until you approve the agent's plan.",
        _all("You choose the mode with each prompt.", say=SAME, send_back=SAME, retry=SAME),
        "submit chat mcp", stored="plan",
    ),
    Setting(
        "best_of", int, "--best-of N", "Make N attempts; take the smallest that passes.",
        _all(_ONE_TASK), "submit mcp hive plan", bounds=(1, 16),
    ),
    Setting(
        "name", str, "", "What later tasks and messages call it.",
        _all(_ONE_TASK, send_back=SAME, retry=SAME), stored="name",
    ),
    Setting(
        "handover", tuple, "", "The preset, and the messages, that a new conversation begins with.",
        _all("Later turns and attempts have them in the agent's history."),
    ),
    Setting(
        "checks", str, "", "In a chat, the check runs always, after changes, or never.",
        _all("Outside of a chat, the check always runs.", chat=SAME, say=SAME, retry=SAME), stored="checks",
    ),
    Setting(
        "start_in", str, "", "In a chat, the agent begins in this directory of the repository.",
        _all("It holds for one conversation.", turn=SAME, chat=SAME, say=SAME, retry=SAME), stored="options",
        of_directory=True,
    ),
    Setting(
        "attached", bool, "", "Somebody can answer the agent's questions.",
        _all("It lasts only while a client follows the task."),
    ),
    Setting(
        "despite_block", list, "", "The swarms of `to` that get the task although they are blocked. Default: all.",
        _all("Only the command that names a blocked swarm passes its block."),
    ),
    Setting(
        "read_only", bool, "--read-only", "Only ask a question: nothing changes, and no review follows.",
        _CHOICE, "submit chat plan", stored="read_only",
    ),
)
# fmt: on
SETTINGS = {setting.name: setting for setting in _ROWS}


def offered_by(front_end: str) -> list[Setting]:
    """Return the settings that a front end offers, in the order of its help."""
    return [setting for setting in SETTINGS.values() if front_end in setting.offered.split()]


def inherit(
    kind: Derived, parent: Mapping[str, Any], own: Mapping[str, Any], left: Mapping[str, Any], among: int = 1
) -> dict[str, Any]:
    """Return the settings of a derived task. All mappings go by name, and lack what is not set.

    `own` has what the task names itself. `left` has the unspent rest of the parent's limits. `among` tasks share.
    """
    settings = dict(own)
    for name, value in parent.items():
        match SETTINGS[name].inherited[kind]:
            case Gets.WITHIN if isinstance(value, int):
                settings[name] = min(most := left.get(name, value), own.get(name, most))
            case Gets.SAME | Gets.WITHIN:  # the node refuses a subtask that names wider swarms, keys or files
                settings.setdefault(name, value)
            case Gets.SHARE:
                settings[name] = max(1, value // among)
    return settings
