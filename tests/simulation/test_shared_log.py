"""The shared log in a simulated fleet, under a state machine that keeps a list of values."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

import pytest
from msgspec import structs

from chaos.faults.dispatch import perform
from chaos.scenarios.actions import Cut, Left
from chaos.scenarios.named import named
from chaos.simulator.fleet_world import member_node
from chaos.simulator.runner import run
from mesh.protocol.commands import Admit, Leave, Propose, Success, Vote
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.interface import MAX_ENTRY
from mesh.protocol.shared_log.messages import LogAck, LogAppend, LogPromise
from mesh.protocol.shared_log.service import SharedLog
from tests.simulation.test_fleet import OTHER, Fleet
from wire import cbor
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import MessageType


class Values:
    """A state machine whose snapshot, a map from index to value, is durable as soon as it changes."""

    def __init__(self, fleet, peer, log):
        self.fleet, self.peer, self.log, self.values = fleet, peer, log, fleet.snapshots[peer]

    def lead(self, term, now, out):
        self.fleet.terms.append(term)

    def step_down(self, now, out):
        pass

    def committed(self, now, out):
        self.values |= {index: self.log.entry(index) for index in range(len(self.values) + 1, self.log.commit + 1)}

    def obstacle(self):
        return ""

    def outdated_entry(self):
        return b"outdated"

    def is_incomplete(self):
        return self.peer in self.fleet.incomplete

    def covers(self, index):
        return len(self.values) >= index

    def fetch(self, peer, index, done, now, out):
        self.values |= self.fleet.snapshots[peer]
        self.fleet.copies += 1
        done(self.covers(index), now, out)


class LogFleet(Fleet):
    def __init__(self, swarms, expect, founders=None, *, autopilot=False):
        super().__init__(swarms, expect, founders or expect)
        self.scenario = structs.replace(self.scenario, autopilot=autopilot)
        self.snapshots, self.terms, self.copies, self.incomplete = defaultdict(dict), [], 0, set()
        self.rules.booted = self._attach
        self.settle(*list(self.hosts)[:expect])

    def _attach(self, process):
        if member_node(process.host) is not None:
            log = self.log(process.host.name)
            log.machine = Values(self, process.host.peer, log)
            context = process.node.context
            context.config = replace(context.config, shared_log_tail_bytes=0)

    def log(self, name):
        return member_node(self.hosts[name]).services.find(SharedLog)

    def call(self, name, method, *arguments):
        process, out = self.hosts[name].process, Outbox()
        getattr(self.log(name), method)(*arguments, process.host.clocks.monotonic(self.now), out)
        process.carry_out(out.effects)
        process.reschedule()

    def leader(self, *, without=()):
        def leaders():
            running = [name for name in self.running() if member_node(self.hosts[name]) and name not in without]
            return [name for name in running if self.log(name).is_leading]

        self.until(leaders)
        return leaders()[0]

    def begin(self, name="s1"):
        self.call(name, "want")
        return self.leader()

    def barrier(self, name):
        """Return a list that is empty until the barrier has passed."""
        passed = []
        self.call(name, "barrier", lambda now, out: passed.append(now))
        return passed

    def write(self, name, *values):
        for value in values:
            self.call(name, "append", value)
        self.until(self.barrier(name).__len__)

    def values(self, name):
        return [value for value in self.snapshots[self.hosts[name].peer].values() if value]

    def others(self, name):
        return tuple(one for one in self.voters(name) if one != name)

    def cut(self, name, targets, seconds):
        perform(self, Cut(at_ms=0, sources=(name,), targets=tuple(targets), for_ms=seconds * 1000))

    def kill(self, name, leaves=Left.POWER_CUT):
        self.crashed(self.hosts[name], "killed", leaves)


@pytest.mark.soak  # other runs cover the scenario with the named scenarios and the injected bugs
@pytest.mark.parametrize("seed", range(1000, 1300))
def test_shared_tasks_survive_faults_and_the_replacement_of_voters(seed: int) -> None:
    assert run(named("shared", seed=seed)).violation is None


@pytest.mark.long
def test_a_rollout_continues_after_torn_writes_make_a_voter_abstain() -> None:
    assert run(named("shared", seed=5054)).violation is None


def test_every_replica_stores_and_sends_the_flag_that_the_previous_release_waits_for() -> None:
    fleet = LogFleet(3, expect=3)
    fleet.write(fleet.begin(), b"one")
    fleet.wait(2)
    bodies = {MessageType.LOG_PROMISE: LogPromise, MessageType.LOG_APPEND: LogAppend, MessageType.LOG_ACK: LogAck}
    sent = (unpack_message(send.message) for _, send in fleet.sent)
    flags = {(code, cbor.decode_as(body, bodies[code]).refuses_older) for code, body in sent if code in bodies}
    assert flags == {(code, True) for code in bodies}
    assert all(fleet.log(name).storage.header.refuses_older for name in fleet.hosts)


def test_no_leader_is_named_until_a_worker_wants_one() -> None:
    fleet = LogFleet(2, expect=1)
    fleet.settle("s2")
    fleet.wait(20)
    assert (fleet.log("s2").leader(), fleet.chain("s1").standing.protocol_version) == (None, 6)
    assert fleet.begin("s2") == "s1"
    assert fleet.log("s1").followers() == [], "a worker that has proven the secret is not a replica"
    fleet.write("s1", b"one")
    fleet.kill("s1")
    fleet.up("s1")
    fleet.write(fleet.leader(), b"two")
    assert fleet.values("s1") == [b"one", b"two"]
    assert fleet.terms[0] < fleet.terms[1] == fleet.log("s2").leader().term
    assert fleet.log("s2").last == 0


COVERED = pytest.mark.covered_by(
    "tests/simulation/test_shared_log.py"
    "::test_a_successor_serves_within_ten_seconds_and_has_the_entries_that_it_missed",
    "tests/unit/lending/protocol/shared/test_fleet_failover.py"
    "::test_a_running_task_continues_on_its_lender_through_a_failover",
)


@pytest.mark.parametrize("leaves", [pytest.param(Left.KILL, marks=COVERED), Left.POWER_CUT])
def test_a_successor_serves_within_ten_seconds_and_has_the_entries_that_it_missed(leaves: Left) -> None:
    fleet = LogFleet(3, expect=3)
    written = []
    for number in range(4):
        leader = fleet.begin()
        behind = fleet.others(leader)[number % 2]
        fleet.wait(2)
        fleet.links.conditions(fleet.hosts[leader], fleet.hosts[behind]).clogs += 1
        written += [b"%d" % number, bytes(MAX_ENTRY if number == 0 else 1)]
        fleet.write(leader, *written[-2:])
        fleet.kill(leader, leaves)
        killed = fleet.now
        assert fleet.values(fleet.leader()) == written
        assert fleet.now - killed < 10 * SECOND
        fleet.links.conditions(fleet.hosts[leader], fleet.hosts[behind]).clogs -= 1
        fleet.settle(leader)


def test_a_leader_that_is_cut_off_passes_no_barrier_even_for_a_read() -> None:
    fleet = LogFleet(3, expect=3)
    old = fleet.begin()
    fleet.write(old, b"kept")
    fleet.cut(old, fleet.others(old), 30)
    read = fleet.barrier(old)
    fleet.call(old, "append", b"never acknowledged")
    written = fleet.barrier(old)
    fleet.write(fleet.leader(without=[old]), b"later")
    fleet.until(lambda: not fleet.log(old).is_leading)
    assert "is unreachable" in fleet.log(old).waiting_reason(fleet.hosts[old].clocks.monotonic(fleet.now))
    fleet.until(lambda: fleet.values(old) == [b"kept", b"later"])
    assert read == written == []


def test_a_broken_link_to_one_follower_does_not_replace_the_leader() -> None:
    fleet = LogFleet(3, expect=3)
    leader = fleet.begin()
    fleet.cut(leader, fleet.others(leader)[:1], 20)
    fleet.wait(60)
    assert len(fleet.terms) == 1


def test_the_log_recovers_by_itself_when_a_majority_returns() -> None:
    fleet = LogFleet(3, expect=3)
    leader = fleet.begin()
    fleet.write(leader, b"kept")
    first, second = fleet.others(leader)
    fleet.kill(first)
    fleet.kill(second)
    fleet.wait(30)
    assert not fleet.log(leader).is_leading
    assert any("shared tasks are unavailable" in warning for warning in fleet.status(leader)["warnings"])
    fleet.up(first)
    assert fleet.values(fleet.leader()) == [b"kept"]


def test_a_voter_with_another_secret_gets_no_entries() -> None:
    fleet = LogFleet(3, expect=3)
    fleet.kill("s3")
    fleet.up("s3", secret=OTHER)
    fleet.write(fleet.begin(), b"private")
    fleet.wait(10)
    assert fleet.log("s3").last == 0


def test_a_voter_whose_disk_may_have_lost_entries_is_not_part_of_a_majority() -> None:
    fleet = LogFleet(3, expect=3)
    leader = fleet.begin()
    behind, forgetful = fleet.others(leader)
    fleet.wait(2)
    fleet.kill(behind)
    fleet.write(leader, b"on two disks")
    fleet.kill(leader)
    storage = fleet.log(forgetful).storage
    storage.commit = 0
    storage._write(structs.replace(storage.header, is_doubtful=True), 1, (), Outbox())
    fleet.up(behind)
    fleet.wait(60)
    assert len(fleet.terms) == 1
    fleet.up(leader)
    assert fleet.values(fleet.leader()) == [b"on two disks"]
    fleet.until(lambda: not storage.header.is_doubtful)


def test_autopilot_replaces_every_voter_with_one_that_has_copied_the_snapshot() -> None:
    fleet = LogFleet(6, expect=3, founders=6, autopilot=True)
    fleet.begin()
    for old, new in ("s1", "s4"), ("s2", "s5"), ("s3", "s6"):
        leader = fleet.leader()
        fleet.write(leader, old.encode(), b"more")
        fleet.call(leader, "trim", fleet.log(leader).commit)
        fleet.kill(old)
        fleet.up(new)
        fleet.until(lambda new=new: fleet.have_joined(new) and new in fleet.voters(new))
        assert old.encode() in fleet.values(new)
        fleet.until(lambda new=new: fleet.status(new)["readiness"]["ready"])
    assert fleet.values(fleet.leader()) == [b"s1", b"more", b"s2", b"more", b"s3", b"more"]
    assert fleet.copies >= 3


def test_a_new_voter_counts_for_the_log_only_once_it_has_what_the_entries_refer_to() -> None:
    fleet = LogFleet(2, expect=1)
    fleet.settle("s2")
    fleet.write(fleet.begin(), b"a task with files")
    fleet.incomplete.add(successor := fleet.hosts["s2"].peer)
    assert isinstance(fleet.do("s1", Admit(swarm="s2")), Success)
    fleet.wait(20)
    assert fleet.values("s2") == [b"a task with files"]
    assert successor not in fleet.log("s1").storage.voters.everyone
    fleet.incomplete.clear()
    fleet.until(lambda: successor in fleet.log("s1").storage.voters.current)


@pytest.mark.parametrize("how", ["leave", "expel"])
def test_the_only_voter_hands_the_log_to_its_successor_before_it_is_removed(how: str) -> None:
    fleet = LogFleet(2, expect=1)
    fleet.settle("s2")
    fleet.write(fleet.begin(), b"kept")
    fleet.call("s1", "trim", fleet.log("s1").commit)
    assert isinstance(fleet.do("s1", Admit(swarm="s2")), Success)
    fleet.until(lambda: fleet.voters("s2") == ["s1", "s2"])
    if how == "leave":
        assert isinstance(fleet.do("s1", Leave()), Success)
    else:
        expel = Propose(subject="FEDERATION_POLICY", action="expel", details={"swarm": "s1", "reason": "retired"})
        fleet.do("s2", Vote(proposal=fleet.do("s2", expel).result["proposal"], choice="APPROVE"))
    fleet.until(lambda: fleet.voters("s2") == ["s2"])
    fleet.kill("s1")
    fleet.write(fleet.leader(), b"later")
    assert fleet.values("s2") == [b"kept", b"later"]


def test_a_missing_minority_is_not_reported_as_a_missing_majority() -> None:
    fleet = LogFleet(3, expect=3)
    leader = fleet.begin()
    other = fleet.others(leader)[0]
    fleet.kill(leader, Left.KILL)
    fleet.until(lambda: not fleet.log(other)._peers.is_linked(fleet.hosts[leader].peer))
    reason = fleet.log(other).waiting_reason(fleet.hosts[other].clocks.monotonic(fleet.now))
    assert reason.startswith(f"{leader} is unreachable, and the other voters have not chosen a leader yet")
