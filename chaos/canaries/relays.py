"""Canaries in the relay: a former member keeps its place, or gets a new one."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.rules import Rules
from mesh.protocol.peers.relay_admission import Places
from wire.ids import PeerId


def _nobody(places: Places, now_ms: int) -> list[PeerId]:
    """Judge no node again when the membership changes."""
    return []


class PlaceOutlivesMembership(Rules):
    """The relay judges a node only when that node asks."""

    def relay_started(self, places: Places) -> None:
        plant(places._review, _nobody)


class RelayForgetsMembers(Rules):
    """A relay that restarts knows no membership, and takes an old one from a former member."""

    def relay_started(self, places: Places) -> None:
        places.federations.clear()
