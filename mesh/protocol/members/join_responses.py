"""Builds the responses to join requests, for any `Authority`."""

from __future__ import annotations

from consensus.admission import JoinRequest, JoinResponse, JoinStatus
from consensus.certificates import MemberCert, parse_member_cert
from mesh.protocol.core.context import Context
from mesh.protocol.core.revocations import REVOKED, is_revoked
from mesh.protocol.members.taken_names import name_refusal
from mesh.protocol.outbox import Outbox
from mesh.protocol.releases import SOFTWARE
from wire.ids import PeerId
from wire.time import Instant
from wire.types import Channel, MessageType


def without_decision(context: Context, request: JoinRequest, now: Instant = 0) -> tuple[JoinStatus, str] | None:
    """Return the response to a join request that can be answered without a decision, or None if it needs one.

    Raises RemoteError if the request's certificate is forged.
    """
    if request.federation not in (None, context.federation):
        return JoinStatus.WRONG_FEDERATION, "this node belongs to another federation"
    if request.certificate is None:
        return JoinStatus.PENDING, "the join request requires a certificate"
    certificate = parse_member_cert(request.certificate, context.federation, context.verify)
    member = context.chain.member(certificate.swarm)
    if member is not None and member.term >= certificate.term:
        return JoinStatus.ACCEPTED, ""
    if is_revoked(context, request.grant):
        return JoinStatus.REJECTED, REVOKED
    if refusal := name_refusal(context, certificate.name, certificate.swarm, now):
        return JoinStatus.REJECTED, refusal
    return None


def too_heavy(context: Context, certificate: MemberCert) -> str:
    """Return an error message if a joiner's certificate claims too much voting weight, or "".

    Under rules version 1, a new member gets whatever weight its certificate states, so this node submits only
    certificates with weight 1.
    """
    if context.chain.standing.bounds_invitations or certificate.body.weight == 1:
        return ""
    return (
        f"a new member's voting weight must be 1, but this certificate claims {certificate.body.weight}: create a new"
        " certificate"
    )


def join_response(context: Context, status: JoinStatus, reason: str) -> JoinResponse:
    """Build a JOIN_RESPONSE. Anyone can ask for one, so it has the genesis but not the members' addresses."""
    return JoinResponse(
        status=status,
        reason=reason[:512],  # it may list many members
        genesis=context.chain.genesis.raw,
        height=context.chain.height,
        retry_after_ms=context.config.join_retry // 1000,
        addresses=(),
        software=SOFTWARE,
    )


def respond(context: Context, peer: PeerId, status: JoinStatus, reason: str, out: Outbox) -> None:
    out.send(peer, Channel.JOIN, MessageType.JOIN_RESPONSE, join_response(context, status, reason))
