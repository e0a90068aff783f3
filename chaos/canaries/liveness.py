"""Canaries that never go wrong, and never get anywhere: only the end of a run shows them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from chaos.planting import plant
from chaos.rules import Rules
from mesh.protocol.replication.anti_entropy import AntiEntropy

if TYPE_CHECKING:
    from chaos.host import Running


class Sleeping(Rules):
    """A node wants no session with anybody: it lives on what it is told in passing."""

    def booted(self, process: Running) -> None:
        doubts = process.node.services.find(AntiEntropy).scheduler
        plant(doubts.certain, lambda _, peer: None)
        plant(doubts.differs, lambda _, peer, root, now, patient=False: None)
