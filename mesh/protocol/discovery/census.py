"""Estimates how many members of a large federation are offline, so that they do not crowd out live neighbours.

A node in a large federation connects to a random subset of the members (`mesh.protocol.peers.neighbours`). If most
members are permanently gone, as the workers of an autoscaler are, that subset contains few live ones. So the node
treats the subset as a sample: the share of the sample that is not connected estimates the share of all members that
are offline. The node then chooses its neighbours as if the federation consisted of only the live members.

No estimate is made while links are still coming up, because every member would appear to be offline.
"""

from __future__ import annotations

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import NeighboursChanged
from mesh.protocol.core.service import Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.neighbours import estimate_offline
from wire.time import Instant

TIMER = "census"


class Census(Service):
    """Updates the context's estimate of offline members, while the federation is too large for a full mesh."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        if self._context.timers.when(TIMER) is None:
            self._set_timer(now)

    def _set_timer(self, now: Instant) -> None:
        context = self._context
        if context.population() - 1 > context.config.full_mesh:
            context.timers.set(TIMER, now + context.config.profile.contact_window, self._count)

    def _count(self, now: Instant, out: Outbox) -> None:
        context, links = self._context, self._context.links
        self._set_timer(now)
        if links.linking(now):
            return
        before = context.neighbours()
        linked = {link.swarm for link in links.members() if link.queen}
        context.presume_offline(estimate_offline(context.me.swarm, context.others(), linked, context.config))
        if context.neighbours() != before:
            out.notify(NeighboursChanged())
