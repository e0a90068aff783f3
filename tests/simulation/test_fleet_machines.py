"""A node knows which members have proved its current secret."""

from __future__ import annotations

import pytest

from chaos.simulator.fleet_world import member_node
from mesh.protocol.events import Notice
from mesh.protocol.members.fleet.meetings import FleetMeetings
from mesh.protocol.members.fleet.notices import SecretChanged
from tests.simulation.test_fleet import OTHER, Fleet
from tests.support.claimed_releases import claim_releases


def machines_of(fleet: Fleet, name: str) -> list[str]:
    context = member_node(fleet.hosts[name]).context
    return sorted(member.name for member in context.chain.members() if context.is_in_fleet(member.swarm))


def change_secret(fleet: Fleet, name: str, secret) -> None:
    fleet.hosts[name].process.feed(Notice(body=SecretChanged(secret)))
    fleet.wait(2)


def test_machines_are_remembered_while_offline_and_forgotten_with_the_secret() -> None:
    fleet = Fleet(3, expect=1, founders=1)
    fleet.settle(*fleet.hosts)
    assert machines_of(fleet, "s2") == ["s1", "s2", "s3"]
    for name in "s2", "s3":
        fleet.crashed(fleet.hosts[name], "stopped")
    fleet.settle("s2")
    assert machines_of(fleet, "s2") == ["s1", "s2", "s3"]
    change_secret(fleet, "s1", OTHER)
    assert machines_of(fleet, "s1") == ["s1"]
    change_secret(fleet, "s2", OTHER)
    assert machines_of(fleet, "s1") == machines_of(fleet, "s2") == ["s1", "s2"]
    fleet.settle("s3")  # with the old secret
    assert machines_of(fleet, "s1") == ["s1", "s2"]
    change_secret(fleet, "s1", None)
    assert machines_of(fleet, "s1") == ["s1"]


def test_workers_of_the_previous_release_are_asked_for_their_proof(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet, linked = Fleet(3, expect=1, founders=1), FleetMeetings.linked
    claim_releases(monkeypatch).update(s2="zenmesh/0.11.0", s3="zenmesh/0.11.0")
    monkeypatch.setattr(
        FleetMeetings, "linked", lambda self, *args: self._context.me.name == "s1" and linked(self, *args)
    )
    fleet.settle(*fleet.hosts)
    assert machines_of(fleet, "s1") == ["s1", "s2", "s3"]
    change_secret(fleet, "s2", OTHER)
    change_secret(fleet, "s1", OTHER)
    assert machines_of(fleet, "s1") == ["s1", "s2"]
    assert not any(link.refused for link in member_node(fleet.hosts["s1"]).context.links.members())
