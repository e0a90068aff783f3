"""Messages between a node and the agent runtime on its machine.

The node's services assign work, and the runtime (`lending.agents`) starts and communicates with the processes. They
share only these values: orders are sent as `Instruct` effects, and reports are returned as `Notice` events.

An agent is one slot in a pool: `indexer-1` is the first slot of the pool `indexer`. It executes one run at a time. A
run is one attempt at a task, and the lender assigns its ID. Every report includes that ID, so late reports can be
detected.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Literal

import msgspec
from msgspec import Meta

from lending.protocol.common.agent_options import NO_OPTIONS, AgentOptions, Subdirectory
from lending.protocol.common.hints import Hints
from lending.protocol.common.streams import Written
from lending.protocol.common.task_events import Name
from lending.protocol.common.tracing import RunTrace
from lending.protocol.costs.spending import NO_LIMITS, Limits, Quota, Usage
from zenmesh.coding.presets import PRESETS, declared_by
from zenmesh.coding.presets.preset import Ability as Ability
from zenmesh.coding.project.needs import HOST, MAX_NAME, MAX_NEEDS, MAX_VARIABLE, TOOL, VARIABLE
from zenmesh.coding.project.services import MAX_READY_S, MAX_SERVICES, SERVICE_NAME
from zenmesh.coding.project.shell import hiding_filter

if TYPE_CHECKING:  # agents and commands import this module, and must start fast
    from zenmesh import results

TOKENS_PER_DAY = 2_000_000  # default daily token quota for each borrower of a pool
USD_PER_DAY = 10  # default daily quota for each borrower of a pool created by `lend`
KEEP_MIB = 20 * 1024  # disk space that each borrower may use in a pool between its tasks
IMAGES_MIB = 20 * 1024  # disk space for project images
WARM_S = 300  # how long a coding agent waits for the next turn
REVIEW_DAYS = 7
HOSTED_DEPTH = 2
REQUESTS_PER_DAY = 100_000
HISTORY_SHARE = 4  # histories, changes, results and sent files get 1/4 of `keep_mib`, and workspaces the rest
_SHELLS = ("sh", "bash", "dash", "zsh")
MAX_CHECK_OUTPUT = 8000  # characters kept from the end of a check's output
MAX_CHECK_ROUNDS = 20
MAX_RECORDED = 500  # maximum number of commands, and of changed files, that the lender records per run
MAX_ANSWER_SCHEMA = 32 * 1024  # bytes
FINISH_ACTIONS_S = 10  # by default, how long a clean stop waits for running once-only actions
MAX_STEP_VALUE = 1024 * 1024  # bytes of JSON in one STEP: a call's input, or a result that is sent whole
MAX_LARGE_STEP = 8 * 1024 * 1024  # bytes of JSON in the result of one step (see `messages/large_steps.py`)
MAX_CALL_OPTIONS = 4096  # bytes

Command = Annotated[str, Meta(max_length=4096, pattern=r"^[^\x00]*\Z")]
Patterns = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=256)], ...], Meta(max_length=64)]
# A container image reference with its digest. Empty means the lender's own system.
Image = Annotated[str, Meta(max_length=512, pattern=r"^(?:[a-z0-9][A-Za-z0-9_.:/-]*@sha256:[0-9a-f]{64})?\Z")]
Hosts = Annotated[tuple[Annotated[str, Meta(max_length=MAX_NAME, pattern=HOST)], ...], Meta(max_length=MAX_NEEDS)]
Tools = Annotated[tuple[Annotated[str, Meta(max_length=MAX_NAME, pattern=TOOL)], ...], Meta(max_length=MAX_NEEDS)]
_Variable = Annotated[str, Meta(max_length=MAX_VARIABLE, pattern=VARIABLE)]
Variables = Annotated[tuple[_Variable, ...], Meta(max_length=MAX_NEEDS)]
Rounds = Annotated[int, Meta(ge=0, le=MAX_CHECK_ROUNDS)]


class Mode(StrEnum):
    """How an agent's process receives its tasks."""

    ONCE = "once"  # a plain program, started for each task
    LINES = "lines"  # a long-running process that exchanges JSON lines
    ACP = "acp"  # a coding agent behind the adapter, which translates between ACP and JSON lines


class Hold(StrEnum):
    """Why a pool of the pools file is not serving. The value is shown as the problem of its agents."""

    UNCHECKED = "its pool is being checked"
    REFUSED = "its pool failed its checks"


class Engine(StrEnum):
    """Where a pool's agents run."""

    LOCAL = "local"  # on the node's machine
    RAY = "ray"  # on the workers of a Ray cluster


@dataclass(frozen=True, slots=True, kw_only=True)
class Pool:
    """A group of agents of one type, as configured by an `[[agents]]` table in `config.toml`."""

    type: str
    command: tuple[str, ...]
    count: int = 1
    mode: Mode = Mode.ONCE
    cost_milli: int = 0  # thousandths of a resource unit per hour
    tags: tuple[str, ...] = ()
    max_duration_s: int = 2 * 3600  # per task
    memory_mib: int = 0  # per agent, including child processes; 0 means no limit
    standby: int = 0  # pre-started processes in addition to `count` (mode `lines`)
    lend_to: tuple[str, ...] = ("*",)  # swarm names; "*" means every member, () means no other swarm
    has_default_borrowers: bool = False  # the table has no `lend_to`, so the pool also serves this node's fleet
    runs_code: bool = False  # the agent executes code sent by the borrower
    environment: tuple[str, ...] = ()  # names of the node's environment variables to pass to the agent
    variables: tuple[tuple[str, str], ...] = ()  # the names and values of further environment variables
    readable: tuple[str, ...] = ()  # paths that are readable in the sandbox
    preset: str = ""  # the name of a known coding agent; runs and conversations can only migrate within a preset
    closed: bool = False  # the sandbox exposes none of the lender's files and has no network
    knows: str = ""  # a project of the lender; the agent gets a read-only copy
    # Swarms that work may migrate to; None means any, or none if `knows` is set.
    move_to: tuple[str, ...] | None = None
    key_file: str = ""  # the file with the API key that the gateway adds
    key_env: str = ""  # the node's environment variable with that key, instead of a file
    model_url: str = ""
    model_api: str = ""
    uses_model: bool = True  # False: the lender declares that no spending limit can be exceeded without a gateway
    models: tuple[str, ...] = ()  # models that the gateway allows
    vendor_tools: bool = False  # the gateway allows tools that run at the vendor, such as web search
    allow_hosts: tuple[str, ...] = ()  # hosts that the gateway allows connections to
    tokens_per_day: int = TOKENS_PER_DAY  # per borrowing swarm; 0 means no limit
    available: str = ""  # when others may borrow it (`lending.protocol.common.schedule`); empty: always
    max_processes: int = 0  # per agent; 0 means no limit
    disk_mib: int = 0  # per agent; 0 means no limit
    engine: Engine = Engine.LOCAL
    address: str = ""  # address of the Ray cluster
    cpus: float = 1  # CPUs that Ray reserves per agent
    gpus: float = 0
    model_headers: tuple[str, ...] = ()  # "name: value"; the gateway adds them to each request
    context_window: int = 0  # the models' context window in tokens; 0 uses the agent's default
    tools: tuple[str, ...] = ()  # paths of programs to expose in the sandbox, with their dependencies
    indexes: tuple[str, ...] = ()  # package indexes as "KIND=URL"; their hosts are in `allow_hosts`
    usd_per_day: float = 0  # per borrowing swarm; 0 means no limit
    unpriced_quota: int = 0  # with `usd_per_day`, the quota for models without a price; 0 rejects them
    prices: tuple[str, ...] = ()  # "MODEL=INPUT,OUTPUT", in dollars per million tokens
    premium_tiers: bool = False  # a request may choose a faster and more expensive tier
    keep_mib: int = KEEP_MIB  # disk space per borrower for data kept between tasks
    warm_s: int = WARM_S  # how long a paused coding agent is kept for the next turn; 0 disables this
    efforts: tuple[str, ...] = ()  # effort levels a task may choose, default first; empty allows all of the preset's
    about: str = ""  # a description of the agents, shown to borrowers
    works_on: str = ""  # a repository of the lender. Its agents change a copy, and each change waits for a review
    base: str = ""  # the branch that agents start from
    review_days: int = REVIEW_DAYS  # how long a change waits for its review
    notify: tuple[str, ...] = ()  # a command that receives each new review on stdin
    index_tokens: tuple[str, ...] = ()  # "KIND=URL,FILE": the gateway adds the file's token when that index is read
    images: tuple[str, ...] = ()  # allowed registries, repositories and digests for a project's image
    images_mib: int = IMAGES_MIB  # disk limit for all of the node's images, applied when this pool pulls one
    blocked: tuple[str, ...] = ()  # swarms that may not borrow from this node, regardless of `lend_to`
    price_table: str = ""  # directory of a downloaded `genai-prices` table; empty uses the bundled one
    project: str = ""  # the name under which borrowers find the repository of `works_on` or `knows`
    follow: bool = False  # fetch `base` from its remote, and start agents from the fetched commit
    concurrency: int = 1  # the number of slots in each of the `count` processes
    sets_concurrency: bool = False  # the configuration overrides the concurrency that a Python function declares
    # Other swarms send requests, which become this node's own tasks, instead of leasing agents. None: not declared.
    hosted: bool | None = False
    subtask_depth: int = HOSTED_DEPTH  # this and the next two fields are the permissions of a hosted agent's tasks
    memory_prefix: str = ""
    topic_prefix: str = ""
    requests_per_day: int = REQUESTS_PER_DAY  # per calling swarm; 0 means no limit
    # The node sets the fields below.
    exempt: tuple[str, ...] = ()  # borrowers for which `hosted` need not be declared, as they predate the upgrade
    code_version: str = ""  # changes when new code of a long-running program is deployed; for a release, its ID
    release: str = ""  # the directory of the release that a Python function runs
    released: tuple[str, ...] = ()  # the paths at which a closed sandbox shows the release's copies
    libraries: tuple[str, ...] = ()  # other paths that the function imports from, readable in a closed sandbox
    declared: bool = False  # it comes from the pools file instead of config.toml
    force: bool = False  # the pools file deploys it even if that affects its unfinished tasks
    hold: Hold | None = None  # why its agents are not started; it is still offered, so that its tasks wait

    def with_environment(self, entries: Iterable[str]) -> Pool:
        """Return a copy with more variables, each NAME=VALUE, or NAME for the node's value. The last entry wins."""
        values: dict[str, str | None] = {**dict.fromkeys(self.environment), **dict(self.variables)}
        values |= {name: value if sign else None for name, sign, value in (one.partition("=") for one in entries)}
        return replace(
            self,
            environment=tuple(name for name, value in values.items() if value is None),
            variables=tuple((name, value) for name, value in values.items() if value is not None),
        )

    @property
    def confined(self) -> bool:
        """Whether the pool's agents must run in a closed sandbox, without the lender's files or network."""
        return self.closed or self.runs_code or self.mode is Mode.ACP

    @property
    def lacks_hosting(self) -> bool:
        """Whether the pool must still say if it is hosted, before it is lent outside the swarm and its fleet."""
        return self.hosted is None and self.mode is Mode.LINES and not self.runs_code

    @property
    def coding_agent(self) -> str:
        """The name of the pool's coding agent, or "" if it has none.

        A conversation history saved by this pool can be read only by a coding agent with the same name.
        """
        return (self.preset or "acp") if self.mode is Mode.ACP else ""

    @property
    def runs_commands(self) -> bool:
        """Whether borrowers can already run arbitrary commands in this pool.

        In such a pool, running a borrower's setup and check commands adds no risk.
        """
        shell = self.mode is Mode.ONCE and len(self.command) == 1 and self.command[0].rpartition("/")[2] in _SHELLS
        return self.mode is Mode.ACP or self.runs_code or (self.closed and shell)

    def with_hosting(self, declared: bool | None) -> Pool:
        """Return the pool with its agent's declaration of `hosted`. If either says True, the pool is hosted."""
        return self if self.hosted or declared is None else replace(self, hosted=declared)

    def start_ref(self, branch: str) -> str:
        """Return the git ref that agents start from, given the base `branch`.

        Normally this is `branch` itself. If the pool has `follow` enabled, it is `refs/zenmesh/follow/<branch>`,
        which points to the most recently fetched commit of that branch.
        """
        return f"refs/zenmesh/follow/{branch}" if self.follow and branch else branch

    @property
    def slots(self) -> int:
        """The number of tasks that the pool runs concurrently. To other nodes, each slot is an agent."""
        return self.count * self.concurrency

    def agents(self) -> tuple[str, ...]:
        """Return the names of the slots. Each process has `concurrency` consecutive ones."""
        return tuple(f"{self.type}-{number}" for number in range(1, self.slots + 1))

    def process_of(self, agent: str) -> int:
        """Return the index, from 0, of the process that has the slot `agent`."""
        return (int(agent.rpartition("-")[2]) - 1) // self.concurrency


def abilities_of(pool: Pool) -> tuple[Ability, ...]:
    """Return the abilities of a pool's coding agents."""
    return declared_by(pool.preset) if pool.coding_agent else ()


def models_of(pool: Pool) -> tuple[str, ...]:
    """Return the models that a borrower may choose, with the default first.

    An empty list means that the borrower may choose any model that the agent supports.
    """
    return pool.models if pool.coding_agent else ()


def efforts_of(pool: Pool) -> tuple[str, ...]:
    """Return the effort levels that a borrower may choose.

    An empty list means that any level supported by the agent is allowed, provided that the agent has
    `Ability.EFFORT`.
    """
    if not pool.coding_agent:
        return ()
    return pool.efforts or (PRESETS[pool.preset].efforts if pool.preset in PRESETS else ())


class Service(msgspec.Struct, frozen=True, array_like=True):
    """A background process, such as a database, that runs alongside a project's setup, agent and check."""

    name: Annotated[str, Meta(min_length=1, max_length=32, pattern=SERVICE_NAME)]
    """A name that identifies the service."""
    command: Command
    """The shell command that runs the service. It must stay in the foreground."""
    ready: Command
    """A readiness probe: a shell command that is repeated until it succeeds."""
    timeout_s: Annotated[int, Meta(ge=1, le=MAX_READY_S)] = 60
    """How long to wait for `ready` to succeed, in seconds."""
    after_setup: bool = False
    """Start the service only after the setup, because it depends on the setup's result."""


class Project(msgspec.Struct, frozen=True, array_like=True):
    """A project's shell commands and requirements for the lender's sandbox. Empty commands are skipped."""

    setup: Command = ""  # runs before the agent
    setup_files: Patterns = ()  # the setup result is cached until these files change; defaults to common lock files
    check: Command = ""  # runs after the agent has answered
    check_rounds: Rounds = 2  # how many times a failed check is sent back to a coding agent
    services: Annotated[tuple[Service, ...], Meta(max_length=MAX_SERVICES)] = ()  # started in this order
    image: Image = ""  # the sandbox's root file system
    hosts: Hosts = ()  # required hosts: a pool that does not allow them all will not start the task
    tools: Tools = ()  # required tools, enforced like `hosts`
    env: Variables = ()  # NAME=VALUE, for the commands and the agent
    trial: bool = False  # run only the commands, without the agent

    @property
    def has_commands(self) -> bool:
        """Whether the project has anything to run in the sandbox.

        This is False for a project that only lists requirements, such as hosts and tools. A pool that does not run
        commands ignores those requirements.
        """
        return bool(self.setup or self.check or self.services or self.image or self.trial)


class Lack(msgspec.Struct, frozen=True):
    """The hosts and tools that a project requires and a pool does not provide."""

    hosts: Hosts = ()
    tools: Tools = ()

    def __str__(self) -> str:
        return ", ".join((*self.hosts, *self.tools))


MAX_AFTER = 1000  # maximum number of dependencies per task
MAX_CONFLICTS = 100  # the most conflicts that `After` lists
MAX_TEXTS = 256 * 1024  # total bytes of the dependencies' answers and diffs

_Name = Annotated[str, msgspec.Meta(max_length=128)]
_Text = Annotated[str, msgspec.Meta(max_length=MAX_TEXTS)]
_Root = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class Earlier(msgspec.Struct, frozen=True, array_like=True):
    """The outcome of a dependency: a task that had to finish before the current one.

    `answer` and `diff` were written by the agent that ran the dependency.
    """

    task: _Name
    name: _Name = ""
    swarm: _Name = ""
    answer: _Text = ""
    diff: _Text = ""
    cut: bool = False  # the answer or diff was truncated


class After(msgspec.Struct, frozen=True, array_like=True):
    """The input that a task receives from the tasks it depends on."""

    earlier: Annotated[tuple[Earlier, ...], msgspec.Meta(max_length=MAX_AFTER)] = ()
    changes: _Root | None = None  # their merged results, as changes of the task's own files
    conflicts: Annotated[tuple[_Name, ...], msgspec.Meta(max_length=MAX_CONFLICTS)] = ()

    @property
    def size(self) -> int:
        """The approximate size of the earlier tasks' outcomes, in bytes."""
        return sum(len(one.answer) + len(one.diff) + 64 for one in self.earlier)


def changes_of(after: After | None) -> bytes | None:
    """Return the root hash of the file changes that a task inherits from its dependencies, or None."""
    return None if after is None else after.changes


MAX_NAMED = 20  # maximum number of paths in each list of `CheckedTree`


class CheckedTree(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the files that a check ran on."""

    id: _Name  # `tree_id` of the task's files, including their changes when the check started
    setup: _Name = ""  # cache key of the setup result that was used
    # Files from the agent that are not returned.
    beside: Annotated[tuple[_Name, ...], Meta(max_length=MAX_NAMED)] = ()
    edited: Annotated[tuple[_Name, ...], Meta(max_length=MAX_NAMED)] = ()  # files that the check modified


class Check(msgspec.Struct, frozen=True, array_like=True):
    """The last run of a project's check."""

    exit_status: Annotated[int, Meta(ge=-255, le=255)]
    output: Annotated[str, Meta(max_length=MAX_CHECK_OUTPUT)]
    rounds: Rounds = 0  # how many times it failed earlier and was sent back to the agent
    tree: CheckedTree | None = None

    @property
    def passed_on(self) -> str:
        """The ID of the tree on which the check passed. Empty if the check failed or the lender reported no tree."""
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
    """Return warnings about why a passing check may fail on a fresh checkout of the result."""
    if check is None or check.exit_status:
        return []
    tree, warnings = check.tree or CheckedTree(""), []
    if tree.beside:
        warnings.append(
            "the check passed using files that the agent created or changed but that are not included in the"
            f" result: {_listed(tree.beside)}. The check may fail without them, unless a setup command creates them"
        )
    if tree.edited:
        warnings.append(f"the check passed but modified {_listed(tree.edited)}: those modifications were not checked")
    if name := hiding_filter(command):
        warnings.append(f"the check passes even if the command before `| {name}` fails: remove the pipe")
    return warnings


def _listed(names: tuple[str, ...]) -> str:
    """Join names supplied by a lender into one line, escaping unprintable characters."""
    return ", ".join(name if name.isprintable() else name.encode("unicode_escape").decode() for name in names)


MAX_DIFF = 128 * 1024  # maximum bytes of a change's diff that are sent to the borrower
MAX_TESTS = 20  # the most test files that a `Change` lists


class Accepted(msgspec.Struct, frozen=True, array_like=True):
    """A change that the owner of a project has accepted: the commits after `start`, up to `commit`."""

    review: str
    branch: str
    commit: str
    start: str = ""  # empty: the parent of `commit`
    optional: bool = False  # a task starts without this change if its branch was deleted, or if it conflicts


class Start(msgspec.Struct, frozen=True, array_like=True):
    """The starting point of a conversation on the lender's project: the base branch plus accepted changes."""

    branch: str = ""  # the base
    tip: str = ""  # its commit at that time
    builds_on: tuple[Accepted, ...] = ()  # accepted changes that are not in the base yet, oldest first
    withheld: str = ""  # lists the committed paths that are hidden from agents; visible only to the owner
    image: str = ""  # the project's image, pinned to its digest at that time
    conflicting: tuple[str, ...] = ()  # the branches of the optional changes that were skipped because of a conflict


class Change(msgspec.Struct, frozen=True, array_like=True):
    """An agent's changes to the lender's project since its conversation began."""

    files: int  # number of files that differ from the base
    diff: str = ""  # the beginning of the diff
    cut: bool = False
    added: int = 0  # lines
    removed: int = 0
    tests: tuple[str, ...] = ()  # the first few test files among the changed files
    project_file: bool = False  # `.zenmesh.toml` was changed
    check: str = ""  # the lender's check command
    commits: int = 0  # number of the agent's commits kept on the branch
    notes: tuple[str, ...] = ()  # notes on what the change omits, and on what exists only in commits
    missing: str = ""  # a note listing the files that a truncated `diff` omits
    added_tests: tuple[str, ...] = ()  # the files in `tests` that only add new tests
    unchecked: str = ""  # how the change differs from the checked files


class SteeringMessage(msgspec.Struct, frozen=True, array_like=True):
    """A message from the borrower to a running coding agent. Each `id` is delivered once across all attempts."""

    id: Name
    text: str
    attachments: tuple[_Root, ...] = ()  # roots of directories, each with an image or a document
    approves: bool | None = None  # for a reply: whether it approves a plan


class Reply(msgspec.Struct, frozen=True, array_like=True):
    """The borrower's reply to the question or plan `id`. It is ignored if that question or plan is no longer open."""

    id: Name
    answers: tuple[tuple[str, tuple[str, ...]], ...] = ()  # by field name: option labels or free text
    text: str = ""  # answers the fields that `answers` leaves out; for a plan, a comment
    approve: bool | None = None  # only True approves a plan


MAX_UNHEARD = 4


class Chat(msgspec.Struct, frozen=True, array_like=True):
    """Extra settings for a task that is a turn in a chat or an editor session."""

    checks: Literal["always", "changes", "only"] = "always"  # "only" runs the check without prompting the agent
    start_in: Subdirectory = ""  # the user's working directory, relative to the root of the files
    unheard: Annotated[
        tuple[SteeringMessage, ...], Meta(max_length=MAX_UNHEARD)
    ] = ()  # prompts of turns that ended early
    passed: Check | None = None  # an earlier turn's check, still valid if this turn leaves its tree unchanged

    @property
    def attachments(self) -> list[bytes]:
        return [root for words in self.unheard for root in words.attachments]


# orders: from the node to the runtime


class ReportAgents(msgspec.Struct, frozen=True, kw_only=True):
    """Ask the runtime to report `AgentReady` for each idle agent and `AgentGone` for each failed agent.

    The node sends this order when it starts.
    """


class ExpectRun(msgspec.Struct, frozen=True, kw_only=True):
    """Pre-start a coding agent's processes while the run's files are being transferred.

    The runtime sends no response. The node follows this order with `RunTask`, or cancels it by sending another
    `ExpectRun` with `comes=False`.
    """

    agent: str
    run: str
    on_image: bool = False
    comes: bool = True
    repository: bytes | None = None  # `RunTask.files`, if they are a repository
    borrower: str = ""  # as in `RunTask`
    owner: str = ""  # as in `RunTask`


class StartStandby(msgspec.Struct, frozen=True, kw_only=True):
    """Keep one of a pool's processes ready for `warm_s` seconds, because a task is expected.

    The runtime sends no response to this order.
    """

    type: str


class RunTask(msgspec.Struct, frozen=True, kw_only=True):
    """Start a task on the idle agent `agent`. The runtime always responds with `RunEnded`."""

    agent: str
    run: str
    task: str
    key: str  # the same for all attempts at the task
    input: bytes  # JSON text, unless `raw`
    files: bytes | None = None  # chunk store root of the agent's input directory
    want_files: bool = False  # return the files that the agent creates to the borrower
    epoch: int = 1  # the agent's ownership epoch
    duration_s: int = 2 * 3600  # the run is stopped after this time
    checkpoint: bytes | None = None  # the root of a migrated run's copy; unrelated to `TaskOrder.checkpoint`
    borrower: str = ""  # the borrower's swarm ID, in hex
    caller: str = ""  # the borrower's name, or its ID if the name is ambiguous
    raw: bool = False  # the input is exact bytes
    input_files: bytes | None = None  # root of a directory whose file `input` replaces `input`; also after a move
    repo: bool = False  # `files` is a repository
    conversation: str = ""  # if set, the runtime must report `RunEnded.state`
    state: bytes | None = None  # root of the state directory that the last turn left
    max_tokens: int | None = None  # the most tokens that the run may spend here; `LimitRun` changes it
    calls: bool = False  # give the agent a task socket
    max_micro_usd: int | None = None  # spending limit for the run on this node
    quota: Quota | None = None  # the borrower's quota, if the pool has a model
    saves: bool = False  # `RunEnded` includes the changes and state however the run ends, even after a restart
    saves_meanwhile: bool = False  # report `RunSaved` periodically
    changes: bytes | None = None  # root of what an earlier attempt changed in `files`
    project: Project | None = None
    model: str = ""  # this and later fields are for coding agents (see `Ability`); empty keeps the last turn's
    effort: str = ""  # empty keeps the last turn's effort
    plan: bool = False  # the agent changes nothing until its plan is approved
    attachments: tuple[bytes, ...] = ()  # roots of directories, each with an image or a document
    attended: bool = False  # a user is available to answer questions and approve plans
    words: tuple[SteeringMessage, ...] = ()  # all messages sent to this task so far, including in earlier attempts
    after: After | None = None  # the outcomes of earlier tasks. Its changes are in `changes`
    works_on: bool = False  # the agent changes its pool's repository. `files` is the conversation's base, if any
    builds_on: tuple[Accepted, ...] = ()  # a new base includes these changes
    allowed: Limits = NO_LIMITS  # at these limits the run pauses until `LimitRun` raises them
    personal: bytes | None = None  # root of the borrower's personal files, for a coding agent
    options: AgentOptions = NO_OPTIONS
    chat: Chat = Chat()
    read_only: bool = False  # for a question: no project commands run and no changes are reported
    idempotency_key: str = ""  # identifies the borrower's swarm and the task's key; the same at every lender
    progress: bytes | None = (
        None  # root of what a `lines` agent saved in an earlier attempt; with `repo`, its `state`
    )
    was_here: bool = False  # the last attempt ran on this node, so its local state is newer than `progress`
    subtask_depth: int = 0  # greater than that of any of the task's subtasks
    cleanup: bool = False  # this and the next field are as in `TaskOrder`
    has_history: bool = False
    trace: RunTrace | None = None
    user: str = ""  # as in `TaskOrder`
    hosted: bool = False  # the task is this node's own, and is for a hosted agent
    payer: str = ""  # if the node runs its own task for another swarm, that swarm's ID in hex
    session: str = ""  # as in `TaskOrder`
    is_request: bool = False  # the task was made for another swarm's request to a hosted agent
    session_state: bytes = b""  # as in `TaskOrder`; valid only until the agent has stored a step
    hints: str | None = None  # as in `TaskOrder`
    revision: int = 1  # `TaskOrder.code_revision`

    @property
    def owner(self) -> str:
        """The label on all data that the runtime stores for this run. `DeleteKept` selects data by this label."""
        return owner_of(self.borrower, self.conversation, self.task)

    @property
    def tenant(self) -> str:
        """The swarm whose data the task handles. Only tasks with the same one may share a process."""
        return self.payer or self.borrower


def owner_of(borrower: str, conversation: str | None, task: str) -> str:
    """Return the `RunTask.owner` of a task."""
    return f"{borrower}/{conversation or task}"


class DeleteKept(msgspec.Struct, frozen=True, kw_only=True):
    """Delete the processes, workspaces, setups and logs of finished work. The response is `KeptDeleted`."""

    borrower: str  # as in `RunTask`
    # Conversation IDs, or IDs of standalone tasks; None means all of this borrower's.
    conversations: frozenset[str] | None = None
    runs: tuple[str, ...] = ()  # all runs whose end the node has not stored yet

    def covers(self, owner: str) -> bool:
        """Whether this order deletes the data labelled `owner` (see `RunTask.owner`).

        The label has the form `borrower` or `borrower/conversation`, and its borrower must match the order's. If the
        label includes a conversation and the order lists `conversations`, that conversation must be in the list.
        """
        borrower, _, conversation = owner.partition("/")
        named = self.conversations is None or not conversation or conversation in self.conversations
        return borrower == self.borrower and named


class TellRun(msgspec.Struct, frozen=True, kw_only=True):
    """Send a steering message, reply or new settings to a running coding agent.

    `RunEnded.heard` later lists the messages that arrived in time to be delivered.
    """

    run: str
    words: SteeringMessage | None = None
    reply: Reply | None = None
    attended: bool | None = None  # None leaves it unchanged
    duration_s: int | None = None  # the run's remaining time, counted from now


class AllowWarm(msgspec.Struct, frozen=True, kw_only=True):
    """Enable (the default) or disable keeping coding agents warm between turns. Disabling stops warm processes."""

    allowed: bool


class ReadyToStop(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `PrepareStop`: no once-only action is running, and reachable borrowers have the outcomes."""


class LimitRun(msgspec.Struct, frozen=True, kw_only=True):
    """Update a run's limits. `max_tokens` is a total that includes the tokens already spent."""

    run: str
    max_tokens: int | None
    quota: Quota | None = None
    allowed: Limits = NO_LIMITS  # as in `RunTask`


class StopRun(msgspec.Struct, frozen=True, kw_only=True):
    """Stop a run that is no longer needed, trying a graceful stop first."""

    run: str
    kill_reason: str = ""  # if set, kill the agent immediately and report the run as lost
    is_failure: bool = False  # see `Run.stop`


class CopyRun(msgspec.Struct, frozen=True, kw_only=True):
    """Copy a running agent's directories into the chunk store. The response is `RunCopied`."""

    run: str


class FreezeRun(msgspec.Struct, frozen=True, kw_only=True):
    """Stop the agent after its current step and copy its directories. The response is a final `RunCopied`."""

    run: str


class ThawRun(msgspec.Struct, frozen=True, kw_only=True):
    """Resume a frozen run on this node."""

    run: str


class DropRun(msgspec.Struct, frozen=True, kw_only=True):
    """Discard a frozen run that has migrated to another node. Its agent then reports that it is idle."""

    run: str


class Before(StrEnum):
    """The state of an earlier run's attempt to perform an at-most-once side effect.

    RUNNING and UNCONFIRMED are reported only to agents that poll (`EffectAsked.polls`).
    """

    DONE = "done"
    UNKNOWN = "unknown"  # the previous holder has stopped, and the grant passes to the requesting run
    RUNNING = "running"  # the previous holder may still be performing the effect: ask again
    UNCONFIRMED = "unconfirmed"  # like RUNNING, but further waiting is unlikely to help


class AnswerEffect(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `EffectAsked`: whether the run may perform the at-most-once side effect `key`.

    If an earlier run already received permission for the same side effect, `before` holds the state of that earlier
    attempt (see `Before`).
    """

    run: str
    key: str
    granted: bool
    before: str = ""


StepArguments = Annotated[str, Meta(max_length=64)]
StepCaptures = Annotated[str, Meta(max_length=256)]
StepKind = Annotated[str, Meta(max_length=16)]
StepDuration = Annotated[int, Meta(ge=0, le=1 << 40)]


class StepResult(msgspec.Struct, frozen=True, array_like=True):
    """The result of a step, as its agent reports it."""

    value: Annotated[bytes, Meta(max_length=MAX_STEP_VALUE)]  # JSON text
    arguments: StepArguments = ""  # a hash that the agent compares in a later attempt
    kind: StepKind = "step"  # or "call" for a subtask, or "ask" for a question
    failed: bool = False  # `value` describes a failure
    duration_ms: StepDuration = 0
    captures: StepCaptures = ""  # like `arguments`, for the other data that the step used. A 0.11 borrower drops it
    hints: Hints = ""
    place: StepArguments = ""  # where the agent asked for the step. A later attempt can find it by that

    @property
    def size(self) -> int:
        """At most `MAX_STEP_VALUE` in a stored step, so that the answer fits the message limit of a 0.11 lender."""
        return len(self.value) + len(self.hints)


class SubtaskRequest(msgspec.Struct, frozen=True, array_like=True):
    """Starts, waits for or cancels the subtask that computes a step's result."""

    action: Literal["start", "wait", "cancel"]
    arguments: StepArguments = ""  # with the step's name, identifies the subtask
    options: Annotated[bytes, Meta(max_length=MAX_CALL_OPTIONS)] = b""  # a JSON object with fields of `task/submit`
    input: Annotated[bytes, Meta(max_length=MAX_STEP_VALUE)] = b""  # JSON text
    hints: Hints = ""


class StepQuestion(msgspec.Struct, frozen=True, array_like=True):
    """A question whose answer becomes the result of a step."""

    text: Annotated[str, Meta(min_length=1, max_length=10_000)]
    schema: Annotated[bytes, Meta(max_length=MAX_ANSWER_SCHEMA)] = b"{}"  # the JSON Schema of the answer
    timeout_ms: Annotated[int, Meta(ge=0, le=366 * 24 * 3600 * 1000)] = 0  # from when it was first asked; 0: none
    arguments: StepArguments = ""  # for `StepResult.arguments`
    to_caller: bool = False  # it is for whoever sent the request, and not for the operator of the borrower


class AnswerStep(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `StepAsked`. See `lending.protocol.messages.step_messages.StepAnswer`."""

    run: str
    call: int
    result: StepResult | None = None
    index: int = 0
    count: int = 0
    error: str = ""
    subtask: str | None = None  # only in the response to a `SubtaskRequest`
    history: bool = False  # the agent may begin a history


class AnswerCall(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `RunCall`: a JSON result, or a `FailureKind` name and an error message."""

    run: str
    call: int
    result: bytes = b"null"
    failure: str = ""
    message: str = ""
    error_code: str = ""


class CheckDependencies(msgspec.Struct, frozen=True, kw_only=True):
    """Check which `dependencies` are missing locally for an agent type. The response is `DependenciesChecked`."""

    check: bytes
    type: str
    dependencies: tuple[str, ...]


# reports: from the runtime to the node


class PoolsChanged(msgspec.Struct, frozen=True, kw_only=True):
    """Reports that the node's pools have changed, and lists the current pools.

    This report precedes the `AgentReady` reports of any new agents. Removed agents still finish their current runs.
    """

    pools: tuple[Pool, ...]
    blocked: tuple[str, ...] = ()  # as in each pool; tasks may still run when no pool is left


class ProjectSeen(msgspec.Struct, frozen=True, kw_only=True):
    """Reports a new commit in a pool's project. `commit` ends in "-dirty" if agents also see uncommitted changes."""

    type: str
    commit: str


class KeptDeleted(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `DeleteKept`. If `done` is False, some data remains and the order must be repeated."""

    done: bool = True


class LocalTime(msgspec.Struct, frozen=True, kw_only=True):
    """Reports the machine's time zone.

    The runtime sends this as its first response to `ReportAgents`, before each `PoolsChanged`, and whenever the UTC
    offset changes.
    """

    utc_offset_s: int
    shifts: tuple[
        tuple[int, int], ...
    ] = ()  # offset changes in the coming year, as in `lending.protocol.common.schedule.Zone`


class PrepareStop(msgspec.Struct, frozen=True, kw_only=True):
    """Reports that the node is about to stop. The daemon waits up to `timeout_s` for `ReadyToStop`."""

    timeout_s: int = FINISH_ACTIONS_S


class DependenciesChecked(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `CheckDependencies`."""

    check: bytes
    missing: tuple[str, ...] = ()


class AgentReady(msgspec.Struct, frozen=True, kw_only=True):
    """Reports that an agent is idle and can start a run immediately."""

    agent: str
    type: str
    version: str = ""
    dependencies: tuple[str, ...] = ()  # required by its checkpoints, for example "program:git" or "variable:TOKEN"
    release: str = ""  # the ID of the release that its process runs, if it is a Python function
    schema: bytes = b""  # JSON text; see `lending.protocol.schemas`
    concurrency: int = 0  # the concurrency that the agent declares; 0 if it cannot share its process
    hosted: bool | None = None  # whether the agent declares that it is hosted; None if it does not say
    checks_input: bool = False  # it refuses the unknown fields of an input, unless the task has no hints
    revision: int = 1  # the highest `task.revision` that it can run


class SchemaDeployed(msgspec.Struct, frozen=True, kw_only=True):
    """Reports the schema that a pool's new code declared in its startup test. Its agents may all still be busy."""

    type: str
    schema: bytes
    revision: int = 1  # as in `AgentReady`


class AgentGone(msgspec.Struct, frozen=True, kw_only=True):
    """Reports that an agent is unavailable until the next `AgentReady`. Its run, if any, has already ended."""

    agent: str
    reason: str
    code: str = ""  # AGENT_STARTING or AGENT_RESTARTING if this is not a failure


class RunProgress(msgspec.Struct, frozen=True, kw_only=True):
    """Reports a run's progress in thousandths, with an optional note from the agent."""

    run: str
    permille: int
    note: str = ""


class RunOutput(msgspec.Struct, frozen=True, kw_only=True):
    """A run's output events as (kind, text) pairs. See `lending.protocol.common.task_events`."""

    run: str
    lines: tuple[tuple[str, str], ...]
    written: Written | None = None  # the next lines of its stream


class StreamsWritten(msgspec.Struct, frozen=True):
    """The next lines of several runs' streams, each with its run's name."""

    parts: tuple[tuple[str, Written], ...]


class BasePacked(msgspec.Struct, frozen=True, kw_only=True):
    """Reports the snapshot of the lender's repository that a run starts from.

    It is sent when a run works on the lender's repository (`RunTask.works_on`) and has no base snapshot yet.
    """

    run: str
    root: bytes
    start: Start = Start()


class RunSaved(msgspec.Struct, frozen=True, kw_only=True):
    """Reports that a run in progress has saved a checkpoint.

    `files` and `state` are the root hashes, in the chunk store, of the run's file changes and the agent's state.
    """

    run: str
    files: bytes | None
    state: bytes


class RunUsage(msgspec.Struct, frozen=True, kw_only=True):
    """Reports the run's total usage since `RunTask`. The last report precedes `RunEnded` or the final `RunCopied`."""

    run: str
    input_tokens: int
    output_tokens: int
    cache_read_tokens: int = 0
    cache_write_tokens: int = 0
    priced_tokens: int = 0
    micro_usd: int = 0
    models: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()  # hosts that the run connected to, as HOST:PORT
    refused_hosts: tuple[str, ...] = ()
    by_model: tuple[tuple[str, Usage], ...] = ()  # usage since the previous report
    # The usage, since the previous report, of requests from the run's process that did not identify their task.
    untagged: tuple[tuple[str, Usage], ...] = ()

    @property
    def usage(self) -> Usage:
        return Usage(*(getattr(self, name) for name in Usage.__struct_fields__))

    survives_shutdown = True  # see `mesh.protocol.events.Notice`


class RunCall(msgspec.Struct, frozen=True, kw_only=True):
    """The agent called an operation on its task socket, and waits for `AnswerCall`."""

    run: str
    call: int  # unique in the run
    operation: str
    body: bytes  # JSON text


class RunCopied(msgspec.Struct, frozen=True, kw_only=True):
    """Reports the result of copying a run's directories: the copy's root hash and size, or an `error`.

    `final` is set if the agent had stopped when the copy was made.
    """

    run: str
    root: bytes = b""
    size: int = 0
    final: bool = False
    error: str = ""


class EffectAsked(msgspec.Struct, frozen=True, kw_only=True):
    """The agent requests permission for an at-most-once side effect, and waits for `AnswerEffect`."""

    run: str
    key: str
    timeout_ms: int = 0  # kill the agent if the action takes longer; 0: no limit
    polls: bool = False  # the agent understands all values of `Before`


class StepAsked(msgspec.Struct, frozen=True, kw_only=True):
    """The agent stores the result of a step, or looks it up if `result` is None. It waits for `AnswerStep`."""

    run: str
    call: int  # unique in the run
    name: str
    once: bool = False
    result: StepResult | None = None
    subtask: SubtaskRequest | None = None
    question: StepQuestion | None = None


class EffectDone(msgspec.Struct, frozen=True, kw_only=True):
    """Reports that the agent has performed the at-most-once side effect `key`."""

    run: str
    key: str


class EffectReleased(msgspec.Struct, frozen=True, kw_only=True):
    """Reports that the agent has abandoned the at-most-once side effect `key`.

    The agent does not know whether the side effect took place.
    """

    run: str
    key: str


class Awaited(msgspec.Struct, frozen=True, array_like=True):
    """What a suspended run was waiting for. The task resumes when any of these is answered or ends."""

    questions: Annotated[tuple[Annotated[str, Meta(max_length=256)], ...], Meta(max_length=32)] = ()  # names
    subtasks: Annotated[tuple[Annotated[str, Meta(max_length=32)], ...], Meta(max_length=1000)] = ()  # IDs


class RunEnded(msgspec.Struct, frozen=True, kw_only=True):
    """Reports that a run ended, with a JSON value or an error. `AgentReady` follows once the agent is idle."""

    run: str
    value: bytes | None = None
    error: str = ""
    hints: str = ""  # of `value`
    error_type: str = ""  # as the agent reported it
    failed_subtask: str = ""  # the subtask that caused the error
    session_state: bytes = b""  # as in `TaskResult`
    invalid_input: bool = False  # the agent rejected the input, so a retry would fail too
    is_permanent: bool = False  # the agent asked for the task not to be retried
    shows_error: bool = False  # the agent has written the error for its caller
    lost: bool = False  # the agent died, or its machine stopped it: another attempt may succeed
    files: bytes | None = None  # chunk store root of the files that the agent produced
    log: str = ""  # the end of its output, without protocol messages
    exit_status: int | None = None  # of a plain program; negative: the signal that ended it
    # Exact output bytes, if `value` cannot represent them; at most 1 MiB together with it.
    output: bytes | None = None
    output_files: bytes | None = None  # root of a directory with the single file `output`, for larger output
    retry_after_s: float = 0  # how long to wait before the next attempt
    trouble: bool = False  # an upstream error at the lender: a 429, a bad key, a model server that is down
    out_of_tokens: bool = False  # a spending limit ended the run; the node determines whose limit it was
    state: bytes | None = None  # root of its state directory, if it has a conversation and left anything there
    warning: str = ""  # for the borrower
    state_size: int = 0  # bytes
    check: Check | None = None
    heard: tuple[
        str, ...
    ] = ()  # IDs of the `SteeringMessage` and `Reply` delivered to the agent in any attempt at this task
    change: Change | None = None  # with `works_on` and an answer, if `files` changes anything
    files_size: int = 0  # bytes of `files` and `output_files`
    packed: tuple[bytes, ...] = ()  # roots of all changes and histories stored during the run
    changed: tuple[str, ...] = ()  # with a gateway: the first `MAX_RECORDED` paths that this run has changed
    changed_count: int = 0
    lack: Lack | None = None  # missing requirements that prevented the run from starting
    never_passes: bool = False  # the lender-side error will persist until the lender fixes it
    commit: str = ""  # commit of the `knows` project when the run started
    interrupted: bool = False  # with `lost`: other tasks of its shared process are the cause, so it uses no retry
    written: Written | None = None  # its whole stream
    suspended: Awaited | None = None  # with `lost`: the agent gave up its slot to wait
