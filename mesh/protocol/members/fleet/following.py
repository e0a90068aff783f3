"""Decides when a machine leaves a federation without a quorum, and follows its fleet to a recovered federation.

A machine cannot tell lost voters from unreachable ones, so no peer's claim is enough to make it leave. Otherwise, one
voter could take the workers on its side of a partition. The decision belongs to the operator, who installs a
*recovery secret* (`consensus.secret`), which identifies the new federation. Even then, a machine stays for as long as
it can reach a quorum. It also stays if it has shared tasks that the new federation may lack, because their keys would
run again there.
"""

from __future__ import annotations

from collections.abc import Mapping

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import SuccessorMet
from mesh.protocol.core.reachability import reach
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import Instruct
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.fleet.messages import ImportedLog
from mesh.protocol.members.fleet.notices import Follow
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.service import SharedLog
from mesh.protocol.trace import TraceKind
from wire.time import Instant, seconds

PATIENCE = seconds(10)  # without a quorum; a node that has just started needs time to connect to the voters
_PERIOD = seconds(1)
_NEWER_TASKS = (
    "this node has shared tasks that the recovered federation may not have imported, so their keys could run again"
    " there. Run `zenmesh status` for the commands that keep or discard them"
)


def has_newer_tasks(context: Context, log: SharedLog, imported: ImportedLog | None) -> bool:
    """Whether this node may have shared tasks that are missing from a recovered federation's import."""
    if imported is None or imported.federation != context.federation:
        imported = ImportedLog(context.federation)
    if not imported.includes(context.federation, log.storage.term_at(log.last), log.last):
        return True
    # The snapshot can be ahead of a damaged log.
    return not imported.is_complete and log.machine is not None and log.machine.covers(imported.last + 1)


class Following(Service):
    """Moves this machine to the federation that its recovery secret identifies, once its own has no quorum."""

    def __init__(self, context: Context, holder: Holder, log: SharedLog) -> None:
        self._context = context
        self._holder = holder
        self._log = log
        self._refused = b""  # the last federation for which the log says why this node stays
        self._successor: SuccessorMet | None = None

    def notices(self) -> Mapping[type, OnNotice]:
        return {SuccessorMet: self._on_met}

    def _on_met(self, met: SuccessorMet, now: Instant, out: Outbox) -> None:
        is_watching, self._successor = self._successor is not None, met
        if not is_watching:
            self._watch(now + PATIENCE, now, out)

    def _watch(self, until: Instant, now: Instant, out: Outbox) -> None:
        """Follow at `until`, unless a reason to stay appears first. The next meeting then starts the wait again."""
        met, secret = self._successor, self._holder.secret
        if met is None or secret is None or not secret.recovers_to(met.federation) or not self._may_leave(now):
            self._successor = None
        elif now < until:
            self._context.timers.set("following", now + _PERIOD, lambda now, out: self._watch(until, now, out))
        elif has_newer_tasks(self._context, self._log, self._holder.imported_by_successor):
            self._successor = None
            if met.federation != self._refused:
                self._refused = met.federation
                out.trace(TraceKind.NOT_MOVING, reason=_NEWER_TASKS)
        else:
            self._successor = None
            out.add(Instruct(order=Follow(met.federation, met.address)))

    def _may_leave(self, now: Instant) -> bool:
        """Backup nodes cannot switch federations, and an expelled machine must not return this way."""
        context = self._context
        if context.is_out() or context.backup() is not None or context.own_backups():
            return False
        return bool(reach(context, now).refusal)
