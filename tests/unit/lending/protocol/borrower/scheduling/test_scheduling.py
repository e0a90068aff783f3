"""The borrower schedules attempts: backoff, failing lenders, batches, sleep, and requirements."""

from __future__ import annotations

import sys
from itertools import pairwise

import pytest

from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.leases.lease_requests import LeaseRequests
from lending.protocol.commands.task_commands import (
    GetLeases,
    ReleaseAgent,
    RequestAgents,
    TaskList,
    TaskSubmit,
    TaskWaitMany,
)
from lending.protocol.config import NodeConfig
from lending.protocol.messages.task_messages import LeaseRequest
from mesh.protocol.effects import Persist, Reply
from mesh.protocol.events import Command
from mesh.protocol.trace import TraceKind
from tests.support.borrower import ask, batch, overhear, pool, refused, restart, running, show, sim_of, submit, wait
from tests.support.outcomes import ended_with, mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire import cbor
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.client.submission import new_key


def pauses_ms(task: dict) -> list[int]:
    return [later["started_ms"] - earlier["ended_ms"] for earlier, later in pairwise(task["attempts"])]


def test_retries_back_off_with_jitter_and_are_listed() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.fails = lambda run: f"error {len(agents.runs)}"
    first, second = (submit(sim, retries=4, wait_s=60) for _ in range(2))
    assert [(row["swarm"], row["cause"]) for row in first["attempts"]] == [
        ("beta", f"error {n + 1}") for n in range(5)
    ]
    assert all(250 << n <= pause <= (500 << n) + 50 for n, pause in enumerate(pauses_ms(first)))
    assert abs(sum(pauses_ms(first)) - sum(pauses_ms(second))) > 50


def test_retry_after_survives_a_restart_and_delays_no_other_task() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.ends = lambda run: {"error": "later", "retry_after_s": 20} if len(agents.runs) == 1 else {}
    task = submit(sim, retries=1, priority="critical", wait_s=1)
    assert mentions(task["reason"], "backing off", "indexer-1 of beta", ": later")
    restart(sim)
    assert submit(sim, wait_s=5)["state"] == "DONE"
    assert 20_000 <= pauses_ms(wait(sim, task))[0] < 21_000


@pytest.mark.long
def test_a_retry_waits_for_the_busy_lender_but_not_for_ever() -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(),)})
    running(sim, agents, 1000, swarm="beta")
    agents.takes, agents.fails = SECOND // 10, lambda run: "no credit"
    task = submit(sim, retries=1, wait_s=30)
    assert (task["attempt"], "repeated failures: gamma" in task["reason"]) == (1, True)
    agents.fails = lambda run: ""
    assert wait(sim, task)["state"] == "DONE"


@pytest.mark.long
def test_unreliable_lender_is_skipped_until_it_recovers() -> None:
    sim, agents = sim_of({"beta": (pool(cost_milli=1),), "gamma": (pool(),)})
    agents.fails = lambda run: "no credit" * (run.host == "gamma")
    ask(sim, "alpha", batch(40))
    sim.world.run(12 * SECOND)
    assert [row["state"] for row in ask(sim, "alpha", TaskList())["tasks"]].count("DONE") == 37
    agents.fails = lambda run: ""
    assert submit(sim, wait_s=30)["swarm"] == "gamma"


def test_tasks_that_fail_everywhere_do_not_disable_a_lender() -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(),)})
    agents.fails = lambda run: "bad input" * (run.order.input != b"null")
    ask(sim, "alpha", batch(10, retries=5))
    assert submit(sim, wait_s=2)["state"] == "DONE"


@pytest.mark.long
def test_one_bad_task_does_not_disable_a_lender() -> None:
    sim, agents = sim_of({"beta": (pool(cost_milli=1),), "gamma": (pool(),)})
    assert submit(sim, swarm="beta", wait_s=5)["state"] == "DONE"
    agents.fails = lambda run: "bad input" * (run.order.input != b"null")
    assert submit(sim, input=b"1", swarm="gamma", retries=3, wait_s=10)["attempt"] == 4
    assert submit(sim, wait_s=2)["swarm"] == "gamma"


@pytest.mark.long
def test_a_lender_is_not_blamed_for_tasks_that_fail_at_a_good_one_too() -> None:
    sim, agents = sim_of({"beta": (pool(cost_milli=1),), "gamma": (pool(count=3),)})
    assert submit(sim, swarm="beta", wait_s=5)["state"] == "DONE"
    agents.fails = lambda run: "bad input" * (run.order.input != b"null")
    bad = [submit(sim, input=b"1", retries=1) for _ in range(3)]
    assert [[row["swarm"] for row in wait(sim, task)["attempts"]] for task in bad] == [["gamma", "beta"]] * 3
    assert submit(sim, swarm="beta", wait_s=5)["state"] == "DONE"
    assert submit(sim, wait_s=2)["swarm"] == "gamma"


def test_tasks_that_crash_their_agent_yield_to_a_healthy_task() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes = 5 * SECOND
    agents.ends = lambda run: {} if run.order.input == b"null" else {"error": "it died", "lost": True}
    for _ in range(3):
        submit(sim, input=b"1")
    assert submit(sim, wait_s=60)["state"] == "DONE"
    assert [run.order.input for run in agents.runs[:4]] == [b"1", b"1", b"1", b"null"]


@pytest.mark.long
def test_a_lender_side_error_uses_no_retry() -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(cost_milli=1),)})
    agents.ends = lambda run: (
        {"error": "bad key", "trouble": True, "retry_after_s": 600} if run.host == "beta" else {}
    )
    task = submit(sim, wait_s=5)
    assert (task["state"], [row["swarm"] for row in task["attempts"]]) == ("DONE", ["beta", "gamma"])
    waits = submit(sim, swarm="beta", wait_s=5)
    assert (waits["state"], "bad key" in waits["reason"]) == ("QUEUED", True)


def test_a_batch_is_written_in_one_step_before_it_is_answered() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    effects = sim.node("alpha").handle(Command(request_id=0, operation=batch(50)), sim.world.now)
    assert [type(effect) for effect in effects if isinstance(effect, Persist | Reply)] == [Persist] * 50 + [Reply]


def test_a_batch_that_does_not_fit_is_refused_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lending.protocol.borrower.api.submission.MAX_QUEUE", 5)
    sim, _ = sim_of({"beta": (pool(),)})
    assert refused(sim, "alpha", batch(6)).retry_after_s
    assert ask(sim, "alpha", TaskList())["tasks"] == []


def test_waiting_for_many_returns_those_that_have_ended() -> None:
    sim, agents = sim_of({"beta": (pool(count=2),)})
    agents.takes = SECOND
    ids = tuple(row["id"] for row in ask(sim, "alpha", batch(5))["tasks"])
    assert ask(sim, "alpha", TaskWaitMany(tasks=ids, wait_s=0))["tasks"] == []
    assert [row["key"] for row in ask(sim, "alpha", TaskWaitMany(tasks=ids))["tasks"]] == ["k0", "k1"]


@pytest.mark.long
def test_per_task_cost_does_not_grow_with_the_queue() -> None:
    def calls(queued: int) -> int:
        sim, agents = sim_of({"beta": (pool(),)})
        agents.takes, events = SECOND // 100, []
        ask(sim, "alpha", batch(queued, swarm="beta", budget=1.0))
        sys.setprofile(lambda frame, event, argument: events.append("/lending/protocol/" in frame.f_code.co_filename))
        try:
            sim.world.run_until(lambda: len(agents.runs) == 20)
        finally:
            sys.setprofile(None)
        return sum(events)

    assert calls(1000) < 1.1 * calls(30)


@pytest.mark.long
def test_requests_are_bounded_and_still_fill_a_large_pool() -> None:
    sim, agents = sim_of({"alpha": (pool(count=100),)})
    agents.takes = 10 * SECOND
    ask(sim, "alpha", batch(100))
    assert len(sim.node("alpha").services.find(LeaseRequests).asked_for()) < 70
    sim.world.run(SECOND // 2)
    assert len(agents.runs) == 100


def test_a_request_carries_the_priority_of_its_task() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    running(sim, agents)
    requests = overhear(sim, MessageType.LEASE_REQUEST)
    for priority in ("low", "low", "critical"):
        submit(sim, priority=priority)
    assert [cbor.decode_as(body, LeaseRequest).priority for body in requests] == [0, 3]


def test_tasks_and_leases_record_their_history() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.fails = lambda run: "no paper" * (len(agents.runs) == 1)
    submit(sim, retries=1, wait_s=30)

    def story(kind: TraceKind) -> str:
        return " ".join(str(record.fields["state"]) for record in sim["alpha"].trace if record.kind is kind)

    assert story(TraceKind.TASK) == "QUEUED RUNNING QUEUED RUNNING DONE"
    assert story(TraceKind.LEASE) == "IDLE BUSY IDLE ENDED IDLE BUSY IDLE ENDED"


def test_consecutive_tasks_share_a_lease_and_then_release_it() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    requests = overhear(sim, MessageType.LEASE_REQUEST)
    assert {submit(sim, wait_s=30)["state"] for _ in range(10)} == {"DONE"}
    assert len(requests) == 2
    sim.world.run(SECOND // 10)
    assert ask(sim, "beta", GetLeases())["lent"] == []
    for _ in range(3):
        submit(sim, wait_s=30)
    assert len(ask(sim, "alpha", RequestAgents(type="indexer"))["leases"]) == 1


def test_a_waiting_task_of_another_type_does_not_end_a_series() -> None:
    sim, agents = sim_of({"beta": (pool(), pool("busy"))})
    usual, _ = agents.takes, running(sim, agents, type="busy")
    agents.takes, requests = usual, overhear(sim, MessageType.LEASE_REQUEST)
    for _ in range(10):
        submit(sim, wait_s=30)
        submit(sim, type="busy")
    assert sum(cbor.decode_as(one, LeaseRequest).type == "indexer" for one in requests) == 2


def test_a_series_gives_up_its_lease_if_that_blocks_another_type() -> None:
    sim = SimFederation("alpha", "beta", config=NodeConfig(agents_per_borrower=1))
    SimulatedAgents(sim, {"beta": (pool(), pool("other"))})
    sim.form()
    sim.world.run(SECOND)
    for _ in range(3):
        submit(sim, wait_s=30)
    other = submit(sim, type="other")
    for _ in range(30):
        submit(sim, wait_s=30)
    assert show(sim, other)["state"] == "DONE"


def test_concurrent_series_keep_their_leases_until_they_end() -> None:
    sim, _ = sim_of({"beta": (pool(count=4),)})
    requests = overhear(sim, MessageType.LEASE_REQUEST)
    for _ in range(10):
        for task in [submit(sim) for _ in range(4)]:
            wait(sim, task)
    assert len(requests) <= 8  # the first four tasks are not part of a series yet
    sim.world.run(SECOND)
    assert ask(sim, "beta", GetLeases())["lent"] == []


def test_waves_of_many_tasks_become_a_series() -> None:
    sim, agents = sim_of({"alpha": (pool(count=30),)})
    for wave in "ab":
        ask(sim, "alpha", batch(30, wave))
        sim.world.run(agents.takes + SECOND // 20)  # the client needs 50 ms to read the results
    assert len(sim.node("alpha").services.find(Borrowing).leases_of(sim["alpha"].peer)) == 30


@pytest.mark.long
@pytest.mark.parametrize("better", ["alpha", "gamma"])
def test_a_series_leaves_its_lease_for_an_own_or_cheaper_agent(better: str) -> None:
    sim, _ = sim_of({"beta": (pool(cost_milli=9),), better: (pool(),)})
    for _ in range(3):
        submit(sim, swarm="beta", wait_s=30)
    assert submit(sim, wait_s=30)["swarm"] == better


def sleep(sim: SimFederation, seconds: int) -> None:
    """Suspend the borrower. It wakes without a network, and finds its links broken."""
    alpha = sim["alpha"]
    alpha.process.paused = True
    sim.world.partition([alpha], [sim["beta"], sim["gamma"]])
    sim.world.run(seconds * SECOND)
    alpha.process.resume()


@pytest.mark.long
@pytest.mark.parametrize(("takes_s", "fields"), [(70, {}), (20, {}), (20, {"deadline_s": 30})])
def test_a_borrower_that_wakes_asks_before_it_restarts_a_task(takes_s: int, fields: dict) -> None:
    sim, agents = sim_of({"alpha": (pool(),), "beta": (pool(),)})
    running(sim, agents, 1)
    task, _ = running(sim, agents, takes_s, **fields)
    sim.world.run(2 * SECOND)  # its own agent is free again
    sleep(sim, 45)
    sim.world.run(10 * SECOND)
    sim.world.heal()
    done = wait(sim, task)
    assert (done["state"], done["swarm"], len(agents.runs)) == ("DONE", "beta", 2)


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_borrower_reattaches_to_its_run_after_being_offline(restarts: bool) -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(cost_milli=1),)})
    task, _ = running(sim, agents, 50)
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    sim.world.run(40 * SECOND)
    assert show(sim, task)["state"] == "QUEUED"
    if restarts:
        restart(sim)
    sim.world.heal(sim["alpha"], sim["gamma"])  # the other lender is back first
    sim.world.run(3 * SECOND)
    sim.world.heal()
    assert ([row["cause"] for row in wait(sim, task)["attempts"]], len(agents.runs)) == (["done"], 1)


@pytest.mark.long
def test_list_of_named_lenders_applies_across_retries() -> None:
    sim, agents = sim_of(dict.fromkeys(("alpha", "beta", "gamma"), (pool(),)))
    agents.fails = lambda run: "no paper"
    submit(sim, swarm="beta", swarms=("gamma",), retries=3, wait_s=60)
    assert {run.host for run in agents.runs} == {"beta", "gamma"}
    assert "'gama'" in refused(sim, "alpha", TaskSubmit(type="indexer", swarms=("gama",))).message


@pytest.mark.long
def test_a_held_agent_gets_no_task_whose_budget_it_exceeds() -> None:
    sim, agents = sim_of({"beta": (pool(cost_milli=5000),)})
    (held,) = ask(sim, "alpha", RequestAgents(type="indexer"))["leases"]
    task = submit(sim, budget=1.0, lease=held["lease"], wait_s=3)
    assert ("exceed the budget" in task["reason"], agents.runs) == (True, [])
    ask(sim, "alpha", ReleaseAgent(lease=held["lease"]))
    assert ended_with(wait(sim, task), "lease_ended")


def test_client_generated_key_is_the_task_id_and_is_idempotent() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    key, failing = new_key(), new_key()
    assert [submit(sim, key=key, wait_s=5)["id"] for _ in range(2)] == [key, key]
    assert len(agents.runs) == 1
    assert submit(sim, key="0" * 32, wait_s=5)["id"] != "0" * 32
    agents.fails = lambda run: "no paper"
    assert [submit(sim, key=failing, wait_s=5)["id"] == failing for _ in range(2)] == [True, False]


def test_mistyped_agent_type_is_reported_soon_after_a_start() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    restart(sim)
    right, wrong = submit(sim), submit(sim, type="indxer")
    assert ended_with(wait(sim, wrong), "no_lender", "'indxer'", "types: indexer")
    assert wait(sim, right)["state"] == "DONE"


@pytest.mark.long
def test_a_node_that_has_just_started_refuses_a_task_once_every_member_has_sent_offers() -> None:
    sim, _ = sim_of({"beta": (pool(),)}, "alpha", "beta")
    restart(sim)
    sim.world.run(SECOND)
    assert "available types: indexer" in refused(sim, "alpha", TaskSubmit(type="indxer")).message


@pytest.mark.long
def test_a_node_that_starts_without_a_network_keeps_its_new_tasks() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    for name in ("beta", "gamma"):
        sim.world.crash(sim[name])
    restart(sim)
    task = submit(sim)
    sim.world.run(60 * SECOND)
    sim.world.start(sim["beta"])
    assert wait(sim, task)["state"] == "DONE"


@pytest.mark.long
@pytest.mark.parametrize(("count", "lenders"), [(1, ["gamma"]), (2, ["beta", "beta"])])
def test_a_lease_comes_from_the_cheapest_lender_with_enough_agents(count: int, lenders: list[str]) -> None:
    sim, _ = sim_of({"beta": (pool(count=2, cost_milli=9),), "gamma": (pool(cost_milli=1),)})
    held = ask(sim, "alpha", RequestAgents(type="indexer", count=count))["leases"]
    assert [row["swarm"] for row in held] == lenders
