"""How each node handles borrowed work when a swarm's queen is replaced.

- The new queen loads its replica of the work. As at startup, its services then ask the lenders about each run.
- The old queen keeps a copy, and ends its tasks without notifying any lender.
- A lender resends to the new queen whatever the old queen has not acknowledged.

A lender that has not yet received the block with the takeover would report the run as unknown, and a backup would
report the task as unknown. A peer and a new queen therefore exchange no work messages until the peer has that block.
The connection is then treated as newly established.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from msgspec import Struct

from lending.protocol.backups.borrowed import BorrowedWork
from lending.protocol.backups.copy import Copy, Extent
from lending.protocol.borrower.notices import AgentsMayBeFree
from lending.protocol.borrower.records.task import REPLACED
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.core.context import Context
from mesh.protocol.core.departures import departures
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.notices import Departed, Probed, QueenReplaced
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

ASK_AGAIN = seconds(0.5)
SET_ASIDE = Coded(
    Code.QUEEN_REPLACED,
    "another node took over as queen, and may lack this task or its latest steps: run `zenmesh task show` on both"
    " nodes before you submit it again",
)


class Takeovers(Service):
    """Tracks queen changes in all swarms. Must be registered before the services that it notifies."""

    def __init__(
        self,
        context: Context,
        direct: Direct,
        lender: Sequence[Service],
        work: BorrowedWork,
        tasks: Tasks,
        copy: Copy,
    ) -> None:
        self._context = context
        self._unaware = direct.unaware
        self._services = *lender, *work.services
        self._work = work
        self._tasks = tasks
        self._copy = copy
        self._successors = context.successors()
        self._has_inherited = False  # in this step

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {Probed: self._on_probed, QueenReplaced: self._on_replaced}

    def begin(self, now: Instant, out: Outbox) -> None:
        """Finish a takeover that a crash has interrupted."""
        self._has_inherited = self._inherit(now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        context, before = self._context, self._successors
        self._successors = context.successors()
        if before is not self._successors and before != self._successors:
            queens = {queen for old, queen in self._successors.items() if before.get(old) != queen}
            for link in context.links.members():
                if link.peer in queens or context.me.peer in queens:
                    self._unaware[link.peer] = context.chain.height
            out.notify(QueenReplaced())
        if context.me.peer in self._successors:
            self._step_down(now, out)
        elif self._inherit(now, out):
            for service in self._work.services:
                service.begin(now, out)
            self._has_inherited = True
        if self._has_inherited:
            self._has_inherited = False
            self._repeat_departures(now, out)

    # this swarm

    def _inherit(self, now: Instant, out: Outbox) -> bool:
        member = self._context.chain.member(self._context.me.swarm)
        if self._copy.is_empty or member is None or member.peer != self._context.me.peer:
            return False
        self._work.inherit(self._copy.work(), now, out)
        self._copy.keep((), out)
        return True

    def _repeat_departures(self, now: Instant, out: Outbox) -> None:
        """Notify the services of every swarm that has ever left the federation.

        This is done after a takeover, because the previous queen may have missed a departure.
        """
        handlers = [handle for one in self._work.services if (handle := one.notices().get(Departed))]
        for departed in departures(self._context):
            for handle in handlers:
                handle(departed, now, out)

    def _step_down(self, now: Instant, out: Outbox) -> None:
        store = self._work.store
        tasks = store.all_active()
        if self._copy.is_empty:  # an operator may force this node to take over before its successor has sent a copy
            store.commit(now, out)
            ended = [task.id for task in store.unarchived()]
            self._copy.replace(self._work.snapshot() if tasks else (), ended, Extent.OUTDATED, now, out)
        # A backup will receive each task's outcome. Any other node must not claim that the task was called off.
        state, why = (TaskState.CANCELLED, REPLACED) if self._context.backup() else (TaskState.FAILED, SET_ASIDE)
        for task in sorted(tasks, key=lambda task: -task.number):  # subtasks first, or they would end as orphans
            self._tasks.terminate(task, state, why, now, out)

    # links

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        context, queens = self._context, self._context.successors().values()
        self._unaware.pop(link.peer, None)
        if link.height < context.chain.height and (link.peer in queens or context.me.peer in queens):
            self._unaware[link.peer] = context.chain.height
            context.timers.set("unaware", now + ASK_AGAIN, self._look)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._unaware.pop(link.peer, None)

    def _on_replaced(self, notice: QueenReplaced, now: Instant, out: Outbox) -> None:
        self._context.timers.set("unaware", now + 1, self._look)
        # This node's own agents may be working for the previous queen.
        if (me := self._context.me.peer) in self._successors.values():
            self._context.timers.set("own work", now + 1, partial(self._renew, Link(me, "", False, now)))

    def _on_probed(self, probed: Probed, now: Instant, out: Outbox) -> None:
        if probed.link.peer in self._unaware:
            self._is_aware(probed.link.peer, now, out)

    def _look(self, now: Instant, out: Outbox) -> None:
        for peer in list(self._unaware):
            if not self._is_aware(peer, now, out):
                self._context.links.ask(peer, now + 1)
                self._context.timers.set("unaware", now + ASK_AGAIN, self._look)

    def _is_aware(self, peer: PeerId, now: Instant, out: Outbox) -> bool:
        """Return True if `peer` has received the chain block that records the takeover, or is disconnected.

        If the peer is connected and has the block, also resume exchanging work messages with it.
        """
        link = self._context.links.get(peer)
        if link is not None and link.height < self._unaware[peer]:
            return False
        del self._unaware[peer]
        if link is not None and link.established:
            self._renew(link, now, out)
        return True

    def _renew(self, link: Link, now: Instant, out: Outbox) -> None:
        for service in self._services:
            service.linked(link, now, out)
        out.notify(AgentsMayBeFree())
