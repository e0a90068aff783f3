"""Operations on shared tasks reach the leader from any machine, and are repeated safely."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from consensus.secret import Secret
from lending.protocol.commands import TaskAnswer, TaskItem, TaskList, TaskShow, TaskSubmit, TaskSubmitMany, TaskWait
from lending.protocol.shared.calls.messages import SharedCall, SharedReply
from mesh.protocol.commands import Failure, FailureKind
from mesh.protocol.events import Command, Notice, RequestWithdrawn
from mesh.protocol.members.fleet.notices import SecretChanged
from mesh.protocol.parsing import Shared
from tests.support.borrower import pool, refused, sim_of
from tests.support.lenders import Tap, ask, forge
from tests.support.shared_fleet import SECRET, shared_fleet
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.codes import code_in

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
        if unpack_message(effect.message)[0] == MessageType.SHARED_REPLY:
            seen.append(effect)
            return None if which(len(seen)) else effect.message
        return effect.message

    sim.world.tamper = tamper


@pytest.mark.parametrize("submission", [SUBMIT, TaskSubmitMany(type="indexer", items=(TaskItem(),))])
def test_a_submission_without_a_key_is_one_task_across_a_failover_even_if_it_has_failed(submission):
    sim, agents, (leader, caller, _) = fleet()
    agents.fails = lambda run: "no paper"
    drop_replies(sim)
    request = start(sim, caller, submission)
    sim.world.run(2 * SECOND)
    assert (len(agents.runs), request in sim[caller].replies) == (1, False)
    sim.world.crash(sim[leader])
    sim.world.tamper = None
    assert not isinstance(outcome_of(sim, caller, request), Failure)
    (task,) = ask(sim, caller, Shared(TaskList()))["tasks"]
    assert (task["state"], task["shared"], len(agents.runs)) == ("FAILED", True, 1)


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


def test_an_answer_that_names_no_question_is_not_repeated():
    sim, _, (_, caller, _) = fleet()
    drop_replies(sim)
    failure = outcome_of(sim, caller, start(sim, caller, TaskAnswer(task="0", text="yes")))
    assert "question's ID" in failure.message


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


def test_an_unknown_id_gets_the_error_of_the_local_node():
    sim, _, (_, caller, _) = fleet()
    assert refused(sim, caller, Shared(TaskShow(task="ab"), not_found=NOT_FOUND)) == NOT_FOUND


def test_a_federation_without_a_secret_says_what_shared_tasks_need():
    sim, _ = sim_of({"beta": (pool(),)})
    assert "--secret-file" in refused(sim, "alpha", Shared(SUBMIT)).message
    assert refused(sim, "alpha", Shared(TaskShow(task="ab"), not_found=NOT_FOUND)) == NOT_FOUND
