"""A fleet's nodes do not count dead members as live ones, and `status` names the cause of a misconfiguration."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from chaos.simulator.fleet_world import FleetProcess, member_node
from consensus.certificates import YEAR_MS
from frontends.cli.node.health_text import fleet_text
from mesh.protocol.commands import Leave
from mesh.protocol.events import CloneHeard, Notice, PeerFound
from mesh.protocol.governance import expiry
from mesh.protocol.members.fleet.notices import SecretChanged
from tests.simulation.test_fleet import OTHER, Fleet
from zenmesh.codes import Code
from zenmesh.common.coded_rows import warnings_in


def stop(fleet: Fleet, *names: str) -> None:
    for name in names:
        fleet.crashed(fleet.hosts[name], "stopped")


def configure(monkeypatch: pytest.MonkeyPatch, *names: str, **settings: object) -> None:
    """Change the configuration of the named hosts, or of all hosts if no name is given."""
    usual = FleetProcess._config

    def config(process: FleetProcess):
        return replace(usual(process), **settings) if not names or process.host.name in names else usual(process)

    monkeypatch.setattr(FleetProcess, "_config", config)


def warned(fleet: Fleet, name: str, code: Code) -> str:
    return " ".join(warning for warning in warnings_in(fleet.status(name)) if warning.code == code)


def test_health_and_failure_tolerance_count_only_the_voters_that_are_online() -> None:
    fleet = Fleet(5, expect=3, founders=3)
    fleet.settle(*fleet.hosts)

    def seen(name: str) -> tuple[str, int]:
        status = fleet.status(name)
        return status["lifecycle"], status["quorum"]["failure_tolerance"]

    assert seen("s1") == seen("s4") == ("OPERATIONAL", 1)
    stop(fleet, "s3")
    fleet.until(lambda: seen("s1") == seen("s4") == ("OPERATIONAL", 0))
    stop(fleet, "s2")
    fleet.until(lambda: seen("s1") == seen("s4") == ("RECOVERING", 0))
    stop(fleet, "s1", "s5")
    fleet.up("s5")
    fleet.wait(20)
    assert (seen("s4"), seen("s5")) == (("RECOVERING", 0), ("SYNCING", 0))
    assert fleet.status("s4")["waiting_for"] == ["s1", "s2", "s3"]
    fleet.up("s1", "s2", "s3")
    fleet.until(lambda: all(seen(name) == ("OPERATIONAL", 1) for name in fleet.hosts))


def test_live_members_find_each_other_among_many_dead_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    configure(monkeypatch, full_mesh=6, neighbours=3)
    fleet = Fleet(17, expect=1, founders=1)
    fleet.settle("s1")
    live, gone = ["s1", "s2", "s3", "s4", "s5"], list(fleet.hosts)[5:]
    for first in range(0, len(gone), 4):
        fleet.settle(*gone[first : first + 4])
        stop(fleet, *gone[first : first + 4])
    fleet.settle(*live)

    def connected(name: str) -> list[str]:
        return sorted(row["swarm"] for row in fleet.status(name)["members"] if row["connected"])

    fleet.until(lambda: all(connected(name) == live for name in live))
    context = member_node(fleet.hosts["s1"]).context
    next_year = fleet.hosts["s1"].clocks.monotonic(fleet.now) + YEAR_MS * 1000
    assert len(expiry.warnings(context, next_year)) == len(live)


def test_advice_to_grant_a_vote_names_only_a_live_member() -> None:
    fleet = Fleet(4, expect=3, founders=4)
    fleet.settle("s1", "s2", "s3")
    leaver = next(member.name for member in fleet.chain("s1").members() if member.inviter)
    voters = [name for name in fleet.running() if name != leaver]

    def advised() -> list[list[str]]:
        return [re.findall(r"federation admit ([\w-]+)", warned(fleet, one, Code.VOTERS_MISSING)) for one in voters]

    fleet.do(leaver, Leave())
    fleet.until(lambda: all(warned(fleet, name, Code.VOTERS_MISSING) for name in voters))
    assert advised() == [[], []]
    fleet.up("s4")
    fleet.until(lambda: advised() == [["s4"], ["s4"]])


def test_a_different_expect_is_named_before_and_after_the_founding(monkeypatch: pytest.MonkeyPatch) -> None:
    configure(monkeypatch, "s3", expect=4)
    fleet = Fleet(5, expect=3, founders=4)
    fleet.up("s1", "s2", "s3", "s5")
    fleet.wait(10)
    assert "this node has 3, but s3 has 4." in fleet.status("s1")["lifecycle_reason"]
    assert "this node has 4, but s1 has 3, s2 has 3." in fleet.status("s3")["lifecycle_reason"]
    fleet.up("s4")
    fleet.until(lambda: fleet.have_joined(*fleet.hosts))
    fleet.until(lambda: "but s3 has 4." in warned(fleet, "s1", Code.EXPECT_DIFFERS))
    assert "s4 has 3." in warned(fleet, "s3", Code.EXPECT_DIFFERS)
    assert not warned(fleet, "s5", Code.EXPECT_DIFFERS)
    stop(fleet, "s3")
    fleet.until(lambda: not warned(fleet, "s1", Code.EXPECT_DIFFERS))


def test_a_voter_with_the_old_secret_is_named_until_it_gets_the_new_one() -> None:
    fleet = Fleet(4, expect=3, founders=3)
    fleet.settle(*fleet.hosts)

    def said() -> dict[str, list[str]]:
        fleet.wait(2)
        return {name: re.findall(r"\bs\d\b", warned(fleet, name, Code.SECRET_DIFFERS)) for name in fleet.hosts}

    assert not any(said().values())
    for name in "s1", "s2", "s4":
        fleet.hosts[name].process.feed(Notice(body=SecretChanged(OTHER)))
    assert said() == {"s1": ["s3"], "s2": ["s3"], "s3": ["s1", "s2"], "s4": ["s3"]}
    assert "still have the old secret" in warned(fleet, "s1", Code.SECRET_DIFFERS)
    fleet.hosts["s3"].process.feed(Notice(body=SecretChanged(OTHER)))
    assert not any(said().values())


@pytest.mark.parametrize("source", ["bootstrap", "mdns"])
def test_a_waiting_machine_names_the_copies_of_its_home(monkeypatch: pytest.MonkeyPatch, source: str) -> None:
    configure(monkeypatch, home="/var/lib/my node")
    fleet = Fleet(1, expect=3, founders=1)
    fleet.up("s1")
    host, copy = fleet.hosts["s1"], "/ip4/10.9.9.9/tcp/4150"
    for own in host.address, "/ip4/127.0.1.1/tcp/4150":
        host.process.feed(PeerFound(source="bootstrap", peer=host.peer, addresses=(own,)))
    assert "keys" not in fleet.status("s1")["lifecycle_reason"]
    by_name = PeerFound(source="bootstrap", peer=host.peer, addresses=(copy,))
    host.process.feed(by_name if source == "bootstrap" else Notice(body=CloneHeard(address=copy)))
    reason = fleet.status("s1")["lifecycle_reason"]
    assert copy in reason
    assert "`mv '/var/lib/my node' '/var/lib/my node.copied' && " in reason
    fleet.wait(200)
    assert "keys" not in fleet.status("s1")["lifecycle_reason"]


def test_a_voter_is_not_ready_while_another_machine_has_its_keys() -> None:
    fleet = Fleet(2, expect=1, founders=1)
    fleet.settle(*fleet.hosts)

    def ready() -> list[bool]:
        return [fleet.status(name)["readiness"]["ready"] for name in fleet.hosts]

    fleet.until(lambda: all(ready()))
    for host in fleet.hosts.values():
        host.process.feed(Notice(body=CloneHeard(address="/ip4/10.9.9.9/tcp/4150")))
    assert ready() == [False, True]  # s2 is a worker
    assert "keys of s1" in fleet.status("s1")["readiness"]["reason"]
    fleet.wait(181)
    assert all(ready())


@pytest.mark.parametrize(("autopilot", "shown"), [(True, "autopilot is on"), (False, "autopilot is off")])
def test_status_shows_whether_autopilot_is_on(monkeypatch: pytest.MonkeyPatch, autopilot: bool, shown: str) -> None:
    configure(monkeypatch, autopilot=autopilot)
    fleet = Fleet(1, expect=1, founders=1)
    fleet.settle("s1")
    assert fleet.status("s1")["fleet"]["autopilot"] is autopilot
    assert shown in fleet_text(fleet.status("s1")["fleet"])
