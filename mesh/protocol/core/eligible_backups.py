"""Which backups could take over, and how replication learns which of them the queen must wait for."""

from __future__ import annotations

from enum import Enum, auto
from typing import Protocol

from consensus.certificates import Backup
from consensus.governance.state import ELIGIBLE_BACKUPS
from consensus.membership import Member
from consensus.succession import is_replaceable
from mesh.protocol.commands import Failure
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant


class Progress(Enum):
    """How far a backup is, as the queen's side of replication sees it."""

    COPYING = auto()  # it has no full copy on this connection, but has not stalled
    FOLLOWING = auto()  # it has a full copy, but may lack an acknowledged change
    COMPLETE = auto()  # it has every acknowledged change
    STALLED = auto()  # a change is waiting for it, and it makes no progress


class AwaitedBackups(Protocol):
    """The methods of `mesh.protocol.failover.eligibility.Eligibility` that replication uses."""

    def awaited(self, now: Instant) -> frozenset[PeerId]: ...

    def report(self, peer: PeerId, progress: Progress, now: Instant, out: Outbox) -> None: ...

    def failure(self, now: Instant) -> Failure | None: ...


def why_no_takeover(context: Context, member: Member) -> str:
    """Return why the other voters could never confirm a takeover from the member's queen, or ""."""
    chain = context.chain
    if not chain.governed:
        return "the federation is still governed by its creator"
    if is_replaceable(member, chain.validators()):
        return ""
    if chain.validators().validator(member.swarm) is None:
        return "this swarm has no vote"
    return "the other voters are too few for a quorum: add a voting member"


def lists_eligible(context: Context) -> bool:
    """Whether the federation's rules allow only eligible backups to take over."""
    return context.chain.standing.protocol_version >= ELIGIBLE_BACKUPS


def eligible_backups(context: Context, member: Member, now: Instant) -> list[Backup]:
    """Return the backups that the voters would admit if the member's queen failed, in the order of succession."""
    if not member.backups or why_no_takeover(context, member):
        return []
    ordered = sorted(member.backups, key=lambda one: (one.rank, one.key))
    unexpired = [one for one in ordered if one.not_after_ms > context.chain_ms(now)]
    return [one for one in unexpired if one.peer in member.eligible.peers or not lists_eligible(context)]
