"""Shared tasks continue under a new leader, and a former leader can do nothing."""

from __future__ import annotations

import msgspec
import pytest

from chaos.scenarios.actions import Ask, Workflow
from chaos.workloads.workers import Payment
from lending.protocol.commands.task_commands import (
    MoveAgent,
    TaskAnswer,
    TaskList,
    TaskRemove,
    TaskStop,
    TaskStream,
    TaskSubmit,
    TaskWait,
)
from lending.protocol.common.streams import Written
from lending.protocol.effects.agent_io import (
    AnswerCall,
    AnswerStep,
    RunCall,
    RunEnded,
    RunOutput,
    RunSaved,
    StepAsked,
    SubtaskRequest,
)
from lending.protocol.effects.chunk_io import DeleteChunks
from lending.protocol.lender.lending import Lending
from lending.protocol.messages.permits import open_permit, with_permit
from lending.protocol.messages.task_messages import TaskCancel, TaskOrder
from lending.protocol.shared.messages import FleetEnvelope, FleetHosting
from mesh.protocol.commands import FailureKind, GetStatus, Leave
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.effects import RecordKind
from mesh.protocol.events import Command
from mesh.protocol.parsing import Shared
from mesh.protocol.shared_log.service import SharedLog
from tests.support import lenders
from tests.support.lenders import ask, forge, needed, tell
from tests.support.shared_fleet import NAMES, SharedFleet, shared_fleet
from tests.support.simulated_agents import NOWHERE
from wire import cbor
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType

PROGRESS = b"p" * 32


@pytest.fixture
def fleet() -> SharedFleet:
    return shared_fleet()


def lose_acknowledgements(fleet: SharedFleet) -> None:
    """The leader stays connected to everyone, but can commit nothing."""
    fleet.sim.world.tamper = lambda host, peer, send: (
        None
        if peer == fleet.sim[fleet.leader].peer and code_of(send.message) == MessageType.LOG_ACK
        else send.message
    )


def restore_homes(fleet: SharedFleet) -> None:
    sim = fleet.sim
    for name in NAMES:
        sim.world.stop(sim[name])
        sim[name].records = [*sim[name].records, (RecordKind.RESTORED, cbor.encode(True))]
    for name in NAMES:
        sim.world.start(sim[name])


def test_a_running_task_continues_on_its_lender_through_a_failover(fleet: SharedFleet) -> None:
    fleet.agents.takes = 20 * SECOND
    task = fleet.start(key="ticket-1", swarm=fleet.one)
    fleet.kill_leader()
    assert fleet.submit(key="ticket-1")["id"] == task["id"]
    done = fleet.wait(task)
    assert (done["state"], done["attempt"], len(fleet.agents.runs)) == ("DONE", 1, 1)
    assert (fleet.agents.runs[0].order.caller, done["result"]) == ("@fleet", {"by": fleet.one})


@pytest.mark.long
def test_the_leader_keeps_its_own_tasks_and_keys_when_it_loses_the_fleet(fleet: SharedFleet) -> None:
    fleet.agents.takes = 15 * SECOND
    own = lenders.submit(fleet.sim, fleet.leader, key="k", swarm=fleet.leader)
    shared = fleet.start(key="k", swarm=fleet.one)
    fleet.isolate_leader()
    assert own["id"] != shared["id"]
    assert len({run.order.idempotency_key for run in fleet.agents.runs}) == 2
    assert (lenders.ended(fleet.sim, own, fleet.leader)["state"], fleet.wait(shared)["state"]) == ("DONE", "DONE")
    assert [row["id"] for row in ask(fleet.sim, fleet.leader, TaskList())["tasks"]] == [own["id"]]
    assert len(fleet.agents.runs) == 2


def test_a_leader_without_a_majority_sends_nothing_to_lenders_or_clients(fleet: SharedFleet) -> None:
    sim, agents = fleet.sim, fleet.agents
    agents.takes, agents.effects = 2 * SECOND, ("pay",)
    task = fleet.start(key="k", swarm=fleet.leader)
    lose_acknowledgements(fleet)
    sim.world.deliver(sim[fleet.leader], Command(request_id=1, operation=Shared(TaskSubmit(type="indexer", key="k"))))
    sim.world.run_until(lambda: not fleet.host(fleet.leader).is_serving)
    assert (agents.runs[0].granted, 1 in sim[fleet.leader].replies) == ([], False)
    sim.world.tamper = None
    fleet.serving()
    assert fleet.wait(task)["state"] == "DONE"
    assert [run.granted for run in agents.runs] == [[("pay", True, "")]]


@pytest.mark.long
def test_a_result_that_only_a_cut_off_leader_has_received_is_delivered_again(fleet: SharedFleet) -> None:
    fleet.agents.takes = SECOND
    task = fleet.start(swarm=fleet.one)
    lose_acknowledgements(fleet)
    fleet.sim.world.run_until(lambda: fleet.agents.runs[0].ended is not None)
    fleet.sim.world.run(SECOND // 4)
    fleet.isolate_leader()
    fleet.serving(fleet.one, fleet.other)
    assert (fleet.wait(task)["state"], len(fleet.agents.runs)) == ("DONE", 1)
    assert fleet.refused(TaskList(), at=fleet.leader).kind is FailureKind.NO_QUORUM


@pytest.mark.long
def test_a_payment_in_progress_at_a_cut_off_leader_is_not_granted_again(fleet: SharedFleet) -> None:
    agents = fleet.agents
    agents.effects, agents.payment = ("pay",), Payment(50 * SECOND)
    for name in fleet.one, fleet.other:
        fleet.configure(name, lenders.pool(lend_to=()))
    task = fleet.start(key="refund")
    fleet.sim.world.run_until(lambda: agents.runs[0].pays)
    fleet.configure(fleet.one, lenders.pool())
    fleet.isolate_leader()
    fleet.serving(fleet.one, fleet.other)
    assert fleet.wait(task)["state"] == "DONE"
    assert ([run.host for run in agents.runs], len(agents.charges)) == ([fleet.leader, fleet.one], 1)
    assert agents.runs[0].order.idempotency_key == agents.runs[1].order.idempotency_key


@pytest.mark.long
def test_a_lender_refuses_an_older_term_and_any_other_sender(fleet: SharedFleet) -> None:
    sim, agents = fleet.sim, fleet.agents
    agents.takes = 100 * SECOND
    fleet.start(swarm=fleet.one)
    old = ask(sim, fleet.one, GetStatus())["shared_tasks"]["term"]
    sim.world.crash(sim[fleet.leader])
    successor = fleet.serving()
    sim.world.start(sim[fleet.leader])
    sim.settle()
    status = ask(sim, fleet.one, GetStatus())["shared_tasks"]
    assert (status["leader"], status["term"] > old, status["serving"]) == (successor, True, True)
    cancel = cbor.encode_struct(TaskCancel(agents.runs[0].order.run.partition("@")[0]))
    for term in old, status["term"]:
        forge(sim, fleet.leader, fleet.one, MessageType.FLEET_HOST, FleetHosting(term, True, bytes(16)))
        forge(sim, fleet.leader, fleet.one, MessageType.FROM_FLEET, FleetEnvelope(term, 116, cancel))
    assert agents.runs[0].ended is None


@pytest.mark.long
def test_steps_questions_and_streams_survive_a_failover(fleet: SharedFleet) -> None:
    sim, agents = fleet.sim, fleet.agents
    asking = fleet.submit(input=msgspec.json.encode(Ask(at_ms=0, host="alpha")), swarm=fleet.other)
    steps = Workflow(at_ms=0, host="alpha", steps=4, step_ms=3000)
    sim.world.run(3 * SECOND)
    working, question = fleet.start(input=msgspec.json.encode(steps), swarm=fleet.one), fleet.show(asking)["question"]
    tell(sim, fleet.one, RunOutput(run=agents.runs[-1].order.run, lines=(), written=Written(1, b'"hello"\n')))
    sim.world.run(7 * SECOND)
    sim.world.crash(sim[fleet.leader])
    sim.restart(fleet.one)
    fleet.serving()
    assert fleet.ask(TaskStream(task=working["id"]))["items"][0]["value"] == "hello"
    assert fleet.wait(working)["state"] == "DONE"
    assert agents.runs[-1].ended - agents.runs[-1].began < 7 * SECOND, "two steps were already stored"
    fleet.ask(TaskAnswer(task=asking["id"], id=question["id"], value=b"7"))
    assert fleet.wait(asking)["state"] == "DONE"


@pytest.mark.long
def test_a_subtask_is_shared_and_its_caller_finds_it_after_a_failover(fleet: SharedFleet) -> None:
    sim, agents = fleet.sim, fleet.agents
    agents.takes = 100 * SECOND
    parent = fleet.start(swarm=fleet.one, subtask_depth=1)
    body = msgspec.json.encode({"type": "indexer", "key": "child"})
    tell(sim, fleet.one, RunCall(run=agents.runs[0].order.run, call=1, operation="task/submit", body=body))
    fleet.kill_leader()
    tell(sim, fleet.one, RunCall(run=agents.runs[0].order.run, call=2, operation="task/submit", body=body))
    sim.world.run(3 * SECOND)
    (child,) = fleet.ask(TaskList(parent=parent["id"]))["tasks"]
    fleet.ask(TaskStop(task=parent["id"]))
    assert fleet.wait(child)["state"] == "CANCELLED"


@pytest.mark.long
@pytest.mark.parametrize("has_directory", [True, False])
def test_saved_progress_outlives_its_lender_and_the_leader(fleet: SharedFleet, has_directory: bool) -> None:
    sim, agents = fleet.sim, fleet.agents
    agents.takes = 100 * SECOND
    task = fleet.start(swarm=fleet.one)
    tell(sim, fleet.one, RunSaved(run=agents.runs[0].order.run, files=None, state=PROGRESS))
    sim.world.run(2 * SECOND)
    assert all(PROGRESS in needed(sim, name) for name in NAMES)
    if not has_directory:
        agents.shelf.missing = lambda root: [NOWHERE]
    agents.takes = SECOND
    sim.world.crash(sim[fleet.leader])
    sim.restart(fleet.one)
    fleet.serving()
    assert fleet.wait(task)["state"] == "DONE"
    assert agents.runs[-1].order.progress == (PROGRESS if has_directory else None)


@pytest.mark.long
def test_a_run_migrates_with_the_permit_of_a_former_leader(fleet: SharedFleet) -> None:
    sim, agents = fleet.sim, fleet.agents
    agents.takes = 30 * SECOND
    task = fleet.start(swarms=(fleet.one, fleet.other))
    source = agents.runs[0].host
    fleet.kill_leader()
    sim.world.run(SECOND)
    ask(sim, source, MoveAgent(agent="indexer-1", wait=True))
    done = fleet.wait(task)
    assert (done["state"], done["attempt"], done["swarm"] != source) == ("DONE", 1, True)
    assert agents.runs[0].order.idempotency_key == agents.runs[1].order.idempotency_key


@pytest.mark.long
def test_a_leader_that_has_lost_its_vote_can_authorize_only_its_open_runs(fleet: SharedFleet) -> None:
    sim, agents, tap = fleet.sim, fleet.agents, lenders.Tap(fleet.sim)
    agents.takes = 60 * SECOND
    task = fleet.start(swarms=(fleet.one, fleet.other))
    source, former = agents.runs[0].host, sim.node(fleet.leader).context
    (sent,) = (one for one in tap.to(source, MessageType.FROM_FLEET, FleetEnvelope) if one.type == MessageType.TASK)
    order = cbor.decode_as(sent.payload, TaskOrder)
    forged = with_permit(former, msgspec.structs.replace(order, run="other.1"), "indexer", (), None, sim.world.now)

    def accepts(permit: bytes) -> bool:
        return open_permit(sim.node(source).context, permit, FLEET_PEER) is not None

    assert accepts(forged.permit)
    ask(sim, fleet.leader, Leave())
    fleet.serving(fleet.one, fleet.other)
    sim.restart(fleet.other if source == fleet.one else fleet.one)  # the only other voter, so another term begins
    sim.world.run(10 * SECOND)
    assert (accepts(order.permit), accepts(forged.permit)) == (True, False)
    assert ask(sim, source, MoveAgent(agent="indexer-1", wait=True))["state"] == "DONE"
    done = fleet.wait(task)
    assert (done["state"], done["attempt"], done["swarm"] != source) == ("DONE", 1, True)
    sim.world.run_until(lambda: not accepts(order.permit))


@pytest.mark.long
def test_open_tasks_of_restored_homes_never_run_again(fleet: SharedFleet) -> None:
    sim, agents = fleet.sim, fleet.agents
    agents.takes = 100 * SECOND
    task = fleet.start()
    restore_homes(fleet)
    fleet.serving()
    assert (fleet.wait(task)["error_code"], len(agents.runs)) == ("restored", 1)
    later = fleet.start(swarm=fleet.other)
    agents.takes = SECOND
    for name in NAMES:
        sim.restart(name)
    fleet.serving()
    assert fleet.wait(later)["state"] == "DONE"


@pytest.mark.long
def test_a_restored_voter_that_has_followed_a_leader_runs_the_open_tasks(fleet: SharedFleet) -> None:
    sim, agents = fleet.sim, fleet.agents
    for name in fleet.one, fleet.other:
        sim.world.stop(sim[name])
        sim[name].records = [*sim[name].records, (RecordKind.RESTORED, cbor.encode(True))]
        sim.world.start(sim[name])
        sim.settle()
    agents.takes = 100 * SECOND
    task, agents.takes = fleet.start(swarm=fleet.other), SECOND
    sim.restart(fleet.other)
    fleet.kill_leader()
    assert fleet.wait(task)["state"] == "DONE"


def test_a_leader_with_a_fast_clock_does_not_delay_a_retry_at_its_successor(fleet: SharedFleet) -> None:
    fleet.sim[fleet.leader].clock_skew_ms = 7_200_000
    fleet.agents.fails = lambda run: "no paper" if len(fleet.agents.runs) == 1 else ""
    task = fleet.start(swarm=fleet.one, retries=1)
    fleet.sim.world.run_until(lambda: fleet.show(task)["not_before_ms"])
    fleet.kill_leader()
    assert fleet.ask(TaskWait(task=task["id"], wait_s=20))["state"] == "DONE"


def test_a_lender_frees_the_agent_that_a_former_leader_had_only_leased(fleet: SharedFleet) -> None:
    sim = fleet.sim
    task = fleet.submit(swarm=fleet.one)
    sim.world.run_until(lambda: bool(sim.node(fleet.one).services.find(Lending).lease_rows(sim.world.now)))
    fleet.kill_leader()
    assert fleet.ask(TaskWait(task=task["id"], wait_s=5))["state"] == "DONE"


def test_a_subtask_cannot_use_what_a_shared_task_cannot(fleet: SharedFleet) -> None:
    fleet.agents.takes = 100 * SECOND
    parent = fleet.start(swarm=fleet.one, subtask_depth=1)
    body = msgspec.json.encode({"type": "indexer", "want_files": True})
    tell(
        fleet.sim, fleet.one, RunCall(run=fleet.agents.runs[0].order.run, call=1, operation="task/submit", body=body)
    )
    assert fleet.ask(TaskList(parent=parent["id"]))["tasks"] == []


def test_a_result_that_needs_a_file_fails_with_the_limit(fleet: SharedFleet) -> None:
    fleet.agents.takes = 100 * SECOND
    task = fleet.start(swarm=fleet.one, retries=0)
    tell(fleet.sim, fleet.one, RunEnded(run=fleet.agents.runs[0].order.run, value=b"null", output_files=PROGRESS))
    failed = fleet.wait(task)
    assert (failed["state"], failed["output_files"]) == ("FAILED", None)
    assert "limited to 1,048,576 bytes" in failed["error"]


def test_a_step_and_a_socket_call_can_wait_for_subtasks_concurrently(fleet: SharedFleet) -> None:
    sim, agents, answers = fleet.sim, fleet.agents, []
    agents.takes = 100 * SECOND
    fleet.start(swarm=fleet.one, subtask_depth=1)
    run, agents.takes = agents.runs[0].order.run, 3 * SECOND
    sim.world.instruct = lambda host, order: (
        answers.append(order) if isinstance(order, AnswerStep | AnswerCall) else agents.take(host, order)
    )
    start, wait = (SubtaskRequest(one, options=b'{"type": "indexer"}', input=b"1") for one in ("start", "wait"))
    tell(sim, fleet.one, StepAsked(run=run, call=0, name="child", subtask=start))
    body = msgspec.json.encode({"task": answers[0].subtask, "wait_s": 20})
    tell(sim, fleet.one, RunCall(run=run, call=1, operation="task/wait", body=body))
    tell(sim, fleet.one, StepAsked(run=run, call=2, name="child", subtask=wait))
    sim.world.run(5 * SECOND)
    assert sorted(answer.call for answer in answers) == [0, 1, 2]


def test_restored_tasks_never_run_although_the_first_leader_fails_before_it_serves(fleet: SharedFleet) -> None:
    sim, agents = fleet.sim, fleet.agents
    agents.takes = 100 * SECOND
    task, agents.takes = fleet.start(), SECOND
    restore_homes(fleet)
    sim.world.run_until(lambda: any(sim.node(name).services.find(SharedLog).is_leading for name in NAMES))
    first = next(name for name in NAMES if sim.node(name).services.find(SharedLog).is_leading)
    fleet.host(first)._starting = None  # its archive is slow
    sim.world.run(2 * SECOND)
    sim.world.crash(sim[first])
    fleet.ask(TaskList(), at=(successor := fleet.serving()))
    sim.world.start(sim[first])
    ended = fleet.ask(TaskWait(task=task["id"], wait_s=60), at=successor)
    assert (ended["error_code"], len(agents.runs)) == ("restored", 1)


@pytest.mark.long
def test_a_removal_deletes_saved_progress_on_every_voter(fleet: SharedFleet) -> None:
    sim, agents, deleted = fleet.sim, fleet.agents, set()

    def instruct(host, order) -> None:
        if isinstance(order, DeleteChunks) and PROGRESS in set(order.roots) - set(order.keep):
            deleted.add(host.name)
        agents.take(host, order)

    agents.takes, sim.world.instruct = 3 * SECOND, instruct
    task = fleet.start(swarm=fleet.one)
    tell(sim, fleet.one, RunSaved(run=agents.runs[0].order.run, files=None, state=PROGRESS))
    fleet.ask(TaskRemove(tasks=(fleet.wait(task)["id"],)))
    sim.world.run(15 * SECOND)
    assert deleted == set(NAMES)


def test_a_restarted_voter_keeps_saved_progress_while_there_is_no_leader(fleet: SharedFleet) -> None:
    sim, agents = fleet.sim, fleet.agents
    agents.takes = 100 * SECOND
    fleet.start(swarm=fleet.one)
    tell(sim, fleet.one, RunSaved(run=agents.runs[0].order.run, files=None, state=PROGRESS))
    sim.world.run(SECOND)
    for name in NAMES:
        sim.world.crash(sim[name])
    sim.world.start(sim[fleet.other])
    assert PROGRESS in needed(sim, fleet.other)
