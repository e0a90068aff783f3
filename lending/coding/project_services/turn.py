"""Runs the services during one turn of a coding agent. The adapter calls this, inside the sandbox."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

STOP_S = 3.0  # shorter than the time that the node gives a turn to stop
MAX_OUTPUT = 8000  # bytes
_UNTIL_CLOSED = ("sh", "-c", "echo ready; read -r _")


class Started(NamedTuple):
    """The result of starting a turn's services."""

    pid: int  # the ancestor of all service processes
    failure: str  # the log of the service that did not become ready; empty if all are ready


@asynccontextmanager
async def running(prefix: Sequence[str], directory: str) -> AsyncIterator[Started]:
    """Start the project's services, wait until they are ready, and stop them when the block exits.

    `prefix` is the command prefix that `script.around` returned.
    """
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *prefix, *_UNTIL_CLOSED, stdin=pipe, stdout=pipe, stderr=pipe, cwd=directory, start_new_session=True
    )
    assert process.stdin and process.stdout and process.stderr, "stdin, stdout and stderr must all be pipes"  # noqa: PT018
    reports = asyncio.create_task(_pass_on(process.stderr))
    try:
        is_ready = await process.stdout.readline()
        yield Started(process.pid, "" if is_ready else await reports or "failed to start the services")
    finally:
        process.stdin.close()
        try:
            await asyncio.wait([reports], timeout=STOP_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


async def _pass_on(reports: asyncio.StreamReader) -> str:
    """Copy the service script's output to standard error, so that the borrower sees it.

    Return the last part of that output.
    """
    tail = b""
    while part := await reports.read(MAX_OUTPUT):
        sys.stderr.buffer.write(part)
        sys.stderr.buffer.flush()
        tail = (tail + part)[-MAX_OUTPUT:]
    return tail.decode(errors="replace").strip()
