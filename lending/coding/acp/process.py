"""Start a vendor's agent, connect to it, and shut it down gracefully so that it saves its history."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from string import Template
from subprocess import Popen
from typing import cast

import acp
from acp.client.connection import ClientSideConnection

from lending.coding.acp.vendor import Spawned
from zenmesh.coding.presets import declared_by, dialect_of
from zenmesh.coding.presets.preset import Ability, Dialect

LINGER_S = 0.3  # the time to exit after its input closes, before SIGTERM
EXIT_S = 2.0  # the time to save its history after SIGTERM, before SIGKILL
_POLL_S = 0.01
LOG_BYTES = 2000
MAX_MESSAGE = 64 * 1024 * 1024


class TurnFailed(Exception):
    """Raised when a turn ends without an answer. The message is shown to the borrower."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Agent:
    """The settings for starting a third-party coding agent.

    `command` is the agent's command line, and `mode` is its ACP session mode. If the agent answers questions about
    the lender's project, `knows` is the path of a read-only copy of that project.
    """

    command: tuple[str, ...]
    mode: str = ""
    knows: str = ""
    preset: str = ""
    model_variables: Mapping[str, str] = field(default_factory=dict)  # templates with $model that select the model

    @property
    def dialect(self) -> Dialect:
        return dialect_of(self.preset)

    @property
    def rewinds(self) -> bool:
        """Whether this agent erases a turn from its history when the turn is cancelled.

        To preserve that history, the adapter stops such an agent by killing it.
        """
        return self.dialect.rewinds

    def may(self, ability: Ability) -> bool:
        """Return True if zenmesh's preset for this agent declares `ability`.

        The capabilities that the agent itself advertises over ACP are not considered.
        """
        return ability in declared_by(self.preset)

    def variables(self, model: str) -> dict[str, str]:
        """Return the environment variables that select `model`. Without a model, the lender's default applies."""
        templates = self.model_variables if model else {}
        return {name: Template(text).safe_substitute(model=model) for name, text in templates.items()}


@asynccontextmanager
async def started(
    agent: Agent, transcript: object, work: str, home: str, model: str = "", preloaded: Spawned | None = None
) -> AsyncIterator[ClientSideConnection]:
    """Run the agent's process, with `transcript` as its ACP client. Raises TurnFailed if the agent fails.

    A `preloaded` process is reused if it is still running and has the required environment. If not, it is killed and
    a new process is started.
    """
    environment = {**os.environ, **agent.variables(model), "HOME": home, "PWD": work}
    if preloaded is not None and (preloaded.environment != environment or preloaded.process.poll() is not None):
        preloaded.kill()
        preloaded = None
    try:
        spawned = preloaded or Spawned(agent.command, environment)
    except OSError as error:
        raise TurnFailed(f"{agent.command[0]} cannot start in the sandbox: {error.strerror}") from None
    with spawned.log as log:
        try:
            async with _connected(agent, cast(acp.Client, transcript), spawned.process) as connection:
                yield connection
        except TurnFailed:
            log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_BYTES))
            sys.stderr.buffer.write(log.read(LOG_BYTES))
            sys.stderr.buffer.flush()
            raise


@asynccontextmanager
async def _connected(agent: Agent, client: acp.Client, process: Popen[bytes]) -> AsyncIterator[ClientSideConnection]:
    loop, reader = asyncio.get_running_loop(), asyncio.StreamReader(limit=MAX_MESSAGE)
    try:
        reading, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), process.stdout)
        writing, flow = await loop.connect_write_pipe(asyncio.streams.FlowControlMixin, process.stdin)
    except asyncio.CancelledError:
        await _end_group(process)
        raise
    writer = asyncio.StreamWriter(writing, flow, None, loop)
    connection = acp.connect_to_agent(client, writer, reader, use_unstable_protocol=True)
    try:
        yield connection
    except acp.RequestError as error:
        raise TurnFailed(f"the agent failed: {explained(error)}") from None
    except asyncio.CancelledError:
        if agent.rewinds:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        raise
    except ConnectionError:
        raise TurnFailed("the agent exited before it answered") from None
    except TimeoutError:
        raise TurnFailed("the agent did not respond with valid Agent Client Protocol messages") from None
    finally:
        writer.close()
        await _end_group(process)
        with suppress(ConnectionError):
            await connection.close()
        reading.close()


async def _end_group(process: Popen[bytes]) -> None:
    """Wait for the agent's whole process group to exit, since a child process may still be saving the history.

    Processes that do not exit in time receive SIGTERM, then SIGKILL.
    """
    with suppress(ProcessLookupError):
        for patience, number in ((LINGER_S, signal.SIGTERM), (EXIT_S, signal.SIGKILL)):
            for _ in range(round(patience / _POLL_S)):
                process.poll()  # until it is reaped, it counts as a member of its group
                os.killpg(process.pid, 0)
                await asyncio.sleep(_POLL_S)
            os.killpg(process.pid, number)


def explained(error: acp.RequestError) -> str:
    """Format an agent's error together with its details."""
    details = error.data.get("details") or error.data.get("message") if isinstance(error.data, dict) else error.data
    return f"{error}: {details}" if details else str(error)
