"""An injected bug in fleet startup: one machine supports two competing founders."""

from __future__ import annotations

from collections.abc import Mapping

from chaos.canaries.patching import plant
from chaos.simulator.fleet_world import FleetProcess
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from mesh.protocol.members.fleet.election import Election, Heard
from wire.ids import PeerId


def _is_silent(election: Election, heard: Mapping[PeerId, Heard]) -> bool:
    """Injected bug: a machine withdraws its support for a candidate founder when the candidate stops responding."""
    pledge = election.chosen.pledge
    is_silent = pledge is not None and not election.stands and pledge.peer not in heard
    return is_silent or Election.is_released(election, heard)


class PledgeEndsWithTheLink(Rules):
    """Injected bug: a machine stops supporting a candidate founder as soon as that candidate becomes unreachable."""

    def booted(self, process: Running) -> None:
        if isinstance(process, FleetProcess) and process.newcomer is not None:
            plant(process.newcomer.election.is_released, _is_silent)
