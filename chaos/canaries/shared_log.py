"""Injected bugs in shared tasks: their log omits one of its two majorities, or their clock or archive is wrong."""

from __future__ import annotations

from chaos.canaries.catalog import canary
from chaos.canaries.patching import plant
from chaos.scenarios.shared_tasks import damaged_archives, shared_tasks
from chaos.simulator.host import Running
from lending.protocol.shared.clock import FleetClock
from lending.storage.shared_archive import MemorySharedArchive, SharedArchive
from mesh.protocol.core.timers import Call
from mesh.protocol.node.node import Node
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogPromise
from mesh.protocol.shared_log.recovery import Recovery
from mesh.protocol.shared_log.service import SharedLog
from wire.ids import PeerId
from wire.time import Instant


def _passes_immediately(log: SharedLog, then: Call, now: Instant, out: Outbox) -> None:
    if log.is_leading:
        log._context.timers.set(("barrier", then), now, then)
    else:
        SharedLog.barrier(log, then, now, out)


@canary(
    "acknowledged-alone",
    "the leader of the shared tasks replies before a majority has its entries",
    base=shared_tasks,
)
def acknowledges_alone(process: Running) -> None:
    """Injected bug: the leader releases replies and grants as soon as its own disk has the entries."""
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


@canary(
    "successor-reads-no-majority", "a new leader of the shared tasks continues from its own log", base=shared_tasks
)
def successor_trusts_own_log(process: Running) -> None:
    """Injected bug: a new leader continues from its own log, without reading from a majority."""
    if isinstance(process.node, Node):
        plant(process.node.services.find(SharedLog)._finish_recovery, _finishes_early)


def _own_time(clock: FleetClock, voter: PeerId, now: Instant) -> tuple[int, int] | None:
    return FleetClock._time_of(clock, clock._context.me.peer, now)


@canary(
    "leader-trusts-own-clock",
    "shared tasks expire by the leader's clock, whatever the other voters' clocks show",
    base=shared_tasks,
)
def leader_trusts_own_clock(process: Running) -> None:
    """Injected bug: the leader assumes that every voter's clock agrees with its own."""
    if isinstance(process.node, Node):
        plant(process.node.services.find(FleetClock)._time_of, _own_time)


def _replaces_only_tasks(archive: MemorySharedArchive, copy: SharedArchive) -> None:
    if archive.damage:
        with copy._writer as database:
            database.execute("DELETE FROM effects")
    MemorySharedArchive._replace_with(archive, copy)


@canary(
    "repair-loses-records",
    "the repair of a voter's archive restores the tasks, but not their once-only records",
    base=damaged_archives,
)
def repair_loses_records(process: Running) -> None:
    """Injected bug: a repair restores the tasks, but not their steps and once-only records."""
    if "_replace_with" not in vars(archive := process.host.shared_archive):
        plant(archive._replace_with, _replaces_only_tasks)
