"""Local commands for agents, tasks and leases (see `mesh.protocol.commands` for the response format)."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Literal, get_args

from msgspec import Meta, Raw, Struct, field, structs

from consensus.governance.actions import Priority
from lending.protocol.common.agent_options import AgentOptions
from lending.protocol.common.hints import Hints
from lending.protocol.common.task_events import MAX_FIELDS, MAX_OPTIONS
from lending.protocol.effects.agent_io import (
    MAX_AFTER,
    Command,
    Hosts,
    Image,
    Patterns,
    Rounds,
    Service,
    Tools,
    Variables,
)
from lending.protocol.messages.task_messages import MAX_ATTACHMENTS, MAX_CONTEXT, MAX_VALUE, Choice, Presence, User
from mesh.protocol.commands import ServiceOperation, at_most, one_of, operation, rule
from wire.errors import UsageError
from zenmesh.coding.project.services import MAX_SERVICES
from zenmesh.results import WaitKind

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
_NO_CURSOR = "must be the cursor of an item in the task's stream"
_NO_ID = "{json} is not a valid ID or ID prefix: expected hexadecimal digits (0-9, a-f)"
Root = Annotated[str, rule(_NO_ID, pattern=r"^[0-9a-f]{64}\Z")]
StreamCursor = Annotated[str, rule(_NO_CURSOR, pattern=r"^(?:[0-9a-f]{1,16}(?:-[0-9]{1,9})?)?\Z")]
SeenQuestions = Annotated[tuple[Annotated[str, Meta(max_length=64)], ...], Meta(max_length=50_001)]
Id = Annotated[str, rule(_NO_ID, pattern=r"^[0-9a-f]{1,32}\Z")]
Period = Annotated[int, Meta(ge=1, le=30 * 24 * 3600)]
_NO_NAME = "a session's name must have 1 to 256 characters, and no control characters"
SessionName = Annotated[str, rule(_NO_NAME, pattern=r"^[^\x00-\x1f\x7f-\x9f]{1,256}\Z")]
UserName = Annotated[str, Meta(min_length=1, max_length=256)]  # an empty one would match the tasks without a user
WaitingFor = Annotated[str, one_of(*get_args(WaitKind))]
IfBusy = Annotated[str, one_of("queue", "cancel", "reject")]
Key = Annotated[str, Meta(min_length=1, max_length=128)]
SchemaHash = Annotated[
    str,
    rule(
        "schema must be a hash of 32 hexadecimal digits, as shown by `zenmesh agents TYPE`",
        pattern=r"^[0-9a-f]{32}\Z",
    ),
]
TraceHeader = Annotated[str, Meta(max_length=MAX_VALUE)]  # a long header is shortened or ignored, not rejected
Data = Annotated[bytes, Meta(max_length=MAX_VALUE)]  # base64 in JSON, while a plain `bytes` field is JSON text
Ids = Annotated[tuple[Id, ...], Meta(max_length=MAX_BATCH)]
Roots = Annotated[tuple[Root, ...], Meta(max_length=MAX_ATTACHMENTS)]  # each a directory with one file
Answer = str | Annotated[tuple[str, ...], Meta(max_length=MAX_OPTIONS + 1)]
ProjectNames = Annotated[tuple[Key, ...], Meta(max_length=64)]  # alice/api, api or alice/*
Cursor = Annotated[int, Meta(ge=0, le=1 << 53)]


class ServiceSetting(Service, frozen=True, array_like=False, forbid_unknown_fields=True):
    """A background process, such as a database, that runs alongside the setup, the agent and the check."""

    def packed(self) -> Service:
        """Return the service in the form that nodes send and store."""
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
    """The options shared by single tasks, batches and plan steps."""

    type: Type | None = None
    """The agent type to run the task on. Required, unless the task continues another."""
    files: Root | None = None
    """The root hash of an uploaded directory for the agent to work in."""
    want_files: bool = False
    """Return the agent's files with the result. Implied by `repo`."""
    repo: bool = False
    """Treat `files` as a git repository."""
    priority: Priority = Priority.NORMAL
    """The task's priority relative to this node's other tasks."""
    budget: Cost | None = None
    """The maximum price of one agent, in resource units per hour. If null, there is no limit."""
    lease: Id | None = None
    """Run the task on an agent that you have already leased: the lease ID, or a prefix of it."""
    swarm: str | None = None
    """Only run the task on this swarm, or on one of `swarms`. If neither is set, any lender may run it."""
    swarms: Annotated[tuple[Type, ...], Meta(max_length=MAX_SWARMS)] = ()
    """The swarms that may run the task, in addition to `swarm`."""
    retries: Annotated[int, Meta(ge=0, le=100)] = 0
    """How many times to retry if the agent reports an error."""
    deadline_s: Period | None = None
    """Give up on the task this many seconds after submission, or after its delay. If null, there is no deadline."""
    delay_s: Annotated[float, Meta(ge=0, le=366 * 24 * 3600)] | None = None
    """Do not start the task until this many seconds after submission."""
    max_tokens: Annotated[int, Meta(ge=1, le=10**12)] | None = None
    """The maximum number of model tokens that the task may use."""
    subtask_depth: Annotated[int, Meta(ge=0, le=MAX_DEPTH)] = 0
    """How many levels of subtasks the agent may submit. 0 disables subtasks."""
    max_usd: Annotated[float, Meta(ge=0.0001, le=1e6)] | None = None
    """The maximum model cost for the task, in US dollars."""
    history: bool = False
    """Whether `files` includes the repository's git history."""
    setup: Command | None = None
    """A shell command to run before the agent starts. If null, a later turn inherits the previous turn's."""
    setup_files: Patterns | None = None
    """The setup's result is cached until files that match these patterns change. Defaults to common lock files.
    Inherited like `setup`."""
    check: Command | None = None
    """A shell command that verifies the agent's work, such as the test suite. Inherited like `setup`."""
    check_rounds: Rounds | None = None
    """How many times a failed check is sent back to the agent to fix. If null, inherited like `setup`, or 2."""
    model: Choice | None = None
    """The model to use, which a lender must offer. Inherited like `setup`."""
    effort: Choice | None = None
    """The reasoning effort to use, which a lender must offer. Inherited like `setup`."""
    plan: bool = False
    """Start in plan mode: the agent changes nothing until its plan is approved."""
    attachments: Roots = ()
    """Files to attach to the message. Each is the root hash of a directory that contains one file."""
    origin: Id | None = None
    """A hash of the local directory's path, for filtering in `conversation/list`. It is not sent to the lender."""
    repository: Key | None = None
    """The local directory's name, for display. It is not sent to the lender."""
    after: Annotated[tuple[Id, ...], Meta(max_length=MAX_AFTER)] = ()
    """The IDs of the tasks that must succeed before this one starts."""
    merge: bool = False
    """Merge the changes of the tasks in `after`. An agent only runs if they conflict."""
    name: Type | None = None
    """A name by which later tasks and messages refer to this task."""
    best_of: Annotated[int, Meta(ge=1, le=MAX_BEST_OF)] = 1
    """Run this many attempts, and select the smallest result that passes the check."""
    other_types: Annotated[tuple[Type, ...], Meta(max_length=MAX_BEST_OF)] = ()
    """With `best_of`: more agent types. The attempts rotate through `type` and these."""
    before_acceptance: bool = False
    """Start without waiting for project owners to accept the changes of the tasks in `after`."""
    conversation_usd: Annotated[float, Meta(ge=0.0001, le=1e6)] | None = None
    """The maximum model cost for all turns of the conversation, including earlier ones, in US dollars."""
    personal: Root | None = None
    """The root hash of your instructions, skills, sub-agents and commands. Only coding agents receive them."""
    services: Annotated[tuple[ServiceSetting, ...], Meta(max_length=MAX_SERVICES)] | None = None
    """Background processes to run in the sandbox. Inherited like `setup`."""
    image: Image | None = None
    """The sandbox's container image, as `NAME@sha256:DIGEST`. Inherited like `setup`."""
    hosts: Hosts | None = None
    """The hosts that the lender's pool must allow connections to. Inherited like `setup`."""
    tools: Tools | None = None
    """The programs that the lender's pool must provide. Inherited like `setup`."""
    env: Variables | None = None
    """Environment variables to set in the sandbox, as `NAME=VALUE`. Inherited like `setup`."""
    trial: bool = False
    """Run only the setup and check commands, without starting the agent."""
    despite_block: tuple[str, ...] | None = None
    """Which of `swarm` and `swarms` may run the task even if you have blocked them. If null, all of them."""
    read_only: bool = False
    """Ask a question: only text is sent, and nothing is changed. Applies to the whole conversation."""
    ask: ProjectNames = ()
    """The projects that the agent may ask, such as `alice/api`, `api` or `alice/*`. Also applies to later turns. The
    list is not sent to the lender."""
    request_changes: ProjectNames = ()
    """Like `ask`, but the agent may also request changes to these projects without the user's approval."""
    traceparent: TraceHeader | None = None
    """The W3C `traceparent` header of the caller's span. An invalid value is ignored."""
    tracestate: TraceHeader | None = None
    """The W3C `tracestate` header that accompanies `traceparent`. An invalid value is ignored."""
    user: User | None = None
    """The person for whom you submit the task. The agent and its subtasks see this as `task.user`."""
    session: SessionName | None = None
    """Tasks of one type with the same session run one at a time, in order, and share a state."""
    if_busy: IfBusy | None = None
    """If the session has unfinished tasks: `queue` behind them (default), `cancel` them, or `reject` this task."""
    session_prefix: User | None = None
    """Allow subtasks in the sessions whose names start with this prefix. An empty prefix allows all."""
    strict_key: bool = False
    """Refuse other input for a key even if its task has failed, and could be corrected. Sessions always do."""
    schema: SchemaHash | None = None
    """The `hash` from `agents/schema`. The task runs only on agents that have this schema, or a compatible one."""
    files_digest: Root | None = None
    """A hash of only the names and contents in `files`. A repeated key compares it instead of `files`."""


class AgentHistory(Struct, frozen=True, forbid_unknown_fields=True):
    """A coding agent's home directory, including its transcript."""

    coding_agent: Type
    """The preset that can read this history."""
    root: Root
    """The root hash of the agent's home directory."""


@operation("task/submit")
class TaskSubmit(TaskOptions):
    """Submit a task to an agent. By default, returns once the task is stored on disk.

    Provide the input as `input` (JSON), `data` (raw bytes) or `input_files` (a large input).
    """

    input: bytes = b"null"
    """The task's input, such as a prompt."""
    data: Data | None = None
    """The task's input as raw bytes, instead of `input`."""
    input_files: Root | None = None
    """The root hash of a directory that contains the single file `input`. Use this for large inputs."""
    input_json: bool = False
    """Treat the file in `input_files` as JSON text instead of raw bytes."""
    key: Key | None = None
    """An idempotency key. Repeating it returns the same task, unless that task failed or was cancelled. A new task
    with the same key does not repeat once-only effects. Other input fails with `key_reused`, unless it corrects such
    a task before any once-only effect."""
    continues: Id | None = None
    """The task ID of a conversation's last turn. The new task becomes its next turn."""
    wait_s: Wait = 0
    """How long to wait for the task to end before returning, in seconds."""
    attached: bool = False
    """Mark a user as available to answer the agent's questions from the start, as in `task/events`."""
    keep_limits: bool = False
    """With `continues`: inherit any limits that are not specified from the previous turn."""
    handover: AgentHistory | None = None
    """Start a new conversation from this coding agent history."""
    settings_of: Id | None = None
    """Start a new conversation with the settings and limits that a turn after this task would inherit."""
    checks: Literal["always", "changes", "never"] | None = None
    """Mark the task as a chat turn, and run its check `always`, only after `changes`, or `never`."""
    checked_tree: Root | None = None
    """The git tree ID of `files`, if the previous turn's check passed on identical files."""
    charge_to: Id | None = None
    """Also count the usage toward this task, and so toward its conversation or plan."""
    made_from: Root | None = None
    """The root hash of an upload that `files` was built from. It is never sent to a lender, and is removed with the
    task."""
    rerun: bool = True
    """Start a new task if the task with this `key` failed or was cancelled. If false, return that task."""
    submission_id: Id | None = None
    """A random hexadecimal ID, the same in each retry of this request. A retry does not rerun a task that an earlier
    attempt created."""
    hints: Hints = ""
    """What the JSON input cannot express, such as a model's unset fields. Only the Python client sets it."""
    shared: bool | None = None
    """False if the request has chosen an unshared task. If it is true, `parse` returns a `Shared` operation."""


# Defaults are omitted as in `parsing.encode`, so that a leader of the previous release accepts a forwarded batch.
class TaskItem(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The fields that differ between the tasks of a batch."""

    input: Raw = field(default_factory=lambda: Raw(b"null"))
    """The task's input, such as a prompt."""
    data: Data | None = None
    """The task's input as raw bytes, instead of `input`."""
    input_files: Root | None = None
    """The root hash of a directory that contains the single file `input`. Use this for large inputs."""
    input_json: bool = False
    """Treat the file in `input_files` as JSON text instead of raw bytes."""
    key: Key | None = None
    """An idempotency key, as in `task/submit`."""
    hints: Hints = ""
    """The hints of the input, as in `task/submit`."""


@operation("task/submit-many")
class TaskSubmitMany(TaskOptions):
    """Submit a batch of tasks atomically, with a single disk write. The returned tasks do not include results.

    If the task archive reaches its size limit, results from this batch are not evicted until they have been fetched.
    """

    items: Annotated[tuple[TaskItem, ...], Meta(min_length=1, max_length=MAX_BATCH)]
    """One entry for each task."""
    batch: Key | None = None
    """A name for the batch, for use with `task/cancel-batch`."""
    rerun: bool = True
    """Start a new task if the task with an item's `key` failed or was cancelled. If false, return that task."""
    submission_id: Id | None = None
    """A random hexadecimal ID, as in `task/submit`."""
    shared: bool | None = None
    """As in `task/submit`."""


@operation("task/wait-many")
class TaskWaitMany(ServiceOperation):
    """Wait for any of the given tasks to end, and return the ended tasks with up to 4 MiB of results."""

    tasks: Ids
    """The IDs of the tasks to wait for."""
    wait_s: Wait = 30
    """How long to wait for the first task to end, in seconds."""
    peek: bool = False
    """Do not mark the result as fetched."""


@operation("task/list")
class TaskList(ServiceOperation):
    """List the most recent matching tasks, in submission order."""

    state: TaskState | None = None
    """Only list tasks in this state."""
    type: Type | None = None
    """Only list tasks for this agent type."""
    swarm: Type | None = None
    """Only list tasks whose lender is this swarm."""
    parent: Id | None = None
    """Only list the subtasks, attempts and checks of this task."""
    limit: Annotated[int, Meta(ge=1, le=MAX_PAGE)] = MAX_PAGE
    """The maximum number of tasks to return."""
    before: Cursor | None = None
    """The `next` cursor of the previous response. If null, start with the newest entries."""
    results: bool = True
    """Include results. If false, `result` is null in every task."""
    key: Key | None = None
    """Only list the tasks with this key. There are several if a task was run again."""
    key_prefix: Key | None = None
    """Only list tasks whose key starts with this text. Implies `top_level`, unless `parent` is given."""
    since_ms: Cursor | None = None
    """Only list tasks that ended at or after this Unix time, in milliseconds, or that have not ended."""
    until_ms: Cursor | None = None
    """Only list tasks that ended before this Unix time, in milliseconds."""
    top_level: bool = False
    """Omit subtasks, best-of attempts and checks."""
    unresolved: bool = False
    """Only list failures that need attention: those that `task/retry` applies to, unless they were run again or
    dismissed. `state` defaults to `FAILED`, and may also be `CANCELLED`."""
    caller: Type | None = None
    """Only list this swarm's requests to hosted agents. `key` and `key_prefix` then refer to `caller_key`."""
    waiting_for: WaitingFor | None = None
    """Only list open tasks with this `waiting_for`. `answer` and `caller` match any open question."""
    min_wait_s: Annotated[int, Meta(ge=0, le=10**9)] | None = None
    """Only list open tasks whose current wait has lasted at least this many seconds."""
    user: UserName | None = None
    """Only list this user's tasks, and those that they started. Requests to hosted agents need `caller`."""
    session: SessionName | None = None
    """Like `user`, for the tasks in sessions with this name."""
    with_requests: bool = False
    """Let `key` and `key_prefix` also match the `caller_key` of any swarm's requests to hosted agents."""


@operation("task/counts")
class CountTasks(ServiceOperation):
    """Count the tasks in each state."""


@operation("task/rm")
class TaskRemove(ServiceOperation):
    """Remove the ended tasks that match all given filters, along with their subtasks, results, keys and effects."""

    tasks: Ids = ()
    """Only remove the tasks with these IDs."""
    state: TaskState | None = None
    """Only remove tasks in this state: `DONE`, `FAILED` or `CANCELLED`."""
    type: Type | None = None
    """Only remove tasks for this agent type."""
    older_than_s: Annotated[int, Meta(ge=0, le=10**9)] | None = None
    """Only remove tasks that ended at least this many seconds ago."""
    fetched: bool = False
    """Only remove tasks whose result has been fetched."""
    all: bool = False
    """Remove all ended tasks. Required if no filter is given."""
    key: Key | None = None
    """Only remove tasks with this key."""
    user: UserName | None = None
    """Only remove this user's tasks, and those that they started. Requests to hosted agents need `caller`."""
    session: SessionName | None = None
    """Like `user`, for the tasks in sessions with this name. The sessions keep their states."""
    caller: Type | None = None
    """Only remove this swarm's requests to hosted agents, and the tasks that they started. `key` is its own."""

    def patience_s(self) -> float:
        return float(MAX_WAIT_S)


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskOperation(ServiceOperation):
    """The base class of the operations on one task."""

    task: Id
    """The task ID, or a prefix of it."""


@operation("task/output")
class TaskGetOutput(TaskOperation):
    """Return the raw output of an ended task. If the output is large, return the directory that contains it."""

    peek: bool = False
    """Do not mark the result as fetched."""


@operation("task/events")
class TaskEvents(TaskOperation):
    """Return a task's events after a cursor."""

    after: Cursor = 0
    """The `next` cursor of the previous response, or 0 to start from the beginning."""
    wait_s: Wait = 0
    """How long to wait for an event or a change to the task, in seconds."""
    typed: bool = False
    """Return structured events. If false, every event is a plain line of text."""
    attached: bool = False
    """Mark a user as available to answer the agent's questions, until 30 seconds after this request ends."""
    attached_s: Presence = 0
    """With `attached`: remain attached for at least this many seconds, even without further requests."""


@operation("task/say")
class TaskSay(ServiceOperation):
    """Send a message to a conversation's agent.

    Returns the task that receives the message. If the last turn is still running, that turn receives it. Otherwise, a
    new turn starts from the last turn's files.
    """

    task: Id
    """The task ID of any turn in the conversation, or a prefix of it."""
    text: Annotated[str, at_most(MAX_WORDS)]
    """The message to send."""
    attachments: Roots = ()
    """Files to attach to the message. Each is the root hash of a directory that contains one file."""
    key: Key | None = None
    """An idempotency key. Repeating it does not send the message again."""


@operation("task/answer")
class TaskAnswer(TaskOperation):
    """Answer a task's open question, or approve or reject its plan.

    An answer to a question from `task.ask` is refused unless it has the type that the question asks for.
    If the last turn ended with a plan, the decision starts a new turn, which is returned.
    """

    id: Type | None = None
    """The ID of the question or plan. If null, the one that is open. Required for a worker's second and later
    questions, and to approve a question from the node itself."""
    answers: Annotated[dict[str, Answer], Meta(max_length=MAX_FIELDS)] | None = None
    """The answers, keyed by the `name` of each question field."""
    text: Annotated[str, at_most(MAX_WORDS)] | None = None
    """The answer to any fields that are not in `answers`. For a plan, a comment."""
    approve: bool | None = None
    """Whether to approve the plan. Only true approves it."""
    key: Key | None = None
    """An idempotency key. Repeating it does not start a second turn."""
    value: bytes = b""
    """For a question from `task.ask`: the answer as JSON, instead of `answers`, `text` or `approve`."""
    hints: Hints = ""
    """The hints of `value`, as in `task/submit`."""
    user: User | None = None
    """For a question from `task.ask`: who is answering. For a remote client, it is the name of its grant."""


@operation("task/show")
class TaskShow(TaskOperation):
    """Return one task."""

    peek: bool = False
    """Do not mark the result as fetched."""


@operation("task/wait")
class TaskWait(TaskOperation):
    """Return a task once it has ended or changed, or the timeout has expired."""

    seen: int | None = None
    """The last `revision` that you saw. If set, return as soon as the task's revision differs."""
    wait_s: Wait = 30
    """The timeout, in seconds."""
    peek: bool = False
    """Do not mark the result as fetched."""


@operation("task/stream")
class TaskStream(TaskOperation):
    """Return the values that a task's agent has written after a cursor."""

    after: StreamCursor = ""
    """The `cursor` of the last item that was received, or an empty string to start from the beginning."""
    wait_s: Wait = 0
    """How long to wait for an item or for the end of the task, in seconds."""
    waiting: bool = False
    """After the last value, return a `waiting` item for each open question of the task and its subtasks."""
    seen: SeenQuestions = ()
    """The `seen` field of the previous response, so that no question is returned twice."""


@operation("task/logs")
class TaskLogs(TaskOperation):
    """Return the agent's log for a task."""


@operation("task/cancel")
class TaskStop(TaskOperation):
    """Cancel a task, or run the `on_cancel` handlers of a failed one. A cleanup task is returned unchanged.

    A request to a hosted agent stays open, with the warning `cancel_unconfirmed`, until its owner confirms. So does a
    task that is performing a once-only action, until its outcome is known.
    """

    abandon_cleanup: bool = False
    """Stop the cleanup of a task that has already been cancelled. Its remaining handlers do not run."""
    abandon: bool = False
    """End the task without waiting for a hosted agent's owner or a once-only action, which may still complete."""


@operation("task/cancel-batch")
class CancelBatch(ServiceOperation):
    """Cancel all tasks of a batch that have not ended."""

    batch: Key
    """The name given to `task/submit-many`, or an ID prefix of any task in the batch."""


@operation("agents")
class GetAgents(ServiceOperation):
    """List this node's agents, and the agents that other swarms offer it."""


@operation("leases")
class GetLeases(ServiceOperation):
    """List this node's leases and bookings, as a borrower and as a lender."""


def _check_context(context: str) -> None:
    if (size := len(context.encode())) > MAX_CONTEXT:
        raise UsageError(f"the context exceeds the limit of {MAX_CONTEXT} bytes: got {size}")


@operation("lease/request")
class RequestAgents(ServiceOperation):
    """Lease agents for a period of time. Returns the granted leases. There may be fewer than requested."""

    type: Type
    """The agent type to lease."""
    count: Annotated[int, Meta(ge=1, le=1000)] = 1
    """The number of agents to lease."""
    duration_s: Period = 2 * 3600
    """How long to keep the agents, in seconds."""
    budget: Cost | None = None
    """The maximum price of one agent, in resource units per hour. If null, there is no limit."""
    swarm: str | None = None
    """Only lease from this swarm. If null, lease from any lender."""
    context: str = ""
    """What the agents are for. The lender can read this."""
    priority: Priority = Priority.NORMAL
    """The request's priority while it waits for an agent, and the default priority of tasks on the leases."""
    wait_s: Wait = 0
    """How long to wait if no agent is free, in seconds."""

    def __post_init__(self) -> None:
        _check_context(self.context)


@operation("lease/release")
class ReleaseAgent(ServiceOperation):
    """Return a leased agent to its lender."""

    lease: Id
    """The lease ID, or a prefix of it."""


@operation("booking/request")
class BookAgents(ServiceOperation):
    """Ask the lenders for a time window, and book the best offers.

    The bookings may cover fewer agents or less time than requested. During the window, this node's tasks of that type
    have priority on the booked agents.
    """

    type: Type
    """The agent type to book."""
    count: Annotated[int, Meta(ge=1, le=1000)] = 1
    """The number of agents to book."""
    duration_s: Period = 2 * 3600
    """The length of the window, in seconds."""
    at_ms: Annotated[int, Meta(ge=0, le=1 << 53)] | None = None
    """When the window should start, in milliseconds since 1970. If null, now."""
    within_s: Annotated[int, Meta(ge=0, le=30 * 24 * 3600)] = 0
    """How many seconds after `at_ms` the window may start."""
    budget: Cost | None = None
    """The maximum price of one agent, in resource units per hour. If null, there is no limit."""
    swarm: str | None = None
    """Only ask this swarm. If null, ask all lenders."""
    book: bool = True
    """Book the best offers. If false, only list them."""
    context: str = ""
    """What the agents are for. The lender can read this."""

    def __post_init__(self) -> None:
        _check_context(self.context)

    def patience_s(self) -> float:
        return float(MAX_WAIT_S)


@operation("booking/release")
class ReleaseBooking(ServiceOperation):
    """Release a booking that this node made. Running tasks continue."""

    booking: Id
    """The booking ID, or a prefix of it."""


@operation("booking/cancel")
class CancelBooking(ServiceOperation):
    """Cancel a booking that this node granted to another swarm. Running tasks continue."""

    booking: Id
    """The booking ID, or a prefix of it."""


@operation("migrate")
class MoveAgent(ServiceOperation):
    """Move one of this node's busy agents to another node."""

    agent: Type
    """The agent's name, as listed by `agents`."""
    swarm: str | None = None
    """The destination swarm. If null, the node selects one."""
    wait: bool = False
    """Wait for the move to end instead of returning immediately."""

    def patience_s(self) -> float:
        return MAX_MOVE_S if self.wait else 0.0


@operation("migrations")
class GetMoves(ServiceOperation):
    """List the current and past moves away from this node."""

    move: Id | None = None
    """Only list moves whose ID starts with this prefix."""


@operation("migration/cancel")
class CancelMove(ServiceOperation):
    """Cancel a move. This is only possible before the cutover."""

    move: Id
    """The move ID, or a prefix of it."""


@operation("migration/reclaim")
class ReclaimMove(ServiceOperation):
    """Declare that a move's destination is permanently lost, and will never run the agent."""

    move: Id
    """The move ID, or a prefix of it."""


@operation("drain")
class Drain(ServiceOperation):
    """Stop accepting new tasks, and move all agents' work to other nodes."""

    wait: bool = False
    """Wait until no agent is working on this node."""
    undo: bool = False
    """Stop draining, and accept new tasks again."""

    def patience_s(self) -> float:
        return MAX_MOVE_S if self.wait else 0.0
