"""Nodes carry the hints of an input and a result without reading them."""

import zlib

import pytest
from msgspec import msgpack
from msgspec.structs import astuple, replace

from lending.protocol.borrower.records.store import TaskStore, checksum
from lending.protocol.commands.task_commands import MoveAgent, TaskSubmit
from lending.protocol.effects.agent_io import Mode, Pool
from tests.support.borrower import ask, refused, sim_of, submit, wait
from tests.support.claimed_releases import claim_releases
from tests.support.lenders import start_at
from wire.time import SECOND

POOL = Pool(type="indexer", command=("work",), mode=Mode.LINES)


def two_lenders():
    return sim_of(dict.fromkeys(("beta", "gamma"), (POOL,)), "alpha", "beta", "gamma")


def test_hints_follow_a_task_that_moves():
    sim, agents = two_lenders()
    agents.takes, agents.ends = 10 * SECOND, lambda run: {"hints": "of the result"}
    task = start_at(sim, "beta", hints="of the input")
    sim.world.run(3 * SECOND)
    ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))
    assert wait(sim, task)["result_hints"] == "of the result"
    assert [(run.host, run.order.hints) for run in agents.runs] == [
        ("beta", "of the input"),
        ("gamma", "of the input"),
    ]


@pytest.mark.long
@pytest.mark.parametrize(("hints", "hosts"), [("of the input", ["beta"]), ("", ["beta", "gamma"])])
def test_task_that_has_started_with_hints_waits_for_a_current_lender(hints, hosts, monkeypatch):
    claim_releases(monkeypatch)["gamma"] = "zenmesh/0.11.0"
    sim, agents = two_lenders()
    agents.takes = 600 * SECOND
    start_at(sim, "beta", hints=hints)
    sim.world.crash(sim["beta"])
    sim.world.run(120 * SECOND)
    (task,) = sim.node("alpha").services.find(TaskStore).all_active()
    assert ([run.host for run in agents.runs], task.input_hints) == (hosts, hints or None)


def test_run_with_hints_does_not_move_to_the_previous_release(monkeypatch):
    claim_releases(monkeypatch)["gamma"] = "zenmesh/0.11.0"
    sim, agents = two_lenders()
    agents.takes = 600 * SECOND
    start_at(sim, "beta", hints="of the input")
    outcome = sim.world.ask(sim["beta"], MoveAgent(agent="indexer-1"), 60 * SECOND)
    assert "gamma: it runs the previous release" in str(outcome)


def test_task_that_the_previous_release_has_stored_stays_exempt():
    sim, agents = two_lenders()
    agents.takes = 10 * SECOND
    submit(sim)
    (task,) = sim.node("alpha").services.find(TaskStore).all_active()
    earlier = astuple(task)[: type(task).__struct_fields__.index("input_hints")]
    assert (task.order(0).hints, msgpack.decode(msgpack.encode(earlier), type=type(task)).order(0).hints) == (
        "",
        None,
    )


def test_backup_of_the_previous_release_computes_the_same_checksum():
    sim, agents = two_lenders()
    agents.takes = 10 * SECOND
    submit(sim, hints="of the input")
    (task,) = sim.node("alpha").services.find(TaskStore).all_active()
    head = astuple(replace(task, input=b""))
    assert checksum(task) == zlib.crc32(msgpack.encode(head[: head.index("of the input")]))


def test_hints_count_toward_the_limit_of_an_input():
    sim, _ = two_lenders()
    text = b'"' + b"x" * ((1 << 20) - 2) + b'"'
    assert "exceeds the limit" in refused(sim, "alpha", TaskSubmit(type="indexer", input=text, hints="x")).message
