"""Tags each request to the model gateway with its task, so that a process that runs many tasks is billed per task.

Model clients are usually created at import and shared by all tasks, so the tag cannot be part of their
configuration. Instead, `install` wraps the method through which each common HTTP library sends a request. The wrapper
runs in the caller's context, and adds a header only if the request is for the gateway.
"""

from __future__ import annotations

import functools
import inspect
import os
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any
from urllib.parse import urlsplit

from zenmesh.agent.current import CURRENT_TASK

HEADER = "Zenmesh-Task"

_LOOPBACK = ("127.0.0.1", "localhost")


def install() -> None:
    """Tag the requests of HTTP libraries that are imported now or later. This function is idempotent."""
    if _gateway_port() is None or any(isinstance(finder, _ImportHook) for finder in sys.meta_path):
        return
    sys.meta_path.insert(0, _ImportHook())
    for name, patch in _PATCHES.items():
        if (module := sys.modules.get(name)) is not None:
            patch(module)


def _gateway_port() -> int | None:
    return urlsplit(os.environ.get("ZENMESH_MODEL_URL", "")).port


def _tag_for(host: str | None, port: int | None) -> str | None:
    """Return the current task's ID if there is one and the address is the gateway's."""
    task = CURRENT_TASK.get()
    return task.id if task is not None and host in _LOOPBACK and port == _gateway_port() else None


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


def _patch_httpx(httpx: ModuleType) -> None:
    def add_tag(_: object, request: Any, **__: object) -> None:
        if tag := _tag_for(request.url.host, request.url.port):
            request.headers.setdefault(HEADER, tag)

    _before(httpx.Client, "send", add_tag)
    _before(httpx.AsyncClient, "send", add_tag)


def _patch_aiohttp(aiohttp: ModuleType) -> None:
    def add_tag(request: Any, *_: object, **__: object) -> None:
        if tag := _tag_for(request.url.host, request.url.port):
            request.headers.setdefault(HEADER, tag)

    if hasattr(aiohttp.ClientRequest, "send"):
        _before(aiohttp.ClientRequest, "send", add_tag)


def _patch_http_client(client: ModuleType) -> None:
    """Patch the standard library's client, which urllib, urllib3 and requests use."""

    def add_tag(connection: Any, *_: object, **__: object) -> None:
        if tag := _tag_for(connection.host, connection.port):
            connection.putheader(HEADER, tag)  # if the caller has set the header too, the gateway uses the first

    _before(client.HTTPConnection, "endheaders", add_tag)


_PATCHES: dict[str, Callable[[ModuleType], None]] = {
    "httpx": _patch_httpx,
    "httpx2": _patch_httpx,
    "aiohttp": _patch_aiohttp,
    "http.client": _patch_http_client,
}


class _ImportHook:
    """A meta path finder that patches each HTTP library as soon as it has been imported."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in _PATCHES:
            return None
        later = [finder for finder in sys.meta_path[sys.meta_path.index(self) + 1 :] if hasattr(finder, "find_spec")]
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in later)), None)
        if spec is not None and spec.loader is not None:
            spec.loader = _PatchingLoader(spec.loader, _PATCHES[name])  # type: ignore[assignment]
        return spec


class _PatchingLoader:
    """Wraps a module's loader, and calls `patch` after the module has been executed."""

    def __init__(self, loader: Any, patch: Callable[[ModuleType], None]) -> None:
        self._loader = loader
        self._patch = patch

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        self._patch(module)
