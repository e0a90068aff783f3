"""What the caller of a hosted agent can see and change, and what stays with the owner."""

import pytest

from lending.protocol.borrower.api.stored_steps import ReadSteps
from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.borrower.leases.offers import Requirements
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import (
    Drain,
    GetAgents,
    RequestAgents,
    TaskAnswer,
    TaskLogs,
    TaskRemove,
    TaskStream,
    TaskSubmit,
)
from lending.protocol.common.streams import Written
from lending.protocol.effects.agent_io import AgentReady, RunOutput, RunProgress, StepAsked, StepResult
from lending.protocol.effects.step_reports import RunningStep, RunSteps
from lending.protocol.hosted.messages import HostedAnswer, HostedRequest
from tests.support.borrower import pool, refused, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import ask, forge, restart, tell
from tests.support.outcomes import mentions
from wire.ids import sha256
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.codes import Code


def overheard(world):
    """Return a buffer that collects everything that is sent to alpha from now on."""
    heard = bytearray()

    def tamper(host, peer, effect):
        if peer is world.sim["alpha"] or peer == world.sim["alpha"].peer:
            heard.extend(effect.message)
        return effect.message

    world.sim.world.tamper = tamper
    return heard


def test_a_request_becomes_the_owners_task_with_the_callers_identity():
    world = World()
    task, run = world.start(takes_s=1, key="order/7", user="u1", input=b"5", subtask_depth=4, memory_prefix="shop/")
    (own,) = world.tasks()
    assert (own["caller"], own["caller_key"], own["user"], own["summary"]) == ("alpha", "order/7", "u1", "5")
    order, alpha = run.order, world.sim.node("alpha").context.me.swarm
    assert (order.caller, order.key, order.user, order.hosted) == ("alpha", "order/7", "u1", True)
    assert order.idempotency_key == sha256(alpha + b"order/7").hex()[:32]
    assert (order.subtask_depth, order.options.memory_prefix) == (2, None)
    done = wait(world.sim, task)
    assert (done["state"], done["result"], done["hosted"]) == ("DONE", {"by": "beta"}, True)


def test_the_caller_gets_progress_stream_and_cost_but_no_step_log_or_question():
    world = World(beta=(hosted(model_api="openai"), pool("fraud", lend_to=(), model_api="openai")))
    heard, world.agents.work = overheard(world), lambda run: b'"SECRET"' if run.order.agent == "fraud-1" else b"1"
    task, run = world.start(takes_s=20)
    name = run.order.run
    tell(world.sim, "beta", StepAsked(run=name, call=0, name="SECRET", result=StepResult(b'"SECRET"')))
    tell(world.sim, "beta", RunOutput(run=name, lines=(("stderr", "SECRET"),), written=Written(7, b'"hi"\n')))
    world.ask(run, "SECRET?")
    world.call(run, b'{"type":"fraud"}')
    world.spend(run, 10)
    world.spend(world.agents.runs[-1], 5)
    tell(world.sim, "beta", RunSteps(run=name, steps=(RunningStep("SECRET", 5000), RunningStep("SECRET2", 0, True))))
    tell(world.sim, "beta", RunProgress(run=name, permille=500, note="checking"))
    world.run(0.2)
    seen = world.show(task)
    assert (seen["state"], seen["progress"], seen["note"], seen["question"]) == ("RUNNING", 0.5, "checking", None)
    assert [one["value"] for one in ask(world.sim, "alpha", TaskStream(task=task["id"]))["items"]] == ["hi"]
    assert wait(world.sim, task)["cost"]["usd"] == 0.015
    assert [one["kind"] for one in ask(world.sim, "alpha", ShowTree(task=task["id"]))["entries"]] == [
        "task",
        "attempt",
    ]
    assert "whose owner has its steps" in refused(world.sim, "alpha", ReadSteps(task=task["id"])).message
    assert "done" not in ask(world.sim, "alpha", TaskLogs(task=task["id"]))["log"]
    assert b"checking" in heard
    assert b"SECRET" not in heard


@pytest.mark.parametrize(
    ("fields", "code", "is_shown"),
    [
        ({}, "run_failed", False),
        ({"is_permanent": True}, "failed_permanently", False),
        ({"shows_error": True}, "run_failed", True),
        ({"invalid_input": True}, "invalid_input", True),
    ],
)
def test_the_caller_reads_only_an_error_that_was_written_for_it(fields, code, is_shown):
    world = World()
    world.agents.fails, world.agents.ends = lambda run: "SECRET", lambda run: {"error_type": "Declined", **fields}
    failed, (own,) = wait(world.sim, submit(world.sim)), world.tasks()
    hidden = f"the request failed at the owner: ask beta about its task {own['id'][:8]}", None
    assert (failed["error"], failed["error_type"]) == (("SECRET", "Declined") if is_shown else hidden)
    assert (failed["error_code"], own["error"]) == (code, "SECRET")


def test_only_a_question_for_the_caller_can_be_answered_by_it():
    world = World()
    task, run = world.start(takes_s=3, key="k")
    world.ask(run, "Approve?")
    world.ask(run, "Which account?", to_caller=True)
    world.suspend(run, "Approve?", "Which account?")
    (own,), question = world.tasks(), world.show(task)["question"]
    assert (own["question"]["text"], question["text"], question["to"]) == ("Approve?", "Which account?", "caller")
    stolen = HostedRequest(id=bytes(16), key="k", number=1, answers=(HostedAnswer(own["question"]["id"], b"1"),))
    for liar in ("alpha", "gamma"):
        forge(world.sim, liar, "beta", MessageType.HOSTED_REQUEST, stolen)
    world.run(1)
    assert (world.tasks()[0]["question"], len(world.agents.runs)) == (own["question"], 1)
    ask(world.sim, "alpha", TaskAnswer(task=task["id"], value=b"7"))
    assert wait(world.sim, task)["state"] == "DONE"
    entries = ask(world.sim, "beta", ShowTree(task=own["id"]))["entries"]
    assert [(one["name"], one["result"]) for one in entries if one["kind"] == "question"] == [("Which account?", "7")]


def test_an_answer_that_reaches_the_owner_too_late_causes_a_warning():
    world = World()
    task, run = world.start(takes_s=30)
    world.ask(run, "Which account?", to_caller=True, timeout_ms=5000)
    world.cut()
    ask(world.sim, "alpha", TaskAnswer(task=task["id"], value=b"7"))
    world.run(10)
    world.sim.world.heal()
    assert wait(world.sim, task)["warning_codes"] == ["answer_unused"]


def test_calls_reach_only_the_owners_agents_unless_they_name_a_swarm():
    world = World(alpha=(pool("fraud"),), beta=(hosted(), pool("fraud", lend_to=())))
    _, run = world.start(user="u1")
    for name, options in enumerate(
        (b'{"type":"fraud"}', b'{"type":"fraud"}', b'{"type":"fraud","swarms":["alpha"]}')
    ):
        world.call(run, options, str(name))
    assert [(one.host, one.order.caller, one.order.user) for one in world.agents.runs[1:]] == [
        ("beta", "beta", "u1"),
        ("alpha", "beta", "u1"),
    ]


def test_a_drain_does_not_list_a_finished_request_as_a_conversation():
    world = World()
    world.agents.ends = lambda run: {"state": sha256(b"saved"), "state_size": 5}
    task, _ = world.start(takes_s=1)
    assert wait(world.sim, task)["state"] == "DONE"
    assert ask(world.sim, "beta", Drain())["staying"] == []


def test_the_owners_own_task_has_the_pools_permissions_and_stays():
    world = World(beta=(hosted(memory_prefix="billing/"),), gamma=(pool(),))
    _, run = world.start("beta")
    assert (run.host, run.order.hosted, run.order.subtask_depth) == ("beta", True, 2)
    assert run.order.options.memory_prefix == "billing/"
    ask(world.sim, "beta", Drain())
    world.run(10)
    assert world.agents.runs == [run]


@pytest.mark.parametrize("detach", [False, True], ids=["call", "start"])
def test_calls_stay_with_the_owner_if_its_own_task_uses_the_hosted_agent(detach):
    own = pool(lend_to=()), hosted("refund"), pool("fraud", lend_to=(), count=0)
    world = World(alpha=(pool("fraud", count=2),), beta=own)
    _, run = world.start("beta", subtask_depth=2)
    world.call(run, b'{"type":"refund","subtask_depth":1,"detach":true}' if detach else b'{"type":"refund"}')
    refund = world.agents.runs[1]
    world.call(refund, b'{"type":"fraud"}', "private")
    assert world.agents.runs[2:] == []
    world.call(refund, b'{"type":"fraud","swarms":["alpha"]}', "named")
    assert (refund.order.subtask_depth, [one.host for one in world.agents.runs[2:]]) == (1, ["alpha"])


def test_a_hosted_agent_cannot_be_leased_or_return_files():
    world = World()
    world.run(3)  # until then, a task is accepted because more offers may arrive
    assert "is hosted" in refused(world.sim, "alpha", RequestAgents(type="indexer")).message
    assert "is hosted" in refused(world.sim, "alpha", TaskSubmit(type="indexer", want_files=True)).message
    assert "--dir" in refused(world.sim, "alpha", TaskSubmit(type="indexer", attachments=("ab" * 32,))).message


def test_an_agent_that_declares_it_is_hosted_without_the_setting():
    world = World(beta=(hosted(hosted=False),))
    tell(world.sim, "beta", AgentReady(agent="indexer-1", type="indexer", hosted=True))
    assert world.start()[1].order.hosted
    assert world.tasks()[0]["caller"] == "alpha"


def test_the_offer_and_a_refusal_do_not_reveal_the_pools_hosts_or_its_model_servers_error():
    world = World(beta=(hosted(allow_hosts=("SECRET.test:443",), tools=("/bin/SECRET",), model_api="openai"),))
    heard, world.agents.takes = overheard(world), SECOND
    world.agents.ends = lambda run: {"value": None, "error": "SECRET", "lost": True, "trouble": True}
    submit(world.sim)
    world.run(5)
    (offer,) = ask(world.sim, "alpha", GetAgents())["offers"]
    assert (bool(offer["paused"]), offer["hosts"], offer["tools"]) == (True, None, [])
    assert "paused" in world.show(submit(world.sim))["reason"]
    assert b"paused" in heard
    assert b"SECRET" not in heard


def test_removing_a_request_says_that_the_owner_keeps_its_record():
    world = World()
    task = wait(world.sim, submit(world.sim))
    removed = ask(world.sim, "alpha", TaskRemove(tasks=(task["id"],)))
    assert (removed["removed"], removed["lenders"], len(world.tasks())) == (1, [], 1)
    assert mentions(removed["warnings"][0], "beta", "keeps")


@pytest.mark.parametrize("has_forgotten", [False, True], ids=["running caller", "restarted caller"])
def test_a_request_is_accepted_until_the_returning_owner_has_sent_its_offers(has_forgotten):
    world = World(beta=(hosted(lend_to=("alpha",)),))
    world.run(1)
    world.cut()
    world.run(60)
    if has_forgotten:
        restart(world.sim, "alpha")
        world.run(60)
    alpha, beta = world.sim.node("alpha"), world.sim["beta"].peer
    world.sim.world.heal()
    world.sim.world.run_until(lambda: (link := alpha.context.links.get(beta)) and link.established, 120 * SECOND)
    offers = alpha.services.find(Tasks).offers
    assert not offers.current(beta)
    assert offers.refusal(Requirements("", "indexer"), world.sim.world.now) is None
    assert offers.refusal(Requirements("", "indexxer"), world.sim.world.now) is not None


def test_the_caller_does_not_see_the_agents_warning():
    world = World()
    heard, world.agents.ends = overheard(world), lambda run: {"warning": "SECRET"}
    assert wait(world.sim, submit(world.sim))["warning_codes"] == []
    assert (world.tasks()[0]["warning_codes"], b"SECRET" in heard) == (["lender_warning"], False)


def test_the_caller_learns_of_a_replay_warning_but_not_its_text():
    world = World()
    heard, (task, _) = overheard(world), world.start(takes_s=1)
    (own,) = world.sim.node("beta").services.find(TaskStore).all_active()
    own.warn(Code.ACTION_SKIPPED, "SECRET")
    assert (wait(world.sim, task)["warning_codes"], b"SECRET" in heard) == (["lender_warning"], False)
