"""Injected bugs that let a former member of the federation keep or obtain a connection slot on the relay."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.rules import Rules
from mesh.protocol.peers.relay_admission import Places
from wire.ids import PeerId


def _nobody(places: Places, now_ms: int) -> list[PeerId]:
    """Injected bug: the relay disconnects no nodes when the membership changes."""
    return []


class PlaceOutlivesMembership(Rules):
    """Injected bug: the relay checks membership only when a node sends a request, so former members keep access."""

    def relay_started(self, places: Places) -> None:
        plant(places._review, _nobody)


class RelayForgetsMembers(Rules):
    """Injected bug: a restarted relay forgets who the members are.

    A former member can then gain access by presenting an outdated membership list.
    """

    def relay_started(self, places: Places) -> None:
        places.federations.clear()
