"""The ACP agent that an editor connects to. It dispatches each protocol request to its session."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Coroutine, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Any, cast

import acp
from acp import schema
from acp.connection import StreamDirection, StreamEvent

from bootstrap.version import VERSION
from frontends.coding.acp import commands, markdown, notes
from frontends.coding.acp.editor import Editor
from frontends.coding.acp.session import Connect, Session
from zenmesh import UsageError, ZenmeshError
from zenmesh.client.async_client import in_thread

PAGE = 50  # sessions per page
MENU_S = 0.2  # Zed drops an update that comes too soon after the answer that opens its session

_CAPABILITIES = {
    "loadSession": True,
    "promptCapabilities": {"image": True, "embeddedContext": True},
    # `close` is not advertised: Zed sends it on exit, and it would have to cancel the turn.
    "sessionCapabilities": {"list": {}},
}


class Agent:
    """Serves one editor. `chosen` contains the options for new sessions. The editor's MCP servers are ignored."""

    def __init__(self, connect: Connect, chosen: Mapping[str, str], no_settings: bool = False) -> None:
        self._connect, self._chosen, self._no_settings = connect, chosen, no_settings
        self._sessions: dict[str, Session] = {}
        self._background: set[asyncio.Task[None]] = set()
        self._prompts: dict[str, str] = {}  # request ID -> session, for each pending prompt
        self._has_forms, self._has_labels = False, True

    def on_connect(self, connection: acp.Client) -> None:
        self._connection = connection

    def observe(self, event: StreamEvent) -> None:
        """Watch the raw ACP messages, and stop the running turn if the editor cancels its prompt request.

        The editor does this by sending `$/cancel_request`. The prompt's handler cannot stop the turn itself, because
        the handler is also cancelled when the editor exits, and it cannot tell the two cases apart.
        """
        method, params, id_ = (event.message.get(name) for name in ("method", "params", "id"))
        if event.direction is StreamDirection.OUTGOING:
            if method is None:
                self._prompts.pop(repr(id_), None)
        elif isinstance(params, dict):
            if method == "session/prompt":
                self._prompts[repr(id_)] = str(params.get("sessionId"))
            elif method == "$/cancel_request":
                self._cancel(self._prompts.get(repr(params.get("requestId")), ""))

    async def initialize(
        self,
        protocol_version: int,
        client_capabilities: schema.ClientCapabilities | None = None,
        client_info: schema.Implementation | None = None,
        **_: object,
    ) -> schema.InitializeResponse:
        forms = client_capabilities and client_capabilities.elicitation
        self._has_forms = forms is not None and forms.form is not None
        # CodeCompanion labels every allow button "Accept", and gives all of them the same key.
        self._has_labels = not (client_info and client_info.name.startswith("CodeCompanion"))
        return schema.InitializeResponse(
            protocol_version=acp.PROTOCOL_VERSION,
            agent_capabilities=schema.AgentCapabilities.model_validate(_CAPABILITIES),
            agent_info=schema.Implementation(name="zenmesh", title="zenmesh", version=VERSION),
            auth_methods=[],
            field_meta={"steering": {"supported": True}},
        )

    async def new_session(self, cwd: str, **_: object) -> schema.NewSessionResponse:
        id_ = os.urandom(16).hex()
        with _as_request_error():
            state = await self._open(id_, cwd, notes.Note(chosen=dict(self._chosen)))
        return schema.NewSessionResponse(session_id=id_, **state)

    async def load_session(self, cwd: str, session_id: str, **_: object) -> schema.LoadSessionResponse:
        with _as_request_error():
            return schema.LoadSessionResponse(**await self._open(session_id, cwd, notes.recall(session_id)))

    async def list_sessions(
        self, cwd: str | None = None, cursor: str | None = None, **_: object
    ) -> schema.ListSessionsResponse:
        def page(start: int) -> list[Any]:
            with self._connect() as client:
                rows = (row for row in client.conversations(directory=cwd) if row.get("directory"))
                return list(islice(rows, start, start + PAGE + 1))

        with _as_request_error():
            if cursor and not (cursor.isdecimal() and len(cursor) < 10):
                raise UsageError("invalid cursor")
            rows = await in_thread(lambda: page(int(cursor or 0)))
        sessions = [
            schema.SessionInfo(
                session_id=notes.session_of(row["id"]),
                cwd=cwd or row["directory"],
                title=markdown.label(row["title"]),
                updated_at=datetime.fromtimestamp(row["updated_ms"] / 1000, UTC).isoformat(timespec="seconds"),
            )
            for row in rows[:PAGE]
        ]
        more = str(int(cursor or 0) + PAGE) if len(rows) > PAGE else None
        return schema.ListSessionsResponse(sessions=sessions, next_cursor=more)

    async def set_config_option(
        self, config_id: str, session_id: str, value: object, **_: object
    ) -> schema.SetSessionConfigOptionResponse:
        with _as_request_error():
            options = self._session(session_id).choose(config_id, value)
        return schema.SetSessionConfigOptionResponse(config_options=options)

    async def set_session_mode(self, session_id: str, mode_id: str, **_: object) -> schema.SetSessionModeResponse:
        with _as_request_error():
            session = self._session(session_id)
            session.options.choose("mode", mode_id)
        session.tell_options()
        await session.editor.flush()
        return schema.SetSessionModeResponse()

    async def prompt(self, session_id: str, prompt: list[object], **_: object) -> schema.PromptResponse:
        with _as_request_error():
            ended = await self._session(session_id).prompt(prompt)
        return schema.PromptResponse(stop_reason="end_turn" if ended else "cancelled")

    async def cancel(self, session_id: str, **_: object) -> None:
        self._cancel(session_id)

    def _cancel(self, session_id: str) -> None:
        if session := self._sessions.get(session_id):
            session.cancel()

    async def ext_method(self, method: str, params: dict[str, Any]) -> dict[str, Any]:
        """Handle `session/steering`, an ACP extension for sending a message to a running turn.

        Claude Code and Codex use the same extension. If no turn is running, the message normally starts a new turn.
        The editor can opt out of this, and resend the message as a prompt itself.
        """
        if method != "session/steering":
            raise acp.RequestError.method_not_found(f"_{method}")
        request = schema.PromptRequest.model_validate(params)
        with _as_request_error():
            session = self._session(request.session_id)
            if await session.steer([*request.prompt]):
                return {"outcome": "injected"}
        match request.field_meta:
            case {"steering": {"idleBehavior": "promptRequired"}}:
                return {"outcome": "promptRequired"}
        self._start(_prompt_in_background(session, [*request.prompt]))
        return {"outcome": "startedNewTurn"}

    async def _open(self, id_: str, cwd: str, note: notes.Note) -> dict[str, Any]:
        if not os.path.isabs(cwd) or "\0" in cwd:
            raise UsageError("the working directory must be an absolute path")
        editor = Editor(self._connection, id_, has_forms=self._has_forms, has_labels=self._has_labels)
        session = Session(id_, Path(cwd), note, editor, self._connect, self._no_settings)
        options = await session.open()
        if (earlier := self._sessions.get(id_)) is not None:
            (session if earlier.is_busy else earlier).close()
        if earlier is None or not earlier.is_busy:  # otherwise a cancel would miss the running prompt
            self._sessions[id_] = session
        self._start(_send_menu(editor))
        return {"config_options": options, "modes": session.options.modes()}

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        self._background.add(task := asyncio.create_task(work))
        task.add_done_callback(self._background.discard)

    def _session(self, id_: str) -> Session:
        if id_ not in self._sessions:
            raise UsageError("this session is not open")
        return self._sessions[id_]


async def _prompt_in_background(session: Session, blocks: list[object]) -> None:
    """Run a prompt in the background.

    Errors are shown as messages in the editor, because there is no pending request to return them to.
    """
    try:
        await session.prompt(blocks)
    except ZenmeshError as error:
        session.editor.note(markdown.document(str(error)).strip())
        await session.editor.flush()


async def _send_menu(editor: Editor) -> None:
    await asyncio.sleep(MENU_S)
    editor.update(commands.listed())
    await editor.flush()


@contextmanager
def _as_request_error() -> Iterator[None]:
    """Convert a ZenmeshError into an error reply for the editor. The text is escaped, since it may quote a lender."""
    try:
        yield
    except ZenmeshError as error:
        code = -32602 if isinstance(error, UsageError) else -32603
        raise acp.RequestError(code, markdown.document(str(error)).strip()) from None


def serve(connect: Connect, chosen: Mapping[str, str], no_settings: bool = False) -> None:
    """Serve ACP on standard input and output until the editor disconnects. Other output goes to standard error."""

    async def run() -> None:
        reader, writer = await acp.stdio_streams(limit=acp.core.DEFAULT_STDIO_BUFFER_LIMIT_BYTES)
        sys.stdout = sys.stderr
        agent = Agent(connect, chosen, no_settings)
        await acp.run_agent(cast(acp.Agent, agent), writer, reader, observers=[agent.observe])

    with suppress(ConnectionError):
        asyncio.run(run())
