"""The node's timing profiles and limits, each with its unit and rationale.

Durations are in microseconds (`wire.time.Instant` differences) unless the name specifies another unit.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from consensus.bft.replica_state import ReplicaConfig
from consensus.governance.proposals import Choice
from consensus.governance.state import RULES
from consensus.secret import Secret
from mesh.protocol.commands import DEADLINE_FOR_PEOPLE_S
from mesh.protocol.messages import Capabilities
from wire.time import SECOND, seconds

DEFAULT_AGENTS = 5  # default limit on concurrently borrowed agents per member; `set_policy` overrides it
DEFAULT_DURATION_S = 2 * 3600


class ProfileName(StrEnum):
    """Timing presets for a local network, the internet, and the slower intervals of the original specification."""

    LAN = "lan"
    WAN = "wan"
    SPEC = "spec"


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The intervals and timeouts of a node."""

    probe: int  # one ping to each member per period; a lost one is noticed after one period
    missed_probes: int  # consecutive misses before a member is suspected; twice as many trigger a reconnect
    pings_per_second: int  # per node; with more links, each one is pinged less often
    heartbeat: int  # interval for gossiping a signed state digest
    announce: int  # interval for gossiping an unchanged DISCOVERY; new links always receive it
    contact_window: int  # members silent for longer do not count as reachable
    redial_cap: int  # longest pause between two dials of one member
    sync_round: int  # periodic anti-entropy with a few random members
    fence: int  # a queen with backups stops after this time without a quorum: it may have been replaced
    rank_delay: int  # a backup waits this long for each backup ranked before it

    def period_of(self, links: int) -> int:
        """Return the ping interval per link for a node that has `links` links.

        The two ends of a link take turns pinging.
        """
        return max(self.probe, links * SECOND // (2 * self.pings_per_second))

    def fence_of(self, members: int) -> int:
        """Return the fence timeout for a federation with this many members.

        A queen that has backups stops acknowledging writes (fences itself) if it cannot reach a quorum for this long.
        The timeout grows with the number of members, because pinging them all takes longer.
        """
        return max(self.fence, 3 * self.period_of(members))

    def guard_of(self, members: int) -> int:
        """Return how long a backup that took over waits for the old queen to stop writing.

        This is 5% longer than the fence timeout (`fence_of`), in case the old queen's clock runs slow.
        """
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


# Changes of membership or weight are never routine.
ROUTINE = ("allocate_agents", "preempt_lease", "set_priority", "set_protocol_version")


@dataclass(frozen=True, slots=True, kw_only=True)
class VotingPolicy:
    """The rules by which a queen votes automatically.

    `rules` maps actions to votes, and `default` applies to all other actions. A vote of None leaves the decision to
    the operator. If `routine` is true, proposals about agents and priorities are approved if they comply with the
    federation's policies, and so is the adoption of rules that every supported release knows.
    """

    rules: Mapping[str, Choice | None] = field(default_factory=dict)
    default: Choice | None = None
    routine: bool = False

    def choice(self, action: str) -> Choice | None:
        """Return the configured vote for `action`, or None if no vote is configured.

        None leaves the vote to the operator, unless the action can be approved automatically (see `is_routine`).
        """
        return self.rules.get(action, self.default)

    def is_routine(self, action: str) -> bool:
        """Return True if the action is routine and can be approved automatically."""
        return self.routine and self.default is None and action in ROUTINE and action not in self.rules


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshConfig:
    """The tunable settings of the core. An application adds its own in a subclass."""

    profile: Profile = PROFILES[ProfileName.LAN]
    capabilities: Capabilities = field(default_factory=Capabilities)

    # Minimum interval between this node's batches; members accept 500 messages a second.
    flush_shortest: int = seconds(0.0025)
    flush_per_member: int = seconds(0.000625)  # the batch interval is at least this long per other member
    flush_interval: int = seconds(0.01)  # maximum batch interval while only this swarm is writing
    flush_longest: int = seconds(0.1)  # maximum batch interval while other swarms are writing too
    flush_ops: int = 256
    flush_bytes: int = 240 * 1024
    publish_rate: int = 16 * 1024 * 1024  # bytes of messages a second, summed over the members that receive them
    max_queued_publish_bytes: int = 4 * 1024 * 1024
    max_long_polls: int = 32 * 1024  # waiting subscriptions and watches

    direct_members: int = 16  # with at most this many members, batches also go directly to each
    seek_pause: int = seconds(1)  # minimum interval between SEEK messages to new links
    gossip_interval: int = seconds(0.5)  # two gossip messages a second per owner: gossip is expensive
    gossip_batch_limit: int = 200 * 1024  # bytes; larger batches go to all links instead
    gossip_writes: bool = False  # always gossip batches, regardless of size, timing and member count

    dial_base: int = seconds(0.25)
    refused_cap: int = seconds(10)  # the longest pause between two dials of a peer that refuses us
    dial_yield: int = seconds(0.3)  # the node with the higher peer ID waits this long, so that the other dials first
    direct_again: int = seconds(60)  # interval between direct dials of a member whose link is relayed
    stranger_deadline: int = seconds(10)
    max_strangers: int = 16
    max_links: int = 256
    full_mesh: int = 128  # with at most this many other members, all are neighbours
    neighbours: int = 64  # the average number of neighbours in a larger federation
    probed_links: int = 8  # above this, most links are not pinged (`mesh.protocol.failover.watchlist`)
    few_links: int = 4  # with fewer links than this, a node that lacks neighbours dials any member
    max_book: int = 1024  # peers with addresses; neighbours are kept even if there are more
    max_addresses: int = 16  # per peer
    book_interval: int = seconds(5)

    sync_sessions: int = 4
    sync_deadline: int = seconds(30)  # timeout for a sync session that makes no progress
    sync_stall: int = seconds(2)  # a session idle for so long does not count against the session limit
    sync_pause: int = seconds(1)  # minimum interval between sync sessions with one peer
    sync_fanout: int = 3

    join_retry: int = seconds(2)
    forward_deadline: int = seconds(8)
    promote_retry: int = seconds(2)
    admission_deadline_s: int = DEADLINE_FOR_PEOPLE_S  # how long the members may vote on admitting a non-member
    decision_patience_s: int = 30  # a request waits for a decision this much longer than its deadline
    roll_call_patience: int = seconds(20)  # plus the wait for a decision, this stays below the control API's 60 s
    indirect_probes: int = 3  # number of peers asked to probe an unresponsive member
    accuse_again: int = seconds(30)  # a failed member is accused again, since accusations expire
    absence_interval: int = seconds(900)  # interval between checks for absent voters
    long_absence_days: int = 7  # after this many days, `status` suggests expelling the member
    submit_retry: int = seconds(1)  # interval for rebroadcasting a transaction that has not been ordered
    rules: int = RULES  # the newest federation rules version that this node supports
    proposes_rules: bool = True  # whether this voter proposes newer rules by itself (`RulesUpgrade`)
    govern: bool = True  # whether this node supports the governance transfer from the creator to the queens
    govern_patience: int = seconds(60)  # how long the creator waits for all members to support the transfer
    checkpoint_every: int = 100  # in blocks; state sync goes to one of the last two checkpoints
    leap_from: int = 256  # up to this many blocks are replayed instead of using state sync
    replica: ReplicaConfig = field(default_factory=ReplicaConfig)
    agents_per_borrower: int = DEFAULT_AGENTS  # unless a policy sets `max_agents`; 0: no limit
    voting: VotingPolicy = field(default_factory=VotingPolicy)
    claim_patience: int = seconds(10)  # how long to believe an unproven claim by less than a third of the weight
    startup_patience: int = seconds(3)  # after a crash, how long to wait for a majority to confirm an intact log
    replicated_deadline: int = seconds(10)

    compact_bytes: int = 16 * 1024 * 1024  # journal written since the last compaction
    max_pending_joins: int = 64
    max_pending_ops: int = 4096
    relays: tuple[str, ...] = field(default=(), repr=False)  # with their tokens
    max_pairings: int = 8  # limit on pending pairing requests; each is one guess at a joining node's code
    pairing_life: int = seconds(600)
    secret: Secret | None = None  # the fleet secret at startup
    secret_file: str = ""  # shown in hints
    home: str = ""  # the path of this node's home, shown in hints
    has_root_key: bool = True  # it was in the home when the node started, so suggested commands need no --root-key
    home_option: str = ""  # the option that suggested commands need in order to use this node's home
    expect: int = 0  # number of voting machines in the fleet; with 0, this node never founds it or requests a vote
    autopilot: bool = False  # whether this node helps the fleet to replace lost voters and expire dead workers
    replace_voter_after: int = seconds(60)  # longer than most reboots; a replaced voter only loses its vote
    expire_worker_after: int = seconds(3600)  # long, because the members delete what they store for the worker
    stabilization: int = seconds(10)  # a machine must be healthy for this long before it takes a vote
    shared_log_tail_bytes: int = 1024 * 1024  # trimmed entries that are kept for replicas that are slightly behind
    shared_log_catch_up_bytes: int = 512 * 1024 * 1024  # the most that a leader keeps in memory for a replica

    @property
    def fixed_capabilities(self) -> Capabilities:
        """The capabilities to announce until the application reports others."""
        return self.capabilities
