"""The rules for a failed queen: suspension, failover to a backup, and certificate renewal and expiry.

    accusations by more than half of the weight ──► SUSPEND: it has no vote until it proves that it is alive
                                                ──► FAILOVER by a backup: the next term begins, TAKING_OVER
    a root-signed certificate with other backups or a later expiry ──► RENEW
    a block's time passes the expiry ──► EXPIRE: it has no vote until RENEW or a new term

Only older releases submit SUSPEND transactions. They remain valid because existing chains contain them.

The root key names the backups in the member certificate beforehand. A backup is passive until a FAILOVER signed by
its key is added to the chain. If several backups try to take over, the first FAILOVER on the chain wins. Like a
TERM_BUMP, the statement names the last valid batch of the old term. This fences the old queen: its later batches
belong to a closed log. The replaced queen becomes the last backup.

Accusations must be recent, measured against the block's time, because a node that was silent may have recovered. A
suspended swarm needs no accusations, because the chain has already confirmed its failure. In that case only the
backup's own statement must be recent.
"""

from __future__ import annotations

from consensus import accusations
from consensus.blocks import ExpireTx, FailoverStatement, FailoverTx, RenewTx, SuspendTx, decode_tx
from consensus.certificates import parse_member_cert
from consensus.membership import VOTING, Member, Membership, MemberState
from consensus.statements import open_statement
from consensus.view import MAX_STATEMENT, View
from wire import cbor, cose
from wire.errors import Offence, ProtocolViolation, Stale
from wire.ids import SwarmId
from wire.types import ContentType

ACCUSED_FOR_MS = 180_000  # the lifetime of an accusation, by block time
FAILOVER_FOR_MS = 60_000  # the lifetime of an accusation as the proof for a failover
CLOCKS_APART_MS = 10_000  # how far a statement's time may be ahead of the block's


def suspend(view: View, tx: SuspendTx) -> Membership:
    """Suspend a swarm that enough voters have accused of failing. The accusations must be from this epoch."""
    view.governed()
    accused = _failed(view, tx.accusations, ACCUSED_FOR_MS)
    member = view.membership.member(accused)
    if member is None or member.state not in VOTING:
        raise Stale("the accused swarm is not currently a voter")
    return view.membership.put(accused, MemberState.SUSPENDED)


def suspends(tx: bytes, swarm: SwarmId) -> bool:
    """Whether `tx` asks to suspend `swarm`. Signatures are not verified. Raises RemoteError if `tx` is malformed.

    A replica uses this to avoid voting for its own suspension. If a suspension needs that replica's vote to pass,
    then the remaining voters do not form a quorum. They could therefore never undo the suspension.
    """
    body = decode_tx(tx)
    if not isinstance(body, SuspendTx):
        return False
    return cbor.decode_as(cose.parse(body.accusations[0]).payload, accusations.Accusation).accused == swarm


def fail_over(view: View, tx: FailoverTx) -> Membership:
    """Replace a failed queen with a backup that the swarm's root key authorized in advance."""
    view.governed()
    statement, key = open_statement(
        tx.statement, ContentType.FAILOVER, FailoverStatement, view.federation, MAX_STATEMENT, view.verify
    )
    member = view.membership.member(SwarmId(statement.swarm))
    if member is None or statement.term != member.term + 1:
        raise Stale("failover is not for the swarm's next term: another queen has taken over, or the swarm has left")
    backup = next((backup for backup in member.backups if backup.key == key), None)
    if backup is None:
        raise Stale(f"failover rejected: the node is not currently a registered backup of {member.name}")
    if backup.not_after_ms <= view.time_ms:
        raise Stale(f"failover rejected: this backup of {member.name} has expired")
    _check_fresh(view, statement.made_ms, FAILOVER_FOR_MS, "the failover statement")
    _check_confirmed(view, member, tx.accusations)
    return view.membership.fail_over(member.swarm, backup, (statement.close_seq, statement.close_hash))


def renew(view: View, tx: RenewTx) -> Membership:
    """Apply a new root-signed certificate for the current term, updating the member's backups and expiry time."""
    cert = parse_member_cert(tx.certificate, view.federation, view.verify)
    if cert.body.not_after_ms <= view.time_ms:
        raise Stale("the certificate has expired: create a new one")
    return view.membership.renew(cert)


def expire(view: View, tx: ExpireTx) -> Membership:
    """Mark a member as EXPIRED.

    The block's time proves the expiry, so anyone may submit the transaction, and it needs no signature.
    """
    view.governed()
    member = view.membership.member(SwarmId(tx.swarm))
    if member is None or member.state not in VOTING or member.not_after_ms != tx.not_after_ms:
        raise Stale("cannot expire the certificate: it has been replaced, or its member is not a voter")
    if member.not_after_ms > view.time_ms:
        raise Stale(f"the certificate of {member.name} has not expired as of the block's timestamp")
    return view.membership.put(member.swarm, MemberState.EXPIRED)


def _check_confirmed(view: View, member: Member, raws: tuple[bytes, ...]) -> None:
    """Check that the queen's failure is proven, by the accusations `raws` or by an earlier suspension."""
    if member.state is MemberState.SUSPENDED and not raws:
        return
    if member.state not in VOTING:
        raise Stale(f"cannot fail over {member.name}: it is not a voter")
    if not raws or _failed(view, raws, FAILOVER_FOR_MS) != member.swarm:
        raise ProtocolViolation("failover has no accusations, or they accuse a different swarm")


def _failed(view: View, raws: tuple[bytes, ...], for_ms: int) -> SwarmId:
    """Return the swarm that the accusations `raws` confirm as failed. No accusation may be older than `for_ms`."""
    bodies = accusations.open_certificate(raws, view.voters, view.federation, view.verify)
    for body in bodies:
        _check_fresh(view, body.made_ms, for_ms, "an accusation")
    return SwarmId(bodies[0].accused)


def _check_fresh(view: View, made_ms: int, for_ms: int, what: str) -> None:
    if made_ms > view.time_ms + CLOCKS_APART_MS:
        raise ProtocolViolation(f"{what} has a timestamp in the future", Offence.FUTURE_CLOCK)
    if made_ms <= view.time_ms - for_ms:
        raise Stale(f"{what} is too old: the accused swarm may have recovered since")
