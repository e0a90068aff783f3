"""Saves checkpoints while a coding agent is working, in case its machine is lost permanently."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from lending.agents.context import LOGGER, Report
from lending.agents.run.run_files import RunFiles
from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import RunSaved
from lending.workspaces.workspace import Tell
from wire.errors import ZenmeshError

SAVE_S = 15.0  # the minimum interval between checkpoints
SAVE_SHARE = 10  # the interval is also at least this many times the duration of the last checkpoint
SAVE_TRIES = 4


async def save_meanwhile(
    run: str, files: RunFiles, pack_changes: Callable[[Tell], Awaitable[bytes | None]], report: Report
) -> None:
    """Take periodic checkpoints until cancelled, and report each checkpoint that differs from the last."""
    took, last = 0.0, None
    while True:
        await trio.sleep(max(SAVE_S, SAVE_SHARE * took))
        began = trio.current_time()
        if (saved := await checkpoint(run, files, pack_changes)) is not None and saved != last:
            report(last := saved)
        took = trio.current_time() - began


async def checkpoint(
    run: str, files: RunFiles, pack_changes: Callable[[Tell], Awaitable[bytes | None]]
) -> RunSaved | None:
    """Pack the agent's history and changes so far. Return None if no consistent checkpoint can be taken now."""
    with suppress(ZenmeshError, OSError):
        if (state := await _still_history(files)) is not None:
            return RunSaved(run=run, files=await pack_changes(LOGGER.debug), state=state)
    return None


async def _still_history(files: RunFiles) -> bytes | None:
    """Pack the agent's history repeatedly until two consecutive copies match, to get a consistent copy.

    Return None if the history is still changing after `SAVE_TRIES` copies.
    """
    last = await in_thread(files.pack_state, LOGGER.debug)
    for _ in range(SAVE_TRIES - 1):
        if (state := await in_thread(files.pack_state, LOGGER.debug)) == last:
            return state
        last = state
    return None
