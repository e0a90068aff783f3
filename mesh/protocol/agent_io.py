"""The orders and reports between a node and the agents on its machine.

The node's services assign the work; the runtime (`mesh.agents`) starts processes and talks with them. They share only
these values: orders leave as `Instruct` effects, and reports come back as `Notice` events.

An agent is one slot of a pool: `indexer-1` is the first of the pool `indexer`. It does one run at a time. A run is
one attempt at a task, and the lender names it. Every report repeats that name, so a late one can be recognised.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Literal

import msgspec
from msgspec import Meta

from mesh.protocol.agent_options import NO_OPTIONS, AgentOptions, Subdirectory
from mesh.protocol.spending import NO_LIMITS, Limits, Quota, Usage
from mesh.protocol.task_events import Name
from zenmesh.presets import PRESETS, declared_by
from zenmesh.presets.preset import Ability as Ability
from zenmesh.project.needs import HOST, MAX_NAME, MAX_NEEDS, MAX_VARIABLE, TOOL, VARIABLE
from zenmesh.project.services import MAX_READY_S, MAX_SERVICES, SERVICE_NAME
from zenmesh.project.shell import hiding_filter

if TYPE_CHECKING:  # agents and commands import this module, and must start fast
    from zenmesh import results

TOKENS_PER_DAY = 2_000_000  # for each borrower of a pool, unless the lender names another number
USD_PER_DAY = 10  # for each borrower of a pool that `lend` makes
KEEP_MIB = 20 * 1024  # disk space that each borrower may use in a pool between its tasks
IMAGES_MIB = 20 * 1024  # disk space for the images of projects
WARM_S = 300  # how long a coding agent waits for the next turn
REVIEW_DAYS = 7
HISTORY_SHARE = 4  # histories, changes, results and sent files get 1/4 of `keep_mib`, and workspaces the rest
_SHELLS = ("sh", "bash", "dash", "zsh")
MAX_CHECK_OUTPUT = 8000  # characters: the end of what a check has printed
MAX_CHECK_ROUNDS = 20
MAX_RECORDED = 500  # commands, and changed files, that the lender's record names for one run

Command = Annotated[str, Meta(max_length=4096, pattern=r"^[^\x00]*\Z")]
Patterns = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=256)], ...], Meta(max_length=64)]
# The name of a container image, with its digest. Empty: the lender's system.
Image = Annotated[str, Meta(max_length=512, pattern=r"^(?:[a-z0-9][A-Za-z0-9_.:/-]*@sha256:[0-9a-f]{64})?\Z")]
Hosts = Annotated[tuple[Annotated[str, Meta(max_length=MAX_NAME, pattern=HOST)], ...], Meta(max_length=MAX_NEEDS)]
Tools = Annotated[tuple[Annotated[str, Meta(max_length=MAX_NAME, pattern=TOOL)], ...], Meta(max_length=MAX_NEEDS)]
_Variable = Annotated[str, Meta(max_length=MAX_VARIABLE, pattern=VARIABLE)]
Variables = Annotated[tuple[_Variable, ...], Meta(max_length=MAX_NEEDS)]
Rounds = Annotated[int, Meta(ge=0, le=MAX_CHECK_ROUNDS)]


class Mode(StrEnum):
    """The way in which an agent takes its tasks."""

    ONCE = "once"  # a plain program, started for each task
    LINES = "lines"  # a process that stays, and speaks JSON lines
    ACP = "acp"  # a coding agent behind the adapter, which speaks JSON lines for it


class Engine(StrEnum):
    """The place where the agents of a pool run."""

    LOCAL = "local"  # on the node's machine
    RAY = "ray"  # on the workers of a Ray cluster


@dataclass(frozen=True, slots=True, kw_only=True)
class Pool:
    """Agents of one type that this swarm has, as `[[agents]]` in `config.toml` describes them."""

    type: str
    command: tuple[str, ...]
    count: int = 1
    mode: Mode = Mode.ONCE
    cost_milli: int = 0  # thousandths of a resource unit for an hour
    tags: tuple[str, ...] = ()
    max_duration_s: int = 2 * 3600  # of one task
    memory_mib: int = 0  # for each agent with all that it starts; 0: no limit
    standby: int = 0  # processes beyond `count` that wait loaded (mode `lines`)
    lend_to: tuple[str, ...] = ("*",)  # names of swarms; "*" is every member, () is no other swarm
    runs_code: bool = False  # it executes what the borrower sends
    environment: tuple[str, ...] = ()  # names of variables of the node's environment that it gets
    readable: tuple[str, ...] = ()  # paths that its sandbox shows
    preset: str = ""  # the name of a known coding agent; runs and conversations move to the same preset only
    closed: bool = False  # its sandbox shows nothing of the lender's, and has no network
    knows: str = ""  # a project of the lender; the agent gets a read-only copy
    move_to: tuple[str, ...] | None = None  # swarms that its work may move to; None: any, but none with `knows`
    key_file: str = ""  # the file with the API key that the gateway adds
    key_env: str = ""  # the node's environment variable with that key, instead of a file
    model_url: str = ""
    model_api: str = ""
    models: tuple[str, ...] = ()  # that the gateway allows
    vendor_tools: bool = False  # the gateway allows tools that run at the vendor, such as web search
    allow_hosts: tuple[str, ...] = ()  # that the gateway connects to
    tokens_per_day: int = TOKENS_PER_DAY  # for each other swarm; 0: no limit
    available: str = ""  # when others may borrow it (`mesh.protocol.schedule`); empty: always
    max_processes: int = 0  # for each agent; 0: no limit
    disk_mib: int = 0  # for each agent; 0: no limit
    engine: Engine = Engine.LOCAL
    address: str = ""  # of the Ray cluster
    cpus: float = 1  # that Ray reserves for each agent
    gpus: float = 0
    model_headers: tuple[str, ...] = ()  # "name: value"; the gateway adds them to each request
    context_window: int = 0  # of its models, in tokens; 0: the agent knows it
    tools: tuple[str, ...] = ()  # paths of programs that its sandbox shows, with what they need
    indexes: tuple[str, ...] = ()  # "KIND=URL": where its package managers look; `allow_hosts` has their hosts
    usd_per_day: float = 0  # for each other swarm; 0: no limit
    unpriced_quota: int = 0  # beside `usd_per_day`, for models without a price; 0: these are refused
    prices: tuple[str, ...] = ()  # "MODEL=INPUT,OUTPUT", in dollars for a million tokens
    premium_tiers: bool = False  # a request may choose a faster and more expensive tier
    keep_mib: int = KEEP_MIB  # for all that each borrower leaves between tasks
    warm_s: int = WARM_S  # how long a coding agent's process waits, paused, for the next turn; 0: no waiting
    efforts: tuple[str, ...] = ()  # that a task may choose, the default first. Empty: all of its preset
    about: str = ""  # what its agents are for; borrowers read it
    works_on: str = ""  # a repository of the lender. Its agents change a copy, and each change waits for a review
    base: str = ""  # the branch that they start from
    review_days: int = REVIEW_DAYS  # how long a change waits for its review
    notify: tuple[str, ...] = ()  # a program that gets each new review on its input
    index_tokens: tuple[str, ...] = ()  # "KIND=URL,FILE": the gateway adds the file's token when that index is read
    images: tuple[str, ...] = ()  # the registries, repositories and digests that a project may take its image from
    images_mib: int = IMAGES_MIB  # for all images of the node, while this pool pulls one
    blocked: tuple[str, ...] = ()  # swarms that get no agent of this node, whatever `lend_to` says
    price_table: str = ""  # the directory of a fetched `genai-prices`; empty: the one that zenmesh came with
    project: str = ""  # the name under which borrowers find the repository of `works_on` or `knows`
    follow: bool = False  # `base` is fetched from its remote, and the agents start from that

    @property
    def confined(self) -> bool:
        """Return True if the pool's agents must run in the closed sandbox."""
        return self.closed or self.runs_code or self.mode is Mode.ACP

    @property
    def coding_agent(self) -> str:
        """Names the program that can read the histories of this pool. Empty if it has no coding agent."""
        return (self.preset or "acp") if self.mode is Mode.ACP else ""

    @property
    def runs_commands(self) -> bool:
        """Return True if borrowers can already run any command here, so set-up and check commands add no risk."""
        shell = self.mode is Mode.ONCE and len(self.command) == 1 and self.command[0].rpartition("/")[2] in _SHELLS
        return self.mode is Mode.ACP or self.runs_code or (self.closed and shell)

    def start_ref(self, branch: str) -> str:
        """Return where git has the base `branch` for this pool. A followed one has a ref that is no branch."""
        return f"refs/zenmesh/follow/{branch}" if self.follow and branch else branch

    def agents(self) -> tuple[str, ...]:
        return tuple(f"{self.type}-{number}" for number in range(1, self.count + 1))


def abilities_of(pool: Pool) -> tuple[Ability, ...]:
    """Return the abilities of a pool's coding agents."""
    return declared_by(pool.preset) if pool.coding_agent else ()


def models_of(pool: Pool) -> tuple[str, ...]:
    """The models that a borrower may choose, the default first. Empty: any that the agent knows."""
    return pool.models if pool.coding_agent else ()


def efforts_of(pool: Pool) -> tuple[str, ...]:
    """The efforts that a borrower may choose. Empty, with `Ability.EFFORT`: any that the agent knows."""
    if not pool.coding_agent:
        return ()
    return pool.efforts or (PRESETS[pool.preset].efforts if pool.preset in PRESETS else ())


class Service(msgspec.Struct, frozen=True, array_like=True):
    """A command that runs beside a project's set-up, its agent and its check, such as a database."""

    name: Annotated[str, Meta(min_length=1, max_length=32, pattern=SERVICE_NAME)]
    command: Command  # it stays in the foreground
    ready: Command  # it is repeated until it succeeds
    timeout_s: Annotated[int, Meta(ge=1, le=MAX_READY_S)] = 60  # for `ready` to succeed
    after_setup: bool = False  # it needs the set-up's result, so it does not run during the set-up


class Project(msgspec.Struct, frozen=True, array_like=True):
    """Commands for the shell in the lender's sandbox. An empty one does not run."""

    setup: Command = ""  # before the agent
    setup_files: Patterns = ()  # its result is reused while these files stay the same. Empty: the usual lock files
    check: Command = ""  # after the agent's answer
    check_rounds: Rounds = 2  # how often a failed check goes back to a coding agent
    services: Annotated[tuple[Service, ...], Meta(max_length=MAX_SERVICES)] = ()  # they start in this order
    image: Image = ""  # the root of the sandbox
    hosts: Hosts = ()  # a pool that lacks one of these does not begin
    tools: Tools = ()  # likewise
    env: Variables = ()  # NAME=VALUE, for the commands and the agent
    trial: bool = False  # only the commands run, and no agent

    @property
    def has_commands(self) -> bool:
        """False if it only names needs. A pool that runs no commands takes such a task, and ignores them."""
        return bool(self.setup or self.check or self.services or self.image or self.trial)


class Lack(msgspec.Struct, frozen=True):
    """The needs of a project that a pool does not meet."""

    hosts: Hosts = ()
    tools: Tools = ()

    def __str__(self) -> str:
        return ", ".join((*self.hosts, *self.tools))


MAX_AFTER = 1000  # earlier tasks of one task
MAX_CONFLICTS = 100  # the most conflicts that `After` lists
MAX_TEXTS = 256 * 1024  # bytes of all their answers and diffs

_Name = Annotated[str, msgspec.Meta(max_length=128)]
_Text = Annotated[str, msgspec.Meta(max_length=MAX_TEXTS)]
_Root = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class Earlier(msgspec.Struct, frozen=True, array_like=True):
    """The outcome of one earlier task. Another agent wrote `answer` and `diff`."""

    task: _Name
    name: _Name = ""
    swarm: _Name = ""
    answer: _Text = ""
    diff: _Text = ""
    cut: bool = False  # only the beginning of a text is here


class After(msgspec.Struct, frozen=True, array_like=True):
    """The input that a task gets from its earlier tasks."""

    earlier: Annotated[tuple[Earlier, ...], msgspec.Meta(max_length=MAX_AFTER)] = ()
    changes: _Root | None = None  # their merged results, as changes of the task's own files
    conflicts: Annotated[tuple[_Name, ...], msgspec.Meta(max_length=MAX_CONFLICTS)] = ()

    @property
    def size(self) -> int:
        """Return its approximate size in bytes."""
        return sum(len(one.answer) + len(one.diff) + 64 for one in self.earlier)


def changes_of(after: After | None) -> bytes | None:
    """Return the root of the changes that a task starts from, if it has any."""
    return None if after is None else after.changes


MAX_NAMED = 20  # the most paths that a list of `CheckedTree` has


class CheckedTree(msgspec.Struct, frozen=True, array_like=True):
    """The files on which a check ran."""

    id: _Name  # `tree_id` of the task's files, with the changes that they had when the check began
    setup: _Name = ""  # the key of the set-up's result that it had
    beside: Annotated[tuple[_Name, ...], Meta(max_length=MAX_NAMED)] = ()  # the agent's files that do not come back
    edited: Annotated[tuple[_Name, ...], Meta(max_length=MAX_NAMED)] = ()  # the files that the check has changed


class Check(msgspec.Struct, frozen=True, array_like=True):
    """The last run of a project's check."""

    exit_status: Annotated[int, Meta(ge=-255, le=255)]
    output: Annotated[str, Meta(max_length=MAX_CHECK_OUTPUT)]
    rounds: Rounds = 0  # how often it failed before, and went back to the agent
    tree: CheckedTree | None = None  # older nodes do not say

    @property
    def passed_on(self) -> str:
        """The id of the tree on which it has passed. Empty if it failed, or if its lender does not say."""
        return "" if self.exit_status or self.tree is None else self.tree.id


def check_shown(command: str, check: Check | None) -> results.ProjectCheck:
    """Return a check's result in the format of the API."""
    return {
        "command": command,
        "status": "not_run" if check is None else "failed" if check.exit_status else "passed",
        "exit_status": None if check is None else check.exit_status,
        "output": "" if check is None else check.output,
        "rounds": 0 if check is None else check.rounds,
        "tree": None if check is None or check.tree is None else check.tree.id,
        "warnings": check_warnings(command, check),
    }


def check_warnings(command: str, check: Check | None) -> list[str]:
    """Return the reasons why a check that has passed may fail on a fresh checkout of the result."""
    if check is None or check.exit_status:
        return []
    tree, warnings = check.tree or CheckedTree(""), []
    if tree.beside:
        warnings.append(
            f"the check passed with files that the agent made or changed, and that do not come back: "
            f"{_listed(tree.beside)}. It may fail without them, unless a set-up makes them"
        )
    if tree.edited:
        warnings.append(f"the check passed, and then left {_listed(tree.edited)} changed: that was not checked")
    if name := hiding_filter(command):
        warnings.append(f"the check passes even if the command before `| {name}` fails: remove that part")
    return warnings


def _listed(names: tuple[str, ...]) -> str:
    """Join names that a lender chose into one line of printable text."""
    return ", ".join(name if name.isprintable() else name.encode("unicode_escape").decode() for name in names)


MAX_DIFF = 128 * 1024  # bytes of a change's diff that its borrower gets
MAX_TESTS = 20  # the most test files that a `Change` lists


class Accepted(msgspec.Struct, frozen=True, array_like=True):
    """A change that the owner of a project has accepted: the commits after `start`, up to `commit`."""

    review: str
    branch: str
    commit: str
    start: str = ""  # empty: the parent of `commit`


class Start(msgspec.Struct, frozen=True, array_like=True):
    """The files that a conversation on the lender's project begins with: her base, and accepted changes."""

    branch: str = ""  # the base
    tip: str = ""  # its commit at that time
    builds_on: tuple[Accepted, ...] = ()  # the accepted changes that the base lacks, the oldest first
    withheld: str = ""  # names the committed paths that agents do not get. Only the owner may read it
    image: str = ""  # of the project, with the digest that it had then


class Change(msgspec.Struct, frozen=True, array_like=True):
    """An agent's changes to the lender's project since its conversation began."""

    files: int  # how many differ from the base
    diff: str = ""  # the beginning of the diff
    cut: bool = False
    added: int = 0  # lines
    removed: int = 0
    tests: tuple[str, ...] = ()  # the first paths of tests among the files
    project_file: bool = False  # `.zenmesh.toml` is among them
    check: str = ""  # the lender's command
    commits: int = 0  # how many of the agent's commits its branch keeps
    notes: tuple[str, ...] = ()  # sentences on what it leaves out, and what only commits have
    missing: str = ""  # a sentence that names the files that a cut `diff` lacks
    added_tests: tuple[str, ...] = ()  # those of `tests` that only gain new tests
    unchecked: str = ""  # how it differs from the checked files; earlier versions had this in `notes`


class Words(msgspec.Struct, frozen=True, array_like=True):
    """A message from the borrower to a running coding agent. The agent takes each `id` once, over all attempts."""

    id: Name
    text: str
    attachments: tuple[_Root, ...] = ()  # roots of directories, each with an image or a document
    approves: bool | None = None  # of a reply: whether it approves a plan


class Reply(msgspec.Struct, frozen=True, array_like=True):
    """The borrower's reply to the question or plan `id`. A reply to one that is not open is ignored."""

    id: Name
    answers: tuple[tuple[str, tuple[str, ...]], ...] = ()  # by the name of a field: labels, or any text
    text: str = ""  # answers the fields that `answers` leaves out; for a plan, a comment
    approve: bool | None = None  # only True approves a plan


MAX_UNHEARD = 4


class Chat(msgspec.Struct, frozen=True, array_like=True):
    """What a turn of a chat or an editor has beyond other tasks."""

    checks: Literal["always", "changes", "only"] = "always"  # only: the check runs, and the agent gets no prompt
    start_in: Subdirectory = ""  # where the user began, below the top of the files
    unheard: Annotated[tuple[Words, ...], Meta(max_length=MAX_UNHEARD)] = ()  # prompts of turns that ended early
    passed: Check | None = None  # of an earlier turn. It stands if this turn leaves the tree that it names

    @property
    def attachments(self) -> list[bytes]:
        return [root for words in self.unheard for root in words.attachments]


# orders: from the node to the runtime


class ReportAgents(msgspec.Struct, frozen=True, kw_only=True):
    """Repeat `AgentReady` for each free agent, and `AgentGone` for each broken one. Sent when the node starts."""


class ExpectRun(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a run for a coding agent are on their way, so its processes can start. This has no answer.

    `RunTask` follows, or else this order with `comes` unset.
    """

    agent: str
    run: str
    on_image: bool = False
    comes: bool = True
    repository: bytes | None = None  # `RunTask.files`, if they are one
    borrower: str = ""  # as in `RunTask`
    owner: str = ""  # likewise


class StartStandby(msgspec.Struct, frozen=True, kw_only=True):
    """A task for this pool may come soon: keep one process ready for `warm_s`. This has no answer."""

    type: str


class RunTask(msgspec.Struct, frozen=True, kw_only=True):
    """Have the free agent `agent` work on a task. Ends with `RunEnded`, whatever happens."""

    agent: str
    run: str
    task: str
    key: str  # the same for all attempts at the task
    input: bytes  # JSON text, unless `raw`
    files: bytes | None = None  # root of a directory in the chunk store that the agent gets
    want_files: bool = False  # the borrower wants the files back that the agent made
    epoch: int = 1  # of the agent's ownership
    duration_s: int = 2 * 3600  # after this it is ended
    checkpoint: bytes | None = None  # the root of a move's copy, not the saved work of `TaskOrder.checkpoint`
    borrower: str = ""  # the id of the borrower's swarm, in hex
    raw: bool = False  # the input is exact bytes
    input_files: bytes | None = None  # root of a directory whose file `input` replaces `input`; also after a move
    repo: bool = False  # `files` is a repository
    conversation: str = ""  # if set, `RunEnded.state` is wanted
    state: bytes | None = None  # root of the state directory that the last turn left
    max_tokens: int | None = None  # the most tokens that the run may spend here; `LimitRun` changes it
    exact_output: bool = False  # the borrower reads `output` and `output_files`
    calls: bool = False  # it gets a task socket
    max_micro_usd: int | None = None  # the most that the run may spend here
    quota: Quota | None = None  # of its borrower, if its pool has a model
    saves: bool = False  # `RunEnded` carries its changes and state, however it ends, even by a restart
    saves_meanwhile: bool = False  # it reports `RunSaved` now and then
    changes: bytes | None = None  # root of what an earlier attempt changed in `files`
    project: Project | None = None
    model: str = ""  # the rest is for coding agents: see `Ability`. Empty: as in the last turn
    effort: str = ""  # empty: as in the last turn
    plan: bool = False  # the agent changes nothing until its plan is approved
    attachments: tuple[bytes, ...] = ()  # roots of directories, each with an image or a document
    attended: bool = False  # somebody can answer a question, or judge a plan
    words: tuple[Words, ...] = ()  # all that was said to this task so far, also in earlier attempts
    after: After | None = None  # the outcomes of earlier tasks. Its changes are in `changes`
    works_on: bool = False  # the agent changes its pool's repository. `files` is the conversation's base, if any
    builds_on: tuple[Accepted, ...] = ()  # a new base includes these changes
    allowed: Limits = NO_LIMITS  # beyond this it waits until `LimitRun` allows more
    personal: bytes | None = None  # root of the borrower's personal files, for a coding agent
    options: AgentOptions = NO_OPTIONS
    chat: Chat = Chat()
    read_only: bool = False  # a question: no command of the project runs, and no change is reported
    idempotency_key: str = ""  # identifies the borrower's swarm and the task's key; the same at every lender
    progress: bytes | None = (
        None  # root of what a `lines` agent saved in an earlier attempt; with `repo`, its `state`
    )
    was_here: bool = False  # the last attempt ran on this node, so what it left here is newer than `progress`

    @property
    def owner(self) -> str:
        """Names whose work this is, on all that the runtime keeps of it. `DeleteKept` goes by that name."""
        return owner_of(self.borrower, self.conversation, self.task)


def owner_of(borrower: str, conversation: str | None, task: str) -> str:
    """Return the `RunTask.owner` of a task."""
    return f"{borrower}/{conversation or task}"


class DeleteKept(msgspec.Struct, frozen=True, kw_only=True):
    """Delete the processes, workspaces, set-ups and logs of ended work. Ends with `KeptDeleted`."""

    borrower: str  # as in `RunTask`
    conversations: frozenset[str] | None = None  # and tasks outside of conversations. None: all of this borrower
    runs: tuple[str, ...] = ()  # all runs whose end the node has not stored yet

    def covers(self, owner: str) -> bool:
        """Return True if the work of this `RunTask.owner` must go. An owner without a conversation is any of them."""
        borrower, _, conversation = owner.partition("/")
        named = self.conversations is None or not conversation or conversation in self.conversations
        return borrower == self.borrower and named


class TellRun(msgspec.Struct, frozen=True, kw_only=True):
    """Send a remark, a reply or new settings to a running coding agent. `RunEnded.heard` omits late remarks."""

    run: str
    words: Words | None = None
    reply: Reply | None = None
    attended: bool | None = None  # None: as before
    duration_s: int | None = None  # the time that the run has left from now on


class AllowWarm(msgspec.Struct, frozen=True, kw_only=True):
    """Allow coding agents to stay warm between turns (the default), or forbid it and end the warm processes."""

    allowed: bool


class LimitRun(msgspec.Struct, frozen=True, kw_only=True):
    """Replace the run's `max_tokens`, which includes what it has spent, and the quota that it shares with others."""

    run: str
    max_tokens: int | None
    quota: Quota | None = None
    allowed: Limits = NO_LIMITS  # as in `RunTask`


class StopRun(msgspec.Struct, frozen=True, kw_only=True):
    """End a run that is no longer needed, gracefully at first."""

    run: str
    kill_reason: str = ""  # if set, kill the agent immediately and report the run as lost


class CopyRun(msgspec.Struct, frozen=True, kw_only=True):
    """Copy the agent's directories into the chunk store while it works. Ends with `RunCopied`."""

    run: str


class FreezeRun(msgspec.Struct, frozen=True, kw_only=True):
    """Have the agent finish its step and end; then copy its directories. Ends with `RunCopied`, which is final."""

    run: str


class ThawRun(msgspec.Struct, frozen=True, kw_only=True):
    """Resume the frozen run here."""

    run: str


class DropRun(msgspec.Struct, frozen=True, kw_only=True):
    """Forget the frozen run, which continues elsewhere. The agent then reports that it is free."""

    run: str


class Before(StrEnum):
    """The state of an earlier grant of a once-only effect. Only an agent that polls gets the last two."""

    DONE = "done"
    UNKNOWN = "unknown"  # its holder has stopped, and the grant passes to the run that asks
    RUNNING = "running"  # its holder may still be acting: ask again
    UNCONFIRMED = "unconfirmed"  # the same, but further waiting is unlikely to help


class AnswerEffect(msgspec.Struct, frozen=True, kw_only=True):
    """Grant or refuse the once-only effect `key`. A refusal has a value of `Before`."""

    run: str
    key: str
    granted: bool
    before: str = ""


class AnswerCall(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `RunCall`: a result (JSON text), or the name of a `FailureKind` and a sentence."""

    run: str
    call: int
    result: bytes = b"null"
    failure: str = ""
    message: str = ""
    error_code: str = ""


class CheckDependencies(msgspec.Struct, frozen=True, kw_only=True):
    """Find out which `dependencies` the agents of a type lack here. Ends with `DependenciesChecked`."""

    check: bytes
    type: str
    dependencies: tuple[str, ...]


# reports: from the runtime to the node


class PoolsChanged(msgspec.Struct, frozen=True, kw_only=True):
    """The new list of pools. It comes before `AgentReady` of new agents. Removed agents finish their runs."""

    pools: tuple[Pool, ...]
    blocked: tuple[str, ...] = ()  # as in each pool; tasks may still run when no pool is left


class ProjectSeen(msgspec.Struct, frozen=True, kw_only=True):
    """The commit of a pool's project has changed. It ends in "-dirty" if the agents also read uncommitted changes."""

    type: str
    commit: str


class KeptDeleted(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `DeleteKept`. Unless it is `done`, something is left: repeat the order."""

    done: bool = True


class LocalTime(msgspec.Struct, frozen=True, kw_only=True):
    """The machine's time zone. Sent first after `ReportAgents`, before new pools, and when its offset changes."""

    utc_offset_s: int
    shifts: tuple[tuple[int, int], ...] = ()  # of the coming year, as in `mesh.protocol.schedule.Zone`


class DependenciesChecked(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `CheckDependencies`."""

    check: bytes
    missing: tuple[str, ...] = ()


class AgentReady(msgspec.Struct, frozen=True, kw_only=True):
    """The agent is free, and can start a run at once."""

    agent: str
    type: str
    version: str = ""
    dependencies: tuple[str, ...] = ()  # of its checkpoints: "program:git", "variable:TOKEN"


class AgentGone(msgspec.Struct, frozen=True, kw_only=True):
    """The agent cannot work for now; `AgentReady` follows when it can. A run that it had has ended already."""

    agent: str
    reason: str
    code: str = ""  # AGENT_STARTING or AGENT_RESTARTING, if it is no failure


class RunProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a run, in thousandths and as the agent's own text."""

    run: str
    permille: int
    note: str = ""


class RunOutput(msgspec.Struct, frozen=True, kw_only=True):
    """Events as pairs of kind and text: see `mesh.protocol.task_events`."""

    run: str
    lines: tuple[tuple[str, str], ...]


class BasePacked(msgspec.Struct, frozen=True, kw_only=True):
    """The root of the lender's files that a run with `works_on` and without `files` starts from."""

    run: str
    root: bytes
    start: Start = Start()


class RunSaved(msgspec.Struct, frozen=True, kw_only=True):
    """A checkpoint of a run that is still working: the roots of its changes and of its state."""

    run: str
    files: bytes | None
    state: bytes


class RunUsage(msgspec.Struct, frozen=True, kw_only=True):
    """The run's total usage since `RunTask`. The last report comes before `RunEnded` or the final `RunCopied`."""

    run: str
    input_tokens: int
    output_tokens: int
    cache_read_tokens: int = 0
    cache_write_tokens: int = 0
    priced_tokens: int = 0
    micro_usd: int = 0
    models: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()  # that it has reached, as HOST:PORT
    refused_hosts: tuple[str, ...] = ()
    by_model: tuple[tuple[str, Usage], ...] = ()  # what this report adds to the one before

    @property
    def usage(self) -> Usage:
        return Usage(*(getattr(self, name) for name in Usage.__struct_fields__))


class RunCall(msgspec.Struct, frozen=True, kw_only=True):
    """The agent called an operation on its task socket, and waits for `AnswerCall`."""

    run: str
    call: int  # unique in the run
    operation: str
    body: bytes  # JSON text


class RunCopied(msgspec.Struct, frozen=True, kw_only=True):
    """The copy of a run: its root and size. `final`: no process of the agent is left. `error`: the copy failed."""

    run: str
    root: bytes = b""
    size: int = 0
    final: bool = False
    error: str = ""


class EffectAsked(msgspec.Struct, frozen=True, kw_only=True):
    """The agent asks whether it may do something that must happen once; it waits for `AnswerEffect`."""

    run: str
    key: str
    timeout_ms: int = 0  # kill the agent if the action takes longer; 0: no limit
    polls: bool = False  # it understands all values of `Before`


class EffectDone(msgspec.Struct, frozen=True, kw_only=True):
    """The agent has performed the effect."""

    run: str
    key: str


class EffectReleased(msgspec.Struct, frozen=True, kw_only=True):
    """The agent has stopped performing the effect, and does not know whether it happened."""

    run: str
    key: str


class RunEnded(msgspec.Struct, frozen=True, kw_only=True):
    """A run is over, with a value (JSON text) or an error. The agent is free again once `AgentReady` says so."""

    run: str
    value: bytes | None = None
    error: str = ""
    lost: bool = False  # the agent died, or its machine stopped it: another attempt may succeed
    files: bytes | None = None  # root of what it made, in the chunk store
    log: str = ""  # the end of its output, without protocol messages
    exit_status: int | None = None  # of a plain program; negative: the signal that ended it
    output: bytes | None = None  # exact bytes where `value` does not give them; both together take at most 1 MiB
    output_files: bytes | None = None  # root of a directory with the single file `output`, for larger output
    retry_after_s: float = 0  # the next attempt should wait so long
    trouble: bool = False  # an upstream error at the lender: a 429, a bad key, a model server that is down
    out_of_tokens: bool = False  # a spending limit ended the run; the node knows whose limit that was
    state: bytes | None = None  # root of its state directory, if it has a conversation and left anything there
    warning: str = ""  # for the borrower
    state_size: int = 0  # bytes
    check: Check | None = None
    heard: tuple[str, ...] = ()  # the ids of the `Words` and `Reply` that the agent got in this task, in any attempt
    change: Change | None = None  # with `works_on` and an answer, if `files` changes anything
    files_size: int = 0  # bytes of `files` and `output_files`
    packed: tuple[bytes, ...] = ()  # the roots of all changes and histories that the run has stored on its way
    changed: tuple[str, ...] = ()  # with a gateway: the first `MAX_RECORDED` paths that this run has changed
    changed_count: int = 0
    lack: Lack | None = None  # why it has not begun
    never_passes: bool = False  # the `trouble` lasts until the lender mends it
    commit: str = ""  # of the copy of `knows`, when the run began
