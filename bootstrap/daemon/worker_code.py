"""Recognize the command of a Python worker, and detect edits to the code of other long-running programs."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from urllib.parse import unquote, urlsplit

from lending.protocol.effects.agent_io import Mode, Pool
from lending.sandbox.processes import script_of

FUNCTION_AGENT = ("-P", "-m", "zenmesh.function_agent")  # follows the interpreter in a command
INSTALLED = ("site-packages", "dist-packages")
MAX_ENTRIES = 20_000  # files and directories examined for one pool
_MODULES = (".py", ".so")
_SOURCES = (*_MODULES, ".pyz", ".js", ".mjs", ".cjs", ".ts", ".rb", ".pl", ".pm", ".php", ".lua", ".R", ".sh", ".jar")


def function_of(command: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Return the Python function (`module:function`) that `command` runs, and its module search path.

    Return ("", ()) if the command does not run a Python function.
    """
    is_function = len(command) > 4 and tuple(command[1:4]) == FUNCTION_AGENT
    return (command[4], command[5:]) if is_function else ("", ())


def code_version(pool: Pool) -> str:
    """Return a fingerprint that changes when the code of a long-running program is edited.

    Returns "" for pools that start a new process for each task. A Python function has a release ID instead.
    """
    if pool.mode is not Mode.LINES:
        return ""
    paths = [*(Path(word) for word in pool.command if os.path.isabs(word) and os.path.isfile(word))]
    # Include the files next to the script, except in a closed sandbox, which does not expose them.
    if not pool.confined and (index := script_of(pool.command)) is not None:
        script = Path(pool.command[index])
        if script.suffix in _SOURCES:
            paths += (path for path in _children(script.parent) if path.suffix in _SOURCES or _has_code(path))
    environment = Path(pool.command[0]).parent.parent
    installed = list(environment.glob("lib/python*/site-packages")) if environment.is_absolute() else []
    paths += (*installed, *map(Path, pool.readable))
    if not pool.confined:
        paths += (path for one in installed for path in _editable_code(one))
    return fingerprint(paths)


def fingerprint(paths: Iterable[Path]) -> str:
    """Return a hash that changes when a source file in `paths` is edited, or a package is installed there."""
    stamps = (stamp for path in dict.fromkeys(paths) for stamp in _stamps(path, is_named=True))
    return hashlib.sha256(os.fsencode("".join(islice(stamps, MAX_ENTRIES)))).hexdigest()[:16]


def _editable_code(site_packages: Path) -> Iterator[Path]:
    """Yield the modules and packages of each project that is installed in editable mode, as recorded by PEP 610."""
    for record in sorted(site_packages.glob("*.dist-info/direct_url.json")):
        with suppress(OSError, ValueError, LookupError, TypeError):
            origin = json.loads(record.read_bytes())
            if origin["dir_info"]["editable"]:
                project = Path(unquote(urlsplit(origin["url"]).path))
                yield from (path for path in _children(project) if path.suffix in _MODULES or _has_code(path))


def _has_code(directory: Path) -> bool:
    return directory.name in ("lib", "src", "node_modules") or os.path.isfile(directory / "__init__.py")


def _children(directory: Path) -> list[Path]:
    with suppress(OSError):
        names = sorted(name for name in os.listdir(directory) if not name.startswith("."))
        return [directory / name for name in names if name != "__pycache__"]
    return []


def _stamps(path: Path, *, is_named: bool = False) -> Iterable[str]:
    """Yield a fingerprint (path, size and mtime) for each source file under `path`, to detect code changes.

    Data files are not fingerprinted, because an agent's logs and databases change all the time. An empty string is
    yielded for each data file and directory, so that the caller can limit the number of entries visited.
    """
    if path.name in INSTALLED:
        yield " ".join(child.name for child in _children(path) if child.suffix == ".dist-info")
    elif path.name == "node_modules":
        yield from _stamps(path / ".package-lock.json", is_named=True)
    elif os.path.isdir(path):
        yield ""
        if (is_named or not os.path.islink(path)) and not os.path.exists(path / "os.py"):  # not the standard library
            for child in _children(path):
                yield from _stamps(child)
    elif is_named or path.suffix in _SOURCES:
        with suppress(OSError):
            status = path.stat()
            yield f"{path} {status.st_size} {status.st_mtime_ns}\n"
    else:
        yield ""
