"""The state that a node's services share: identity, chain, replicated state, links and clocks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

from consensus.certificates import Backup
from consensus.chain import Chain
from consensus.membership import Member, MemberState
from crdt.clock_corrections import made_at
from crdt.ops import Author
from crdt.replica import Replica
from mesh.protocol.config import MeshConfig
from mesh.protocol.core.fleet_borrower import FLEET_PEER, FLEET_SWARM
from mesh.protocol.core.names import unique_name
from mesh.protocol.core.timers import Timers
from mesh.protocol.core.verifier import MemoVerifier
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.peers.dialer import Dialer
from mesh.protocol.peers.links import Links
from mesh.protocol.peers.neighbours import neighbours
from mesh.protocol.peers.scores import Scores
from wire.ids import FederationId, PeerId, SwarmId
from wire.keys import SigningKey
from wire.rng import Rng
from wire.time import Instant, hlc_of, hlc_wall_ms

FUTURE_MS = 5_000  # how far a timestamp may be ahead of our clock
_ROUNDING_MS = 1  # two readings of one clock may differ by this much through rounding


@dataclass(frozen=True, kw_only=True)
class Identity:
    """This node's identity.

    `term` comes from the certificate in the node's home, and may not be on the chain yet. A backup that has never
    been queen has term 0, and does not sign with `queen_key` until it becomes queen.
    """

    swarm: SwarmId
    name: str
    project: str
    peer: PeerId
    term: int
    queen_key: SigningKey
    certificate: bytes
    boot_nonce: bytes

    @cached_property
    def author(self) -> Author:
        return Author(self.swarm, self.term)

    def on(self, chain: Chain) -> Identity:
        """Return this identity with its term updated from `chain`.

        The term changes only if the chain lists this node as its swarm's queen in a later term.
        """
        member = chain.member(self.swarm)
        if member is None or (member.queen_key, member.peer) != (self.queen_key.public, self.peer):
            return self
        return self if member.term <= self.term else replace(self, term=member.term)


@dataclass(slots=True)
class WallReading:
    """The last wall clock reading and the monotonic time at which it was taken, used to estimate the current time."""

    ms: int
    at: Instant

    def now(self, now: Instant) -> int:
        """Convert the monotonic time `now` to wall clock time, in milliseconds since 1970."""
        return self.ms + (now - self.at) // 1_000

    def near(self, ms: int, now: Instant) -> bool:
        """Whether the wall clock reading `ms`, taken at `now`, is within a second of the predicted time."""
        return abs(self.now(now) - ms) <= FUTURE_MS // 5

    def holds(self, ms: int, now: Instant) -> bool:
        """Whether the wall clock reading `ms`, taken at `now`, equals the predicted time after rounding."""
        return abs(self.now(now) - ms) <= _ROUNDING_MS


def _until(wall_ms: int) -> int:
    """Return the largest HLC timestamp that is accepted when the wall clock reads `wall_ms`."""
    return hlc_of(wall_ms + FUTURE_MS + 1) - 1


@dataclass(slots=True, kw_only=True)
class Context:
    """The shared state of a node's services. Each field is written by one service, and may be read by all."""

    config: MeshConfig
    me: Identity
    federation: FederationId
    chain: Chain
    replica: Replica
    links: Links
    dialer: Dialer
    scores: Scores
    verify: MemoVerifier
    wall: WallReading
    rng: Rng
    started: Instant
    timers: Timers = field(default_factory=Timers)
    addresses: tuple[str, ...] = ()
    incarnation: int = 0  # how often this node has refuted accusations in its term
    returning: dict[SwarmId, PeerId] = field(default_factory=dict)  # new queens whose term is not on the chain yet
    # Members of an earlier federation that have not joined this one.
    may_follow: dict[PeerId, SwarmId] = field(default_factory=dict)
    lifecycle: Lifecycle = Lifecycle.INIT
    queen: bool = False  # this node is its swarm's queen on the chain, by term and key
    signing: bool = False  # this node is queen and may sign (`mesh.protocol.replication.signing`)
    abstains: bool = False  # this node does not vote
    old_relays: tuple[str, ...] = ()  # this node's relays that are not connected, or run the previous release
    lacks_copy: bool = False  # this backup has no full copy of its queen's work, so it must not take over
    # Where a FAILOVER that this backup has signed, and that may still be ordered, closes its queen's log.
    closing_at: int | None = None
    forked_at: int | None = None  # a height at which two blocks are certified
    # The swarms that have proved this node's current secret, and its own. Empty if it has no secret.
    fleet_machines: set[SwarmId] = field(default_factory=set)
    fleet_host: PeerId | None = None  # the node that currently borrows this node's agents for shared tasks
    fleet_endorsements: frozenset[bytes] = (
        frozenset()
    )  # from that node (`lending.protocol.messages.permits.endorsement`)
    counters: Counter[str] = field(default_factory=Counter)
    loads: dict[SwarmId, int | None] = field(default_factory=dict)  # each member's announced load, in thousandths
    _neighbours: list[SwarmId] = field(default_factory=list)
    _voters_near: list[SwarmId] = field(default_factory=list)
    _population: int = 0
    _offline: int = 0  # the estimated number of offline members; only maintained in a large federation
    _backup: Backup | None = None
    _successors: dict[PeerId, PeerId] = field(default_factory=dict)
    _epoch: int | None = None  # the epoch for which the cached fields are valid
    _member: bool = False

    def wall_ms(self, now: Instant) -> int:
        return self.wall.now(now)

    def chain_ms(self, now: Instant) -> int:
        """Return the current time that is used to check deadlines, tickets and certificates.

        This is the wall clock time or the chain's time, whichever is later.
        """
        return self.chain.clock(now, self.wall_ms(now))

    def latest_stamp(self, now: Instant) -> int:
        """Return the latest hybrid logical clock (HLC) timestamp that this node currently accepts.

        The limit is based on the local time or the median time, whichever is later. The median is taken over this
        node and its connected members. Using the median lets a node with a slow clock accept other members' writes,
        and prevents a single fast clock from raising the limit.
        """
        offsets = sorted([0, *self._offsets()])
        return _until(self.wall_ms(now) + max(0, offsets[(len(offsets) - 1) // 2]))

    def ahead_ms(self, author: Author, now: Instant) -> int:
        """Return how far in the future the latest batch of `author`'s log is dated, in milliseconds, or 0.

        The batch's timestamp is adjusted by any clock corrections in the log, then compared with `latest_stamp`.
        """
        head = self.replica.head(author)
        if head is None or hlc_wall_ms(head.hlc) <= self.wall.now(now) + FUTURE_MS:  # the common case
            return 0
        made = made_at(head.hlc, self.replica.shared.corrections(author))
        return max(0, hlc_wall_ms(made) - hlc_wall_ms(self.latest_stamp(now)))

    def clock_agrees(self) -> bool:
        """Return True if most linked members' clocks are within FUTURE_MS of ours, or we are the only member."""
        offsets = self._offsets()
        near = sum(abs(offset) <= FUTURE_MS for offset in offsets)
        return 2 * near > len(offsets) or self.population() == 1

    def _offsets(self) -> list[int]:
        """Return how far the clock of each linked member is ahead of ours, in milliseconds."""
        return [offset for link in self.links.members() if (offset := link.clock_offset_ms) is not None]

    @property
    def queens_decide(self) -> bool:
        """True if the queens govern, or if this node is configured to support the governance transfer."""
        return self.config.govern or self.chain.governed

    def swarm_of(self, peer: PeerId) -> SwarmId | None:
        """Return the member swarm that has `peer` as its queen, backup or future queen; None for a non-member."""
        if peer == FLEET_PEER:
            return FLEET_SWARM
        member = self.chain.member_by_peer(peer) or self.chain.state.membership.by_backup(peer)
        if member is not None:
            return member.swarm
        return next((swarm for swarm, node in self.returning.items() if node == peer), None)

    def is_in_fleet(self, swarm: SwarmId | None) -> bool:
        """Return True if `swarm` is this swarm, or a machine that has proved this node's current fleet secret.

        The borrower of shared tasks counts too, if this node has a secret and the fleet's leader has the same one.
        """
        if swarm == FLEET_SWARM and swarm != self.me.swarm:
            return (self.swarm_of(self.fleet_host) if self.fleet_host else self.me.swarm) in self.fleet_machines
        return swarm == self.me.swarm or swarm in self.fleet_machines

    def nodes_of(self, member: Member) -> tuple[PeerId, ...]:
        """Return the peer IDs of the member's current queen, former queens and backups.

        The result excludes this node, and any node that now belongs to a different swarm.
        """
        nodes = [*(term.peer for term in member.terms.values()), *(PeerId(one.peer) for one in member.backups)]
        own = (node for node in nodes if node != self.me.peer and self.swarm_of(node) in (None, member.swarm))
        return tuple(sorted(set(own)))

    def successors(self) -> Mapping[PeerId, PeerId]:
        """Return a mapping from each former queen to its swarm's current queen. It is rebuilt in each epoch."""
        self._refresh()
        return self._successors

    def successor_of(self, peer: PeerId) -> PeerId:
        """Return the node that is now responsible for the tasks that `peer` submitted.

        If `peer` is a former queen, this is its swarm's current queen. Otherwise it is `peer` itself.
        """
        return self.successors().get(peer, peer)

    def swarm_behind(self, peer: PeerId) -> SwarmId | None:
        """Return the member swarm that owns the work of `peer`.

        Unlike `swarm_of`, this also resolves former queens, which can no longer connect.
        """
        return self.swarm_of(self.successor_of(peer))

    def speaks_for(self, peer: PeerId) -> tuple[PeerId, ...]:
        """Return the peer IDs of the nodes that `peer` represents as the submitter of tasks.

        The result is `peer` itself, followed by the former queens that it replaced. It is empty if `peer` has itself
        been replaced.
        """
        successors = self.successors()
        return () if peer in successors else (peer, *(one for one, queen in successors.items() if queen == peer))

    def author_of(self, swarm: SwarmId) -> Author:
        member = self.chain.member(swarm)
        return Author(swarm, 0 if member is None else member.term)

    def name_of(self, swarm: SwarmId) -> str:
        """Return a swarm's name. For a former member whose name is ambiguous, or an unknown swarm, return its ID."""
        member = self.chain.member(swarm)
        return unique_name(self.chain, swarm) if member is None else member.name

    def name_of_peer(self, peer: PeerId) -> str:
        """Return the name of a peer's swarm or relay, falling back to the peer ID."""
        if peer == self.me.peer:
            return self.me.name
        if peer in self.may_follow:
            return self.chain.earlier_names[self.may_follow[peer]]
        swarm = self.swarm_behind(peer)
        return self.dialer.name_of_relay(peer) if swarm is None else self.name_of(swarm)

    def population(self) -> int:
        """Return the number of members, including this swarm even if it is not on the chain yet."""
        self._refresh()
        return self._population

    def live_population(self) -> int:
        """Return the number of online members, including this swarm. In a large federation it is an estimate."""
        population, linked = self.population(), self.links.others(self.me.swarm) + 1
        return linked if population - 1 <= self.config.full_mesh else max(linked, population - self._offline)

    def presume_offline(self, count: int) -> None:
        """Set the estimated number of offline members, which affects the choice of neighbours."""
        if count != self._offline:
            self._offline, self._epoch = count, None

    def others(self) -> list[SwarmId]:
        return [member.swarm for member in self.chain.members() if member.swarm != self.me.swarm]

    def neighbours(self) -> list[SwarmId]:
        """Return the members that this node stays connected to. Except in large federations, that is all of them."""
        self._refresh()
        return self._neighbours

    def voters_near(self) -> list[SwarmId]:
        """Return the neighbouring members that have a vote or used to have one.

        Non-voting members are left out because the node never waits for their responses.
        """
        self._refresh()
        return self._voters_near

    def backup(self) -> Backup | None:
        """Return this node's backup entry on the chain, or None if this node is not a backup queen."""
        self._refresh()
        return self._backup

    def own_backups(self) -> tuple[Backup, ...]:
        """Return this swarm's backups if the chain lists this node as the queen. Otherwise return ()."""
        member = self.chain.member(self.me.swarm)
        return member.backups if member is not None and member.peer == self.me.peer else ()

    def admitted(self) -> bool:
        """Return True if this node's chain includes the block that admitted this swarm."""
        self._refresh()
        return self._member and self.chain.anchored

    def has_left(self) -> bool:
        return self.chain.member_state(self.me.swarm) is MemberState.LEFT and not self.has_expired()

    def has_expired(self) -> bool:
        """Whether this swarm was removed from its fleet for being offline too long.

        An expired swarm keeps its data, and asks to be readmitted when it is back online.
        """
        return self.chain.state.membership.has_expired(self.me.swarm)

    def is_out(self) -> bool:
        """Return True if this swarm has left or was expelled."""
        return self.has_left() or self.chain.member_state(self.me.swarm) is MemberState.EXPELLED

    def _refresh(self) -> None:
        """Recompute the cached fields if the epoch has changed. They are cached because every event reads them."""
        if self._epoch != self.chain.state.epoch:
            self._epoch = self.chain.epoch
            voters = {member.swarm for member in self.chain.members() if member.certified_weight}
            others = self.others()
            near = set(neighbours(self.me.swarm, others, self.config, self._offline))
            is_standby = self.config.autopilot and self.config.expect > 0
            needs_voters = self.me.swarm in voters or is_standby or self.has_expired()
            if needs_voters and len(voters) <= self.config.neighbours:
                near |= voters  # a few voters among many workers must not depend on chance to be connected
            self._neighbours = [swarm for swarm in others if swarm in near]
            self._voters_near = [swarm for swarm in self._neighbours if swarm in voters]
            mine = self.chain.member(self.me.swarm)
            self._member = mine is not None
            self._population = len(self.chain.members()) + (mine is None)
            part = self.me.queen_key.public, self.me.peer
            backups = mine.backups if mine is not None else ()
            self._backup = next((one for one in backups if (one.key, one.peer) == part), None)
            self._successors = {
                term.peer: member.peer
                for member in self.chain.state.membership.everyone.values()
                for term in member.terms.values()
                if term.peer != member.peer and self.swarm_of(term.peer) in (None, member.swarm)
            }
