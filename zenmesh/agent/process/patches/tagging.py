"""Tags each request to the model gateway with its task, so that a process that runs many tasks is billed per task.

Model clients are usually created at import and shared by all tasks, so the tag cannot be part of their
configuration. Instead, each patch wraps the method through which an HTTP library sends a request. The wrapper
runs in the caller's context, and adds a header only if the request is for the gateway.
"""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import Callable
from types import ModuleType
from typing import Any
from urllib.parse import urlsplit

from zenmesh.agent.current import CURRENT_TASK

HEADER = "Zenmesh-Task"

_LOOPBACK = ("127.0.0.1", "localhost")


def _tag_for(host: str | None, port: int | None) -> str | None:
    """Return the current task's ID if there is one and the address is the gateway's."""
    task, gateway = CURRENT_TASK.get(), urlsplit(os.environ.get("ZENMESH_MODEL_URL", "")).port
    return task.id if task is not None and gateway and host in _LOOPBACK and port == gateway else None


def _before(owner: type, method: str, hook: Callable[..., None]) -> None:
    """Call `hook` with the same arguments before each call of a method. The method may be async."""
    original = getattr(owner, method)

    @functools.wraps(original)
    def call(*args: Any, **kwargs: Any) -> Any:
        hook(*args, **kwargs)
        return original(*args, **kwargs)

    @functools.wraps(original)
    async def call_async(*args: Any, **kwargs: Any) -> Any:
        return await call(*args, **kwargs)

    setattr(owner, method, call_async if inspect.iscoroutinefunction(original) else call)


def tag_httpx(httpx: ModuleType) -> None:
    def add_tag(_: object, request: Any, **__: object) -> None:
        if tag := _tag_for(request.url.host, request.url.port):
            request.headers.setdefault(HEADER, tag)

    _before(httpx.Client, "send", add_tag)
    _before(httpx.AsyncClient, "send", add_tag)


def tag_aiohttp(aiohttp: ModuleType) -> None:
    def add_tag(request: Any, *_: object, **__: object) -> None:
        if tag := _tag_for(request.url.host, request.url.port):
            request.headers.setdefault(HEADER, tag)

    if hasattr(aiohttp.ClientRequest, "send"):
        _before(aiohttp.ClientRequest, "send", add_tag)


def tag_http_client(client: ModuleType) -> None:
    """Patch the standard library's client, which urllib, urllib3 and requests use."""

    def add_tag(connection: Any, *_: object, **__: object) -> None:
        if tag := _tag_for(connection.host, connection.port):
            connection.putheader(HEADER, tag)  # if the caller has set the header too, the gateway uses the first

    _before(client.HTTPConnection, "endheaders", add_tag)
