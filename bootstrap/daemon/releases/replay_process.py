"""The process that replays stored tasks with a worker's code, for a deployment and for `zenmesh task replay`.

It has the pool's sandbox, environment and resource limits, but no allowed hosts, no model gateway and no task socket.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import trio

from bootstrap.daemon.releases.startup import MAX_OUTPUT, START_S, add_startup_hint, scratch_agent, summarize_errors
from bootstrap.daemon.worker_code import function_of
from lending.agents.context import AgentContext
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.processes import Process
from lending.sandbox.sandbox import Sandbox
from wire.errors import UsageError
from zenmesh import files
from zenmesh.agent_contract import read_revision
from zenmesh.client.stored_steps import TaskSource, unpack_files
from zenmesh.common.launch import DRY_RUN

TASK_S = 90.0  # for one task; a strict replay may wait 30 s for a step


class ReplayProcess:
    """Replays one task at a time. The process starts with the first task, and again if a task ends or blocks it."""

    def __init__(self, context: AgentContext, inbox: Path) -> None:
        self.revision = 1  # that of the worker, once it has started
        self._context = context
        self._inbox = inbox  # for a task's files; it is read-only in a closed sandbox
        self._process: Process | None = None
        self._output = self._errors = b""

    async def replay(self, stored: Mapping[str, Any], source: TaskSource) -> dict[str, Any]:
        """Return the fields of a `ReplayedTask`. Raises UsageError if the worker cannot be imported."""
        stored = await trio.to_thread.run_sync(unpack_files, stored, source, self._inbox / "task")
        if stored["unavailable"]:
            return {"outcome": "unchecked", "reason": stored["unavailable"]}
        line = json.dumps({**stored, "is_hosted": bool(self._context.pool.hosted)}).encode() + b"\n"
        answer = await self._exchange(self._process or await self.start(), line, TASK_S)
        if answer is None:
            last_line = self._read_errors().rpartition("\n")[2]
            why = f"the worker would exit, or run for {TASK_S:.0f} s outside its steps ({last_line})"
            return {"outcome": "fails", "reason": why}
        if answer["is_last"]:
            await self.stop()
        return answer

    async def stop(self) -> None:
        if (process := self._process) is not None:
            self._process = None
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
            await process.close()

    async def start(self) -> Process:
        """Start the process, and wait until it is ready. Raises UsageError if the worker cannot be imported."""
        context, pool = self._context, self._context.pool
        program = context.setup.program(context.workspace, {"ZENMESH_AGENT": context.name, DRY_RUN: "1"})
        self._output = self._errors = b""
        process = self._process = await context.host.launcher.start(program)
        if (ready := await self._exchange(process, b"", START_S)) is None:
            problem = summarize_errors(self._read_errors())
            problem = add_startup_hint(problem, is_confined=pool.confined, is_declared=pool.declared)
            raise UsageError(f"failed to import {function_of(pool.command)[0]}: {problem}")
        self.revision = read_revision(ready.get("revision"))
        return process

    async def _exchange(self, process: Process, line: bytes, seconds: float) -> dict[str, Any] | None:
        """Send a line, and return the answer. Without one, stop the process and return None."""
        answer = None
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_errors, process)
                await process.send(line)
                if (answer := await self._read_answer(process)) is None:
                    process.kill()
                else:
                    nursery.cancel_scope.cancel()
        if answer is None:
            await self.stop()
        return answer

    async def _read_answer(self, process: Process) -> dict[str, Any] | None:
        async for part in process.output:
            *lines, self._output = (self._output + part).split(b"\n")
            for line in lines:
                if (start := line.find(b'{"op": "')) >= 0:  # a .pth file may have printed something
                    with suppress(ValueError):
                        return dict(json.loads(line[start:]))
        return None

    async def _keep_errors(self, process: Process) -> None:
        async for part in process.errors:
            self._errors = self._errors[-MAX_OUTPUT:] + part

    def _read_errors(self) -> str:
        return self._errors.decode(errors="replace").strip() or "no error output"


@asynccontextmanager
async def replay_process(pool: Pool, sandbox: Sandbox) -> AsyncIterator[ReplayProcess]:
    """Yield a process for a pool that has a release. Raises OSError."""
    async with AsyncExitStack() as stack:
        stack.callback(files.remove, inbox := Path(tempfile.mkdtemp(prefix="zenmesh-replay-")))
        pool = replace(pool, readable=(*pool.readable, str(inbox)), allow_hosts=(), concurrency=1)
        context = stack.enter_context(scratch_agent(pool, sandbox))
        stack.push_async_callback(context.host.launcher.close)
        stack.push_async_callback((process := ReplayProcess(context, inbox)).stop)
        yield process
