"""Injected failover bugs: a replaced queen's writes are still accepted, no backup takes over, or work is lost."""

from __future__ import annotations

from functools import partial

from chaos.canaries.catalog import WITH_A_LIAR, canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import Crash, Cut, Task, Write
from chaos.scenarios.takeovers import lagging_takeovers
from chaos.simulator.host import Running
from lending.protocol.backups.copier import Copier
from lending.protocol.backups.copy import Copy
from mesh.protocol.core.eligible_backups import Progress
from mesh.protocol.failover.backup import BackupQueen
from mesh.protocol.failover.eligibility import Eligibility
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant

REPLACED = (  # a queen is cut off, keeps writing, is replaced, and comes back
    Cut(at_ms=8_000, sources=("s1",), targets=("s2", "s3", "s1b"), for_ms=25_000),
    *(Write(at_ms=8_500 + 500 * number, host="s1", key=f"late{number}") for number in range(4)),
)


@canary(
    "old-term-after-failover",
    "a replaced queen's writes are still accepted",
    swarms=WITH_A_LIAR,
    govern=True,
    plot=REPLACED,
    backup=True,
)
def old_term_after_failover(process: Running) -> None:
    """Injected bug: an old queen's writes are still accepted after a backup has taken over."""
    chain = process.node.context.chain
    plant(chain.close_of, lambda _, swarm, term: None)


KILLED = (Crash(at_ms=59_000, host="s1"),)


@canary(
    "work-left-behind",
    "a backup takes over as queen but loses the previous queen's tasks",
    govern=True,
    agents=True,
    plot=(Task(at_ms=58_900, host="s1"), *KILLED),
    core=("s2", "s3", "s1b"),
    backup=True,
)
def work_left_behind(process: Running) -> None:
    """Injected bug: a backup takes over without the tasks that were replicated to it."""
    plant(process.node.services.find(Copy).work, lambda copy: copy._now.others)


_takeovers = partial(lagging_takeovers, faults_s=45)


@canary("backup-not-awaited", "a queen acknowledges a change that an eligible backup lacks", base=_takeovers)
def backup_not_awaited(process: Running) -> None:
    """Injected bug: a queen acknowledges changes and grants actions without waiting for its eligible backups."""
    plant(process.node.services.find(Copier)._awaited, lambda _, now: [])


@canary("stalled-backup-stays-eligible", "a backup that lacks acknowledged changes takes over", base=_takeovers)
def stalled_backup_stays_eligible(process: Running) -> None:
    """Injected bug: a queen stops waiting for a stalled backup without removing it from the chain's list."""

    def report(eligibility: Eligibility, peer: PeerId, progress: Progress, now: Instant, out: Outbox) -> None:
        if progress is Progress.STALLED:
            eligibility._required -= {peer}
            eligibility._following.pop(peer, None)
        else:
            Eligibility.report(eligibility, peer, progress, now, out)

    plant(process.node.services.find(Eligibility).report, report)


@canary(
    "successor-never-comes",
    "a backup never takes over",
    govern=True,
    plot=KILLED,
    core=("s2", "s3", "s1b"),
    backup=True,
)
def no_successor(process: Running) -> None:
    """Injected bug: a backup never takes over from a failed queen."""
    plant(process.node.services.find(BackupQueen)._take_over, lambda _, *arguments: None)
