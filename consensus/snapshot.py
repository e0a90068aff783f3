"""A snapshot of the state after a block, for nodes that are far behind.

    raw = encode(state, whole=True)
    state, whole = decode(raw, genesis, epoch)      # RemoteError if malformed; only the hash proves the content
    state.hash == block.prev_state_hash             # of the next block, which a quorum certified

A snapshot is not trusted, so the reader computes the hash of the decoded state. Every field that affects blocks is
covered by that hash or derived from fields that are. Three details matter:

- Outcomes form a hash chain, newest last (`GovernanceState.history`). A *whole* snapshot contains the last 1024
  outcomes and the digest of all earlier ones. The snapshot may contain fewer than 1024 outcomes only if there are no
  earlier ones.
- A *light* snapshot has only the digest and no outcomes. It is enough to find the next epoch's validators, but not to
  run a node.
- The encoding is canonical: open proposals are sorted by (height, ID), and everything else by key. Each state
  therefore has exactly one snapshot, and any other encoding is rejected. As a result, changing any byte of a decision
  file is detected.

While the creator governs there are no decisions, and the hash covers only the membership. The snapshot's governance
fields are then ignored, and the parameters come from the genesis.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from consensus.certificates import Backup
from consensus.fields import Bytes16, Bytes32, Natural, PeerText
from consensus.genesis import Genesis, Params
from consensus.governance.proposals import Choice, Proposal, peek_proposal
from consensus.governance.state import (
    MAX_DIRECTIVES,
    MAX_OPEN,
    MAX_OUTCOMES,
    MAX_PRIORITIES,
    Directive,
    GovernanceState,
    OpenProposal,
    Outcome,
    Policy,
    directive_table,
    open_table,
    priority_table,
)
from consensus.governance.tally import Status, Tally
from consensus.membership import EligibleBackups, FleetState, Member, Membership, MemberState, Term
from consensus.quorum import QuorumSetting
from consensus.state import State
from wire import cbor
from wire.errors import DecodeError
from wire.ids import ZERO_DIGEST, Digest, PeerId, PublicKey, SwarmId
from wire.types import MIB

MAX_SNAPSHOT = 2 * MIB  # a larger state is not sent; the node gets blocks instead
OWN = 512 * MIB  # the limit for a snapshot from the node's own disk

_Text = Annotated[str, Meta(max_length=64 * 1024)]
_Raw = Annotated[bytes, Meta(max_length=64 * 1024)]
_Weight = Natural


class TermSnapshot(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One term of a swarm: its queen, and where its log ends."""

    term: Natural
    queen_key: Bytes32
    peer: PeerText
    close_seq: Natural | None
    close_hash: Bytes32 | None


class MemberSnapshot(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A current or past member."""

    swarm: Bytes16
    name: Annotated[str, Meta(max_length=64)]
    project: Annotated[str, Meta(max_length=128)]
    root_key: Bytes32
    state: MemberState
    weight: _Weight
    certified_weight: _Weight
    term: Natural
    terms: Annotated[tuple[TermSnapshot, ...], Meta(min_length=1, max_length=65536)]
    inviter: Bytes16 | None
    not_after_ms: Natural
    backups: Annotated[tuple[Backup, ...], Meta(max_length=64)]
    no_vote: bool = False
    fleet: FleetState = FleetState.NONE
    eligible: EligibleBackups | None = None


class BallotSnapshot(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The counted ballot of one voter."""

    voter: Bytes16
    choice: Choice


class OpenSnapshot(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A proposal that is not decided yet."""

    proposal: _Raw
    height: Natural
    ballots: Annotated[tuple[BallotSnapshot, ...], Meta(max_length=65536)]


class OutcomeSnapshot(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The result of a proposal."""

    proposal: _Raw
    status: Status
    approve: _Weight
    reject: _Weight
    abstain: _Weight
    total: _Weight
    height: Natural
    time_ms: Natural
    void: _Text


class PolicySnapshot(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The policy of one swarm, or the default policy if `swarm` is None."""

    swarm: Bytes16 | None
    max_agents: Natural | None
    max_duration_ms: Natural | None
    allowed_types: Annotated[tuple[_Text, ...], Meta(max_length=65536)] | None
    read: bool
    write: bool
    positions: Annotated[tuple[tuple[Bytes16, Natural, Natural], ...], Meta(max_length=65536)] = ()


class PrioritySnapshot(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A priority that was set by an approved proposal."""

    kind: _Text
    target: _Text
    priority: _Text


class DirectiveSnapshot(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """An approved decision to allocate agents or pre-empt a lease."""

    proposal: Bytes16
    action: _Text
    details: _Raw
    time_ms: Natural


class ChainSnapshot(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A snapshot of the chain's state. In a light snapshot, `outcomes` is None."""

    quorum: QuorumSetting
    peak: Natural
    members: Annotated[tuple[MemberSnapshot, ...], Meta(min_length=1, max_length=65536)]
    tickets: Annotated[tuple[Bytes16, ...], Meta(max_length=1 << 20)]
    governed: bool
    protocol_version: Natural
    params: Params
    open: Annotated[tuple[OpenSnapshot, ...], Meta(max_length=MAX_OPEN)]
    history: Bytes32
    outcomes: Annotated[tuple[OutcomeSnapshot, ...], Meta(max_length=MAX_OUTCOMES)] | None
    policies: Annotated[tuple[PolicySnapshot, ...], Meta(max_length=65536)]
    priorities: Annotated[tuple[PrioritySnapshot, ...], Meta(max_length=MAX_PRIORITIES)]
    directives: Annotated[tuple[DirectiveSnapshot, ...], Meta(max_length=MAX_DIRECTIVES)]


def encode(state: State, *, whole: bool) -> bytes:
    """Encode the snapshot of `state`. Only a whole snapshot includes the outcomes."""
    membership, standing = state.membership, state.standing
    snapshot = ChainSnapshot(
        quorum=membership.setting,
        peak=membership.peak,
        members=(),  # inserted below, from the cached encoding of each member
        tickets=tuple(sorted(membership.consumed)),
        governed=standing.governed,
        protocol_version=standing.protocol_version,
        params=standing.params,
        open=tuple(_open_snapshot(entry) for entry in standing.in_order()),
        history=standing.forgotten if whole else standing.history,
        outcomes=tuple(map(_outcome_snapshot, standing.outcomes.values())) if whole else None,
        policies=tuple(
            PolicySnapshot(swarm, p.max_agents, p.max_duration_ms, p.allowed_types, p.read, p.write, p.positions)
            for swarm, p in sorted(standing.policies.items(), key=lambda item: item[0] or b"")
        ),
        priorities=tuple(PrioritySnapshot(*key, value) for key, value in sorted(standing.priorities.items())),
        directives=tuple(
            DirectiveSnapshot(proposal, d.action, d.details, d.time_ms)
            for proposal, d in sorted(standing.directives.items())
        ),
    )
    fields = list(msgspec.to_builtins(snapshot, builtin_types=(bytes,)))
    members, policies = map(ChainSnapshot.__struct_fields__.index, ("members", "policies"))
    fields[policies] = [_without_unset(row) for row in fields[policies]]
    encoded = [cbor.encode(field) for field in fields]
    encoded[members] = cbor.join([member.encoded(_member_row) for _, member in sorted(membership.everyone.items())])
    return cbor.join(encoded)


def _member_row(member: Member) -> Sequence[object]:
    row = msgspec.to_builtins(_member_snapshot(member), builtin_types=(bytes,))
    return _without_unset(_without_unset(_without_unset(row)))


def _without_unset(row: Sequence[object]) -> Sequence[object]:
    """Drop the last field of a snapshot row if it is unset, to keep the encoding of earlier rules versions.

    Later rules versions appended three optional fields to member rows and one to policy rows.
    """
    return row if row[-1] else row[:-1]


def decode(raw: bytes, genesis: Genesis, epoch: int, limit: int | None = None) -> tuple[State, bool]:
    """Decode a snapshot. Return the state, and whether it includes the proposal outcomes.

    The state must not be trusted until the caller has compared its hash with a certified block.

    Raises:
        RemoteError: the snapshot is too large, malformed or not canonical, or a whole snapshot lacks outcomes.
    """
    snapshot = cbor.decode_as(raw, ChainSnapshot, limit or MAX_SNAPSHOT)
    state = _state(snapshot, genesis, epoch)
    whole = snapshot.outcomes is not None
    if whole and snapshot.history != ZERO_DIGEST and len(snapshot.outcomes or ()) < MAX_OUTCOMES:
        raise DecodeError("snapshot is missing proposal outcomes")
    if encode(state, whole=whole) != raw:
        raise DecodeError("snapshot is not in canonical form")
    return state, whole or not state.standing.governed


def _state(snapshot: ChainSnapshot, genesis: Genesis, epoch: int) -> State:
    everyone = {SwarmId(row.swarm): _member(row) for row in snapshot.members}
    membership = Membership(
        setting=snapshot.quorum, everyone=everyone, consumed=dict.fromkeys(snapshot.tickets), peak=snapshot.peak
    )
    membership = membership.peaked()
    if not snapshot.governed:
        return State(membership, GovernanceState(params=genesis.params, protocol_version=genesis.version), epoch)
    standing = GovernanceState(
        params=snapshot.params,
        governed=True,
        protocol_version=snapshot.protocol_version,
        open=open_table(map(_open, snapshot.open)),
        history=Digest(snapshot.history),
        forgotten=Digest(snapshot.history),
        policies={None if row.swarm is None else SwarmId(row.swarm): _policy(row) for row in snapshot.policies},
        priorities=priority_table(((row.kind, row.target), row.priority) for row in snapshot.priorities),
        directives=directive_table(
            (row.proposal, Directive(action=row.action, details=row.details, time_ms=row.time_ms))
            for row in snapshot.directives
        ),
    )
    for row in snapshot.outcomes or ():
        standing = standing.closed(_outcome(row))
    return State(membership, standing, epoch)


def _member_snapshot(member: Member) -> MemberSnapshot:
    return MemberSnapshot(
        swarm=member.swarm,
        name=member.name,
        project=member.project,
        root_key=member.root_key,
        state=member.state,
        weight=member.weight,
        certified_weight=member.certified_weight,
        term=member.term,
        terms=tuple(
            TermSnapshot(number, term.queen_key, term.peer, *(term.close or (None, None)))
            for number, term in sorted(member.terms.items())
        ),
        inviter=member.inviter,
        not_after_ms=member.not_after_ms,
        backups=member.backups,
        no_vote=member.no_vote,
        fleet=member.fleet,
        eligible=member.eligible if member.eligible.number else None,
    )


def _member(row: MemberSnapshot) -> Member:
    terms = {term.term: _term(term) for term in row.terms}
    if row.term not in terms:
        raise DecodeError("snapshot has no record of a member's current term")
    return Member(
        swarm=SwarmId(row.swarm),
        name=row.name,
        project=row.project,
        root_key=PublicKey(row.root_key),
        state=row.state,
        weight=row.weight,
        certified_weight=row.certified_weight,
        term=row.term,
        terms=terms,
        inviter=None if row.inviter is None else SwarmId(row.inviter),
        not_after_ms=row.not_after_ms,
        backups=row.backups,
        no_vote=row.no_vote,
        fleet=row.fleet,
        eligible=row.eligible or EligibleBackups(),
    )


def _term(row: TermSnapshot) -> Term:
    close = None if row.close_seq is None or row.close_hash is None else (row.close_seq, row.close_hash)
    return Term(queen_key=PublicKey(row.queen_key), peer=PeerId(row.peer), close=close)


def _open_snapshot(entry: OpenProposal) -> OpenSnapshot:
    ballots = tuple(BallotSnapshot(voter, choice) for voter, choice in sorted(entry.ballots.items()))
    return OpenSnapshot(entry.proposal.raw, entry.height, ballots)


def _open(row: OpenSnapshot) -> OpenProposal:
    proposal = Proposal(peek_proposal(row.proposal), row.proposal)
    ballots = {SwarmId(ballot.voter): ballot.choice for ballot in row.ballots}
    return OpenProposal(proposal=proposal, height=row.height, ballots=ballots)


def _outcome_snapshot(outcome: Outcome) -> OutcomeSnapshot:
    tally = outcome.tally
    return OutcomeSnapshot(
        proposal=outcome.proposal.raw,
        status=outcome.status,
        approve=tally.approve,
        reject=tally.reject,
        abstain=tally.abstain,
        total=tally.total,
        height=outcome.height,
        time_ms=outcome.time_ms,
        void=outcome.void,
    )


def _outcome(row: OutcomeSnapshot) -> Outcome:
    return Outcome(
        proposal=Proposal(peek_proposal(row.proposal), row.proposal),
        status=row.status,
        tally=Tally(approve=row.approve, reject=row.reject, abstain=row.abstain, total=row.total),
        height=row.height,
        time_ms=row.time_ms,
        void=row.void,
    )


def _policy(row: PolicySnapshot) -> Policy:
    return Policy(
        max_agents=row.max_agents,
        max_duration_ms=row.max_duration_ms,
        allowed_types=row.allowed_types,
        read=row.read,
        write=row.write,
        positions=row.positions,
    )
