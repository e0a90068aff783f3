"""A recovered federation continues from the survivors' best log, and repeats no action if that log is outdated."""

from __future__ import annotations

from copy import copy
from functools import partial
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from bootstrap.identity.shared_tasks import SharedImport, import_shared_tasks
from chaos.scenarios.actions import Ask, Workflow
from chaos.simulator.disk import SimulatedDisk
from consensus.genesis import Params, parse_genesis
from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.commands.task_commands import TaskAnswer, TaskList, TaskRemove, TaskStop, TaskSubmit
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import RunCall
from lending.protocol.shared.stored_log import summarize_tasks
from lending.storage.shared_archive import MemorySharedArchive
from mesh.protocol.commands import GetStatus, SalvageSharedTasks
from mesh.protocol.core.notices import SuccessorMet
from mesh.protocol.effects import RecordKind
from mesh.protocol.members.fleet.meetings import FleetMeetings
from mesh.protocol.members.fleet.notices import Follow, SecretChanged
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.service import SharedLog
from tests.support import images
from tests.support.lenders import Row, ask, pool, tell
from tests.support.shared_fleet import SECRET, SharedFleet, shared_fleet
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from tests.unit.lending.protocol.shared.test_archive_repair import hide
from wire import cbor
from wire.frame import code_of
from wire.rng import Rng
from wire.time import SECOND
from wire.types import MessageType

pytestmark = pytest.mark.long

FIVE = "alpha", "beta", "gamma", "delta", "epsilon"
ASKING = msgspec.json.encode(Ask(at_ms=0, host="alpha"))
UNKNOWN, GRANTED = ("pay", False, "unknown"), ("pay", True, "")


def unformed(*names: str, invites: int) -> SharedFleet:
    """The same names have the same keys. `invites` makes the federations differ."""
    config = NodeConfig(secret=SECRET, shared_log_tail_bytes=0)
    sim = SimFederation(*names, config=config, params=Params(max_unvouched_per_inviter=invites))
    return SharedFleet(sim, SimulatedAgents(sim, dict.fromkeys(names, (pool(count=2),))), "", names[0], names[0])


@images.cached
def five_voters() -> SharedFleet:
    fleet = unformed(*FIVE, invites=5)
    fleet.sim.form()
    fleet.ask(TaskList())
    fleet.sim.world.run(SECOND)
    fleet.leader = fleet.serving()
    fleet.one, fleet.other = followers(fleet)[:2]
    return fleet


def followers(fleet: SharedFleet) -> list[str]:
    return [name for name in fleet.sim.hosts if name != fleet.leader]


def lose(fleet: SharedFleet, *names: str) -> None:
    for name in names:
        fleet.sim.world.crash(fleet.sim[name])
    fleet.sim.world.run(12 * SECOND)


def salvage(fleet: SharedFleet, name: str) -> Any:
    for _ in range(100):
        if (progress := ask(fleet.sim, name, SalvageSharedTasks()))["done"]:
            return progress
        fleet.sim.world.run(SECOND // 2)
    raise AssertionError("the salvage has not finished")


def recover(old: SharedFleet, name: str, invites: int = 10) -> tuple[SharedFleet, SharedImport]:
    """Recover on `name`, as `federation create --abandon` does. The other machines join with empty disks."""
    progress, host, federation = salvage(old, name), old.sim[name], old.sim.federation
    old.sim.world.stop(host)
    new = unformed(name, *[one for one in old.sim.hosts if one != name][:2], invites=invites)
    founder, genesis = new.sim[name], parse_genesis(new.sim.swarms[name].genesis)
    founder.shared_archive = copy(host.shared_archive)
    founder.records, report = import_shared_tasks(
        founder.shared_archive, host._stored(), host.peer, federation, genesis.federation_id, progress
    )
    new.sim.world.start(founder)
    new.leader = new.serving(name)
    return new, report


def export(fleet: SharedFleet, name: str) -> tuple[Any, ...]:
    host = fleet.sim[name]
    fleet.sim.world.stop(host)
    archive = host.records, host.files, copy(host.shared_archive)
    fleet.sim.world.start(host)
    fleet.sim.world.run(15 * SECOND)
    return archive


def restore(fleet: SharedFleet, archives: dict[str, tuple[Any, ...]]) -> None:
    sim, federation = fleet.sim, fleet.sim.federation
    for name in archives:
        sim.world.stop(sim[name])
    for name, archive in archives.items():
        sim[name].records, sim[name].files, sim[name].shared_archive = *archive[:2], copy(archive[2])
        sim.swarms[name].term += 1
        sim.swarms[name].certify(federation)
        sim.world.start(sim[name])
    sim.world.run(12 * SECOND)


def finish(fleet: SharedFleet, key: str) -> Row:
    task = fleet.wait(fleet.submit(key=key))
    fleet.sim.world.run(2 * SECOND)
    return task


def trim_log(fleet: SharedFleet) -> None:
    """Leave the finished tasks only in the archive."""
    log = fleet.sim.node(fleet.one).services.find(SharedLog)
    last = log.last
    fleet.host(fleet.leader).borrower.request_snapshot(fleet.sim.world.now, Outbox())
    fleet.ask(TaskList())
    fleet.sim.world.run_until(lambda: log.base >= last)


def waiting_task(fleet: SharedFleet) -> Row:
    task = fleet.submit(input=ASKING, key="waiting")
    fleet.sim.world.run(5 * SECOND)
    return fleet.show(task)


def retry(fleet: SharedFleet, task: Row) -> Row:
    """Retry a task, and wait until an agent is running it."""
    before, (row,) = len(fleet.agents.runs), fleet.ask(TaskRetry(tasks=(task["id"],)))["tasks"]
    assert row["started"], row
    fleet.sim.world.run_until(lambda: len(fleet.agents.runs) > before)
    return {"id": row["retried_as"]}


def alone(fleet: SharedFleet) -> SharedFleet:
    """Recover a fleet of three from its only survivor."""
    fleet.sim.world.run(SECOND)
    lose(fleet, fleet.leader, fleet.one)
    new, report = recover(fleet, fleet.other)
    assert not report.complete
    return new


def join_others(new: SharedFleet) -> None:
    """Let the other machines join a recovered fleet, and make one of them its leader."""
    for name in followers(new):
        new.sim.join(name, new.sim.ticket(new.leader))
    new.sim.settle()
    new.sim.world.run(10 * SECOND)
    new.other = new.kill_leader()


def flip_in_journal(fleet: SharedFleet, name: str, text: bytes) -> None:
    """Damage the first record of a stopped node's journal that contains `text`."""
    host = fleet.sim[name]
    files = host.disk.image()
    journal = next(one for one in files if "journal" in one)
    data = bytearray(files[journal])
    data[data.index(text)] ^= 1
    host.disk = SimulatedDisk.from_files({**files, journal: bytes(data)}, Rng(1))


def warnings(fleet: SharedFleet, name: str) -> str:
    return " ".join(ask(fleet.sim, name, GetStatus())["warnings"])


# an intact majority


def test_a_survivor_that_is_behind_imports_the_best_log_and_continues_its_tasks() -> None:
    fleet = five_voters()
    behind, lost = followers(fleet)[2:]
    fleet.sim.world.stop(fleet.sim[behind])
    done = finish(fleet, "done")
    trim_log(fleet)
    waiting = waiting_task(fleet)
    lose(fleet, fleet.leader, lost)
    fleet.sim.world.start(fleet.sim[behind])

    new, report = recover(fleet, behind)
    assert (report.open, report.finished, report.complete) == (1, 1, True)
    assert report.missing == sorted([fleet.leader, lost])
    assert report.newest_ms >= waiting["submitted_ms"]
    join_others(new)
    assert new.submit(key="done")["id"] == done["id"]
    new.ask(TaskAnswer(task=waiting["id"], id=waiting["question"]["id"], value=b"7"))
    assert new.wait(waiting)["state"] == "DONE"


@pytest.mark.parametrize("leader_survives", [False, True])
def test_the_old_federation_runs_nothing_when_its_lost_voters_return(leader_survives: bool) -> None:
    fleet = five_voters()
    lost = followers(fleet)[2:] if leader_survives else [fleet.leader, followers(fleet)[3]]
    waiting = waiting_task(fleet)
    lose(fleet, *lost)
    assert recover(fleet, fleet.one)[1].complete
    for name in lost:
        fleet.sim.world.start(fleet.sim[name])
    fleet.sim.restart(fleet.other)
    fleet.sim.world.run(40 * SECOND)
    assert "decide" in ask(fleet.sim, fleet.other, GetStatus())["quorum"]["can"]
    fleet.refused(TaskAnswer(task=waiting["id"], id=waiting["question"]["id"], value=b"7"), at=lost[0])
    assert "moved to a new federation" in warnings(fleet, fleet.other)


def test_voters_that_have_met_their_successor_run_nothing_until_the_secret_changes() -> None:
    fleet = shared_fleet()
    done = finish(fleet, "done")
    for name in fleet.sim.hosts:
        tell(fleet.sim, name, SuccessorMet(b"f" * 32, "/ip4/127.0.0.1/tcp/1"))
    assert "recovery secret" in fleet.refused(TaskSubmit(type="indexer", key="later")).message
    assert len(fleet.agents.runs) == 1
    for name in fleet.sim.hosts:
        tell(fleet.sim, name, SecretChanged(SECRET.for_recovery(fleet.sim.federation)))
    fleet.serving()
    assert fleet.submit(key="done")["id"] == done["id"]


def test_only_one_recovery_is_complete_and_it_can_be_repeated() -> None:
    fleet = five_voters()
    finish(fleet, "done")
    lose(fleet, fleet.leader, lost := followers(fleet)[3])
    assert salvage(fleet, fleet.one)["complete"]
    fleet.sim.restart(fleet.one)
    assert salvage(fleet, fleet.one)["complete"]
    lose(fleet, fleet.one)
    fleet.sim.world.start(fleet.sim[lost])
    assert [salvage(fleet, name)["complete"] for name in (fleet.other, lost)] == [False, False]


def test_voters_with_a_quorum_keep_serving_when_one_member_abandons_them() -> None:
    fleet = five_voters()
    waiting = waiting_task(fleet)
    new, report = recover(fleet, fleet.one)
    assert (report.complete, new.show(waiting)["error_code"]) == (False, "restored")
    assert finish(fleet, "later")["state"] == "DONE"


def test_status_warns_while_the_leader_cannot_be_replaced() -> None:
    fleet = five_voters()
    assert "fail over" not in warnings(fleet, fleet.other)
    lose(fleet, fleet.one)
    for name in fleet.leader, fleet.other:
        assert f"cannot fail over: if {fleet.leader} stops" in warnings(fleet, name)
    fleet.sim.world.start(fleet.sim[fleet.one])
    fleet.sim.world.run_until(lambda: "fail over" not in warnings(fleet, fleet.other))


def test_status_warns_until_the_new_voters_have_copied_the_shared_tasks() -> None:
    fleet = shared_fleet()
    waiting_task(fleet)
    new = alone(fleet)
    new.sim.world.tamper = lambda host, peer, send: (
        None if code_of(send.message) == MessageType.LOG_APPEND else send.message
    )
    for name in followers(new):
        new.sim.join(name, new.sim.ticket(new.leader))
    new.sim.settle()
    assert "cannot fail over until the new voters have copied them" in warnings(new, new.leader)
    new.sim.world.tamper = None
    new.sim.world.run_until(lambda: "fail over" not in warnings(new, new.leader))
    assert new.kill_leader() in followers(new)


# an outdated log


def test_the_newest_archive_is_imported_each_time_that_the_fleet_is_restored() -> None:
    fleet = shared_fleet()
    first, archives = finish(fleet, "first"), {fleet.one: export(fleet, fleet.one)}
    second, waiting = finish(fleet, "second"), waiting_task(fleet)
    archives |= {name: export(fleet, name) for name in (fleet.other, fleet.leader)}
    finish(fleet, "after the export")
    for invites in 10, 11:
        restore(fleet, archives)
        new, report = recover(fleet, fleet.one, invites)
        assert (report.open, report.finished, report.complete, report.missing) == (1, 2, False, [])
        assert [new.submit(key=key)["id"] for key in ("first", "second")] == [first["id"], second["id"]]
        assert (new.show(waiting)["error_code"], new.agents.runs) == ("restored", [])


def test_a_voter_that_was_not_restored_supplies_the_tasks_that_the_archives_lack() -> None:
    fleet = shared_fleet()
    archives = {name: export(fleet, name) for name in fleet.sim.hosts}
    del archives[next(name for name in archives if name != fleet.serving())]
    later = finish(fleet, "later")
    restore(fleet, archives)
    new, report = recover(fleet, min(archives))
    assert (report.complete, new.submit(key="later")["id"]) == (False, later["id"])


def meet(old: SharedFleet, name: str, new: SharedFleet, member: str) -> bool:
    """Give a node the recovery secret and the answer of a member of `new`. Return whether it decides to move."""
    orders = list[msgspec.Struct]()
    old.sim.world.instruct = lambda host, order: orders.append(order)
    secret, node = SECRET.for_recovery(new.sim.federation), old.sim.node(name)
    tell(old.sim, name, SecretChanged(secret))
    me, peer = old.sim[name].peer, new.sim[member].peer
    said = new.sim.node(member).services.find(FleetMeetings)._holder.answer_to(me)
    link = SimpleNamespace(peer=peer, queen=False, inbound=False, address="/ip4/192.0.2.1/tcp/4150")
    said = msgspec.structs.replace(said, proof=secret.proof(peer, me))
    node.context.timers.set(
        "meeting", old.sim.world.now, partial(node.services.find(FleetMeetings)._on_answer, link, said)
    )
    warnings(old, name)
    old.sim.world.run(15 * SECOND)
    return any(isinstance(order, Follow) for order in orders)


@pytest.mark.parametrize("is_newer", [True, False])
def test_a_voter_that_missed_the_recovery_moves_only_if_its_tasks_were_imported(is_newer: bool) -> None:
    fleet = shared_fleet()
    finish(fleet, "early")
    late, founder = fleet.other, fleet.one
    fleet.sim.world.crash(fleet.sim[founder if is_newer else late])
    fleet.one = fleet.other = fleet.leader
    finish(fleet, "late")
    lose(fleet, fleet.leader, late if is_newer else founder)
    fleet.sim.world.start(fleet.sim[founder])
    new, _ = recover(fleet, founder)
    new.sim.join(member := fleet.leader, new.sim.ticket(founder))  # it learns of the import from the founder
    new.sim.world.run(10 * SECOND)
    fleet.sim.world.start(fleet.sim[late])
    assert meet(fleet, late, new, member) != is_newer
    assert ("To keep them" in warnings(fleet, late)) == is_newer
    if is_newer:
        again, report = recover(fleet, late, invites=11)
        assert (report.finished, meet(new, founder, again, late)) == (2, False)
        assert "the recovery was repeated from a newer copy" in warnings(new, founder)


def test_status_counts_the_restored_tasks_until_they_are_retried() -> None:
    fleet = shared_fleet()
    waiting = waiting_task(fleet)
    new = alone(fleet)
    new.sim.world.run(15 * SECOND)
    assert "interrupted 1 shared task that nobody has retried" in warnings(new, new.leader)
    retry(new, waiting)
    assert "interrupted" not in warnings(new, new.leader)


def test_the_summary_counts_the_finished_tasks_of_a_damaged_archive_from_an_untrimmed_log() -> None:
    fleet = shared_fleet()
    for key in "order-a", "order-b", "order-c":
        finish(fleet, key)
    fleet.sim.world.run(15 * SECOND)
    log, archive = fleet.sim.node(fleet.one).services.find(SharedLog).storage, fleet.sim[fleet.one].shared_archive
    hide(fleet, fleet.one, "order-a")
    archive.check()
    assert (log.base, bool(archive.damage)) == (0, True)
    assert summarize_tasks(log, archive, fleet.sim.federation).finished == 3


def test_a_retry_keeps_the_steps_and_answers() -> None:
    fleet = shared_fleet()
    fleet.agents.takes = 100 * SECOND
    working = fleet.start(input=msgspec.json.encode(Workflow(at_ms=0, host="alpha", steps=4, step_ms=3000)))
    asking = waiting_task(fleet)
    fleet.sim.world.run(2 * SECOND)
    for name in fleet.sim.hosts:
        fleet.configure(name)  # so that neither task can finish
    fleet.ask(TaskAnswer(task=asking["id"], id=asking["question"]["id"], value=b"7"))
    for name in fleet.sim.hosts:
        fleet.sim.world.crash(fleet.sim[name])
    fleet.sim.world.start(fleet.sim[fleet.leader])
    new, _ = recover(fleet, fleet.leader)
    assert [new.show(task)["error_code"] for task in (working, asking)] == ["restored"] * 2
    assert new.wait(retry(new, working))["state"] == "DONE"
    assert new.agents.runs[-1].ended - new.agents.runs[-1].began < 7 * SECOND, "two steps were already stored"
    assert new.wait(retry(new, asking))["state"] == "DONE"


def test_an_action_that_the_log_does_not_show_is_unknown_in_every_rerun_and_subtask() -> None:
    fleet = shared_fleet()
    fleet.agents.takes = 1000 * SECOND
    task = fleet.start(key="refund", subtask_depth=1)
    new = alone(fleet)
    sim, agents = new.sim, new.agents
    agents.fails, agents.takes = lambda run: "no paper", SECOND
    second = new.wait(retry(new, task))
    sim.world.run(SECOND)
    new.ask(TaskRemove(tasks=(task["id"],)))
    sim.restart(new.leader)
    new.serving()
    agents.fails, agents.takes, agents.effects = lambda run: "", 10 * SECOND, ("pay",)
    third = new.start(key="refund", subtask_depth=1)
    body = msgspec.json.encode({"type": "indexer", "key": "child"})
    agents.takes = SECOND
    tell(sim, new.leader, RunCall(run=agents.runs[-1].order.run, call=1, operation="task/submit", body=body))
    assert (second["state"], new.wait(third)["warning_codes"]) == ("FAILED", ["restored"])
    finish(new, "new key")
    assert [run.granted for run in agents.runs[1:]] == [[UNKNOWN], [UNKNOWN], [GRANTED]]


def test_a_task_that_had_failed_in_the_log_may_have_been_retried_since() -> None:
    fleet = shared_fleet()
    fleet.agents.fails, fleet.agents.effects = lambda run: "no paper", ("reserve",)
    failed = finish(fleet, "refund")
    new = alone(fleet)
    new.sim.restart(new.leader)
    new.serving()
    new.agents.effects = "reserve", "pay"
    new.wait(retry(new, failed))
    assert new.agents.runs[0].granted == [("reserve", False, "done"), UNKNOWN]


def test_tasks_that_are_newer_than_the_recovery_survive_the_next_term() -> None:
    fleet = shared_fleet()
    waiting_task(fleet)
    new = alone(fleet)
    new.agents.takes = 100 * SECOND
    task = new.start()
    new.agents.takes = SECOND
    new.sim.restart(new.leader)
    new.serving()
    assert new.wait(task)["state"] == "DONE"


def test_a_restored_voter_that_leads_intact_voters_fails_no_task() -> None:
    fleet = shared_fleet()
    sim, (records, files, archive) = fleet.sim, export(fleet, fleet.one)
    waiting = waiting_task(fleet)
    sim.world.stop(sim[fleet.one])
    for name in fleet.leader, fleet.other:
        fleet.host(name).obstacle = lambda: "it leaves the leadership to another voter"
    sim.world.run(5 * SECOND)
    host = sim[fleet.one]
    host.records, host.files, host.shared_archive = (
        [*records, (RecordKind.RESTORED, cbor.encode(True))],
        files,
        archive,
    )
    sim.world.start(host)
    sim.begin_term(fleet.one)
    fleet.serving(fleet.one)
    assert not fleet.show(waiting)["error_code"]


def test_a_packed_log_that_exceeds_one_record_of_the_journal_is_imported() -> None:
    fleet = shared_fleet()
    fleet.agents.takes = 1000 * SECOND
    for _ in range(19):
        fleet.submit(input=msgspec.json.encode("x" * 900_000))
    assert fleet.sim.node(fleet.other).services.find(SharedLog).storage.packs.current
    assert len(alone(fleet).ask(TaskList())["tasks"]) == 19


def test_open_tasks_are_imported_without_a_lost_archive_of_finished_tasks() -> None:
    fleet = shared_fleet(shared_log_tail_bytes=0)
    finish(fleet, "done")
    trim_log(fleet)
    waiting = waiting_task(fleet)
    lose(fleet, *fleet.sim.hosts)
    fleet.sim[fleet.one].shared_archive = MemorySharedArchive()
    fleet.sim.world.start(fleet.sim[fleet.one])
    new, report = recover(fleet, fleet.one)
    assert (report.open, report.finished, new.show(waiting)["error_code"]) == (1, None, "restored")
    assert finish(new, "later")["state"] == "DONE"


# damage


def test_a_damaged_archive_is_replaced_before_the_import_even_with_an_older_copy() -> None:
    fleet = shared_fleet(shared_log_tail_bytes=0)
    first = finish(fleet, "order-a")
    trim_log(fleet)
    archives = {fleet.other: export(fleet, fleet.other)}
    second = finish(fleet, "order-b")
    archives[fleet.one] = export(fleet, fleet.one)
    lose(fleet, fleet.leader)
    restore(fleet, archives)
    assert fleet.host(fleet.other).replica.position < fleet.host(fleet.one).replica.position
    hide(fleet, fleet.one, "order-a")
    new, report = recover(fleet, fleet.one)
    assert report.finished == 2
    assert [new.submit(key=key)["id"] for key in ("order-a", "order-b")] == [first["id"], second["id"]]


@pytest.mark.parametrize("is_trimmed", [False, True])
def test_the_only_archive_is_rebuilt_from_the_log_or_reported_as_damaged(is_trimmed: bool) -> None:
    fleet = shared_fleet(shared_log_tail_bytes=0) if is_trimmed else shared_fleet()
    done = finish(fleet, "order-a")
    if is_trimmed:
        trim_log(fleet)
    lose(fleet, fleet.leader, fleet.one)
    hide(fleet, fleet.other, "order-a")
    new, report = recover(fleet, fleet.other)
    if is_trimmed:
        assert report.finished is None
        assert "damaged" in new.refused(TaskSubmit(type="indexer", key="order-a")).message
    else:
        assert (report.finished, new.submit(key="order-a")["id"]) == (1, done["id"])


@pytest.mark.parametrize("keeps_submission", [False, True])
def test_finished_tasks_that_a_damaged_log_has_lost_reach_the_new_voters(keeps_submission: bool) -> None:
    fleet = shared_fleet()
    task, host = fleet.start(key="order-a"), fleet.sim[fleet.other]
    kept = [record for record in host.records if record[0] == RecordKind.SHARED_LOG and keeps_submission]
    fleet.wait(task)
    fleet.sim.world.run(2 * SECOND)
    lose(fleet, *fleet.sim.hosts)
    host.lose(*(record for record in host.records if record[0] == RecordKind.SHARED_LOG and record not in kept))
    fleet.sim.world.start(host)
    new, report = recover(fleet, fleet.other)
    assert (report.open, report.finished, report.complete) == (0, 1, False)
    join_others(new)
    assert (new.submit(key="order-a")["id"], new.show(task)["state"]) == (task["id"], "DONE")


def test_one_damaged_journal_fails_no_task() -> None:
    fleet = shared_fleet()
    waiting = waiting_task(fleet)
    fleet.sim.world.stop(fleet.sim[fleet.one])
    flip_in_journal(fleet, fleet.one, b"waiting")
    fleet.sim.world.start(fleet.sim[fleet.one])
    fleet.sim.world.run(10 * SECOND)
    for name in fleet.leader, fleet.other:
        fleet.host(name).obstacle = lambda: "it leaves the leadership to another voter"
    fleet.serving(fleet.one)
    assert fleet.show(waiting)["question"] == waiting["question"]


def test_an_action_is_not_repeated_if_both_voters_that_stored_its_grant_have_lost_it() -> None:
    fleet = shared_fleet()
    sim, (leader, one, behind) = fleet.sim, (fleet.leader, fleet.one, fleet.other)
    fleet.agents.takes = 100 * SECOND
    for name in one, behind:
        fleet.configure(name)
    sim.world.run(SECOND)
    blocker, task = fleet.start(), fleet.submit(key="refund")
    sim.world.run(SECOND)
    copies = {name: sim[name].records for name in (leader, one)}
    lose(fleet, behind)
    fleet.agents.effects = ("pay",)
    fleet.ask(TaskStop(task=blocker["id"]), at=leader)
    sim.world.run_until(lambda: fleet.agents.runs[-1].granted == [GRANTED])
    lose(fleet, leader, one)
    for name, before in copies.items():
        sim[name].lose(*(new for new in sim[name].records if new[0] == RecordKind.SHARED_LOG and new not in before))
        sim.world.start(sim[name])
        sim.node(name).services.find(SharedLog).storage.update(Outbox(), is_doubtful=True)
    sim.world.start(sim[behind])
    fleet.agents.takes = SECOND
    fleet.serving()
    assert (fleet.wait(task)["error_code"], len(fleet.agents.runs)) == ("restored", 2)
