"""Shared tasks depend on nothing new while an older voter could lead, and afterwards no older voter leads."""

from __future__ import annotations

from itertools import permutations

import msgspec
import pytest

from chaos.scenarios.actions import Ask
from lending.protocol.commands.task_commands import TaskAnswer, TaskList, TaskStop, TaskSubmit
from mesh.protocol.features import Feature
from mesh.protocol.shared_log.nomination import Nomination
from mesh.protocol.shared_log.peers import LogPeers
from mesh.protocol.shared_log.replica import LogReplica
from tests.support.shared_fleet import NAMES, SharedFleet, shared_fleet
from tests.unit.lending.protocol.borrower.steps.test_large_steps import IMAGE, SharedWorker
from tests.unit.lending.protocol.shared.test_recovered_fleet import alone, followers, unformed, waiting_task, warnings
from wire.time import SECOND
from zenmesh.agent_contract import HAS_HANDLERS, page_name
from zenmesh.codes import code_in

pytestmark = pytest.mark.long


@pytest.fixture
def old(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The names of the nodes that act as 0.9 does: they lack the feature, and ignore `refuses_older`."""
    names: set[str] = set()
    is_linked, create = LogPeers.is_linked, LogReplica.__init__

    def has_feature(self, peer, feature=Feature.SHARED_TASKS):
        is_hidden = feature is Feature.SHARED_UPGRADE and self._context.name_of_peer(peer) in names
        return is_linked(self, peer, feature) and not is_hidden

    def create_replica(self, context, *others):
        create(self, context, *others)
        update = self.storage.update
        if context.me.name in names:
            self.storage.update = lambda out, **fields: update(out, **{**fields, "refuses_older": False})

    monkeypatch.setattr(LogPeers, "is_linked", has_feature)
    monkeypatch.setattr(LogReplica, "__init__", create_replica)
    return names


def older_fleet(old: set[str]) -> SharedFleet:
    old.update(NAMES)
    fleet = unformed(*NAMES, invites=5)
    fleet.sim.form()
    fleet.ask(TaskList())
    return settle(fleet)


def settle(fleet: SharedFleet) -> SharedFleet:
    fleet.sim.world.run(10 * SECOND)
    fleet.leader = fleet.serving()
    fleet.one, fleet.other = followers(fleet)
    return fleet


def upgrade(fleet: SharedFleet, old: set[str], name: str) -> None:
    fleet.sim.world.stop(fleet.sim[name])
    old.remove(name)
    fleet.sim.world.start(fleet.sim[name])
    settle(fleet)


def fail_over(fleet: SharedFleet) -> str:
    """Kill the leader, restart it once it has a successor, and return that successor."""
    dead, successor = fleet.leader, fleet.kill_leader()
    fleet.sim.world.start(fleet.sim[dead])
    settle(fleet)
    return successor


def lead_with_one_upgraded_voter(old: set[str]) -> SharedFleet:
    fleet = older_fleet(old)
    upgrade(fleet, old, name := min(NAMES, key=lambda name: fleet.sim.node(name).context.me.swarm))
    while fleet.leader != name:
        fail_over(fleet)
    return fleet


@pytest.mark.parametrize(
    "order", [pytest.param(one, marks=[pytest.mark.soak] if one != NAMES else []) for one in permutations(NAMES)]
)
def test_a_waiting_task_survives_upgrades_with_failovers_in_between(old: set[str], order: tuple[str, ...]) -> None:
    fleet = older_fleet(old)
    task = fleet.submit(input=msgspec.json.encode(Ask(at_ms=0, host="alpha", timeout_ms=0)))
    task = settle(fleet).show(task)
    for name in order:
        upgrade(fleet, old, name)
        leaders = [fail_over(fleet) for _ in range(4)]
        assert len(old) == 2 or not old.intersection(leaders[2:])
    fleet.ask(TaskAnswer(task=task["id"], id=task["question"]["id"], value=b"7"))
    assert fleet.wait(task)["state"] == "DONE"


def test_a_sole_upgraded_leader_stores_nothing_new_and_can_be_replaced(old: set[str]) -> None:
    fleet = lead_with_one_upgraded_voter(old)
    names = ", ".join(sorted(old))
    message = fleet.refused(TaskSubmit(type="indexer", topic_prefix="done/")).message
    assert (code_in(message), names in message) == ("node_too_old", True)
    worker = SharedWorker(fleet)
    assert f"upgrade the voters {names}" in worker.put("a", IMAGE).error
    assert not worker.answer(worker.send(page_name(0))).history
    worker.put(HAS_HANDLERS, b"null")
    fleet.ask(TaskStop(task=worker.task["id"]))
    assert "fail over" not in warnings(fleet, fleet.leader)
    assert fleet.kill_leader() in old
    assert [task["state"] for task in fleet.ask(TaskList())["tasks"]] == ["CANCELLED"]


@pytest.mark.parametrize("is_named", [False, True])
def test_an_upgraded_majority_keeps_the_new_features_when_its_leader_dies(
    old: set[str], is_named: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet = lead_with_one_upgraded_voter(old)
    if is_named:  # the chain can name an older voter, for example because of its weight
        monkeypatch.setattr(Nomination, "_refuses", lambda *_: False)
    upgrade(fleet, old, second := max(old, key=lambda name: fleet.sim.node(name).context.me.swarm))
    assert fleet.kill_leader() == second
    worker = SharedWorker(fleet)
    assert worker.answer(worker.send(page_name(0))).history
    assert worker.put("a", IMAGE).error == ""
    fleet.submit(topic_prefix="done/")


def test_older_machines_that_join_a_recovered_fleet_never_lead_it(old: set[str]) -> None:
    lost = shared_fleet()
    waiting_task(lost)
    old.update((lost.leader, lost.one))
    fleet = alone(lost)
    founder = fleet.leader
    for name in followers(fleet):
        fleet.sim.join(name, fleet.sim.ticket(founder))
    fleet.sim.settle()
    settle(fleet)
    warning = f"cannot fail over, because only a voter with zenmesh 0.10 or newer can lead: upgrade {min(old)}, "
    assert warning in warnings(fleet, founder)

    fleet.sim.world.crash(fleet.sim[founder])
    for _ in range(60):
        fleet.sim.world.run(SECOND)
        assert not any(fleet.host(name).is_serving for name in old)
    fleet.sim.world.start(fleet.sim[founder])
    assert fleet.serving() == founder

    upgrade(fleet, old, successor := fleet.one)
    assert "fail over" not in warnings(fleet, founder)
    assert fail_over(fleet) in {founder, successor}
    assert "may have run before" in str(fleet.submit(key="waiting")["warnings"])
