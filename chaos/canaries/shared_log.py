"""Injected bugs in the log of shared tasks. Each omits one of the two majorities that make the log safe."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from mesh.protocol.core.timers import Call
from mesh.protocol.node.node import Node
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogPromise
from mesh.protocol.shared_log.recovery import Recovery
from mesh.protocol.shared_log.service import SharedLog
from wire.time import Instant


def _passes_immediately(log: SharedLog, then: Call, now: Instant, out: Outbox) -> None:
    if log.is_leading:
        log._context.timers.set(("barrier", then), now, then)
    else:
        SharedLog.barrier(log, then, now, out)


class AcknowledgesAlone(Rules):
    """Injected bug: the leader releases replies and grants as soon as its own disk has the entries."""

    def booted(self, process: Running) -> None:
        if isinstance(process.node, Node):
            plant(process.node.services.find(SharedLog).barrier, _passes_immediately)


def _assumes_own_log(recovery: Recovery) -> dict[str, LogPromise]:
    me = recovery._leader.peer
    own = Recovery._all_promises(recovery)[me]
    return dict.fromkeys((me, *(own.voters.everyone if own.voters else recovery._leader.founders)), own)


def _finishes_early(log: SharedLog, now: Instant, out: Outbox) -> None:
    if log._recovery is not None and "_all_promises" not in vars(log._recovery):
        plant(log._recovery._all_promises, _assumes_own_log)
    SharedLog._finish_recovery(log, now, out)


class SuccessorTrustsOwnLog(Rules):
    """Injected bug: a new leader continues from its own log, without reading from a majority."""

    def booted(self, process: Running) -> None:
        if isinstance(process.node, Node):
            plant(process.node.services.find(SharedLog)._finish_recovery, _finishes_early)
