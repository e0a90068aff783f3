"""The queen's lease: a queen that may have been replaced stops acknowledging writes.

A queen acknowledges writes only if a quorum has answered its probes within the fence timeout. Once the timeout has
passed, a backup may have taken over, so the queen acknowledges nothing until a quorum answers again.

The lease applies only to a queen that can be replaced: it must have backups, and the queens must govern the
federation. The queen of a non-voting member is never replaced. Such a member can become a voter only by signing a
PROMOTE transaction, and the lease takes effect before that transaction is signed.

The lease is measured from when the answered probe was sent, so a delayed response does not extend it. A response from
a peer with a longer chain does not count, because the newer blocks may replace this queen. A HELLO message does not
count either, because it is not a response to a probe and may have been queued while this node was paused.

A backup that takes over waits a little longer than the fence timeout (`Profile.guard_of`). The process may be paused
between building a reply and sending it, so each reply has a deadline after which it must not be sent.
"""

from __future__ import annotations

from collections.abc import Mapping

from consensus.validators import Validator
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import LinkClosed, Probed
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import SwarmId
from wire.time import Instant


class QuorumContact(Service):
    """Tracks when a quorum last answered this queen, and when its lease ends."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._answered: dict[SwarmId, Instant] = {}  # kept for when the link is gone, or shows a longer chain
        self._until: Instant = 0
        self._epoch: int | None = None  # the epoch for which `_until` was computed

    def notices(self) -> Mapping[type, OnNotice]:
        return {
            LinkClosed: lambda closed, now, out: self._keep_answer(closed.link),
            Probed: lambda probed, now, out: self._keep_answer(probed.link),
        }

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """Ping another queen as soon as it connects, because local writes may be waiting for a response."""
        if link.queen and self.until(now) is not None:
            self._context.links.ask(link.peer, now + 1)  # the pings of this moment may have been sent already

    def _keep_answer(self, link: Link) -> None:
        """Remember when a peer last responded, for after its link has closed."""
        if link.queen and link.swarm is not None and link.height <= self._context.chain.height:
            self._answered[link.swarm] = max(self._answered.get(link.swarm, 0), link.acked)

    def until(self, now: Instant) -> Instant | None:
        """Return when this queen's lease ends, or None if it cannot be replaced."""
        context = self._context
        member = context.chain.member(context.me.swarm)
        if member is None or not member.backups or not context.chain.governed:
            return None
        if context.chain.against_vote(member.swarm):
            return None
        width = context.config.profile.fence_of(len(context.chain.members()))
        # cached: this is called after every event
        if self._epoch != context.chain.epoch or now > self._until - width // 2:
            self._epoch = context.chain.epoch
            self._until = self._quorum_at(now) + width
        return self._until

    def closed(self, now: Instant) -> bool:
        """Whether the lease has expired, in which case a backup may have taken over."""
        until = self.until(now)
        return until is not None and now > until

    def reason(self, now: Instant) -> str:
        """Return why writes are currently refused, or "" if the lease is valid."""
        if not self.closed(now):
            return ""
        members = len(self._context.chain.members())
        silent_s = self._context.config.profile.fence_of(members) / 1_000_000
        return f"read-only: this queen has not reached a quorum for {silent_s:g} s, so a backup may have taken over"

    def _quorum_at(self, now: Instant) -> Instant:
        """Return the last time at which this queen is known to have been in contact with a quorum, or 0.

        This is the latest time T such that the voters that have responded since T form a quorum.
        """
        voters = self._context.chain.validators()
        heard: list[SwarmId] = []
        for at, voter in sorted(((self._contact(v, now), v) for v in voters.validators), key=lambda one: -one[0]):
            heard.append(voter.swarm)
            if voters.is_quorum(heard):
                return at
        return 0

    def _contact(self, voter: Validator, now: Instant) -> Instant:
        if voter.swarm == self._context.me.swarm:
            return now
        link, before = self._context.links.of_swarm(voter.swarm), self._answered.get(voter.swarm, 0)
        if link is None or link.height > self._context.chain.height:
            return before
        return max(before, link.acked)
