"""Injected bugs that break liveness. Only the final checks of a run detect them."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from mesh.protocol.replication.anti_entropy import AntiEntropy


class LostWakeUp(Rules):
    """Injected bug: a node never starts an anti-entropy session, so it misses whatever gossip does not deliver."""

    def booted(self, process: Running) -> None:
        doubts = process.node.services.find(AntiEntropy).scheduler
        plant(doubts.certain, lambda _, peer: None)
        plant(doubts.differs, lambda _, peer, root, now, patient=False: None)
