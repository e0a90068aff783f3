"""Limits on invitations. A ticket immediately admits its holder as a learner with weight 0.

The learner becomes a voter once its node has caught up, subject to two limits. The inviter must have invited fewer
than `max_unvouched_per_inviter` voters, and the inviter's group must stay below a third of the voting weight. If
either limit is reached, the learner needs an approved `set_weight` proposal. Once the inviter's group has
`MAX_WITHOUT_VOTE` non-voting members, each further join requires an approved proposal.

A group starts with one member that was admitted by the creator or by a proposal. The group includes everyone that
this member invited, directly or indirectly, even through members that have since left. A chain of invitations
therefore cannot bypass the limits.

The creator belongs to no group, because a new federation has no other voters to approve the creator's invitees. For
those invitees, the only limit on votes is `max_unvouched_per_inviter`.
"""

from __future__ import annotations

from consensus.membership import Member, Membership, MemberState
from consensus.quorum import clamped, reaches_weak_quorum
from wire.ids import SwarmId

MAX_WITHOUT_VOTE = 16

_NEXT = SwarmId(bytes(16))  # a placeholder for the next joiner


def with_invitees(membership: Membership, swarm: SwarmId, creator: SwarmId) -> set[SwarmId]:
    """Return `swarm` and every swarm that it invited, directly or indirectly.

    The result includes former members. The creator never counts as an invitee.
    """
    guests: dict[SwarmId | None, list[SwarmId]] = {}
    for member in membership.everyone.values():
        guests.setdefault(member.inviter, []).append(member.swarm)
    found, rest = {swarm}, [swarm]
    while rest:
        new = [guest for guest in guests.get(rest.pop(), ()) if guest not in found and guest != creator]
        found.update(new)
        rest += new
    return found


def against_vote(
    membership: Membership, inviter: SwarmId, creator: SwarmId, most: int, guest: SwarmId = _NEXT
) -> str:
    """Return the reason why an invited member needs a proposal to become a voter, or "" if none is needed.

    `guest` is the invited member. If `guest` is omitted, the check applies to the next member that `inviter` might
    invite. `most` is the maximum number of voters that one member may invite.
    """
    voters = [m for m in membership.members() if m.inviter == inviter and m.certified_weight]
    if len(voters) >= most:
        return (
            f"{_name(membership, inviter)} has already invited {len(voters)} voting members, and the limit is {most}"
        )
    if inviter == creator:
        return ""
    first = _first_of_group(membership, inviter, creator)
    group = with_invitees(membership, first, creator) | {guest}
    weights = {m.swarm: m.certified_weight for m in membership.members() if m.weight or _returns(m, group)}
    weights = clamped({**weights, guest: 1})
    share, total = sum(weight for swarm, weight in weights.items() if swarm in group), sum(weights.values())
    if not reaches_weak_quorum(share, total):
        return ""
    return (
        f"{_name(membership, first)} and the members it invited, directly or indirectly, would have {share} of"
        f" {total} voting weight, but must stay below one third"
    )


def without_vote(membership: Membership, inviter: SwarmId, creator: SwarmId) -> int:
    """Count the non-voting members in the inviter's group.

    If the inviter is the creator, count its direct invitees.
    """
    if inviter == creator:
        return sum(1 for m in membership.members() if m.inviter == creator and not m.certified_weight)
    group = with_invitees(membership, _first_of_group(membership, inviter, creator), creator)
    return sum(1 for m in membership.members() if m.swarm in group and not m.certified_weight)


def _first_of_group(membership: Membership, swarm: SwarmId, creator: SwarmId) -> SwarmId:
    """Return the root of `swarm`'s group: the member that was admitted by the creator or by a proposal.

    If a member left and was invited back by its own invitee, the invitations form a cycle. Any member of the cycle
    can then serve as the root.
    """
    passed = {swarm}
    while True:
        member = membership.everyone.get(swarm)
        inviter = None if member is None else member.inviter
        if inviter is None or inviter == creator or inviter in passed:
            return swarm
        passed.add(inviter)
        swarm = inviter


def _returns(member: Member, group: set[SwarmId]) -> bool:
    """Whether `member` is in the group and either has a vote or can regain its vote without a proposal."""
    return member.swarm in group and member.certified_weight > 0 and member.state is not MemberState.QUARANTINED


def _name(membership: Membership, swarm: SwarmId) -> str:
    member = membership.everyone.get(swarm)
    return swarm.hex() if member is None else member.name
