"""Task events: what happens during a run, as its borrower sees it.

An event is sent and stored as a (kind, text) pair. For the kinds in `LINES`, the text is one line of output. For the
kinds in `KINDS`, it is the JSON encoding of one of this module's classes. Logs, and clients that do not ask for typed
events, receive the result of `as_line` instead.

A lender does not trust its agent, and a borrower does not trust its lender. Both nodes therefore decode and re-encode
every event.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from zenmesh.codes import plain
from zenmesh.common.consent import CONSENT, DURABLE

MAX_EVENT = 8192  # characters of a line, or of JSON
MAX_TODOS = 50
MAX_FIELDS = 8  # per question
MAX_OPTIONS = 12  # per field

Count = Annotated[int, Meta(ge=0, le=1 << 53)]
Call = Annotated[str, Meta(min_length=1, max_length=64)]  # identifies a tool call within one attempt
Name = Annotated[str, Meta(min_length=1, max_length=64, pattern=r"^[A-Za-z0-9_.:-]+\Z")]
Action = Literal["read", "edit", "delete", "move", "search", "execute", "think", "fetch", "other"]
Awaited = Literal["setup", "model", "rate_limit", "check"]
Pair = tuple[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class ToolStart:
    """A tool call begins. `text` is its title."""

    call: Call
    text: str
    action: Action = "other"
    command: str = ""
    path: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ToolOutput:
    """The tail of a running tool call's output, and the total number of lines printed."""

    call: Call
    output: str
    lines: Count = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ToolEnd:
    """A tool call has ended. `text` is its title. If it failed, `output` says why."""

    call: Call
    text: str
    failed: bool = False
    exit_status: Annotated[int, Meta(ge=-255, le=255)] | None = None
    output: str = ""
    lines: Count = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Diff:
    """A tool call has changed a file.

    `text` holds the start of the diff, but the line counts cover the whole diff.
    """

    call: Call
    path: str
    text: str
    added: Count = 0
    removed: Count = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Todo:
    """One item of a to-do list."""

    text: str
    status: Literal["pending", "in_progress", "completed"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Todos:
    """The agent's whole to-do list."""

    items: Annotated[tuple[Todo, ...], Meta(max_length=MAX_TODOS)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """The lender has started waiting for something. If `over` is true, the wait has ended.

    `text` gives details, such as the command that is running.
    """

    what: Awaited
    text: str = ""
    over: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """The total spending of all of the task's attempts so far. `usd` is an estimate, or None if no price is known."""

    input_tokens: Count
    output_tokens: Count
    usd: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Restart:
    """The task is continuing in a new process. Open tool calls and waits will not get an end event."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Partial:
    """An incomplete line of the agent's reply or, if `thought` is true, of its reasoning.

    The next `partial`, `text` or `thought` event replaces it.
    """

    text: str
    thought: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Said:
    """The borrower's message was delivered to the agent."""

    id: Name
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Option:
    """One answer that the agent suggests."""

    label: str
    description: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Field:
    """One part of a question. The answer is an option's label, several labels if `multiple` is set, or free text."""

    name: Name
    text: str
    options: Annotated[tuple[Option, ...], Meta(max_length=MAX_OPTIONS)] = ()
    multiple: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """A question from the agent. The agent waits for an answer until an `Answered` event closes the question."""

    id: Name
    text: str
    fields: Annotated[tuple[Field, ...], Meta(max_length=MAX_FIELDS)] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """A plan that the agent submits for approval, in Markdown. An `Answered` event closes it.

    If `text` is truncated, the preceding line events contain the full plan.
    """

    id: Name
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Answered:
    """A question or plan was closed. `approved` is None for a question, and for a plan that nobody reviewed."""

    id: Name
    text: str = ""
    approved: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Reviewed:
    """The review of the task's change is pending or has been decided. `text` is the lender's comment."""

    state: Name
    text: str = ""
    branch: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Asked:
    """A status update on a question that was sent to another project.

    `text` holds the question when it is sent, the answer when it is answered, or the error if it fails.
    """

    id: Name  # the ID of the question's task
    project: str
    text: str
    state: Literal["asked", "answered", "failed"] = "asked"
    commit: str = ""
    input_tokens: Count = 0
    output_tokens: Count = 0
    usd: float | None = None


Talk = Said | Question | Plan | Answered
Event = ToolStart | ToolOutput | ToolEnd | Diff | Todos | Wait | Cost | Restart | Partial | Talk | Reviewed | Asked

KINDS: Mapping[str, type[Event]] = {
    "tool_start": ToolStart,
    "tool_output": ToolOutput,
    "tool_end": ToolEnd,
    "diff": Diff,
    "todos": Todos,
    "wait": Wait,
    "cost": Cost,
    "restart": Restart,
    "partial": Partial,
    "said": Said,
    "question": Question,
    "plan": Plan,
    "answered": Answered,
    "review": Reviewed,
    "asked": Asked,
}
LINES = ("text", "thought", "tool", "stdout", "stderr")
STREAM = "stream"  # not an event: see `lending.protocol.borrower.streams.log`
TALK = ("said", "question", "plan", "answered")
OF_AGENTS = (*LINES, "tool_start", "tool_output", "tool_end", "diff", "todos", "partial", *TALK)
OF_LENDERS = (*OF_AGENTS, "wait")  # the kinds that a lender may send; only the borrower creates the rest

_NAMES = {type_: kind for kind, type_ in KINDS.items()}
_TAGS = r"\U000e0000-\U000e0fff"  # Unicode tag characters, which models read but people cannot see
_CONTROL = re.compile(rf"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069\ud800-\udfff{_TAGS}]")
_CUT = "…"


def escaped(text: str) -> str:
    """Return `text` with control characters escaped like `\\x1b`, except tabs and newlines."""
    return _CONTROL.sub(lambda found: found.group().encode("unicode_escape").decode(), text)


def encode(event: Event) -> Pair:
    """Encode an event as (kind, JSON). Its strings are escaped, and truncated until the JSON fits `MAX_EVENT`."""
    fields, most = msgspec.to_builtins(event, enc_hook=plain), MAX_EVENT
    while len(text := msgspec.json.encode(_fitted(fields, most), enc_hook=plain).decode()) > MAX_EVENT:
        most = most * 3 // 4
    return _NAMES[type(event)], text


def decode(kind: str, text: str | bytes) -> Event | None:
    """Decode a (kind, text) pair into an event. Return None for a plain output line or an invalid pair."""
    try:
        return msgspec.json.decode(text, type=KINDS[kind]) if kind in KINDS else None
    except (msgspec.MsgspecError, UnicodeError, RecursionError):
        return None


def checked(kind: str, text: str) -> Pair | None:
    """Sanitize an event from a lender by escaping and truncating it.

    Return None if the event is invalid, or is of a kind that lenders may not send.
    """
    if kind not in OF_LENDERS:
        return None
    if kind in LINES:
        return kind, escaped(text)[:MAX_EVENT]
    event = decode(kind, text)
    if event is None or (isinstance(event, Talk) and event.id.startswith((CONSENT, DURABLE))):
        return None
    return encode(event)


def as_line(kind: str, text: str) -> Pair | None:
    """Convert an event to a plain line. Return None for most kinds of event."""
    match decode(kind, text):
        case ToolStart(text=title):
            return "tool", title
        case ToolEnd(text=title, failed=True):
            return "tool", f"failed: {title}"
        case Asked(project=project, state=state):
            return "tool", f"question to {project}: {state}"
    return None if kind in KINDS or kind == STREAM else (kind, text)


def subject(kind: str, text: str) -> str:
    """Return a key that identifies what an event updates, such as a tool call or the cost, or "" if there is none.

    A newer event supersedes an older event with the same key.
    """
    match decode(kind, text):
        case ToolOutput(call=call) | ToolEnd(call=call):
            return f"call {call}"
        case Wait(what=what):
            return f"wait {what}"
        case Cost():
            return "cost"
        case Partial():
            return "partial"
    return ""


def _fitted(value: Any, most: int, name: str = "") -> Any:
    if isinstance(value, dict):
        return {key: _fitted(one, most, key) for key, one in value.items()}
    if isinstance(value, list | tuple):
        return [_fitted(one, most) for one in value]
    if not isinstance(value, str) or name in ("action", "status", "what"):
        return value
    if name in ("call", "id", "name"):
        return _CONTROL.sub("?", value)
    if len(text := escaped(value)) <= most:
        return text
    return _CUT + text[-most:] if name == "output" else text[:most] + _CUT
