"""Bodies of the messages by which members lend agents to each other and work on each other's tasks.

    borrower                                   lender
      │ ◄──────────────────────── AGENT_OFFERS │  which agents are free, at what cost; when that changes
      │ BOOKING_REQUEST, BOOKING_RELEASE ────► │  for agents at a later time
      │ ◄──────────── BOOKING_ANSWER, BOOKINGS │
      │ STANDBY_REQUEST ─────────────────────► │  a chat has opened
      │ LEASE_REQUEST ───────────────────────► │
      │ ◄──────── LEASE_GRANT or LEASE_REFUSAL │
      │ TASK ────────────────────────────────► │  on a lease; resent on each new connection until answered
      │ ◄─ TASK_PROGRESS, EFFECT, TASK_RESULT  │  the result is kept until TASK_ACK
      │ ◄────────────── TASK_OUTPUT, TASK_CALL │  repeated until OUTPUT_ACK, CALL_ANSWER
      │ TASK_STEER ──────────────────────────► │  steering messages and answers; repeated until the agent has them
      │ TASK_ACK ────────────────────────────► │
      │ ◄───────────────────── REVIEW_DECISION │  on a change to the lender's project; repeated until REVIEW_ACK
      │ LEASE_RENEW, LEASE_RELEASE ──────────► │
      │ ◄────────────────────────  LEASE_STATE │

The borrower and the lender are nodes, not swarms. After a takeover, the new queen may act for the leases and runs of
its predecessor (`lending.protocol.messages.senders`).

JSON values are sent as text.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct

from lending.protocol.common.agent_options import AgentOptions, MemoryPrefix
from lending.protocol.common.error_types import MAX_ERROR_TYPE
from lending.protocol.common.hints import Hints
from lending.protocol.common.streams import StreamData, Written
from lending.protocol.common.task_events import MAX_EVENT
from lending.protocol.common.task_events import Name as RemarkId
from lending.protocol.common.tracing import RunTrace
from lending.protocol.costs.spending import NO_USAGE, Allowance, MicroUsd, Tokens, Usage
from lending.protocol.effects.agent_io import (
    MAX_DIFF,
    Ability,
    After,
    Awaited,
    Chat,
    Check,
    Command,
    Project,
    Reply,
    SteeringMessage,
    changes_of,
)
from lending.protocol.effects.step_reports import PackedSteps
from lending.protocol.messages.packed_options import Packed, unpack
from lending.protocol.schemas import HASH_BYTES, MAX_EARLIER, SchemaHash
from mesh.protocol.messages import Bytes16, Bytes32, Name, Natural
from wire.time import seconds
from zenmesh.agent_contract import MAX_REVISION
from zenmesh.codes import Code
from zenmesh.common.project_names import LETTERS, MAX_NAME

MAX_VALUE = 1024 * 1024  # the maximum size of a task's input or result, in bytes
MAX_LOG = 32 * 1024  # the characters of an agent's log that are sent with its result
MAX_LEASES = 1000  # agents in one request
MAX_PERMIT = 2048  # bytes
MAX_LINE = MAX_EVENT  # characters in one line of live output; a longer line is split
MAX_LINES = 10_000  # in one TASK_OUTPUT
MAX_AHEAD = 32  # tasks queued on one lease
MAX_STATE_IN_ORDER = 64 * 1024  # a larger session state is fetched by the agent
MAX_AHEAD_INPUT = 16 * 1024  # the input bytes of each queued task
MAX_REMARKS = 100  # steering messages per task
MAX_REMARKS_BYTES = 256 * 1024  # their combined size
MAX_ATTACHMENTS = 10  # per prompt or steering message
MAX_ATTACHED = 25  # per task, in total
MAX_ATTACHMENT = 20 * 1024 * 1024  # bytes per attachment
MAX_WAITING_S = 30 * 60  # the total wait for answers on one lease; it does not count against a time limit
LEASE_TTL = seconds(30)  # a lease ends this long after its last renewal
MAX_GRANT_AGE = seconds(5)  # a lender ignores a grant with a timeout if it arrives this long after the request
MAX_EFFECT_MS = 24 * 3600 * 1000  # the longest timeout of an effect
CONVERSATION_S = 7 * 24 * 3600  # a lender keeps a conversation this long after its last turn
# A lender keeps an unfetched result this long, because a laptop may be closed for a holiday.
RESULT_S = 30 * 24 * 3600
MAX_ABOUT = 200  # characters
MAX_CONTEXT = 512  # bytes of UTF-8, so that a request stays within the size that all versions accept
MAX_BUILDS_ON = 1000  # conversations that one task builds on
MAX_FOLLOWS = 50  # earlier change requests that one follow-up builds on
MAX_REVISIONS = 10  # times in a row that an owner may send a change back
MAX_WARNINGS = 10  # per proposal
MAX_DELETED = 2000  # tasks per DELETE_COPIES
MAX_FORWARDS = 64  # nodes per COPIES_DELETED
MAX_BOOKINGS = 16  # per swarm and lender
BOOKING_AHEAD_MS = 30 * 24 * 3600 * 1000  # a booking starts within this time
BOOKING_SLACK_MS = 2000  # a window may start this much later or end this much earlier, since messages take time
UNUSED_MS = 10 * 60 * 1000  # a booking that is still unused this long after its start expires
TEXT_ONLY = "works on its lender's own project and accepts only text: no files, attachments, setup or check"

Seconds = Annotated[int, Meta(ge=1, le=366 * 24 * 3600)]
Value = Annotated[bytes, Meta(max_length=MAX_VALUE)]
Purpose = Annotated[bytes, Meta(max_length=MAX_CONTEXT)]  # UTF-8 text that tells the lender what the agents are for
Sentence = Annotated[str, Meta(max_length=512)]
ErrorCode = Annotated[str, Meta(max_length=32)]  # a code from `zenmesh.codes`, or from a later version
Listing = Annotated[tuple[Sentence, ...], Meta(max_length=65)]  # for display; it ends with "..." if it is truncated
Run = Annotated[str, Meta(min_length=1, max_length=64)]
EffectKey = Annotated[str, Meta(min_length=1, max_length=256)]
Conversation = Annotated[str, Meta(max_length=64)]  # the ID of its first task; empty if there is none
Peer = Annotated[str, Meta(max_length=128)]
Delay = Annotated[int, Meta(ge=0, le=366 * 24 * 3600)]  # seconds
RunToken = Annotated[bytes, Meta(max_length=32)]  # the secret whose hash is in the permit
Attachments = Annotated[tuple[Bytes32, ...], Meta(max_length=MAX_ATTACHMENTS)]  # each a directory with one file
Choice = Annotated[str, Meta(max_length=128, pattern=r"^(?:[A-Za-z0-9][!-~]*)?\Z")]  # a model or an effort
User = Annotated[str, Meta(max_length=256, pattern=r"^[^\x00-\x1f\x7f-\x9f]*\Z")]  # may be empty
Presence = Annotated[int, Meta(ge=0, le=300)]  # seconds for which a client stays attached, and can answer
Comment = Annotated[str, Meta(max_length=16_000)]  # from a project's owner
BranchName = Annotated[str, Meta(max_length=255)]
ProjectName = Annotated[str, Meta(max_length=MAX_NAME, pattern=rf"^[{LETTERS}]*\Z")]
Release = Annotated[str, Meta(max_length=32, pattern=r"^[0-9a-f]*\Z")]  # identifies a worker's code; may be empty
Commit = Annotated[str, Meta(max_length=70, pattern=r"^(?:[0-9a-f]+(?:-dirty)?)?\Z")]  # empty: not known
Ahead = Annotated[int, Meta(ge=0, le=BOOKING_AHEAD_MS)]  # milliseconds from now
MAX_TRUSTED = 256
MAX_MOVE_OFFERS = 64
Trusted = Annotated[tuple[Bytes16, ...], Meta(max_length=MAX_TRUSTED)] | None  # not blocked by a borrower; None: all
SealedPermit = Annotated[bytes, Meta(max_length=MAX_PERMIT)]  # see `lending.protocol.messages.permits`
Revision = Annotated[int, Meta(ge=1, le=MAX_REVISION)]


class Offer(Struct, frozen=True, array_like=True):
    """The agents of one pool: how many there are, how many are free, and their terms."""

    type: Name
    total: Natural
    free: Natural
    cost_milli: Natural  # thousandths of a resource unit per hour
    max_duration_s: Natural
    tags: Annotated[tuple[Name, ...], Meta(max_length=16)] = ()
    paused: Sentence = ""  # why the receiver cannot borrow now: the pool's schedule, its quota or an upstream error
    resumes_ms: Natural = 0  # when that ends, by the lender's wall clock
    # The hosts that its agents may reach; "*" allows all. None if unknown.
    hosts: Listing | None = None
    tools: Listing = ()  # the names of the programs that its lender has added
    coding_agent: Annotated[str, Meta(max_length=64)] = ""  # its preset, or "acp". Empty: another kind of agent
    abilities: Annotated[
        tuple[Name, ...], Meta(max_length=32)
    ] = ()  # see `lending.protocol.effects.agent_io.Ability`
    models: Listing = ()  # the models that a task may choose, the default first. Empty: any
    efforts: Listing = ()  # the efforts that a task may choose, the default first. Empty: any
    about: Annotated[str, Meta(max_length=MAX_ABOUT)] = ""  # what its agents are for
    works_on: bool = False  # they work on the lender's project, and the owner reviews each change
    images: Listing = ()  # the registries, repositories and digests that a project may take its image from
    project: ProjectName = ""  # the lender's project that they know or work on. `about` describes it
    commit: Commit = ""  # that project's commit
    failing: Natural = 0  # how many of its agents have crashed or cannot start. The lender keeps restarting them
    # The hash of its schema (see `lending.protocol.schemas`). Empty: it has none. None: no agent has started yet.
    schema: Annotated[bytes, Meta(max_length=HASH_BYTES)] | None = b""
    assigned: Natural = 0  # how many of its slots, busy or idle, are in processes assigned to other borrowers
    # The concatenated hashes of its earlier schemas that the current one is compatible with.
    compatible: Annotated[bytes, Meta(max_length=MAX_EARLIER * HASH_BYTES)] = b""
    hosted: bool = False  # it takes requests instead of leases (see `lending.protocol.hosted`)
    unmetered: bool = False  # it may reach a model without a gateway, so spending limits cannot be enforced
    free_to_resume: Natural | None = None  # if only the quota pauses the pool: the free agents for resumed tasks
    revision: Revision = 1  # as its agents declare it
    release: Release = ""  # the ID of the release that its agents run. Empty: none

    def honors(self, schema: bytes) -> bool:
        """Return True if the pool can run a task that was submitted for the schema with this hash."""
        starts = range(0, len(self.compatible), HASH_BYTES)
        return schema == self.schema or any(self.compatible.startswith(schema, start) for start in starts)


class AgentOffers(Struct, frozen=True, array_like=True):
    """The pools that the sender lends to the receiver. This message replaces the sender's earlier offers."""

    offers: Annotated[tuple[Offer, ...], Meta(max_length=64)]


class MoveOffer(Struct, frozen=True, array_like=True):
    """An offer of a restricted pool, which is lent only to the swarms in `borrowers`."""

    type: Name
    cost_milli: Natural
    borrowers: Annotated[tuple[Bytes16, ...], Meta(max_length=256)]


class MoveOffers(Struct, frozen=True, array_like=True):
    """Announces which swarms' work may move to the sender, and to which swarms the sender's own work may move.

    Each message replaces the sender's previous one.
    """

    offers: Annotated[tuple[MoveOffer, ...], Meta(max_length=MAX_MOVE_OFFERS)]
    trusted: Trusted = None


class LeaseRequest(Struct, frozen=True, array_like=True):
    """Requests up to `count` agents of a type.

    The answer echoes `correlation`. A repeated request receives the same answer.
    """

    correlation: Bytes16
    type: Name
    count: Annotated[int, Meta(ge=1, le=MAX_LEASES)]
    duration_s: Seconds
    budget_milli: Natural | None = None  # the maximum cost of an agent
    decision: Bytes16 | None = None  # the proposal with which the queens allocated the agents to the sender
    priority: Annotated[int, Meta(ge=0, le=255)] = 1  # of the task or request, as an index into PRIORITIES
    conversation: Conversation = ""  # the agent is for the next turn of this conversation
    context: Purpose = b""
    caller: Annotated[bytes, Meta(max_length=16)] = b""  # only from a node to itself: the swarm that the work is for
    is_resumed: bool = False  # as in `TaskOrder`


class Lease(Struct, frozen=True, array_like=True):
    """A lease of one agent to one borrower.

    The pair (epoch, counter) is a fencing token: a request with a lower value than the current one is refused.
    """

    id: Bytes16
    agent: Name
    epoch: Natural
    counter: Natural
    cost_milli: Natural
    duration_s: Seconds


class LeaseGrant(Struct, frozen=True, array_like=True):
    """Grants leases to a borrower.

    The lender may grant fewer or shorter leases than requested. Each lease states its own terms. The borrower
    releases any lease that it does not want.
    """

    correlation: Bytes16
    leases: Annotated[tuple[Lease, ...], Meta(min_length=1, max_length=MAX_LEASES)]
    yielding: Annotated[tuple[Bytes16, ...], Meta(max_length=MAX_LEASES)] = ()  # IDs of leases that a booking may end


class Window(Struct, frozen=True, array_like=True):
    """A time window in which a number of agents is available at a given cost.

    The start is relative to when the message is sent, so the two nodes' clocks do not need to agree.
    """

    starts_in_ms: Annotated[int, Meta(ge=-2 * BOOKING_AHEAD_MS, le=2 * BOOKING_AHEAD_MS)]  # negative: it has begun
    duration_ms: Annotated[int, Meta(ge=1, le=366 * 24 * 3600 * 1000)]
    count: Annotated[int, Meta(ge=1, le=MAX_LEASES)]
    cost_milli: Natural


class LeaseRefusal(Struct, frozen=True, array_like=True):
    """Refuses a lease request. If `busy` is set, the lender sends AGENT_OFFERS as soon as an agent is free."""

    correlation: Bytes16
    busy: bool
    reason: Sentence
    resumes_ms: Natural = 0  # as in `Offer`: the next window, or the next day's quota
    cost_milli: Natural = 0  # the cost of an agent at that time
    moved_to: Peer = ""  # the conversation is at this node now
    gone: bool = False  # the conversation has expired, or was never here
    window: Window | None = None  # the offer: the first time at which the receiver can have an agent


class LeaseRenew(Struct, frozen=True, array_like=True):
    """Renews a lease.

    `run` is the run that the borrower expects on the lease. If the lender does not know that run, it reports the run
    as lost.
    """

    lease: Bytes16
    run: Annotated[str, Meta(max_length=64)] = ""


class LeaseState(Struct, frozen=True, array_like=True):
    """Reports whether a lease is valid. Sent in reply to LEASE_RENEW, and when a lease ends."""

    lease: Bytes16
    alive: bool
    reason: Sentence = ""
    moved_to: Annotated[str, Meta(max_length=128)] = ""  # the peer that has the agent now, with its run


class LeaseRelease(Struct, frozen=True, array_like=True):
    """Releases a lease."""

    lease: Bytes16


class StandbyRequest(Struct, frozen=True, array_like=True):
    """Asks a lender to start a coding agent's process for a task that may come soon."""

    type: Name


class BookingRequest(Struct, frozen=True, array_like=True):
    """Asks a lender for its first free time window that starts at `earliest_ms` or later.

    If `binding` is set and the window starts by `latest_ms`, the lender also books it under `id`.
    """

    id: Bytes16
    type: Name
    count: Annotated[int, Meta(ge=1, le=MAX_LEASES)]
    duration_s: Seconds
    earliest_ms: Ahead
    latest_ms: Ahead
    budget_milli: Natural | None = None
    binding: bool = False
    context: Purpose = b""

    def allows(self, window: Window) -> bool:
        """Return True if `window` meets this request's limits on earliest start, count, duration and cost."""
        return (
            window.starts_in_ms >= self.earliest_ms - BOOKING_SLACK_MS
            and window.count <= self.count
            and window.duration_ms <= self.duration_s * 1000
            and (self.budget_milli is None or window.cost_milli <= self.budget_milli)
        )

    def accepts(self, window: Window) -> bool:
        """Return True if `window` starts early enough to meet this request's latest start time (`latest_ms`)."""
        return window.starts_in_ms <= self.latest_ms + BOOKING_SLACK_MS


class BookingAnswer(Struct, frozen=True, array_like=True):
    """Accepts a request (`booked`), makes an offer (`window`) or rejects it (`reason`). An offer reserves nothing."""

    id: Bytes16
    window: Window | None
    booked: bool = False
    reason: Sentence = ""


class BookingState(Struct, frozen=True, array_like=True):
    """One booking, as recorded by its lender."""

    id: Bytes16
    window: Window
    ended: Sentence = ""  # why it has ended early


class Bookings(Struct, frozen=True, array_like=True):
    """All bookings that the receiver's swarm has at the sender."""

    bookings: Annotated[tuple[BookingState, ...], Meta(max_length=MAX_BOOKINGS)]


class BookingRelease(Struct, frozen=True, array_like=True):
    """Releases bookings. The lender always replies with BOOKINGS, even if the list is empty."""

    bookings: Annotated[tuple[Bytes16, ...], Meta(max_length=MAX_BOOKINGS)]


class Checkpoint(Struct, frozen=True, array_like=True):
    """A snapshot of a coding agent's work.

    Each attempt ends with one, and the next attempt or turn starts from it.
    """

    # As in `Offer`: no other coding agent can read the history.
    coding_agent: Annotated[str, Meta(min_length=1, max_length=64)]
    changes: Bytes32 | None = None  # root of everything that differs from the task's `files`, including commits
    state: Bytes32 | None = None  # root of the history. None: there is none, or it stays at its lender
    number: Natural = 0  # increases while a run stays at one lender

    @property
    def roots(self) -> list[bytes]:
        return [root for root in (self.changes, self.state) if root is not None]


class Remark(Struct, frozen=True, array_like=True):
    """A borrower's steering message to a running coding agent.

    If `reply` is set, the message answers the question or plan whose ID is `id`.
    """

    id: RemarkId
    text: str
    attachments: Attachments = ()
    reply: Reply | None = None

    @property
    def words(self) -> SteeringMessage:
        return SteeringMessage(
            self.id, self.text, self.attachments, None if self.reply is None else bool(self.reply.approve)
        )


class Choices(Struct, frozen=True, array_like=True):
    """The settings that a task chooses for its coding agent, in addition to the prompt."""

    model: Choice = ""  # empty: as in the last turn
    effort: Choice = ""
    plan: bool = False
    attachments: Attachments = ()
    options: Packed = b""

    def __post_init__(self) -> None:
        if self.options:
            unpack(self.options)  # a message with malformed options is malformed

    def unmet(self, abilities: Collection[str], models: Sequence[str], efforts: Sequence[str]) -> str:
        """Describe the requested options that an agent with these capabilities does not support.

        Return an empty string if it supports all of them.
        """
        needs = (
            (self.model, Ability.MODEL, "does not support choosing a model"),
            (self.effort, Ability.EFFORT, "does not support choosing an effort level"),
            (self.plan, Ability.PLAN, "does not support plan mode"),
            (self.attachments, Ability.DOCUMENTS, "does not accept attachments (send files with --dir)"),
        )
        why = [text for chosen, ability, text in needs if chosen and ability not in abilities]
        for what, chosen, offered in (("model", self.model, models), ("effort", self.effort, efforts)):
            if chosen and offered and chosen not in offered and "..." not in offered:
                why.append(f"does not offer the {what} {chosen!r} (available: {', '.join(offered)})")
        return ", and ".join(why)


class TaskOrder(Struct, frozen=True, array_like=True):
    """The body of TASK, which starts a run.

    `run` identifies this attempt, while `key` is the same for all attempts.
    """

    lease: Bytes16
    run: Run
    task: Run
    key: Annotated[str, Meta(min_length=1, max_length=128)]
    input: Value
    duration_s: Seconds
    files: Bytes32 | None = None  # root of the task's directory
    want_files: bool = False
    permit: SealedPermit = b""
    raw: bool = False  # `input` is exact bytes, not JSON
    input_files: Bytes32 | None = None  # root of a directory whose file `input` replaces `input`
    repo: bool = False  # `files` is a repository
    conversation: Conversation = ""  # keep the agent's state under this name
    resumes: bool = False  # start from the state of the conversation's last turn, or refuse the task
    max_tokens: Tokens | None = None  # for this run
    calls: bool = False  # the agent gets a task socket
    token: RunToken = b""
    ahead: bool = False  # it waits for the runs that were sent on this lease before it
    max_micro_usd: MicroUsd | None = None  # for this run
    history: bool = False  # `files` has the history of the repository
    takes_checkpoints: bool = False  # the borrower keeps the checkpoints of a coding agent
    checkpoint: Checkpoint | None = None  # the checkpoint to start from; its history replaces the lender's copy
    project: Project | None = None
    choices: Choices | None = None
    remarks: Annotated[tuple[Remark, ...], Meta(max_length=MAX_REMARKS)] = ()  # all steering messages so far
    attached_s: Presence = 0
    after: After | None = None
    works_on: bool = False  # the borrower expects the agent to work on the lender's project
    # The conversations whose accepted changes the agent starts from.
    builds_on: Annotated[tuple[Conversation, ...], Meta(max_length=MAX_BUILDS_ON)] = ()
    allowance: Allowance | None = None  # for the whole run, until TASK_STEER raises it
    personal: Bytes32 | None = None  # root of the borrower's personal files
    memory_prefix: MemoryPrefix | None = None  # for a coding agent's tools
    chat: Chat | None = None
    read_only: bool = False  # a question: the lender keeps none of the agent's changes
    # How often the lender may revise the task's change by itself, within what is left of the task's limits.
    revisions: Annotated[int, Meta(ge=0, le=255)] = 0
    # Like `builds_on`, but a change that is not accepted or cannot be used is skipped.
    follows: Annotated[tuple[Conversation, ...], Meta(max_length=MAX_FOLLOWS)] = ()
    continues: Conversation = ""  # the previous change request, whose agent history this request takes over
    state: Bytes32 | None = None  # root of the state that a program saved in the previous turn
    subtask_depth: Annotated[int, Meta(ge=0, le=255)] = 0  # how many levels of subtasks the task may start
    trace: RunTrace | None = None
    cleanup: bool = False  # `task` was cancelled, and the agent must only run its cancellation handlers
    has_history: bool = False  # an earlier attempt has stored the first page of a history
    user: User = ""  # the person for whom the borrower has submitted the task
    schema: SchemaHash = b""  # run it only in a pool that honors this schema
    began: SchemaHash = b""  # the schema of an earlier attempt. Unless the pool honors it, check the input first
    session: User = ""  # the name of the task's session
    request_key: Annotated[str, Meta(max_length=128)] = (
        ""  # only from a node to itself: the key at the lease's caller
    )
    is_resumed: bool = False  # it may no longer need the model, so it starts even if the quota is used up
    # The session's state as JSON. If set, the task has no stored steps and has superseded no other.
    session_state: Annotated[bytes, Meta(max_length=MAX_STATE_IN_ORDER)] = b""
    # Those of `input`. None if 0.11 has accepted the task: its agent ignores unknown fields, and stores no hints.
    hints: Hints | None = None
    code_revision: Revision = 1  # the agent's `task.revision`. Run it only in a pool that has at least this revision

    @property
    def options(self) -> AgentOptions:
        """The options for the task's coding agent.

        The starting directory is ignored if the agent works on the lender's own project.
        """
        packed = self.choices.options if self.choices else b""
        start_in = self.chat.start_in if self.chat and not self.works_on else ""
        return unpack(packed, memory_prefix=self.memory_prefix, start_in=start_in or None)

    @property
    def attachments(self) -> list[bytes]:
        """The root hashes of all files attached to the task's prompt and steering messages."""
        with_prompt = () if self.choices is None else self.choices.attachments
        earlier = () if self.chat is None else self.chat.attachments
        return [*earlier, *with_prompt, *(root for remark in self.remarks for root in remark.attachments)]

    @property
    def image(self) -> str:
        """The container image that the task's project requires, or "" if it requires none."""
        return self.project.image if self.project else ""

    @property
    def brings_files(self) -> bool:
        """True if the order is not text-only: it sends files, asks for files back, or has project commands."""
        files = self.files or self.input_files or self.checkpoint or self.attachments or changes_of(self.after)
        return bool(
            files or self.state or self.want_files or self.repo or self.history or self.project or self.personal
        )

    def may_wait(self) -> bool:
        """Whether the order is small and simple enough to be queued at the lender, behind a running task."""
        extras = self.files or self.input_files or self.want_files or self.conversation or self.calls
        return (
            not (extras or self.checkpoint or self.project or self.choices or self.remarks or self.personal)
            and self.max_tokens is None
            and self.max_micro_usd is None
            and not (self.after and self.after.changes)
            and len(self.input) + len(self.hints or "") + (self.after.size if self.after else 0) <= MAX_AHEAD_INPUT
        )


class TaskProgress(Struct, frozen=True, array_like=True):
    """The progress of a run."""

    run: Run
    permille: Annotated[int, Meta(ge=0, le=1000)]
    note: Sentence = ""
    usage: Usage = NO_USAGE  # of the whole run so far, at earlier lenders too
    checkpoint: Checkpoint | None = None  # the latest
    release: Release = ""
    steps: PackedSteps = b""


class Proposal(Struct, frozen=True, array_like=True):
    """A change to the lender's project that is awaiting review.

    It includes the work of all turns of its conversation.
    """

    review: Bytes16
    expires_ms: Natural  # by the lender's wall clock
    files: Natural  # how many it changes
    added: Natural  # lines
    removed: Natural
    diff: Annotated[str, Meta(max_length=MAX_DIFF)]
    cut: bool = False  # the diff is truncated
    check: Command = ""  # the lender's check command
    warnings: Annotated[tuple[Sentence, ...], Meta(max_length=MAX_WARNINGS)] = ()  # such as what was not checked


class TaskResult(Struct, frozen=True, array_like=True):
    """Reports that a run has ended. If `lost` is set, the agent gave no final answer, and the borrower may retry."""

    run: Run
    value: Value | None
    error: Annotated[str, Meta(max_length=8192)] = ""
    lost: bool = False
    files: Bytes32 | None = None
    log: Annotated[str, Meta(max_length=MAX_LOG)] = ""
    others_wait: bool = False  # other borrowers want this agent, so a single-task lease ends now
    usage: Usage = NO_USAGE  # for the whole run
    exit_status: Annotated[int, Meta(ge=-255, le=255)] | None = None
    output: Value | None = None  # the exact output, if it cannot be derived from `value`
    output_files: Bytes32 | None = None  # root of a directory with the single file `output`
    retry_after_s: Delay = 0
    trouble: bool = False  # with `lost`: a lender-side error, which does not count against the task
    conversation_s: Delay = 0  # how long the lender keeps the conversation; 0: the agent left no state
    # How many tasks may be queued on this lease, in addition to the running one.
    room: Annotated[int, Meta(ge=0, le=255)] = 0
    unstarted: bool = False  # with `lost`: it was sent ahead, and no agent has seen it
    warning: Sentence = ""  # from the lender's node, for example the hosts that it refused
    checkpoint: Checkpoint | None = None  # may be set even if the run is `lost`
    check: Check | None = None
    # The steering messages that reached the model.
    heard: Annotated[tuple[RemarkId, ...], Meta(max_length=MAX_REMARKS)] = ()
    proposal: Proposal | None = None
    # The run may have spent more than `usage`, because its lender crashed or has no record of it.
    uncounted: bool = False
    unfit: bool = False  # with `error`: the pool lacks what the project needs, so nothing has run
    ended_ms: Natural = 0  # by the lender's wall clock; 0 if not reported
    commit: Commit = ""  # the commit of the lender's project that the agent saw
    error_code: ErrorCode = ""
    release: Release = ""
    error_type: Annotated[str, Meta(max_length=MAX_ERROR_TYPE)] = ""  # such as the name of an exception class
    written: Written | None = None  # the run's whole stream at this lender
    suspended: Awaited | None = None  # with `lost` and `trouble`: the agent gave up its slot to wait
    failed_subtask: Annotated[str, Meta(max_length=32)] = ""  # with `error`: the subtask that caused it
    # The `state_digest` of the session's new state, which the run has sent as a step. Empty if it is unchanged.
    session_state: Annotated[bytes, Meta(max_length=16)] = b""
    shows_error: bool = False  # the caller of a hosted agent may read `error`
    input_warning: Sentence = ""  # unused; from a 0.11 lender, it repeats the start of `warning`
    hints: Hints = ""  # of `value`

    @property
    def is_good(self) -> bool:
        return not (self.error or self.lost)

    @property
    def is_retryable(self) -> bool:
        """Whether the run failed with an error that another attempt might avoid."""
        return bool(self.error) and self.error_code not in (Code.INVALID_INPUT, Code.FAILED_PERMANENTLY)


class TaskAck(Struct, frozen=True, array_like=True):
    """Acknowledges a result so that the lender can drop it.

    The borrower has stored it durably, or does not need it.
    """

    run: Run


class TaskCancel(Struct, frozen=True, array_like=True):
    """Stops a run. If a result still arrives, it is acknowledged as usual."""

    run: Run


class TaskSteer(Struct, frozen=True, array_like=True):
    """Carries all of a task's steering messages so far, in order, or raises the task's spending allowance.

    This message is idempotent, so it is safe to resend.
    """

    run: Run
    remarks: Annotated[tuple[Remark, ...], Meta(max_length=MAX_REMARKS)] = ()
    attached_s: Presence = 0  # it never shortens the time set by an earlier message
    allowance: Allowance | None = None  # it never lowers an earlier one


class ReviewState(StrEnum):
    """The state of the review of a change to the lender's project."""

    WAITING = "waiting"
    ACCEPTING = "accepting"
    ACCEPTED = "accepted"
    REJECTED = "rejected"
    SENT_BACK = "sent_back"
    EXPIRED = "expired"
    REPLACED = "replaced"
    WITHDRAWN = "withdrawn"


DECIDED = frozenset(ReviewState) - {ReviewState.WAITING, ReviewState.ACCEPTING}


class ReviewDecision(Struct, frozen=True, array_like=True):
    """Reports the outcome of a review to the borrower, which acts only on the first decision that it receives.

    If the change was sent back, the owner's comment becomes the prompt of the next turn.
    """

    review: Bytes16
    task: Run
    state: Annotated[str, Meta(max_length=16)]  # one of DECIDED
    comment: Comment = ""
    branch: BranchName = ""
    commit: Annotated[str, Meta(max_length=64)] = ""
    next_task: Annotated[str, Meta(max_length=64)] = ""  # the later turn that has replaced it
    warning: Sentence = ""  # the base had moved when the change was accepted


class ReviewAck(Struct, frozen=True, array_like=True):
    """Acknowledges a REVIEW_DECISION: the borrower has stored it durably, or does not need it."""

    review: Bytes16
    note: Sentence = ""  # for the owner, such as why no next turn begins


class DeleteCopies(Struct, frozen=True, array_like=True):
    """Asks a lender to delete everything it stores for these tasks and conversations of the sender."""

    request: Bytes16
    tasks: Annotated[tuple[Run, ...], Meta(max_length=MAX_DELETED)]
    # A task that is not part of a conversation is listed under its own ID.
    conversations: Annotated[tuple[Run, ...], Meta(max_length=MAX_DELETED)]


class CopiesDeleted(Struct, frozen=True, array_like=True):
    """Confirms a DELETE_COPIES: the copies are gone from the sender's disk."""

    request: Bytes16
    # The lender had moved work to these nodes.
    moved_to: Annotated[tuple[Peer, ...], Meta(max_length=MAX_FORWARDS)] = ()


class EffectRequest(Struct, frozen=True, array_like=True):
    """The body of EFFECT, which asks permission to perform the once-only effect `key`.

    If `done` is set, it instead reports that the effect has been performed. `number` distinguishes a retransmission
    from a new request.
    """

    run: Run
    key: EffectKey
    number: Natural
    done: bool = False
    polls: bool = False  # answer immediately, even while another run holds the grant
    timeout_ms: Annotated[int, Meta(ge=0, le=MAX_EFFECT_MS)] = 0  # the lender kills a slower agent; 0: no limit
    sent_ms: Natural = 0  # with a timeout: the time from the first transmission of the request to this one
    released: bool = False  # not a request: the agent has stopped acting on the answer to `number`


class EffectAnswer(Struct, frozen=True, array_like=True):
    """Grants or refuses an effect request. A grant is persisted before it is sent.

    In a refusal, `before` is a value of `agent_io.Before` that describes the earlier attempt at the effect.
    """

    run: Run
    key: EffectKey
    number: Natural
    granted: bool
    before: Annotated[str, Meta(max_length=16)] = ""
    sent_ms: Natural = 0  # copied from the request


class OutputLine(Struct, frozen=True, array_like=True):
    """One event of a run: see `lending.protocol.common.task_events`."""

    kind: Annotated[str, Meta(max_length=16)]
    text: Annotated[str, Meta(max_length=MAX_LINE)]


class TaskOutput(Struct, frozen=True, array_like=True):
    """Carries all of a run's output lines that the borrower has not acknowledged.

    Each time the run starts at a lender, it opens a new `stream` whose lines are numbered from 0. If `first` is
    higher than the borrower expects, the lender had to drop lines.
    """

    run: Run
    stream: Natural
    first: Natural
    lines: Annotated[tuple[OutputLine, ...], Meta(max_length=MAX_LINES)]
    # If set, the message carries lines of a `Written` instead. `stream` is its ID, and `first` counts bytes.
    written: StreamData | None = None


class OutputAck(Struct, frozen=True, array_like=True):
    """Acknowledges all lines of an output stream with a number lower than `next`."""

    run: Run
    stream: Natural
    next: Natural


class TaskCall(Struct, frozen=True, array_like=True):
    """Forwards an agent's call to an operation on the borrower's node. A retransmission has the same `number`."""

    run: Run
    number: Natural
    operation: Name
    body: Value  # JSON text
    slot: Natural = 0  # reused only after the call is answered


class CallAnswer(Struct, frozen=True, array_like=True):
    """The result of a call as JSON text, or the name of a `FailureKind` and an error message."""

    run: Run
    number: Natural
    result: Value = b"null"
    failure: Annotated[str, Meta(max_length=32)] = ""
    message: Sentence = ""
    error_code: ErrorCode = ""


class TaskMoved(Struct, frozen=True, array_like=True):
    """Tells the borrower that a run or an idle conversation has moved to the sender.

    An idle conversation is identified by the run of its last turn.

    If several such messages arrive for a run, the highest `epoch` wins. The message comes from the new lender,
    because the old lender may be offline when the borrower reconnects.
    """

    permit: SealedPermit
    epoch: Natural
    agent: Annotated[str, Meta(max_length=64)] = ""  # empty: a conversation between two turns
    token: RunToken = b""


def news_tag(task: str) -> str:
    """Return the tag that a borrower uses when it appends the outcomes of change requests to a task's input."""
    return f"data-{task[:12]}"
