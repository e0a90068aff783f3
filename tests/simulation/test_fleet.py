"""Machines with one secret found one federation and admit later ones. The secret gives no more than that."""

from __future__ import annotations

import re

import pytest

from chaos.checkers.federation.one_federation import unfinished_founding
from chaos.faults.dispatch import perform
from chaos.scenarios.actions import Cut, Disk, DiskFault
from chaos.scenarios.named import named
from chaos.scenarios.scenario import Scenario
from chaos.simulator.fleet_world import FleetWorld, member_node
from chaos.simulator.process import Process
from chaos.simulator.runner import run
from chaos.simulator.world import SECOND
from consensus.governance.proposals import Subject
from consensus.invitations import MAX_WITHOUT_VOTE
from consensus.secret import Secret
from consensus.tickets import parse_ticket, peek_grant
from mesh.protocol.commands import Admit, GetStatus, Invite, Join, MemoryPut, Propose, Resign, Vote
from mesh.protocol.core.notices import OwnEntryWanted
from mesh.protocol.effects import Instruct, Send
from mesh.protocol.events import Notice, WallClock
from mesh.protocol.members.fleet.admitting import FleetAdmission
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.fleet.notices import Follow, SecretChanged
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.replication.own_entries import OwnEntries
from tests.support.claimed_releases import claim_releases
from tests.support.needs import SOAK
from tests.support.outcomes import mentions
from wire.frame import code_of
from wire.types import MessageType

OTHER = Secret(bytes(32))


class Fleet(FleetWorld):
    def __init__(self, swarms: int, expect: int, founders: int) -> None:
        super().__init__(Scenario(seed=1, swarms=swarms, govern=True, expect=expect, founders=founders))
        self.sent: list[tuple[str, Send]] = []

    def release(self, process, effect) -> None:
        if isinstance(effect, Send):
            self.sent.append((process.host.name, effect))

    def up(self, *names: str, secret: Secret | None = None) -> None:
        usual, self.secret = self.secret, secret or self.secret
        for name in names:
            self.start(self.hosts[name])
        self.secret = usual

    def until(self, condition, within_s: int = 120) -> None:
        limit = self.now + within_s * SECOND
        while not condition():
            assert self.now < limit, {name: self.status(name)["lifecycle_reason"] for name in self.running()}
            self.run(self.now + SECOND // 2)

    def wait(self, seconds: int) -> None:
        self.run(self.now + seconds * SECOND)

    def running(self) -> list[str]:
        return [name for name, host in self.hosts.items() if host.process]

    def do(self, name: str, operation):
        host = self.hosts[name]
        request = self.ask(host, operation)
        assert self.run_until(lambda: request in host.replies, self.now + 60 * SECOND)
        return host.replies[request]

    def status(self, name: str):
        return self.do(name, GetStatus()).result

    def chain(self, name: str):
        return member_node(self.hosts[name]).context.chain

    def voters(self, name: str) -> list[str]:
        return sorted(member.name for member in self.chain(name).members() if member.weight)

    def have_joined(self, *names: str) -> bool:
        return all(self.status(name)["lifecycle"] == "OPERATIONAL" for name in names)

    def settle(self, *names: str) -> None:
        """Start these hosts, and wait until they are members and all votes are given."""
        self.up(*names)
        self.until(lambda: self.have_joined(*names) and len(self.voters(names[0])) == self.scenario.expect)
        self.wait(2)

    def wipe(self, name: str) -> None:
        self.crashed(self.hosts[name], "wiped")
        perform(self, Disk(at_ms=0, host=name, fault=DiskFault.LOST))


@pytest.mark.parametrize("seed", range(1000, 1200 if SOAK else 1001))
def test_fleet_founds_one_federation_despite_crashes_partitions_and_wiped_disks(seed: int) -> None:
    assert run(named("founding", seed=seed)).violation is None


def test_a_newcomer_refuses_an_old_voter_and_joins_once_it_is_upgraded(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet, claimed = Fleet(2, expect=1, founders=1), claim_releases(monkeypatch)
    fleet.settle("s1")
    claimed["s1"] = "zenmesh/0.10.0"
    fleet.up("s2")
    fleet.wait(60)
    shown = fleet.status("s2")
    assert shown["role"] == "applicant"
    assert mentions(shown["lifecycle_reason"], "s1 runs zenmesh 0.10.0", "0.11 or newer", "upgrade s1")
    claimed.clear()
    fleet.until(lambda: fleet.have_joined("s2"))


def test_machines_with_the_same_command_found_one_federation_with_limited_voters() -> None:
    fleet = Fleet(12, expect=3, founders=12)
    fleet.up(*fleet.hosts)
    fleet.until(lambda: not any(unfinished_founding(fleet)))
    assert len({fleet.federation_of(host) for host in fleet.hosts.values()}) == 1
    assert (len(fleet.chain("s1").members()), len(fleet.voters("s1"))) == (12, 3)


def test_too_few_machines_wait_and_report_how_many_are_missing() -> None:
    fleet = Fleet(4, expect=3, founders=3)
    fleet.up("s1", "s2", "s4")
    fleet.wait(600)
    assert [fleet.federation_of(host) for host in fleet.hosts.values()] == [None] * 4
    assert "waiting for 1 more machine" in fleet.status("s1")["lifecycle_reason"]
    assert "s2" in fleet.status("s1")["lifecycle_reason"]
    assert "stop it first" in fleet.do("s1", Join(lan=True)).message
    fleet.settle("s3", "s4")
    assert fleet.voters("s4") == ["s1", "s2", "s3"]


def test_the_only_voter_is_operational_while_the_others_are_offline_and_after_a_reboot() -> None:
    fleet = Fleet(2, expect=1, founders=1)
    fleet.settle("s1", "s2")
    fleet.crashed(fleet.hosts["s2"], "asleep")
    fleet.wait(20)
    assert fleet.have_joined("s1")
    fleet.crashed(fleet.hosts["s1"], "rebooted")
    fleet.up("s1")
    fleet.until(lambda: fleet.have_joined("s1"))
    assert "1 other member(s) are offline" in fleet.status("s1")["lifecycle_reason"]

    # Its home may have been rolled back, so its own entries wait for a member.
    node = member_node(fleet.hosts["s1"])
    node.services.find(OwnEntries)._want(OwnEntryWanted(collection="c", key="k", value=b"\x01"), fleet.now, Outbox())
    fleet.wait(5)
    assert node.context.replica.get(node.context.me.swarm, "c", "k") is None
    fleet.do("s1", MemoryPut(key="missed", value=b"1"))  # so that the two must sync
    fleet.up("s2")

    def has_written() -> bool:
        assert node.lifecycle == "OPERATIONAL"
        return node.context.replica.get(node.context.me.swarm, "c", "k") is not None

    assert fleet.run_until(has_written, fleet.now + 120 * SECOND)
    assert node.services.find(AntiEntropy).in_step()

    fleet.crashed(fleet.hosts["s1"], "off")
    fleet.wait(20)
    assert not fleet.have_joined("s2")


def test_guest_limit_applies_to_tickets_but_not_to_a_fleet() -> None:
    fleet = Fleet(MAX_WITHOUT_VOTE + 4, expect=1, founders=1)
    fleet.settle(*fleet.hosts)
    assert len(fleet.chain("s1").members()) == MAX_WITHOUT_VOTE + 4
    invitation = fleet.do("s1", Invite(no_vote=True)).result
    assert "the members must vote on admitting the next swarm" in invitation["note"]
    holder: Holder = member_node(fleet.hosts["s1"]).services.find(FleetAdmission)._holder
    assert holder.mark_for(peek_grant(parse_ticket(invitation["ticket"]).grant).ticket_id) is None


@pytest.mark.long
def test_a_machine_says_at_all_times_why_it_gets_no_ticket(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mesh.protocol.members.fleet.admitting.MAX_GIVEN", 0)
    fleet = Fleet(2, expect=1, founders=1)
    fleet.settle("s1")
    fleet.up("s2")
    fleet.wait(5)
    for _ in range(30):
        fleet.run(fleet.now + SECOND // 10)
        assert "too many machines" in fleet.status("s2")["lifecycle_reason"]


def test_proposal_without_proof_of_the_secret_waits_for_operators() -> None:
    fleet = Fleet(4, expect=3, founders=3)
    fleet.settle(*fleet.hosts)
    details = {"swarm": fleet.hosts["s4"].home.swarm.hex(), "weight": 1}
    proposed = fleet.do("s1", Propose(subject=Subject.FEDERATION_POLICY.value, action="set_weight", details=details))
    fleet.wait(30)
    assert not fleet.chain("s2").standing.open[bytes.fromhex(proposed.result["proposal"])].ballots


def test_wrong_secret_is_never_admitted_and_gets_no_proof_in_reply() -> None:
    fleet = Fleet(4, expect=3, founders=3)
    fleet.up("s1", "s2")
    fleet.up("s4", secret=OTHER)
    fleet.wait(10)
    fleet.settle("s3")
    fleet.wait(60)
    assert [member.name for member in fleet.chain("s1").members() if member.name == "s4"] == []
    assert "has a different secret" in fleet.status("s4")["lifecycle_reason"]
    assert "copy the newest secret" in fleet.status("s4")["lifecycle_reason"]
    heard = {code_of(sent.message) for _, sent in fleet.sent if sent.peer == fleet.hosts["s4"].peer}
    assert heard == {MessageType.REFUSAL}


def test_a_replaced_secret_admits_nobody_and_the_new_one_does() -> None:
    fleet = Fleet(5, expect=3, founders=3)
    fleet.settle("s1", "s2", "s3")
    for name in fleet.running():
        fleet.hosts[name].process.feed(Notice(body=SecretChanged(OTHER)))
    fleet.up("s4")
    fleet.wait(60)
    assert fleet.federation_of(fleet.hosts["s4"]) is None
    fleet.hosts["s4"].process.feed(Notice(body=SecretChanged(OTHER)))
    fleet.until(lambda: fleet.have_joined("s4"))


def test_a_wiped_voter_joins_under_another_name_and_takes_no_vote() -> None:
    fleet = Fleet(3, expect=3, founders=3)
    fleet.settle("s1", "s2", "s3")
    federation = fleet.federation_of(fleet.hosts["s1"])
    fleet.wipe("s3")
    fleet.settle("s3")
    assert fleet.federation_of(fleet.hosts["s3"]) == federation
    assert fleet.status("s3")["swarm"].startswith("s3-")
    assert fleet.voters("s1") == ["s1", "s2", "s3"]
    assert any("zenmesh federation expel s3 " in warning for warning in fleet.status("s1")["warnings"])


@pytest.mark.long
def test_the_advice_after_wiped_disks_leads_to_three_voters() -> None:
    fleet = Fleet(3, expect=3, founders=3)
    fleet.settle("s1", "s2", "s3")

    def advised(command: str) -> list[str]:
        return re.findall(rf"`zenmesh {command} ([\w-]+)", " ".join(fleet.status("s1")["warnings"]))

    def expel(name: str) -> None:
        details = {"swarm": fleet.chain("s1").member_by_name(name).swarm.hex(), "reason": "reinstalled"}
        asked = fleet.do("s1", Propose(subject=Subject.FEDERATION_POLICY.value, action="expel", details=details))
        fleet.wait(2)
        for voter in "s1", "s2":
            fleet.do(voter, Vote(proposal=asked.result["proposal"], choice="APPROVE"))
        fleet.until(lambda: fleet.chain("s1").member_by_name(name) is None)

    for _ in range(2):  # the second time, the old member has a suffix, and the new one has none
        old = fleet.status("s3")["swarm"]
        fleet.wipe("s3")
        fleet.settle("s3")
        fleet.until(lambda old=old: advised("federation expel") == [old])
        expel(old)
        new = fleet.status("s3")["swarm"]
        assert advised("federation admit") == [new]
        for voter in "s1", "s2":
            fleet.do(voter, Admit(swarm=new))
            fleet.wait(2)
        fleet.until(lambda new=new: fleet.voters("s1") == ["s1", "s2", new])
        assert fleet.status("s1")["warnings"] == []


@pytest.mark.long
@pytest.mark.parametrize("wrong", ["s1", "s3"])
def test_machine_with_a_wrong_clock_joins_and_gets_its_vote_once_corrected(wrong: str) -> None:
    fleet = Fleet(4, expect=3, founders=3)
    clocks = fleet.hosts[wrong].clocks
    clocks.wall_offset_ms = -3_600_000
    fleet.up("s1", "s2", "s3")
    fleet.wait(15)
    fleet.up("s4")
    fleet.until(lambda: fleet.have_joined(*fleet.hosts))
    clocks.correct(fleet.now)
    fleet.hosts[wrong].process.feed(WallClock(ms=clocks.wall_ms(fleet.now)))
    fleet.until(lambda: fleet.voters("s4") == ["s1", "s2", "s3"])


def test_a_vote_that_was_given_up_is_not_given_again_also_after_a_restart() -> None:
    fleet = Fleet(4, expect=3, founders=4)
    fleet.settle("s1", "s2", "s3")
    fleet.do("s3", Resign())
    for host in fleet.hosts.values():
        fleet.stop(host)
    fleet.up(*fleet.hosts)
    fleet.until(lambda: fleet.have_joined(*fleet.hosts))
    fleet.wait(30)
    assert fleet.voters("s4") == ["s1", "s2"]
    assert any("zenmesh federation admit s" in warning for warning in fleet.status("s1")["warnings"])


def test_the_others_refound_if_the_founder_is_wiped_before_they_join() -> None:
    fleet = Fleet(3, expect=3, founders=3)
    fleet.up(*fleet.hosts)
    assert fleet.run_until(lambda: any(map(member_node, fleet.hosts.values())), 60 * SECOND)
    (founder,) = [name for name, host in fleet.hosts.items() if member_node(host)]
    fleet.wipe(founder)
    fleet.wait(600)
    for name in fleet.running():
        assert fleet.status(name)["waiting_for"] == [founder]
    fleet.settle(founder)
    assert fleet.voters(founder) == ["s1", "s2", "s3"]


def test_two_federations_with_one_secret_warn_and_agree_on_which_survives() -> None:
    fleet = Fleet(5, expect=2, founders=5)
    perform(fleet, Cut(at_ms=0, sources=("s1", "s2"), targets=("s3", "s4", "s5"), for_ms=30_000))
    fleet.settle(*fleet.hosts)
    assert len({fleet.federation_of(host) for host in fleet.hosts.values()}) == 2

    def said(name: str) -> str:
        return " ".join(one for one in fleet.status(name)["warnings"] if "second federation" in one)

    fleet.until(lambda: all(map(said, fleet.hosts)), within_s=600)  # their dials back off during the cut
    assert ["zenmesh join /ip4/" in said(name) for name in fleet.hosts] == [True, True, False, False, False]


def test_members_whose_only_voter_was_wiped_are_told_to_follow_it() -> None:
    fleet = Fleet(3, expect=1, founders=1)
    fleet.settle(*fleet.hosts)
    for name in "s2", "s3":  # with jitter, the simulated close of a link can overtake the last messages on it
        fleet.links.conditions(fleet.hosts["s1"], fleet.hosts[name]).jitter = 0
    fleet.wipe("s1")
    fleet.settle("s1")
    address = f"zenmesh join {fleet.hosts['s1'].address}/p2p/{fleet.hosts['s1'].peer} --abandon"
    fleet.until(lambda: all(address in " ".join(fleet.status(name)["warnings"]) for name in ("s2", "s3")))


@pytest.mark.parametrize(
    ("has_recovery_secret", "has_quorum", "moves"), [(True, False, True), (True, True, False), (False, False, False)]
)
def test_worker_moves_only_with_a_recovery_secret_and_without_a_quorum(
    monkeypatch, has_recovery_secret: bool, has_quorum: bool, moves: bool
) -> None:
    orders, release = [], Process._release

    def intercept(process, effect) -> None:
        if isinstance(effect, Instruct) and isinstance(effect.order, Follow):
            orders.append((process.host.name, effect.order.federation))
        else:
            release(process, effect)

    monkeypatch.setattr(Process, "_release", intercept)
    fleet = Fleet(3, expect=1, founders=2)
    perform(fleet, Cut(at_ms=0, sources=("s1",), targets=("s2", "s3"), for_ms=30_000))
    fleet.settle(*fleet.hosts)
    new = fleet.chain("s1").federation_id
    for host in fleet.hosts.values():
        fleet.crashed(host, "stopped")
    secret = OTHER.for_recovery(new) if has_recovery_secret else OTHER
    fleet.up("s1", "s3", secret=secret)
    fleet.until(lambda: "other_federation" in str(fleet.status("s3")))
    if has_quorum:  # the voter returns just after the worker has met the other federation
        fleet.up("s2", secret=secret)
    fleet.wait(120)
    assert set(orders) == ({("s3", new)} if moves else set())
    fleet.wait(600)  # longer than a meeting is remembered
    assert "superseded_by" not in fleet.status("s1")
    if not moves:
        assert ("superseded_by" in fleet.status("s3")) == has_recovery_secret
