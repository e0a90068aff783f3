"""The routes of the web server, and the checks that every request passes first.

    GET  /login            logs in with the code of a login URL, or with a client certificate
    POST /v1/token         returns a token for a client certificate or the web UI's key
    POST /v1/<operation>   passed to the node, if `scopes.SCOPES` has it and the token allows it
    GET  /openapi.json
    GET  /, /page/<file>   the web UI

Responses have the same format as on the control socket.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from functools import partial
from importlib.resources import files
from pathlib import PurePath
from typing import TypeVar

import msgspec
import trio
from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route, Router
from starlette.types import ASGIApp, Message, Receive, Send
from starlette.types import Scope as Connection

from frontends.text.users import login_name
from frontends.web import openapi
from frontends.web.connections import MAX_CONNECTIONS
from frontends.web.logins import Logins
from frontends.web.own_operations import OWN_OPERATIONS
from frontends.web.readers import Peeking
from frontends.web.scopes import SCOPES, Scope
from lending.storage.file_routes import OPERATIONS as FILE_OPERATIONS
from mesh.api.routes import PREFIX, answer
from mesh.api.server import Limits
from mesh.protocol.commands import Failure, FailureKind
from zenmesh import Client
from zenmesh.client.async_call import AsyncCall
from zenmesh.client.restrictions import restricted_request
from zenmesh.client.session import session_of
from zenmesh.client.task import check_next_turn
from zenmesh.common.settings import offered_by
from zenmesh.common.version import client_refusal
from zenmesh.errors import UsageError, ZenmeshError, code_of

T = TypeVar("T")

MAX_BODY = Limits().body_bytes
LOGIN, TOKEN = "/login", f"{PREFIX}token"
HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "Cache-Control": "no-store",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}
_MAY_BEGIN_A_TURN = ("task/say", "task/answer")
_FREQUENT = ("task/submit", "task/wait")  # these share one connection to the node, and need no thread
_BODY_S = 60.0
_MEDIA_TYPES = {".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}


def page_files() -> dict[str, tuple[bytes, str]]:
    """Map the URL of each web UI file to its content and media type.

    The files are loaded once at startup, so serving them never touches the disk.
    """
    stored = {
        "/" if file.name == "index.html" else f"/page/{file.name}": (file.read_bytes(), media_type)
        for file in (files("frontends.web") / "page").iterdir()
        if (media_type := _MEDIA_TYPES.get(PurePath(file.name).suffix))
    }
    return stored | {"/page/settings.js": (_settings_module(), _MEDIA_TYPES[".js"])}


def _settings_module() -> bytes:
    """Return the JavaScript module that lists the settings for the new task form."""
    rows = [
        {"name": one.spelling("page"), "type": one.type.__name__, "help": one.help, "bounds": one.bounds}
        for one in offered_by("page")
    ]
    return f"export const SETTINGS = {json.dumps(rows)};\n".encode()


class App:
    """The ASGI application. It only accepts requests for the host names in `hosts`."""

    def __init__(self, node: Client, logins: Logins, hosts: Collection[str]) -> None:
        self._node = node
        self._peeking = Client(Peeking(node), restrictions="default")
        self._logins = logins
        self._hosts = hosts
        self._page = page_files()
        self._threads = trio.CapacityLimiter(MAX_CONNECTIONS)  # a long poll holds its thread
        self.routes = [
            Route(LOGIN, self._login),
            Route(TOKEN, self._token, methods=["POST"]),
            Route("/openapi.json", self._openapi),
            *(Route(PREFIX + name, partial(self._answer, name), methods=["POST"]) for name in OWN_OPERATIONS),
            *(
                Route(PREFIX + name, partial(self._forward, name), methods=["GET", "POST"])
                for name in SCOPES
                if name not in OWN_OPERATIONS
            ),
            *(Route(path, partial(self._file, path)) for path in self._page),
        ]
        self._router: ASGIApp = Router(self.routes, redirect_slashes=False)

    async def __call__(self, connection: Connection, receive: Receive, send: Send) -> None:
        if connection["type"] != "http":
            await send({"type": "websocket.close"})
            return

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        connection["app"] = self  # makes the router raise its 404 and 405 errors instead of responding
        request = Request(connection)
        try:
            self._check_site(request)
            self._authorize(request)
            if why := client_refusal(request.headers.get("user-agent", "")):
                raise HTTPException(400, why)
            await self._router(connection, receive, send_with_headers)
        except (HTTPException, ZenmeshError) as error:
            refusal = _refusal(request, error)
            if request.headers.get("content-length", "0") != "0":  # the body is unread: no keep-alive
                refusal.headers["Connection"] = "close"
            await refusal(connection, receive, send_with_headers)
        except ClientDisconnect:
            return

    def _check_site(self, request: Request) -> None:
        """Reject cross-site requests and unknown host names. Any port is accepted, so that SSH tunnels work."""
        host = request.headers.get("host", "").lower()
        name, _, port = host.rpartition(":")
        if (name if port.isdecimal() else host).strip("[]") not in self._hosts:
            raise HTTPException(421, "unknown host name: allow it with `zenmesh web --name`")
        if request.headers.get("origin") not in (None, f"{request.scope['scheme']}://{host}"):
            raise HTTPException(403, "cross-origin requests are not allowed")

    def _authorize(self, request: Request) -> None:
        """Reject a request that lacks the credentials for its path. Runs before routing, so no route can skip it."""
        path = request.scope["path"]
        if path in self._page:
            self._logins.require_for_page(request)
        elif path not in (LOGIN, TOKEN):  # these two are the logins
            needed = Scope.READ if path == "/openapi.json" else SCOPES.get(path.removeprefix(PREFIX))
            request.scope["granted"] = self._logins.require(request, needed or Scope.READ)
            if needed is None:
                raise HTTPException(
                    404, f"{path!r} is not available remotely: see /openapi.json for the supported operations"
                )

    async def _login(self, request: Request) -> Response:
        return self._logins.log_in(request)

    async def _token(self, request: Request) -> Response:
        return JSONResponse(self._logins.issue(request))

    async def _openapi(self, request: Request) -> Response:
        return JSONResponse(openapi.document())

    async def _file(self, path: str, request: Request) -> Response:
        content, media_type = self._page[path]
        return Response(content, media_type=media_type)

    async def _answer(self, name: str, request: Request) -> Response:
        result = await self._in_thread(partial(OWN_OPERATIONS[name].handler, self._peeking, await _body(request)))
        return JSONResponse({"ok": True, "result": result})

    async def _forward(self, name: str, request: Request) -> Response:
        method = "POST" if request.method == "POST" else "GET"
        node = self._peeking if request.scope["granted"] is Scope.READ else self._node
        asked = await _body(request)
        if name in _MAY_BEGIN_A_TURN and method == "POST":
            await self._in_thread(partial(_check_next_turn, self._peeking, asked))
        if name == "task/submit" and request.state.certificate is None:  # remote clients apply their own settings
            asked = await self._in_thread(partial(_restricted, self._peeking, asked))
        send = partial(node.request, method, PREFIX + name)
        if name == "task/answer":
            status, body = await self._in_thread(partial(_answer_as, send, asked, self._logins.name_of(request)))
        elif name in _FREQUENT and method == "POST" and node is self._node:
            status, body = await AsyncCall(partial(session_of(node).post_waiting, name, asked)).run()
        else:
            status, body = await self._in_thread(partial(send, asked))
        raw = name in FILE_OPERATIONS and status == 200
        return Response(body, status, media_type="application/octet-stream" if raw else "application/json")

    async def _in_thread(self, call: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=self._threads)  # type: ignore[call-arg]


def _restricted(node: Client, body: bytes) -> bytes:
    """Apply the restrictions in the user's settings file to a task that is submitted from the web UI."""
    try:
        fields = msgspec.json.decode(body, type=dict[str, object])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return body  # the node reports the invalid request
    bound = restricted_request(session_of(node), fields)
    if bound == fields:
        return body
    raw = msgspec.json.decode(body, type=dict[str, msgspec.Raw])  # re-encoding the input could round its numbers
    return msgspec.json.encode(bound | ({"input": raw["input"]} if "input" in raw else {}))


def _answer_as(send: Callable[[bytes], tuple[int, bytes]], body: bytes, grant: str | None) -> tuple[int, bytes]:
    """Send `task/answer` in the name of the client's grant. Without a grant, the default is the login name."""
    try:
        fields = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return send(body)  # the node reports the invalid request
    given = fields.pop("user", None)
    return send(msgspec.json.encode({**fields, "user": grant or given or login_name()}))


def _check_next_turn(node: Client, body: bytes) -> None:
    """Raise Rejected if a message is not allowed to start a new turn. `Task.say` applies the same rules.

    The web server performs this check because the node cannot read the user's ignore rules.
    """
    try:
        task = node.task(json.loads(body)["task"])
    except (ValueError, RecursionError, LookupError, TypeError, UsageError):
        return  # the node reports the invalid request
    check_next_turn(task)


async def _body(request: Request) -> bytes:
    too_large = HTTPException(413, f"the request body exceeds the limit of {MAX_BODY} bytes")
    if int(request.headers.get("content-length", 0)) > MAX_BODY:
        raise too_large
    body = bytearray()
    with trio.move_on_after(_BODY_S):
        async for part in request.stream():
            body += part
            if len(body) > MAX_BODY:
                raise too_large
        return bytes(body)
    raise HTTPException(408, f"timed out after {_BODY_S:.0f} s reading the request")


def _refusal(request: Request, error: HTTPException | ZenmeshError) -> Response:
    headers: Mapping[str, str] | None = None
    if isinstance(error, HTTPException):
        status, headers = error.status_code, error.headers
        if "text/html" in request.headers.get("accept", ""):  # a person reads this
            return PlainTextResponse(f"zenmesh: {error.detail}.", status, headers)
        kind = FailureKind.REJECTED if status in (401, 403) else FailureKind.USAGE
        _, body = answer(Failure(kind=kind, message=error.detail))
    else:
        kind = FailureKind(code_of(error))
        status, body = answer(Failure(kind=kind, message=error.coded_message, retry_after_s=error.retry_after_s))
    return JSONResponse(body, status, headers)
