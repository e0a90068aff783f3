"""Runs pydantic-ai's conformance suite for durable engines, with the real `Task` and the simulated borrower."""

from __future__ import annotations

import itertools

import anyio.to_thread
import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

from zenmesh.agent import agent
from zenmesh.contrib.pydantic_ai import ZenmeshDurability
from zenmesh.testing.attempts import Execution, Submission


class Engine:
    name = "zenmesh"

    def __init__(self) -> None:
        self._executions: list[Execution] = []

    def durability(self):
        return ZenmeshDurability()

    async def run(self, assistant, prompt):
        async def work(task):
            return (await assistant.run(prompt)).output

        empty = {"input": None, "saved": None, "files": {}, "after": (), "agents": {}}
        return await self._execute(
            Submission(agent=agent()(work), key="", allow=Exception, max_steps=100, **empty), {}
        )

    async def recover(self, run, *, after=None):
        first = self._executions[int(run.id)]
        return await self._execute(first.submission, dict(itertools.islice(first.steps.items(), after)))

    async def _execute(self, submission, steps):
        self._executions.append(execution := Execution(submission))
        for (once, name), step in steps.items():
            execution.store(once, name, step)
        run = await anyio.to_thread.run_sync(execution.execute)
        names = [name for _, name in execution.steps]
        return EngineRun(str(len(self._executions) - 1), run.error or run.result, names)


class TestZenmesh(DurableEngineSuite):
    @pytest.fixture
    def anyio_backend(self):
        return "asyncio"

    @pytest.fixture
    def engine(self):
        return Engine()
