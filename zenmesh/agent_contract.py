"""The limits and names that a Python worker and the nodes must agree on."""

from __future__ import annotations

import re
from dataclasses import dataclass

MAX_WRITE = 256 << 10  # bytes of JSON in one value of a stream
MAX_STREAM = 1 << 20  # bytes of JSON in one attempt, including a newline after each value
MAX_HINTS = 32 << 10  # characters that describe what a value's JSON cannot express, such as its unset fields
MAX_STEPS = 10_000  # per task
MAX_REVISION = 2**31 - 1
CANCELLING = 1 << 32  # as the `count` in the answer to a once-only step: look up each further step before it starts
MAX_STEP_BYTES = 128 << 20  # of all the results of a task
MAX_PAGES = 50_000  # of a task's history, which has a size limit of its own
MAX_WAITS = 32  # the open questions and named sleeps of one task, including its waits for messages
TOO_MANY_WAITS = f"a task can have at most {MAX_WAITS} open questions and named sleeps"
SESSION_STATE_TOO_LARGE = "the session's state exceeds the limit of 1 MiB as JSON: shorten it, or store it elsewhere"
MAX_SUPERSEDED = 100  # inputs in `task.session.superseded`
MAX_SUPERSEDED_BYTES = 256 << 10  # of their JSON
MAX_REPORTED_STEPS = 16  # the slow steps and retries of one task that a `steps` message lists
BACKOFF = "retry: "  # starts the text of the timer between two tries of a step. The step's name follows
MAX_MESSAGE = 256 << 10  # bytes of JSON
MAX_MESSAGES = 5_000  # per task. Each also counts as a step
MESSAGE_NAME = r"^[^\x00-\x1f\x7f-\x9f]{1,100}\Z"
FROM_CALLER = "caller:"  # the owner of a hosted agent puts this before the name of a message from the caller
INVALID_MESSAGE_NAME = "the name of a message must have 1 to 100 characters, and no control characters"
CALL_RESULT_TOO_LARGE = "its result exceeds the limit of 1 MiB for `task.call`"

MAX_DELAY_S = 366 * 24 * 3600  # of a started task

# The steps that zenmesh stores for its own use. They are ordinary step records, so every borrower, voter and backup
# keeps them, even if it does not know what they mean.
_RESERVED = "\x1fzenmesh:"
TIMER = f"{_RESERVED}timer:"  # starts the name of a question that only waits for its timeout
SESSION_STATE = f"{_RESERVED}session"  # reads the session's state, or offers the state to commit with the result
SUPERSEDED = f"{_RESERVED}superseded"  # reads the inputs of the tasks that this task has replaced in its session
AT_PLACE = f"{_RESERVED}place:"  # followed by a step's `place`: reads the names of the steps that have it
MAX_AT_PLACE = 16
NEW_KEY = f"{_RESERVED}new key"  # is found if no earlier task has had the key. A 0.11 borrower never finds it
STEPS_FROM = f"{_RESERVED}steps:"  # followed by an index: reads a page of the steps that were stored from there on
PAGED_KINDS = ("step", "streamed")  # the results of functions
MESSAGE = f"{TIMER}\x1fmessage:"  # starts the name of a message. A wait for one is a timer without a timeout
HISTORY = f"{_RESERVED}history:"  # starts the name of a page of the task's history
HAS_HANDLERS = f"{HISTORY}handlers"  # the worker has registered a cancellation handler
NEEDS_CURRENT_RELEASE = f"{HISTORY}exclusive"  # a 0.11 worker would misread the history, so it refuses it
CANCELLED = f"{HISTORY}cancelled"  # the borrower has started a task that runs those handlers
WARNING = f"{HISTORY}warning:"  # starts the name of a replay warning. A borrower that shows it answers with `found`
ACCEPTED = f"{HISTORY}accepted:"  # followed by a `warning_id`: a person has accepted that warning
MAX_WARNINGS = 20  # replay warnings that a task lists
MAX_WARNING = 1000  # characters


def read_revision(declared: object) -> int:
    """Return the `revision` of a `ready` message, or the default if it is missing or invalid."""
    return declared if type(declared) is int and 1 <= declared <= MAX_REVISION else 1


def page_name(number: int) -> str:
    return f"{HISTORY}{number}"


def warning_id(task_id: str, text: str) -> str:
    """Identify a task's replay warning. The ID alone would not, because all cleanups of a task share it.

    The hash ignores whitespace and escaping, which the borrower changes.
    """
    import hashlib

    plain = "".join(text.split()).encode("unicode_escape").replace(b"\\", b"")
    return f"{task_id}:{hashlib.sha256(plain).hexdigest()[:16]}"


def message_step(name: str, position: int) -> str:
    """Return the name of the step that holds a message. `position` counts the task's messages with this name."""
    return f"{MESSAGE}{position}:{name}"


def parse_message_step(step: str) -> tuple[str, int] | None:
    """The inverse of `message_step`. Return None for any other step."""
    found = re.fullmatch(rf"{MESSAGE}([0-9]{{1,9}}):([^\x00-\x1f]+)", step) if step.startswith(MESSAGE) else None
    return None if found is None else (found[2], int(found[1]))


def receipt_step(name: str, position: int) -> str:
    """Return the name of the step with which a worker reports that it has received or skipped a message."""
    return f"{HISTORY}receipt:{position}:{name}"


def is_reserved(name: str) -> bool:
    return name.startswith(_RESERVED)


def exceeded_limit(size: int, written: int) -> str:
    """Return the error for adding a value of `size` bytes to a stream of `written` bytes, or "" if it fits."""
    if size > MAX_WRITE:
        return f"a streamed value of {size:,} bytes exceeds the limit of {MAX_WRITE >> 10} KiB: write it in parts"
    if written + size + 1 > MAX_STREAM:
        return f"the task's stream exceeds the limit of {MAX_STREAM >> 20} MiB: return large output as files instead"
    return ""


@dataclass(slots=True)
class Tally:
    """The records that count towards a task's limits. Each `check` method returns an error, or ""."""

    repeatable: int = 0  # the steps that are not once-only
    records: int = 0
    size: int = 0
    pages: int = 0
    history_size: int = 0

    def check(self, size: int, *, is_history: bool) -> str:
        if is_history:
            return self._check_history(size)
        if self.records >= MAX_STEPS:
            return f"a task can store at most {MAX_STEPS:,} steps: split the work into subtasks"
        return self.check_size(size)

    def check_size(self, size: int) -> str:
        if self.size + size <= MAX_STEP_BYTES:
            return ""
        return (
            f"the steps of a task can store at most {MAX_STEP_BYTES >> 20} MiB: return smaller results, or split the"
            " work into subtasks"
        )

    def _check_history(self, size: int) -> str:
        if self.pages < MAX_PAGES and self.history_size + size <= MAX_STEP_BYTES:
            return ""
        return (
            f"a task's history of exceptions and concurrent steps is limited to {MAX_PAGES:,} writes and"
            f" {MAX_STEP_BYTES >> 20} MiB: split the work into subtasks, or catch repeated errors inside one step"
        )

    def add(self, size: int, *, is_history: bool) -> None:
        if is_history:
            self.history_size += size
            self.pages += 1
        else:
            self.size += size
            self.records += 1
