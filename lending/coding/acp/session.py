"""An ACP session with a vendor's agent. The agent's process is reused when a turn continues the previous one."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, Protocol

import acp
import msgspec
from acp import schema
from acp.client.connection import ClientSideConnection

from lending.coding.acp.attachments import Block
from lending.coding.acp.options import Opened, Options
from lending.coding.acp.process import EXIT_S, Agent, TurnFailed, explained, started
from lending.coding.acp.prompts import Commands, McpServer, new_session
from lending.coding.acp.record import Record
from lending.coding.acp.vendor import Spawned
from zenmesh.coding.presets.preset import Ability

START_S = 120.0  # the timeout for the agent to start and open a session

_CLIENT = schema.ClientCapabilities(
    # Without this, warnings appear in the answer.
    session=schema.ClientSessionCapabilities(notices=schema.NoticeCapabilities()),
    # Without this, the agent asks no questions.
    elicitation=schema.ElicitationCapabilities(form=schema.ElicitationFormCapabilities()),
    field_meta={"terminal_output": True},  # the output of commands while they run, and their exit status
)


class Listener(Protocol):
    """The interface that handles the agent's updates, permission requests and questions during a turn."""

    async def update(self, update: object) -> None:
        """Handle a session update."""

    async def permit(
        self, call: schema.ToolCallUpdate, options: list[schema.PermissionOption]
    ) -> schema.RequestPermissionResponse:
        """Decide whether a tool call may run."""

    async def ask(self, message: str, form: dict[str, Any], *, waits: bool) -> dict[str, Any]:
        """Ask the borrower to fill in `form`, a JSON schema, and return the values.

        If `waits` is False, the agent keeps working instead of waiting for the values.
        """


class Session:
    """The ACP client that the agent calls. It starts the agent when a turn needs it."""

    connection: ClientSideConnection  # these three attributes are set while the session is open
    options: Options
    _hello: schema.InitializeResponse

    def __init__(self, agent: Agent, preloaded: Spawned | None = None) -> None:
        self.agent = agent
        self._preloaded = preloaded  # for the first turn
        self.id = ""  # empty while the session is closed
        self.is_new = False  # True if the current turn started a new history
        self.commands = Commands()
        self.listener: Listener | None = None
        self._stack = AsyncExitStack()
        self._inputs: object = None  # the settings and history that the process had after the last turn
        self._replayed: list[str] = []  # the user's messages in a history that is being loaded

    @property
    def accepts(self) -> schema.PromptCapabilities:
        """Return the content types that a prompt may contain in addition to text."""
        can = self._hello.agent_capabilities
        return (can and can.prompt_capabilities) or schema.PromptCapabilities()

    @property
    def takes_tools(self) -> bool:
        """Whether the agent can use the adapter's tool server."""
        can = self._hello.agent_capabilities
        return bool(can and can.mcp_capabilities and can.mcp_capabilities.http)

    @asynccontextmanager
    async def turn(self, record: Record, work: str, home: str, model: str) -> AsyncIterator[None]:
        """Open or reuse the session described by `record` for the duration of this block.

        An exception in the block stops the agent's process. Errors from the agent are raised as TurnFailed.
        """
        variables = self.agent.variables(model)
        if self._inputs != (msgspec.json.encode(record), work, home, variables) or not await self._responds():
            await self.close()
        self.is_new = False
        try:
            if not self.id:
                await self._open(record, work, home, model)
            yield
        except BaseException as error:
            await self.close(error)
            raise
        self._inputs = msgspec.json.encode(record), work, home, variables
        if not (self.agent.dialect.saves_each_turn or self._meta("savesEachTurn")):
            await self.close()  # this agent may write its history only when it exits

    async def close(self, error: BaseException | None = None) -> None:
        """Stop the agent's process, letting it save its history. Raises TurnFailed if `error` came from the agent."""
        session, self.id, self._inputs = self.id, "", None
        if session and self._can.close is not None:
            with suppress(TimeoutError, ConnectionError, acp.RequestError):
                await asyncio.wait_for(self.connection.close_session(session_id=session), EXIT_S)
        await self._stack.__aexit__(type(error) if error else None, error, None)

    async def steer(self, blocks: list[Block]) -> bool:
        """Add a message to the running turn. Return False if the agent did not accept it."""
        if not self.steers:
            return False
        prompt = [block.model_dump(by_alias=True, exclude_none=True) for block in blocks]
        when_idle = {"steering": {"idleBehavior": "promptRequired"}}  # or it would start an untracked turn
        try:
            answer = await self.connection.ext_method(
                "session/steering", {"sessionId": self.id, "prompt": prompt, "_meta": when_idle}
            )
        except acp.RequestError:
            return False
        return isinstance(answer, dict) and answer.get("outcome") == "injected"

    @property
    def steers(self) -> bool:
        """Whether the agent accepts messages during a turn."""
        steering = self._meta("steering")
        return self.agent.may(Ability.STEER) and isinstance(steering, dict) and steering.get("supported") is True

    # methods that the agent calls

    async def session_update(self, update: object, **_: Any) -> None:
        match update:
            case schema.AvailableCommandsUpdate(available_commands=commands):
                self.commands.announce({command.name for command in commands})
            case schema.UserMessageChunk(content=schema.TextContentBlock(text=text)) if not self.id:
                self._replayed.append(text)
        if self.id:
            self.options.take(update)
        if self.listener is not None:
            await self.listener.update(update)

    async def request_permission(
        self, tool_call: schema.ToolCallUpdate, options: list[schema.PermissionOption], **_: Any
    ) -> schema.RequestPermissionResponse:
        """Pass a permission request to the running turn. Between turns, deny it."""
        if self.listener is None:
            return schema.RequestPermissionResponse(outcome=schema.DeniedOutcome(outcome="cancelled"))
        return await self.listener.permit(tool_call, options)

    async def create_elicitation(self, message: str, mode: object, **meta: Any) -> dict[str, Any]:
        """Pass the agent's form to the borrower, and return the reply. The agent may keep working in the meantime."""
        form = getattr(mode, "requested_schema", None)
        if self.listener is None or form is None or not self.agent.may(Ability.QUESTIONS):
            return {"action": "decline"}
        dialect = self.agent.dialect
        message, fields = dialect.plain_form(message, form.model_dump(by_alias=True, exclude_none=True))
        content = await self.listener.ask(message, fields, waits=not dialect.async_meta(meta))
        return {"action": "accept", "content": content}

    # opening the session

    @property
    def _can(self) -> schema.SessionCapabilities:
        can = self._hello.agent_capabilities
        return (can and can.session_capabilities) or schema.SessionCapabilities()

    def _meta(self, name: str) -> object:
        return (self._hello.field_meta or {}).get(name)

    async def _responds(self) -> bool:
        """Ping the agent, and return True if it answers. The error "no such method" counts as an answer."""
        try:
            await asyncio.wait_for(self.connection.ext_method("zenmesh/ping", {}), EXIT_S)
        except acp.RequestError:
            return True
        except (TimeoutError, ConnectionError):
            return False
        return True

    async def _open(self, record: Record, work: str, home: str, model: str) -> None:
        self.commands = Commands()
        preloaded, self._preloaded = self._preloaded, None
        process = started(self.agent, self, work, home, model, preloaded)
        self.connection = await self._stack.enter_async_context(process)
        work = _below(work, record.start_in) if self.agent.dialect.resumes_anywhere else work
        async with asyncio.timeout(START_S):
            await self._initialize()
            servers = [self._serve_tools(record)] if record.has_tools and self.takes_tools else []
            opened = await self._load(record, work, servers) if record.session else None
            if opened is None:
                opened = await new_session(self.connection, self._can, work, servers, self.agent.dialect)
                record.session, record.heard, self.is_new = opened.session_id, {}, True
        self.id = record.session
        self.options = Options(self.connection, self.id, opened, self.agent.mode, self.agent.dialect)

    async def _initialize(self) -> None:
        method, client = self.agent.dialect.sign_in, _CLIENT
        if method:
            client = _CLIENT.model_copy(update={"auth": schema.AuthCapabilities(field_meta={method: True})})
        self._hello = await self.connection.initialize(acp.PROTOCOL_VERSION, client_capabilities=client)
        if any(offered.id == method for offered in self._hello.auth_methods or ()):
            with suppress(acp.RequestError):  # optional: the session works without it
                await self.connection.authenticate(method_id=method)

    def _serve_tools(self, record: Record) -> McpServer:
        """Serve zenmesh's tools until the session closes.

        The tool modules are imported lazily, so a turn without tools does not load them.
        """
        from lending.coding.acp.memory_tools import memory_tools
        from lending.coding.acp.tool_server import project_tools, serving

        tools = project_tools() if record.project_tools else {}
        if record.memory_prefix:
            tools |= memory_tools(record.memory_prefix)
        return self._stack.enter_context(serving(tools, self.agent.dialect.tool_meta))

    async def _load(self, record: Record, work: str, servers: list[McpServer]) -> Opened | None:
        """Load the agent's saved session. Return None if the first turn was interrupted before anything was saved.

        `record.heard` lists the messages that were delivered to the agent. After an interrupted turn, some of those
        messages may be missing from the agent's history. The missing messages are removed from `record.heard`.
        """
        can, self._replayed = self._hello.agent_capabilities, []
        doubts = bool(record.unfinished and record.heard and can and can.load_session)
        load = self.connection.load_session if doubts or self._can.resume is None else self.connection.resume_session
        try:
            opened: Opened = await load(session_id=record.session, cwd=work, mcp_servers=[*servers])
        except acp.RequestError as error:
            if record.turns:
                raise TurnFailed(f"the agent failed to load the conversation: {explained(error)}") from None
            return None  # the first turn was interrupted before the agent saved anything
        if doubts:
            await self._responds()  # a round trip: the replay's last updates are handled by then
            history = "".join(self._replayed)
            record.heard = {id_: begins for id_, begins in record.heard.items() if begins in history}
        self._replayed = []
        return opened


def _below(work: str, directory: str) -> str:
    """Return the path of `directory` inside `work`, or `work` itself if that subdirectory does not exist."""
    return inner if directory and os.path.isdir(inner := f"{work}/{directory}") else work
