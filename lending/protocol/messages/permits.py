"""Permits: the borrower's signed statement of which swarms may run a task, at what cost, and until when.

A permit is passed along with its run from lender to lender. The source and the destination of a move both check it,
so the borrower does not need to be online.

Holding a permit does not prove that a node was given the run, because a node that refuses a move also sees the
permit. The permit therefore contains the hash of a secret token, which is sent only in TASK and MOVE_HANDOFF.
Presenting the token proves that a node was actually given the run.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from lending.protocol.messages.task_messages import (
    CONVERSATION_S,
    MAX_PERMIT,
    Choices,
    Conversation,
    Run,
    TaskMoved,
    TaskOrder,
)
from mesh.protocol.core.context import Context
from mesh.protocol.core.fleet_borrower import FLEET_PEER, FLEET_SWARM
from mesh.protocol.core.names import swarm_named
from mesh.protocol.messages import Bytes16, Bytes32, Name, Natural
from wire import cbor, cose
from wire.errors import BadSignature, RemoteError
from wire.ids import PeerId, sha256
from wire.keys import SigningKey, Verify
from wire.time import Instant
from wire.types import ContentType

MAX_SWARMS = 64  # the most swarms that one task can specify
ENDORSEMENT_BYTES = 16

_TOKEN_DOMAIN = b"zenmesh/run-token\0"
_UNSIGNED = b"\xff"  # precedes the permit of a node's own run until it is signed; no CBOR item starts with it


class Permit(Struct, frozen=True, array_like=True, kw_only=True):
    """The signed content of a permit.

    If `swarms` is None, any member may run the task. If it contains `FLEET_SWARM`, the borrower's fleet may.
    """

    run: Run
    lease: Bytes16
    type: Name
    conversation: Conversation
    work: Bytes32
    swarms: Annotated[tuple[Bytes16, ...], Meta(max_length=MAX_SWARMS)] | None
    budget_milli: Natural | None
    until_ms: Natural
    token_hash: Bytes32

    def is_token(self, token: bytes) -> bool:
        """Return True if `token` is this run's token."""
        return sha256(token) == self.token_hash

    def covers(self, order: TaskOrder) -> bool:
        """Return True if the borrower signed this permit for `order`."""
        signed = self.run, self.lease, self.conversation, self.work
        return signed == (order.run, order.lease, order.conversation, _digest(order))

    def admits(self, swarm: bytes | None) -> bool:
        """Return True if this swarm may run the task."""
        return swarm is not None and (self.swarms is None or swarm in self.swarms)

    def objection(self, swarm: bytes | None, cost_milli: int, at_ms: int, *, idle: bool) -> str:
        """Return why the permit forbids moving the work to `swarm`, or "" if the move is allowed.

        Set `idle` if the work is a conversation with no running turn. The permit then stays valid for longer.
        """
        if not self.admits(swarm):
            return "the borrower did not specify this swarm with --to, or `zenmesh trust`, before this task started"
        if self.budget_milli is not None and cost_milli > self.budget_milli:
            return (
                f"it costs {cost_milli / 1000:g} an hour, and the borrower's budget is {self.budget_milli / 1000:g}"
            )
        return "the borrower's permit has expired" if at_ms > self.until_ms + idle * CONVERSATION_S * 1000 else ""


def permit_for(
    order: TaskOrder, type_: str, swarms: tuple[bytes, ...] | None, budget_milli: int | None, at_ms: int
) -> Permit:
    """Build the permit for an order that is sent at `at_ms`."""
    return Permit(
        run=order.run,
        lease=order.lease,
        type=type_,
        conversation=order.conversation,
        work=_digest(order),
        swarms=swarms,
        budget_milli=budget_milli,
        until_ms=at_ms + order.duration_s * 1000,
        token_hash=sha256(order.token),
    )


def with_permit(
    context: Context,
    order: TaskOrder,
    type_: str,
    swarms: Sequence[str],
    budget_milli: int | None,
    now: Instant,
    *,
    is_local: bool = False,
) -> TaskOrder:
    """Return a copy of the order with a signed permit and a run token. The order must otherwise be complete.

    `swarms` lists the names or IDs from `--to`. If it is empty, any member may run the task. Few runs ever
    leave their node, so if the order `is_local`, signing is left to `signed_permit`.
    """
    ids = tuple(swarm_named(context.chain, name) for name in swarms) or None
    order = msgspec.structs.replace(order, token=_token(context, order.run))
    permit = cbor.encode_struct(permit_for(order, type_, ids, budget_milli, context.chain_ms(now)))
    return msgspec.structs.replace(order, permit=_UNSIGNED + permit if is_local else _seal(context, permit))


def signed_permit(context: Context, borrower: PeerId, order: TaskOrder) -> bytes:
    """Return an order's permit in the form that a lender may store or pass on."""
    # This node also becomes the borrower of a former queen's orders, but those have other tokens.
    is_own = borrower == context.me.peer and order.token == _token(context, order.run)
    return _seal(context, order.permit[1:]) if is_own and order.permit[:1] == _UNSIGNED else order.permit


def _token(context: Context, run: str) -> bytes:
    return blake2b(run.encode(), key=_secret(context.me.queen_key), digest_size=32).digest()


def _seal(context: Context, permit: bytes) -> bytes:
    return cose.seal(ContentType.PERMIT, permit, context.me.queen_key, context.federation)


def open_permit(context: Context, sealed: bytes, borrower: PeerId) -> Permit | None:
    """Return the permit if `borrower` signed it, otherwise None.

    An invalid permit does not count as a protocol violation by its sender, because lenders merely forward permits.
    """
    endorsed = context.fleet_endorsements if borrower == FLEET_PEER else frozenset()
    try:
        permit = read_permit(sealed, context.federation, _keys_of(context, borrower), context.verify, endorsed)
    except RemoteError:
        return None
    if permit.swarms and FLEET_SWARM in permit.swarms and context.is_in_fleet(context.swarm_behind(borrower)):
        return msgspec.structs.replace(permit, swarms=(*permit.swarms, *sorted(context.fleet_machines)))
    return permit


def read_permit(
    sealed: bytes, federation: bytes, signers: Sequence[bytes], verify: Verify, endorsed: Container[bytes] = ()
) -> Permit:
    """Verify and decode a permit. Raises RemoteError unless one of `signers` signed it, or it is `endorsed`."""
    envelope = cose.open_as(sealed, ContentType.PERMIT, federation, limit=MAX_PERMIT, verify=verify)
    if envelope.kid in signers or endorsed:
        permit = cbor.decode_as(envelope.payload, Permit)
        if envelope.kid in signers or endorsement(envelope.kid, permit.run) in endorsed:
            return permit
    raise BadSignature("the permit is not signed by the borrower")


def endorsement(key: bytes, run: str) -> bytes:
    """Return the value by which a fleet's leader states that `key` may have signed the permit of `run`."""
    return sha256(key, run.encode())[:ENDORSEMENT_BYTES]


def shown_by(context: Context, peer: PeerId, moved: TaskMoved) -> Permit | None:
    """Validate a TASK_MOVED message, and return its permit or None.

    The permit must be signed by this node and allow the sender's swarm, and the message must contain the matching
    token.
    """
    permit = open_permit(context, moved.permit, context.me.peer)
    if permit is None or not permit.is_token(moved.token):
        return None
    return permit if permit.admits(context.swarm_of(peer)) else None


@lru_cache(maxsize=1)
def _secret(key: SigningKey) -> bytes:
    """Return the secret from which run tokens are derived.

    The secret is this node's signature of a fixed string. It never leaves the node, so no other node can compute a
    token.
    """
    return key.sign(_TOKEN_DOMAIN)


def _keys_of(context: Context, peer: PeerId) -> list[bytes]:
    """Return the keys of a borrower, and of the earlier queens of its swarm. Any voter may have led the fleet."""
    if peer == FLEET_PEER:
        return [member.queen_key for member in context.chain.members() if member.weight]
    swarm = context.swarm_of(peer)
    member = None if swarm is None else context.chain.member(swarm)
    if member is None:
        return []
    nodes = [(member.peer, member.queen_key), *((backup.peer, backup.key) for backup in member.backups)]
    nodes += [(term.peer, term.queen_key) for term in member.terms.values() if term.peer != member.peer]
    return [key for node, key in nodes if node == peer or node in context.speaks_for(peer)]


def _digest(order: TaskOrder) -> bytes:
    work = [order.task, order.key, order.input, order.input_files, order.max_tokens, order.calls]
    choices = None if order.choices is None else _signed_choices(order.choices)
    after = None if order.after is None else {"after": list(map(msgspec.structs.astuple, order.after.earlier))}
    personal = None if order.personal is None else {"personal": order.personal}
    cleanup = {"cleanup": True} if order.cleanup else None
    user = {"user": order.user} if order.user else None
    session = {"session": order.session} if order.session else None
    later = (
        one for one in (order.max_micro_usd, choices, after, personal, cleanup, user, session) if one is not None
    )
    return sha256(cbor.encode([*work, *later]))


def _signed_choices(choices: Choices) -> list[object]:
    """Return the fields of `choices` that a permit's digest covers.

    Packed options are included only if present.
    """
    signed: list[object] = [choices.model, choices.effort, choices.plan, choices.attachments]
    if choices.options:
        signed.append(choices.options)
    return signed
