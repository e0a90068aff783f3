"""Tells the code of an agent's own program from that of libraries."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import FrameType

_LIBRARY_DIRECTORIES = ("site-packages", "dist-packages")
_BELOW_A_TASK = ("zenmesh.agent.process", "asyncio.events", "trio._core._run")  # their callers are not its code

_own_packages = {"__main__"}


def register_program(module: object) -> None:
    """Treat the package that defines an agent as its own code, even if it is installed like a library."""
    package = str(module).partition(".")[0]
    if package != "zenmesh" and package not in sys.stdlib_module_names and package not in _own_packages:
        _own_packages.add(package)
        _classify_frame.cache_clear()


def is_own_module(name: object) -> bool:
    """Return whether a module belongs to the program, and not to Python, zenmesh or another library."""
    return isinstance(name, str) and (name.partition(".")[0] in _own_packages or not _is_library(name))


@cache
def _is_library(name: str) -> bool:
    package = name.partition(".")[0]
    if package == "zenmesh" or package in sys.stdlib_module_names:
        return True
    file = getattr(sys.modules.get(name) or sys.modules.get(package), "__file__", None) or ""
    if any(directory in file for directory in _LIBRARY_DIRECTORIES):
        return True
    # `pip install --target` records a library's files next to them, in a directory with any name.
    roots = (one.parent for one in (Path(file), *Path(file).parents) if one.name.partition(".")[0] == package)
    return any(Path(file).relative_to(root).as_posix() in _list_installed(root) for root in roots)


@cache
def _list_installed(directory: Path) -> set[str]:
    with suppress(OSError):
        records = (one.read_text(errors="replace") for one in directory.glob("*.dist-info/RECORD"))
        return {line.partition(",")[0] for record in records for line in record.splitlines()}
    return set()


def own_frames() -> Iterator[FrameType]:
    """Yield the program's frames in the calling thread or coroutine, innermost first."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and (is_own := _classify_frame(frame.f_globals.get("__name__"))) is not None:
        if is_own:
            yield frame
        frame = frame.f_back


@cache
def _classify_frame(module: object) -> bool | None:
    return None if str(module).startswith(_BELOW_A_TASK) else is_own_module(module)
