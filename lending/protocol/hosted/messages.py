"""The messages between the caller and the owner of a hosted agent.

Both describe a whole state instead of a change, so either can be lost or repeated. The caller repeats a request until
it is answered, and after each new connection. The owner then reports each change, once the previous report has been
acknowledged. Nothing needs a lease, so a request can wait for any length of time.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct

from lending.protocol.borrower.sessions.records import MAX_REMOVALS
from lending.protocol.borrower.sessions.superseded import Superseded
from lending.protocol.common.error_types import MAX_ERROR_TYPE
from lending.protocol.common.hints import Hints
from lending.protocol.common.streams import StreamData
from lending.protocol.costs.spending import NO_USAGE, MicroUsd, Tokens, Usage
from lending.protocol.effects.agent_io import StepQuestion
from lending.protocol.messages.task_messages import ErrorCode, Seconds, Sentence, User, Value
from lending.protocol.schemas import SchemaHash
from mesh.protocol.messages import Bytes16, Bytes32, Name, Natural
from zenmesh.agent_contract import MAX_MESSAGE, MAX_MESSAGES, MAX_WAITS

MAX_ERROR = 8192  # characters
MAX_HOPS = 8  # owners in one chain of calls
DEADLOCKED = 4 * MAX_HOPS  # requests that wait for each other's results or slots. No real chain is that long

Token = Annotated[bytes, Meta(max_length=16)]
QuestionId = Annotated[str, Meta(min_length=1, max_length=64)]
TaskId = Annotated[str, Meta(max_length=32, pattern=r"^[0-9a-f]*\Z")]
TraceHeader = Annotated[str, Meta(max_length=1024)]
Removals = Annotated[tuple[Natural, ...], Meta(max_length=MAX_REMOVALS)]


class HostedWork(Struct, frozen=True, array_like=True):
    """Everything that an owner takes from its caller."""

    type: Name
    input: Value
    raw: bool = False  # `input` is exact bytes, not JSON
    user: User = ""
    schema: SchemaHash = b""
    priority: Annotated[int, Meta(ge=0, le=255)] = 1
    deadline_s: Seconds | None = None
    max_tokens: Tokens | None = None
    max_micro_usd: MicroUsd | None = None
    traceparent: TraceHeader = ""
    tracestate: TraceHeader = ""
    hops: Natural = 0  # how many hosted agents the calling task is already serving
    session: User = ""
    resets_session: bool = False  # the caller has removed the session
    removals: Removals = ()  # with `resets_session`: the IDs of that removal and of earlier ones, oldest first
    superseded: Superseded = None  # the requests that it has replaced in its session; None if unknown
    hints: Hints | None = None  # as in `TaskOrder`
    files: Bytes32 | None = None  # the root of a directory, which the owner fetches before it answers
    files_digest: Bytes32 | None = None  # identifies the names and contents of those files


class HostedAnswer(Struct, frozen=True, array_like=True):
    """The caller's answer to a question that was addressed to it."""

    question: QuestionId
    value: Value  # JSON text
    user: User = ""  # who gave it, as the caller claims
    hints: Hints = ""


class HostedMessage(Struct, frozen=True, array_like=True):
    """A message that was sent to the caller's task. Only its `id` is repeated once the owner has stored it."""

    id: Bytes16
    name: Annotated[str, Meta(max_length=100)] = ""
    value: Annotated[bytes, Meta(max_length=MAX_MESSAGE)] = b""  # JSON text
    hints: Hints = ""


class HostedReceipt(Struct, frozen=True, array_like=True):
    """The owner's task has received a message, or has skipped it."""

    id: Bytes16
    is_invalid: bool = False


class StreamPosition(Struct, frozen=True, array_like=True):
    """A position in one segment of a task's stream."""

    segment: Natural
    offset: Natural


class HostedRequest(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of HOSTED_REQUEST: what the caller wants, and what it already has."""

    id: Bytes16  # differs for each attempt at a key
    key: Annotated[str, Meta(min_length=1, max_length=128)]
    number: Natural = 0  # the answer repeats it. 0 only acknowledges a report
    token: Token = b""  # from the owner's latest report
    work: HostedWork | None = None  # omitted once the owner has accepted the request
    was_accepted: bool = False  # an owner may have accepted this key before, so it must not start as a new one
    may_leave: bool = False  # after a refusal, the caller may send the key to another swarm
    cancel: bool = False  # in an acknowledgement, it only stops the reports
    answers: Annotated[tuple[HostedAnswer, ...], Meta(max_length=MAX_WAITS)] = ()
    seen: Natural = 0  # the `version` of the latest report that the caller has processed
    stream: StreamPosition | None = None  # the end of the stream that the caller has, unless `number` is 0
    messages: Annotated[tuple[HostedMessage, ...], Meta(max_length=MAX_MESSAGES)] = ()  # those without a receipt
    deadline_passed: bool = False  # with `cancel`: the task fails instead, so that its steps are not undone
    lost: Bytes16 | None = None  # the ID of a reported `blocker` that the caller does not know: cancel it
    is_awaited: bool = False  # another task of the caller may be waiting for it, so it needs the `blockage`
    cost_of: TaskId = ""  # this only asks for the `usage` and `may_spend` of the owner's task with this ID
    undoes_failure: bool = False  # with `cancel`: if the task has already failed, run its `on_cancel` handlers

    @property
    def size(self) -> int:
        values = (*(one.value for one in self.answers), *(one.id + one.value for one in self.messages))
        hints = (one.hints or "" for one in (self.work, *self.answers, *self.messages) if one is not None)
        return (len(self.work.input) if self.work else 0) + sum(map(len, values)) + sum(map(len, hints))


class Status(StrEnum):
    """The state of a request at its owner."""

    STALE = "stale"  # repeat the request with the new token
    BUSY = "busy"  # not accepted now
    REJECTED = "rejected"  # not accepted, and a repetition would fail too
    UNKNOWN = "unknown"  # the owner has no record of a key that it may have accepted
    QUEUED = "queued"
    RUNNING = "running"
    WAITING = "waiting"  # for a person, a message or a timer
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"


REFUSALS = (Status.STALE, Status.BUSY, Status.REJECTED, Status.UNKNOWN)
ENDS = (Status.DONE, Status.FAILED, Status.CANCELLED)


class Refusal(Exception):
    """A request was not accepted. The caller may read the message."""

    def __init__(self, status: Status, message: str) -> None:
        super().__init__(message)
        self.status, self.message = status, message


class HostedQuestion(Struct, frozen=True, array_like=True):
    """An open question that is addressed to the caller."""

    id: QuestionId
    question: StepQuestion


class HostedTurn(Struct, frozen=True, array_like=True):
    """The request that has a session's turn."""

    id: Bytes16
    key: Annotated[str, Meta(max_length=128)]


class Blockage(Struct, frozen=True, array_like=True):
    """How a request depends on the requests that its owner has sent (see `deadlocks.py`)."""

    depth: Annotated[int, Meta(ge=0, le=DEADLOCKED)]  # the fewest requests between it and a task that can run
    victim: Annotated[bytes, Meta(max_length=8)]  # the smallest hash of the IDs of the queued tasks that it waits for
    distance: Annotated[int, Meta(ge=0, le=DEADLOCKED)]  # the fewest requests between it and that task


class HostedReport(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of HOSTED_REPORT: all that the caller may know about a request.

    An owner starts a task only for a request with its current `token`, and never for one that it has refused since
    it chose that token. The token changes when the owner forgets its refusals, so they are final without a record.
    """

    id: Bytes16
    number: Natural = 0  # of the request that it answers; 0 if it reports a change
    token: Token
    version: Natural  # increases while `token` stays the same
    status: Status
    task: TaskId = ""  # the ID of the owner's task. In a refusal, that of an earlier request with the key
    permille: Annotated[int, Meta(ge=0, le=1000)] = 0
    note: Sentence = ""
    usage: Usage = NO_USAGE  # of the owner's task, its cleanup, and the tasks that they have called or started
    questions: Annotated[tuple[HostedQuestion, ...], Meta(max_length=MAX_WAITS)] = ()
    late: Annotated[tuple[QuestionId, ...], Meta(max_length=MAX_WAITS)] = ()  # the request's answers that went unused
    stream: StreamPosition | None = None  # where `written` starts
    written: StreamData = b""
    value: Value | None = None
    output: Value | None = None  # the exact output, if it cannot be derived from `value`
    error: Annotated[str, Meta(max_length=MAX_ERROR)] = ""
    error_code: ErrorCode = ""
    error_type: Annotated[str, Meta(max_length=MAX_ERROR_TYPE)] = ""
    may_retry: bool = False  # a new request with this key would run the task again
    stored: Natural = 0  # how many of the request's first messages the owner has
    receipts: Annotated[tuple[HostedReceipt, ...], Meta(max_length=MAX_MESSAGES)] = ()  # until they are acknowledged
    removals: Removals | None = None  # the IDs of those that the owner has applied to the session; None if unknown
    blocker: HostedTurn | None = None  # the caller's other request that this one waits for in its session
    may_spend: bool = False  # the request has ended, but `usage` can still grow
    ignored_fields: Sentence = ""  # unused; from a 0.11 owner, a warning about the input
    has_replay_warning: bool = False  # its text names the owner's steps
    blockage: Blockage | None = None
    hints: Hints = ""  # of `value`
    may_have_acted: bool = False  # the request was cancelled before its once-only action had an outcome
    # If set, the report only says that the owner has rerun the request with this key, and has a question.
    rerun_key: Annotated[str, Meta(max_length=128)] = ""
