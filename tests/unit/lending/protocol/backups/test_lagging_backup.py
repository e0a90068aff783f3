"""A backup that is behind is never silent, and does not repeat a once-only action when it takes over."""

import pytest

from chaos.coding.workloads.output import CODER
from chaos.workloads.workers import Payment
from lending.protocol.backups.lag import LagRecords
from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.mailbox.operations import ListMessages, TaskSend
from lending.protocol.borrower.mailbox.service import Mailboxes
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import TaskSay, TaskStop, TaskSubmit
from lending.protocol.effects.call_io import ForTask
from mesh.protocol.commands import GetStatus
from tests.support.backed import SPARE, await_queen, backed, copy_of, cut_off, listed, lose_copies, take_over
from tests.support.borrower import ask, batch, pool, refused, sim_of, submit
from tests.support.lenders import ended, shown
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType

pytestmark = pytest.mark.long

GRANTED, UNKNOWN = ("pay", True, ""), ("pay", False, "unknown")


def lose(sim, *kinds, sender=None):
    def tamper(host, peer, effect):
        return None if code_of(effect.message) in kinds and sender in (None, host.name) else effect.message

    sim.world.tamper = tamper


def answers(agents):
    return [answer for run in agents.runs for answer in run.granted]


def with_delayed_payment(**pools):
    """Return a world in which the backup has a task that pays in 10 s."""
    sim, agents = backed(**pools)
    agents.effects, agents.takes = ("pay",), 2 * SECOND
    task = submit(sim, key="order", delay_s=10)
    sim.world.run(SECOND)
    return sim, agents, task


def send(sim, task, value, name="alpha"):
    return ask(sim, name, TaskSend(task=task["id"], name="item", value=b'"%s"' % value.encode(), key=value))


def messages(sim, task, name=SPARE, **fields):
    rows = ask(sim, name, ListMessages(task=task["id"], **fields))["messages"]
    return [(row["key"], row["state"]) for row in rows]


# once-only actions


@pytest.mark.parametrize("restarted", [(), ("alpha",), ("beta", "gamma")], ids=" and ".join)
def test_a_grant_that_the_backup_has_missed_is_unknown_but_other_tasks_are_unaffected(restarted):
    sim, agents, task = with_delayed_payment()
    other = submit(sim, delay_s=120)
    sim.world.crash(sim[SPARE])
    assert ended(sim, task)["state"] == "DONE"
    for name in restarted:
        sim.restart(name)
        sim.world.run(3 * SECOND)
    sim.world.crash(sim["alpha"])
    sim.world.start(sim[SPARE])
    await_queen(sim)
    sim.restart(SPARE)
    sim.world.run(120 * SECOND)
    assert [ended(sim, one, SPARE)["warning_codes"] for one in (task, other)] == [["restored"], []]
    assert answers(agents) == [GRANTED, UNKNOWN, GRANTED]


def test_a_backup_that_has_caught_up_takes_over_as_usual():
    sim, agents, task = with_delayed_payment()
    agents.takes = 80 * SECOND
    sim.world.crash(sim[SPARE])
    sim.world.run_until(lambda: agents.runs)
    sim.world.start(sim[SPARE])
    sim.world.run(5 * SECOND)
    take_over(sim)
    assert (ended(sim, task, SPARE)["warnings"], answers(agents)) == ([], [GRANTED])


def test_a_retry_that_the_backup_has_missed_does_not_pay_again():
    sim, agents = backed()
    agents.fails = lambda run: "declined"
    failed = submit(sim, key="order", wait_s=30)
    sim.world.run(SECOND)
    lose_copies(sim)
    agents.effects, agents.fails = ("pay",), lambda run: ""
    assert submit(sim, key="order", wait_s=30)["state"] == "DONE"
    take_over(sim)
    ask(sim, SPARE, TaskRetry(tasks=(failed["id"],)))
    submit(sim, SPARE, key="new", wait_s=60)
    assert answers(agents) == [GRANTED, UNKNOWN, GRANTED]


def test_a_subtask_that_the_backup_has_missed_does_not_pay_again():
    sim, agents = backed(beta=(pool(count=2),))
    agents.takes = 3600 * SECOND
    parent = submit(sim, subtask_depth=1, wait_s=1)
    run = sim.node("alpha").services.find(TaskStore).active(parent["id"]).run
    call = ForTask(run=run, operation=TaskSubmit(type="indexer", key="refund"))
    lose_copies(sim)
    agents.effects, agents.takes = ("pay",), SECOND
    ended(sim, ask(sim, "alpha", call))
    take_over(sim)
    ended(sim, ask(sim, SPARE, call), SPARE)
    assert answers(agents) == [GRANTED, UNKNOWN]


def miss_cancellation(sim, task):
    lose_copies(sim)
    assert ask(sim, "alpha", TaskStop(task=task["id"]))["warning_codes"] == ["backup_behind"]
    sim.world.run(SECOND)
    take_over(sim)


def test_a_cancellation_that_the_backup_has_missed_prevents_a_grant():
    sim, agents, task = with_delayed_payment()
    miss_cancellation(sim, task)
    # The answer `unknown` would let an agent with a `happened` callback pay.
    assert (ended(sim, task, SPARE)["error_code"], answers(agents)) == ("unknown_outcome", [])
    (retried,) = ask(sim, SPARE, TaskRetry(tasks=(task["id"],)))["tasks"]
    assert (ended(sim, {"id": retried["retried_as"]}, SPARE)["state"], answers(agents)) == ("DONE", [UNKNOWN])


def test_a_cancellation_that_the_backup_has_missed_also_applies_to_new_subtasks():
    sim, agents = backed(beta=(pool(count=2),))
    agents.takes = 3600 * SECOND
    parent = submit(sim, subtask_depth=1, delay_s=10)
    sim.world.run(SECOND)
    miss_cancellation(sim, parent)
    sim.world.run_until(lambda: agents.runs)
    agents.effects, agents.takes = ("pay",), SECOND
    run = sim.node(SPARE).services.find(TaskStore).active(parent["id"]).run
    call = ForTask(run=run, operation=TaskSubmit(type="indexer", key="refund"))
    assert (ended(sim, ask(sim, SPARE, call), SPARE)["error_code"], answers(agents)) == ("unknown_outcome", [])


def test_a_cancellation_that_the_backup_has_missed_is_reported_if_the_task_succeeds():
    sim, agents, task = with_delayed_payment()
    agents.effects = ()
    miss_cancellation(sim, task)
    ended(sim, task, SPARE)
    lose(sim)
    sim.world.start(sim["alpha"])
    sim.world.run(15 * SECOND)
    assert shown(sim, task, SPARE)["warning_codes"] == ["restored", "cancel_too_late"]


def test_a_retry_waits_for_the_payment_of_a_run_that_the_backup_does_not_know():
    sim, agents, _ = with_delayed_payment(beta=(pool(),), gamma=(pool(),))
    agents.payment = Payment(40 * SECOND, 41_000)
    lose_copies(sim)
    sim.world.run_until(lambda: answers(agents))
    lose(sim, MessageType.TASK_CANCEL, MessageType.LEASE_RELEASE, MessageType.WORK_COPY)
    granted = sim.world.now
    take_over(sim)
    sim.world.run_until(lambda: UNKNOWN in answers(agents), 120 * SECOND)
    assert sim.world.now > granted + 41 * SECOND


def test_a_run_can_complete_an_action_whose_grant_the_backup_has_missed():
    sim, agents = backed()
    agents.effects, agents.takes, agents.payment = ("pay",), 10 * SECOND, Payment(20 * SECOND)
    task = submit(sim, key="order")
    sim.world.run(SECOND)
    lose_copies(sim)
    sim.world.run_until(lambda: answers(agents))
    take_over(sim)
    assert (ended(sim, task, SPARE)["state"], len(agents.charges)) == ("DONE", 1)
    assert sim.node(SPARE).services.find(TaskStore).effect("order", "pay").done


def test_nothing_starts_until_the_voters_have_recorded_the_lag():
    sim, agents, task = with_delayed_payment()
    lose(sim, MessageType.WORK_COPY, MessageType.BACKUP_LAG)
    sim.world.run(20 * SECOND)
    assert agents.runs == []
    assert any("tasks are paused" in one for one in ask(sim, "alpha", GetStatus())["warnings"])
    lose_copies(sim)
    assert ended(sim, task)["state"] == "DONE"


def test_a_queen_that_cannot_be_replaced_waits_for_no_voter():
    sim, _ = sim_of({"alpha": (pool(),)}, "alpha", "beta")
    sim.name_backups("alpha", sim.add_backup("alpha"))
    task = submit(sim, delay_s=10)
    sim.world.run(3 * SECOND)
    assert "too few for a quorum" in copy_of(sim)["obstacle"]
    for name in (SPARE, "beta"):
        sim.world.crash(sim[name])
    assert ended(sim, task)["state"] == "DONE"


@pytest.mark.parametrize("fault", ["is silent", "has lost its records"])
def test_a_new_queen_assumes_the_worst_if_a_voter(fault):
    sim, agents, task = with_delayed_payment()
    lose(sim, MessageType.BACKUP_LAG_ACK if fault == "is silent" else None, sender="gamma")
    sim.world.crash(sim["alpha"])
    if fault != "is silent":
        sim.node("gamma").services.find(LagRecords)._stored.clear()
    await_queen(sim)
    assert (ended(sim, task, SPARE)["warning_codes"], answers(agents)) == (["restored"], [UNKNOWN])


def test_a_backup_without_the_ended_subtasks_does_not_trust_their_parent():
    sim, agents = sim_of({"beta": (pool(count=2),)})
    agents.takes = 3600 * SECOND
    parent = submit(sim, subtask_depth=1, wait_s=1)
    run = sim.node("alpha").services.find(TaskStore).active(parent["id"]).run
    call = ForTask(run=run, operation=TaskSubmit(type="indexer", key="refund"))
    agents.effects, agents.takes = ("pay",), SECOND
    ended(sim, ask(sim, "alpha", call))
    sim.world.run(15 * SECOND)
    lose(sim, MessageType.WORK_COPIED)  # only the first parcel arrives
    sim.name_backups("alpha", sim.add_backup("alpha"))
    sim.world.run(5 * SECOND)
    take_over(sim)
    ended(sim, ask(sim, SPARE, call), SPARE)
    assert answers(agents) == [GRANTED, UNKNOWN]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_backup_refuses_a_key_of_its_queen(is_cancelled):
    sim, _, task = with_delayed_payment()
    if is_cancelled:
        ask(sim, "alpha", TaskStop(task=task["id"]))
    assert refused(sim, SPARE, TaskSubmit(type="indexer", key="order")).message.code == "not_queen"


# responses and losses


def test_a_response_says_if_the_backup_lacks_the_change():
    sim, agents = backed()
    agents.takes = 3600 * SECOND
    task = submit(sim)
    assert (task["warnings"], send(sim, task, "a")["warnings"]) == ([], [])
    lose_copies(sim)
    repeated = [send(sim, task, "b") for _ in range(2)]
    for response in (*repeated, submit(sim, wait_s=5), ask(sim, "alpha", batch(2))):
        assert response["warning_codes"] == ["backup_behind"]
    assert shown(sim, task)["warnings"] == []
    lose(sim)
    sim.world.run(20 * SECOND)
    assert send(sim, task, "c")["warnings"] == []


@pytest.mark.parametrize("has_ended", [False, True])
def test_the_messages_that_a_takeover_has_lost_are_listed_and_never_delivered(has_ended):
    sim, agents = backed()
    agents.takes = 3600 * SECOND
    task = submit(sim)
    send(sim, task, "first")
    cut_off(sim, "alpha")
    for value in ("lost", "sent again", "also lost"):
        assert send(sim, task, value)["warning_codes"] == ["backup_behind"]
    await_queen(sim)
    send(sim, task, "sent again", SPARE)
    if has_ended:
        ask(sim, SPARE, TaskStop(task=task["id"]))
    sim.world.heal()
    for _ in range(2):
        sim.world.run(20 * SECOND)
        kept, lost = (
            [("first", "unreceived"), ("sent again", "unreceived")],
            [("lost", "lost"), ("also lost", "lost")],
        )
        assert messages(sim, task) == kept + lost
        sim.restart("alpha")
    assert messages(sim, task, after=3) == lost[1:]
    assert "messages_lost" in shown(sim, task, SPARE)["warning_codes"]
    take_over(sim, SPARE, "alpha")
    assert messages(sim, task, "alpha") == kept + lost


def test_a_message_is_not_lost_if_the_result_that_it_led_to_is_kept():
    sim, agents = backed()
    agents.takes = 10 * SECOND
    task = submit(sim)
    lose_copies(sim)
    send(sim, task, "a")
    ended(sim, task)
    agents.takes = 3600 * SECOND
    take_over(sim)
    send(sim, task, "b", SPARE)
    lose(sim)
    sim.world.start(sim["alpha"])
    assert "messages_lost" not in ended(sim, task, SPARE)["warning_codes"]


def test_a_lost_steering_message_is_reported():
    sim, agents = backed(beta=(CODER,))
    agents.takes = 3600 * SECOND
    task = submit(sim, type=CODER.type, data=b"add a field", wait_s=1)
    cut_off(sim, "alpha")
    assert ask(sim, "alpha", TaskSay(task=task["id"], text="and a test"))["warning_codes"] == ["backup_behind"]
    await_queen(sim)
    sim.world.heal()
    sim.world.run(20 * SECOND)
    assert shown(sim, task, SPARE)["warning_codes"] == ["words_lost"]


def test_the_tasks_that_a_takeover_has_lost_are_listed_and_never_run():
    sim, agents = backed()
    cut_off(sim, "alpha")
    lost, _ = submit(sim, key="lost"), submit(sim, key="sent again")
    send(sim, lost, "a")
    await_queen(sim)
    again = submit(sim, SPARE, key="sent again", wait_s=30)
    sim.world.heal()
    sim.world.run(30 * SECOND)
    assert (listed(sim, SPARE), len(agents.runs)) == ([(lost["id"], "FAILED"), (again["id"], "DONE")], 1)
    assert (shown(sim, lost, SPARE)["error_code"], messages(sim, lost)) == ("lost_in_takeover", [("a", "lost")])
    (retried,) = ask(sim, SPARE, TaskRetry(tasks=(lost["id"],)))["tasks"]
    services = sim.node(SPARE).services
    assert list(services.find(Mailboxes).read(services.find(TaskStore).get(retried["retried_as"]))) == []
    assert ended(sim, {"id": retried["retried_as"]}, SPARE)["warnings"] == []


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


def test_the_queen_says_if_too_few_voters_are_online_for_a_takeover():
    sim, _ = backed()
    assert "obstacle" not in copy_of(sim)
    sim.world.crash(sim["gamma"])
    sim.world.run(10 * SECOND)
    assert (copy_of(sim)["state"], "online" in copy_of(sim)["obstacle"]) == ("linked", True)


def test_a_backup_does_not_warn_that_its_healthy_swarm_is_not_voting():
    sim, _ = backed()
    assert ask(sim, SPARE, GetStatus())["warnings"] == []
