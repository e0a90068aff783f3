"""The patches that let many tasks share a process. docs/internals/patches.md lists what each one is for."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from functools import cache
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from zenmesh.agent.process.patches import attribution, subprocesses, tagging

_ON_IMPORT: dict[str, Callable[[ModuleType], None]] = {"uvloop": subprocesses.follow_uvloop}


@cache
def install() -> None:
    """Patch the standard library, and other libraries as soon as they are imported. This is idempotent."""
    attribution.follow_threads()
    attribution.follow_log_records()
    attribution.follow_callbacks()
    attribution.route_output()
    attribution.refuse_chdir()
    subprocesses.follow_popen()
    if os.environ.get("ZENMESH_MODEL_URL"):
        _ON_IMPORT.update(httpx=tagging.tag_httpx, httpx2=tagging.tag_httpx, aiohttp=tagging.tag_aiohttp)
        _ON_IMPORT["http.client"] = tagging.tag_http_client
    sys.meta_path.insert(0, _ImportHook())
    for name, patch in _ON_IMPORT.items():
        if (module := sys.modules.get(name)) is not None:
            patch(module)


class _ImportHook:
    """A meta path finder that patches each library as soon as it has been imported."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in _ON_IMPORT:
            return None
        later = [finder for finder in sys.meta_path[sys.meta_path.index(self) + 1 :] if hasattr(finder, "find_spec")]
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in later)), None)
        if spec is not None and spec.loader is not None:
            spec.loader = _PatchingLoader(spec.loader, _ON_IMPORT[name])  # type: ignore[assignment]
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
