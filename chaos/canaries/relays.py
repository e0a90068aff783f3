"""Injected bugs in the relay: a former member keeps its relay slot, or obtains a new slot."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.rules import Rules
from mesh.protocol.peers.relay_admission import Places
from wire.ids import PeerId


def _nobody(places: Places, now_ms: int) -> list[PeerId]:
    """Skip rechecking the connected nodes when the membership changes."""
    return []


class PlaceOutlivesMembership(Rules):
    """Injected bug: the relay checks a node's membership only when that node sends a request."""

    def relay_started(self, places: Places) -> None:
        plant(places._review, _nobody)


class RelayForgetsMembers(Rules):
    """Injected bug: a restarted relay forgets the membership, and accepts a former member's outdated list."""

    def relay_started(self, places: Places) -> None:
        places.federations.clear()
