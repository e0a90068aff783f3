"""Canaries in failover: a replaced queen's writes are still accepted, or no backup takes over."""

from __future__ import annotations

from chaos.host import Running
from chaos.planting import plant
from chaos.rules import Rules
from mesh.protocol.failover.backup import BackupQueen


class OldTermAfterFailover(Rules):
    """An old queen's writes are still accepted after a takeover."""

    def booted(self, process: Running) -> None:
        chain = process.node.context.chain
        plant(chain.close_of, lambda _, swarm, term: None)


class NoSuccessor(Rules):
    """A backup never takes over."""

    def booted(self, process: Running) -> None:
        plant(process.node.services.find(BackupQueen)._take_over, lambda _, *arguments: None)
