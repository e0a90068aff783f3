"""A task's stored steps, from which a client can replay it."""

from typing import NotRequired, TypedDict


class StepRecord(TypedDict):
    """A step, a once-only action, or one of the worker library's own records."""

    name: str
    """Its name or key."""
    once: bool
    """Whether it is a once-only step or action."""
    done: bool
    """False for a once-only action that has started, and is not known to have finished."""
    value: str | None
    """The result as JSON text, in base64; null if it has none."""
    arguments: str
    """The hash of its arguments."""
    captures: NotRequired[str]
    """The hashes of the variables that its function used."""
    hints: NotRequired[str]
    """What the result's JSON cannot express, such as a model's unset fields; empty if there is nothing."""
    place: NotRequired[str]
    """The hashes of the code and the outcome that led to it, by which a replay notices another branch."""
    kind: str
    """What has stored it, such as `step`, `call` or `ask`."""
    failed: bool
    """Whether `value` describes a failure."""
    failed_in: str | None
    """For a failed call or a timeout, the ID of the only task that it applies to; otherwise null."""
    index: int
    """Its position among the task's steps."""


class OpenWait(TypedDict):
    """An open question, timer or wait for a message."""

    name: str
    """The name of its step."""
    arguments: str
    """The hash of the question."""


class TaskSteps(TypedDict):
    """A page of a task's stored steps, and the other data that its worker receives."""

    id: str
    """The task ID."""
    state: str
    """The task's state."""
    key: str
    """The value of `task.key`."""
    idempotency_key: str
    """The value from which `task.idempotency_key` derives its keys."""
    caller: str
    """The value of `task.caller`."""
    user: str | None
    """The value of `task.user`."""
    revision: NotRequired[int | None]
    """The value of `task.revision`; null if the task has not started. A 0.11 node omits it, which means 1."""
    session: str | None
    """The name of the task's session; null if it has none."""
    session_state: str | None
    """The state that the task starts from, as JSON text; null without a session, and after the first page."""
    superseded: str | None
    """The value of `task.session.superseded`, as JSON text; null without a session, and after the first page."""
    input: str | None
    """The input, in base64; null if it must be read with `task/input`, and after the first page."""
    json: bool
    """Whether the input is JSON text."""
    hints: NotRequired[str | None]
    """The hints of the input; null for a task that was submitted to a 0.11 node, and after the first page."""
    files: NotRequired[str | None]
    """The root hash of `task.dir`; null if it is empty."""
    saved_state: NotRequired[str | None]
    """The root hash of `task.state`, as the conversation's previous turn left it; null if there is none."""
    progress: NotRequired[str | None]
    """The root hash of the saved progress, which has the directories `state` and `out`; null if there is none."""
    after: NotRequired[list[dict[str, object]] | None]
    """The value of `task.after`; null while a dependency is unfinished, and empty after the first page."""
    is_request: bool
    """Whether the task is another swarm's request to a hosted agent."""
    is_uncertain: bool
    """Whether it may have performed once-only actions whose records are lost."""
    unavailable: str | None
    """Why the task cannot be replayed from these records; null if it can."""
    waits: list[OpenWait]
    """What the task is waiting for."""
    steps: list[StepRecord]
    """The records."""
    next: str | None
    """The cursor to pass as `after` for the next page; null on the last page."""
