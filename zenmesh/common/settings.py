"""The table of task settings: each one's type, its name in each frontend, and how derived tasks inherit it.

The CLI, the chat, the editor, the web UI and plan files build their options from `SETTINGS`. A test checks the typed
signatures against it: `TaskOptions` here and in the node's API, the MCP tools, and hive requests.

To add a setting, add a row and a `TaskOptions` key here. CONTRIBUTING.md explains how to pass it on to the agent.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum
from os import PathLike
from typing import Any, Literal, NamedTuple, TypedDict

PERSONAL_KINDS = ("instructions", "skills", "subagents", "commands")


class TaskOptions(TypedDict, total=False):
    """The keyword arguments shared by `Client.submit`, `Client.map` and `Conversation`. All are optional.

    Files:

    - `repo`: a git repository to send, excluding ignored files. The agent's changes are returned.
    - `dir`: a directory to send a copy of.
    - `exclude`: patterns for files not to send, in `.zenmeshignore` syntax.
    - `include`: patterns for files to send even though git ignores them.
    - `history`: also send the branch's commits, the tags and the default branch.
    - `want_files`: return the agent's files. Implied by `repo`.
    - `attach`: images or documents to attach to the prompt.
    - `personal`: paths of your personal files, under the keys "instructions", "skills", "subagents" and "commands".

    Scheduling:

    - `to`: run the task only on these swarms.
    - `despite_block`: the swarms in `to` that may receive the task even if you have blocked them. Defaults to all.
    - `lease`: the ID of a lease whose agent runs the task.
    - `priority`: the priority relative to your other tasks.
    - `delay_s`: do not start the task for this many seconds. `deadline_s` counts from then.
    - `after`: the IDs of tasks to wait for. This task starts from their results.
    - `before_acceptance`: with `after`, do not wait for a project owner's review.
    - `name`: the name by which later tasks and messages refer to this task.
    - `user`: the person for whom you submit the task. The agent sees this as `task.user`.
    - `schema`: the `hash` from `Client.schema`. Use only agents that have this schema, or a compatible one.
    - `session`: tasks of one type with the same session run one at a time, in order, and share a state.
    - `if_busy`: if the session has unfinished tasks, "queue" behind them, "cancel" them, or "reject" this task.
    - `strict_key`: refuse other input for a `key` even if its task has failed. Sessions always do.
    - `retries`: how many times to retry if the agent reports an error.
    - `best_of`: run this many attempts, and use the smallest change that passes the check.

    Limits:

    - `budget`: the maximum hourly price of the agent.
    - `max_tokens`, `max_usd`: the maximum number of model tokens, or of dollars, that the task may spend.
    - `conversation_usd`: the maximum number of dollars that all turns together may spend.
    - `deadline_s`: give up after this many seconds.

    Setup and checks:

    - `setup`: a command to run before the agent starts.
    - `check`: a command that must pass after the agent finishes.
    - `check_rounds`: how many times the agent may try to fix a failed check. Defaults to 2.
    - `checks`: in a chat, whether to run the check after every turn, only after changes, or never.

    The agent:

    - `model`, `effort`: the model and its reasoning effort.
    - `plan`: the agent proposes a plan, and changes nothing until you approve it.
    - `read_only`: only ask a question. Nothing is changed or reviewed.
    - `attached`: you are available to answer the agent's questions.
    - `start_in`: in a chat, the agent's working directory within the repository.
    - `handover`: the history to start a new conversation with. See `zenmesh.coding.handover.outbound.prepare`.

    The agent's permissions:

    - `memory_prefix`: allow access to the shared memory keys with this prefix.
    - `topic_prefix`: allow publishing messages on the topics with this prefix.
    - `session_prefix`: allow subtasks in the sessions with this prefix.
    - `subtask_depth`: allow subtasks, nested up to this many levels.
    - `ask`: allow questions to these projects.
    - `request_changes`: allow change requests to these projects without confirmation.
    - `project_tools`: provide the tools for working with other projects. Your node sets this as needed.
    """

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
    delay_s: float | None
    memory_prefix: str | None
    topic_prefix: str | None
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
    user: str | None
    session: str | None
    if_busy: Literal["queue", "cancel", "reject"] | None
    session_prefix: str | None
    strict_key: bool
    schema: str | None


class Derived(Enum):
    """The ways in which a task can be derived from a parent task."""

    TURN = "`--continue`"
    CHAT = "chat"  # also an editor, and `zenmesh.Conversation`
    SAY = "`task say`"  # also `task answer`, the web UI, and messages that arrive after a turn ends
    SEND_BACK = "send-back"
    RETRY = "retry"  # another attempt of the same task
    ATTEMPT = "best-of attempt"
    CHECK = "`task check`"
    CHECK_RUN = "check run"  # the run of a check command in the borrower's own sandbox
    MERGE = "merge"
    SUBTASK = "subtask"


class Gets(Enum):
    """How a derived task inherits a setting from its parent."""

    SAME = "same"  # inherited, unless the derived task specifies its own value
    WITHIN = "within"  # capped at what remains of the parent's limit, even if the derived task specifies more
    SHARE = "share"  # divided equally among the derived tasks


Decisions = Mapping[Derived, Gets | str]  # a string explains why the setting is not inherited


class Setting(NamedTuple):
    """One task setting. `name` is its keyword argument in Python."""

    name: str
    type: type  # `list` means a list of strings, and `dict` a table of such lists
    flag: str  # the CLI option and its metavar
    help: str
    inherited: Decisions
    offered: str = ""  # frontends besides Python: submit, map, chat, editor, page, mcp, hive, plan, user
    spelled: Mapping[str, str] = {}  # alternative names, keyed by frontend, "api" or "command"
    bounds: tuple[float, float] | None = None
    stored: str = (
        ""  # the node's task attribute for it, or "options" or "terms" for a part; empty if it is not copied
    )
    of_directory: bool = False  # valid only for the directory that it was specified for

    def spelling(self, front_end: str) -> str:
        return self.spelled.get(front_end, self.name)


def _all(decision: Gets | str, **others: Gets | str) -> Decisions:
    """Return a mapping from each kind of derived task to the way in which it inherits a setting.

    `decision` is the default for all kinds. Use keyword arguments, named after the kinds, to specify exceptions.
    """
    return dict.fromkeys(Derived, decision) | {Derived[kind.upper()]: other for kind, other in others.items()}


SAME, WITHIN, SHARE = Gets.SAME, Gets.WITHIN, Gets.SHARE
_LOCAL = "A check run executes on your own machine, and uses no agent or model."
_EACH_TURN = "Each `task submit` command specifies its own value for this setting."
_OWN_WORK = "A subtask is a separate piece of work, so it does not inherit this setting."
_ONE_TASK = "The setting applies only to the task for which you specified it."
_AT_SUBMISSION = "The setting only determines how the node handles the submission."
_AS_NOW = "Each turn sends the current version of your personal files instead of inheriting an earlier copy."
_ON_REQUEST = "An agent has this permission only in the tasks for which you grant it."

_FILES = _all(SAME, subtask=WITHIN)
_PROJECT = _all(SAME, subtask=_OWN_WORK)
_COMMAND = _all(
    SAME, subtask=_OWN_WORK, merge="A merge runs the setup and check commands of all the steps that it combines."
)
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
        "repo", str, "--repo DIR", "Send this git repository, except ignored files, and return the changes.",
        _FILES, "submit map chat mcp hive plan", of_directory=True,
    ),
    Setting(
        "dir", str, "--dir DIR", "Send a copy of this directory, without .git.",
        _FILES, "submit map", {"api": "files", "command": "directory"}, of_directory=True,
    ),
    Setting(
        "exclude", list, "--exclude PATTERN", "Exclude matching files, like .zenmeshignore. Repeatable.",
        _FILES, "submit map chat plan user", {"api": "files"},
    ),
    Setting(
        "include", list, "--include PATTERN", "Send matching files even if git ignores them. Repeatable.",
        _FILES, "submit map chat plan", {"api": "files"}, of_directory=True,
    ),
    Setting(
        "history", bool, "--history", "Also send the branch's commits, the tags and the default branch.",
        _PROJECT, "submit map chat mcp plan user", stored="history", of_directory=True,
    ),
    Setting(
        "want_files", bool, "--files", "Return the agent's files, so that `task wait ID --out DIR` can save them.",
        _all(SAME, turn=_EACH_TURN, chat=_EACH_TURN, check_run=_LOCAL, subtask=_OWN_WORK),
        "submit map", {"command": "files"}, stored="want_files",
    ),
    Setting(
        "to", list, "--to SWARM", "Run the task only on this swarm. Repeatable.",
        _PLACE, "submit map chat page mcp hive plan user",
        {"api": "swarms", "mcp": "swarms", "page": "swarm", "plan": "swarm"}, stored="swarms",
    ),
    Setting(
        "lease", str, "--lease ID", "Run the task on a leased agent (see `zenmesh leases`).",
        _all((
"A lease reserves one agent for a short time. To control where later tasks run, use `--to`."
), retry=SAME),
        "submit mcp hive", stored="lease",
    ),
    Setting(
        "priority", str, "--priority P", "Set the priority among your tasks: low, normal, high or critical.",
        _all(SAME, turn=_EACH_TURN, chat=_EACH_TURN, subtask=WITHIN), "submit map page hive", stored="priority",
    ),
    Setting(
        "user", str, "--user NAME", "Tell the agent for whom you submit the task.",
        _all(SAME, check_run=_LOCAL), "submit map", stored="terms",
    ),
    Setting(
        "schema", str, "--schema HASH", "Use only agents that have this schema, or a compatible one.",
        _all(_ONE_TASK, retry=SAME, attempt=SAME), "submit map", stored="terms",
    ),
    Setting(
        "session", str, "--session NAME", "Run in order with the other tasks of this session, and share its state.",
        _all(_ONE_TASK, retry=SAME), "submit map", stored="terms",
    ),
    Setting(
        "if_busy", str, "--if-busy ACTION", "If the session has unfinished tasks: queue (default), cancel or reject.",
        _all(_AT_SUBMISSION), "submit",
    ),
    Setting(
        "strict_key", bool, "--strict-key", "Refuse other input for --key even if its task has failed.",
        _all(_AT_SUBMISSION), "submit map",
    ),
    Setting(
        "budget", float, "--budget N", "Use only agents that cost at most N per hour.",
        _PLACE, "submit map mcp hive", bounds=(0, 1e9), stored="budget_milli",
    ),
    Setting(
        "max_tokens", int, "--max-tokens N", "Limit each task to N model tokens.",
        _SPENDING, "submit map chat page mcp hive plan user", bounds=(1, 10**12), stored="max_tokens",
    ),
    Setting(
        "max_usd", float, "--max-usd N", "Limit each task's spending to N dollars.",
        _SPENDING, "submit map chat editor page mcp hive plan user", bounds=(0.0001, 1_000_000),
        stored="max_micro_usd",
    ),
    Setting(
        "conversation_usd", float, "--conversation-usd N", "Limit the whole conversation's spending to N dollars.",
        _all(SAME, retry=WITHIN, attempt=SHARE, check_run=_LOCAL, subtask=WITHIN),
        "submit chat editor page user", bounds=(0.0001, 1_000_000), stored="conversation_micro_usd",
    ),
    Setting(
        "retries", int, "--retries N", "Retry up to N times if the agent reports an error.",
        _all(_ONE_TASK, send_back=SAME, retry=WITHIN, attempt=SAME, merge=SAME),
        "submit map plan", bounds=(0, 100), stored="retries",
    ),
    Setting(
        "deadline_s", float, "--deadline DURATION", "Give up after this duration, for example 30m.",
        _all(
            SAME, turn=_EACH_TURN, retry=WITHIN, check=(
"A check has no deadline: it waits for its tasks to finish, however long they take."
),
            check_run=_LOCAL, subtask="A subtask ends with its parent, so it needs no deadline of its own.",
        ),
        "submit map hive", {"command": "deadline"}, bounds=(1, 30 * 24 * 3600), stored="duration_ms",
    ),
    Setting(
        "delay_s", float, "--delay DURATION", "Start the task after this duration, for example 2h.",
        _all(_ONE_TASK), "submit map", {"command": "delay"}, bounds=(0, 366 * 24 * 3600),
    ),
    Setting(
        "memory_prefix", str, "--memory-prefix PREFIX", "Let the agent use shared memory keys with this prefix.",
        _RIGHT, "submit map chat plan", stored="options",
    ),
    Setting(
        "topic_prefix", str, "--topic-prefix PREFIX", "Let the agent publish messages on topics with this prefix.",
        _RIGHT, "submit map", stored="options",
    ),
    Setting(
        "session_prefix", str, "--session-prefix PREFIX", "Let subtasks use the sessions with this prefix.",
        _RIGHT, "submit map", stored="terms",
    ),
    Setting(
        "subtask_depth", int, "--subtask-depth N", "Let the agent submit subtasks, up to N levels deep.",
        _RIGHT, "submit map mcp", bounds=(0, 4), stored="subtask_depth",
    ),
    Setting(
        "ask", list, "--ask PROJECT", "Let the agent send questions, but no files, to this project. Repeatable.",
        _ASKING, "submit map chat user", stored="ask",
    ),
    Setting(
        "request_changes", list, "--request-changes PROJECT",
        "Let the agent request changes to this project without confirmation. Repeatable.",
        _ASKING, "submit chat user", stored="request_changes",
    ),
    Setting(
        "project_tools", bool, "", "Give the agent tools for other projects. Your node sets this as needed.",
        _ASKING, stored="options",
    ),
    Setting(
        "setup", str, "--setup COMMAND", "Run this command before the agent starts, e.g. 'npm ci'.",
        _COMMAND, "submit map chat plan", stored="project", of_directory=True,
    ),
    Setting(
        "check", str, "--check COMMAND", "Require this command to pass after the agent finishes, e.g. 'npm test'.",
        _COMMAND, "submit map chat mcp hive plan", stored="project", of_directory=True,
    ),
    Setting(
        "check_rounds", int, "--check-rounds N", "Let the agent try to fix a failed check up to N times. Default: 2.",
        _PROJECT, "submit map plan", bounds=(0, 20), stored="project", of_directory=True,
    ),
    Setting(
        "after", list, "--after ID", "Wait for the given task and start from its result. Repeatable.",
        _ONCE, "submit map hive plan", {"plan": "needs"}, stored="after",
    ),
    Setting(
        "model", str, "--model NAME", "Use this model for the rest of the conversation.",
        _CHOICE, "submit map chat editor mcp plan user", stored="model",
    ),
    Setting(
        "effort", str, "--effort LEVEL", "Set the model's reasoning effort, e.g. low or high.",
        _CHOICE, "submit map chat editor mcp plan user", stored="effort",
    ),
    Setting(
        "attach", list, "--attach FILE", "Attach an image or a document. Repeatable.",
        _ONCE, "submit map chat", {"api": "attachments"}, stored="attachments",
    ),
    Setting(
        "personal", dict, "", "Send your instructions, skills, sub-agents and commands.",
        _all(
            SAME, turn=_AS_NOW, chat=_AS_NOW, check_run=_LOCAL, subtask=(
"Your personal files are sent only to the agent that you chose, not to its subtasks."
),
        ),
        "user", stored="personal",
    ),
    Setting(
        "before_acceptance", bool, "--before-acceptance", "With --after, do not wait for the project owner's review.",
        _all(_ONE_TASK, retry=SAME, attempt=SAME, merge=SAME), "submit map plan", stored="before_acceptance",
    ),
    Setting(
        "plan", bool, "--plan", "Make no changes until you approve the agent's plan.",
        _all("You choose whether to use plan mode with each prompt.", say=SAME, send_back=SAME, retry=SAME),
        "submit chat mcp", stored="plan",
    ),
    Setting(
        "best_of", int, "--best-of N", "Run N attempts and keep the smallest change that passes.",
        _all(_ONE_TASK), "submit mcp hive plan", bounds=(1, 16),
    ),
    Setting(
        "name", str, "", "Name the task. Later tasks and messages refer to it by this name.",
        _all(_ONE_TASK, send_back=SAME, retry=SAME), stored="name",
    ),
    Setting(
        "handover", tuple, "", "Start a new conversation from imported messages, using the given preset.",
        _all("The imported messages are already in the agent's history for later turns and attempts."),
    ),
    Setting(
        "checks", str, "", "In a chat, run the check always, only after changes, or never.",
        _all("Outside a chat, the check always runs.", chat=SAME, say=SAME, retry=SAME), stored="checks",
    ),
    Setting(
        "start_in", str, "", "In a chat, start the agent in this subdirectory of the repository.",
        _all((
"The starting directory applies only within one conversation."
), turn=SAME, chat=SAME, say=SAME, retry=SAME), stored="options",
        of_directory=True,
    ),
    Setting(
        "attached", bool, "", "Indicate that someone can answer the agent's questions.",
        _all("The setting is in effect only while a client is following the task."),
    ),
    Setting(
        "despite_block", list, "", "The swarms in `to` that may be used although they are blocked. Default: all.",
        _all("Only the command that explicitly names a blocked swarm bypasses the block; derived tasks do not."),
    ),
    Setting(
        "read_only", bool, "--read-only", "Only ask a question: no changes are made, and no review is created.",
        _CHOICE, "submit chat plan", stored="read_only",
    ),
)
# fmt: on
SETTINGS = {setting.name: setting for setting in _ROWS}


def offered_by(front_end: str) -> list[Setting]:
    """Return the settings that a front end offers, in the order in which its help lists them."""
    return [setting for setting in SETTINGS.values() if front_end in setting.offered.split()]


def inherit(
    kind: Derived, parent: Mapping[str, Any], own: Mapping[str, Any], left: Mapping[str, Any], among: int = 1
) -> dict[str, Any]:
    """Return the settings of a task that is derived from a parent task.

    - `kind`: how the task is derived.
    - `parent`: the parent's settings.
    - `own`: the settings specified explicitly for the derived task.
    - `left`: the unspent remainder of each of the parent's limits.
    - `among`: the number of derived tasks, for settings that are divided equally among them.

    All mappings are keyed by setting name, and omit unset values.
    """
    settings = dict(own)
    for name, value in parent.items():
        match SETTINGS[name].inherited[kind]:
            case Gets.WITHIN if isinstance(value, int):
                settings[name] = min(most := left.get(name, value), own.get(name, most))
            case Gets.SAME | Gets.WITHIN:  # the node rejects a subtask with wider swarms, keys or files
                settings.setdefault(name, value)
            case Gets.SHARE:
                settings[name] = max(1, value // among)
    return settings
