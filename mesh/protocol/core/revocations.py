"""Ticket revocation. A revocation is an entry in the inviter's log, so offline members receive it later.

Revocation is not a chain rule, so a block that admits the holder of a revoked ticket is still valid.
Once a node has received a revocation, it does not forward or propose joins that use the ticket. It still accepts a
block that contains such a join.
"""

from __future__ import annotations

from consensus.blocks import JoinTx, decode_tx
from consensus.tickets import peek_grant
from crdt.ops import Op, OpKind
from mesh.protocol.core.context import Context
from wire.ids import SwarmId

COLLECTION = "revoked-tickets"  # its keys are ticket IDs in hex
REVOKED = "the ticket was revoked: ask for a new one (`zenmesh invite`)"


def revocation(ticket_id: bytes) -> Op:
    return Op(collection=COLLECTION, key=ticket_id.hex(), kind=OpKind.PUT, value=b"true", observed=())


def has_revoked(context: Context, inviter: SwarmId, ticket_id: bytes) -> bool:
    return context.replica.get(inviter, COLLECTION, ticket_id.hex()) is not None


def is_revoked(context: Context, grant: bytes | None) -> bool:
    """Return True if the grant's inviter has revoked it. The grant is not verified. Raises DecodeError."""
    if grant is None:
        return False
    claimed = peek_grant(grant)
    return has_revoked(context, SwarmId(claimed.inviter), claimed.ticket_id)


def is_revoked_join(context: Context, transaction: bytes) -> bool:
    """Return True for a join with a revoked ticket. Raises RemoteError if the transaction is malformed."""
    body = decode_tx(transaction)
    return isinstance(body, JoinTx) and is_revoked(context, body.grant)
