"""Local commands for agents, tasks and leases (see `mesh.protocol.commands` for the form of answers)."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Literal

from msgspec import Meta, Raw, Struct, field, structs

from consensus.governance.actions import Priority
from mesh.protocol.agent_io import MAX_AFTER, Command, Hosts, Image, Patterns, Rounds, Service, Tools, Variables
from mesh.protocol.agent_options import AgentOptions
from mesh.protocol.commands import ServiceOperation, at_most, operation, rule
from mesh.protocol.task_events import MAX_FIELDS, MAX_OPTIONS
from mesh.protocol.work.messages import MAX_ATTACHMENTS, MAX_CONTEXT, MAX_VALUE, Choice, Presence
from wire.errors import UsageError
from zenmesh.project.services import MAX_SERVICES

MAX_WAIT_S = 60
MAX_BATCH = 1000  # tasks in one call
MAX_PAGE = 12_000  # rows of one list: more than a full queue
MAX_SWARMS = 32
MAX_DEPTH = 4
MAX_BEST_OF = 16
MAX_WORDS = 100_000  # characters of one `task/say`
MAX_MOVE_S = 3600.0
PRIORITIES = tuple(Priority)  # ascending

Type = Annotated[str, Meta(min_length=1, max_length=64)]
Cost = Annotated[float, Meta(ge=0, le=1e9)]
Wait = Annotated[int, Meta(ge=0, le=MAX_WAIT_S)]
_NO_ID = "{json} is not an id or a prefix of one: ids have the digits 0-9 a-f"
Root = Annotated[str, rule(_NO_ID, pattern=r"^[0-9a-f]{64}\Z")]
Id = Annotated[str, rule(_NO_ID, pattern=r"^[0-9a-f]{1,32}\Z")]
Period = Annotated[int, Meta(ge=1, le=30 * 24 * 3600)]
Key = Annotated[str, Meta(min_length=1, max_length=128)]
Data = Annotated[bytes, Meta(max_length=MAX_VALUE)]  # base64 in JSON, while a plain `bytes` field is JSON text
Ids = Annotated[tuple[Id, ...], Meta(max_length=MAX_BATCH)]
Roots = Annotated[tuple[Root, ...], Meta(max_length=MAX_ATTACHMENTS)]  # each a directory with one file
Answer = str | Annotated[tuple[str, ...], Meta(max_length=MAX_OPTIONS + 1)]
ProjectNames = Annotated[tuple[Key, ...], Meta(max_length=64)]  # alice/api, api or alice/*
Cursor = Annotated[int, Meta(ge=0, le=1 << 53)]


class ServiceSetting(Service, frozen=True, array_like=False, forbid_unknown_fields=True):
    """A command that runs beside the set-up, the agent and the check. `ready` succeeds once it answers."""

    def packed(self) -> Service:
        """Return it in the form that nodes send and store."""
        return Service(*structs.astuple(self))


class TaskState(StrEnum):
    """The states of a task."""

    QUEUED = "QUEUED"
    RUNNING = "RUNNING"
    DONE = "DONE"
    FAILED = "FAILED"
    CANCELLED = "CANCELLED"


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskOptions(AgentOptions, ServiceOperation):
    """The fields that one task and a batch of tasks have in common."""

    type: Type | None = None  # only a task that continues another may leave it out
    files: Root | None = None
    want_files: bool = False
    repo: bool = False  # `files` is a repository
    priority: Priority = Priority.NORMAL
    budget: Cost | None = None
    lease: Id | None = None
    swarm: str | None = None
    swarms: Annotated[tuple[Type, ...], Meta(max_length=MAX_SWARMS)] = ()  # with `swarm`: who may run it
    retries: Annotated[int, Meta(ge=0, le=100)] = 0
    deadline_s: Period | None = None
    max_tokens: Annotated[int, Meta(ge=1, le=10**12)] | None = None
    subtask_depth: Annotated[int, Meta(ge=0, le=MAX_DEPTH)] = 0  # levels of subtasks that it may submit
    max_usd: Annotated[float, Meta(ge=0.0001, le=1e6)] | None = None  # what its model may cost
    history: bool = False  # `files` has the history of the repository
    setup: Command | None = None  # None in a later turn: keep the previous turn's
    setup_files: Patterns | None = None
    check: Command | None = None
    check_rounds: Rounds | None = None
    model: Choice | None = None  # one that a lender offers. None in a later turn: keep the previous turn's
    effort: Choice | None = None  # chosen and inherited like `model`
    plan: bool = False  # the agent changes nothing until its plan is approved
    attachments: Roots = ()
    origin: Id | None = None  # a hash of the directory's path, by which `conversation/list` finds it
    repository: Key | None = None  # the name of that directory. Neither leaves this node
    after: Annotated[tuple[Id, ...], Meta(max_length=MAX_AFTER)] = ()  # it waits until these are done
    merge: bool = False  # merge the changes of `after`; an agent runs only if they conflict
    name: Type | None = None  # what later tasks and messages call it
    best_of: Annotated[int, Meta(ge=1, le=MAX_BEST_OF)] = 1  # attempts; the smallest passing result wins
    other_types: Annotated[tuple[Type, ...], Meta(max_length=MAX_BEST_OF)] = ()  # used in turn with `type`
    before_acceptance: bool = False  # it does not wait until the owners have accepted the changes of `after`
    conversation_usd: Annotated[float, Meta(ge=0.0001, le=1e6)] | None = None  # for all turns, earlier ones too
    personal: Root | None = None  # instructions, skills, sub-agents and commands. Only coding agents get them
    services: Annotated[tuple[ServiceSetting, ...], Meta(max_length=MAX_SERVICES)] | None = None  # kept like `setup`
    image: Image | None = None  # NAME@sha256:DIGEST, the root of the sandbox. Kept like `setup`
    hosts: Hosts | None = None  # that the pool must allow. Kept like `setup`
    tools: Tools | None = None  # programs that it must have. Kept like `setup`
    env: Variables | None = None  # NAME=VALUE. Kept like `setup`
    trial: bool = False  # run only the set-up and the check, and no agent
    # The named swarms that get the task although they are blocked. None: all, since the user has just named them.
    despite_block: tuple[str, ...] | None = None
    read_only: bool = False  # a question: it sends only words, and changes nothing. It holds for the conversation
    ask: ProjectNames = ()  # the projects that its agent may ask. They stay at this node, and hold for later turns
    request_changes: ProjectNames = ()  # like `ask`, and the agent may request changes there without the user's yes


class AgentHistory(Struct, frozen=True, forbid_unknown_fields=True):
    """The home of a coding agent, with its transcript. Only agents of the same preset can read it."""

    coding_agent: Type
    root: Root


@operation("task/submit")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSubmit(TaskOptions):
    """Submit a task to an agent of `type`, with `input` (JSON), `data` (exact bytes) or `input_files` (a large one).
    The node answers once the task is on disk. With `wait_s` it waits that long for the task's end. A repeated `key`
    returns the same task, unless that failed or was cancelled. A new task of that key repeats no once-only effect."""

    input: bytes = b"null"
    data: Data | None = None
    input_files: Root | None = None  # a directory with the single file `input`
    input_json: bool = False  # that file is JSON text, not exact bytes
    key: Key | None = None
    continues: Id | None = None  # the last turn of a conversation
    wait_s: Wait = 0
    attached: bool = False  # as in `task/events`, from the start
    keep_limits: bool = False  # with `continues`: limits that it does not name are those of the last turn
    handover: AgentHistory | None = None  # a new conversation begins with this history
    settings_of: Id | None = None  # a new conversation gets what a turn after this task would, with `keep_limits`
    checks: Literal["always", "changes", "never"] | None = None  # it is a turn of a chat, and its check runs so
    checked_tree: Root | None = None  # the tree id of `files`, if the last turn's check has passed on equal files
    charge_to: Id | None = None  # its usage also counts as that task's, and so toward its conversation or plan
    made_from: Root | None = None  # uploaded to make `files`; no lender gets it, and it is removed with the task

    def patience_s(self) -> float:
        return float(self.wait_s)


class TaskItem(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The fields in which the tasks of a batch differ."""

    input: Raw = field(default_factory=lambda: Raw(b"null"))
    data: Data | None = None
    input_files: Root | None = None
    input_json: bool = False
    key: Key | None = None


@operation("task/submit-many")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSubmitMany(TaskOptions):
    """Submit one task for each item, all or none, with one write to disk. The rows come without results. The size
    limit of the archive never removes a result of these tasks before it was fetched."""

    items: Annotated[tuple[TaskItem, ...], Meta(min_length=1, max_length=MAX_BATCH)]
    batch: Key | None = None  # names them for `task/cancel-batch`


@operation("task/wait-many")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskWaitMany(ServiceOperation):
    """Return those of `tasks` that have ended, up to 4 MiB of results. Waits up to `wait_s` for the first."""

    tasks: Ids
    wait_s: Wait = 30
    peek: bool = False  # the result does not count as fetched

    def patience_s(self) -> float:
        return float(self.wait_s)


@operation("task/list")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskList(ServiceOperation):
    """List the last `limit` matching tasks, in order of submission. Pass the answer's `next` as `before` for more."""

    state: TaskState | None = None
    type: Type | None = None
    swarm: Type | None = None
    parent: Id | None = None
    limit: Annotated[int, Meta(ge=1, le=MAX_PAGE)] = MAX_PAGE
    before: Cursor | None = None
    results: bool = True  # false: `result` is null in each row


@operation("task/rm")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskRemove(ServiceOperation):
    """Remove ended tasks with their results, keys and effects: those that match all given fields, or `all`."""

    tasks: Ids = ()
    state: TaskState | None = None
    type: Type | None = None
    older_than_s: Annotated[int, Meta(ge=0, le=10**9)] | None = None
    fetched: bool = False  # only those whose result was fetched
    all: bool = False

    def patience_s(self) -> float:
        return float(MAX_WAIT_S)


@operation("task/output")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskGetOutput(ServiceOperation):
    """The exact bytes that an ended task wrote, or the directory that holds a large output."""

    task: Id
    peek: bool = False  # the result does not count as fetched


@operation("task/events")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskEvents(ServiceOperation):
    """The events of a task after the cursor `after`. Waits up to `wait_s` for an event or a change of the task.
    Without `typed`, all events are plain lines. With `attached`, somebody can answer the agent's questions, until
    30 s after the end of this wait."""

    task: Id
    after: Cursor = 0
    wait_s: Wait = 0
    typed: bool = False
    attached: bool = False
    attached_s: Presence = 0  # with `attached`: stay attached at least this long, even without further requests

    def patience_s(self) -> float:
        return float(self.wait_s)


@operation("task/say")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSay(ServiceOperation):
    """Send a message to the agent of a conversation, named by any of its turns. Returns the task that gets it: the
    last turn while it runs, else a new turn with its files. A repeated `key` sends nothing again."""

    task: Id
    text: Annotated[str, at_most(MAX_WORDS)]
    attachments: Roots = ()
    key: Key | None = None


@operation("task/answer")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskAnswer(ServiceOperation):
    """Answer the open question of a conversation, or approve or reject its plan. If the last turn has ended with a
    plan, the decision starts a new turn, which is returned. A yes to a question of the node itself needs `id`."""

    task: Id
    id: Type | None = None  # of the question or plan; None: the one that is open
    answers: Annotated[dict[str, Answer], Meta(max_length=MAX_FIELDS)] | None = None  # by the name of a field
    text: Annotated[str, at_most(MAX_WORDS)] | None = None  # answers the other fields; for a plan, a comment
    approve: bool | None = None  # only true approves a plan
    key: Key | None = None  # a repeated key starts no second turn


@operation("task/show")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskShow(ServiceOperation):
    """One task, by the beginning of its id."""

    task: Id
    peek: bool = False  # the result does not count as fetched


@operation("task/wait")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskWait(ServiceOperation):
    """One task, returned once it has ended, its `revision` differs from `seen`, or `wait_s` has passed."""

    task: Id
    seen: int | None = None
    wait_s: Wait = 30
    peek: bool = False  # the result does not count as fetched

    def patience_s(self) -> float:
        return float(self.wait_s)


@operation("task/logs")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskLogs(ServiceOperation):
    """The log that the agent wrote beside its answer."""

    task: Id


@operation("task/cancel")
@dataclass(frozen=True, slots=True, kw_only=True)
class TaskStop(ServiceOperation):
    """Cancel a task."""

    task: Id


@operation("task/cancel-batch")
@dataclass(frozen=True, slots=True, kw_only=True)
class CancelBatch(ServiceOperation):
    """Cancel all tasks of a batch that have not ended."""

    batch: Key  # as in `task/submit-many`, or the beginning of the id of one of its tasks


@operation("agents")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetAgents(ServiceOperation):
    """The agents of this node, and those that others offer it."""


@operation("leases")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetLeases(ServiceOperation):
    """Agents that this node holds for longer work or has booked, and those that it lent or has promised."""


def _check_context(context: str) -> None:
    if (size := len(context.encode())) > MAX_CONTEXT:
        raise UsageError(f"the context has {size} bytes, and the limit is {MAX_CONTEXT}")


@operation("lease/request")
@dataclass(frozen=True, slots=True, kw_only=True)
class RequestAgents(ServiceOperation):
    """Hold agents of a type for a while. The answer lists those obtained, which may be fewer."""

    type: Type
    count: Annotated[int, Meta(ge=1, le=1000)] = 1
    duration_s: Period = 2 * 3600
    budget: Cost | None = None
    swarm: str | None = None
    context: str = ""  # what the agents are for. Their lender reads it

    def __post_init__(self) -> None:
        _check_context(self.context)


@operation("lease/release")
@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseAgent(ServiceOperation):
    """Give a held agent back, by the beginning of the lease's id."""

    lease: Id


@operation("booking/request")
@dataclass(frozen=True, slots=True, kw_only=True)
class BookAgents(ServiceOperation):
    """Ask all lenders for a window that starts at `at_ms`, or up to `within_s` later, and book the best. The bookings
    may have fewer agents, or a shorter time. In a window, this node's tasks of that type get its agents first."""

    type: Type
    count: Annotated[int, Meta(ge=1, le=1000)] = 1
    duration_s: Period = 2 * 3600
    at_ms: Annotated[int, Meta(ge=0, le=1 << 53)] | None = None  # since 1970; None: now
    within_s: Annotated[int, Meta(ge=0, le=30 * 24 * 3600)] = 0
    budget: Cost | None = None
    swarm: str | None = None
    book: bool = True  # false: only list the offers
    context: str = ""  # what the agents are for. Their lender reads it

    def __post_init__(self) -> None:
        _check_context(self.context)

    def patience_s(self) -> float:
        return float(MAX_WAIT_S)


@operation("booking/release")
@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseBooking(ServiceOperation):
    """Give a booking back, by the beginning of its id. Running tasks go on."""

    booking: Id


@operation("booking/cancel")
@dataclass(frozen=True, slots=True, kw_only=True)
class CancelBooking(ServiceOperation):
    """Cancel a booking that this node has given to another swarm, by the beginning of its id. Running tasks go on."""

    booking: Id


@operation("migrate")
@dataclass(frozen=True, slots=True, kw_only=True)
class MoveAgent(ServiceOperation):
    """Move a working agent of this node to another node. The answer comes at once, or with `wait` at the end."""

    agent: Type
    swarm: str | None = None
    wait: bool = False

    def patience_s(self) -> float:
        return MAX_MOVE_S if self.wait else 0.0


@operation("migrations")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetMoves(ServiceOperation):
    """The current and past moves away from this node, or those whose id has this prefix."""

    move: Id | None = None


@operation("migration/cancel")
@dataclass(frozen=True, slots=True, kw_only=True)
class CancelMove(ServiceOperation):
    """Cancel a move. This is possible until the handoff."""

    move: Id


@operation("migration/reclaim")
@dataclass(frozen=True, slots=True, kw_only=True)
class ReclaimMove(ServiceOperation):
    """Declare that the destination of a handoff is lost for good, and will never run the agent."""

    move: Id


@operation("drain")
@dataclass(frozen=True, slots=True, kw_only=True)
class Drain(ServiceOperation):
    """Take no new work, and move all agents to other nodes. `undo`: take work again."""

    wait: bool = False
    undo: bool = False

    def patience_s(self) -> float:
        return MAX_MOVE_S if self.wait else 0.0
