"""Recognizes error pages from the lender's upstream proxy, and keeps the proxy's password from reaching agents.

A proxy's error page may quote the request, including the password. HTTPS does not prevent this: a proxy that inspects
TLS can send its error pages over the encrypted connection, where they look like responses from the server.
"""

from __future__ import annotations

import base64
import html
import re
from collections.abc import Iterable
from urllib.parse import unquote

import h11
import httpx
import trio

MAX_ERROR = 64 * 1024  # bytes of an error's body that are passed on

_PASSED = (b"www-authenticate", b"retry-after", b"content-type")
_IGNORED = re.compile(r"[\s\\]")  # a page may break lines, and JSON may escape a slash


def has_login(proxy: httpx.Proxy | None) -> bool:
    """Return True if HTTP requests to this proxy include a password, which is never the case for SOCKS."""
    return proxy is not None and proxy.raw_auth is not None and proxy.url.scheme in ("http", "https")


def is_of_proxy(status: int, headers: Iterable[tuple[bytes, bytes]]) -> bool:
    """Return True if the proxy itself generated this error.

    Squid marks its pages; other proxies may go undetected.
    """
    is_marked = status >= httpx.codes.BAD_REQUEST and any(name.lower() == b"x-squid-error" for name, _ in headers)
    return is_marked or status == httpx.codes.PROXY_AUTHENTICATION_REQUIRED


def safe_body(proxy: httpx.Proxy | None, content_type: str, body: bytes) -> bytes:
    """Return an error response's body, or b"" if it could leak the proxy's password.

    If the proxy requires a password, a body is dropped if it is HTML or if it contains the password.
    """
    if proxy is None or proxy.raw_auth is None or not has_login(proxy):
        return body
    text, password = body.decode(errors="replace"), proxy.raw_auth[1].decode()
    forms = "proxy-authorization", base64.b64encode(b":".join(proxy.raw_auth)).decode().rstrip("="), password
    readings = [_plain(one) for one in (text, html.unescape(text), unquote(html.unescape(text)))]
    is_quoted = any(_plain(form) in reading for form in forms if form for reading in readings)
    return b"" if is_quoted or "html" in content_type.lower() else body


async def safe_error(proxy: httpx.Proxy, answer: h11.Response, http: h11.Connection, far: trio.abc.Stream) -> bytes:
    """Read the rest of an error response from the upstream stream `far`, and sanitize it for the agent."""
    named, body = dict(answer.headers), b""
    if b"content-encoding" not in named:
        body = safe_body(proxy, named.get(b"content-type", b"").decode("latin-1"), await _body(http, far))
    headers = [header for header in answer.headers if header[0] in _PASSED]
    headers += [(b"connection", b"close"), (b"content-length", b"%d" % len(body))]
    return h11.Connection(h11.SERVER).send(h11.Response(status_code=answer.status_code, headers=headers)) + body


async def _body(http: h11.Connection, far: trio.abc.Stream) -> bytes:
    """Read and return the response body. Return b"" if it is too long or incomplete."""
    body = bytearray()
    try:
        while len(body) <= MAX_ERROR:
            if (event := http.next_event()) is h11.NEED_DATA:
                http.receive_data(await far.receive_some())
            elif isinstance(event, h11.Data):
                body += event.data
            else:
                return bytes(body)
    except (h11.RemoteProtocolError, trio.BrokenResourceError):
        pass
    return b""


def _plain(text: str) -> str:
    return _IGNORED.sub("", text).lower()
