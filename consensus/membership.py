"""The federation's membership, computed as a pure fold over the chain's transactions.

`Membership` is immutable. Each change returns a new value, or raises an error that explains why the change is
invalid. A change in the block at height h takes effect at h+1, which starts a new epoch. Names are unique among
current members. Queen keys of past terms are kept forever, since the batches that they signed must stay verifiable.

Frequent lookups (members, by name, by peer) are computed once per value and cached. A block can make many changes but
needs the weights only once, so individual changes do not update the weights. `weighed` recomputes the weights
afterwards.

Only voting members have a weight. With four or more members, each weight is capped at ⌊(W-1)/3⌋ of the total W, so
that no single member can block decisions. All weights above the cap are reduced to the same value.

SUSPENDED and EXPIRED members do not vote, but their weight can still count towards the total, so that an outage or an
expired certificate does not shrink the quorum. A SUSPENDED member's weight counts only in a federation of up to four
members. An EXPIRED member's weight always counts.

A learner with a certified weight of 0 is a member without a vote: see `consensus.invitations`.

The quorum rule depends on the number of members that have or had a vote, in any state. The rule does not relax when
members leave, because it is based on `peak`, the highest value that this number has reached. Only an approved
proposal that sets the `quorum` parameter resets `peak`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from functools import cached_property
from operator import attrgetter
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import astuple

from consensus.certificates import Backup, MemberCert
from consensus.fields import Natural, PeerText
from consensus.quorum import SMALL_FEDERATION, QuorumRule, QuorumSetting, clamped
from consensus.validators import Validator, ValidatorSet
from wire import cbor
from wire.errors import Offence, ProtocolViolation, RemoteError, Stale
from wire.ids import Digest, PeerId, PublicKey, SwarmId, tagged_hash


class MemberState(IntEnum):
    """The state of a swarm on the chain."""

    LEARNER = 0
    ACTIVE = 1
    LEFT = 2
    SUSPENDED = 3  # failure confirmed by accusations; returns by proving liveness
    QUARANTINED = 4  # proven to have equivocated; only an approved proposal reinstates it
    EXPELLED = 5  # removed by an approved proposal
    TAKING_OVER = 6  # a backup is now its queen and votes, but has not yet shown that it has caught up
    EXPIRED = 7  # its certificate has expired; it returns with a new one from the root key


class FleetState(IntEnum):
    """Whether a swarm joined with a fleet secret, which allows it to expire (`consensus.governance.autopilot`)."""

    NONE = 0
    MACHINE = 1
    EXPIRED = 2  # its state is LEFT, but it did not choose to leave, and may return


_GONE = (MemberState.LEFT, MemberState.EXPELLED)
_RETURNS = (MemberState.LEARNER, MemberState.SUSPENDED, MemberState.TAKING_OVER)  # these only need to prove liveness
VOTING = (MemberState.ACTIVE, MemberState.TAKING_OVER)
SILENT = (MemberState.SUSPENDED, MemberState.EXPIRED)  # these do not vote, but can count in the total
SUSPENDED_COUNTS = 4  # with up to this many members, a suspended member's weight stays in the total


@dataclass(frozen=True, slots=True, kw_only=True)
class Term:
    """One term of a swarm, which is the period during which one queen represents it.

    Once the term has ended, `close` is the (seq, hash) of the last valid batch in its log.
    """

    queen_key: PublicKey
    peer: PeerId
    close: tuple[int, bytes] | None = None


class EligibleBackups(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The backups that may take over in a swarm's current term (`consensus.succession`)."""

    number: Natural = 0  # counts the changes in this term
    peers: Annotated[tuple[PeerText, ...], Meta(max_length=8)] = ()
    successor: PeerText | None = None  # the backup that the queen has asked to take over now


@dataclass(frozen=True, kw_only=True)
class Member:
    """One swarm of the federation."""

    swarm: SwarmId
    name: str
    project: str
    root_key: PublicKey
    state: MemberState
    weight: int  # the effective weight; `certified_weight` is the weight before the cap
    certified_weight: int  # 0 means that the member has no vote yet
    term: int
    terms: Mapping[int, Term]
    inviter: SwarmId | None
    not_after_ms: int
    backups: tuple[Backup, ...] = ()  # the nodes that may take over if the queen fails
    no_vote: bool = False  # deliberately non-voting: only an approved proposal can grant a vote
    fleet: FleetState = FleetState.NONE
    eligible: EligibleBackups = EligibleBackups()  # noqa: RUF009  # it is frozen

    @property
    def queen_key(self) -> PublicKey:
        return self.terms[self.term].queen_key

    @property
    def peer(self) -> PeerId:
        return self.terms[self.term].peer

    def encoded(self, row: Callable[[Member], object]) -> bytes:
        """Return `row(self)` as CBOR.

        The result is cached, because the hash and the snapshot of each epoch include every past member.
        """
        if row not in self._encodings:
            self._encodings[row] = cbor.encode(row(self))
        return self._encodings[row]

    @cached_property
    def _encodings(self) -> dict[object, bytes]:
        return {}


@dataclass(frozen=True, kw_only=True)
class Membership:
    """All current and past members, and the tickets that have been used. Lookups are cached per instance."""

    setting: QuorumSetting
    everyone: Mapping[SwarmId, Member] = field(default_factory=dict)
    consumed: Mapping[bytes, None] = field(default_factory=dict)
    peak: int = 0  # the highest `electorate` since the last decision about the quorum

    # reading

    def members(self) -> tuple[Member, ...]:
        """Return the current members, sorted by swarm ID."""
        return self._sorted

    def member(self, swarm: SwarmId) -> Member | None:
        found = self.everyone.get(swarm)
        return found if found is not None and found.state not in _GONE else None

    def by_name(self, name: str) -> Member | None:
        return self._by_name.get(name)

    def ever_called(self, name: str) -> tuple[Member, ...]:
        """Return the current and past members with this name."""
        return self._ever_called.get(name, ())

    def by_peer(self, peer: PeerId) -> Member | None:
        """Return the member whose current queen is `peer`, if any."""
        return self._by_peer.get(peer)

    def by_backup(self, peer: PeerId) -> Member | None:
        return self._by_backup.get(peer)

    def has_expired(self, swarm: SwarmId) -> bool:
        """Whether `swarm` is a fleet's worker that was removed because it was unreachable."""
        found = self.everyone.get(swarm)
        return found is not None and found.fleet is FleetState.EXPIRED

    def rule(self) -> QuorumRule:
        return QuorumRule(self.setting, max(self.peak, self.electorate))

    def validators(self, epoch: int) -> ValidatorSet:
        """Return the queens of the voting members, as the validator set of `epoch`."""
        voting = (m for m in self.members() if m.state in VOTING)
        return ValidatorSet(
            epoch=epoch,
            validators=tuple(Validator(swarm=m.swarm, term=m.term, key=m.queen_key, weight=m.weight) for m in voting),
            rule=self.rule(),
            silent=sum(m.weight for m in self.members() if m.state in SILENT),
        )

    def unvouched_of(self, inviter: SwarmId) -> int:
        """Count the current members that `inviter` invited."""
        return sum(1 for member in self.members() if member.inviter == inviter)

    @cached_property
    def electorate(self) -> int:
        """The number of members that have a vote or can regain it."""
        return sum(1 for member in self.members() if member.certified_weight)

    @cached_property
    def _sorted(self) -> tuple[Member, ...]:
        return tuple(sorted((m for m in self.everyone.values() if m.state not in _GONE), key=attrgetter("swarm")))

    @cached_property
    def _by_name(self) -> dict[str, Member]:
        return {m.name: m for m in self.members()}

    @cached_property
    def _ever_called(self) -> dict[str, tuple[Member, ...]]:
        found: dict[str, tuple[Member, ...]] = {}
        for _, member in sorted(self.everyone.items()):
            found[member.name] = (*found.get(member.name, ()), member)
        return found

    @cached_property
    def _by_peer(self) -> dict[PeerId, Member]:
        return {m.peer: m for m in self.members()}

    @cached_property
    def _by_backup(self) -> dict[PeerId, Member]:
        return {PeerId(b.peer): m for m in self.members() for b in m.backups}

    @cached_property
    def state_hash(self) -> Digest:
        """The hash of the membership, equal on every node at the same height."""
        return hash_of(self)

    # changing

    def join(
        self,
        cert: MemberCert,
        state: MemberState,
        inviter: SwarmId | None,
        ticket_id: bytes | None,
        weight: int | None = None,
    ) -> Membership:
        """Add a member, identified by its certificate `cert`. `weight` defaults to the weight in the certificate.

        Raises RemoteError if the swarm is already a member or was expelled, or if its name is taken.
        """
        if self.member(cert.swarm) is not None:
            raise Stale(f"{cert.name} is a member already")
        if self.by_name(cert.name) is not None:
            raise ProtocolViolation(f"the name {cert.name!r} is taken")
        self._check_nodes(cert)
        self.check_returns(cert.swarm)
        past = self.everyone.get(cert.swarm)
        if past is not None and cert.term <= past.term:
            raise ProtocolViolation(f"this swarm was a member before: it returns with a term after {past.term}")
        terms = {**(past.terms if past else {}), cert.term: Term(queen_key=cert.queen_key, peer=cert.peer)}
        member = Member(
            swarm=cert.swarm,
            name=cert.name,
            project=cert.body.project,
            root_key=PublicKey(cert.body.root_key),
            state=state,
            weight=0,
            certified_weight=cert.body.weight if weight is None else weight,
            term=cert.term,
            terms=terms,
            inviter=inviter,
            not_after_ms=cert.body.not_after_ms,
            backups=cert.body.backups,
        )
        consumed = {**self.consumed, ticket_id: None} if ticket_id else self.consumed
        return self._with(member, consumed)

    def check_returns(self, swarm: SwarmId) -> None:
        """Raise Stale if `swarm` was expelled. Such a swarm cannot rejoin, even with a ticket or an admission."""
        past = self.everyone.get(swarm)
        if past is not None and past.state is MemberState.EXPELLED:
            raise Stale("this swarm was expelled: the members alone bring it back (`zenmesh federation reinstate`)")

    def promote(self, swarm: SwarmId) -> Membership:
        """Make a member an ACTIVE voter.

        The member must be a learner, be suspended, or be in the middle of a failover.
        """
        member = self._require(swarm)
        if member.state not in _RETURNS:
            raise Stale(f"{member.name} is not a learner")
        return self._with(replace(member, state=MemberState.ACTIVE, certified_weight=max(member.certified_weight, 1)))

    def bump(self, cert: MemberCert, close: tuple[int, bytes]) -> Membership:
        """Start a later term of a swarm. The old term's log ends at `close`."""
        member = self._require(cert.swarm)
        if cert.body.root_key != member.root_key or cert.name != member.name:
            raise ProtocolViolation("a new term cannot change the swarm's root key or name")
        # terms may be skipped, since a bump can be prepared and lost before it is ordered
        if cert.term <= member.term:
            raise self._late_bump(member, cert)
        self._check_nodes(cert)
        changed = _next_term(member, cert.term, Term(queen_key=cert.queen_key, peer=cert.peer), close)
        return self._with(_certified(changed, cert))

    def renew(self, cert: MemberCert) -> Membership:
        """Replace a swarm's certificate with `cert`, which must be for the same term and must expire later."""
        member = self._require(cert.swarm)
        if cert.body.root_key != member.root_key or cert.name != member.name:
            raise ProtocolViolation("a renewed certificate cannot change the swarm's root key or name")
        if (cert.term, cert.queen_key, cert.peer) != (member.term, member.queen_key, member.peer):
            raise Stale(f"the renewed certificate does not match the current term and queen of {member.name}")
        if cert.body.not_after_ms <= member.not_after_ms:
            raise Stale(f"the renewed certificate must expire later than the current certificate of {member.name}")
        self._check_nodes(cert)
        return self._with(_certified(member, cert))

    def fail_over(self, swarm: SwarmId, backup: Backup, close: tuple[int, bytes]) -> Membership:
        """Start the next term with `backup` as queen. The replaced queen becomes the last backup."""
        member = self._require(swarm)
        others = tuple(other for other in member.backups if other is not backup)
        rank = max((other.rank for other in others), default=-1) + 1
        replaced = Backup(member.queen_key, member.peer, rank, member.not_after_ms)
        begun = Term(queen_key=PublicKey(backup.key), peer=PeerId(backup.peer))
        state = MemberState.TAKING_OVER if member.state in VOTING else member.state
        changed = _next_term(member, member.term + 1, begun, close)
        return self._with(
            replace(changed, state=state, not_after_ms=backup.not_after_ms, backups=(*others, replaced))
        )

    @staticmethod
    def _late_bump(member: Member, cert: MemberCert) -> RemoteError:
        """Return the error for a request to start the term in `cert`, when `member` has already reached that term.

        If the chain already has that term with the same queen, the request is a harmless repeat and the error is
        Stale. Otherwise the error is ProtocolViolation.
        """
        detail = f"{member.name} is already in term {member.term}"
        known = member.terms.get(cert.term)
        ordered = known is not None and (known.queen_key, known.peer) == (cert.queen_key, cert.peer)
        return Stale(detail) if ordered else ProtocolViolation(detail, Offence.REPLAY)

    def put(self, swarm: SwarmId, state: MemberState) -> Membership:
        return self._with(replace(self._require(swarm), state=state))

    def in_fleet(self, swarm: SwarmId, fleet: FleetState) -> Membership:
        return self._with(replace(self._require(swarm), fleet=fleet))

    def with_eligible(self, swarm: SwarmId, eligible: EligibleBackups) -> Membership:
        return self._with(replace(self.everyone[swarm], eligible=eligible))

    def expel(self, swarm: SwarmId) -> Membership:
        """Expel a member or an expired worker. An expelled worker can no longer be readmitted automatically."""
        if self.has_expired(swarm):
            return self._with(replace(self.everyone[swarm], state=MemberState.EXPELLED, fleet=FleetState.MACHINE))
        return self.put(swarm, MemberState.EXPELLED)

    def leave(self, swarm: SwarmId) -> Membership:
        """Remove a member at its own request.

        Raises Stale if the member is quarantined. This prevents a member from escaping quarantine by leaving and then
        rejoining with a ticket.
        """
        if self._require(swarm).state is MemberState.QUARANTINED:
            raise Stale("a quarantined swarm cannot leave: the other members must reinstate or expel it")
        return self.put(swarm, MemberState.LEFT)

    def readmit(self, swarm: SwarmId) -> Membership:
        """Make a suspended, quarantined, expelled or expired swarm a learner again.

        Raises ProtocolViolation if another member has taken its name or one of its nodes.
        """
        past = self.everyone[swarm]
        if past.state in _GONE and self.by_name(past.name) is not None:
            raise ProtocolViolation(f"the name {past.name!r} was taken meanwhile")
        nodes = [past.peer, *(PeerId(backup.peer) for backup in past.backups)]
        if past.state in _GONE and any(self._speaks_for(node) for node in nodes):
            raise ProtocolViolation("its node speaks for another member meanwhile")
        return self._with(replace(past, state=MemberState.LEARNER))

    def reweigh(self, swarm: SwarmId, weight: int) -> Membership:
        """Set a member's voting weight, before any cap is applied.

        Weight 0 makes the member a learner that is never promoted automatically. A quarantined member stays
        quarantined.

        If the new weight removes a member's vote, every other member with weight 0 is also marked `no_vote`. This
        flag prevents automatic promotion. Without the flag, the freed vote would automatically pass to an invited
        member that is waiting to become a voter, such as a second node of the same owner.
        """
        member = self._require(swarm)
        state = member.state if weight or member.state is MemberState.QUARANTINED else MemberState.LEARNER
        changed = self._with(replace(member, state=state, certified_weight=weight, no_vote=not weight))
        for other in self.members() if member.certified_weight and not weight else ():
            if not other.certified_weight and not other.no_vote:
                changed = changed._with(replace(other, no_vote=True))
        return changed

    def reset_quorum(self, setting: QuorumSetting) -> Membership:
        """Set the quorum setting, and base the quorum rule on the current number of voters instead of `peak`."""
        return replace(self, setting=setting, peak=0)

    def _require(self, swarm: SwarmId) -> Member:
        member = self.member(swarm)
        if member is None:
            raise ProtocolViolation(f"no member has the id {swarm.hex()}")
        return member

    def _speaks_for(self, peer: PeerId) -> Member | None:
        """Return the member that has `peer` as its queen or as a backup, if any."""
        return self.by_peer(peer) or self.by_backup(peer)

    def _check_nodes(self, cert: MemberCert) -> None:
        """Check that a certificate lists no node twice, and no node that belongs to another member."""
        nodes = [cert.peer, *(PeerId(backup.peer) for backup in cert.body.backups)]
        if len(set(nodes)) < len(nodes):
            raise ProtocolViolation("a certificate names a node twice")
        others = (self._speaks_for(node) for node in nodes)
        if any(other is not None and other.swarm != cert.swarm for other in others):
            raise ProtocolViolation("a node of this certificate speaks for another member already")

    def _with(self, member: Member, consumed: Mapping[bytes, None] | None = None) -> Membership:
        """Return a copy in which `member` is added or updated. Weights are not updated."""
        everyone = {**self.everyone, member.swarm: member}
        return replace(self, everyone=everyone, consumed=self.consumed if consumed is None else consumed)

    def weighed(self) -> Membership:
        """Return a copy with recomputed voting weights.

        In a small federation, each voter has weight 1. Otherwise each voter has the weight from its certificate,
        capped so that no single voter can block decisions.
        """
        members = self.members()
        counted = [*VOTING, MemberState.EXPIRED]
        if self.electorate <= SUSPENDED_COUNTS:
            counted.append(MemberState.SUSPENDED)
        certified = {m.swarm: m.certified_weight for m in members if m.state in counted}
        weights = clamped(certified) if self.electorate > SMALL_FEDERATION else dict.fromkeys(certified, 1)
        changed = {
            swarm: replace(m, weight=weights.get(swarm, 0))
            for swarm, m in self.everyone.items()
            if m.weight != weights.get(swarm, 0)
        }
        return replace(self, everyone={**self.everyone, **changed}, peak=max(self.peak, self.electorate))

    def peaked(self) -> Membership:
        """Return a copy with `peak` raised to the current number of voters, if that number is a new maximum.

        `peak` is part of the state hash only if it exceeds the current number of voters (`electorate`).
        """
        return replace(self, peak=max(self.peak, self.electorate))


def _certified(member: Member, cert: MemberCert) -> Member:
    """Return `member` with the expiry time and backups from `cert`. An EXPIRED member becomes ACTIVE again."""
    state = MemberState.ACTIVE if member.state is MemberState.EXPIRED else member.state
    return replace(member, state=state, not_after_ms=cert.body.not_after_ms, backups=cert.body.backups)


def _next_term(member: Member, number: int, term: Term, close: tuple[int, bytes]) -> Member:
    """Return `member` in a later term, with the current term closed. No backup has that term's changes yet."""
    ended = replace(member.terms[member.term], close=close)
    terms = {**member.terms, member.term: ended, number: term}
    return replace(member, term=number, terms=terms, eligible=EligibleBackups())


def hash_of(membership: Membership) -> Digest:
    """Hash all fields of `membership`.

    Values that most chains never have (a peak above the electorate, backups, `no_vote`, `fleet`, `eligible`) are
    hashed only if present. This keeps the hashes of older chains, which lack these fields, unchanged.
    """
    everyone = [member for _, member in sorted(membership.everyone.items())]
    grown: list[object] = [membership.peak] if membership.peak > membership.electorate else []
    spares = [[m.swarm, [[*astuple(backup)] for backup in m.backups]] for m in everyone if m.backups]
    if spares:
        grown.append(spares)
    rows = cbor.join([member.encoded(_row) for member in everyone])
    parts = [cbor.encode(membership.setting.value), rows, *map(cbor.encode, [sorted(membership.consumed), *grown])]
    return tagged_hash("zenmesh/membership", cbor.join(parts))


def _row(member: Member) -> list[object]:
    terms = [[number, term.queen_key, term.peer, term.close] for number, term in sorted(member.terms.items())]
    return [
        member.swarm,
        member.name,
        member.project,
        member.root_key,
        int(member.state),
        member.weight,
        member.certified_weight,
        member.term,
        member.inviter,
        member.not_after_ms,
        terms,
        *([True] if member.no_vote else []),
        *([int(member.fleet)] if member.fleet else []),
        *([[*astuple(member.eligible)]] if member.eligible.number else []),
    ]
