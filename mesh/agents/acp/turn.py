"""One turn of a conversation: start the vendor's agent, open or load its session, and prompt it.

The agent keeps its history in its home, which is the task's state directory. A small record beside it names the
session, and the task of a turn that has not ended. Both travel with the conversation.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, cast

import acp
import msgspec
from acp import schema
from acp.client.connection import ClientSideConnection

from mesh.agents.acp.background import leftovers, running_commands
from mesh.agents.acp.prompts import new_session
from mesh.agents.acp.transcript import Transcript

RECORD = ".zenmesh-conversation.json"
START_S = 120.0  # until the agent has a session
CANCEL_S = 2.5  # for it to end a turn
LINGER_S = 0.3  # for it to exit when its input ends
EXIT_S = 2.0  # for it to save its history and exit
_POLL_S = 0.01
LOG_BYTES = 2000
MAX_MESSAGE = 64 * 1024 * 1024

UNKNOWN_OUTCOME = (
    "Your last turn was interrupted, and all processes that it had started have ended. If a tool call was under way, "
    "its outcome is unknown, whatever its result says: check the files before you repeat it."
)
_CLIENT = schema.ClientCapabilities(
    session=schema.ClientSessionCapabilities(notices=schema.NoticeCapabilities()),  # else warnings are in the answer
    field_meta={"terminal_output": True},  # the output of commands while they run, and their exit status
)
_UNFINISHED = {
    "max_tokens": "the model's answer reached its length limit",
    "max_turn_requests": "the agent reached its limit of model requests in one turn",
    "refusal": "the model refused the request",
    "cancelled": "the agent cancelled the turn",
}


class TurnFailed(Exception):
    """The turn has no answer. The message is for the borrower."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Agent:
    """The vendor's program, the mode of its sessions, and the place of the lender's project."""

    command: tuple[str, ...]
    mode: str = ""
    knows: str = ""
    rewinds: bool = False  # `session/cancel` drops the whole turn from its history, so it is killed instead


class _Record(msgspec.Struct):
    session: str = ""
    turns: int = 0  # that have ended
    unfinished: str = ""  # the task of a turn that has not
    last: str = ""  # the task of the last turn: an agent may end a turn that its node takes for lost


@asynccontextmanager
async def started(agent: Agent, transcript: Transcript, work: str, home: str) -> AsyncIterator[ClientSideConnection]:
    """Run the agent's process. Raises TurnFailed for all that goes wrong with it."""
    with tempfile.TemporaryFile() as log:  # agents print much that matters only when they fail
        try:
            async with _connected(agent, transcript, work, home, log) as connection:
                yield connection
        except TurnFailed:
            log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_BYTES))
            sys.stderr.buffer.write(log.read(LOG_BYTES))
            sys.stderr.buffer.flush()
            raise


@asynccontextmanager
async def _connected(
    agent: Agent, transcript: Transcript, work: str, home: str, log: IO[bytes]
) -> AsyncIterator[ClientSideConnection]:
    try:
        process = await asyncio.create_subprocess_exec(
            *agent.command,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=log,
            cwd=work,
            env={**os.environ, "HOME": home, "PWD": work},
            limit=MAX_MESSAGE,
            process_group=0,
        )
    except OSError as error:
        raise TurnFailed(f"{agent.command[0]} cannot start in the sandbox: {error.strerror}") from None
    assert process.stdin is not None, "it is a pipe"
    connection = acp.connect_to_agent(cast(acp.Client, transcript), process.stdin, process.stdout)
    try:
        yield connection
    except acp.RequestError as error:
        raise TurnFailed(f"the agent failed: {_explained(error)}") from None
    except asyncio.CancelledError:
        if agent.rewinds:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        raise
    except ConnectionError:
        raise TurnFailed("the agent exited before it answered") from None
    except TimeoutError:
        raise TurnFailed("the agent does not answer in the Agent Client Protocol") from None
    finally:
        process.stdin.close()
        await _end_group(process.pid)
        with suppress(ConnectionError):
            await connection.close()


async def _end_group(group: int) -> None:
    """Wait for all processes of the agent, because a child may still write the history. Insist if they stay."""
    with suppress(ProcessLookupError):
        for patience, insisting in ((LINGER_S, signal.SIGTERM), (EXIT_S, signal.SIGKILL)):
            for _ in range(round(patience / _POLL_S)):
                os.killpg(group, 0)
                await asyncio.sleep(_POLL_S)
            os.killpg(group, insisting)


async def take_turn(
    agent: Agent,
    transcript: Transcript,
    *,
    task: str,
    prompt: str,
    work: str,
    home: str,
    notes: Sequence[str] = (),
    repeats: bool = True,
) -> str:
    """Return the agent's answer. Raises TurnFailed. A turn that is cancelled can be taken again, anywhere.

    `notes` are the node's words to the agent. With `repeats`, the prompt is the same in all attempts at `task`.
    """
    record = _load(home)
    async with started(agent, transcript, work, home) as connection:
        async with asyncio.timeout(START_S):
            hello = await connection.initialize(protocol_version=acp.PROTOCOL_VERSION, client_capabilities=_CLIENT)
            can = (hello.agent_capabilities or schema.AgentCapabilities()).session_capabilities
            can = can or schema.SessionCapabilities()
            record.session = await _open_session(connection, can, record, work)
            if agent.mode:
                await connection.set_session_mode(session_id=record.session, mode_id=agent.mode)
        text = await transcript.commands.message(prompt, [*notes, *_notes(agent, record, task if repeats else None)])
        record.unfinished = record.last = task
        _save(record, home)
        before = running_commands()
        try:
            reason = await _prompt(agent, connection, transcript, record.session, text)
            transcript.warning = leftovers(before)
        finally:
            if can.close is not None:
                with suppress(TimeoutError, ConnectionError, acp.RequestError):
                    await asyncio.wait_for(connection.close_session(session_id=record.session), EXIT_S)
    _save(_Record(record.session, record.turns + 1, last=task), home)
    if reason != "end_turn":
        raise TurnFailed(_UNFINISHED.get(reason, reason))
    if transcript.failed:
        raise TurnFailed(f"the agent failed: {transcript.answer}")
    return transcript.answer or (f"{transcript.commands.used} is done." if transcript.commands.used else "")


def _notes(agent: Agent, record: _Record, task: str | None) -> list[str]:
    notes = []
    if agent.knows and not record.turns:
        notes.append(f"The project that you are asked about is in {agent.knows}. You can read it, but not change it.")
    if record.unfinished:
        notes.append(UNKNOWN_OUTCOME)
    if task in (record.unfinished, record.last):
        notes.append("Go on with this request, and keep the work that is already done:")
    return notes


async def _open_session(
    connection: ClientSideConnection, can: schema.SessionCapabilities, record: _Record, work: str
) -> str:
    if record.session:
        try:
            if can.resume is not None:
                await connection.resume_session(session_id=record.session, cwd=work, mcp_servers=[])
            else:
                await connection.load_session(session_id=record.session, cwd=work, mcp_servers=[])
        except acp.RequestError as error:
            if record.turns:  # else the first turn was cut before the agent had saved anything
                raise TurnFailed(f"the agent cannot load the conversation: {_explained(error)}") from None
        else:
            return record.session
    return await new_session(connection, can, work)


async def _prompt(
    agent: Agent, connection: ClientSideConnection, transcript: Transcript, session: str, text: str
) -> str:
    """Return the reason why the turn stopped."""
    transcript.live = True
    blocks = [schema.TextContentBlock(type="text", text=text)]
    answer = asyncio.ensure_future(connection.prompt(session_id=session, prompt=[*blocks]))
    try:
        return (await asyncio.shield(answer)).stop_reason
    except asyncio.CancelledError:
        transcript.live = False
        with suppress(TimeoutError, ConnectionError, acp.RequestError):
            if not agent.rewinds:
                await connection.cancel(session_id=session)
                await asyncio.wait_for(answer, CANCEL_S)
        raise
    finally:
        transcript.flush()
        transcript.live = False


def _explained(error: acp.RequestError) -> str:
    details = error.data.get("details") or error.data.get("message") if isinstance(error.data, dict) else error.data
    return f"{error}: {details}" if details else str(error)


def _load(home: str) -> _Record:
    try:
        return msgspec.json.decode(Path(home, RECORD).read_bytes(), type=_Record)
    except FileNotFoundError:
        return _Record()
    except (OSError, ValueError):
        raise TurnFailed("an earlier turn damaged the record of this conversation; start a new one") from None


def _save(record: _Record, home: str) -> None:
    new = Path(home, f"{RECORD}.new")
    new.write_bytes(msgspec.json.encode(record))
    new.replace(Path(home, RECORD))
