"""A coding agent's work survives any end of its attempt, and the next attempt or turn starts from it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.coding.workloads.output import Lines, host_of
from chaos.workloads.workers import Run
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.coding.borrower.conversations.rewinding import RewindConversation
from lending.protocol.coding.lender.conversations import Conversations
from lending.protocol.commands.task_commands import (
    AgentHistory,
    Drain,
    GetLeases,
    MoveAgent,
    RequestAgents,
    ServiceSetting,
    TaskStop,
    TaskSubmit,
    TaskWait,
)
from lending.protocol.effects.agent_io import (
    HISTORY_SHARE,
    Lack,
    Mode,
    Pool,
    PoolsChanged,
    Project,
    RunEnded,
    RunUsage,
    Service,
)
from lending.protocol.messages.task_messages import Checkpoint, LeaseRenew, TaskOrder, TaskProgress, TaskResult
from lending.protocol.migration.source import Moves
from lending.protocol.transfers.service import Transfers
from tests.support.borrower import batch, name_of, refused
from tests.support.lenders import (
    Row,
    Tap,
    ask,
    coder,
    ended,
    forge,
    lenders,
    pool,
    restart,
    shown,
    start_at,
    submit,
    tell,
)
from tests.support.outcomes import ended_with, failed_with, mentions, warns
from tests.support.simulated_agents import NOWHERE, SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.errors import FailureKind
from wire.time import SECOND
from wire.types import MIB, MessageType

REPO = {"repo": True, "files": "ab" * 32}
PRIVATE = [{"knows": "project", "move_to": ("*",)}, {"move_to": ("gamma",)}]


def in_a_turn(
    beta: Pool | None = None, gamma: Pool | None = None, **fields: Any
) -> tuple[SimFederation, SimulatedAgents, Row]:
    """Start a ten-step turn at beta, and run its first three steps. Later runs take two seconds."""
    sim, agents = lenders(beta=beta or coder(), **({"gamma": gamma} if gamma else {}))
    task = start_at(sim, "beta", want_files=True, **fields)
    sim.world.run(2 * SECOND)
    agents.takes = 2 * SECOND
    return sim, agents, task


def work_of(run: Run) -> Lines:
    assert run.work is not None
    return run.work.history


def start_of(agents: SimulatedAgents, run: Run) -> tuple[Lines, Lines]:
    """The history and the edits that a run was given."""
    packed = {root: lines for one in agents.workspaces.values() for root, lines in one.packed.items()}
    return packed.get(run.order.state, ()), packed.get(run.order.changes, ())


def assert_goes_on(agents: SimulatedAgents) -> None:
    """Assert that the last run started with all the history and edits of the run before it."""
    work = work_of(agents.runs[-2])
    assert len(work) >= 3
    assert start_of(agents, agents.runs[-1]) == (work, work)


def checkpoint_of(sim: SimFederation, task: Row) -> Checkpoint:
    return sim.node("alpha").services.find(TaskStore).get(task["id"]).checkpoint


# whatever ends an attempt


def test_a_cancelled_turn_delivers_its_work() -> None:
    sim, agents, task = in_a_turn()
    agents.last_step = lambda: 3 * SECOND
    assert ask(sim, "alpha", TaskStop(task=task["id"]))["checkpoint_due"]
    sim.world.run(2 * SECOND)
    assert shown(sim, task)["checkpoint_due"]
    sim.world.run(2 * SECOND)
    row = shown(sim, task)
    assert (row["state"], row["checkpoint_due"]) == ("CANCELLED", False)
    assert agents.workspaces["beta"].packed[bytes.fromhex(row["files"])] == work_of(agents.runs[0])
    assert ended(sim, submit(sim, continues=task["id"]))["state"] == "DONE"
    assert_goes_on(agents)
    sim.world.run(SECOND)
    clients = [client for node in sim.nodes() for client in node.services.find(Transfers)._clients.values()]
    assert [client.offered for client in clients if client.offered] == []


def test_the_last_request_of_a_cancelled_turn_is_counted() -> None:
    sim, agents, task = in_a_turn()
    agents.last_step = lambda: SECOND
    ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.run(SECOND // 4)
    tell(sim, "beta", RunUsage(run=agents.runs[0].order.run, input_tokens=7, output_tokens=3))
    sim.world.run(SECOND)
    assert shown(sim, task)["usage"] == {"input_tokens": 7, "output_tokens": 3}


@pytest.mark.long
def test_a_turn_that_moves_as_it_is_cancelled_delivers_its_work() -> None:
    sim, agents, task = in_a_turn(coder(**PRIVATE[0]), coder())
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    moves = sim.node("beta").services.find(Moves)
    sim.world.run_until(lambda: moves.all()[0].handoff is not None)
    assert ask(sim, "alpha", TaskStop(task=task["id"]))["swarm"] == "beta"
    turn = ended(sim, submit(sim, continues=task["id"]))
    assert (turn["state"], turn["swarm"]) == ("DONE", "gamma")
    assert_goes_on(agents)


def test_a_batch_task_resumes_from_its_checkpoint_without_a_conversation() -> None:
    sim, agents = lenders(beta=coder())
    (task,) = ask(sim, "alpha", batch(1))["tasks"]
    sim.world.run(3 * SECOND)
    restart(sim, "beta")
    assert (ended(sim, task)["conversation"], kept_at(sim, "beta")) == (None, [])
    assert_goes_on(agents)


def test_plain_program_needs_no_checkpoint() -> None:
    sim, _, task = in_a_turn(pool())
    assert not ask(sim, "alpha", TaskStop(task=task["id"]))["checkpoint_due"]


@pytest.mark.long
@pytest.mark.parametrize("terms", [{}, PRIVATE[0]], ids=["public", "private"])
@pytest.mark.parametrize("between", ["nothing", "a restart", "a turn that never ran"])
def test_a_turn_waits_for_the_work_of_the_cancelled_one(terms: Row, between: str) -> None:
    sim, agents, last = in_a_turn(coder(count=2, **terms))
    agents.last_step = lambda: 6 * SECOND
    sim.world.run(SECOND // 2)
    ask(sim, "alpha", TaskStop(task=last["id"]))
    agents.runs[0].work.add("its last step")
    turn = submit(sim, continues=last["id"])
    assert mentions(turn["reason"], "previous turn", "saving")
    if between == "a restart":
        restart(sim, "alpha")
    elif between == "a turn that never ran":
        ask(sim, "alpha", TaskStop(task=turn["id"]))
        turn = submit(sim, continues=turn["id"])
    turn = ended(sim, turn)
    assert (turn["state"], turn["warnings"]) == ("DONE", [])
    assert_goes_on(agents)


@pytest.mark.long
def test_a_turn_that_was_cancelled_while_its_lender_was_cut_off_delivers_its_work_later() -> None:
    sim, agents, task = in_a_turn()
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    sim.world.run(SECOND // 10)
    assert not ask(sim, "alpha", TaskStop(task=task["id"]))["checkpoint_due"]
    sim.world.run(2 * SECOND)
    sim.world.heal()
    sim.world.run(10 * SECOND)
    ended(sim, submit(sim, continues=task["id"]))
    assert_goes_on(agents)


@pytest.mark.matrix
@pytest.mark.parametrize(
    "end",
    [{"trouble": True, "retry_after_s": 1}, {"trouble": True, "retry_after_s": 3600}, {}],
    ids=["429", "quota", "its agent dies"],
)
def test_the_next_attempt_starts_from_the_lost_one(end: Row) -> None:
    sim, agents, task = in_a_turn(gamma=coder())
    agents.ends = lambda run: {"value": None, "error": "no", "lost": True, **end} if run.host == "beta" else {}
    task = ended(sim, task)
    assert (task["state"], task["swarm"]) == ("DONE", "gamma")
    assert warns(task, "conversation_moved", "checkpoint")
    assert_goes_on(agents)


@pytest.mark.long
def test_a_turn_that_used_up_its_tokens_can_be_continued() -> None:
    sim, agents, task = in_a_turn(max_tokens=10)
    agents.ends = lambda run: {"value": None, "error": "no", "out_of_tokens": True} if run is agents.runs[0] else {}
    tell(sim, "beta", RunUsage(run=agents.runs[0].order.run, input_tokens=10, output_tokens=0))
    assert "--max-tokens" in ended(sim, task)["error"]
    ended(sim, submit(sim, continues=task["id"]))
    assert_goes_on(agents)


@pytest.mark.long
@pytest.mark.parametrize(
    ("terms", "fields"), [({"max_duration_s": 4}, {}), ({}, {"deadline_s": 4})], ids=["lender", "borrower"]
)
def test_timed_out_turn_fails_once_and_can_be_continued(terms: Row, fields: Row) -> None:
    sim, agents, task = in_a_turn(coder(**terms), **fields)
    task = ended(sim, task)
    assert (task["state"], task["attempt"]) == ("FAILED", 1)
    assert ended(sim, submit(sim, continues=task["id"]))["state"] == "DONE"
    assert_goes_on(agents)


@pytest.mark.long
@pytest.mark.parametrize("terms", [{}, PRIVATE[0]], ids=["public", "private"])
def test_a_lender_that_was_killed_recovers_the_work(terms: Row) -> None:
    sim, agents, task = in_a_turn(coder(count=2, **terms))
    agents.runs[0].work.add("not saved yet")
    restart(sim, "beta")
    assert ended(sim, task)["attempt"] == 2
    assert_goes_on(agents)


@pytest.mark.long
def test_a_run_that_moved_here_is_recovered_and_does_not_start_from_its_old_copy() -> None:
    sim, agents, task = in_a_turn(gamma=coder(count=2))
    assert ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))["state"] == "DONE"
    sim.world.run(2 * SECOND)
    moved = agents.runs[-1]
    moved.work.add("not saved yet")
    sim.restart("gamma")
    sim.world.run(SECOND // 10)
    lease = sim.node("alpha").services.find(TaskStore).get(task["id"]).on
    sim.world.run_until(lambda: sim.node("gamma").context.links.is_established(sim["alpha"].peer))
    forge(sim, "alpha", "gamma", MessageType.LEASE_RENEW, LeaseRenew(lease, name_of(moved)))
    assert ended(sim, task)["attempt"] == 2
    assert agents.runs[-2] is moved
    assert_goes_on(agents)


def test_failed_partial_save_keeps_the_previous_checkpoint() -> None:
    sim, agents, task = in_a_turn(coder(count=2))
    before = checkpoint_of(sim, task)
    tell(sim, "beta", RunEnded(run=agents.runs[0].order.run, error="no", lost=True, files=b"c" * 32))
    assert checkpoint_of(sim, task).roots == [b"c" * 32, before.state]


@pytest.mark.long
def test_answer_keeps_its_changes_if_its_history_never_arrives() -> None:
    sim, agents, task = in_a_turn()
    agents.ends = lambda run: {"state": NOWHERE}
    task = sim.world.ask(sim["alpha"], TaskWait(task=task["id"], wait_s=240), 300 * SECOND).result
    assert (task["state"], checkpoint_of(sim, task).roots) == ("DONE", [bytes.fromhex(task["files"])])


def test_a_held_lease_that_ends_in_a_turn_costs_one_attempt() -> None:
    sim, agents = lenders(beta=coder())
    ask(sim, "alpha", RequestAgents(type="indexer"))
    task = submit(sim)
    sim.world.run(2 * SECOND)
    agents.takes = SECOND
    restart(sim, "beta")
    assert (ended(sim, task)["attempt"], ask(sim, "alpha", GetLeases())["leases"]) == (2, [])
    assert_goes_on(agents)


# at another lender


@pytest.mark.long
def test_the_next_turn_runs_elsewhere_when_its_lender_is_off() -> None:
    sim, agents, first = in_a_turn(gamma=coder())
    ended(sim, first)
    sim.world.crash(sim["beta"])
    turn = ended(sim, submit(sim, continues=first["id"]))
    assert (turn["state"], turn["swarm"]) == ("DONE", "gamma")
    assert turn["warning_codes"] == ["conversation_moved"]
    assert warns(turn, "conversation_moved", "beta", "unreachable")
    assert_goes_on(agents)


def test_the_next_turn_follows_a_held_lease() -> None:
    sim, agents, first = in_a_turn(gamma=coder())
    ended(sim, first)
    (lease,) = ask(sim, "alpha", RequestAgents(type="indexer", swarm="gamma"))["leases"]
    assert ended(sim, submit(sim, continues=first["id"], lease=lease["lease"]))["swarm"] == "gamma"
    assert_goes_on(agents)


@pytest.mark.long
@pytest.mark.parametrize("unfit", ["another preset", "a plain program"])
def test_only_the_same_coding_agent_can_resume(unfit: str) -> None:
    gamma = {"another preset": coder(preset="codex"), "a plain program": pool()}[unfit]
    sim, agents, task = in_a_turn(gamma=gamma)
    sim.world.crash(sim["beta"])
    sim.world.run(20 * SECOND)
    assert (shown(sim, task)["state"], len(agents.runs)) == ("QUEUED", 1)
    sim.world.start(sim["beta"])
    assert ended(sim, task)["swarm"] == "beta"
    assert_goes_on(agents)


@pytest.mark.long
def test_a_checkpoint_that_no_agent_can_read_ends_its_task() -> None:
    sim, agents, task = in_a_turn()
    lie = Checkpoint("unheard-of", state=b"s" * 32)
    lost = TaskResult(name_of(agents.runs[0]), None, "no", lost=True, trouble=True, checkpoint=lie)
    forge(sim, "beta", "alpha", MessageType.TASK_RESULT, lost)
    sim.world.run(125 * SECOND)
    assert ended_with(shown(sim, task), "no_lender", "started with unheard-of")


@pytest.mark.long
def test_a_late_checkpoint_never_replaces_a_newer_one() -> None:
    sim, agents, task = in_a_turn(gamma=coder())
    agents.takes, saved = 60 * SECOND, work_of(agents.runs[0])
    sim.world.crash(sim["beta"])
    sim.world.run(15 * SECOND)
    assert start_of(agents, agents.runs[1]) == (saved, saved)
    agents.runs[1].order = replace(agents.runs[1].order, saves_meanwhile=False)
    sim.world.run(2 * SECOND)
    newest = checkpoint_of(sim, task)
    sim.world.start(sim["beta"])
    sim.world.run(5 * SECOND)
    for sender, run, number in (("beta", 0, 999), ("beta", 1, 999), ("gamma", 1, 1)):
        old = TaskProgress(
            name_of(agents.runs[run]), 0, checkpoint=Checkpoint("claude", b"c" * 32, b"s" * 32, number)
        )
        forge(sim, sender, "alpha", MessageType.TASK_PROGRESS, old)
    assert checkpoint_of(sim, task).roots == newest.roots


def test_a_lender_runs_one_attempt_of_a_conversation_at_a_time() -> None:
    sim, agents = lenders(beta=coder(count=2))
    tap = Tap(sim)
    (lease,) = ask(sim, "alpha", RequestAgents(type="indexer"))["leases"]
    ask(sim, "alpha", RequestAgents(type="indexer"))
    task = submit(sim, lease=lease["lease"])
    (other,) = [row["lease"] for row in ask(sim, "alpha", GetLeases())["leases"] if row["lease"] != lease["lease"]]
    again = TaskOrder(bytes.fromhex(other), "again", task["id"], "key", b"null", 60, conversation=task["id"])
    forge(sim, "alpha", "beta", MessageType.TASK, again)
    (result,) = tap.to("alpha", MessageType.TASK_RESULT, TaskResult)
    assert (result.error, len(agents.runs)) == ("another turn of the conversation is running", 1)


def test_plain_program_accepts_no_state_from_a_borrower() -> None:
    sim, agents = lenders(beta=pool())
    (lease,) = ask(sim, "alpha", RequestAgents(type="indexer"))["leases"]
    for name in ("", "claude"):
        start = Checkpoint(name, state=b"s" * 32)
        order = TaskOrder(bytes.fromhex(lease["lease"]), "run", "task", "key", b"null", 60, checkpoint=start)
        forge(sim, "alpha", "beta", MessageType.TASK, order)
    assert agents.runs == []


# histories at the lender


@pytest.mark.long
@pytest.mark.parametrize("terms", PRIVATE, ids=["knows", "move_to"])
def test_a_private_history_stays_with_its_lender(terms: Row) -> None:
    sim, agents, task = in_a_turn(coder(**terms), coder())
    ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.run(SECOND)
    assert (checkpoint_of(sim, task).state, shown(sim, task)["files"] is None) == (None, False)
    sim.world.crash(sim["beta"])
    turn = submit(sim, continues=task["id"])
    sim.world.run(20 * SECOND)
    assert "stored at beta, which is unreachable" in shown(sim, turn)["reason"]
    sim.world.start(sim["beta"])
    assert (ended(sim, turn)["swarm"], checkpoint_of(sim, turn).state) == ("beta", None)
    assert_goes_on(agents)


@pytest.mark.matrix
@pytest.mark.parametrize("when", ["in a turn", "between turns"])
def test_a_history_that_knows_a_project_stays_private_after_a_move(when: str) -> None:
    sim, agents, task = in_a_turn(coder(**PRIVATE[0]), coder())
    if when == "between turns":
        ended(sim, task)
    assert [move["state"] for move in ask(sim, "beta", Drain(wait=True))["migrations"]] == ["DONE"]
    ended(sim, task)
    turn = ended(sim, submit(sim, continues=task["id"]))
    assert (turn["swarm"], checkpoint_of(sim, task).state, checkpoint_of(sim, turn).state) == ("gamma", None, None)
    assert host_of(work_of(agents.runs[-1])[0]) == "beta"


def test_a_turn_that_never_starts_leaves_a_moved_history_private() -> None:
    sim, _, task = in_a_turn(coder(**PRIVATE[0]), coder())
    ask(sim, "beta", Drain(wait=True))
    ended(sim, task)
    unstarted = submit(sim, continues=task["id"], files=NOWHERE.hex())
    sim.world.run(SECOND // 2)
    ask(sim, "alpha", TaskStop(task=unstarted["id"]))
    turn = ended(sim, submit(sim, continues=task["id"]))
    assert (turn["state"], checkpoint_of(sim, turn).state) == ("DONE", None)


def kept_at(sim: SimFederation, lender: str) -> list[str]:
    return [one.id for one in sim.node(lender).services.find(Conversations).between_turns()]


def three_conversations(beta: Pool, gamma: Pool) -> tuple[SimFederation, SimulatedAgents, list[str]]:
    """Start three conversations at beta, each with one MiB of history."""
    sim, agents = lenders(beta=beta, gamma=gamma)
    agents.takes, agents.shelf.size, agents.ends = 2 * SECOND, MIB, lambda run: {"state_size": MIB}
    return sim, agents, [ended(sim, start_at(sim, "beta"))["id"] for _ in range(3)]


@pytest.mark.long
def test_oldest_history_is_evicted_at_the_quota_and_restored_by_its_borrower() -> None:
    sim, agents, talks = three_conversations(coder(keep_mib=2 * HISTORY_SHARE), coder())
    assert kept_at(sim, "beta") == talks[1:]
    turn = ended(sim, submit(sim, continues=talks[0]))
    assert warns(turn, "conversation_moved", "beta no longer has")
    assert start_of(agents, agents.runs[-1])[0] == work_of(agents.runs[0])


@pytest.mark.long
def test_conversations_that_move_here_count_for_the_quota() -> None:
    sim, _, _ = three_conversations(coder(), coder(keep_mib=2 * HISTORY_SHARE))
    assert [move["state"] for move in ask(sim, "beta", Drain(wait=True))["migrations"]] == ["DONE"] * 3
    assert len(kept_at(sim, "gamma")) == 2


# the project's commands


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("make", "runs"),
    [
        (coder, True),
        (lambda: pool(mode=Mode.ONCE, command=("sh",), closed=True), True),
        (lambda: pool(mode=Mode.ONCE, command=("sh",)), False),
        (lambda: pool(closed=True), False),
    ],
    ids=["coding agent", "closed shell", "open shell", "closed program"],
)
def test_project_commands_run_only_in_pools_that_allow_any_command(make: Callable[[], Pool], runs: bool) -> None:
    sim, agents = lenders(beta=make())
    agents.takes = SECOND
    task = ended(sim, submit(sim, setup="make deps", check="make test", **REPO))
    assert [run.order.project for run in agents.runs] == [Project(setup="make deps", check="make test")] * runs
    assert ("cannot run project commands" in (task["error"] or "")) != runs


@pytest.mark.long
def test_program_that_runs_no_commands_ignores_the_tasks_project_needs() -> None:
    sim, agents = lenders(beta=pool(closed=True))
    agents.takes = SECOND
    task = ended(sim, submit(sim, setup="", check="", tools=["uv"], env=["BASH_ENV=run.sh"], **REPO))
    assert (task["error"], [run.order.project for run in agents.runs]) == (None, [None])


@pytest.mark.long
def test_services_reach_the_lender_and_need_unique_names() -> None:
    sim, agents = lenders(beta=coder())
    services = (ServiceSetting("db", "redis-server", "redis-cli ping"),)
    assert submit(sim, services=services, **REPO)["swarm"] == "beta"
    assert agents.runs[0].order.project == Project(services=(Service("db", "redis-server", "redis-cli ping"),))
    assert failed_with(
        refused(sim, "alpha", TaskSubmit(type="indexer", services=services * 2, **REPO)),
        FailureKind.USAGE,
        "names must be unique",
    )


@pytest.mark.long
def test_a_task_asks_each_lender_once_for_what_its_project_needs() -> None:
    shell = {"runs_code": True, "lend_to": ("alpha",)}
    sim, agents = lenders(beta=pool(**shell), gamma=pool(**shell, cost_milli=1000))
    unfit = {"value": None, "error": "it lacks uv", "lack": Lack(tools=("uv",))}
    agents.ends = lambda run: unfit if run.host == "beta" else {}
    assert ended(sim, submit(sim, tools=("uv",), **REPO))["state"] == "DONE"
    agents.ends = lambda run: unfit
    assert "it lacks uv" in ended(sim, submit(sim, tools=("uv",), **REPO))["error"]
    assert sorted(run.host for run in agents.runs) == ["beta", "beta", "gamma", "gamma"]


@pytest.mark.long
def test_an_image_goes_only_to_lenders_that_allow_it() -> None:
    image = f"ghcr.io/acme/dev:1@sha256:{'0' * 64}"
    sim, agents = lenders(beta=coder(images=("docker.io",)), gamma=coder(cost_milli=1000, images=("ghcr.io/acme",)))
    first = ended(sim, submit(sim, image=image, **REPO))
    assert ended(sim, submit(sim, continues=first["id"], **REPO))["image"] == image
    assert [(run.host, run.order.project) for run in agents.runs] == [("gamma", Project(image=image))] * 2
    only_beta = TaskSubmit(type="indexer", image=image, swarm="beta", **REPO)
    assert failed_with(
        refused(sim, "alpha", only_beta),
        FailureKind.REJECTED,
        "`zenmesh lend indexer --allow-image ghcr.io/acme/dev`",
    )


@pytest.mark.long
def test_a_conversation_leaves_a_lender_who_no_longer_allows_its_image() -> None:
    image, allowing = f"ghcr.io/acme/dev@sha256:{'0' * 64}", coder(images=("ghcr.io",))
    sim, agents = lenders(beta=allowing, gamma=coder(cost_milli=1000, images=("ghcr.io",)))
    first = ended(sim, submit(sim, image=image, **REPO))
    tell(sim, "beta", PoolsChanged(pools=(coder(),)))
    sim.world.run(5 * SECOND)
    second = ended(sim, submit(sim, continues=first["id"], **REPO))
    assert (first["swarm"], second["swarm"], agents.runs[-1].order.project.image) == ("beta", "gamma", image)


@pytest.mark.long
def test_imported_history_goes_to_an_agent_that_can_read_it() -> None:
    sim, agents = lenders(beta=coder(preset="codex"), gamma=coder(cost_milli=5))
    history = ended(sim, submit(sim, swarm="gamma", **REPO))["agent_history"]
    done = ended(sim, submit(sim, handover=AgentHistory(**history), **REPO))
    assert (done["state"], done["swarm"], done["continues"]) == ("DONE", "gamma", None)
    assert start_of(agents, agents.runs[-1]) == (work_of(agents.runs[0]), ())
    assert done["agent_history"] not in (None, history)


def test_only_a_new_conversation_accepts_an_imported_history() -> None:
    sim, _ = lenders(beta=coder())
    first = ended(sim, submit(sim, **REPO))["id"]
    history = AgentHistory("claude", "cd" * 32)
    for fields in ({}, REPO | {"continues": first}, REPO | {"after": (first,)}):
        assert (
            "single new task" in refused(sim, "alpha", TaskSubmit(type="indexer", handover=history, **fields)).message
        )


def test_a_rewind_names_the_turn_that_has_left_no_history():
    sim, _ = lenders(beta=coder())
    first = ask(sim, "alpha", TaskSubmit(type="indexer", **REPO))
    ask(sim, "alpha", TaskStop(task=first["id"]))
    ended(sim, submit(sim, continues=first["id"], **REPO))
    assert "has no saved history" in refused(sim, "alpha", RewindConversation(task=first["id"])).message
