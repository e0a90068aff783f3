"""The handover from the creator to the queens: the rules of GOVERN, and of TAKEOVER if the creator is lost.

    queens that signed a support ──► keep their votes; the others become learners again
    a certificate that has expired or expires within 30 days ──► expires 30 days after the block
    from the next block on, the queens certify

While the creator governs, certificate expiry is not enforced on members. So in a federation older than a year most
certificates have expired unnoticed. The queens do enforce it. Without a grace period, members would lose their votes
as soon as they got them, and no learner could get one. The new expiry is written into the membership, based on the
block's time. So all rules and all nodes see the same value, including nodes that start from a later snapshot. A swarm
that joins afterwards must show a valid certificate.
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

GRACE_MS = 30 * 24 * 3600 * 1000  # no member's certificate expires sooner after the handover


def govern(view: View, tx: GovernTx) -> tuple[Membership, GovernanceState]:
    """Apply GOVERN: the creator hands governance to the queens that signed their support."""
    creator = view.genesis.creator
    return _handed_over(view, [creator, *(_supporter(view, statement) for statement in tx.supports)])


def take_over(view: View, tx: TakeoverTx) -> tuple[Membership, GovernanceState]:
    """Apply TAKEOVER: hand governance to the supporting queens. The lost creator and the others become learners.

    The block's certificate, not this function, proves that the root keys agreed.
    """
    ready = [_supporter(view, statement) for statement in tx.supports]
    if ready != sorted(set(ready)):
        raise ProtocolViolation("a takeover whose supporters are not in the order of their ids, each once")
    return _handed_over(view, ready)


def _handed_over(view: View, ready: Sequence[SwarmId]) -> tuple[Membership, GovernanceState]:
    """Let the `ready` members govern. The others become learners until they prove that they are alive."""
    if view.standing.governed:
        raise Stale("the queens govern already")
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
        raise BadSignature("a support that the member's queen did not sign")
    if statement.federation != view.federation or member.state is not MemberState.ACTIVE:
        raise ProtocolViolation("a support for another federation, or from a member without weight")
    return member.swarm
