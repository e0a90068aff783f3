"""A queen replicates its work to its backups, and its successor continues that work."""

import pytest

from chaos.coding.workloads.output import MAINTAINER
from lending.protocol.backups.copier import Copier
from lending.protocol.backups.messages import WorkCopy
from lending.protocol.coding.lender.conversations import Conversations
from lending.protocol.commands.plan_commands import PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.review_commands import AcceptReview, ListReviews
from lending.protocol.commands.task_commands import (
    BookAgents,
    GetAgents,
    GetLeases,
    MoveAgent,
    RequestAgents,
    TaskList,
    TaskOptions,
    TaskRemove,
    TaskStop,
    TaskSubmit,
)
from lending.protocol.copies.removals import RemoveConversation
from lending.protocol.effects.agent_io import Mode, PoolsChanged, RunUsage
from lending.protocol.lender.blocks import Unblock
from lending.protocol.messages.task_messages import DeleteCopies
from lending.protocol.migration.target import Arrivals
from lending.protocol.reports.federation_status import GetFederationAgents
from mesh.protocol.commands import GetStatus
from mesh.protocol.effects import RecordKind
from mesh.protocol.events import MessageReceived
from mesh.protocol.outbox import pack
from tests.support.backed import (
    DECOY,
    SPARE,
    await_queen,
    backed,
    copy_of,
    cut_off,
    force_takeover,
    has_decoy,
    is_anywhere,
    listed,
    lose_copies,
    swap_roles,
    take_over,
)
from tests.support.borrower import ask, batch, pool, refused, sim_of, submit
from tests.support.lenders import Tap, ended, restart, shown, tell
from wire.time import SECOND
from wire.types import Channel, MessageType


@pytest.fixture
def world():
    return backed()


@pytest.mark.long
@pytest.mark.parametrize("takes_s", [3, 100], ids=["it ends meanwhile", "it still runs"])
def test_a_plan_continues_with_one_run_per_step(world, takes_s):
    sim, agents = world
    agents.takes, agents.effects, options = takes_s * SECOND, ("mail",), TaskOptions(type="indexer")
    steps = PlanStep(name="a", text="a", options=options), PlanStep(name="b", text="b", needs=("a",), options=options)
    ask(sim, "alpha", RunPlan(name="p", steps=steps))
    sim.world.run(2 * SECOND)
    agents.takes = SECOND
    take_over(sim)
    sim.world.run_until(lambda: ask(sim, SPARE, ShowPlan(name="p", wait_s=20))["state"] == "DONE", 200 * SECOND)
    assert [run.granted for run in agents.runs] == [[("mail", True, "")]] * 2


@pytest.mark.long
def test_a_new_queen_that_restarts_keeps_the_work(world):
    sim, agents = world
    agents.takes = 50 * SECOND
    task = submit(sim)
    sim.world.run(SECOND)
    sim.restart(SPARE)
    sim.world.run(3 * SECOND)
    take_over(sim)
    sim.restart(SPARE)
    assert (ended(sim, task, SPARE)["state"], len(agents.runs)) == ("DONE", 1)


@pytest.mark.long
def test_a_backup_that_starts_after_both_have_failed_repeats_nothing_and_can_cancel():
    sim, agents = backed(beta=(pool(count=2),))
    agents.takes = 3600 * SECOND
    cancelled, running = submit(sim), submit(sim)
    sim.world.run(SECOND)
    ask(sim, "alpha", TaskStop(task=cancelled["id"]))
    for name in (SPARE, "alpha"):
        sim.world.crash(sim[name])
    sim.world.run(30 * SECOND)
    sim.world.start(sim[SPARE])
    await_queen(sim)
    sim.world.start(sim["alpha"])
    sim.world.run(10 * SECOND)
    assert [shown(sim, task, SPARE)["state"] for task in (cancelled, running)] == ["CANCELLED", "RUNNING"]
    ask(sim, SPARE, TaskStop(task=running["id"]))
    sim.world.run(2 * SECOND)
    assert [bool(run.ended) for run in agents.runs] == [True, True]


def test_a_conversation_continues_at_its_lender_and_is_deleted_there(world):
    sim, agents = world
    first = submit(sim, wait_s=30)
    sim.world.run(SECOND)
    assert "NotLeader" in refused(sim, SPARE, TaskSubmit(continues=first["id"])).message
    take_over(sim)
    second = submit(sim, SPARE, continues=first["id"], wait_s=30)
    assert (second["state"], agents.runs[1].order.state) == ("DONE", bytes([1]) * 32)
    ask(sim, SPARE, RemoveConversation(conversation=first["id"]))
    assert sim.node("beta").services.find(Conversations).between_turns() == []


@pytest.mark.long
@pytest.mark.parametrize("missed", [False, True], ids=["decided later", "decided while the backup was cut off"])
def test_a_review_reaches_the_new_queen(missed):
    sim, agents = backed(beta=(MAINTAINER,))
    agents.ends = lambda run: {}
    task = submit(sim, type=MAINTAINER.type, data=b"add a field", wait_s=30)
    accept = AcceptReview(review=ask(sim, "beta", ListReviews())["reviews"][0]["id"])
    if missed:
        lose_copies(sim)
        ask(sim, "beta", accept)
        sim.world.run(SECOND)
    take_over(sim)
    ask(sim, "beta", accept)
    sim.world.run(2 * SECOND)
    assert shown(sim, task, SPARE)["review"]["state"] == "accepted"


@pytest.mark.long
def test_a_held_lease_stays_held(world):
    sim, _ = world
    (lease,) = ask(sim, "alpha", RequestAgents(type="indexer"))["leases"]
    take_over(sim)
    sim.world.run(40 * SECOND)
    assert submit(sim, SPARE, lease=lease["lease"], wait_s=30)["state"] == "DONE"


@pytest.mark.long
def test_a_booking_stays_booked(world):
    sim, _ = world
    at_ms = sim["alpha"].clocks.wall_ms(sim.world.now) + 3_600_000
    booked = ask(sim, "alpha", BookAgents(type="indexer", duration_s=600, at_ms=at_ms))["bookings"]
    take_over(sim)
    assert (ask(sim, SPARE, GetLeases())["bookings"], len(ask(sim, "beta", GetLeases())["promised"])) == (booked, 1)


@pytest.mark.long
def test_limit_and_named_lenders_still_apply_after_a_takeover():
    metered = (pool(model_api="anthropic"),)
    sim, agents = backed(beta=metered, gamma=metered)
    agents.takes = 200 * SECOND
    submit(sim, max_tokens=1000, swarms=("beta",))
    sim.world.run(SECOND)
    tell(sim, "beta", RunUsage(run=agents.runs[0].order.run, input_tokens=400, output_tokens=0))
    take_over(sim)
    sim.restart("beta")
    sim.world.run_until(lambda: len(agents.runs) == 2)
    assert (agents.runs[1].host, agents.runs[1].order.max_tokens) == ("beta", 300)


@pytest.mark.long
def test_task_unknown_to_the_backup_frees_its_agent(world):
    sim, agents = world
    agents.takes = 3600 * SECOND
    lose_copies(sim)
    submit(sim)
    sim.world.run_until(lambda: agents.runs)
    assert copy_of(sim)["changes"] > 0
    force_takeover(sim)
    sim.world.run(35 * SECOND)
    assert agents.runs[0].ended
    assert (listed(sim, SPARE), ask(sim, "beta", GetAgents())["agents"][0]["state"]) == ([], "free")


@pytest.mark.long
def test_an_isolated_queen_starts_nothing_and_abandons_its_tasks():
    sim, agents = backed(alpha=(pool("own"),), beta=(pool(),))
    agents.takes = 60 * SECOND
    task = submit(sim)
    sim.world.run(SECOND)
    cut_off(sim, "alpha")
    refused(sim, "alpha", TaskSubmit(type="own"))
    await_queen(sim)
    sim.world.heal()
    sim.world.run(20 * SECOND)
    assert ask(sim, "alpha", TaskList())["tasks"] == [], "the task continues at the new queen"
    assert refused(sim, "alpha", TaskStop(task=task["id"])).message.code == "not_queen"
    assert "NotLeader" in refused(sim, "alpha", TaskSubmit(type="indexer")).message
    assert (ended(sim, task, SPARE)["state"], len(agents.runs)) == ("DONE", 1)
    sim.world.run(SECOND)
    assert shown(sim, task)["state"] == "DONE", "she is a backup now"


def takes(sim, **options):
    began = sim.world.now
    assert submit(sim, wait_s=30, **options)["state"] == "DONE"
    return sim.world.now - began


@pytest.mark.long
@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize("off", [(), ("gamma",)], ids=" and ".join)
def test_a_backup_that_is_switched_off_delays_only_one_task(off, restarted):
    sim, _ = backed(alpha=(pool("own"),))
    takes(sim, type="own")
    sim.world.run(SECOND)
    for name in (SPARE, *off):
        sim.world.crash(sim[name])
    if restarted:
        sim.world.crash(sim["alpha"])
        sim.world.start(sim["alpha"])
    sim.world.run(20 * SECOND)
    assert takes(sim, type="own") < 6 * SECOND
    assert takes(sim, type="own") < SECOND


@pytest.mark.long
def test_a_lone_queen_continues_if_its_backup_was_dropped_before():
    sim, _ = backed(alpha=(pool("own"),))
    sim.world.crash(sim[SPARE])
    takes(sim, type="own")
    cut_off(sim, "alpha")
    sim.world.run(20 * SECOND)
    assert takes(sim, type="own") < SECOND


@pytest.mark.long
def test_first_backup_update_is_resent_if_it_arrives_before_the_chain():
    sim, _ = sim_of({"beta": (pool(),)})
    sim.certify_backups("alpha", sim.add_backup("alpha"))
    sim.world.run_until(lambda: sim.node("alpha").context.links.is_established(sim[SPARE].peer))
    sim.world.run(SECOND)
    assert copy_of(sim)["changes"] == 0


@pytest.mark.long
def test_tasks_return_to_the_original_node_after_a_second_takeover(world):
    sim, agents = world
    agents.takes = 80 * SECOND
    task = submit(sim)
    sim.world.run(SECOND)
    take_over(sim)
    sim.world.start(sim["alpha"])
    sim.world.run(15 * SECOND)
    take_over(sim, SPARE, "alpha")
    assert (ended(sim, task)["state"], len(agents.runs)) == ("DONE", 1)
    sim.world.run(2 * SECOND)
    work = ask(sim, "alpha", GetStatus())["work"]
    assert (work["tasks_done"], work["tasks_cancelled"], work["tasks_running"]) == (1, 0, 0)


@pytest.mark.long
@pytest.mark.parametrize("before", [True, False], ids=["as the old one fails", "after the takeover"])
def test_a_task_that_moves_is_followed_by_the_new_queen(before):
    movable = (pool(mode=Mode.LINES, move_to=("*",)),)
    sim, agents = backed(beta=movable, gamma=movable)
    agents.takes, agents.ends = 60 * SECOND, lambda run: {}
    task = submit(sim, swarms=("beta", "gamma"))
    sim.world.run(SECOND)
    if not before:
        take_over(sim)
    move = ask(sim, agents.runs[0].host, MoveAgent(agent="indexer-1"))
    if before:
        sim.world.run_until(lambda: sim.node(move["to"]).services.find(Arrivals)._arrivals)
        take_over(sim)
    done = ended(sim, task, SPARE)
    assert (done["state"], done["swarm"], done["attempt"]) == ("DONE", move["to"], 1)


@pytest.mark.long
def test_a_backup_keeps_its_own_tasks():
    sim, agents = backed(beta=(pool(count=2),))
    agents.takes = 40 * SECOND
    tasks = submit(sim), submit(sim, SPARE), submit(sim, SPARE)
    sim.world.run(SECOND)
    take_over(sim)
    sim.world.run(40 * SECOND)
    assert ([ended(sim, task, SPARE)["state"] for task in tasks], len(agents.runs)) == (["DONE"] * 3, 3)


@pytest.mark.long
def test_a_backup_that_was_away_gets_the_archive_and_the_deletions(world, monkeypatch):
    monkeypatch.setattr("lending.protocol.backups.stream.MAX_LISTED", 7)
    sim, _ = world
    secret = submit(sim, data=DECOY, wait_s=30)
    sim.world.run(SECOND)
    assert has_decoy(sim, SPARE)
    sim.world.crash(sim[SPARE])
    removed = ask(sim, "alpha", RemoveConversation(conversation=secret["id"]))
    assert sorted(one["copies"] for one in removed["lenders"]) == ["deleted", "unreachable"]
    ask(sim, "alpha", batch(20))
    sim.world.run(10 * SECOND)
    assert (copy_of(sim)["state"], copy_of(sim)["behind_s"] > 10) == ("unreachable", True)
    sim.world.start(sim[SPARE])
    sim.world.run(10 * SECOND)
    assert copy_of(sim) == {"state": "linked", "changes": 0, "behind_s": 0, "missing_directories": 0}
    assert (listed(sim, SPARE), has_decoy(sim, SPARE)) == (listed(sim, "alpha"), False)


def test_a_removal_is_confirmed_once_the_backup_has_no_record_of_it(world):
    sim, _ = world
    removed = ask(sim, "alpha", RemoveConversation(conversation=submit(sim, data=DECOY, wait_s=30)["id"]))
    assert ([one["copies"] for one in removed["lenders"]], has_decoy(sim, SPARE)) == (["deleted"] * 2, False)


@pytest.mark.long
def test_tasks_are_replicated_only_to_current_backups(world):
    sim, agents = world
    tap, agents.takes = Tap(sim), 100 * SECOND
    submit(sim, data=b'"%s"' % (b"x" * 700_000))
    sim.world.run(SECOND)
    assert [len(tap.to(name, MessageType.WORK_COPY, WorkCopy)) > 1 for name in sim.hosts] == [0, 0, 0, 1]
    sim.certify_backups("alpha")
    tap = Tap(sim)
    submit(sim, data=DECOY)
    sim.world.run(5 * SECOND)
    assert (tap.to(SPARE, MessageType.WORK_COPY, WorkCopy), has_decoy(sim, SPARE)) == ([], False)


def test_only_borrower_records_are_replicated_to_the_backup(world):
    kinds = world[0].node("alpha").services.find(Copier)._work.kinds.keys()
    assert kinds >= {RecordKind.TASK, RecordKind.PLAN, RecordKind.LEASE, RecordKind.BOOKING}
    assert kinds.isdisjoint({RecordKind.RUN_RESULT, RecordKind.CONVERSATION, RecordKind.REVIEW, RecordKind.OFFERED})


@pytest.mark.long
def test_every_node_lists_the_pools_of_a_replaced_queen():
    sim, _ = backed(alpha=(pool("own", count=2),))
    swap_roles(sim)
    for name in ("alpha", SPARE, "beta"):
        (row,) = (one for one in ask(sim, name, GetFederationAgents())["members"] if one["swarm"] == "alpha")
        free = None if name == "alpha" else 2  # a replaced queen cannot borrow
        assert [(one["type"], one["free"], one["total"]) for one in row["pools"]] == [("own", free, 2)]


@pytest.mark.long
def test_giving_the_role_back_keeps_a_running_task_and_its_account(world):
    sim, agents = world
    agents.takes = 55 * SECOND
    swap_roles(sim)
    task = submit(sim, SPARE)
    sim.world.run(SECOND)
    sim.begin_term("alpha", 3)
    await_queen(sim, "alpha")
    sim.world.run(SECOND)
    assert sim.node("beta").context.swarm_of(sim[SPARE].peer) is None, "its key may have been stolen"
    assert ask(sim, "beta", GetAgents())["agents"][0]["for"] == "alpha"
    assert (ended(sim, task)["state"], len(agents.runs)) == ("DONE", 1)


@pytest.mark.long
def test_a_removed_queens_run_ends_if_unknown_to_its_successor(world):
    sim, agents = world
    agents.takes = 3600 * SECOND
    swap_roles(sim)
    lose_copies(sim)
    submit(sim, SPARE)
    sim.world.run_until(lambda: agents.runs)
    sim.begin_term("alpha", 3)
    await_queen(sim, "alpha")
    sim.world.run(40 * SECOND)
    assert agents.runs[0].ended


@pytest.mark.long
def test_a_running_plan_is_followed_from_its_file_on_the_new_machine(world):
    sim, agents = world
    agents.takes = 100 * SECOND
    ours, other = ((PlanStep(name=name, text="a", options=TaskOptions(type="indexer")),) for name in "ab")
    ask(sim, "alpha", RunPlan(name="p", steps=ours, source="aa"))
    sim.world.run(SECOND)
    take_over(sim)
    assert "another file" in refused(sim, SPARE, RunPlan(name="p", steps=other, source="bb")).message
    assert ask(sim, SPARE, RunPlan(name="p", steps=ours, source="bb"))["new"] == []
    assert "another file" in refused(sim, SPARE, RunPlan(name="p", steps=ours, source="cc")).message
    ask(sim, SPARE, RunPlan(name="own", steps=ours, source="dd"))
    assert "another file" in refused(sim, SPARE, RunPlan(name="own", steps=ours, source="ee")).message


@pytest.mark.long
def test_removal_at_a_replaced_queen_applies_everywhere(world):
    sim, _ = world
    secret = submit(sim, data=DECOY, wait_s=30)
    sim.world.run(SECOND)
    swap_roles(sim)
    removed = ask(sim, "alpha", RemoveConversation(conversation=secret["id"]))
    assert ([one["copies"] for one in removed["lenders"]], has_decoy(sim, SPARE)) == (["deleted"], False)
    sim.restart("alpha")
    sim.world.run(20 * SECOND)
    assert not is_anywhere(sim)


@pytest.mark.long
def test_a_returning_queen_transfers_the_removals_it_made_meanwhile(world):
    sim, _ = world
    secret = submit(sim, data=DECOY, wait_s=30)
    sim.world.run(SECOND)
    cut_off(sim, "alpha")
    await_queen(sim)
    refused(sim, "alpha", RemoveConversation(conversation=secret["id"]))  # but it takes effect
    sim.world.heal()
    sim.world.run(40 * SECOND)
    assert not is_anywhere(sim)


@pytest.mark.long
def test_removing_an_abandoned_task_leaves_it_to_the_successor(world):
    sim, agents = world
    agents.takes = 60 * SECOND
    task = submit(sim)
    sim.world.run(SECOND)
    swap_roles(sim)
    assert "on the queen's node" in ask(sim, "alpha", TaskRemove(tasks=(task["id"],)))["warnings"][0]
    sim.world.run(120 * SECOND)
    assert listed(sim, SPARE) == [(task["id"], "DONE")]


@pytest.mark.long
def test_cleanup_at_a_replaced_queen_keeps_its_successors_results(world):
    sim, _ = world
    swap_roles(sim)
    task = submit(sim, SPARE, wait_s=30)
    sim.world.run(5 * SECOND)
    assert "on the queen's node" in ask(sim, "alpha", TaskRemove(type="indexer"))["warnings"][0]
    sim.world.run(20 * SECOND)
    assert listed(sim, SPARE) == [(task["id"], "DONE")]


def test_a_backup_says_that_it_removes_only_its_copy(world):
    sim, _ = world
    task = submit(sim, wait_s=30)
    sim.world.run(SECOND)
    assert "on the queen's node" in ask(sim, SPARE, TaskRemove(tasks=(task["id"],)))["warnings"][0]


@pytest.mark.long
def test_a_replaced_queen_removes_no_task_of_another_swarm(world):
    sim, _ = world
    task = submit(sim, "beta", wait_s=30)
    swap_roles(sim)
    request = pack(MessageType.DELETE_COPIES, DeleteCopies(bytes(16), (task["id"],), ()))
    sim.world.deliver(sim["beta"], MessageReceived(peer=sim["alpha"].peer, channel=Channel.MESH, message=request))
    sim.world.run(5 * SECOND)
    assert listed(sim, "beta") == [(task["id"], "DONE")]


@pytest.mark.long
def test_block_is_replicated_to_the_backup_until_it_is_lifted(world):
    sim, agents = world
    tell(sim, "alpha", PoolsChanged(pools=(), blocked=("beta", "gamma")))
    tell(sim, "alpha", PoolsChanged(pools=(), blocked=("beta",)))
    sim.world.run(SECOND)
    take_over(sim)
    restart(sim, SPARE)
    sim.world.run(15 * SECOND)
    assert ask(sim, SPARE, GetStatus())["blocked"] == ["beta"]
    assert "beta is blocked" in refused(sim, SPARE, TaskSubmit(type="indexer")).message
    assert (ask(sim, SPARE, Unblock(swarm="beta")), agents.runs) == ({"lifted": True}, [])
    assert ended(sim, ask(sim, SPARE, TaskSubmit(type="indexer")), SPARE)["state"] == "DONE"
