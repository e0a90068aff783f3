"""Shared memory and published messages."""

from typing import Any, Literal, NotRequired, TypedDict


class Written(TypedDict):
    """Confirmation that a write to the federation's memory has succeeded."""

    key: str
    """The key that was written."""
    swarm: str
    """The name of the swarm that wrote it."""
    term: int
    """The queen's term in which it was written."""
    seq: int
    """The write's position in the swarm's log."""
    durable: Literal[True]
    """Always true: the write is on this node's disk."""
    replicated: bool
    """Whether the node also waited until enough other members had stored the write."""


class Counted(Written):
    """Confirmation that a shared counter was incremented."""

    value: int
    """The counter's new value, as seen by this node."""


class Values(TypedDict):
    """The value of one key in each swarm's namespace."""

    key: str
    """The requested key."""
    values: dict[str, Any]
    """The JSON value in each swarm's namespace, by swarm name."""


class Value(TypedDict):
    """The value of a key in one swarm's namespace."""

    key: str
    """The requested key."""
    swarm: str
    """The swarm whose namespace was read."""
    value: Any
    """The stored JSON value."""


class SharedValue(TypedDict):
    """The value of a key in the namespace that all swarms share."""

    key: str
    """The requested key."""
    kind: Literal["value", "set", "count"]
    """Whether the key stores a plain value, a set or a counter."""
    value: Any
    """The JSON value, the set's elements, or the counter's total."""


class Keys(TypedDict):
    """The memory keys that begin with a given prefix."""

    prefix: str
    """The requested prefix."""
    keys: dict[str, list[str]]
    """The sorted keys, grouped by swarm. Shared keys are grouped by kind: `count`, `set` or `value`."""
    next: NotRequired[str]
    """The cursor to pass as `after` for the next page. Omitted on the last page."""


class MemoryChanges(TypedDict):
    """The watched keys that may have changed."""

    values: dict[str, Any]
    """The current value of each key."""
    removed: list[str]
    """The keys that no longer exist."""
    omitted: list[str]
    """The keys whose values did not fit in this response. Read them individually."""
    complete: bool
    """Whether `values` and `omitted` list all matching keys. If true, any other key no longer exists."""
    cursor: str
    """The cursor to pass in the next request."""


class Published(TypedDict):
    """Confirmation that published messages have been written to this node's disk."""

    topic: str
    """The topic of the messages."""
    count: int
    """The number of messages."""
    swarm: str
    """The name of the swarm that published them."""
    replicated: bool
    """Whether the node also waited until enough other members had stored them."""


class Delivery(TypedDict):
    """One item in a subscription: either a message, or a notice that some of a swarm's messages were missed."""

    kind: Literal["message", "gap"]
    """A gap means that messages were published here, but are no longer available."""
    swarm: str
    """The name of the publishing swarm. For a gap, `former members` means that the publishers are unknown."""
    id: NotRequired[str]
    """For a message: its unique ID, which is the same on every node."""
    topic: NotRequired[str]
    """For a message: its topic."""
    value: NotRequired[Any]
    """For a message: its JSON value."""
    missed: NotRequired[int | None]
    """For a gap: the number of missed messages on all topics, or null if it is unknown."""
    cursor: str
    """The cursor that resumes after this item."""


class MessagePage(TypedDict):
    """The next page of messages for a subscription."""

    items: list[Delivery]
    """The messages and gaps. Those of each swarm are in order."""
    start: str
    """The cursor that resumes before the first item."""
    cursor: str
    """The cursor to pass in the next request."""
