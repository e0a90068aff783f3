"""Injected failover bugs: a replaced queen's writes are still accepted, no backup takes over, or work is lost."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.backups.copier import Copier
from lending.protocol.backups.copy import Copy
from mesh.protocol.core.eligible_backups import Progress
from mesh.protocol.failover.backup import BackupQueen
from mesh.protocol.failover.eligibility import Eligibility
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant


class OldTermAfterFailover(Rules):
    """Injected bug: an old queen's writes are still accepted after a backup has taken over."""

    def booted(self, process: Running) -> None:
        chain = process.node.context.chain
        plant(chain.close_of, lambda _, swarm, term: None)


class WorkLeftBehind(Rules):
    """Injected bug: a backup takes over without the tasks that were replicated to it."""

    def booted(self, process: Running) -> None:
        plant(process.node.services.find(Copy).work, lambda copy: copy._now.others)


class BackupNotAwaited(Rules):
    """Injected bug: a queen acknowledges changes and grants actions without waiting for its eligible backups."""

    def booted(self, process: Running) -> None:
        plant(process.node.services.find(Copier)._awaited, lambda _, now: [])


class StalledBackupStaysEligible(Rules):
    """Injected bug: a queen stops waiting for a stalled backup without removing it from the chain's list."""

    def booted(self, process: Running) -> None:
        def report(eligibility: Eligibility, peer: PeerId, progress: Progress, now: Instant, out: Outbox) -> None:
            if progress is Progress.STALLED:
                eligibility._required -= {peer}
                eligibility._following.pop(peer, None)
            else:
                Eligibility.report(eligibility, peer, progress, now, out)

        plant(process.node.services.find(Eligibility).report, report)


class NoSuccessor(Rules):
    """Injected bug: a backup never takes over from a failed queen."""

    def booted(self, process: Running) -> None:
        plant(process.node.services.find(BackupQueen)._take_over, lambda _, *arguments: None)
