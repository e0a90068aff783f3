"""The status of a node, its peers and the federation."""

from typing import Literal, NotRequired, TypedDict

from zenmesh.results.agents import PoolStatus
from zenmesh.results.common import Hash, Id, PeerId, ReportAnswer
from zenmesh.results.conversations import Waiting
from zenmesh.results.members import (
    BackupCopy,
    Fleet,
    Joining,
    MemberStatus,
    MemoryUsage,
    Quorum,
    Readiness,
    RelayStatus,
    SharedTasks,
    Swarm,
)
from zenmesh.results.projects import ChangeRequest
from zenmesh.results.proposals import WaitingProposal

LogState = Literal["LIVE", "CLOSED", "FORKED"]


class Peer(TypedDict):
    """A connection to a peer, or an attempt to connect."""

    peer_id: PeerId
    """The peer's libp2p ID."""
    swarm: str | None
    """The peer's swarm; null for a non-member."""
    state: Literal["connected", "established", "dialing", "waiting", "no-address"]
    """The connection status. `connected` precedes the handshake, and `established` follows it. `waiting` is between
    retries."""
    address: str | None
    """The peer's multiaddr; null if none is known."""
    inbound: bool
    """Whether the peer initiated the connection."""
    carried_by: str | None
    """The member, or `relay HOST:PORT`, that relays the connection; null if it is direct."""
    rtt_ms: float | None
    """The round-trip time, in milliseconds; null if not measured."""
    clock_offset_ms: int | None
    """The peer's clock minus this node's, in milliseconds; null if not measured."""
    since_s: int | None
    """The connection's age, in seconds; null if not connected."""
    score: float
    """The peer's reputation. 0 means no misbehavior, and a peer is banned at -50."""
    error: str | None
    """Why the last connection attempt failed; otherwise null."""


class Peers(TypedDict):
    """The result of `peers`."""

    peers: list[Peer]
    """This node's connections and connection attempts."""


class LogHead(TypedDict):
    """The latest record in a swarm's log, for the swarm's latest term."""

    term: int
    """The number of that term."""
    seq: int
    """The position of the last record."""
    head: Hash
    """The hash at the end of the log."""
    state: LogState
    """`LIVE` while the log can grow, `CLOSED` after its term ended, or `FORKED` if conflicting records were
    signed."""


class Handover(TypedDict):
    """The reason why governance has not yet been transferred from the federation's creator to the queens."""

    reason: str
    """What is blocking the transfer."""
    remedy: str
    """How to unblock it."""


class Consensus(TypedDict):
    """The state of the consensus protocol, as this node sees it."""

    governed_by: Literal["creator", "queens"]
    """Who makes decisions: the federation's creator alone, or the queens by consensus."""
    handover: Handover | None
    """Why the creator still governs; null if that does not apply."""
    view: int
    """The PBFT view number. It increases when the leader is replaced."""
    leader: str
    """The swarm that proposes the next block."""
    voting: bool
    """Whether this node votes on blocks."""
    pending: int
    """The number of transactions on this node that are waiting to be ordered."""
    submitted: int
    """The number of this node's own transactions that are not ordered yet."""
    open_proposals: int
    """The number of proposals that are open for voting."""
    protocol_version: int
    """The version of the governance rules in effect."""


class Applicant(TypedDict):
    """A swarm that is waiting for this node's operator to admit it."""

    swarm: str
    """The name to pass to `admit`."""


class Pairing(TypedDict):
    """A swarm that is pairing with this node to obtain a ticket."""

    swarm: str
    """The name that it claims. Only the code proves its identity."""
    code: str
    """The six-digit code, which must match the one shown on the joining node."""
    left_s: int
    """The seconds until the request expires."""


class Clone(TypedDict):
    """A swarm with two nodes that use the same keys, for example after a machine was cloned."""

    swarm: str
    """The affected swarm's name."""
    reason: str
    """A human-readable description of the conflict."""


class WithoutVote(TypedDict):
    """A non-voting member. It becomes a voter once the other members run `zenmesh federation admit`."""

    swarm: str
    """The member's name."""
    reason: str
    """Why it has no vote."""
    intended: bool
    """Whether it was deliberately invited without a vote, or its vote was removed."""


class Sync(TypedDict):
    """The progress of syncing the replicated memory."""

    received: int
    """The number of write batches received since this node was last in sync with a peer."""
    expected: int
    """The total number of write batches to receive. Both counts are 0 when no sync is in progress."""


class TaskCounts(TypedDict):
    """The number of tasks in each state."""

    tasks_queued: int
    """The number of submitted tasks that are waiting to start."""
    tasks_running: int
    """The number of submitted tasks that are running."""
    tasks_done: int
    """The number of submitted tasks that succeeded."""
    tasks_failed: int
    """The number of submitted tasks that failed."""
    tasks_cancelled: int
    """The number of submitted tasks that were cancelled."""


class Work(TaskCounts):
    """Counts of this node's tasks and agents."""

    agents: int
    """The number of agents on this node."""
    agents_busy: int
    """The number of agents that are running a task."""
    draining: bool
    """Whether the node is draining, and so is not accepting new tasks."""
    tokens_lent: NotRequired[int]
    """The tokens spent on the node's own agents."""
    tokens_borrowed: NotRequired[int]
    """The tokens spent by tasks that the node submitted."""


class _Aged(TypedDict):
    age_s: float
    """The seconds since the member reported this."""


class MemberActivity(_Aged):
    """The current activity of a member's node."""

    lifecycle: str
    """The node's lifecycle state, as in `status`."""
    height: int
    """The height of the node's latest block."""
    uptime_s: int
    """The seconds since the node started."""
    load: float
    """The fraction of its agents that are busy, from 0 to 1."""
    agents: int
    """The number of agents on the node."""
    agents_busy: int
    """The number of agents that are running a task."""
    draining: bool
    """Whether the node is draining, and so is not accepting new tasks."""
    tasks_queued: int
    """The number of submitted tasks that are waiting to start."""
    tasks_running: int
    """The number of submitted tasks that are running."""
    lent: dict[str, int]
    """The number of its agents that each borrower is using, by swarm name."""
    links: int
    """The number of its peer connections."""
    carried: dict[str, str]
    """For each swarm that it reaches over a relayed connection, the relaying member or relay."""
    unlinked: list[str]
    """The members that it is not connected to."""


class AvailablePool(TypedDict):
    """A member's pool of agents of one type, and how many of them are available."""

    type: str
    """The agent type."""
    total: int
    """The number of agents in the pool."""
    free: int
    """The number of agents that are available."""


class MemberAvailability(_Aged):
    """A member's available agents."""

    pools: list[AvailablePool]
    """The member's pools that this swarm may borrow from."""


class MemberMetrics(_Aged):
    """A member's task and token totals."""

    tasks_done: int
    """The number of submitted tasks that succeeded."""
    tasks_failed: int
    """The number of submitted tasks that failed."""
    tokens_borrowed: int
    """The tokens spent by tasks that the node submitted."""
    tokens_lent: int
    """The tokens spent on the node's own agents."""


class MemberReport(Swarm):
    """The status report that a member provides about itself."""

    answer: ReportAnswer
    """How the member responded. `refused` means that this swarm lacks permission; `unsupported`, that its node is too
    old."""
    status: MemberActivity | None
    """Its current activity; null if not reported."""
    availability: MemberAvailability | None
    """Its available agents; null if not reported."""
    metrics: MemberMetrics | None
    """Its task and token totals; null if not reported."""


class FederationTotals(TypedDict):
    """Totals across the members that responded."""

    agents: int
    """The number of agents on their nodes."""
    agents_busy: int
    """The number of agents that are running a task."""
    tasks_queued: int
    """The number of submitted tasks that are waiting to start."""
    tasks_running: int
    """The number of submitted tasks that are running."""
    tasks_done: int
    """The number of submitted tasks that succeeded."""
    tasks_failed: int
    """The number of submitted tasks that failed."""
    tokens: int
    """The tokens spent on their agents."""


class FederationStatus(TypedDict):
    """The status reports of all members of the federation."""

    members: list[MemberReport]
    """One report for each member."""
    totals: FederationTotals
    """The totals across the members that responded."""


class Status(Swarm):
    """A node's full status."""

    waiting_for_you: NotRequired[list[Waiting]]
    """The conversations that need your attention. Added by `zenmesh status`."""
    requests: NotRequired[list[ChangeRequest]]
    """The open change requests that this node has sent or received. Added by `zenmesh status`."""
    project: str
    """The project name that this swarm registered with."""
    peer_id: PeerId
    """This node's libp2p peer ID."""
    addresses: list[str]
    """This node's multiaddrs, each ending in `/p2p/PEER_ID`."""
    lifecycle: Literal["INIT", "DISCOVERING", "CONNECTING", "SYNCING", "OPERATIONAL", "RECOVERING"]
    """The node's startup or recovery phase. `OPERATIONAL` means that it is ready."""
    lifecycle_reason: str
    """A human-readable explanation of `lifecycle`."""
    waiting_for: NotRequired[list[str]]
    """The members or addresses that the node is waiting for, while it is not `OPERATIONAL`."""
    federation_id: Hash | None
    """The federation's ID, in hex; null if it is not known yet."""
    federation_name: str | None
    """The federation's display name; null before the node has joined."""
    role: Literal["queen", "backup", "observer", "applicant"]
    """The node's role in its swarm. `applicant` means that it has not joined a federation yet."""
    term: int
    """The number of this swarm's current term; 0 before the node has joined."""
    read_only: str | None
    """Why this node cannot write; null if it can."""
    needs_recovery: NotRequired[str]
    """Why the federation cannot decide although its voters are running. Present only if it must be recovered."""
    superseded_by: NotRequired[str]
    """The name of the recovered federation that this node should join. Present only until the node has moved."""
    memory_usage: NotRequired[MemoryUsage]
    """The size of the shared memory. Only present on a member."""
    federation: NotRequired[FederationStatus]
    """The reports of all members. Added by `zenmesh status --all`."""
    members: list[MemberStatus]
    """The current members, as this node sees them."""
    pools: NotRequired[list[PoolStatus]]
    """The sandbox status of this node's pools."""
    peers: list[Peer]
    """This node's connections and connection attempts."""
    relays: NotRequired[list[RelayStatus]]
    """The relays that this node uses."""
    state_root: Hash | None
    """A hash of the replicated memory, equal on nodes that are in sync; null before the node has joined."""
    version_vector: dict[str, LogHead]
    """How much of each swarm's log this node has, by swarm name."""
    epoch: int
    """A counter that increases when the membership changes."""
    height: int
    """The height of this node's latest block."""
    quorum: Quorum | None
    """Whether enough voters are reachable to make decisions; null before the node has joined."""
    consensus: NotRequired[Consensus | None]
    """The leader, view and pending transactions, if the node reports them."""
    fleet_machines: NotRequired[list[Id]]
    """The IDs of the swarms that have proved this node's fleet secret. Only present if it has one."""
    fleet: NotRequired[Fleet]
    """This node's role in its fleet. Only present on a member that has a fleet secret."""
    shared_tasks: NotRequired[SharedTasks]
    """Where the fleet's shared tasks are served. Only present in a fleet."""
    readiness: NotRequired[Readiness]
    """The result of the readiness check. Only present on a member."""
    pending_join: Joining | None
    """This node's own request to join; null once it is a member."""
    pending_joins: list[Applicant]
    """The swarms that are waiting for this node's operator to admit them."""
    pairings: NotRequired[list[Pairing]]
    """The swarms that are asking this node for a ticket."""
    without_vote: list[WithoutVote]
    """The members that have no vote, with the reasons."""
    proposals: NotRequired[list[WaitingProposal]]
    """Up to 8 open proposals. Those that need this node's vote are listed first."""
    sync: Sync
    """The progress of syncing the replicated memory."""
    uptime_s: int
    """The seconds since the node started."""
    counters: dict[str, int]
    """Diagnostic event counts since the node started, by name."""
    warnings: list[str]
    """Warnings to show to the user."""
    warning_codes: NotRequired[list[str]]
    """The code of each entry in `warnings`, in the same order."""
    rss_bytes: int
    """The resident memory of the node's process, in bytes."""
    cpu_s: float
    """The CPU time used since the node started, in seconds."""
    pid: int
    """The node's process ID."""
    mdns_problems: list[str]
    """Errors that affect mDNS discovery."""
    clones: NotRequired[list[Clone]]
    """The swarms that were seen with duplicate nodes in the last three minutes."""
    slow_sync_s: NotRequired[float | None]
    """The duration of the slowest recent disk write, in seconds; null unless the disk is slow."""
    pools_problem: NotRequired[str]
    """Why a pool of the pools file is not serving, which fails `/readyz/pools`. Omitted if all of them are."""
    deployment: NotRequired[str]
    """How far a deployment has come in checking the unfinished tasks. Omitted unless one is doing that."""
    features: NotRequired[list[str]]
    """The optional protocol features that the node supports."""
    work: NotRequired[Work]
    """Counts of this node's tasks and agents."""
    reviews: NotRequired[int]
    """The number of changes that are waiting for this node's owner to review them."""
    blocked: NotRequired[list[str]]
    """The members that are blocked, or that have since joined through a blocked member."""
    trusted: NotRequired[list[str]]
    """The trusted lenders, which may run the tasks that name no lender. `*` means every member."""
    backups: NotRequired[dict[str, BackupCopy]]
    """The replication status of this queen's backups, by peer ID."""
    version: NotRequired[str]
    """The zenmesh version that the node is running."""
