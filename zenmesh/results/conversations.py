"""Conversations and their turns."""

from typing import Literal, NotRequired, TypedDict

from zenmesh.results.tasks import ModelCost, TaskInfo, Tokens

WaitingKind = Literal["not_applied", "failed", "decided_alone", "plan", "request", "question"]


class ConversationInfo(TypedDict):
    """A conversation: a series of tasks that share one history."""

    id: str
    """The conversation ID, which is the task ID of its first turn."""
    title: str
    """The beginning of the first prompt."""
    repository: str | None
    """The name of the directory that was sent; null if there was none."""
    type: str
    """The agent type."""
    swarm: str | None
    """The most recent lender; null if there is none yet."""
    turn_count: int
    """The number of turns so far."""
    last_turn: TaskInfo
    """The latest turn, without its result."""
    last_work: TaskInfo | None
    """The latest turn that has files to apply, without its result; null if there is none."""
    started_ms: int
    """When the first turn was submitted."""
    updated_ms: int
    """When the conversation was last active."""
    usage: Tokens | None
    """The model tokens used by all turns; null if there were none."""
    cost: ModelCost | None
    """The estimated model cost of all turns; null if no tokens were used."""
    directory: NotRequired[str | None]
    """The local directory that the files came from; null if unknown. Added by the client."""
    applied: NotRequired[bool | None]
    """Whether the changes were applied; null if there are none, or they are no longer stored. Added by the client."""
    branch: NotRequired[str | None]
    """The git branch of the last turn, or an empty string for a detached HEAD. Added by the client."""


class Waiting(TypedDict):
    """An item in a conversation that needs the user's attention."""

    conversation: str
    """The conversation ID. For a worker's question, the task ID."""
    title: str
    """The beginning of the conversation's first prompt."""
    repository: str | None
    """The name of the directory that was sent; null if there was none."""
    kind: WaitingKind
    """What needs attention: unapplied changes, a failure, unanswered questions, a plan to approve, the outcome
    of a change request, or a worker's open question."""
    text: str
    """A human-readable description."""
    since_ms: int
    """When the turn ended, or the question was asked."""
    command: str
    """The shell command that handles the item."""


class ConversationList(TypedDict):
    """One page of conversations."""

    conversations: list[ConversationInfo]
    """The conversations, most recently active first."""
    next: int | None
    """The cursor to pass as `before` for older conversations; null on the last page."""


class Turn(TaskInfo):
    """One turn of a conversation. Each turn is a task, and the agent's reply is in `result`."""

    prompt: str
    """The turn's prompt, truncated to 32,000 bytes."""


class ConversationTurns(ConversationInfo):
    """A conversation with its turns."""

    turns: list[Turn]
    """The most recent turns that fit in 16 MiB, oldest first."""
    requested: NotRequired[list[TaskInfo]]
    """All turns of the change requests that the agent made to other projects."""
    features: NotRequired[list[str]]
    """The optional protocol features that the node supports, as in `status`."""


class ExportedConversation(TypedDict):
    """A session of your local coding agent, created from the messages of a zenmesh conversation."""

    conversation: str
    """The ID of the exported conversation."""
    program: str
    """The coding agent's preset."""
    session: str
    """The session ID in that coding agent."""
    file: str
    """The path of the session file that was written."""
    messages: int
    """The number of exported messages."""
    command: str
    """The shell command that resumes the session."""
    warnings: list[str]
    """Warnings to show to the user."""
