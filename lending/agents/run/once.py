"""Runs plain programs as agents: one process per task, with the input on stdin and the result on stdout."""

from __future__ import annotations

import re
from tempfile import SpooledTemporaryFile
from typing import IO

import msgspec
import trio
from msgspec.structs import replace

from lending.agents.context import LOGGER, MAX_VALUE, AgentContext, is_json
from lending.agents.run.run import Run
from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import AgentGone, AgentReady, RunEnded, RunProgress, RunTask
from lending.sandbox.processes import Ended, Process
from wire.errors import ZenmeshError
from zenmesh import files

TELL_S = 1.0  # the interval between progress reports
LOOK_S = 5.0  # the interval between checks for a missing program
MAX_OUTPUT = 1 << 30  # the maximum size of output that is sent as a file
_READY = re.compile(rb'\{"op":\s*"ready"')


class OnceAgent:
    """An agent that starts a new process for each task, and runs one task at a time."""

    def __init__(self, place: AgentContext) -> None:
        self.context = place
        self.run: Run | None = None
        self.ready: AgentReady | None = None  # the report to send while the agent is idle

    def begin(self, order: RunTask) -> None:
        """Start a task. The agent must be idle."""
        self.run, self.ready = Run(order, self.context), None
        self.context.changes.notify()

    async def live(self) -> None:
        """Run tasks until the agent is retired."""
        context = self.context
        if reason := context.setup.obstacle():
            LOGGER.error("agent %s: %s", context.name, reason)
            context.report(AgentGone(agent=context.name, reason=reason))
            while context.setup.obstacle() and not context.retired:  # wait until the program is installed
                await context.pause(LOOK_S)
        await context.host.launcher.open()
        await in_thread(context.workspace.reset)
        while not context.retired:
            self.ready = AgentReady(agent=context.name, type=context.pool.type)
            context.report(self.ready)
            await context.changes.until(lambda: self.run or context.retired)
            if self.run is not None:
                context.log.begin()
                if await self.run.open():
                    await self._work(self.run)
                await self.run.check()
                await self.run.finish()
                self.run = None
                await in_thread(context.workspace.reset)

    async def _work(self, run: Run) -> None:
        context, order = self.context, run.order
        trace = order.trace.variables if order.trace else {}
        try:
            process = await context.start(
                run.services, ZENMESH_TASK=order.task, ZENMESH_KEY=order.key, ZENMESH_EPOCH=str(order.epoch), **trace
            )
        except OSError as error:
            context.count_failure()
            run.cannot_begin(error)
            return
        with SpooledTemporaryFile(MAX_VALUE, dir=str(context.workspace.side)) as output:
            try:
                async with run.attended(process, process.terminate), trio.open_nursery() as readers:
                    readers.start_soon(self._read, run, process, output)
                    readers.start_soon(context.log_errors, process, run.live.write)
                    async with trio.open_nursery() as helpers:
                        helpers.start_soon(self._feed, run, process)
                        if not order.is_request:  # the caller of a hosted agent receives the note, but not the log
                            helpers.start_soon(self._report_progress, order)
                        ended = await process.wait()
                        helpers.cancel_scope.cancel()
            finally:
                await process.close()
            context.log.flush()
            await self._conclude(run, ended, output)

    async def _feed(self, run: Run, process: Process) -> None:
        """Stream the input to the program, with backpressure."""
        if run.order.input_files is None:
            await process.send(run.order.input)
        else:
            try:
                parts = files.read_file(run.order.input_files, self.context.host.chunks)
                while part := await in_thread(next, parts, b""):
                    await process.send(part)
            except (ZenmeshError, OSError) as error:
                run.abort(f"cannot read the input: {self.context.workspace.without_paths(str(error))}")
                return  # the program must not see EOF after partial input
        process.close_input()
        await process.pump()

    async def _read(self, run: Run, process: Process, output: IO[bytes]) -> None:
        limit = min(MAX_OUTPUT, run.caps.size)
        is_text = True
        async for part in process.output:
            if output.tell() + len(part) > limit:
                run.stop(f"the program's output exceeds {limit} bytes: write files instead")
                output.truncate(min(output.tell(), MAX_VALUE))
                process.kill()
                return
            output.write(part)
            if is_text := is_text and b"\0" not in part:
                run.live.write("stdout", part)

    async def _conclude(self, run: Run, ended: Ended, output: IO[bytes]) -> None:
        """Set the run's outcome from the program's exit status and output.

        The exact output is attached to the outcome, unless the borrower can reconstruct it from the JSON result.
        """
        output.seek(0)
        head = output.read(MAX_VALUE + 1)
        outcome = self._outcome_of(run, ended, head)
        outcome = replace(outcome, exit_status=None if ended.failure else ended.status)
        value = outcome.value or b""
        if not outcome.lost and not (value and _printed(value) == head):
            if len(value) + len(head) <= MAX_VALUE:
                outcome = replace(outcome, output=head)
            else:
                output.seek(0)
                root = await in_thread(files.pack_file, "output", output, self.context.host.chunks)
                outcome = replace(outcome, output_files=root)
        run.outcome = outcome

    def _outcome_of(self, run: Run, ended: Ended, head: bytes) -> RunEnded:
        """Return the outcome of a program that has exited. `head` is the beginning of the program's output."""
        log, name = self.context.log, run.order.run
        if run.reason:
            return RunEnded(run=name, error=run.reason, lost=run.aborted)
        if _READY.match(head) and not (_READY.match(run.order.input) or run.order.input_files):
            return RunEnded(
                run=name, error='the program uses the JSON-lines contract: set mode = "lines" in its pool'
            )
        if ended.status != 0 or ended.failure:
            cause = log.last
            if not log.tail():  # many tools print their errors to stdout
                log.write(head[-4000:])
                log.flush()
            error = ": ".join(filter(None, (str(ended), cause or log.last)))
            if is_lost := bool(ended.failure or ended.killer):
                self.context.count_failure()
            return RunEnded(run=name, error=error, lost=is_lost)
        if len(head) <= MAX_VALUE and len(value := as_json(head)) <= MAX_VALUE:
            return RunEnded(run=name, value=value)
        return RunEnded(run=name, value=b"null")

    async def _report_progress(self, order: RunTask) -> None:
        """Periodically report the program's latest line of standard error as the task's progress, until cancelled."""
        reported = ""
        while True:
            await trio.sleep(TELL_S)
            if (note := self.context.log.current_line) != reported:
                reported = note
                self.context.report(RunProgress(run=order.run, permille=0, note=note))


def as_json(output: bytes) -> bytes:
    """Convert a program's output to JSON. Non-JSON output becomes a JSON string, with trailing newlines removed."""
    if is_json(output):
        return output.strip()
    return msgspec.json.encode(output.decode(errors="replace").rstrip("\r\n"))


def _printed(value: bytes) -> bytes:
    """Return the program output that the borrower would reconstruct from a result value."""
    return (msgspec.json.decode(value, type=str).encode() if value.startswith(b'"') else value) + b"\n"
