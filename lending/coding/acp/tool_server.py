"""Serves tools to the vendor's agent, using the Model Context Protocol (MCP) over HTTP on the sandbox's loopback.

The server runs in threads of the adapter, so it needs neither a separate process nor an executable in the sandbox. It
never initiates a message: each request is one POST, and each response is one JSON object.

An agent in an open pool shares the machine's loopback interface, which other users and web pages can also reach. Each
request must therefore carry a random token that only the agent is given. On Linux, the connection must also belong to
the current user, because Claude Code exposes the token in its command line.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import os
import secrets
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from typing import Any

from acp import schema

from lending.coding.acp.memory_tools import Json, Tool, call_node
from lending.coding.acp.project_tools import READ_ONLY, ProjectTools, tools_of
from zenmesh.common.waiting import Abandoned, abandoned
from zenmesh.errors import UsageError, ZenmeshError

NAME = "zenmesh"
# The first is the default if a client requests an unknown version.
VERSIONS = ("2025-06-18", "2025-03-26", "2025-11-25")
MAX_REQUEST = 1 << 20  # bytes
_TYPES = {"string": str, "integer": int}
_NO_SUCH_METHOD = {"code": -32601, "message": "method not found"}


def project_tools() -> dict[str, Tool]:
    """Return the methods of `ProjectTools` as tools, by name."""
    tools = {}
    for name, method in tools_of(ProjectTools(call_node)).items():
        required, optional = Json(), Json()
        for parameter in inspect.signature(method, eval_str=True).parameters.values():
            schemas = required if parameter.default is parameter.empty else optional
            schemas[parameter.name] = {"type": "integer" if parameter.annotation is int else "string"}
        tools[name] = Tool(inspect.getdoc(method) or "", required, optional, method, writes=name not in READ_ONLY)
    return tools


@contextmanager
def serving(tools: Mapping[str, Tool], meta: Json) -> Iterator[schema.HttpMcpServer]:
    """Serve `tools` during this block, and yield the server's address for the agent.

    Each tool is advertised with `meta` as its `_meta` field. This requires a running event loop.
    """
    loop = asyncio.get_running_loop()
    with _Server(tools, meta) as server:
        loop.add_reader(server, server.handle_request)
        try:
            url = f"http://127.0.0.1:{server.server_address[1]}/mcp"
            token = schema.HttpHeader(name="Authorization", value=server.authorization)
            yield schema.HttpMcpServer(type="http", name=NAME, url=url, headers=[token])
        finally:
            loop.remove_reader(server)


class _Server(ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 64  # a model may call many tools concurrently
    timeout = 0  # `handle_request` must not block the event loop

    def __init__(self, tools: Mapping[str, Tool], meta: Json) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.tools, self.meta = tools, meta
        self.authorization = f"Bearer {secrets.token_hex(16)}"
        self._running: dict[str, threading.Event] = {}  # by request ID: the event that cancels the request

    def answer(self, request: Json) -> Json | None:
        """Handle an MCP request and return its result, or None if its method is unknown.

        The client can cancel the request while it is running, by sending a cancellation notification (see `notify`).
        """
        id_ = repr(request["id"])
        self._running[id_] = cancelled = threading.Event()
        abandoned.set(cancelled)  # each request has its own thread, and therefore its own context
        try:
            return _result(self.tools, self.meta, request)
        finally:
            self._running.pop(id_, None)

    def notify(self, notification: Json) -> None:
        """Handle a notification. Only cancellations have an effect."""
        match notification:
            case {"method": "notifications/cancelled", "params": {"requestId": id_}}:
                if cancelled := self._running.get(repr(id_)):
                    cancelled.set()

    def verify_request(self, request: object, client_address: Any) -> bool:
        return sys.platform != "linux" or is_own_connection(client_address[1], self.server_address[1])


def is_own_connection(from_port: int, to_port: int) -> bool:
    """Return True if the client socket of this loopback connection is open and belongs to the current user."""
    loopback = f"{int.from_bytes(bytes([127, 0, 0, 1]), sys.byteorder):08X}"
    calling, called = (f"{loopback}:{port:04X}" for port in (from_port, to_port))
    rows = (line.split() for table in Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines()[1:])
    return any(
        local.endswith(calling) and remote.endswith(called) and int(user) == os.geteuid() and inode != "0"
        for _, local, remote, _, _, _, _, user, _, inode, *_ in rows
    )


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    timeout = 30  # seconds until an idle client is disconnected

    def handle(self) -> None:
        with suppress(ConnectionError):  # the turn was interrupted
            super().handle()

    def log_message(self, *_: object) -> None:
        """Log nothing, because the borrower sees the adapter's standard error."""

    def do_GET(self) -> None:
        """Reject the request for a server-to-client event stream, as MCP permits."""
        self._send(HTTPStatus.METHOD_NOT_ALLOWED)

    def do_POST(self) -> None:
        try:
            size = int(self.headers.get("content-length", ""))
            request = json.loads(self.rfile.read(size)) if 0 <= size <= MAX_REQUEST else None
        except (ValueError, RecursionError):
            request = None
        shown = self.headers.get("authorization", "")
        if not secrets.compare_digest(shown.encode(), self.server.authorization.encode()):
            self._send(HTTPStatus.FORBIDDEN)  # after 401, a client would begin OAuth
        elif not isinstance(request, dict):
            self._send(HTTPStatus.BAD_REQUEST)
        elif "id" not in request:
            self.server.notify(request)
            self._send(HTTPStatus.ACCEPTED)
        else:
            result = self.server.answer(request)
            outcome = {"error": _NO_SUCH_METHOD} if result is None else {"result": result}
            self._send(HTTPStatus.OK, json.dumps({"jsonrpc": "2.0", "id": request["id"], **outcome}).encode())

    def _send(self, status: HTTPStatus, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def _result(tools: Mapping[str, Tool], meta: Json, request: Json) -> Json | None:
    match request:
        case {"method": "initialize", "params": {"protocolVersion": wanted}}:
            return {
                "protocolVersion": wanted if wanted in VERSIONS else VERSIONS[0],
                "capabilities": {"tools": {}},
                "serverInfo": {"name": NAME, "version": "1"},
            }
        case {"method": "ping"}:
            return {}
        case {"method": "tools/list"}:
            return {"tools": [_described(name, tool) | {"_meta": meta} for name, tool in tools.items()]}
        case {"method": "tools/call", "params": {"name": str(name)} as call} if name in tools:
            try:
                text, failed = tools[name].run(**_checked(tools[name], call.get("arguments") or {})), False
            except ZenmeshError as error:
                text, failed = str(error), True
            except Abandoned:
                text, failed = "the tool call was cancelled", True
            return {"content": [{"type": "text", "text": text}], "isError": failed}
    return None


def _described(name: str, tool: Tool) -> Json:
    return {
        "name": name,
        "description": tool.description,
        "inputSchema": {"type": "object", "properties": tool.required | tool.optional, "required": [*tool.required]},
        "annotations": {"readOnlyHint": not tool.writes},
    }


def _checked(tool: Tool, arguments: object) -> Json:
    """Validate a call's arguments and return those that `tool` accepts. Raises UsageError, which the model sees."""
    known = tool.required | tool.optional
    given = {name: arguments.get(name) for name in known} if isinstance(arguments, dict) else dict.fromkeys(known)
    given = {name: value for name, value in given.items() if value is not None or name in tool.required}
    for name, value in given.items():
        if type(value) is not _TYPES[known[name]["type"]]:
            raise UsageError(f"this tool requires `{name}` as a JSON {known[name]['type']}")
    return given
