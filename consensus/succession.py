"""The rules for a failed queen: suspension, failover to a backup, and certificate renewal and expiry.

    accusations by more than half of the weight ──► SUSPEND: it has no vote until it proves that it is alive
                                                ──► FAILOVER by a backup: the next term begins, TAKING_OVER
    the queen lists the backups that have all its acknowledged changes ──► ELIGIBLE: only these may take over
    a root-signed certificate with other backups or a later expiry ──► RENEW
    a block's time passes the expiry ──► EXPIRE: it has no vote until RENEW or a new term

Only older releases submit SUSPEND transactions. They remain valid because existing chains contain them.

The root key names the backups in the member certificate beforehand. A backup is passive until a FAILOVER signed by
its key is added to the chain. If several backups try to take over, the first FAILOVER on the chain wins. Like a
TERM_BUMP, the statement names the last valid batch of the old term. This fences the old queen: its later batches
belong to a closed log. The replaced queen becomes the last backup.

The list of eligible backups is on the chain so that a change to it cannot race with a prepared FAILOVER. Every new
term clears it. So does a change that leaves the other voters without a quorum: no takeover is possible then, and the
queen does not wait for its backups. In a planned switch, the queen names a successor, which needs no accusations.

Accusations must be recent, measured against the block's time, because a node that was silent may have recovered. A
suspended swarm needs no accusations, because the chain has already confirmed its failure. In that case only the
backup's own statement must be recent.
"""

from __future__ import annotations

from consensus import accusations
from consensus.blocks import (
    EligibleStatement,
    EligibleTx,
    ExpireTx,
    FailoverStatement,
    FailoverTx,
    RenewTx,
    SuspendTx,
    decode_tx,
)
from consensus.certificates import parse_member_cert
from consensus.governance.state import ELIGIBLE_BACKUPS, check_version
from consensus.membership import VOTING, EligibleBackups, Member, Membership, MemberState
from consensus.statements import open_statement
from consensus.validators import ValidatorSet
from consensus.view import MAX_STATEMENT, View
from wire import cbor, cose
from wire.errors import BadSignature, Offence, ProtocolViolation, Stale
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
    rules = view.governed().protocol_version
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
    if backup.peer != member.eligible.successor:
        if rules >= ELIGIBLE_BACKUPS and backup.peer not in member.eligible.peers:
            raise Stale(f"failover rejected: this backup of {member.name} is not eligible, so it may lack changes")
        _check_confirmed(view, member, tx.accusations)
    return view.membership.fail_over(member.swarm, backup, (statement.close_seq, statement.close_hash))


def declare_eligible(view: View, tx: EligibleTx) -> Membership:
    """Replace the list of a swarm's eligible backups with the one that its queen has signed."""
    check_version("a list of eligible backups", ELIGIBLE_BACKUPS, view.governed().protocol_version)
    statement, key = open_statement(
        tx.statement, ContentType.ELIGIBLE, EligibleStatement, view.federation, MAX_STATEMENT, view.verify
    )
    member = view.membership.member(SwarmId(statement.swarm))
    if member is None or (statement.term, statement.number) != (member.term, member.eligible.number + 1):
        raise Stale("the list of eligible backups is not the next one of the swarm's current term")
    if key != member.queen_key:
        raise BadSignature("the list of eligible backups is not signed by the member's queen")
    if not {*statement.backups, statement.successor} <= {None, *(backup.peer for backup in member.backups)}:
        raise Stale(f"the list of eligible backups names a node that is not a backup of {member.name}")
    if statement.backups and not is_replaceable(member, view.voters):
        raise Stale(f"no backup of {member.name} can be eligible, because the voters could not confirm a takeover")
    eligible = EligibleBackups(statement.number, statement.backups, statement.successor)
    return view.membership.with_eligible(member.swarm, eligible)


def is_replaceable(member: Member, voters: ValidatorSet) -> bool:
    """Whether the other voters could confirm a takeover from the member's queen without it."""
    others = (voter.swarm for voter in voters.validators if voter.swarm != member.swarm)
    return member.state in (*VOTING, MemberState.SUSPENDED) and voters.is_quorum(others)


def without_stale_eligibility(before: Membership, after: Membership) -> Membership:
    """Return `after`, the membership after a block, without the eligibility that the block has made unreliable.

    A queen stops waiting for a backup that is removed, and for all backups while it cannot be replaced. The counter
    advances too, so that a list that the queen signed earlier cannot be ordered later.
    """
    old_voters, new_voters = before.validators(0), after.validators(0)
    for old in before.members():
        new = after.everyone[old.swarm]
        if not old.backups or old.term != new.term:
            continue
        was, is_now = is_replaceable(old, old_voters), is_replaceable(new, new_voters)
        nodes = {(one.key, one.peer) for one in old.backups}
        kept = {one.peer for one in new.backups if (one.key, one.peer) in nodes}
        if was != is_now or len(kept) < len(nodes):
            peers = tuple(peer for peer in new.eligible.peers if is_now and peer in kept)
            after = after.with_eligible(new.swarm, EligibleBackups(new.eligible.number + 1, peers))
    return after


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
