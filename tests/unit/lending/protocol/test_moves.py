"""A running agent continues at another node from where it stopped, exactly once, despite a fault at any step."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from lending.protocol.commands.task_commands import (
    CancelMove,
    Drain,
    GetAgents,
    GetMoves,
    MoveAgent,
    ReclaimMove,
)
from lending.protocol.effects.agent_io import Mode, Pool, RunCopied, RunEnded
from lending.protocol.effects.chunk_io import FindMissing
from lending.protocol.migration.retries import AGAIN
from lending.protocol.migration.source import PATIENCE, Moves, Step
from lending.protocol.migration.target import Arrivals
from lending.protocol.transfers.service import Transfers
from mesh.protocol.core.direct import Direct
from mesh.protocol.effects import RecordKind
from mesh.protocol.events import Notice
from mesh.protocol.peers.relaying import relayed_address
from tests.support.borrower import ask, refused, show, sim_of, submit, wait
from tests.support.lenders import start_at
from tests.support.outcomes import failed_with, mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.errors import FailureKind
from wire.ids import PeerId
from wire.time import SECOND
from wire.types import Channel, MessageType

POOL = Pool(type="indexer", command=("work",), mode=Mode.LINES)


def busy_sim(*lenders: str, pool: Pool = POOL) -> tuple[SimFederation, SimulatedAgents, dict[str, object]]:
    """Start a ten-second task of alpha on beta's agent, and run it for three seconds."""
    names = dict.fromkeys(("alpha", "beta", "gamma", *lenders))
    sim, agents = sim_of(dict.fromkeys(lenders or ("beta", "gamma"), (pool,)), *names)
    agents.takes = 10 * SECOND
    task = start_at(sim, "beta")
    sim.world.run(3 * SECOND)
    assert show(sim, task)["state"] == "RUNNING"
    return sim, agents, task


def move_until(sim: SimFederation, step: Step) -> None:
    """Begin to move beta's agent, and run until the move is at this step."""
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    sim.world.run_until(lambda: step_of(sim) is step)


def test_an_agent_resumes_where_it_stopped() -> None:
    sim, agents, task = busy_sim()
    move = ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))
    assert (move["state"], move["step"], move["from"], move["to"]) == ("DONE", "ACTIVE", "beta", "gamma")
    assert 0 < move["pause_ms"] < 300
    done = wait(sim, task)
    assert (done["state"], done["swarm"], done["attempt"], done["result"]) == ("DONE", "gamma", 1, {"by": "gamma"})
    assert [run.host for run in agents.runs] == ["beta", "gamma"]
    assert agents.runs[1].done > 2 * SECOND
    sim.world.run(5 * SECOND)
    assert submit(sim, swarm="beta", wait_s=30)["state"] == "DONE"


def test_refused_move_reports_the_reason() -> None:
    sim, agents, _ = busy_sim("beta")
    assert "no other reachable node" in ask(sim, "beta", MoveAgent(agent="indexer-1"))["cause"]
    for swarm, why in {
        "beta": "is already at beta",
        "dave": "no federation member is named 'dave'",
        "alpha": "alpha offers no agents of type 'indexer'",
    }.items():
        assert why in refused(sim, "beta", MoveAgent(agent="indexer-1", swarm=swarm)).message
    assert failed_with(
        refused(sim, "beta", MoveAgent(agent="a7")), FailureKind.REJECTED, "no such agent", "only its lender"
    )
    sim.world.run(10 * SECOND)
    assert failed_with(refused(sim, "beta", MoveAgent(agent="indexer-1")), FailureKind.REJECTED, "not running a task")
    assert len(agents.runs) == 1


def test_a_node_whose_link_is_not_up_yet_is_not_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    """A move skips a node that is not linked yet. Otherwise it would wait two minutes for an answer."""
    sim, _, _ = busy_sim("beta", "gamma")
    monkeypatch.setattr(Direct, "reaches", lambda self, peer: False)
    assert "no other reachable node" in ask(sim, "beta", MoveAgent(agent="indexer-1"))["cause"]


def test_a_cancelled_move_costs_nothing() -> None:
    sim, agents, task = busy_sim()
    move = ask(sim, "beta", MoveAgent(agent="indexer-1"))
    assert ask(sim, "beta", CancelMove(move=move["id"]))["state"] == "ABORTED"
    assert wait(sim, task)["result"] == {"by": "beta"}
    assert len(agents.runs) == 1


def test_move_reports_that_its_task_finished_first() -> None:
    sim, agents, _ = busy_sim()
    move_until(sim, Step.PREPARE)
    run = agents.runs[0].order.run
    sim.world.deliver(sim["beta"], Notice(body=RunEnded(run=run, value=b"1")))
    sim.world.deliver(sim["beta"], Notice(body=RunCopied(run=run, error="the run has ended")))
    (move,) = ask(sim, "beta", GetMoves())["migrations"]
    assert (move["state"], move["cause"]) == ("ABORTED", "the task ended during the migration")


@pytest.mark.long
def test_a_stalled_move_of_an_ended_task_ends_when_its_destination_asks(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, _, _ = busy_sim()
    monkeypatch.setattr(Moves, "_send_copy", lambda *_, **__: None)
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    sim.world.run(PATIENCE + SECOND)
    (move,) = ask(sim, "beta", GetMoves())["migrations"]
    assert (move["state"], move["cause"]) == ("ABORTED", "the task ended during the migration")


@pytest.mark.long
def test_another_node_is_asked_when_the_first_one_is_lost() -> None:
    sim, agents, task = busy_sim("beta", "gamma", "delta")
    first = str(ask(sim, "beta", MoveAgent(agent="indexer-1"))["to"])
    sim.world.unlink(sim["beta"], sim[first])
    (other,) = {"gamma", "delta"} - {first}
    assert wait(sim, task)["swarm"] == other
    assert [run.host for run in agents.runs] == ["beta", other]


@pytest.mark.long
def test_another_node_is_asked_when_the_first_one_does_not_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[object] = []
    send = Direct.send

    def loses_the_first(self: Direct, peer: PeerId, kind: MessageType, *rest: Any) -> bool:
        if kind is MessageType.MOVE_REQUEST:
            asked.append(peer)
            if len(asked) == 1:
                return True
        return send(self, peer, kind, *rest)

    monkeypatch.setattr(Direct, "send", loses_the_first)
    monkeypatch.setattr("lending.protocol.migration.source.ANSWER", SECOND)
    sim, _, task = busy_sim("beta", "gamma", "delta")
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    assert sim[str(wait(sim, task)["swarm"])].peer == asked[1]


@pytest.mark.long
def test_a_destination_frees_its_agent_when_the_abort_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    """The link stays up and the source sends nothing more, so only a timeout can free the agent."""
    sim, _, task = busy_sim()
    move = ask(sim, "beta", MoveAgent(agent="indexer-1"))
    with monkeypatch.context() as patch:
        patch.setattr(Direct, "send", lambda *_: True)
        ask(sim, "beta", CancelMove(move=move["id"]))
    assert wait(sim, task)["swarm"] == "beta"
    arrivals = sim.node("gamma").services.find(Arrivals)
    assert list(arrivals.under_way())
    sim.world.run(PATIENCE)
    assert not list(arrivals.under_way())
    assert submit(sim, swarm="gamma", wait_s=30)["state"] == "DONE"


@pytest.mark.long
def test_slow_move_survives_status_queries_from_its_destination(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lending.protocol.migration.target.PATIENCE", SECOND // 1000)
    sim, _, task = busy_sim()
    assert ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))["state"] == "DONE"
    assert wait(sim, task)["swarm"] == "gamma"


def step_of(sim: SimFederation) -> Step | None:
    machine = sim["beta"].machine
    moves = [] if machine is None else list(sim.node("beta").services.find(Moves)._moves.values())
    return moves[-1].step if moves else None


@pytest.mark.long
@pytest.mark.parametrize("victim", ["beta", "gamma", "alpha", "link"])
@pytest.mark.parametrize("step", [Step.VALIDATE, Step.PREPARE, Step.CHECKPOINT, Step.TRANSFER, Step.RELEASE])
def test_task_ends_exactly_once_whichever_move_step_fails(step: Step, victim: str) -> None:
    """The fault hits the source, the destination, the borrower, or the link between the first two."""
    sim, agents, task = busy_sim()
    agents.effects = ("mail",)
    move_until(sim, step)
    if victim == "link":
        sim.world.unlink(sim["beta"], sim["gamma"])
    else:
        sim.restart(victim, after=SECOND)
    done = wait(sim, task)
    assert done["state"] == "DONE", done
    assert sum(yes for run in agents.runs for _, yes, _ in run.granted) <= 1
    arrivals = sim.node("gamma").services.find(Arrivals)
    sim.world.run_until(lambda: not list(arrivals.under_way()), 200 * SECOND)
    sim.world.run(5 * SECOND)
    assert {move["state"] for move in ask(sim, "beta", GetMoves())["migrations"]} <= {"DONE", "ABORTED"}
    for name in ("beta", "gamma"):
        assert submit(sim, swarm=name, wait_s=60)["state"] == "DONE"


@pytest.mark.long
@pytest.mark.parametrize("step", [Step.VALIDATE, Step.PREPARE, Step.TRANSFER])
@pytest.mark.parametrize("carried", [True, False])
def test_only_a_move_on_a_relayed_connection_restarts(step: Step, carried: bool) -> None:
    """A move restarts if its relayed link breaks, and the agent still runs only once."""
    sim, _, task = busy_sim()
    if carried:
        sim.node("beta").context.links.get(sim["gamma"].peer).address = relayed_address(sim["alpha"].peer)
    move_until(sim, step)
    sim.world.unlink(sim["beta"], sim["gamma"])
    done = wait(sim, task)
    moves = ask(sim, "beta", GetMoves())["migrations"]
    assert [move["state"] for move in moves] == ["ABORTED", "DONE"][: 1 + carried]
    assert (AGAIN in moves[0]["cause"]) == carried
    assert (done["state"], done["swarm"], done["attempt"]) == ("DONE", "gamma" if carried else "beta", 1)


@pytest.mark.long
@pytest.mark.parametrize(("apart_s", "last", "most"), [(12, "DONE", 6), (600, "ABORTED", 9)])
def test_a_move_begins_again_until_its_destination_reaches_the_borrower(
    apart_s: int, last: str, most: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The links of a relay that has restarted come back one by one."""
    sim, agents, _ = busy_sim()
    agents.runs[0].life += 1  # cancel the run's callbacks, so that it never finishes
    sim.node("beta").context.links.get(sim["gamma"].peer).address = relayed_address(sim["alpha"].peer)
    move_until(sim, Step.VALIDATE)
    until = sim.world.now + apart_s * SECOND
    monkeypatch.setattr(Arrivals, "_conflict", lambda *_: "no link to alpha" if sim.world.now < until else "")
    sim.world.unlink(sim["beta"], sim["gamma"])
    sim.world.run(300 * SECOND)
    _, refused_once, *more = ask(sim, "beta", GetMoves())["migrations"]
    assert refused_once["cause"] == "gamma: no link to alpha"
    assert [move["state"] for move in more] == ["ABORTED"] * (len(more) - 1) + [last]
    assert len(more) + 2 <= most


@pytest.mark.long
@pytest.mark.parametrize("travels", [True, False])
def test_large_transfer_does_not_time_out_while_progressing(travels: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The timeout of a move restarts while data flows, because two gigabytes may take over two minutes."""
    sim, agents, _ = busy_sim()
    agents.runs[0].life += 1  # cancel the run's callbacks, so that it never finishes
    sim.world.instruct = lambda host, order: sim.world.later(
        300 * SECOND if isinstance(order, FindMissing) else 0, lambda: agents.take(host, order)
    )
    monkeypatch.setattr(Transfers, "served", lambda self, root, peer: sim.world.now if travels else 7)
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    sim.world.run(200 * SECOND)
    (move,) = ask(sim, "beta", GetMoves())["migrations"]
    assert (move["state"], move["cause"]) == (
        ("MOVING", None) if travels else ("ABORTED", "gamma: step PREPARE timed out")
    )
    assert move["bytes"] == (move["total"] if travels else 7)


@pytest.mark.long
def test_transfer_times_out_two_minutes_after_its_last_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, agents, _ = busy_sim()
    agents.runs[0].life += 1
    sim.world.instruct = lambda host, order: None if isinstance(order, FindMissing) else agents.take(host, order)
    stalls_at = sim.world.now + 5 * SECOND
    monkeypatch.setattr(Transfers, "served", lambda self, root, peer: min(sim.world.now, stalls_at))
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    for seconds, state in ((120, "MOVING"), (15, "ABORTED")):
        sim.world.run(seconds * SECOND)
        assert [move["state"] for move in ask(sim, "beta", GetMoves())["migrations"]] == [state]


def test_agent_resumes_at_the_source_when_the_destination_is_banned() -> None:
    sim, _, task = busy_sim()
    move_until(sim, Step.TRANSFER)
    for _ in range(50):
        sim.world.hear(sim["beta"], sim["gamma"], Channel.MESH, b"garbage")
    (move,) = ask(sim, "beta", GetMoves())["migrations"]
    assert (move["state"], move["cause"]) == ("ABORTED", "gamma was banned for violating the protocol")
    done = wait(sim, task)
    assert (done["state"], done["swarm"], done["attempt"]) == ("DONE", "beta", 1)


def test_pending_handoff_is_resent_on_the_next_link() -> None:
    sim, _, _ = busy_sim()
    move_until(sim, Step.RELEASE)
    sim.world.unlink(sim["beta"], sim["gamma"])
    begun = sim.world.now
    sim.world.run_until(lambda: step_of(sim) is Step.ACTIVE)
    assert sim.world.now - begun < SECOND


@pytest.mark.long
@pytest.mark.parametrize("away_s", [2, 30])
def test_an_agent_whose_task_was_given_up_is_not_started(away_s: int) -> None:
    """HANDOFF arrives after the destination was down, perhaps for so long that the task has restarted."""
    sim, agents, task = busy_sim(pool=replace(POOL, count=2))
    move_until(sim, Step.RELEASE)
    sim.restart("gamma", after=away_s * SECOND)
    while show(sim, task)["state"] != "DONE":
        sim.world.run(SECOND // 10)
        runs = {(run.host, run.order.run) for run in agents.runs}
        assert sum(agents.of(sim[host]).at_work(run) for host, run in runs) <= 1
    assert agents.runs[-1].order.checkpoint is not None or away_s == 30


def test_a_task_whose_agent_moved_to_a_lost_node_restarts_soon() -> None:
    """The borrower learns of the move after its link to the destination broke. It must not wait for the
    whole lease.
    """
    sim, agents, _ = busy_sim()
    move_until(sim, Step.TRANSFER)
    sim.world.unlink(sim["alpha"], sim["gamma"])
    sim.world.run_until(lambda: step_of(sim) is Step.RELEASE)
    sim.world.crash(sim["gamma"])
    left = sim.world.now
    sim.world.run_until(lambda: len(agents.runs) == 2)
    assert agents.runs[1].host == "beta", "the agent that left has made room"
    assert sim.world.now - left < 6 * SECOND


@pytest.mark.long
def test_a_permanently_lost_destination_is_abandoned_manually() -> None:
    sim, _, task = busy_sim()
    move_until(sim, Step.RELEASE)
    sim.world.crash(sim["gamma"])
    sim.world.run(100 * SECOND)
    (move,) = ask(sim, "beta", GetMoves())["migrations"]
    assert move["state"] == "UNCERTAIN"
    assert ask(sim, "beta", ReclaimMove(move=move["id"]))["state"] == "ABORTED"
    assert wait(sim, task)["result"] == {"by": "beta"}


@pytest.mark.matrix
@pytest.mark.parametrize("restored", [False, True])
def test_agent_that_has_moved_on_is_not_started_again(restored: bool) -> None:
    """The agent moved from beta to gamma and back. gamma restarts, perhaps with a disk from before the return."""
    sim, agents, task = busy_sim()
    ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))
    sim.world.run(SECOND)
    before = list(sim["gamma"].records)
    ask(sim, "gamma", MoveAgent(agent="indexer-1", wait=True))
    sim.world.run(SECOND)
    sim.world.crash(sim["gamma"])
    if restored:
        sim["gamma"].records = before
    sim.world.start(sim["gamma"])
    assert wait(sim, task)["swarm"] == "beta"
    assert [run.host for run in agents.runs] == ["beta", "gamma", "beta"]


def test_a_destination_whose_disk_lost_the_handoff_stops_waiting_for_it() -> None:
    sim, _, task = busy_sim()
    ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))
    wait(sim, task)
    sim.world.crash(sim["gamma"])
    _staged, *later = (record for record in sim["gamma"].records if record[0] == RecordKind.ARRIVAL)
    sim["gamma"].lose(*later)
    sim.world.start(sim["gamma"])
    arrivals = sim.node("gamma").services.find(Arrivals)
    assert len(list(arrivals.under_way())) == 1
    sim.world.run(5 * SECOND)
    assert list(arrivals.under_way()) == []


@pytest.mark.long
def test_moved_agent_continues_while_its_borrower_is_offline() -> None:
    sim, agents, task = busy_sim()
    agents.runs[0].takes = 100 * SECOND
    assert ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))["state"] == "DONE"
    sim.world.run(SECOND)
    sim.world.crash(sim["alpha"])
    sim.world.run(60 * SECOND)
    agents.takes = 10 * SECOND
    sim.world.start(sim["alpha"])
    assert (wait(sim, task)["state"], len(agents.runs)) == ("DONE", 2)


@pytest.mark.long
def test_reservation_for_an_agent_from_a_lost_node_expires() -> None:
    sim, _, _ = busy_sim()
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    sim.world.run_until(
        lambda: any(one.staged for one in sim.node("gamma").services.find(Arrivals)._arrivals.values())
    )
    sim.world.crash(sim["beta"])
    assert submit(sim, swarm="gamma", wait_s=60)["state"] == "QUEUED"
    sim.world.run(120 * SECOND)
    assert submit(sim, swarm="gamma", wait_s=30)["state"] == "DONE"


def test_a_node_is_drained() -> None:
    sim, _, task = busy_sim()
    drained = ask(sim, "beta", Drain(wait=True))
    assert (drained["working"], drained["migrations"][0]["to"]) == (0, "gamma")
    assert wait(sim, task)["swarm"] == "gamma"
    waits = submit(sim, swarm="beta", wait_s=5)
    assert waits["state"] == "QUEUED"
    assert mentions(waits["reason"], "indexer", "draining", ": beta")
    assert ask(sim, "beta", GetAgents())["draining"]
    offers = {row["swarm"]: row["total"] for row in ask(sim, "alpha", GetAgents())["offers"]}
    assert offers == {"beta": 0, "gamma": 1}
    ask(sim, "beta", Drain(undo=True))
    assert submit(sim, swarm="beta", wait_s=30)["state"] == "DONE"
