"""The node's numbers: timing profiles and bounds, each with its unit and its reason.

Durations are microseconds (`wire.time.Instant` differences) unless the name says otherwise.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from consensus.bft.replica_state import ReplicaConfig
from consensus.governance.proposals import Choice
from consensus.governance.state import RULES
from consensus.secret import Secret
from mesh.protocol.agent_io import Pool
from mesh.protocol.commands import DEADLINE_FOR_PEOPLE_S
from mesh.protocol.messages import Capabilities
from wire.time import SECOND, seconds

DEFAULT_AGENTS = 5  # the most agents that one member may have at once, unless `set_policy` changed it
DEFAULT_DURATION_S = 2 * 3600


class ProfileName(StrEnum):
    """Timing presets: one building, the internet, or the slow pace of the original specification."""

    LAN = "lan"
    WAN = "wan"
    SPEC = "spec"


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The intervals and timeouts of a node."""

    probe: int  # one ping to each member per period; a lost one is noticed after one period
    missed_probes: int  # in a row: then a member is suspected, and after twice as many its link is dialled anew
    pings_per_second: int  # of one node; with more links the period over each is longer
    heartbeat: int  # signed digest on gossip
    announce: int  # repeat DISCOVERY on gossip without a change; each new link gets it anyway
    contact_window: int  # members silent for longer do not count as reachable
    redial_cap: int  # longest pause between two dials of one member
    sync_round: int  # periodic anti-entropy with a few random members
    fence: int  # a queen with backups stops after this time without a quorum: it may have been replaced
    rank_delay: int  # a backup waits this long for each backup ranked before it

    def period_of(self, links: int) -> int:
        """Return the ping interval of one link, given the number of links. The two ends take turns to ping."""
        return max(self.probe, links * SECOND // (2 * self.pings_per_second))

    def fence_of(self, members: int) -> int:
        """Return the fence timeout for a federation of this size. Pinging all members of a large one takes longer."""
        return max(self.fence, 3 * self.period_of(members))

    def guard_of(self, members: int) -> int:
        """Return how long a backup that took over waits for the old queen to fence itself. Its clock may run slow."""
        return self.fence_of(members) * 21 // 20


PROFILES: dict[ProfileName, Profile] = {
    ProfileName.LAN: Profile(
        probe=seconds(1),
        missed_probes=3,
        pings_per_second=16,
        heartbeat=seconds(5),
        announce=seconds(60),
        contact_window=seconds(5),
        redial_cap=seconds(1),
        sync_round=seconds(30),
        fence=seconds(5),
        rank_delay=seconds(1),
    ),
    ProfileName.WAN: Profile(
        probe=seconds(5),
        missed_probes=3,
        pings_per_second=2,
        heartbeat=seconds(30),
        announce=seconds(300),
        contact_window=seconds(30),
        redial_cap=seconds(30),
        sync_round=seconds(30),
        fence=seconds(60),
        rank_delay=seconds(5),
    ),
    ProfileName.SPEC: Profile(
        probe=seconds(30),
        missed_probes=3,
        pings_per_second=2,
        heartbeat=seconds(30),
        announce=seconds(300),
        contact_window=seconds(100),
        redial_cap=seconds(30),
        sync_round=seconds(30),
        fence=seconds(90),
        rank_delay=seconds(5),
    ),
}


ROUTINE = ("allocate_agents", "preempt_lease", "set_priority")  # changes of membership or weight are never routine


@dataclass(frozen=True, slots=True, kw_only=True)
class VotingPolicy:
    """A queen's automatic votes: by action, else by `default`. None leaves the vote to the operator.

    With `routine`, proposals about agents and priorities are approved if they are within the federation's policies.
    """

    rules: Mapping[str, Choice | None] = field(default_factory=dict)
    default: Choice | None = None
    routine: bool = False

    def choice(self, action: str) -> Choice | None:
        """Return the configured vote. None leaves it to the operator, unless the action is routine."""
        return self.rules.get(action, self.default)

    def is_routine(self, action: str) -> bool:
        """Return True if the action is approved without asking anybody."""
        return self.routine and self.default is None and action in ROUTINE and action not in self.rules


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """Everything tunable about the pure node."""

    profile: Profile = PROFILES[ProfileName.LAN]
    capabilities: Capabilities = field(default_factory=Capabilities)
    agents: tuple[Pool, ...] = ()  # the pools on this machine

    flush_interval: int = seconds(0.01)  # own writes within this interval share a batch
    flush_longest: int = seconds(0.1)  # the upper limit of that interval while other swarms write too
    flush_ops: int = 256
    flush_bytes: int = 240 * 1024

    direct_members: int = 16  # with at most this many members, batches also go directly to each
    seek_pause: int = seconds(1)  # between two SEEK messages to new links
    gossip_interval: int = seconds(0.5)  # two gossip messages a second per owner: gossip is expensive
    gossip_batch_limit: int = 200 * 1024  # bytes; larger batches go to all links instead
    gossip_writes: bool = False  # every batch goes by gossip, whatever its size, its time and the number of members

    dial_base: int = seconds(0.25)
    refused_cap: int = seconds(10)  # the longest pause between two dials of a peer that refuses us
    dial_yield: int = seconds(0.3)  # the higher peer id lets the lower one dial first
    direct_again: int = seconds(60)  # between two direct dials of a member whose link is relayed
    stranger_deadline: int = seconds(10)
    max_strangers: int = 16
    max_links: int = 256
    full_mesh: int = 128  # with at most this many other members, all are neighbours
    neighbours: int = 64  # the average number of neighbours in a larger federation
    probed_links: int = 8  # above this, most links are not pinged (`mesh.protocol.failover.watchlist`)
    few_links: int = 4  # with fewer links than this, a node that lacks neighbours dials any member
    max_book: int = 1024  # peers with addresses
    max_addresses: int = 16  # per peer
    book_interval: int = seconds(5)

    sync_sessions: int = 4
    sync_deadline: int = seconds(30)  # without progress
    sync_stall: int = seconds(2)  # a session idle for so long does not count against the session limit
    sync_pause: int = seconds(1)  # between two sessions with one peer
    sync_fanout: int = 3

    join_retry: int = seconds(2)
    forward_deadline: int = seconds(8)
    promote_retry: int = seconds(2)
    admission_deadline_s: int = DEADLINE_FOR_PEOPLE_S  # how long the members may vote on a stranger
    decision_patience_s: int = 30  # a request waits for a decision this much longer than its deadline
    roll_call_patience: int = seconds(20)  # plus the wait for a decision, this stays below the control API's 60 s
    indirect_probes: int = 3  # how many others are asked to probe a member that does not answer
    accuse_again: int = seconds(30)  # a failed member is accused again, since accusations expire
    suspend_after: int = seconds(60)  # ignored; a failed member keeps its vote
    absence_interval: int = seconds(900)  # between two looks for voters that are away
    long_absence_days: int = 7  # after so long, `status` suggests an expulsion
    submit_retry: int = seconds(1)  # a transaction that is not ordered is sent again, to all
    rules: int = RULES  # the newest version of the federation's rules that this node knows
    govern: bool = True  # False: this node does not support the handover from the creator to the queens
    govern_patience: int = seconds(60)  # how long the creator waits for all members to support the handover
    checkpoint_every: int = 100  # in blocks; state sync goes to one of the last two checkpoints
    leap_from: int = 256  # up to this many blocks are replayed instead of using state sync
    replica: ReplicaConfig = field(default_factory=ReplicaConfig)
    voting: VotingPolicy = field(default_factory=VotingPolicy)
    claim_patience: int = seconds(10)  # how long a few members' unproven claim is believed
    startup_patience: int = seconds(3)  # after a crash with an intact log: the wait for a majority to confirm it
    replicated_deadline: int = seconds(10)

    compact_bytes: int = 16 * 1024 * 1024  # journal written since the last compaction
    archive_bytes: int = 4096 * 1024 * 1024  # of ended tasks
    archive_days: int = 90
    retain_bytes: int = 4 * 1024 * 1024  # ignored; `crdt.owner_log.Limits.retained_bytes` is the limit
    max_pending_joins: int = 64
    max_pending_ops: int = 4096
    relays: tuple[str, ...] = field(default=(), repr=False)  # with their tokens
    notifies: bool = False  # the owner has a notify command
    max_pairings: int = 8  # requests that wait for the operator; each is one guess at a newcomer's code
    pairing_life: int = seconds(600)
    blocked: tuple[str, ...] = ()  # names and ids of swarms; a node without pools blocks too
    secret: Secret | None = None  # of its fleet, at the start
    secret_file: str = ""  # for advice
    home_option: str = ""  # what an advised command needs to find this node's home
    expect: int = 0  # how many machines of its fleet vote; with 0, this one neither founds nor asks for a vote
