"""A test editor: a client of the Agent Client Protocol that records all updates and gives scripted answers."""

from __future__ import annotations

import asyncio
import os
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import acp
from acp import schema
from rich.markdown import Markdown

from lending.protocol.common.task_events import escaped

PATIENCE_S = 120
Json = dict[str, Any]


def plain(model: Any) -> Json:
    return dict(model.model_dump(mode="json", by_alias=True, exclude_none=True))


def words(text: str) -> schema.TextContentBlock:
    return schema.TextContentBlock(text=text)


def link(uri: str) -> schema.ResourceContentBlock:
    return schema.ResourceContentBlock(name="a file", uri=uri)


def embedded(uri: str, text: str) -> schema.EmbeddedResourceContentBlock:
    return schema.EmbeddedResourceContentBlock(resource=schema.TextResourceContents(uri=uri, text=text))


def image(data: str) -> schema.ImageContentBlock:
    return schema.ImageContentBlock(data=data, mime_type="image/png")


def active(text: str) -> list[str]:
    """Return the HTML, links, images and control characters that a parser finds in Markdown."""
    tokens = [one for token in Markdown(text).parsed for one in (token, *(token.children or ()))]
    kinds = ("html_block", "html_inline", "link_open", "image")
    return [one.type for one in tokens if one.type in kinds or escaped(one.content) != one.content]


class Screen:
    """The editor's UI. `replies` lists the buttons to press and the form values to enter. After them, it rejects."""

    def __init__(self, *replies: str | Json | Callable[[], str]) -> None:
        self.replies = deque(replies)
        self.updates: list[Json] = []
        self.asked: list[Json] = []
        self._changed = asyncio.Event()

    async def session_update(self, session_id: str, update: Any, **_: object) -> None:
        self.updates.append(plain(update))
        self._changed.set()

    async def request_permission(self, session_id: str, tool_call: Any, options: list[Any], **_: object) -> Any:
        self.asked.append({**plain(tool_call), "buttons": [one.name for one in options]})
        reply = self.replies.popleft() if self.replies else options[-1].name
        name = reply() if callable(reply) else reply
        (chosen,) = (one.option_id for one in options if one.name == name)
        return schema.RequestPermissionResponse(outcome=schema.AllowedOutcome(option_id=chosen))

    async def create_elicitation(self, message: str, mode: Any, **_: object) -> Any:
        self.asked.append({"message": message, **plain(mode.requested_schema)})
        if not self.replies:
            return schema.CancelElicitationResponse()
        return schema.AcceptElicitationResponse.model_validate({"content": self.replies.popleft()})

    def of(self, kind: str) -> list[Json]:
        return [one for one in self.updates if one["sessionUpdate"] == kind]

    def text(self, kind: str = "agent_message_chunk") -> str:
        return "".join(one["content"]["text"] for one in self.of(kind))

    def calls(self) -> list[Json]:
        """The tool calls with all their updates."""
        calls = {one["toolCallId"]: dict(one) for one in self.of("tool_call")}
        for update in self.of("tool_call_update"):
            calls[update["toolCallId"]] |= update
        return list(calls.values())

    async def until(self, holds: Callable[[], object]) -> None:
        while not holds():
            self._changed.clear()
            await self._changed.wait()


@asynccontextmanager
async def editor(screen: Screen, home: Path, *options: str, forms: bool = False) -> AsyncIterator[Any]:
    """Run `zenmesh acp` for `home`, and yield the connection. Assert that it exits with 0 and an empty stderr."""
    environment = {**os.environ, "ZENMESH_HOME": str(home), "XDG_STATE_HOME": f"{home}.state"}
    command = str(Path(sys.executable).with_name("zenmesh")), "acp", *options
    able = {"fs": {"readTextFile": True, "writeTextFile": True}, "terminal": True}
    able |= {"elicitation": {"form": {}}} if forms else {}
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
    process = await asyncio.create_subprocess_exec(*command, env=environment, **pipes)
    try:
        async with asyncio.timeout(PATIENCE_S):
            async with acp.connect_to_agent(
                screen, process.stdin, process.stdout, use_unstable_protocol=True
            ) as agent:
                await agent.initialize(protocol_version=1, client_capabilities=schema.ClientCapabilities(**able))
                yield agent
            process.stdin.close()
            assert ((await process.communicate())[1].decode(), process.returncode) == ("", 0)
    finally:
        if process.returncode is None:
            process.kill()
            sys.stderr.write((await process.communicate())[1].decode())


async def say(agent: Any, session: str, text: str, *blocks: Any) -> str:
    """Send a prompt, and return the turn's stop reason."""
    return str((await agent.prompt(session_id=session, prompt=[words(text), *blocks])).stop_reason)
