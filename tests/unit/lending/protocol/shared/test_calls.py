"""Operations on shared tasks reach the leader from any machine, and are repeated safely."""

from __future__ import annotations

import json
import tracemalloc
from dataclasses import replace

import msgspec
import pytest

import zenmesh
from chaos.scenarios.actions import Ask
from chaos.simulator.customers import row_in
from consensus.secret import Secret
from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.commands.task_commands import (
    CancelBatch,
    TaskAnswer,
    TaskItem,
    TaskList,
    TaskRemove,
    TaskShow,
    TaskStop,
    TaskSubmit,
    TaskSubmitMany,
    TaskWait,
)
from lending.protocol.config import NodeConfig
from lending.protocol.shared.calls.messages import SharedCall, SharedReply
from lending.protocol.shared.calls.receipts import CHANGES
from lending.protocol.shared.messages import FleetBundle
from mesh.api import routes
from mesh.protocol.commands import SERVICE_OPERATIONS, Failure, FailureKind, Success
from mesh.protocol.events import Command, Notice, RequestWithdrawn
from mesh.protocol.members.fleet.notices import SecretChanged
from mesh.protocol.parsing import Shared
from tests.support.borrower import pool, refused, sim_of
from tests.support.claimed_releases import claim_releases
from tests.support.lenders import Tap, ask, forge
from tests.support.shared_fleet import NAMES, SECRET, shared_fleet
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire import cbor
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.codes import code_in
from zenmesh.common.shared_tasks import is_shareable

SUBMIT = TaskSubmit(type="indexer")
NOT_FOUND = Failure(kind=FailureKind.USAGE, message="not here")


def fleet():
    """Return a fleet's simulation and agents, and the names of its leader and the two other machines."""
    made = shared_fleet()
    return made.sim, made.agents, (made.leader, made.one, made.other)


def start(sim, name, operation):
    request = sim.world.number()
    sim.world.deliver(sim[name], Command(request_id=request, operation=Shared(operation)))
    return request


def outcome_of(sim, name, request):
    sim.world.run_until(lambda: request in sim[name].replies)
    return sim[name].replies[request]


def drop_replies(sim, which=lambda number: True):
    seen = []

    def tamper(host, peer, effect):
        code, body = unpack_message(effect.message)
        is_bundled = code == MessageType.FLEET_BUNDLE and cbor.decode_as(body, FleetBundle).replies
        if code == MessageType.SHARED_REPLY or is_bundled:
            seen.append(effect)
            return None if which(len(seen)) else effect.message
        return effect.message

    sim.world.tamper = tamper


def repeated(made, operation, meanwhile=lambda: None):
    """Return the outcome of a call that the leader executes, but whose reply is lost with the leader."""
    sim = made.sim
    drop_replies(sim)
    request = start(sim, made.other, operation)
    sim.world.run(2 * SECOND)
    sim.world.tamper = None
    meanwhile()
    assert request not in sim[made.other].replies
    sim.world.crash(sim[made.leader])
    outcome = outcome_of(sim, made.other, request)
    return outcome if isinstance(outcome, Failure) else row_in(outcome)


@pytest.mark.parametrize(
    "submission", [SUBMIT, replace(SUBMIT, key="k"), TaskSubmitMany(type="indexer", items=(TaskItem(key="k"),))]
)
def test_a_repeated_submission_is_one_task_even_if_it_has_failed(submission):
    made = shared_fleet()
    made.agents.fails = lambda run: "no paper"
    assert not isinstance(repeated(made, submission), Failure)
    (task,) = made.ask(TaskList())["tasks"]
    assert (task["state"], task["shared"], len(made.agents.runs)) == ("FAILED", True, 1)
    if submission is not SUBMIT:
        assert made.submit(key="k")["id"] != task["id"], "a new call reruns it"


class LosingReplies:
    """A client's transport to a simulated node, which gets no reply to its first submission for two minutes."""

    def __init__(self, made):
        self.made, self.failures = made, []

    def request(self, method, target, body=b""):
        sim, operation = self.made.sim, routes.parse(target.removeprefix(routes.PREFIX), body)
        if "submit" in target and not self.failures:
            drop_replies(sim)
        outcome = outcome_of(
            sim, self.made.other, start(sim, self.made.other, getattr(operation, "operation", operation))
        )
        if isinstance(outcome, Failure):
            self.failures.append(outcome.kind)
            sim.world.tamper = None
            sim.world.run(120 * SECOND)
        status, answer = routes.answer(outcome if isinstance(outcome, Failure) else Success(result=row_in(outcome)))
        return status, json.dumps(answer).encode()


@pytest.mark.long
def test_a_client_that_retries_after_no_quorum_runs_each_key_once_per_call():
    made = shared_fleet()
    made.agents.fails = lambda run: "no paper"
    for calls in 1, 2:  # the second call reruns the failure of the first
        node = LosingReplies(made)
        client = zenmesh.connect(node, shared=True, on_warning=lambda warning: None)
        (task,) = client.map_tasks("indexer", [1], key="k")
        assert (node.failures, task.info["state"], len(made.agents.runs)) == (
            [FailureKind.NO_QUORUM],
            "FAILED",
            calls,
        )


def test_a_repeated_submission_does_not_restore_a_removed_task():
    made = shared_fleet()
    failure = repeated(made, SUBMIT, lambda: made.ask(TaskRemove(all=True), made.one))
    assert (code_in(failure.message), made.ask(TaskList())["tasks"]) == ("unknown_task", [])


def test_a_repeated_cancellation_succeeds():
    made = shared_fleet()
    made.agents.takes = 100 * SECOND
    task = made.start()
    assert repeated(made, TaskStop(task=task["id"]))["state"] == "CANCELLED"
    assert "already ended" in made.refused(TaskStop(task=task["id"])).message


def test_a_repeated_batch_cancellation_returns_its_count():
    made = shared_fleet()
    made.agents.takes = 100 * SECOND
    made.ask(TaskSubmitMany(type="indexer", items=(TaskItem(), TaskItem()), batch="b"))
    assert repeated(made, CancelBatch(batch="b")) == {"batch": "b", "cancelled": 2}


def test_a_repeated_retry_reports_that_it_started_the_task():
    made = shared_fleet()
    made.agents.fails = lambda run: "no paper"
    failed = made.wait(made.submit(key="k"))
    assert (repeated(made, TaskRetry(tasks=(failed["id"],)))["started"], len(made.agents.runs)) == (1, 2)


def test_a_leader_of_the_previous_release_gets_no_answer_without_a_question_id(monkeypatch):
    claim_releases(monkeypatch).update(dict.fromkeys(NAMES, "zenmesh/0.11.0"))
    made = shared_fleet()
    task = made.start(input=msgspec.json.encode(Ask(at_ms=0, host="alpha")), swarm=made.one)
    made.sim.world.run(SECOND)
    answer = TaskAnswer(task=task["id"], value=b"7")
    assert code_in(refused(made.sim, made.one, Shared(answer)).message) == "node_too_old"
    question = ask(made.sim, made.one, Shared(TaskShow(task=task["id"])))["question"]
    ask(made.sim, made.one, Shared(replace(answer, id=question["id"])))
    assert made.wait(task)["state"] == "DONE"


def test_a_leader_of_the_previous_release_is_told_to_refuse_other_input_for_a_key(monkeypatch):
    claim_releases(monkeypatch).update(dict.fromkeys(NAMES, "zenmesh/0.11.0"))
    made = shared_fleet()
    made.agents.fails = lambda run: "no paper"
    made.wait(made.submit(key="k", input=b"7"))
    other = Shared(TaskSubmit(type="indexer", key="k", input=b"700"))
    assert code_in(refused(made.sim, made.one, other).message) == "key_reused"


def test_a_repeated_answer_needs_no_question_id():
    made = shared_fleet()
    task = made.start(input=msgspec.json.encode(Ask(at_ms=0, host="alpha")), swarm=made.one)
    made.sim.world.run(SECOND)
    assert repeated(made, TaskAnswer(task=task["id"], value=b"7"))["id"] == task["id"]
    assert made.wait(task)["state"] == "DONE"


def test_a_repeated_removal_keeps_the_tasks_that_have_ended_since():
    made, later = shared_fleet(), []
    made.wait(made.submit())
    result = repeated(made, TaskRemove(all=True), lambda: later.append(made.ask(replace(SUBMIT, wait_s=2), made.one)))
    assert (result["removed"], result["bytes"] > 0, later[0]["state"]) == (1, True, "DONE")
    assert [row["id"] for row in made.ask(TaskList())["tasks"]] == [later[0]["id"]]


@pytest.mark.matrix
@pytest.mark.parametrize("entries", [1, 2, 3, 5])
def test_a_removal_that_a_failover_interrupts_reports_its_task(entries):
    made = shared_fleet()
    sim, task = made.sim, made.wait(made.submit(swarm=made.one))
    sim.world.run(SECOND)
    log = made.host(made.leader)._log
    request, goal = start(sim, made.other, TaskRemove(tasks=(task["id"],))), log.commit + entries
    sim.world.run_until(lambda: log.commit >= goal)
    sim.world.crash(sim[made.leader])
    assert request not in sim[made.other].replies
    assert (row_in(outcome_of(sim, made.other, request))["removed"], made.ask(TaskList())["tasks"]) == (1, [])


def test_every_operation_that_changes_a_task_gets_a_receipt():
    reads = "find input tree wait-many list output events show wait stream stream-many messages logs steps counts"
    refused = "say standby check review"
    others = {name for name, kind in SERVICE_OPERATIONS.items() if is_shareable(name) and kind not in CHANGES}
    assert others == {
        "question/list",
        "question/shown",
        "session/list",
        "session/show",
        *(f"task/{name}" for name in f"{reads} {refused}".split()),
    }


def test_a_wait_continues_at_the_next_leader():
    sim, agents, (leader, caller, lender) = fleet()
    agents.takes = 15 * SECOND
    task = ask(sim, caller, Shared(replace(SUBMIT, swarm=lender)))
    request = start(sim, caller, TaskWait(task=task["id"], wait_s=50))
    sim.world.run(SECOND)
    sim.world.crash(sim[leader])
    assert bytes(outcome_of(sim, caller, request).result["state"]) == b'"DONE"'
    assert len(agents.runs) == 1


def test_a_large_result_arrives_exactly_although_a_part_is_lost():
    sim, agents, (_, caller, _) = fleet()
    value = b'[1.10,"%b"]' % (b"x" * 700_000)
    agents.work = lambda run: value
    task = ask(sim, caller, Shared(SUBMIT))
    sim.world.run(2 * SECOND)
    drop_replies(sim, lambda number: number == 2)
    assert bytes(outcome_of(sim, caller, start(sim, caller, TaskShow(task=task["id"]))).result["result"]) == value


@pytest.mark.long
@pytest.mark.parametrize("is_shared", [False, True])
def test_concurrent_reads_of_an_archived_result_do_not_each_keep_a_copy(is_shared):
    sim, agents, (_, caller, _) = fleet()
    value, wrap = b'"%b"' % (b"x" * 700_000), Shared if is_shared else lambda operation: operation
    agents.work = lambda run: value
    show = wrap(TaskShow(task=ask(sim, caller, wrap(SUBMIT))["id"]))
    sim.world.run(3 * SECOND)
    tracemalloc.start()
    for request in (requests := [sim.world.number() for _ in range(20)]):
        sim.world.deliver(sim[caller], Command(request_id=request, operation=show))
    sim.world.run(3 * SECOND)
    kept, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert {bytes(outcome_of(sim, caller, one).result["result"]) for one in requests} == {value}
    assert kept < 8 * len(value)


@pytest.mark.long
def test_a_call_fetches_a_large_result_itself_if_the_call_that_it_joined_is_withdrawn():
    sim, agents, (_, caller, _) = fleet()
    value = b'"%b"' % (b"x" * 700_000)
    agents.work = lambda run: value
    show = TaskShow(task=ask(sim, caller, Shared(SUBMIT))["id"])
    sim.world.run(2 * SECOND)
    lost = []
    sim.world.tamper = lambda host, peer, sent: lost.append(sent) if len(sent.message) > 100_000 else sent.message
    first, second = start(sim, caller, show), start(sim, caller, show)
    sim.world.run(SECOND)
    assert len(lost) == 1, "only one call asks for the second part"
    sim.world.tamper = lambda host, peer, sent: sent.message
    sim.world.deliver(sim[caller], Notice(body=RequestWithdrawn(first)))
    assert bytes(outcome_of(sim, caller, second).result["result"]) == value


def test_the_leader_forgets_a_withdrawn_wait():
    sim, agents, (_, caller, _) = fleet()
    agents.takes = 3 * SECOND
    request = start(sim, caller, TaskWait(task=ask(sim, caller, Shared(SUBMIT))["id"]))
    sim.world.run(SECOND)
    tap = Tap(sim)
    sim.world.deliver(sim[caller], Notice(body=RequestWithdrawn(request)))
    sim.world.run(10 * SECOND)
    assert tap.to(caller, MessageType.SHARED_REPLY, SharedReply) == []


def test_without_a_majority_a_call_fails_and_can_be_retried():
    sim, _, (leader, caller, other) = fleet()
    sim.world.partition([sim[caller]], [sim[leader], sim[other]])
    failure = refused(sim, caller, Shared(SUBMIT))
    assert (failure.kind, code_in(failure.message)) == (FailureKind.NO_QUORUM, "shared_unavailable")
    assert (failure.retry_after_s, leader in failure.message) == (1, True)
    sim.world.heal()
    sim.settle()
    assert ask(sim, caller, Shared(replace(SUBMIT, wait_s=10)))["state"] == "DONE"


def test_a_member_with_another_secret_has_no_access():
    sim, agents, (_, caller, _) = fleet()
    sim.world.deliver(sim[caller], Notice(body=SecretChanged(Secret(bytes(32)))))
    assert "secret" in refused(sim, caller, Shared(SUBMIT)).message
    assert agents.runs == []


@pytest.mark.parametrize(
    ("operation", "fields", "code"),
    [
        ("invite", {}, "node_too_old"),
        ("task/list", {"newer": 1}, "node_too_old"),
        ("task/submit", {"type": "indexer", "want_files": True}, "not_shareable"),
    ],
)
def test_the_leader_validates_each_call_again(operation, fields, code):
    sim, _, (leader, caller, _) = fleet()
    tap, proof = Tap(sim), SECRET.proof(sim[caller].peer, sim[leader].peer)
    call = SharedCall(proof, bytes(16), operation, json.dumps(fields).encode())
    forge(sim, caller, leader, MessageType.SHARED_CALL, call)
    sim.world.run(SECOND)
    assert [reply.error_code for reply in tap.to(caller, MessageType.SHARED_REPLY, SharedReply)] == [code]


@pytest.mark.parametrize(
    ("fields", "what"),
    [
        ({"repo": True, "files": "0" * 64}, "repository"),
        ({"continues": "ab"}, "conversation"),
        ({"after": ("ab",)}, "other tasks"),
        ({"input_files": "0" * 64}, "input above"),
        ({"best_of": 2}, "--best-of"),
    ],
)
def test_an_unsupported_option_is_refused(fields, what):
    sim, _, (_, caller, _) = fleet()
    message = refused(sim, caller, Shared(replace(SUBMIT, **fields))).message
    assert (code_in(message), what in message, "without --shared" in message) == ("not_shareable", True, True)


def test_the_first_submission_of_a_type_that_nobody_lends_is_refused():
    sim = SimFederation(*NAMES, config=NodeConfig(secret=SECRET))
    SimulatedAgents(sim, {"beta": (pool(),)})
    sim.form()
    assert code_in(refused(sim, "alpha", Shared(TaskSubmit(type="typo"))).message) == "unknown_agent_type"
    assert ask(sim, "alpha", Shared(TaskList()))["tasks"] == []


def test_an_unknown_id_gets_the_error_of_the_local_node():
    sim, _, (_, caller, _) = fleet()
    assert refused(sim, caller, Shared(TaskShow(task="ab"), not_found=NOT_FOUND)) == NOT_FOUND


def test_a_federation_without_a_secret_says_what_shared_tasks_need():
    sim, _ = sim_of({"beta": (pool(),)})
    assert "--secret-file" in refused(sim, "alpha", Shared(SUBMIT)).message
    assert refused(sim, "alpha", Shared(TaskShow(task="ab"), not_found=NOT_FOUND)) == NOT_FOUND
