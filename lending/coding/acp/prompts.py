"""Prepares prompts and sessions: handles slash commands, and stops the agent from generating a session title."""

from __future__ import annotations

import asyncio
import difflib
import re
from collections.abc import Sequence
from contextlib import suppress

import acp
from acp import schema
from acp.client.connection import ClientSideConnection

from zenmesh.coding.presets.preset import PLAIN_ACP, SESSION_TITLE, Dialect

CHOOSING = ("/model", "/effort")  # an agent's commands that change the option of that name
ANNOUNCE_S = 5.0  # how long an agent has to announce its commands, which it does just after opening a session

McpServer = schema.HttpMcpServer

_FIRST_NAME = re.compile(r"\s*/([\w:-]+)(\s|\Z)")
_ONLY_A_NAME = re.compile(r"(/[\w:-]+) ?(\n|\Z)")


class Commands:
    """The slash commands that an agent has announced."""

    def __init__(self) -> None:
        self.used = ""  # the command that the current prompt begins with, if any
        self._names: set[str] = set()
        self._announced = asyncio.Event()

    def announce(self, names: set[str]) -> None:
        self._names = names
        self._announced.set()

    def lack(self, prompt: str) -> bool:
        """Return True if the prompt starts with a slash command that the agent has not announced."""
        return (found := _FIRST_NAME.match(prompt)) is not None and found[1] not in self._names

    async def refusal(self, prompt: str) -> str:
        """Return an error message if the prompt's first line is just an unknown slash command, or "" if not."""
        if (found := _ONLY_A_NAME.match(prompt)) is None or await self._has(name := found[1]):
            return ""
        near = difflib.get_close_matches(name, [f"/{one}" for one in sorted(self._names)], n=1, cutoff=0.8)
        hint = f"Did you mean {near[0]}?" if near else "To send it as a message, start it with a space."
        return f"This agent has no command {name}, so nothing was sent to the model. {hint}"

    async def _has(self, command: str) -> bool:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._announced.wait(), ANNOUNCE_S)
        return command[1:] in self._names

    async def message(self, prompt: str, notes: Sequence[str]) -> str:
        """Join the node's notes and the prompt into one message for the agent.

        If the prompt is a slash command that the agent supports, the notes are omitted, because the agent would treat
        them as the command's arguments. If any other prompt starts with a slash, such as "/health returns 500", some
        text is always added before it. Without that text, the agent would discard the prompt as an unknown command.
        """
        self.used = ""
        if prompt.lstrip().startswith("/"):
            if await self._has(prompt.split()[0]):
                self.used = prompt.split()[0]
                # The chat sends a command's arguments on a new line.
                if prompt.startswith(broken := f"{self.used} \n"):
                    prompt = f"{self.used} {prompt.removeprefix(broken)}"
                return prompt.lstrip()
            notes = notes or ["The request:"]
        return "\n\n".join([*notes, prompt])


async def new_session(
    connection: ClientSideConnection,
    can: schema.SessionCapabilities,
    work: str,
    servers: Sequence[McpServer] = (),
    dialect: Dialect = PLAIN_ACP,
) -> schema.NewSessionResponse:
    """Open a session with a fixed title, so that the agent does not ask a model to generate one."""
    session = await connection.new_session(cwd=work, mcp_servers=[*servers], **dialect.session_meta)
    if can.title is not None:
        with suppress(acp.RequestError):
            await connection.set_session_title(session_id=session.session_id, title=SESSION_TITLE)
    return session
