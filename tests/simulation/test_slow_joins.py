"""A machine joins a fleet however long it takes to fetch the chain, and fetches each part only once."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from chaos.faults.dispatch import perform
from chaos.scenarios.actions import Hangup, Lag
from chaos.simulator import fleet_world
from mesh.protocol.commands import Propose
from mesh.protocol.discovery import handshake, state_sync
from mesh.protocol.members.fleet import newcomer
from tests.simulation.test_autopilot import fleet_of, is_ready, members, stop
from tests.simulation.test_fleet import Fleet
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType

BLOCKS = 12


def add_block(fleet: Fleet) -> None:
    details = {"kind": "task", "target": str(fleet.now), "priority": "high"}
    fleet.do("s1", Propose(subject="PRIORITY_CHANGE", action="set_priority", details=details))


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> Fleet:
    """A fleet in which s4 has just started, and needs 1.5 s for each block of the chain."""
    monkeypatch.setattr(fleet_world, "EXPIRE_AFTER", 3600 * SECOND)
    fleet = fleet_of(4, expect=3, founders=3)
    while fleet.chain("s1").height < BLOCKS:
        add_block(fleet)
        fleet.wait(1)
    for module in handshake, state_sync:
        monkeypatch.setattr(module, "CHAIN_BYTES", 1)
    fleet.sent.clear()
    fleet.up("s4")
    perform(fleet, Lag(at_ms=0, host="s4", ms=1500, for_ms=600_000))
    return fleet


def is_joining(fleet: Fleet) -> bool:
    return fleet.hosts["s4"].process.newcomer is not None


def chain_requests(fleet: Fleet) -> list:
    return [one for name, one in fleet.sent if name == "s4" and code_of(one.message) == MessageType.CHAIN_REQUEST]


def test_a_join_that_makes_progress_outlasts_every_timeout(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(newcomer, "JOIN_PATIENCE", 12 * SECOND)
    began = fleet.now
    fleet.until(lambda: not is_joining(fleet))
    assert fleet.now - began > 1.5 * BLOCKS * SECOND
    requests = chain_requests(fleet)
    assert len({one.peer for one in requests}) == 1
    assert max(Counter(one.message for one in requests).values()) <= 2  # the full node starts from the genesis again
    fleet.until(lambda: fleet.have_joined("s4"))


def test_a_join_resumes_with_another_voter_after_each_lost_connection(fleet: Fleet) -> None:
    for _ in range(BLOCKS):
        fleet.sent.clear()
        fleet.until(lambda: len({one.message for one in chain_requests(fleet)}) >= 4 or not is_joining(fleet))
        for voter in "s1", "s2", "s3":
            perform(fleet, Hangup(at_ms=0, host="s4", other=voter))
    assert not is_joining(fleet)


def test_a_machine_that_expired_before_it_learned_of_its_admission_still_joins() -> None:
    fleet = fleet_of(2, expect=1, founders=1)
    fleet.up("s2")
    assert fleet.run_until(lambda: "s2" in members(fleet), fleet.now + 60 * SECOND)
    assert fleet.hosts["s2"].process.newcomer is not None
    stop(fleet, "s2")
    fleet.until(lambda: members(fleet) == ["s1"])
    fleet.up("s2")
    fleet.until(lambda: is_ready(fleet, "s2"))
    assert members(fleet) == ["s1", "s2"]


@pytest.mark.long
def test_state_syncs_in_a_busy_fleet_do_not_starve_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    usual = fleet_world.FleetProcess._config
    monkeypatch.setattr(
        fleet_world.FleetProcess, "_config", lambda self: replace(usual(self), leap_from=4, checkpoint_every=4)
    )
    fleet = fleet_of(9, expect=3, founders=3)
    for number in range(4, 9):
        fleet.settle(f"s{number}")
    for _ in range(20):
        add_block(fleet)
        fleet.wait(1)
    for module in handshake, state_sync:
        monkeypatch.setattr(module, "CHAIN_BYTES", 1)
    fleet.up("s9")
    perform(fleet, Lag(at_ms=0, host="s9", ms=700, for_ms=600_000))
    began = fleet.now
    fleet.until(lambda: fleet.hosts["s9"].process.newcomer is None)
    height, limit = fleet.chain("s1").height, fleet.now + 3 * (fleet.now - began) // 2
    while fleet.chain("s9").height < height:
        assert fleet.now < limit, "syncing with eight members is much slower than fetching the chain from one"
        add_block(fleet)
        fleet.wait(3)
