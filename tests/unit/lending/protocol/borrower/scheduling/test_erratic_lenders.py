"""For any reports of lenders in any order, the borrower survives, each task ends, and its end is final."""

from __future__ import annotations

import random

import pytest

from lending.protocol.commands.task_commands import Drain, RequestAgents, TaskList, TaskStop, TaskSubmit
from lending.protocol.costs.spending import MAX_TOKENS, Usage
from lending.protocol.effects.agent_io import Mode
from lending.protocol.messages.task_messages import (
    EffectRequest,
    LeaseState,
    OutputLine,
    TaskOrder,
    TaskOutput,
    TaskProgress,
    TaskResult,
)
from tests.support.borrower import ask, batch, overhear, pool, restart, running, says, sim_of, status
from tests.support.small_swarms import SimFederation
from wire import cbor
from wire.time import SECOND
from wire.types import MessageType

LENDERS = ("beta", "gamma")


def nonsense(sim: SimFederation, rng: random.Random, order: TaskOrder) -> None:
    """Send alpha a random report about a run. Both lenders send it, so that one sender really has the run."""
    pick, run = rng.choice, order.run
    usage, root = Usage(pick((0, 7, MAX_TOKENS)), 0), pick((None, b"r" * 32))
    elsewhere = pick(("", "nobody", *(sim[name].peer for name in ("alpha", *LENDERS))))
    result = TaskResult(
        run, pick((None, b"1", b"{")), pick(("", "no")), pick((False, True)), usage=usage, output_files=root
    )
    kind, body = pick(
        (
            (MessageType.TASK_RESULT, result),
            (MessageType.LEASE_STATE, LeaseState(order.lease, False, "", elsewhere)),
            (MessageType.TASK_PROGRESS, TaskProgress(run, 5, "", usage)),
            (MessageType.TASK_OUTPUT, TaskOutput(run, 0, pick((0, (1 << 63) - 1)), (OutputLine("", ""),))),
            (MessageType.EFFECT, EffectRequest(run, "mail", 1, pick((False, True)))),
        )
    )
    for name in LENDERS:
        if sim[name].peer in sim.world.links.of(sim["alpha"]):
            says(sim, name, kind, body)


@pytest.mark.long
@pytest.mark.parametrize("seed", [pytest.param(seed, marks=[pytest.mark.soak] * (seed > 0)) for seed in range(60)])
def test_every_task_ends_once(seed: int) -> None:
    rng = random.Random(seed)
    sim, agents = sim_of(dict.fromkeys(LENDERS, (pool(count=2, mode=Mode.LINES),)))
    world, orders, ended = sim.world, overhear(sim, MessageType.TASK), {}
    agents.ends = lambda run: {"state": b"s" * 32}
    running(sim, agents, 3)

    def rows() -> list[dict]:
        found = ask(sim, "alpha", TaskList())["tasks"]
        now = {row["id"]: (row["state"], row["result"]) for row in found if row["ended_ms"]}
        assert ended.items() <= now.items()
        ended.update(now)
        return found

    for step in range(120):
        order = cbor.decode_as(rng.choice(orders[-5:]), TaskOrder)
        requests = (
            TaskSubmit(type="indexer", retries=2, swarm=rng.choice((None, "beta")), max_tokens=99),
            TaskSubmit(continues=order.task),
            batch(2, f"{step}-", retries=1),
            TaskStop(task=order.task),
            RequestAgents(type="indexer", duration_s=20),
        )
        match rng.randrange(16):
            case 0:
                restart(sim, rng.choice(("alpha", *LENDERS)))
            case 1:
                world.partition([sim["alpha"]], [sim[name] for name in LENDERS])
                world.run(rng.choice((1, 7)) * SECOND)
                world.heal()
            case 2:
                ask(sim, "beta", Drain(undo=rng.random() < 0.5))
            case 3 | 4 | 5 | 6 | 7:
                world.ask(sim["alpha"], rng.choice(requests))
                rows()
            case _:
                nonsense(sim, rng, order)
        world.run(rng.choice((0, 0, 1000, SECOND)))
    ask(sim, "beta", Drain(undo=True))
    for _ in range(40):
        world.run(10 * SECOND * any(row["ended_ms"] is None for row in rows()))
    assert [row for row in rows() if row["ended_ms"] is None] == []
    world.run(SECOND)
    assert sum(count for name, count in status(sim)["work"].items() if name.startswith("tasks_")) == len(ended)
