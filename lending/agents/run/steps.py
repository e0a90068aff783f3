"""Commands that the node runs for a task in its pool's sandbox: git, and the project's setup and check.

Each command has access to the same files as the agent, and has the same environment variables, limits and allowed
hosts. The command starts in the task's directory.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

import trio

from lending.agents.context import QUIET_S, AgentContext
from lending.protocol.effects.agent_io import Mode
from lending.sandbox.processes import READ_BYTES, Ended, Process
from lending.sandbox.program import Setup
from lending.workspaces.workspace import Workspace

Show = Callable[[bytes], object]  # receives standard output and standard error, in pieces


async def run_step(context: AgentContext, command: Sequence[str], show: Show) -> Ended:
    """Run a command in the sandbox, and return how it ended. Cancelling kills it. Raises OSError.

    The command uses the lender's system rather than the project's image, because an image may lack git.
    """
    async with started(context, command, context.workspace, context.shared.setup) as process:
        return await follow(process, show)


@asynccontextmanager
async def started(
    context: AgentContext, command: Sequence[str], space: Workspace, setup: Setup | None = None
) -> AsyncIterator[Process]:
    """Run `command` in the sandbox, in the workspace `space` and with no input. Raises OSError.

    `setup` defaults to the agent's. All of the command's processes are killed when the block exits.
    """
    setup = setup or context.setup
    in_task = ("sh", "-c", 'cd "$0" && exec "$@" 2>&1', str(context.view.task), *command)
    bridged = setup.launch(mode=Mode.ONCE, command=in_task).command
    process = await context.host.launcher.start(setup.program(space, context.trust, bridged))
    try:
        process.close_input()
        await process.pump()
        yield process
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.wait()
        await process.close()


async def follow(process: Process, show: Show) -> Ended:
    """Pass the process's output to `show` until the process exits, and return its exit status as an `Ended`."""

    async def read(stream: trio.abc.ReceiveStream) -> None:
        async for part in stream:
            show(part)
            if len(part) > READ_BYTES // 2:
                await trio.sleep(QUIET_S)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read, process.output)
        nursery.start_soon(read, process.errors)  # errors from the sandbox itself
        nursery.start_soon(process.wait)  # start waiting now: the disk limit needs the supervisor's reports
    return await process.wait()
