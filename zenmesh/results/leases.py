"""Leases, bookings and migrations."""

from typing import Annotated, Literal, NotRequired, TypedDict

from msgspec import Meta

from zenmesh.results.common import Cost, Priority
from zenmesh.results.tasks import WorkChange

# The class syntax does not allow keywords as field names.
_From = TypedDict("_From", {"from": Annotated[str, Meta(description="The source swarm.")]})


class Lease(TypedDict):
    """A lease, which gives a borrower the right to use one agent."""

    lease: str
    """The lease ID."""
    type: str
    """The agent type."""
    swarm: str
    """The lender, or the borrower if the lease is listed in `lent`."""
    agent: str
    """The agent's name on the lender's node."""
    task: str | None
    """The ID of the task that the agent is running; otherwise null."""
    cost: Cost
    """The price of one agent, in resource units per hour."""
    ends_ms: int | None
    """When the lease ends; null if the agent is not held for a fixed time."""
    priority: Priority | None
    """The priority that the queens assigned, or else the requested one unless it is `normal`; otherwise null."""
    context: NotRequired[str | None]
    """What the borrower wants the agents for. Only reported on the lender's node."""


class _Window(TypedDict):
    """The fields that offers and bookings share: a number of agents and a time window.

    Times use this node's clock.
    """

    type: str
    """The agent type."""
    swarm: str
    """The lender, or the borrower if the booking is listed in `promised`."""
    count: int
    """The number of agents."""
    starts_ms: int
    """When the window starts."""
    ends_ms: int
    """When the window ends."""
    cost: Cost
    """The price of one agent, in resource units per hour."""


class WindowOffer(_Window):
    """A time window that a lender offers. An offer does not reserve any agents."""

    in_time: bool
    """False if the window starts later than requested."""


class Booking(_Window):
    """A reservation of a lender's agents for a time window."""

    booking: str
    """The booking ID."""
    state: Literal["booked", "open", "ended"]
    """`booked` before the window, `open` during it, and then `ended`."""
    reason: str | None
    """Why the booking ended early or is being withheld; otherwise null."""
    context: NotRequired[str | None]
    """What the borrower wants the agents for. Only reported on the lender's node."""


class BookingRefusal(TypedDict):
    """A lender that made no offer in response to a booking request."""

    swarm: str
    """The lender's name."""
    reason: str
    """Why it made no offer."""


class Negotiation(WorkChange):
    """The lenders' responses to a booking request, and what was booked."""

    bookings: list[Booking]
    """The bookings that were made."""
    offers: list[WindowOffer]
    """The windows that lenders offered, best first."""
    refusals: list[BookingRefusal]
    """The lenders that made no offer."""


class HeldLeases(TypedDict):
    """Agents that this node has leased."""

    leases: list[Lease]
    """One lease for each borrowed agent."""


class Leases(HeldLeases):
    """This node's leases and bookings, as a borrower and as a lender."""

    lent: list[Lease]
    """The leases that borrowers have on this node's agents."""
    bookings: list[Booking]
    """The bookings that this node has made with lenders."""
    promised: list[Booking]
    """The bookings that other swarms have made with this node."""


class Move(_From):
    """An ongoing or finished migration of an agent to another swarm."""

    id: str
    """The move ID."""
    agent: str
    """The agent's name on the source node."""
    to: str | None
    """The destination swarm; null until one is selected."""
    state: Literal["MOVING", "DONE", "ABORTED", "UNCERTAIN"]
    """The move's status. `UNCERTAIN` means that the destination stopped responding after the cutover."""
    step: Literal[
        "REQUEST", "VALIDATE", "ACCEPT", "PREPARE", "CHECKPOINT", "TRANSFER", "CONFIRM", "RELEASE", "ACTIVE"
    ]
    """The step of the migration protocol that the move has reached."""
    bytes: int
    """The number of bytes transferred so far."""
    total: int
    """The total number of bytes to transfer."""
    conversation: str | None
    """The conversation ID, if a conversation is moved between turns; otherwise null."""
    pause_ms: int | None
    """How long the agent was paused, in milliseconds; null unless the state is `DONE`."""
    cause: str | None
    """Why the move was aborted or is uncertain; otherwise null."""


class Moves(TypedDict):
    """The migrations of agents from this node to other nodes."""

    migrations: list[Move]
    """The moves, both in progress and ended."""


class Staying(TypedDict):
    """A task or conversation that cannot be moved off this node while it is draining."""

    agent: str | None
    """The agent's name; null for a conversation that is between turns."""
    conversation: str | None
    """The conversation ID; null for a running task."""
    borrower: str
    """The swarm that the work belongs to."""
    cause: str
    """Why the work cannot be moved."""


class Drain(Moves):
    """The progress of a drain, in which this node moves its work to other nodes."""

    draining: bool
    """Whether the node is draining, and so is not accepting new tasks."""
    working: int
    """The number of agents that are still running a task on this node."""
    moving: int
    """The number of moves in progress."""
    unstored: int
    """The number of once-only results that borrowers have yet to store. Their tasks wait for this node."""
    staying: list[Staying]
    """The work that cannot be moved."""
    results: int
    """The number of results that borrowers have not fetched yet."""
