"""Governance transfer from the creator to the queens: GOVERN, or TAKEOVER if the creator is lost.

Queens that signed a support statement keep their votes, and the other members become learners again. The queens
certify all blocks after the transfer. As a grace period, every member certificate is extended so that it is valid for
at least 30 days after the transfer.

The grace period is needed because certificate expiry is not enforced while the creator governs, so most certificates
in a federation that is over a year old will have expired unnoticed. The queens do enforce expiry. Without a grace
period, members would lose their votes immediately and no learner could become a voter. The new expiry is computed
from the block's time and written into the membership, so every node sees the same value, even a node that starts from
a later snapshot. A swarm that joins afterwards must present a valid certificate.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from consensus.blocks import GovernTx, SupportStatement, TakeoverTx
from consensus.governance.state import GovernanceState
from consensus.membership import Membership, MemberState
from consensus.view import MAX_STATEMENT, View
from wire import cbor, cose
from wire.errors import BadSignature, ProtocolViolation, Stale
from wire.ids import SwarmId
from wire.types import ContentType

GRACE_MS = 30 * 24 * 3600 * 1000  # minimum remaining validity of each certificate after the transfer


def govern(view: View, tx: GovernTx) -> tuple[Membership, GovernanceState]:
    """Apply GOVERN: the creator transfers governance to the queens that signed a support statement."""
    creator = view.genesis.creator
    return _handed_over(view, [creator, *(_supporter(view, statement) for statement in tx.supports)])


def take_over(view: View, tx: TakeoverTx) -> tuple[Membership, GovernanceState]:
    """Apply TAKEOVER: transfer governance to the supporting queens. All other members become learners.

    This function does not check that the members' root keys approved the takeover. That approval is proven by the
    block's certificate.
    """
    ready = [_supporter(view, statement) for statement in tx.supports]
    if ready != sorted(set(ready)):
        raise ProtocolViolation("takeover supporters must be unique and sorted by swarm ID")
    return _handed_over(view, ready)


def _handed_over(view: View, ready: Sequence[SwarmId]) -> tuple[Membership, GovernanceState]:
    """Transfer governance to the `ready` members. Other active members become learners until they prove liveness."""
    if view.standing.governed:
        raise Stale("governance has already been transferred to the queens")
    membership = view.membership
    for member in membership.members():
        if member.state is MemberState.ACTIVE and member.swarm not in ready:
            membership = membership.put(member.swarm, MemberState.LEARNER)
    return _with_grace(membership, view.time_ms + GRACE_MS), view.standing.activated()


def _with_grace(membership: Membership, until_ms: int) -> Membership:
    """Extend every member's certificate to at least `until_ms`."""
    short = {m.swarm: replace(m, not_after_ms=until_ms) for m in membership.members() if m.not_after_ms < until_ms}
    return replace(membership, everyone={**membership.everyone, **short}) if short else membership


def _supporter(view: View, raw: bytes) -> SwarmId:
    envelope = cose.open_as(raw, ContentType.SUPPORT, view.federation, limit=MAX_STATEMENT, verify=view.verify)
    statement = cbor.decode_as(envelope.payload, SupportStatement)
    member = view.membership.member(SwarmId(statement.swarm))
    if member is None or (statement.term, envelope.kid) != (member.term, member.queen_key):
        raise BadSignature("support statement is not signed by the member's queen")
    if statement.federation != view.federation or member.state is not MemberState.ACTIVE:
        raise ProtocolViolation("support statement is for another federation or from a member without voting weight")
    return member.swarm
