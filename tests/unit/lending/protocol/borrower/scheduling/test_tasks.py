"""Tasks find agents on any node, and end despite faults."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from consensus.governance.state import Policy
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import (
    GetAgents,
    GetLeases,
    ReleaseAgent,
    RequestAgents,
    TaskList,
    TaskLogs,
    TaskShow,
    TaskStop,
    TaskSubmit,
    TaskWait,
)
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import AgentGone, Pool
from lending.protocol.effects.chunk_io import FindMissing
from mesh.protocol.commands import FailureKind, Propose, Vote
from mesh.protocol.config import VotingPolicy
from mesh.protocol.core.agent_limit import max_agents_of
from mesh.protocol.events import Notice
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.node.compaction import Compaction
from tests.support.borrower import ask, pool, refused, show, sim_of, submit, wait
from tests.support.cases import in_soak
from tests.support.outcomes import ended_with, failed_with, mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from tests.unit.protocol.members.test_absences import close, set_day, start
from tests.unit.protocol.members.test_departures import leave
from wire.time import SECOND
from zenmesh.common.checker import CHECKER


def test_an_idle_agent_of_another_swarm_does_the_work() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    task = submit(sim, input=b'{"lang": "de"}', wait_s=30)
    assert (task["state"], task["swarm"], task["agent"]) == ("DONE", "beta", "indexer-1")
    assert task["result"] == {"by": "beta"}
    assert task["progress"] == 1.0
    (run,) = agents.runs
    assert run.order.input == b'{"lang": "de"}'
    assert ask(sim, "alpha", TaskLogs(task=task["id"][:6]))["log"] == "done\n"


def test_own_agents_are_preferred() -> None:
    sim, _ = sim_of({"alpha": (pool(),), "beta": (pool(),)})
    assert submit(sim, wait_s=30)["swarm"] == "alpha"


def test_excess_tasks_are_queued_by_priority() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    first = [submit(sim)["id"], submit(sim, priority="low")["id"], submit(sim, priority="critical")["id"]]
    last = ask(sim, "alpha", TaskWait(task=first[1], wait_s=30))
    assert last["state"] == "DONE"
    assert [run.order.task for run in agents.runs] == [first[0], first[2], first[1]]


@pytest.mark.long
def test_two_borrowers_never_share_an_agent() -> None:
    sim, agents = sim_of({"beta": (pool(count=2),)})
    ids = {name: [submit(sim, name)["id"] for _ in range(10)] for name in ("alpha", "gamma")}
    for name, tasks in ids.items():
        for task in tasks:
            assert ask(sim, name, TaskWait(task=task, wait_s=60))["state"] == "DONE"
    assert len(agents.runs) == 20
    sim.world.run(5 * SECOND)
    assert [row["state"] for row in ask(sim, "beta", GetAgents())["agents"]] == ["free", "free"]


@pytest.mark.long
def test_a_thousand_concurrent_requests_share_ten_agents() -> None:
    """No agent gets two tasks concurrently: the simulated agents would refuse the second."""
    sim, agents = sim_of({"beta": (pool(count=10),)})
    agents.takes = 30 * SECOND
    ids = [(name, submit(sim, name)["id"]) for _ in range(500) for name in ("alpha", "gamma")]
    sim.world.run(5 * SECOND)
    assert len(agents.runs) == 10, "all that can work do, and the others wait"
    agents.takes = SECOND // 10
    for name, task in ids:
        assert ask(sim, name, TaskWait(task=task, wait_s=60))["state"] == "DONE"
    assert len({run.order.run for run in agents.runs}) == 1_000


def test_a_type_that_nobody_offers_is_reported_immediately() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    sim.world.run(5 * SECOND)
    failure = refused(sim, "alpha", TaskSubmit(type="painter"))
    assert failure.kind is FailureKind.REJECTED
    assert "painter" in failure.message
    assert "available types: indexer" in failure.message


def test_a_lender_that_dies_in_the_middle_is_replaced() -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(),)})
    agents.takes = 10 * SECOND
    task = submit(sim)
    sim.world.run_until(lambda: bool(agents.runs))
    sim.world.run(3 * SECOND)
    killed = agents.runs[0].host
    sim.world.crash(sim[killed])
    done = wait(sim, task)
    assert done["state"] == "DONE"
    assert done["swarm"] == ({"beta", "gamma"} - {killed}).pop()
    assert [run.host for run in agents.runs] == [killed, done["swarm"]]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("lender", "fault", "runs"),
    [
        pytest.param("beta", lambda sim: sim.world.unlink(sim["alpha"], sim["beta"]), 1, id="the link breaks"),
        pytest.param("beta", lambda sim: sim.restart("alpha", after=SECOND), 1, id="the borrower restarts"),
        pytest.param("beta", lambda sim: sim.restart("alpha", after=15 * SECOND), 1, id="it is away for the result"),
        pytest.param("beta", lambda sim: sim.restart("beta"), 2, id="the lender restarts"),
        pytest.param("alpha", lambda sim: sim.restart("alpha"), 2, id="the node of an own agent restarts"),
    ],
)
def test_a_task_restarts_only_if_its_agent_was_lost(
    lender: str, fault: Callable[[SimFederation], None], runs: int
) -> None:
    sim, agents = sim_of({lender: (pool(),)})
    agents.takes = 10 * SECOND
    task = submit(sim)
    sim.world.run(3 * SECOND)
    fault(sim)
    done = wait(sim, task)
    assert (done["state"], done["result"], len(agents.runs)) == ("DONE", {"by": lender}, runs)


@pytest.mark.matrix
@pytest.mark.parametrize(("reported", "outcome"), [(True, "done"), (False, "running")])
def test_an_effect_is_granted_once_over_all_attempts(reported: bool, outcome: str) -> None:
    """The lender dies after the grant: before or after it has reported the effect as done."""
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(),)})
    agents.takes, agents.effects = 4 * SECOND, ("mail-17",)
    task = submit(sim)
    sim.world.run_until(lambda: bool(agents.runs) and bool(agents.runs[0].granted))
    if reported:
        sim.world.run(SECOND)
    sim.world.crash(sim[agents.runs[0].host])
    assert wait(sim, task)["state"] == "DONE"
    assert [run.granted for run in agents.runs] == [[("mail-17", True, "")], [("mail-17", False, outcome)]]


@pytest.mark.long
@pytest.mark.parametrize(
    ("losses", "gets_on", "state"), [(4, False, "DONE"), (5, False, "FAILED"), (20, True, "DONE")]
)
def test_task_is_abandoned_if_its_nodes_keep_dying_without_progress(losses: int, gets_on: bool, state: str) -> None:
    """Nodes may restart for unrelated reasons, but a task may also be the cause of their crashes."""
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes, agents.effects = 4 * SECOND, ("step-0",)
    task = submit(sim)
    for number in range(1, losses + 1):
        sim.world.run_until(lambda number=number: len(agents.runs) == number and bool(agents.runs[-1].granted))
        agents.effects = (f"step-{number if gets_on else 0}",)
        sim.restart("beta")
    assert wait(sim, task)["state"] == state


@pytest.mark.long
@pytest.mark.parametrize("lender", ["alpha", "beta"])
@pytest.mark.parametrize("takes_s", [30, 200])
def test_only_the_task_that_kills_its_node_is_abandoned(lender: str, takes_s: int) -> None:
    sim, agents = sim_of({lender: (pool(count=3),)})
    agents.takes = takes_s * SECOND
    tasks = [submit(sim) for _ in range(3)]
    killer = tasks[1]
    for attempt in range(1, 6):
        while (row := show(sim, killer))["state"] != "RUNNING" or row["attempt"] < attempt:
            assert row["state"] != "FAILED"
            sim.world.run(SECOND)
        sim.world.run(10 * SECOND)
        sim.restart(lender)
    sim.world.run(3 * takes_s * SECOND)
    first, killer, last = (wait(sim, task) for task in tasks)
    assert ended_with(killer, "attempts_lost", "memory_mib")
    assert (first["state"], killer["attempt"], last["state"], last["attempt"]) == ("DONE", 5, "DONE", 4)


def test_task_that_crashes_five_agents_is_abandoned() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.fails, agents.dies = lambda run: "killed by signal 9", True
    task = submit(sim, wait_s=60)
    assert (task["state"], len(agents.runs)) == ("FAILED", 5)
    assert ended_with(task, "attempts_lost", "indexer-1 of beta", "killed by signal 9")


@pytest.mark.long
def test_a_late_error_of_an_earlier_attempt_queues_a_task_once() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes, agents.fails = 25 * SECOND, lambda run: "no such file"
    task = submit(sim, retries=1)
    sim.world.run_until(lambda: bool(agents.runs))
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    sim.world.run_until(lambda: show(sim, task)["state"] == "QUEUED")
    sim.world.run_until(lambda: agents.runs[0].ended is not None)
    agents.takes, agents.fails = SECOND // 10, lambda run: ""
    sim.world.heal()
    assert wait(sim, task)["state"] == "DONE"
    assert len(agents.runs) == 2
    assert not sim.node("alpha").services.find(Tasks).queue


def test_an_error_of_the_agent_fails_the_task_and_retries_are_counted() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.fails = lambda run: "no such file"
    task = submit(sim, wait_s=30)
    assert (task["state"], task["error"], task["result"]) == ("FAILED", "no such file", None)
    assert submit(sim, retries=2, wait_s=30)["attempt"] == 3


def test_a_cancelled_task_stops_and_frees_its_agent() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes = 100 * SECOND
    task = submit(sim)
    sim.world.run(SECOND)
    assert ask(sim, "alpha", TaskStop(task=task["id"]))["state"] == "CANCELLED"
    sim.world.run(SECOND)
    assert agents.runs[0].ended is not None
    agents.takes = SECOND
    assert submit(sim, wait_s=30)["state"] == "DONE"


def test_a_deadline_ends_a_task() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes = 100 * SECOND
    task = submit(sim, deadline_s=5)
    sim.world.run(SECOND)
    assert agents.runs[0].order.duration_s == 5, "the agent is not ended before"
    waited = submit(sim, deadline_s=2, wait_s=30)
    assert ended_with(waited, "deadline_passed", "indexer", "busy", "(1 in total)")
    ended = ask(sim, "alpha", TaskWait(task=task["id"], wait_s=30))
    assert (ended["state"], ended["error"]) == ("FAILED", "the task's deadline has passed")


def test_a_task_that_failed_is_tried_again_by_its_key() -> None:
    """Submitting a failed task's key again starts a new task. Effects that already happened are not repeated."""
    sim, agents = sim_of({"beta": (pool(),)})
    agents.effects, agents.fails = ("mail",), lambda run: "no paper" if len(agents.runs) == 1 else ""
    failed = submit(sim, key="nightly", wait_s=30)
    assert failed["state"] == "FAILED"
    assert submit(sim, key="nightly", rerun=False)["id"] == failed["id"]
    again = submit(sim, key="nightly", wait_s=30)
    assert (again["state"], again["id"] != failed["id"]) == ("DONE", True)
    assert [run.granted for run in agents.runs] == [[("mail", True, "")], [("mail", False, "done")]]
    sim.restart("alpha")
    assert submit(sim, key="nightly")["id"] == again["id"]


@pytest.mark.long
def test_a_task_that_failed_is_retried_elsewhere() -> None:
    """A retry prefers another lender. Otherwise a broken agent, which is always idle, would get all attempts."""
    sim, agents = sim_of({"beta": (pool(count=4),), "gamma": (pool(cost_milli=1),)})
    agents.fails = lambda run: "no such module" if run.host == "beta" else ""
    assert [submit(sim, retries=1, wait_s=30)["state"] for _ in range(3)] == ["DONE"] * 3


def test_task_is_not_running_while_its_directory_is_being_transferred(monkeypatch: pytest.MonkeyPatch) -> None:
    """A large transfer takes minutes, and the task must not show as "running" at 0 % meanwhile."""
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes = 10 * SECOND
    sim.world.instruct = lambda host, order: sim.world.later(
        3 * SECOND if isinstance(order, FindMissing) else 0, lambda: agents.take(host, order)
    )
    task = submit(sim, files="ab" * 32)
    sim.world.run(2 * SECOND)
    assert show(sim, task)["note"] == "its directory is on the way"
    monkeypatch.setattr("lending.protocol.transfers.service.Transfers.permille", lambda self, root: 409)
    sim.world.run(SECOND // 2)
    assert (show(sim, task)["note"], show(sim, task)["progress"]) == ("its directory is on the way: 40%", 0)
    sim.world.run(3 * SECOND)
    assert (show(sim, task)["note"], len(agents.runs)) == ("", 1)


@pytest.mark.long
def test_unfetched_files_are_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Unfetched result files expire. Otherwise the node would keep them for up to 2,000 listed tasks."""
    sim, agents = sim_of({"beta": (pool(),)})
    agents.ends = lambda run: {"files": b"r" * 32}
    task = submit(sim, want_files=True, wait_s=30)
    assert task["files"] == (b"r" * 32).hex()
    kept = sim.node("alpha").services.find(TaskStore).roots
    assert kept(sim.world.now) == [b"r" * 32]
    sim.world.run(5 * SECOND)
    assert kept(sim.world.now) == [b"r" * 32], "in the archive too"
    monkeypatch.setattr("lending.protocol.borrower.records.store.KEEP_FILES_MS", 1000)
    sim.world.run(61 * SECOND)
    assert (kept(sim.world.now), show(sim, task)["files"]) == ([], None)


@pytest.mark.long
def test_every_waiting_task_reports_a_reason() -> None:
    """All waiting tasks have a reason, not only the first. A denied agent is not reported as busy."""
    sim, agents = sim_of({"beta": (pool(count=8),)})
    agents.takes = 100 * SECOND
    tasks = [submit(sim) for _ in range(8)]
    sim.world.run(3 * SECOND)
    reasons = {show(sim, task)["reason"] for task in tasks}
    assert len(reasons - {None}) == 1
    assert mentions(str(*(reasons - {None})), "beta", "per-member limit", '{"swarm": "alpha", "max_agents": N}')


def test_a_lender_can_have_no_agent_limit_until_a_policy_sets_one() -> None:
    sim = SimFederation("alpha", "beta", config=NodeConfig(agents_per_borrower=0))
    agents = SimulatedAgents(sim, {"beta": (pool(count=8),)})
    sim.form()
    sim.world.run(SECOND)
    agents.takes = 5 * SECOND
    tasks = [submit(sim) for _ in range(7)]
    sim.world.run(SECOND)
    assert len(agents.runs) == 7
    context = sim.node("beta").context
    chain = SimpleNamespace(standing=context.chain.standing.ruled(None, Policy(max_agents=2, read=False)))
    assert max_agents_of(SimpleNamespace(chain=chain, config=context.config), context.chain.genesis.creator) == 2
    assert {wait(sim, task)["state"] for task in tasks} == {"DONE"}


def test_open_tasks_share_equal_values_after_the_borrower_restarts() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes = 60 * SECOND
    ids = [submit(sim)["id"] for _ in range(2)]
    sim.world.run(3 * SECOND)
    sim.restart("alpha", after=SECOND)
    sim.world.run(2 * SECOND)
    first, second = map(sim.node("alpha").services.find(TaskStore).active, ids)
    assert first.type is second.type
    assert first.lender is first.attempts[0].lender


def test_restarted_task_reports_the_reason() -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(),)})
    agents.dies, agents.fails = True, lambda run: "it broke" if len(agents.runs) == 1 else ""
    task = submit(sim)
    sim.world.run_until(lambda: len(agents.runs) == 2)
    row = show(sim, task)
    assert row["state"] == "RUNNING"
    assert mentions(row["reason"], "retrying", f"indexer-1 of {agents.runs[0].host}", "it broke")


def test_a_task_waits_for_a_restarting_lender() -> None:
    """The task must not be refused as if no lender had ever offered such agents."""
    sim, _ = sim_of({"beta": (pool(),)})
    sim.world.run(5 * SECOND)
    sim.restart("beta", after=SECOND)
    sim.world.run_until(lambda: sim.node("alpha").context.links.is_established(sim["beta"].peer))
    sim.world.crash(sim["beta"])  # before it said what it offers
    sim.world.run(SECOND)
    task = submit(sim, wait_s=1)
    assert mentions(task["reason"], "indexer", "reachable: beta")
    assert failed_with(
        refused(sim, "alpha", TaskSubmit(type="x", swarm="beta")),
        FailureKind.REJECTED,
        "beta",
        "'x'",
        "unreachable",
        code="unknown_agent_type",
    )
    sim.world.start(sim["beta"])
    assert ask(sim, "alpha", TaskWait(task=task["id"], wait_s=30))["state"] == "DONE"
    assert "gamma offers no agents" in refused(sim, "alpha", TaskSubmit(type="indexer", swarm="gamma")).message


@pytest.mark.long
def test_a_local_only_pool_is_not_lent() -> None:
    sim, _ = sim_of({"beta": (pool(lend_to=("gamma",)),)})
    sim.world.run(5 * SECOND)
    assert submit(sim, "gamma", wait_s=30)["state"] == "DONE"
    assert failed_with(
        refused(sim, "alpha", TaskSubmit(type="indexer")),
        FailureKind.REJECTED,
        "of any type",
        code="unknown_agent_type",
    )


@pytest.mark.long
def test_budget_is_enforced() -> None:
    sim, _ = sim_of({"beta": (pool(cost_milli=900),), "gamma": (pool(cost_milli=400),)})
    assert {submit(sim, budget=0.5, wait_s=30)["swarm"] for _ in range(5)} == {"gamma"}
    task = submit(sim, budget=0.1, wait_s=5)
    assert task["state"] == "QUEUED"
    assert mentions(task["reason"], "indexer", "budget", "0.4 ")


def test_an_agent_does_not_work_for_a_swarm_that_left() -> None:
    """A task is stopped when its borrower leaves. Otherwise the agent would work until the lease ends."""
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes = 100 * SECOND
    submit(sim, "gamma")
    sim.world.run(SECOND)
    leave(sim, "gamma")
    sim.world.run(3 * SECOND)
    assert ask(sim, "beta", GetAgents())["agents"][0]["state"] == "free"


@pytest.mark.long
def test_agents_are_held_for_longer_work() -> None:
    sim, agents = sim_of({"beta": (pool(count=2),)})
    held = ask(sim, "alpha", RequestAgents(type="indexer", count=3, duration_s=600))["leases"]
    assert [row["swarm"] for row in held] == ["beta", "beta"]
    agents.takes = SECOND
    waiting = submit(sim, "gamma")
    sim.world.run(60 * SECOND)
    assert ask(sim, "gamma", TaskShow(task=waiting["id"]))["state"] == "QUEUED"
    assert submit(sim, lease=held[1]["lease"], wait_s=30)["agent"] == held[1]["agent"]
    assert len(ask(sim, "beta", GetLeases())["lent"]) == 2
    ask(sim, "alpha", ReleaseAgent(lease=held[0]["lease"]))
    assert ask(sim, "gamma", TaskWait(task=waiting["id"], wait_s=30))["state"] == "DONE"
    sim.world.run(600 * SECOND)
    assert ask(sim, "beta", GetLeases())["lent"] == []
    assert ask(sim, "alpha", GetLeases())["leases"] == []


@pytest.mark.matrix
@pytest.mark.parametrize(("days", "runs"), [(21, 1), (31, 2)])
def test_result_is_kept_for_a_borrower_that_is_offline_for_long(days: int, runs: int) -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    task = submit(sim)
    sim.world.run_until(lambda: bool(agents.runs))
    close(sim, "alpha")
    set_day(sim, days)
    sim.restart("beta")  # it looks for old results now
    start(sim, "alpha")
    assert (wait(sim, task)["state"], len(agents.runs)) == ("DONE", runs)


@pytest.mark.long
def test_a_held_agent_outlives_a_restart_of_its_borrower() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    (held,) = ask(sim, "alpha", RequestAgents(type="indexer", duration_s=600))["leases"]
    sim.restart("alpha")
    sim.world.run(60 * SECOND)
    assert [row["lease"] for row in ask(sim, "alpha", GetLeases())["leases"]] == [held["lease"]]
    assert submit(sim, lease=held["lease"], wait_s=30)["state"] == "DONE"


def decide(sim: SimFederation, name: str, subject: str, action: str, **details: object) -> None:
    """Get a proposal approved. With default settings, agents and priorities need no operator's vote."""
    proposal = Propose(subject=subject, action=action, details=details, wait=True)
    assert ask(sim, name, proposal)["status"] == "APPROVED"


def governed_sim(pools: dict[str, tuple[Pool, ...]]) -> tuple[SimFederation, SimulatedAgents]:
    sim = SimFederation("alpha", "beta", "gamma", config=NodeConfig(voting=VotingPolicy(routine=True)))
    agents = SimulatedAgents(sim, pools)
    sim.form()
    sim.world.run_until(lambda: all(node.services.find(ReplicaDriver).replica.voting for node in sim.nodes()))
    return sim, agents


def allocate(sim: SimFederation, count: int, duration_ms: int) -> str:
    """Let alpha propose that it gets agents of beta. Return the proposal's id."""
    ids = {member.name: member.swarm.hex() for member in sim.node("alpha").context.chain.members()}
    details = {"lender": ids["beta"], "borrower": ids["alpha"], "agent_type": "indexer"}
    details |= {"count": count, "duration_ms": duration_ms}
    proposal = Propose(subject="RESOURCE_ALLOCATION", action="allocate_agents", details=details)
    return ask(sim, "alpha", proposal)["proposal"]


@pytest.mark.long
@pytest.mark.parametrize(("counts", "hours", "held"), [((4,), 2, 4), ((4, 4, 4), 2, 5), ((1,), 3, 0)])
def test_without_a_vote_no_allocations_pass_the_default_policy(counts, hours, held) -> None:
    sim, _ = governed_sim({"beta": (pool(count=12),)})
    for count in counts:
        allocate(sim, count, hours * 3_600_000)
    sim.world.run(10 * SECOND)
    assert len(ask(sim, "beta", GetLeases())["lent"]) == held


@pytest.mark.long
def test_checker_is_never_lent_regardless_of_its_pool_config() -> None:
    sim, _ = governed_sim({"beta": (pool(CHECKER, lend_to=("alpha",)), pool())})
    assert [offer["type"] for offer in ask(sim, "alpha", GetAgents())["offers"]] == ["indexer"]


@pytest.mark.long
def test_agents_allocated_by_vote_exceed_the_borrowers_limit() -> None:
    sim, _ = governed_sim({"beta": (pool(count=8),)})
    proposal = allocate(sim, 7, 600_000)
    sim.world.run(5 * SECOND)
    assert ask(sim, "alpha", GetLeases())["leases"] == []
    for name in ("beta", "gamma"):
        ask(sim, name, Vote(proposal=proposal, choice="approve"))
    sim.world.run_until(lambda: len(ask(sim, "alpha", GetLeases())["leases"]) == 7)
    sim.restart("beta")
    sim.world.run_until(lambda: len(ask(sim, "beta", GetLeases())["lent"]) == 7)
    lease = ask(sim, "alpha", GetLeases())["leases"][0]["lease"]
    decide(sim, "beta", "RESOURCE_ALLOCATION", "preempt_lease", lease=lease)
    sim.world.run(700 * SECOND)
    assert ask(sim, "beta", GetLeases())["lent"] == []


@pytest.mark.long
def test_a_swarm_of_higher_priority_gets_the_next_agent() -> None:
    sim, agents = governed_sim({"beta": (pool(),)})
    decide(sim, "gamma", "PRIORITY_CHANGE", "set_priority", kind="swarm", target="gamma", priority="high")
    agents.takes = 3 * SECOND
    first = [submit(sim, "alpha")["id"] for _ in range(3)]
    sim.world.run(SECOND)
    urgent = submit(sim, "gamma")["id"]
    sim.world.run(60 * SECOND)
    assert [run.order.task for run in agents.runs] == [first[0], urgent, *first[1:]]


def test_tasks_survive_a_compaction() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    task = submit(sim, wait_s=30)
    node = sim.node("alpha")
    node.services.find(Compaction)._written = node.context.config.compact_bytes
    submit(sim, wait_s=30)
    sim.restart("alpha")
    assert ask(sim, "alpha", TaskList())["tasks"][0]["id"] == task["id"]


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, *in_soak(*range(1, 8))])
def test_every_task_ends_while_machines_crash(seed: int) -> None:
    """Borrowers and lenders are killed again and again; each effect happens once."""
    sim = SimFederation("alpha", "beta", "gamma", "delta", seed=seed)
    agents = SimulatedAgents(sim, {name: (pool(count=2),) for name in ("beta", "gamma", "delta")})
    sim.form()
    sim.world.run(SECOND)
    agents.takes, agents.effects = 3 * SECOND, ("once",)
    rng = sim.world.rng.split("kills")
    tasks = [submit(sim, retries=5)["id"] for _ in range(20)]
    for _ in range(12):
        sim.world.run(rng.randbelow(4 * SECOND))
        victim = sim[rng.choice(["alpha", "beta", "gamma", "delta"])]
        sim.world.crash(victim)
        sim.world.run(rng.randbelow(2 * SECOND))
        sim.world.start(victim)
    for task in tasks:
        ended = ask(sim, "alpha", TaskWait(task=task, wait_s=60))
        assert ended["state"] == "DONE", ended
    granted = [run.order.task for run in agents.runs for _, yes, _ in run.granted if yes]
    assert len(granted) == len(set(granted))


def test_a_task_that_waits_for_a_broken_agent_says_so() -> None:
    """A user who tries their own agent sees immediately what is wrong with it."""
    sim, _ = sim_of({"alpha": (pool(),)})
    sim.world.deliver(sim["alpha"], Notice(body=AgentGone(agent="indexer-1", reason="there is no program 'x'")))
    waits = submit(sim, wait_s=1)
    assert str(waits["reason"]).endswith("cannot start at alpha; indexer-1: there is no program 'x'")


def test_a_task_goes_elsewhere_if_its_leased_agent_has_already_failed() -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(),)})
    ask(sim, "alpha", RequestAgents(type="indexer", swarm="beta", duration_s=600))
    sim.world.deliver(sim["beta"], Notice(body=AgentGone(agent="indexer-1", reason="the disk is full")))
    task = submit(sim)
    assert ask(sim, "alpha", TaskWait(task=task["id"], wait_s=60))["state"] == "DONE"
    assert [run.host for run in agents.runs] == ["gamma"]


def test_an_agent_is_busy_until_it_has_stopped() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.takes = 10 * SECOND
    task = submit(sim)
    sim.world.run(SECOND)
    sim.world.instruct = lambda host, order: None  # the agent ignores orders
    ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.run(SECOND)
    (row,) = ask(sim, "beta", GetAgents())["agents"]
    assert (row["state"], row["task"]) == ("busy", None)


def test_last_result_of_a_conversation_survives_a_long_absence(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    turns, last = [], None
    for end in ({"files": b"1" * 32}, {"files": b"2" * 32}, {"files": b"3" * 32, "error": "it gave up"}):
        agents.ends = lambda run, end=end: end
        turns.append(submit(sim, want_files=True, continues=last, wait_s=30))
        last = turns[-1]["id"]
    assert [turn["state"] for turn in turns] == ["DONE", "DONE", "FAILED"]
    for limit, kept in (("KEEP_FILES_MS", {b"2" * 32, b"3" * 32}), ("KEEP_LAST_WORK_MS", set())):
        monkeypatch.setattr(f"lending.protocol.borrower.records.store.{limit}", 1000)
        sim.world.run(5 * SECOND)
        assert set(sim.node("alpha").services.find(TaskStore).roots(sim.world.now)) == kept
        assert {bytes.fromhex(root) for turn in turns if (root := show(sim, turn)["files"])} == kept
