"""A task's input, output, events and log, and the results of retrying or removing tasks."""

from typing import Any, Literal, NotRequired, TypedDict

from zenmesh.results.tasks import MessageState, TaskEvent, TaskInfo, WorkChange


class TaskOutput(TypedDict):
    """The exact bytes that a task's program printed."""

    id: str
    """The task ID."""
    output: str | None
    """The output, in base64; null if it is not returned inline."""
    output_files: str | None
    """For large output, the root hash of a directory that contains the file `output`; otherwise null."""
    warnings: list[str]
    """Warnings to show to the user."""


class TaskMessage(TypedDict):
    """A message that was sent to a task."""

    name: str
    """The name that the worker passes to `task.receive`."""
    value: Any
    """The message."""
    key: str | None
    """Its idempotency key; null if it has none."""
    sent_ms: int
    """When it was stored."""
    state: MessageState
    """Whether the worker has received it. An invalid message was skipped, because it has the wrong type. A lost
    message never reached the backup that took over, which does not deliver it."""
    error: str | None
    """Why it is invalid, or which hosted agent's owner may have received a lost message; otherwise null."""


class MessageList(TypedDict):
    """A page of a task's messages."""

    messages: list[TaskMessage]
    """The messages, oldest first."""
    next: int | None
    """The cursor to pass as `after` for the next page; null on the last page."""


class TaskInput(TypedDict):
    """The input that a task was submitted with."""

    id: str
    """The task ID."""
    input: str | None
    """The input, in base64; null if it is not returned inline."""
    input_files: str | None
    """For a large input, the root hash of a directory that contains the file `input`; otherwise null."""
    json: bool
    """Whether the input is JSON text. Otherwise it is raw text or bytes."""


class RetriedTask(TypedDict):
    """What happened to one task that you asked to retry."""

    id: str
    """The ID of the failed task."""
    key: str
    """Its key, which the new task shares."""
    started: bool
    """Whether this request started a new task, or in a dry run, would start one."""
    retried_as: str | None
    """The ID of the task that runs it again, even if an earlier request started that task; otherwise null."""
    reason: str | None
    """Why the task cannot be retried; otherwise null."""


class Retried(WorkChange):
    """The result of retrying tasks."""

    started: int
    """The number of tasks that were started, or in a dry run, would be started."""
    tasks: list[RetriedTask]
    """One entry for each selected task."""


class Dismissed(WorkChange):
    """The result of dismissing tasks."""

    dismissed: int
    """How many of the tasks are now dismissed. The others had not failed."""


class TaskEvents(TypedDict):
    """The events that a task has produced after a given cursor."""

    id: str
    """The task ID."""
    events: list[TaskEvent]
    """The new events, oldest first."""
    next: int
    """The cursor to pass as `after` in the next request."""
    ended: bool
    """Whether the stream has ended, so that no more events will follow."""
    task: TaskInfo
    """The task's current state."""


class StreamItem(TypedDict):
    """A value in a task's stream, or a marker."""

    kind: Literal["value", "restart", "gap", "waiting"]
    """`restart` means that the following values replace the earlier ones. `gap` means that values are missing."""
    value: Any
    """The text or JSON value that the agent wrote. In `waiting`, the open question; null in other markers."""
    cursor: str
    """The position after this item, to pass as `after`."""


class StreamPage(TypedDict):
    """A part of a task's stream."""

    id: str
    """The task ID."""
    items: list[StreamItem]
    """The next items, oldest first."""
    ended: bool
    """Whether the task has ended and no more items follow."""
    state: str
    """The task's state. The stream is complete only if it ends in the state `DONE`."""
    more: NotRequired[bool]
    """Present and true if the page is full, so the node may already have further items."""
    seen: NotRequired[list[str]]
    """With `waiting`: the value to pass as `seen` in the next request."""
    reader: NotRequired[int]
    """In `task/stream-many`: the reader that this page is for."""


class StreamPages(TypedDict):
    """The next pages of a group's streams."""

    group: str
    """The group ID, to pass in the next request."""
    turn: int
    """The number of this response, to pass in the next request."""
    pages: list[StreamPage]
    """At most one page for each reader."""
    dropped: list[int]
    """The readers that have left the group because of an error, which `task/stream` reports."""


class CancelledBatch(WorkChange):
    """The result of cancelling a batch."""

    batch: str
    """The name that identifies the batch."""
    cancelled: int
    """The number of tasks that were cancelled."""


class LenderCopies(TypedDict):
    """A lender that was asked to delete its copies of removed tasks."""

    swarm: str
    """The lender's name."""
    copies: Literal["deleted", "asked", "unreachable", "too_old", "left"]
    """The status of the request. `deleted` means that the lender confirmed it. Otherwise the node keeps asking."""


class StandbyAsked(TypedDict):
    """The lender that was asked to pre-start an agent."""

    swarm: str | None
    """The lender's name; null if no lender with a free agent supports the request."""


class Removed(TypedDict):
    """The result of deleting finished tasks."""

    removed: int
    """The number of tasks that were removed, including subtasks."""
    bytes: int
    """The size of the removed tasks, in bytes."""
    lenders: list[LenderCopies]
    """The lenders of these tasks, and any lender that has not yet confirmed an earlier deletion."""
    warnings: list[str]
    """Warnings to show to the user."""


class TaskLog(TypedDict):
    """An agent's log for one task."""

    id: str
    """The task ID."""
    log: str
    """The last part of what the agent logged, separately from its answer."""
