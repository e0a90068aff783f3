"""Steps for tests of the borrower, which is always the swarm alpha of a small world."""

from __future__ import annotations

from typing import Any

import msgspec

from chaos.workloads.workers import Run
from lending.protocol.commands.task_commands import TaskItem, TaskShow, TaskSubmit, TaskSubmitMany, TaskWait
from lending.protocol.effects.agent_io import Pool
from mesh.protocol.commands import Failure, GetStatus
from mesh.protocol.outbox import pack
from tests.support import images
from tests.support.lenders import Row, ask
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import Channel, MessageType


def pool(type_: str = "indexer", count: int = 1, **terms: object) -> Pool:
    return Pool(type=type_, command=("work",), count=count, **{"uses_model": "model_api" in terms, **terms})


@images.cached
def sim_of(pools: dict[str, tuple[Pool, ...]], *names: str, **options) -> tuple[SimFederation, SimulatedAgents]:
    sim = SimFederation(*(names or ("alpha", "beta", "gamma")), **options)
    agents = SimulatedAgents(sim, pools)
    sim.form()
    sim.world.run(SECOND)
    return sim, agents


def refused(sim: SimFederation, name: str, operation: object) -> Failure:
    outcome = sim.world.ask(sim[name], operation)
    assert isinstance(outcome, Failure), outcome
    return outcome


def submit(sim: SimFederation, name: str = "alpha", **fields: object) -> Row:
    return ask(sim, name, TaskSubmit(**{"type": "indexer", **fields}))


def show(sim: SimFederation, task: Row) -> Row:
    return ask(sim, "alpha", TaskShow(task=task["id"]))


def wait(sim: SimFederation, task: Row) -> Row:
    return ask(sim, "alpha", TaskWait(task=task["id"], wait_s=60))


def status(sim: SimFederation) -> Row:
    return ask(sim, "alpha", GetStatus())


def batch(count: int, prefix: str = "k", **fields: Any) -> TaskSubmitMany:
    items = tuple(TaskItem(input=msgspec.Raw(b"%d" % number), key=f"{prefix}{number}") for number in range(count))
    return TaskSubmitMany(type="indexer", items=items, **fields)


def running(sim: SimFederation, agents: SimulatedAgents, takes_s: int = 100, **fields: Any) -> tuple[Row, str]:
    """Start a long task. Return its row, and the name of its run."""
    agents.takes, before = takes_s * SECOND, len(agents.runs)
    task = submit(sim, **fields)
    sim.world.run_until(lambda: len(agents.runs) > before)
    sim.world.run(SECOND // 10)
    return task, name_of(agents.runs[-1])


def name_of(run: Run) -> str:
    return run.order.run.partition("@")[0]


def restart(sim: SimFederation, name: str = "alpha") -> None:
    sim.restart(name)


def says(sim: SimFederation, sender: str, kind: MessageType, body: msgspec.Struct) -> None:
    """Deliver a message from `sender` to the borrower."""
    sim.world.hear(sim["alpha"], sim[sender], Channel.MESH, pack(kind, body))


def overhear(sim: SimFederation, kind: MessageType) -> list[bytes]:
    """Return a list that collects the body of each message of this kind from now on."""
    heard: list[bytes] = []

    def tamper(host: object, peer: object, effect: Any) -> bytes:
        code, body = unpack_message(effect.message)
        if code == kind:
            heard.append(body)
        return effect.message

    sim.world.tamper = tamper
    return heard
