"""Members, tickets, relays and takeovers."""

from typing import Annotated, Literal, NotRequired, TypedDict

from msgspec import Meta

from zenmesh.results.common import Hash, Hex, Id, PeerId
from zenmesh.results.memory import Written

CopyState = Literal["linked", "copying", "connecting", "unreachable", "too_old", "expired"]
JoinState = Literal["asking", "pending", "rejected"]
MemberState = Literal["LEARNER", "ACTIVE", "LEFT", "SUSPENDED", "QUARANTINED", "EXPELLED", "TAKING_OVER", "EXPIRED"]
PresentState = Literal["LEARNER", "ACTIVE", "SUSPENDED", "QUARANTINED", "TAKING_OVER", "EXPIRED"]


class Health(TypedDict):
    """The health of a member, based on whether its queen is responding."""

    state: Literal["active", "suspected", "failed", "suspended", "taking over", "quarantined", "expired"]
    """`active`, `suspected` and `failed` are this node's own view. The other states are recorded on the chain."""
    since_ms: int | None
    """When this state began; null while it is `active`."""
    accused_by: list[str]
    """The members that have reported the queen as failed."""


class Quorum(TypedDict):
    """The federation's quorum status: whether enough voters are reachable to make decisions."""

    rule: Literal["majority", "two-thirds"]
    """The share of the total weight that a decision requires."""
    state: Literal["QUORATE", "DEGRADED", "MINORITY"]
    """`QUORATE` if a quorum is reachable, `DEGRADED` if only more than half of the weight is, otherwise
    `MINORITY`."""
    reason: str
    """A human-readable explanation of `state`."""
    can: list[Literal["decide", "promise", "own"]]
    """What this node can currently do: `decide` on proposals, make a `promise` that needs no decision, and write and
    share its `own` memory."""
    remedy: str | None
    """How to restore the quorum; null if there is nothing to do."""
    weight: int
    """The reachable voting weight, including this node's."""
    needed: int
    """The weight that a decision requires."""
    total: int
    """The weight of all voters."""
    crash_faults_tolerated: int
    """How many voters can crash without blocking decisions."""
    byzantine_faults_tolerated: int
    """How many malicious voters the federation tolerates."""
    failure_tolerance: int
    """How many more voters can fail without blocking decisions, given the voters that this node can currently reach.
    It is 0 if there is no quorum."""


class BackupCopy(TypedDict):
    """The replication status of a backup: how far its copy of the queen's work lags behind."""

    state: CopyState
    """The replication status. While it is `copying`, the backup may be missing ended tasks. While it is
    `connecting`, the backup reaches too few voters to take over."""
    changes: int | None
    """The number of changes that the backup is missing; null if it has not responded since the queen started."""
    behind_s: float | None
    """An upper bound on the age of the oldest missing change, in seconds; null if unknown."""
    missing_directories: int
    """The number of task directories that could not be copied."""
    obstacle: NotRequired[str]
    """Why the other voters could not confirm a takeover now. Omitted if they could."""


class Backup(TypedDict):
    """A backup node, which can take over if its swarm's queen fails."""

    peer_id: str
    """The backup node's libp2p peer ID."""
    key: Hash
    """The public key that the backup signs with if it takes over."""
    rank: int
    """The backup's position in the failover order. The lowest rank is first."""
    expires_ms: int
    """When the backup's authorization expires."""
    eligible: NotRequired[bool]
    """Whether the voters would let the backup take over if the queen failed now."""
    copy: NotRequired[BackupCopy]
    """The replication status. Added by `zenmesh backup add` and `backup list` on the queen's node."""


class Swarm(TypedDict):
    """A swarm's name and ID."""

    swarm: str
    """The swarm's name."""
    swarm_id: Id
    """The swarm's ID, in hex."""


class _Member(Swarm):
    project: str
    """The project name that the member registered with."""
    health: Health | None
    """Whether its queen is alive; null if the member has no vote, or the creator governs."""
    weight: int
    """The member's voting weight."""
    term: int
    """The number of its current queen's term, starting at 1."""
    peer_id: PeerId
    """The libp2p peer ID of its queen's node."""


class Member(_Member):
    """A current or former member of the federation."""

    state: MemberState
    """The membership status. `LEARNER` means admitted, but without a vote yet."""
    backups: list[Backup]
    """The member's backup nodes, in failover order."""
    certified_weight: int
    """The weight in its certificate, before the cap on weights is applied."""
    inviter: str | None
    """The swarm that invited it; null if it joined without a ticket."""
    expires_ms: int
    """When its certificate expires."""
    in_reach: bool
    """Whether it has responded to this node recently."""
    queen_key: Hash
    """The public key that signs for the swarm in this term."""
    version: str | None
    """The zenmesh version that its node last reported; null if it has never connected."""
    may_return: NotRequired[bool]
    """True for a fleet's expired worker, which is LEFT but can rejoin by itself. Absent for other members."""


class Members(TypedDict):
    """The federation and its members."""

    federation_id: Hash
    """The federation's ID, in hex."""
    federation_name: str
    """The federation's display name."""
    governed_by: Literal["creator", "queens"]
    """Who makes decisions: the federation's creator alone, or the queens by consensus."""
    epoch: int
    """A counter that increases when the membership changes."""
    height: int
    """The height of this node's latest block."""
    quorum: Quorum
    """Whether enough voters are reachable to make decisions."""
    members: list[Member]
    """The current and former members."""
    warnings: list[str]
    """Warnings to show to the user."""
    warning_codes: list[str]
    """The code of each entry in `warnings`, in the same order."""


class Invitation(TypedDict):
    """A ticket that lets one swarm join the federation."""

    ticket: Annotated[str, Meta(pattern="^zm1[1-9A-HJ-NP-Za-km-z]+$")]
    """The secret ticket to pass to `zenmesh join`."""
    federation: str
    """The federation's name."""
    expires_ms: int
    """When the ticket expires."""
    votes: bool
    """Whether the new member can vote immediately."""
    note: str | None
    """What the new member must wait for before it can vote; otherwise null."""
    reach: NotRequired[Literal["machine", "private", "ipv6", "public", "relay"]]
    """From where the addresses in the ticket can be reached."""
    reach_note: str | None
    """What to do if the new member is outside that range; otherwise null."""
    wait_note: str | None
    """Which members a new swarm would currently have to wait for; null if none."""
    id: Id
    """The ticket ID, for `ticket/revoke`. It is not secret."""


class SharedSalvage(TypedDict):
    """The progress of copying the surviving voters' shared tasks."""

    done: bool
    """Whether this node has the newest copy that it can get."""
    complete: bool
    """Whether that copy has every acknowledged change, and the old federation can make no more."""
    read: list[str]
    """The nodes whose copies were compared, including this one."""
    missing: list[str]
    """The voters that are unreachable or have a different secret."""


class UnusedTicket(TypedDict):
    """A ticket that has not been used yet and is still valid."""

    id: Id
    """The ticket ID, for `ticket/revoke`."""
    made_ms: int
    """When the ticket was created."""
    expires_ms: int
    """When the ticket expires."""
    no_vote: bool
    """Whether the ticket admits a member without a vote."""


class UnusedTickets(TypedDict):
    """The result of `ticket/list`."""

    tickets: list[UnusedTicket]
    """This node's unused tickets, oldest first."""


class TicketRevoked(Written):
    """Confirmation that a ticket's revocation was written to this swarm's log."""

    id: Id
    """The ID of the revoked ticket."""
    offline: list[str]
    """Offline voters, which accept the ticket until they receive the revocation."""
    older: list[str]
    """Voters that accept the ticket until they upgrade zenmesh."""


class RelayStatus(TypedDict):
    """A relay that this node uses."""

    name: str
    """The relay's `HOST:PORT`."""
    address: str
    """The relay's multiaddr."""
    peer_id: PeerId
    """The relay's libp2p peer ID."""
    connected: bool
    """Whether this node is connected to the relay."""
    error: str | None
    """Why the last connection attempt failed; otherwise null."""
    error_code: str | None
    """The code of `error`; null if there is none."""
    checks_members: bool
    """Whether the relay knows this federation's current members."""
    dropped_by: NotRequired[list[str]]
    """The members that have dropped the relay."""


class RelayDropped(Written):
    """Confirmation that this swarm has dropped a relay. All nodes stop using it once enough voters drop it."""

    name: str
    """The relay's `HOST:PORT`."""
    peer_id: PeerId
    """The relay's libp2p peer ID."""
    dropped_by: list[str]
    """The members that have dropped the relay."""
    missing: int
    """How many more voters must drop the relay before all nodes stop using it."""


class RelaysReloaded(TypedDict):
    """The result of reloading the relays from config.toml."""

    configured: int
    """The number of relays that are now configured."""


class DialBack(TypedDict):
    """The result of a reachability test in which one relay or member tried to connect to this node."""

    peer_id: PeerId
    """The peer ID of that relay or member."""
    seen_at: str
    """This node's IP address, as seen by that peer."""
    ports: list[int]
    """The ports that the peer tried at that address."""
    reached: list[int]
    """The ports on which this node responded."""


class Reachability(TypedDict):
    """Whether other members and relays can connect to this node."""

    answers: list[DialBack]
    """One result for each relay or member that responded."""


class MemoryUsage(TypedDict):
    """The size of this node's copy of all swarms' logs."""

    entries: int
    """The number of entries."""
    bytes: int
    """The total size of the entries."""


class SharedTasks(TypedDict):
    """The leader of a fleet's shared tasks."""

    leader: str | None
    """The name of the voter that schedules shared tasks; null until the first one is submitted."""
    term: int
    """A number that increases with each new leader."""
    serving: bool
    """Whether the leader has taken over and is connected to this node."""
    awaits_leader: NotRequired[bool]
    """True if this node has shared tasks although `leader` is null, as after a recovery."""


class Fleet(TypedDict):
    """This node's role in a fleet, which is a group of machines that join using a shared secret."""

    expect: int
    """The number of machines that are expected to vote; 0 if not specified."""
    admits: bool
    """Whether this node is a voter, and so admits machines that have the secret."""
    autopilot: bool
    """Whether autopilot is enabled on this node."""


class Readiness(TypedDict):
    """Whether a rolling update can continue after starting this node, as reported by `/readyz`."""

    ready: bool
    """Whether this node has its intended role, and the next machine can safely be stopped."""
    reason: str | None
    """What the node is waiting for; null if it is ready."""
    awaits_vote: bool
    """Whether this node was started with `--autopilot` while a voter was missing, and is waiting to replace it."""


class Joining(TypedDict):
    """The status of this node's request to join a federation."""

    state: JoinState
    """`asking` while contacting a member, `pending` while waiting for approval, or `rejected`."""
    reason: str
    """A human-readable explanation of `state`."""
    code: NotRequired[str]
    """The pairing code to pass to `zenmesh federation admit --code` on the member's node."""


class Admitted(TypedDict):
    """Confirmation that this node's operator has approved a swarm's admission."""

    admitted: str
    """The name of the approved swarm."""
    state: Literal["admitted", "approved"]
    """`admitted` if the approval took effect, or `approved` if other queens must also approve."""
    height: int
    """The height of this node's latest block."""


class PairingAdmitted(TypedDict):
    """Confirmation that a ticket was issued to a swarm that is pairing with this node."""

    admitted: str
    """The name of the invited swarm."""
    state: Literal["invited"]
    """Always `invited`. The swarm joins once it has also confirmed the code."""
    height: int
    """The height of this node's latest block."""
    note: str | None
    """Why the new member cannot vote immediately; otherwise null."""
    wait_note: str | None
    """Which members a new swarm would currently have to wait for; null if none."""


class Left(Swarm):
    """Confirmation that this swarm has left the federation."""

    state: Literal["LEFT"]
    """Always `LEFT`."""
    height: int
    """The chain height after the swarm left."""
    others_know: bool
    """Whether another member has that block, so that this node can be stopped safely."""


class Resigned(Swarm):
    """Confirmation that this swarm has given up its vote."""

    state: str
    """The swarm's new membership status, as in `members`."""
    height: int
    """The chain height after the swarm resigned."""
    others_know: bool
    """Whether a voter has that block, so that this node can be stopped safely."""


class Renewed(TypedDict):
    """This swarm's new certificate."""

    swarm: str
    """This swarm's name."""
    term: int
    """The term that the certificate is for."""
    state: str
    """The swarm's membership status, as in `members`."""
    expires_ms: int
    """When the new certificate expires."""
    height: int
    """The chain height after the renewal."""
    backups: list[Backup]
    """The backup nodes that the certificate lists."""


class Switched(TypedDict):
    """The result of a planned switch to a backup."""

    swarm: str
    """This swarm's name."""
    term: int
    """The term that has begun."""
    queen: str
    """The new queen's peer ID."""


class TakeoverPlan(TypedDict):
    """The plan for the members to take over governance from a lost creator."""

    federation_id: Hash
    """The federation's ID, in hex."""
    federation_name: str
    """The federation's display name."""
    height: int
    """The height of the takeover block."""
    parent: Hash
    """The hash of the previous block."""
    hash: Hash
    """The hash of the takeover block. It is the same on every node, given the same supporters."""
    creator: str
    """The name of the lost creator's swarm."""
    supporters: list[str]
    """The swarms that govern after the takeover."""
    learners: list[str]
    """The swarms that have no vote until their nodes are seen to be alive."""
    out_of_reach: list[str]
    """Unreachable members, which may have a later block."""
    needed: int
    """How many members must sign."""
    members: list[Swarm]
    """The swarms whose root keys may sign."""


class TakeoverDraft(TakeoverPlan):
    """A takeover plan, with the block that the members must sign with their root keys."""

    block: Hex
    """The encoded takeover block, in hex."""


class TakenOver(TypedDict):
    """The result of a completed takeover, after which the members' queens govern the federation."""

    height: int
    """The chain height after the takeover."""
    signed_by: list[str]
    """The swarms whose root keys signed the block."""
    voters: list[str]
    """The swarms that now govern."""


class Capabilities(TypedDict):
    """The capabilities that a swarm announces."""

    worker_types: list[str]
    """The agent or worker types that the swarm provides."""
    max_workers: int
    """The maximum number of workers that it can run."""
    current_load: float
    """Its load, from 0 to 1."""
    memory_available: int
    """The available memory on its machine, in bytes."""


class Announced(TypedDict):
    """Confirmation that the node is announcing the given capabilities."""

    ends_ms: int
    """When the node reverts to announcing its own pools."""


class MemberStatus(_Member):
    """A member, as this node sees it."""

    state: PresentState
    """The membership status. `LEARNER` means admitted, but without a vote yet."""
    connected: bool
    """Whether this node is connected to the member. Always true for its own swarm."""
    seq: int
    """The position of the last record that this node has from the member's log."""
    height: int | None
    """The chain height that the member last reported; null if it is not connected."""
    capabilities: Capabilities | None
    """What the member announces; null if no announcement was received."""
