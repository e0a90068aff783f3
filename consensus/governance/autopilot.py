"""The actions with which a fleet maintains its membership: replacing voters, and expiring and readmitting workers.

These actions are ordinary proposals. The chain cannot tell which machines are running, so the voters make that
judgement. The chain enforces only the rules that it can verify. For example, only a non-voting member that joined
with the fleet secret can expire.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta

from consensus.membership import FleetState, Member, Membership, MemberState
from consensus.quorum import QuorumSetting
from wire.errors import ProtocolViolation
from wire.ids import SwarmId, tagged_hash

REPLACE_VOTER = "zenmesh:replace_voter"
EXPIRE_WORKERS = "zenmesh:expire_workers"
READMIT_WORKERS = "zenmesh:readmit_workers"
RESTORE_MAJORITY = "zenmesh:restore_majority"
AUTOPILOT_ACTIONS = (REPLACE_VOTER, EXPIRE_WORKERS, READMIT_WORKERS, RESTORE_MAJORITY)
MAX_WORKERS = 256  # in one proposal

_SwarmHex = Annotated[str, Meta(pattern=r"^[0-9a-f]{32}\Z")]
_Digest = Annotated[str, Meta(pattern=r"^([0-9a-f][0-9a-f])+\Z", max_length=32)]
_Workers = Annotated[tuple[_SwarmHex, ...], Meta(min_length=1, max_length=MAX_WORKERS)]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplaceVoter:
    """Replace the voter `old` with `new`. If `old` is omitted, add `new` as an additional voter.

    `voters` is the `voters_digest` at the time of the proposal. The action has no effect if the voters have changed
    since then, so only one of several concurrent proposals takes effect.
    """

    new: _SwarmHex
    voters: _Digest
    old: _SwarmHex | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpireWorkers:
    """Remove the workers in `swarms`. Only non-voting members that joined with the fleet secret are removed."""

    swarms: _Workers


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadmitWorkers:
    """Readmit the expired workers in `swarms` as non-voting members. Swarms that have not expired are skipped."""

    swarms: _Workers


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreMajority:
    """Recompute the quorum rule from the current number of voters, instead of the highest number so far.

    `voters` is the `voters_digest` of the current voters.

    The action has no effect if the `quorum` parameter is `byzantine` when the proposal is approved. The action is
    therefore safer than proposing `quorum = auto`. That proposal also recomputes the rule, but would overwrite a
    `byzantine` setting.
    """

    voters: _Digest


def voters_digest(membership: Membership) -> str:
    """Return a fingerprint of the set of members that have a vote or can regain it."""
    voters = b"".join(member.swarm for member in membership.members() if member.certified_weight)
    return tagged_hash("zenmesh/voters", voters)[:16].hex()


def can_take_vote(member: Member, time_ms: int) -> bool:
    """Whether `member` is a non-voting member in good standing, with a certificate that is valid at `time_ms`."""
    return member.state is MemberState.LEARNER and not member.certified_weight and member.not_after_ms > time_ms


def can_expire(member: Member) -> bool:
    """Whether `member` is a current non-voting member that joined with the fleet secret."""
    return member.fleet is FleetState.MACHINE and member.state is MemberState.LEARNER and not member.certified_weight


def replace_voter(membership: Membership, details: ReplaceVoter, time_ms: int) -> Membership:
    """Replace a voter atomically, so that the number of voters and the quorum rule do not change temporarily."""
    _check_voters(membership, details.voters)
    new, weight = membership.member(SwarmId(bytes.fromhex(details.new))), 1
    if new is None or not can_take_vote(new, time_ms):
        raise ProtocolViolation("the new voter must be a non-voting member with a valid certificate")
    if details.old is not None:
        old = membership.member(SwarmId(bytes.fromhex(details.old)))
        if old is None or not old.certified_weight:
            raise ProtocolViolation("the member to replace is not a voter")
        membership, weight = membership.reweigh(old.swarm, 0), old.certified_weight
    return membership.reweigh(new.swarm, weight).promote(new.swarm)


def restore_majority(membership: Membership, details: RestoreMajority) -> Membership:
    _check_voters(membership, details.voters)
    if membership.setting is not QuorumSetting.AUTO:
        raise ProtocolViolation("this federation has chosen the byzantine quorum rule")
    return membership.reset_quorum(QuorumSetting.AUTO)


def _check_voters(membership: Membership, digest: str) -> None:
    if digest != voters_digest(membership):
        raise ProtocolViolation("the voters have changed since this was proposed")


def expire_workers(membership: Membership, details: ExpireWorkers) -> Membership:
    changed = membership
    for swarm in map(SwarmId, map(bytes.fromhex, details.swarms)):
        if (member := changed.member(swarm)) is not None and can_expire(member):
            changed = changed.in_fleet(swarm, FleetState.EXPIRED).put(swarm, MemberState.LEFT)
    if changed is membership:
        raise ProtocolViolation("none of these swarms is a worker that can expire")
    return changed


def readmit_workers(membership: Membership, details: ReadmitWorkers) -> Membership:
    changed = membership
    for swarm in map(SwarmId, map(bytes.fromhex, details.swarms)):
        if can_return(changed, swarm):
            changed = changed.readmit(swarm).in_fleet(swarm, FleetState.MACHINE)
    if changed is membership:
        raise ProtocolViolation("none of these swarms is an expired worker that can return")
    return changed


def can_return(membership: Membership, swarm: SwarmId) -> bool:
    """Whether `swarm` is an expired worker whose name and nodes are not in use by another member."""
    if not membership.has_expired(swarm):
        return False
    try:
        membership.readmit(swarm)
    except ProtocolViolation:
        return False
    return True
