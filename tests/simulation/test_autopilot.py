"""With `--autopilot`, a fleet replaces lost voters and expires dead workers, and readiness gates a rollout."""

from __future__ import annotations

from dataclasses import replace

import pytest
from msgspec import structs

from chaos.faults.dispatch import perform
from chaos.scenarios.actions import Clock, Cut, Pause
from chaos.scenarios.named import named
from chaos.simulator.fleet_world import FleetProcess, member_node
from chaos.simulator.runner import run
from consensus.governance.autopilot import EXPIRE_WORKERS
from consensus.governance.state import AUTOPILOT
from mesh.protocol.commands import Admit, Leave, MemoryPut, Propose, Success, Vote
from mesh.protocol.members.fleet.autopilot import Autopilot
from mesh.protocol.replication.memory import COLLECTION
from mesh.protocol.replication.own_log_check import OwnLogCheck
from tests.simulation.test_fleet import Fleet
from tests.support.outcomes import warns
from wire.time import SECOND


def fleet_of(swarms: int, expect: int, founders: int, *, autopilot: bool = True) -> Fleet:
    """Return a fleet whose first `expect` hosts are its voters. The other hosts have not been started."""
    fleet = Fleet(swarms, expect, founders)
    fleet.scenario = structs.replace(fleet.scenario, autopilot=autopilot)
    fleet.settle(*list(fleet.hosts)[:expect])
    return fleet


def stop(fleet: Fleet, *names: str) -> None:
    for name in names:
        fleet.crashed(fleet.hosts[name], "stopped")


def is_ready(fleet: Fleet, name: str) -> bool:
    return fleet.status(name).get("readiness", {}).get("ready", False)


def members(fleet: Fleet, name: str = "s1") -> list[str]:
    return sorted(member.name for member in fleet.chain(name).members())


def decide(fleet: Fleet, action: str, **details: object) -> None:
    proposal = fleet.do("s1", Propose(subject="FEDERATION_POLICY", action=action, details=details)).result["proposal"]
    fleet.wait(1)
    for voter in fleet.voters("s1"):
        fleet.do(voter, Vote(proposal=proposal, choice="APPROVE"))
    fleet.wait(2)


@pytest.mark.soak  # other runs cover the scenario with the named scenarios and the injected bugs
@pytest.mark.parametrize("seed", range(1000, 1200))
def test_every_voter_is_replaced_twice_despite_faults_and_a_liar(seed: int) -> None:
    assert run(named("rollout", seed=seed)).violation is None


def test_a_standby_machine_replaces_a_lost_voter_which_returns_without_a_vote() -> None:
    fleet = fleet_of(5, expect=3, founders=4)
    stop(fleet, "s3")
    fleet.settle("s5")
    fleet.wait(20)
    assert fleet.voters("s1") == ["s1", "s2", "s3"]  # s5 is a worker
    assert "voters_missing" in fleet.status("s1")["warning_codes"]
    assert [is_ready(fleet, name) for name in ("s1", "s5")] == [False, True]
    fleet.up("s4")
    fleet.until(lambda: fleet.have_joined("s4"))
    assert (is_ready(fleet, "s4"), fleet.status("s4")["readiness"]["awaits_vote"]) == (False, True)
    fleet.until(lambda: is_ready(fleet, "s4"))
    assert fleet.voters("s4") == ["s1", "s2", "s4"]
    assert fleet.status("s4")["quorum"]["failure_tolerance"] == 1
    fleet.up("s3")
    fleet.until(lambda: is_ready(fleet, "s3"))
    assert fleet.voters("s3") == ["s1", "s2", "s4"]


@pytest.mark.parametrize(
    ("voters", "is_automatic"),
    [
        (3, True),
        (4, False),
        pytest.param(
            5,
            True,
            marks=pytest.mark.covered_by(
                "tests/simulation/test_autopilot.py::test_a_voter_that_may_have_lost_votes_resumes_in_a_new_epoch",
            ),
        ),
    ],
)
def test_a_voter_that_may_have_lost_votes_resumes_in_a_new_epoch(voters: int, is_automatic: bool) -> None:
    fleet = fleet_of(voters, expect=voters, founders=voters)
    before = fleet.chain("s1").state
    member_node(fleet.hosts["s3"]).services.find(OwnLogCheck).forgot()
    fleet.wait(30)
    after = fleet.chain("s1").state
    assert (after.epoch, after.membership) == (before.epoch + is_automatic, before.membership)
    assert fleet.status("s3")["consensus"]["voting"] == is_ready(fleet, "s3") == is_automatic


def test_reboots_partitions_pauses_and_clock_jumps_replace_no_voter() -> None:
    fleet = fleet_of(4, expect=3, founders=4)
    fleet.settle("s4")
    for _ in range(3):  # together, the reboots take longer than the limit
        stop(fleet, "s3")
        fleet.wait(6)
        fleet.settle("s3")
    perform(fleet, Clock(at_ms=0, host="s1", skew_ms=86_400_000, for_ms=20_000))
    fleet.wait(30)
    perform(fleet, Cut(at_ms=0, sources=("s1",), targets=("s3",), for_ms=20_000))
    fleet.wait(30)
    for name in "s1", "s2", "s3":
        perform(fleet, Pause(at_ms=0, host=name, for_ms=60_000))
    fleet.wait(70)
    assert fleet.voters("s4") == ["s1", "s2", "s3"]
    height = fleet.chain("s1").height
    stop(fleet, "s2", "s3")
    fleet.wait(60)
    fleet.up("s2")
    fleet.wait(6)  # there is a quorum again, but the time without one does not count against s3
    fleet.settle("s3")
    assert fleet.chain("s1").height == height


def test_voters_agree_on_a_successor_that_all_of_them_can_reach() -> None:
    fleet = fleet_of(6, expect=3, founders=6)
    fleet.settle("s4", "s5")
    fleet.settle("s6")
    for voter, standby in ("s1", "s4"), ("s2", "s5"):
        other = member_node(fleet.hosts[voter]).services.find(Autopilot).observed
        swarm = fleet.hosts[standby].home.swarm
        other.disconnected(swarm)
        other.offered = lambda one, now, usual=other.offered, swarm=swarm: one == swarm or usual(one, now)
    stop(fleet, "s3")
    assert fleet.run_until(lambda: "s3" not in fleet.voters("s1"), fleet.now + 3600 * SECOND)
    assert fleet.voters("s1") == ["s1", "s2", "s6"]


def test_a_fleet_that_grows_replaces_its_lost_voter_first() -> None:
    fleet = fleet_of(6, expect=3, founders=6)
    stop(fleet, "s1", "s2", "s3")
    fleet.scenario = structs.replace(fleet.scenario, expect=5)
    fleet.up("s1", "s2", "s4", "s5", "s6")
    fleet.until(lambda: fleet.voters("s1") == ["s1", "s2", "s4", "s5", "s6"])


def test_a_voter_that_leaves_is_replaced() -> None:
    fleet = fleet_of(5, expect=3, founders=5)
    fleet.settle("s4", "s5")
    fleet.do("s3", Leave())
    fleet.wait(40)
    assert fleet.voters("s1") in (["s1", "s2", "s4"], ["s1", "s2", "s5"])
    assert "s3" not in members(fleet)


@pytest.mark.parametrize(("quorum", "rule"), [("auto", "majority"), ("byzantine", "two-thirds")])
def test_three_voters_return_to_a_majority_unless_they_chose_byzantine_tolerance(quorum: str, rule: str) -> None:
    fleet = fleet_of(4, expect=3, founders=4)
    decide(fleet, "set_parameter", name="quorum", value=quorum)
    fleet.settle("s4")
    for voter in "s1", "s2", "s3":
        fleet.do(voter, Admit(swarm="s4"))
        fleet.wait(1)
    fleet.until(lambda: len(fleet.voters("s1")) == 4)
    fleet.do("s3", Leave())
    fleet.wait(15)
    assert fleet.status("s1")["quorum"]["rule"] == rule
    assert is_ready(fleet, "s1") == (rule == "majority")


def test_dead_workers_expire_together_and_one_that_returns_keeps_its_data() -> None:
    fleet = fleet_of(5, expect=1, founders=1)
    fleet.settle("s2", "s3", "s4", "s5")
    fleet.do("s2", MemoryPut(key="before", value=b"1"))
    stop(fleet, "s2", "s3", "s4")
    fleet.wait(25)
    assert len(members(fleet)) == 5
    fleet.until(lambda: members(fleet) == ["s1", "s5"])
    outcomes = fleet.chain("s1").standing.outcomes.values()
    assert [outcome.proposal.body.action for outcome in outcomes] == [EXPIRE_WORKERS]
    assert not member_node(fleet.hosts["s1"]).context.dialer.missing

    fleet.wipe("s3")
    fleet.up("s2", "s3")
    fleet.until(lambda: len(members(fleet)) == 4 and is_ready(fleet, "s2") and is_ready(fleet, "s3"))
    assert fleet.status("s3")["swarm"].startswith("s3-")  # the expired s3 could still return
    assert isinstance(fleet.do("s2", MemoryPut(key="after", value=b"2", replicated=True)), Success)
    for name in "s1", "s2":
        entries = member_node(fleet.hosts[name]).context.replica.items(fleet.hosts["s2"].home.swarm, COLLECTION)
        assert {key for key, _ in entries} == {"before", "after"}


def test_a_partitioned_worker_expires_and_rejoins_without_a_restart() -> None:
    fleet = fleet_of(4, expect=3, founders=3)
    fleet.settle("s4")
    perform(fleet, Cut(at_ms=0, sources=("s4",), targets=("s1", "s2", "s3"), for_ms=50_000))
    fleet.until(lambda: "s4" not in members(fleet))
    fleet.until(lambda: "s4" in members(fleet) and is_ready(fleet, "s4"))


def test_a_running_worker_that_is_not_a_neighbour_does_not_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    usual = FleetProcess._config
    monkeypatch.setattr(FleetProcess, "_config", lambda self: replace(usual(self), full_mesh=2, neighbours=4))
    fleet = fleet_of(9, expect=1, founders=1)
    fleet.up(*fleet.hosts)
    fleet.until(lambda: len(members(fleet)) == 9)
    node = member_node(fleet.hosts["s1"])
    distant = [host for host in list(fleet.hosts.values())[1:] if host.home.swarm not in node.context.neighbours()]
    assert distant
    for host in distant:
        fleet.links.disconnect(fleet.hosts["s1"], host.peer, "test")
    fleet.wait(5)
    assert node.services.find(Autopilot).observed.absent
    fleet.wait(60)
    assert not fleet.chain("s1").standing.outcomes


def test_without_autopilot_readiness_stops_a_rollout_and_an_upgraded_fleet_completes_it() -> None:
    fleet = fleet_of(4, expect=3, founders=4, autopilot=False)
    fleet.settle("s4")
    assert all(is_ready(fleet, name) for name in fleet.hosts)
    fleet.scenario = structs.replace(fleet.scenario, autopilot=True)
    stop(fleet, *fleet.hosts)
    fleet.settle("s1", "s2", "s4")
    fleet.wait(40)
    assert (fleet.voters("s4"), is_ready(fleet, "s4")) == (["s1", "s2", "s3"], False)
    assert "old_rules" in fleet.status("s1")["warning_codes"]
    fleet.settle("s3")
    decide(fleet, "set_protocol_version", version=AUTOPILOT)
    stop(fleet, "s3")
    fleet.until(lambda: fleet.voters("s4") == ["s1", "s2", "s4"])
    fleet.wait(60)
    assert "s3" in members(fleet)  # it joined under older rules, so the chain cannot tell it from a laptop


@pytest.mark.parametrize("autopilot", [True, False])
def test_a_waiting_replacement_reports_whether_autopilot_will_act(autopilot: bool) -> None:
    fleet = fleet_of(4, expect=3, founders=4, autopilot=autopilot)
    fleet.settle("s4")
    stop(fleet, "s3")
    fleet.until(lambda: "unavailable: s3" in (fleet.status("s4")["readiness"]["reason"] or ""))
    assert ("Autopilot replaces" in fleet.status("s4")["readiness"]["reason"]) == autopilot


def test_a_single_voter_is_ready_but_a_machine_that_cannot_replace_it_is_not() -> None:
    fleet = fleet_of(2, expect=1, founders=2)
    fleet.settle("s2")
    assert [is_ready(fleet, name) for name in fleet.hosts] == [True, False]


def test_workers_that_expire_together_cost_one_compaction() -> None:
    fleet = fleet_of(5, expect=1, founders=1)
    workers = list(fleet.hosts)[1:]
    fleet.settle(*workers)
    stop(fleet, *workers)
    fleet.until(lambda: members(fleet) == ["s1"])
    fleet.wait(10)
    assert fleet.status("s1")["counters"]["compactions"] == 1


def test_status_does_not_ask_the_operator_to_do_the_work_of_autopilot() -> None:
    fleet = fleet_of(4, expect=3, founders=3)
    fleet.settle("s4")
    perform(fleet, Cut(at_ms=0, sources=("s4",), targets=("s1",), for_ms=90_000))  # only s1 wants s4 to expire
    fleet.until(lambda: bool(fleet.status("s2")["proposals"]))
    assert [(row["action"], row["own_vote"]) for row in fleet.status("s2")["proposals"]] == [(EXPIRE_WORKERS, "none")]
    stop(fleet, "s3")
    fleet.until(lambda: "no_margin" in fleet.status("s2")["warning_codes"])
    assert warns(fleet.status("s2"), "no_margin", "s3", "autopilot", "12 s")
