"""The ASGI middleware that authenticates each A2A request and enforces the limits on requests."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from a2a.server.request_handlers.response_helpers import build_error_response
from a2a.utils.errors import ContentTypeNotSupportedError
from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from frontends.a2a.tokens import Tokens
from wire.errors import ConfigError
from wire.types import MIB

CALL = "zenmesh.call"  # the key of a request's `Call` in its ASGI scope
MAX_BODY = MIB
BODY_S = 30.0
RECHECK_S = 1.0  # how often an open request's token is checked

JSON, A2A_JSON = "application/json", "application/a2a+json"
_STATUS_NAMES = {401: "UNAUTHENTICATED", 408: "DEADLINE_EXCEEDED", 429: "RESOURCE_EXHAUSTED", 503: "UNAVAILABLE"}
_LOGGER = logging.getLogger("zenmesh.a2a")


class HttpError(Exception):
    """A failure that is reported with an HTTP status, because it is outside A2A's operations."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status

    def response(self) -> JSONResponse:
        headers = {"WWW-Authenticate": "Bearer"} if self.status == 401 else {}
        if self.status in (429, 503):
            headers["Retry-After"] = "1"
        name = _STATUS_NAMES.get(self.status, "INVALID_ARGUMENT")
        return JSONResponse(
            {"error": {"code": self.status, "status": name, "message": str(self)}}, self.status, headers
        )


@dataclass
class Call:
    """An authenticated request."""

    user: str
    error: HttpError | None = None  # set by the handler, to replace the SDK's response


class Gate:
    """Passes requests with a valid token to an application, and cancels them if the client or its token is gone."""

    def __init__(self, tokens: Tokens, max_requests: int) -> None:
        self._tokens = tokens
        self._max_requests = max_requests
        self._open = Counter[str]()
        self._is_file_damaged = False

    def protect(self, app: ASGIApp, *, is_jsonrpc: bool) -> ASGIApp:
        async def protected(scope: Scope, receive: Receive, send: Send) -> None:
            try:
                await self._admit(app, scope, receive, send)
            except HttpError as error:
                response = error.response()
                if is_jsonrpc and error.status == 415:  # the only one of these errors that has a JSON-RPC code
                    response = JSONResponse(build_error_response(None, ContentTypeNotSupportedError(str(error))))
                await response(scope, receive, send)

        return protected

    async def _admit(self, app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        headers = Headers(scope=scope)
        user = self._authenticate(headers)
        if self._open[user] >= self._max_requests:
            raise HttpError(429, f"this token has reached its limit of {self._max_requests} open requests")
        self._open[user] += 1
        try:
            body = await _read_body(receive)
            if body and headers.get("content-type", "").partition(";")[0].strip().lower() not in (JSON, A2A_JSON):
                raise HttpError(415, f"the Content-Type must be {JSON} or {A2A_JSON}")
            self._authenticate(headers)  # the body may have taken a while
            await self._run(app, {**scope, CALL: Call(user)}, body, receive, send)
        finally:
            self._open[user] -= 1

    def _authenticate(self, headers: Headers) -> str:
        scheme, _, token = headers.get("authorization", "").partition(" ")
        try:
            user = self._tokens.authenticate(token.strip())
        except ConfigError as error:
            if not self._is_file_damaged:
                _LOGGER.error("refusing all requests: %s", error)
            self._is_file_damaged = True
            raise HttpError(503, "the server cannot read its token file") from None
        self._is_file_damaged = False
        if user is None or scheme.lower() != "bearer":
            raise HttpError(401, "this request requires a valid bearer token")
        return user

    async def _run(self, app: ASGIApp, scope: Scope, body: bytes, receive: Receive, send: Send) -> None:
        """Raises HttpError only if the response has not started."""
        call: Call = scope[CALL]
        headers, has_started = Headers(scope=scope), False
        unread = asyncio.Queue[Message]()
        unread.put_nowait({"type": "http.request", "body": body})

        async def respond(message: Message) -> None:
            nonlocal has_started
            if has_started or call.error is None:
                if not has_started:
                    _negotiate_media_type(headers, MutableHeaders(scope=message))
                has_started = True
                await send(message)

        serving = asyncio.ensure_future(app(scope, unread.get, respond))
        disconnected = asyncio.ensure_future(receive())
        try:
            while not (serving.done() or disconnected.done()):
                done, _ = await asyncio.wait(
                    (serving, disconnected), timeout=RECHECK_S, return_when=asyncio.FIRST_COMPLETED
                )
                if not done:
                    self._authenticate(headers)
        except HttpError as error:
            call.error = error
        finally:
            disconnected.cancel()
            serving.cancel()
            with suppress(asyncio.CancelledError):
                await serving
        if call.error is not None and not has_started:
            raise call.error


async def _read_body(receive: Receive) -> bytes:
    body = bytearray()
    try:
        async with asyncio.timeout(BODY_S):
            while True:
                message = await receive()
                if message["type"] != "http.request":
                    raise HttpError(400, "the request is incomplete")
                body += message.get("body", b"")
                if len(body) > MAX_BODY:
                    raise HttpError(413, f"the request exceeds the limit of {MAX_BODY // MIB} MiB")
                if not message.get("more_body"):
                    return bytes(body)
    except TimeoutError:
        raise HttpError(408, f"the request did not arrive within {BODY_S:g} seconds") from None


def _negotiate_media_type(request: Headers, response: MutableHeaders) -> None:
    """Use A2A's own media type only if the client does. Clients of A2A 1.0.0 expect plain JSON."""
    is_known = A2A_JSON in request.get("accept", "") or A2A_JSON in request.get("content-type", "")
    if response.get("content-type") == A2A_JSON and not is_known:
        response["content-type"] = JSON
