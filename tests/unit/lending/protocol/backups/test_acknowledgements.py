"""A queen acknowledges only what every backup that could take over has."""

import pytest

from chaos.simulator.world import World
from lending.protocol.backups.copier import Copier
from lending.protocol.backups.messages import BackupLag, Lag
from lending.protocol.backups.previous_release import Gap, LagRecords
from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.mailbox.operations import ListMessages, TaskSend
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import (
    TaskEvents,
    TaskRemove,
    TaskShow,
    TaskStop,
    TaskStream,
    TaskSubmit,
    TaskWait,
    TaskWaitMany,
)
from mesh.protocol.commands import FailureKind, GetStatus, MemoryGet, MemoryPut, Propose, SwitchQueen
from mesh.protocol.effects import RecordKind
from mesh.protocol.events import MessageReceived
from mesh.protocol.outbox import pack
from mesh.protocol.replication.publishing import PublishMessage
from tests.support.backed import (
    SPARE,
    await_eligible,
    await_queen,
    backed,
    copy_of,
    cut_off,
    force_takeover,
    is_eligible,
    listed,
    lose_copies,
    swap_roles,
    take_over,
)
from tests.support.borrower import ask, pool, refused, sim_of, submit
from tests.support.lenders import ended, shown
from tests.support.simulated_agents import NOWHERE
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from wire import cbor
from wire.frame import code_of
from wire.time import SECOND
from wire.types import Channel, MessageType

pytestmark = pytest.mark.long

GRANTED = ("pay", True, "")


def lose(sim, *kinds):
    sim.world.tamper = lambda host, peer, effect: None if code_of(effect.message) in kinds else effect.message


def answers(agents):
    return [answer for run in agents.runs for answer in run.granted]


def with_delayed_payment(**pools):
    """Return a world in which the backup has a task that pays in 10 s."""
    sim, agents = backed(**pools)
    agents.effects, agents.takes = ("pay",), 2 * SECOND
    return sim, agents, submit(sim, key="order", delay_s=10)


def message(task, value):
    return TaskSend(task=task["id"], name="item", value=b'"%s"' % value.encode(), key=value)


def messages(sim, task, name):
    return [row["key"] for row in ask(sim, name, ListMessages(task=task["id"]))["messages"]]


CHANGES = {
    "a task": lambda task: TaskSubmit(type="indexer"),
    "a repeated task": lambda task: TaskSubmit(type="indexer", key="order", delay_s=10),
    "a cancellation": lambda task: TaskStop(task=task["id"]),
    "a message": lambda task: message(task, "a"),
    "a memory write": lambda task: MemoryPut(key="k", value=b"1"),
    "a published message": lambda task: PublishMessage(topic="t", value=b"1"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_is_acknowledged_only_once_a_silent_backup_is_no_longer_eligible(change):
    sim, _, task = with_delayed_payment()
    lose_copies(sim)
    sim.restart("alpha")
    sim.world.run_until(lambda: not ask(sim, "alpha", GetStatus())["read_only"])
    assert is_eligible(sim)
    ask(sim, "alpha", CHANGES[change](task))
    assert not is_eligible(sim)


@pytest.mark.parametrize("change", CHANGES)
def test_a_queen_that_is_cut_off_acknowledges_nothing_but_can_be_inspected(change):
    sim, _, task = with_delayed_payment()
    cut_off(sim, "alpha")
    assert refused(sim, "alpha", TaskSubmit(type="indexer")).kind is FailureKind.NO_QUORUM
    assert refused(sim, "alpha", CHANGES[change](task)).retry_after_s
    assert (shown(sim, task)["id"], ask(sim, "alpha", GetStatus())["role"]) == (task["id"], "queen")


def test_a_queen_that_is_cut_off_reports_no_outcome_that_its_backup_could_contradict():
    sim, agents, task = with_delayed_payment()
    cut_off(sim, "alpha")
    refused(sim, "alpha", TaskStop(task=task["id"]))
    assert refused(sim, "alpha", TaskWait(task=task["id"], wait_s=1)).message.code == "backup_not_ready"
    await_queen(sim)
    assert (ended(sim, task, SPARE)["state"], answers(agents)) == ("DONE", [GRANTED])


def test_a_write_waits_for_its_batch_although_the_backup_confirms_the_work():
    sim, _ = backed()
    lose(sim, MessageType.BATCH)
    ask(sim, "alpha", MemoryPut(key="k", value=b"7"))
    take_over(sim)
    assert ask(sim, SPARE, MemoryGet(key="k"))["values"] == {"alpha": 7}


def test_a_backup_confirms_no_task_without_its_files_unless_the_queen_lacks_them_too():
    sim, _ = backed()
    lose(sim, MessageType.CHUNK_REQUEST)
    submit(sim, files=NOWHERE.hex(), delay_s=3600)
    sim.world.run(70 * SECOND)
    assert not is_eligible(sim)
    lose(sim)
    sim.world.run_until(lambda: is_eligible(sim), 70 * SECOND)
    assert copy_of(sim)["missing_directories"] == 1


def test_a_backup_that_has_missed_a_grant_takes_over_only_by_force_and_does_not_repeat_it():
    sim, agents, task = with_delayed_payment()
    sim.world.crash(sim[SPARE])
    assert ended(sim, task)["state"] == "DONE"
    sim.world.crash(sim["alpha"])
    sim.world.start(sim[SPARE])
    sim.world.run(40 * SECOND)
    assert not sim.node(SPARE).context.queen
    force_takeover(sim)
    assert (ended(sim, task, SPARE)["error_code"], answers(agents)) == ("restored", [GRANTED])


def test_a_queen_that_returns_after_a_forced_takeover_stops_and_keeps_what_only_it_has():
    sim, agents = backed()
    sim.world.crash(sim[SPARE])
    done = submit(sim, wait_s=30)
    worker = Worker(sim, agents)
    worker.put("kept", b"1")
    sim.world.crash(sim["alpha"])
    sim.world.start(sim[SPARE])
    force_takeover(sim)
    ask(sim, "beta", Propose(subject="CUSTOM", action="buy", details={}, deadline_s=20, wait=False))
    sim.world.run(2 * SECOND)
    sim.world.start(sim["alpha"])
    sim.world.run(15 * SECOND)
    assert refused(sim, "alpha", TaskSubmit(type="indexer")).message.code == "not_queen"
    assert refused(sim, "alpha", TaskRetry(tasks=(worker.task["id"],))).message.code == "not_queen"
    assert sorted(listed(sim, "alpha")) == sorted([(done["id"], "DONE"), (worker.task["id"], "FAILED")])
    assert shown(sim, worker.task)["error_code"] == "queen_replaced"
    assert steps_at(sim, "alpha", worker.task) == ["kept"]
    assert sim.node("alpha").context.chain.height < sim.node("beta").context.chain.height, "later blocks are private"


def test_a_backup_that_has_caught_up_takes_over_with_what_ended_meanwhile():
    sim, agents, task = with_delayed_payment()
    sim.world.crash(sim[SPARE])
    ended(sim, task)
    sim.world.run(15 * SECOND)
    sim.world.start(sim[SPARE])
    await_eligible(sim)
    take_over(sim)
    assert (submit(sim, SPARE, key="order", delay_s=10)["id"], answers(agents)) == (task["id"], [GRANTED])


def test_a_backup_that_restarts_just_before_its_queen_fails_takes_over():
    sim, agents, task = with_delayed_payment()
    sim.restart(SPARE)
    sim.world.run_until(lambda: copy_of(sim)["state"] == "copying")
    take_over(sim)
    assert (ended(sim, task, SPARE)["warnings"], answers(agents)) == ([], [GRANTED])


def test_a_backup_that_takes_over_after_the_first_parcel_has_the_task_that_ended_while_it_was_away():
    sim, agents = backed()
    agents.takes = 2 * SECOND
    task = submit(sim)
    sim.world.run_until(lambda: agents.runs)
    sim.world.run(SECOND * 19 // 10)
    sim.world.crash(sim[SPARE])
    sim.world.run(SECOND * 9 // 10)  # long enough to archive the task, but not to drop the backup
    lose(sim, MessageType.WORK_COPIED)
    sim.world.start(sim[SPARE])
    sim.world.run_until(lambda: copy_of(sim)["state"] == "copying")
    sim.world.run(SECOND // 5)
    take_over(sim)
    assert (listed(sim, SPARE), len(agents.runs)) == ([(task["id"], "DONE")], 1)


def test_a_removal_at_a_queen_that_is_cut_off_fails_and_leaves_the_task_in_the_next_snapshot():
    sim, _, task = with_delayed_payment()
    cut_off(sim, "alpha")
    refused(sim, "alpha", TaskStop(task=task["id"]))
    assert refused(sim, "alpha", TaskRemove(tasks=(task["id"],))).message.code == "backup_not_ready"
    sim.world.run(10 * SECOND)
    assert [one.id for one in sim.node("alpha").services.find(TaskStore).in_memory()] == [task["id"]]


def test_a_removal_that_failed_for_a_backup_succeeds_once_that_is_back():
    sim, _, task = with_delayed_payment()
    for name in (SPARE, "beta", "gamma"):
        sim.world.crash(sim[name])
    refused(sim, "alpha", TaskStop(task=task["id"]))
    refused(sim, "alpha", TaskRemove(tasks=(task["id"],)))
    for name in (SPARE, "beta", "gamma"):
        sim.world.start(sim[name])
    sim.world.run(15 * SECOND)
    assert "archive_trouble" not in ask(sim, "alpha", GetStatus())["warning_codes"]
    ask(sim, "alpha", TaskRemove(tasks=(task["id"],)))
    assert (listed(sim, "alpha"), listed(sim, SPARE)) == ([], [])


def test_a_write_that_a_signed_failover_would_cut_off_waits_until_the_backup_is_no_longer_eligible():
    sim, _ = backed()
    sim.world.crash(sim["alpha"])
    lose(sim, MessageType.TX_SUBMIT)
    sim.world.run_until(lambda: sim.node(SPARE).context.closing_at is not None)
    sim.world.start(sim["alpha"])
    sim.world.run_until(lambda: not ask(sim, "alpha", GetStatus())["read_only"])
    spare, copied = sim[SPARE], sim.world.tamper
    sim.world.tamper = lambda host, peer, effect: copied(host, peer, effect) if host is spare else effect.message
    assert is_eligible(sim)
    ask(sim, "alpha", MemoryPut(key="k", value=b"7"))
    assert (ask(sim, SPARE, MemoryGet(key="k"))["values"], is_eligible(sim)) == ({"alpha": 7}, False)


def test_a_backup_without_the_ended_tasks_does_not_take_over():
    sim, _ = sim_of({"beta": (pool(),)})
    submit(sim, wait_s=30)
    sim.world.run(15 * SECOND)
    lose(sim, MessageType.WORK_COPIED)  # only the first parcel arrives
    sim.name_backups("alpha", sim.add_backup("alpha"))
    sim.world.run(5 * SECOND)
    assert sim.node(SPARE).context.lacks_copy
    sim.restart(SPARE)
    assert (sim.node(SPARE).context.lacks_copy, is_eligible(sim)) == (True, False)


def test_a_queen_that_cannot_be_replaced_waits_for_nobody():
    sim, _ = sim_of({"alpha": (pool(),)}, "alpha", "beta")
    sim.name_backups("alpha", sim.add_backup("alpha"))
    for name in (SPARE, "beta"):
        sim.world.crash(sim[name])
    began = sim.world.now
    assert (submit(sim, wait_s=30)["state"], sim.world.now - began < 2 * SECOND) == ("DONE", True)


@pytest.mark.parametrize("name", [{"key": "order"}, {"key": "unused"}, {"session": "chat"}], ids=str)
def test_a_backup_refuses_a_key_or_a_session_that_its_queen_could_use(name):
    sim, _, _ = with_delayed_payment()
    assert refused(sim, SPARE, TaskSubmit(type="indexer", **name)).message.code == "not_queen"


def test_a_former_queen_does_not_bring_back_the_messages_that_it_never_acknowledged():
    sim, agents = backed()
    agents.takes = 3600 * SECOND
    task = submit(sim)
    ask(sim, "alpha", message(task, "first"))
    cut_off(sim, "alpha")
    for value in ("given up", "sent again"):
        refused(sim, "alpha", message(task, value))
    await_queen(sim)
    ask(sim, SPARE, message(task, "sent again"))
    sim.world.heal()
    await_eligible(sim, "alpha")
    take_over(sim, SPARE, "alpha")
    assert messages(sim, task, "alpha") == ["first", "sent again"]


def test_a_former_queen_does_not_bring_back_a_step_that_it_never_acknowledged():
    worker = Worker(*backed())
    sim = worker.sim
    worker.put("kept", b"1")
    lose_copies(sim)
    worker.send("stale", b"2")
    sim.world.run(SECOND // 2)
    assert steps_at(sim, "alpha", worker.task) == ["kept", "stale"]
    for name in ("alpha", "beta"):  # the lender must not repeat the step
        sim.world.crash(sim[name])
    lose(sim)
    sim.world.start(sim["beta"])
    await_queen(sim)
    sim.world.start(sim["alpha"])
    await_eligible(sim, "alpha")
    sim.world.run(15 * SECOND)
    take_over(sim, SPARE, "alpha")
    assert steps_at(sim, "alpha", worker.task) == ["kept"]


def steps_at(sim, name, task):
    store = sim.node(name).services.find(TaskStore)
    stored = store.get(task["id"])
    return [step for step in ("kept", "stale") if stored.step_key(step) in store.effect_sizes(stored.key)]


def test_a_former_queen_does_not_acknowledge_a_cancellation_of_a_task_that_continues_elsewhere():
    sim, agents = backed()
    agents.takes = 3600 * SECOND
    task = submit(sim)
    swap_roles(sim)
    assert refused(sim, "alpha", TaskStop(task=task["id"])).message.code == "not_queen"


@pytest.mark.parametrize("is_cancelled_there", [False, True])
def test_a_former_queen_reports_no_end_of_a_task_that_then_pays(is_cancelled_there):
    sim, agents = backed()
    agents.effects, agents.takes = ("pay",), 2 * SECOND
    task = submit(sim, delay_s=60)
    cut_off(sim, "alpha")
    if is_cancelled_there:
        refused(sim, "alpha", TaskStop(task=task["id"]))
    await_queen(sim)
    sim.world.heal()
    waits = [kind(task=task["id"], wait_s=30) for kind in (TaskWait, TaskEvents, TaskStream)]
    for _ in ("before its new copy", "after it"):
        sim.world.run_until(lambda: sim.node("alpha").context.backup())
        for asked in (*waits, TaskWaitMany(tasks=(task["id"],), wait_s=30), TaskShow(task=task["id"])):
            assert refused(sim, "alpha", asked).message.code == "not_queen"
        await_eligible(sim, "alpha")
    assert (ended(sim, task, SPARE)["state"], answers(agents)) == ("DONE", [GRANTED])
    assert ended(sim, task)["state"] == "DONE"


def test_a_client_that_waits_during_a_switch_is_sent_to_the_new_queen():
    sim, _, task = with_delayed_payment()
    World.ask(sim.world, sim["alpha"], SwitchQueen(peer_id=sim[SPARE].peer))
    assert refused(sim, "alpha", TaskWait(task=task["id"], wait_s=30)).message.code == "not_queen"


def test_a_task_that_only_the_former_queen_has_never_runs():
    sim, agents = backed()
    cut_off(sim, "alpha")
    refused(sim, "alpha", TaskSubmit(type="indexer", key="order"))
    await_queen(sim)
    again = submit(sim, SPARE, key="order", wait_s=30)
    sim.world.heal()
    await_eligible(sim, "alpha")
    assert listed(sim, SPARE) == [(again["id"], "DONE")]
    take_over(sim, SPARE, "alpha")
    assert (submit(sim, key="order", wait_s=30)["id"], len(agents.runs)) == (again["id"], 1)


# a 0.11 queen


@pytest.mark.parametrize("lag", ["none", "recorded", "forgotten by a voter"])
def test_the_successor_of_a_previous_release_grants_nothing_if_it_may_have_lagged(lag):
    sim, agents, task = with_delayed_payment()
    spare, work = sim[SPARE].peer, sim.node("alpha").services.find(Copier)._work
    snapshot = work.snapshot
    work.snapshot = lambda: [*snapshot(), (int(RecordKind.GAP), cbor.encode_struct(Gap(1, spare)))]
    sim.restart(SPARE)
    sim.world.run_until(lambda: copy_of(sim)["state"] == "linked" and sim.settled())
    for voter, keys in ("beta", b""), ("gamma", b"\1" if lag == "recorded" else b""):
        told = pack(MessageType.BACKUP_LAG, BackupLag(1, (Lag(spare, keys=keys),)))
        sim.world.deliver(sim[voter], MessageReceived(peer=sim["alpha"].peer, channel=Channel.MESH, message=told))
    if lag == "forgotten by a voter":
        sim.node("gamma").services.find(LagRecords)._stored.clear()
    take_over(sim)
    if lag == "none":
        assert (ended(sim, task, SPARE)["state"], answers(agents)) == ("DONE", [GRANTED])
    else:
        assert (ended(sim, task, SPARE)["error_code"], answers(agents)) == ("restored", [])
        assert ask(sim, SPARE, TaskRetry(tasks=(task["id"],)))["started"] == 0


# a new backup


def test_a_backup_is_not_ready_until_it_reaches_the_other_voters(monkeypatch):
    monkeypatch.setattr("lending.protocol.backups.copier.WARN_AFTER", SECOND)
    sim, _ = sim_of({"beta": (pool(),)})
    spare = sim.add_backup("alpha")
    lose(sim, MessageType.DISCOVERY)
    sim.certify_backups("alpha", spare)
    sim.world.run(5 * SECOND)
    assert (copy_of(sim)["state"], copy_of(sim)["changes"]) == ("connecting", 0)
    assert "backup_not_ready" in ask(sim, "alpha", GetStatus())["warning_codes"]
    lose(sim)
    sim.world.run_until(lambda: copy_of(sim)["state"] == "linked")
    take_over(sim)


def test_a_backup_does_not_warn_that_its_healthy_swarm_is_not_voting():
    sim, _ = backed()
    assert ask(sim, SPARE, GetStatus())["warnings"] == []
