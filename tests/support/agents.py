"""Runs agents without a node: tests send orders and wait for reports.

async with working(tmp_path, python(SPEAKER, mode=Mode.LINES)) as driver:
    ended = await driver.work("test-1", {"lang": "de"})
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import trio

from bootstrap.daemon.pools import CALL_SERVER
from lending.agents.pool import Agents
from lending.common.threads import joining_threads
from lending.protocol.effects.agent_io import (
    AgentReady,
    AnswerStep,
    FreezeRun,
    Mode,
    Pool,
    ReportAgents,
    RunCopied,
    RunEnded,
    RunTask,
    StepAsked,
    StopRun,
)
from lending.sandbox.sandbox import Sandbox
from lending.storage.chunks import ChunkStore
from tests.support.needs import found_sandbox, require
from zenmesh.agent_contract import HISTORY

Body = TypeVar("Body", bound=msgspec.Struct)

PATIENCE_S = 90.0

# A prelude for agents in JSON lines: `say` writes a line, and `tasks` yields the node's messages.
SPEAKER = """
import json, os, sys, time
def say(op, **members): print(json.dumps({"op": op, **members}), flush=True)
def heard():
    for line in sys.stdin: yield json.loads(line)
say("ready", version=1)
"""


def python(code: str, **settings: Any) -> Pool:
    """Return a pool whose agents run the Python source `code`."""
    return Pool(**{"type": "test", "command": (sys.executable, "-I", "-S", "-c", code), **settings})


def speaker(code: str, **settings: Any) -> Pool:
    """Like `python`, with `SPEAKER` as a prelude."""
    return python(SPEAKER + code, mode=Mode.LINES, **settings)


def shell(mode: Mode = Mode.ONCE, **settings: Any) -> Pool:
    """Return a pool whose agents run their input as a shell script in the task's directory, for `AgentDriver.script`.
    $STATE names the state directory, and $OUT the directory whose files go back to the borrower."""
    if mode is Mode.ONCE:
        return Pool(**{"type": "test", "command": ("sh", "-c", "STATE=$ZENMESH_STATE OUT=$PWD exec sh"), **settings})
    code = """
import subprocess
for line in heard():
    if line["op"] == "task":
        env = {**os.environ, "STATE": line["state"], "OUT": line["out"]}
        ran = subprocess.run("sh", input=line["input"], cwd=line["dir"], env=env, stdout=subprocess.PIPE, text=True)
        say("result", task=line["id"], value=ran.stdout.strip())
"""
    return speaker(code, **settings)


def bubblewrap(*hidden: Path) -> Sandbox:
    """Return the real sandbox, or skip the test if this machine has none."""
    require("sandbox")
    return replace(found_sandbox(), hidden=hidden)


async def eventually(condition: Callable[[], object]) -> None:
    """Poll until `condition` holds."""
    with trio.fail_after(PATIENCE_S):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.01)


class AgentDriver:
    """Gives orders to agents and keeps what they report."""

    def __init__(self, agents: Agents, chunks: ChunkStore) -> None:
        self.agents = agents
        self.chunks = chunks
        self.reports: list[msgspec.Struct] = []
        self.history: list[msgspec.Struct] = []  # all reports; `heard` drops none of these
        self.answers_history = False  # whether it plays a borrower that has no history of any task
        self._more = trio.Event()
        self._runs = 0

    def report(self, body: msgspec.Struct) -> None:
        self.reports.append(body)
        self.history.append(body)
        self._more.set()
        if self.answers_history and isinstance(body, StepAsked) and body.name.startswith(HISTORY):
            self.order(AnswerStep(run=body.run, call=body.call))

    def order(self, order: msgspec.Struct) -> None:
        """Pass an order to its worker, as the node loop does."""
        self.agents.workers[type(order)](order)

    async def heard(self, kind: type[Body], **fields: object) -> Body:
        """Wait for the next report of this kind with these fields, and return it. Earlier reports are dropped."""
        with trio.fail_after(PATIENCE_S):
            while True:
                while self.reports:
                    body = self.reports.pop(0)
                    if isinstance(body, kind) and all(getattr(body, name) == fields[name] for name in fields):
                        return body
                self._more = trio.Event()
                await self._more.wait()

    def begin(self, agent: str, value: object = None, **fields: Any) -> str:
        """Give a free agent a task. Return the run's name."""
        self._runs += 1
        names = {"run": f"r{self._runs}", "task": f"t{self._runs}", "key": f"k{self._runs}"}
        self.order(RunTask(**{"agent": agent, "input": msgspec.json.encode(value), **names, **fields}))
        return str(fields.get("run", names["run"]))

    async def ended(self, run: str) -> RunEnded:
        return await self.heard(RunEnded, run=run)

    async def work(self, agent: str, value: object = None, **fields: Any) -> RunEnded:
        """Wait until an agent is free, have it work on a task, and wait for the end."""
        await self.heard(AgentReady, agent=agent)
        return await self.ended(self.begin(agent, value, **fields))

    async def result(self, agent: str, value: object = None, **fields: Any) -> Any:
        """Like `work`, but require success and decode the result."""
        ended = await self.work(agent, value, **fields)
        assert ended.value is not None, ended
        return msgspec.json.decode(ended.value)

    async def start(self, agent: str, value: object = None, **fields: Any) -> str:
        """Wait for a new report of a free agent, and give it a task. Return the run's name."""
        self.reports.clear()
        self.order(ReportAgents())
        await self.heard(AgentReady, agent=agent)
        return self.begin(agent, value, **fields)

    async def script(self, text: str, agent: str = "test-1", **fields: Any) -> RunEnded:
        """Have an agent of a `shell` pool run a script."""
        return await self.ended(await self.start(agent, input=text.encode(), raw=True, **fields))

    async def printed(self, text: str, agent: str = "test-1", **fields: Any) -> str:
        """Run a script that must succeed, and return its output."""
        ended = await self.script(text, agent, **fields)
        assert ended.value is not None, ended
        return str(msgspec.json.decode(ended.value))

    async def freeze(self, run: str) -> bytes:
        """Stop a run for a move, and return its checkpoint."""
        self.order(FreezeRun(run=run))
        copied = await self.heard(RunCopied, run=run, final=True)
        assert not copied.error, copied
        return copied.root

    def stop(self, run: str) -> None:
        self.order(StopRun(run=run))


@asynccontextmanager
async def working(directory: Path, *pools: Pool, sandbox: Sandbox | None = None) -> AsyncIterator[AgentDriver]:
    """Run the agents of `pools` during the block, and yield their driver."""
    driver: AgentDriver
    chunks = ChunkStore(directory / "chunks")
    agents = Agents(pools, directory / "agents", lambda body: driver.report(body), chunks, sandbox, CALL_SERVER)
    driver = AgentDriver(agents, chunks)
    async with joining_threads(), trio.open_nursery() as nursery:
        nursery.start_soon(agents.run)
        yield driver
        nursery.cancel_scope.cancel()
