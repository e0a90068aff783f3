"""Machines that were away for long rejoin a changed fleet, and a large, busy fleet still replaces its voters."""

from __future__ import annotations

import pytest

from chaos.simulator.fleet_world import member_node
from mesh.protocol.commands import Propose
from mesh.protocol.events import PeerFound
from mesh.protocol.failover.watchlist import Watchlist
from tests.simulation.test_autopilot import fleet_of, is_ready, members, stop
from tests.simulation.test_fleet import Fleet


def replace_all_voters(fleet: Fleet) -> None:
    for old, new in ("s1", "s4"), ("s2", "s5"), ("s3", "s6"):
        stop(fleet, old)
        fleet.up(new)
        fleet.until(lambda new=new: is_ready(fleet, new))
    fleet.until(lambda: not {"s1", "s2", "s3", "s7"} & set(members(fleet, "s4")))


def test_two_expired_machines_that_find_each_other_first_still_find_the_new_voters() -> None:
    fleet = fleet_of(7, expect=3, founders=6)
    fleet.settle("s7")
    stop(fleet, "s7")
    replace_all_voters(fleet)
    fleet.up("s1", "s7")
    fleet.until(lambda: is_ready(fleet, "s1") and is_ready(fleet, "s7"))
    assert members(fleet, "s7") == ["s1", "s4", "s5", "s6", "s7"]


def test_an_expired_worker_finds_the_new_voters_through_another_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = fleet_of(8, expect=3, founders=6)
    fleet.settle("s7", "s8")
    stop(fleet, "s7")
    replace_all_voters(fleet)
    monkeypatch.setattr(fleet, "_advertise", lambda second: None)  # no mDNS from now on
    fleet.wait(2)
    fleet.up("s7")
    seed = fleet.hosts["s8"]
    fleet.hosts["s7"].process.feed(PeerFound(source="bootstrap", peer=seed.peer, addresses=(seed.address,)))
    fleet.until(lambda: "s7" in members(fleet, "s4") and is_ready(fleet, "s7"))


def test_a_voter_knows_the_height_of_a_resting_standby_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = fleet_of(4, expect=3, founders=4)
    fleet.settle("s4")
    fleet.wait(5)
    # As in a large fleet, the voters and the standby machine do not ping each other regularly.
    pair = {fleet.hosts["s1"].peer, fleet.hosts["s4"].peer}
    monkeypatch.setattr(Watchlist, "_needed", lambda self, link, now: {self._context.me.peer, link.peer} != pair)
    context = member_node(fleet.hosts["s1"]).context
    for number in range(6):
        details = {"kind": "task", "target": str(number), "priority": "high"}
        fleet.do("s2", Propose(subject="PRIORITY_CHANGE", action="set_priority", details=details))
        fleet.wait(3)
        assert context.chain.height - context.links.get(fleet.hosts["s4"].peer).height <= 2  # it offers every 5 s
