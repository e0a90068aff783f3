"""Agents, their pools, and the offers of other members."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from msgspec import Meta

from zenmesh.results.common import Cost, Id, ReportAnswer
from zenmesh.results.projects import OfferedProject

AgentState = Literal["starting", "free", "leased", "busy", "booked"]
# The class syntax does not allow keywords as field names.
_For = TypedDict("_For", {"for": Annotated[str | None, Meta(description="The borrower; null if there is none.")]})


class _Abilities(TypedDict, total=False):
    coding_agent: str | None
    """The coding agent's preset, or `acp`; null for other kinds of agent, or if not reported."""
    abilities: list[str]
    """The supported features: any of `steer`, `questions`, `plan`, `model`, `effort`, `images` and `documents`."""
    models: list[str]
    """The models that a task may select, default first. If empty, any that the agent supports."""
    efforts: list[str]
    """The reasoning efforts that a task may select. If empty, any that the agent supports."""
    about: str | None
    """The lender's description of what the agents are for; null if there is none."""
    works_on: bool
    """Whether the agents work on the lender's own project. The lender reviews each change."""
    hosted: bool
    """Whether other swarms' tasks run as the lender's own, which keeps their steps and approvals with the lender."""
    trusted: NotRequired[bool]
    """Whether the lender is trusted or in this node's fleet. Otherwise, only tasks that name it are sent there."""
    images: list[str]
    """The registries, repositories and digests that are allowed for a project's container image."""
    project: str | None
    """The name of the lender's project that the agents answer for or work on; otherwise null."""
    commit: str | None
    """That project's commit, ending in `-dirty` if there are uncommitted changes; otherwise null."""
    schema: str | None
    """The hash of the schema that `agents/schema` returns; null if the agents have not published one."""


class AgentSchema(TypedDict):
    """What an agent type accepts and returns. Its lender wrote the description and the schemas."""

    type: str
    """The agent type."""
    swarms: list[str]
    """The connected lenders that offer this type with this schema."""
    hash: str | None
    """The hash of the schema, which changes when the schema does; null if the agent has not published one."""
    description: str
    """The docstring of the agent's function. If the agent has no schema, the pool's `about` text."""
    input: dict[str, Any] | None
    """The JSON Schema of the task's input; null if the agent does not declare it."""
    output: dict[str, Any] | None
    """The JSON Schema of the task's result; null if the agent does not declare it."""


class Agent(_For, _Abilities):
    """One of this node's own agents."""

    swarm: str
    """The name of this node's swarm."""
    agent: str
    """The agent's name on this node."""
    type: str
    """The agent type."""
    state: AgentState
    """The agent's status. `leased` means held by a borrower but idle; `booked`, reserved for a booking."""
    task: str | None
    """The ID of the task that the agent is running; otherwise null."""
    cost: Cost
    """The price of one agent, in resource units per hour."""
    problem: str | None
    """Why the agent is unable to work; otherwise null. The node retries automatically."""
    problem_code: str | None
    """The code of `problem`; null if it has none."""


class Offer(_Abilities):
    """Agents of one type that another swarm lends."""

    swarm: str
    """The lender's name."""
    type: str
    """The agent type."""
    total: int
    """The number of agents in the pool; 0 while the lender's node is draining."""
    free: int
    """The number of agents that can be borrowed now."""
    failing: int
    """The number of agents that have crashed or cannot start."""
    assigned: int
    """The number of slots, busy or idle, in processes serving or draining for another borrower, such as `@fleet`."""
    cost: Cost
    """The price of one agent, in resource units per hour."""
    tags: list[str]
    """The labels that the lender gave the pool."""
    paused: str | None
    """Why lending is paused, for example because of lending hours or a quota; otherwise null."""
    resumes_ms: int | None
    """When lending resumes; null if it is not paused, or the time is unknown."""
    hosts: list[str] | None
    """The hosts that the agents may connect to, where `*` means any; null if not reported."""
    tools: list[str]
    """The programs that the lender lists as available."""


class RefusedHost(TypedDict):
    """A host that a task tried to connect to, but that the agent's pool does not allow."""

    host: str
    """The host that was refused."""
    command: str
    """The shell command that allows it."""


class PoolRequest(TypedDict):
    """Hosts and programs that a borrower's project requires, but that the pool does not provide."""

    needs: str
    """A description of what is missing."""
    remedy: str
    """The command that provides it, and what access that grants."""


class PoolImages(TypedDict):
    """The container images that projects may use in a pool."""

    allowed: list[str]
    """The allowed registries, repositories and digests."""
    stored: dict[str, int]
    """The size in MiB of each allowed image that is unpacked on this node."""
    limit_mib: int
    """The storage limit for images, in MiB."""
    problem: str | None
    """Why no images are offered; otherwise null."""


class PoolStatus(TypedDict):
    """One of this node's pools, with the sandbox that is actually in effect."""

    type: str
    """The agent type."""
    isolation: Literal["closed", "open", "none"]
    """The sandbox mode. `closed` hides the lender's files and network, `open` does not, and `none` means no
    sandbox."""
    problem: str | None
    """Why the sandbox is unavailable; otherwise null."""
    remedy: str | None
    """How to fix `problem`; otherwise null."""
    refused_hosts: NotRequired[list[RefusedHost]]
    """Hosts that tasks tried to connect to, but that the pool does not allow."""
    images: NotRequired[PoolImages]
    """The pool's container images."""
    notes: NotRequired[list[str]]
    """The access that the pool kept in an upgrade, and what its gateway removed from requests or could not meter."""
    requests: NotRequired[list[PoolRequest]]
    """What borrowers' projects required, but the pool does not provide."""
    release: NotRequired[str]
    """The ID of the current release. Only present if the pool runs a Python function."""


class Reloaded(TypedDict):
    """The pools that changed when the configuration was reloaded."""

    added: list[str]
    """The agent types of new pools."""
    changed: list[str]
    """The agent types of pools whose settings changed."""
    removed: list[str]
    """The agent types of pools that were removed."""
    needs_restart: NotRequired[bool]
    """Whether zenmesh's installed files have changed. If so, no agent starts until the node is restarted."""
    code_changed: NotRequired[list[str]]
    """The agent types whose code was edited. Each of their workers restarts after its current task."""
    unset_variables: NotRequired[list[str]]
    """The environment variables that the pools named in `deploy` pass to their agents, but the node does not have."""
    schema_warnings: NotRequired[list[str]]
    """Warnings about the unfinished tasks that the new code does not fit, or that could not be checked."""


class Unblocked(TypedDict):
    """The result of `lent/unblock`."""

    lifted: bool
    """Whether this node had inherited a block on that swarm."""


class TrustRemoved(TypedDict):
    """The result of `trust/remove`."""

    removed: bool
    """Whether this node had inherited that entry."""


class RecentRun(TypedDict):
    """A recent run on one of this node's agents. The node keeps the last 200 runs since it started."""

    agent: str
    """The agent's name on this node."""
    type: str
    """The agent type."""
    borrower: str
    """The swarm that submitted the task."""
    task: str
    """The task ID."""
    started_ms: int
    """When the run started."""
    ended_ms: int | None
    """When the run ended; null while it is running."""
    outcome: str | None
    """`done`, `failed`, `lost`, `stopped` or `moved`; null while it is running."""


class KnownPool(TypedDict):
    """A pool of agents that a member lends to this swarm, or was lending when that member was last seen."""

    type: str
    """The agent type."""
    total: int
    """The number of agents in the pool."""
    free: int | None
    """The number of agents that this swarm can borrow now; null if there is no current offer."""
    failing: int
    """The number of agents that have crashed or cannot start; 0 if that is not known."""
    allowed: bool
    """Whether the federation's policy allows this swarm to borrow this type."""
    cost: Cost
    """The price of one agent, in resource units per hour."""
    coding_agent: str | None
    """The coding agent's preset, or `acp`; null for other kinds of agent, or if not reported."""
    works_on: bool
    """Whether the agents work on the lender's own project. The lender reviews each change."""
    about: str | None
    """The lender's description of what the agents are for; null if there is none."""


class KnownAgent(_For):
    """One of a member's agents, as reported by that member."""

    agent: str
    """The agent's name on the member's node."""
    type: str
    """The agent type."""
    state: str
    """The agent's status, such as `starting`, `free`, `leased` or `busy`."""
    ends_ms: int | None
    """The latest time at which its lease ends; null if it is not leased."""


class KnownBooking(_For):
    """A booking of a member's agents, as reported by that member."""

    type: str
    """The agent type."""
    count: int
    """The number of booked agents."""
    starts_ms: int
    """When the booking starts."""
    ends_ms: int
    """When the booking ends."""


class MemberAgents(TypedDict):
    """One member's pools and agents. The member reports this information itself, and it is not verified."""

    swarm: str
    """The member's name."""
    swarm_id: Id
    """The swarm's ID, in hex."""
    connected: bool
    """Whether the member is connected. If not, `pools` shows what it last offered."""
    answer: ReportAnswer
    """How the member responded to the request for its agents."""
    load: float | None
    """The load on its agents or CPU cores, from 0 to 1; null if unknown."""
    memory_available: int | None
    """The available memory on its machine, in bytes; null if unknown."""
    pools: list[KnownPool]
    """The pools that it lends to this swarm."""
    agents: list[KnownAgent] | None
    """Up to 256 agents of those pools; null if the member did not respond."""
    bookings: list[KnownBooking] | None
    """The upcoming bookings of those pools; null if the member did not respond."""


class FederationAgents(TypedDict):
    """The agents of all members, limited to what this swarm may see."""

    members: list[MemberAgents]
    """One entry for each member."""


class ClosedPool(TypedDict):
    """A pool that this swarm cannot borrow from, because its lender only lends it to certain other swarms."""

    swarm: str
    """The lender's name."""
    type: str
    """The agent type."""


class Agents(TypedDict):
    """This node's agents, and the agents that other swarms offer it."""

    agents: list[Agent]
    """This node's own agents."""
    draining: bool
    """Whether the node is draining, and so is not accepting new tasks."""
    offers: list[Offer]
    """The pools that other swarms offer to this one."""
    projects: list[OfferedProject]
    """The projects that this swarm can ask."""
    without_access: list[ClosedPool]
    """The pools that members lend only to other swarms."""
    runs: list[RecentRun]
    """The last 200 runs on this node's agents since it started."""
    allowed_types: list[str] | None
    """The agent types that the policy allows this swarm to borrow; null if all are allowed."""
    federation: NotRequired[FederationAgents]
    """The agents of all members. Added by `zenmesh agents --all`."""
    pools: NotRequired[list[PoolStatus]]
    """The sandbox status of this node's pools."""
    schemas: NotRequired[list[AgentSchema]]
    """The schemas of the typed agents. Added by `zenmesh agents`."""
