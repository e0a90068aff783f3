"""Steps for tests of hosted agents. Alpha is the caller, and beta the owner."""

from __future__ import annotations

from itertools import count

from chaos.workloads.workers import Run
from lending.protocol.commands.task_commands import TaskList, TaskShow
from lending.protocol.effects.agent_io import Awaited, Mode, Pool, RunUsage, StepAsked, StepQuestion, SubtaskRequest
from tests.support.borrower import pool, sim_of, submit
from tests.support.lenders import Row, ask, tell
from wire.time import SECOND

_CALLS = count(1)


def hosted(type_: str = "indexer", **terms: object) -> Pool:
    return pool(type_, **{"hosted": True, "mode": Mode.LINES, **terms})


class World:
    def __init__(self, **pools: tuple[Pool, ...]) -> None:
        self.sim, self.agents = sim_of(pools or {"beta": (hosted(),)})

    def run(self, seconds: float) -> None:
        self.sim.world.run(int(seconds * SECOND))

    def start(self, caller: str = "alpha", takes_s: float = 100, **fields: object) -> tuple[Row, Run]:
        """Submit a task, and wait until an agent is running it."""
        self.agents.takes, before = int(takes_s * SECOND), len(self.agents.runs)
        task = submit(self.sim, caller, **fields)
        self.sim.world.run_until(lambda: len(self.agents.runs) > before)
        self.run(0.2)
        return task, self.agents.runs[-1]

    def show(self, task: Row, at: str = "alpha") -> Row:
        return ask(self.sim, at, TaskShow(task=task["id"], peek=True))

    def tasks(self, at: str = "beta") -> list[Row]:
        return ask(self.sim, at, TaskList())["tasks"]

    def ask(self, run: Run, text: str, *, to_caller: bool = False, timeout_ms: int = 0) -> None:
        question = StepQuestion(text, b'{"type":"integer"}', timeout_ms, to_caller=to_caller)
        tell(self.sim, run.host, StepAsked(run=run.order.run, call=next(_CALLS), name=text, question=question))
        self.run(0.2)

    def call(self, run: Run, options: bytes, name: str = "call") -> None:
        subtask = SubtaskRequest("start", "", options, b"1")
        tell(self.sim, run.host, StepAsked(run=run.order.run, call=next(_CALLS), name=name, subtask=subtask))
        self.run(0.5)

    def spend(self, run: Run, tokens: int) -> None:
        cost = {"priced_tokens": tokens, "micro_usd": 1000 * tokens}
        tell(self.sim, run.host, RunUsage(run=run.order.run, input_tokens=tokens, output_tokens=0, **cost))
        self.run(0.2)

    def suspend(self, run: Run, *questions: str) -> None:
        """Let a run end by waiting for questions. Later runs succeed."""
        waits = {"value": None, "error": "waiting", "lost": True, "suspended": Awaited(questions)}
        self.agents.ends = lambda one: waits if one is run else {}
        self.sim.world.run_until(lambda: run.ended is not None, 200 * SECOND)
        self.agents.takes = SECOND // 10
        self.run(0.5)

    def cut(self, name: str = "beta") -> None:
        self.sim.world.partition([self.sim[name]], [host for other, host in self.sim.hosts.items() if other != name])
