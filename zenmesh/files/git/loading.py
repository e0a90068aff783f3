"""Find the working-tree files that a command in git's config may load, without running anything.

A command loads the files that it mentions. Any script among them also loads the files that it mentions, and the files
in the same language in or below its directory. Python, for example, looks there first for every module.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from zenmesh.common.manifest import MIB

_SCRIPTS = frozenset(".awk .bash .cjs .jq .js .lua .mjs .php .pl .pm .py .r .rb .sh .ts .zsh".split())  # noqa: SIM905
_VARIABLE = re.compile(r"\$\{?\w+\}?")
_SHELL_WORD = re.compile(r"""[^\s"'`;|&()<>=!]+""")
_QUOTED = re.compile(r""""([^"\n]+)"|'([^'\n]+)'""")
_COMMENT = re.compile(r"^\s*#.*", re.MULTILINE)
_PYTHON_WITHOUT_SCRIPT = re.compile(r"""python[\d.]*["']?\s+(?:-\w+\s+)*-[a-zA-Z]*[mc]""")
_MODULE = re.compile(r"\w+(?:\.\w+)*")


@dataclass
class Loaded:
    """The files that a command may load. Each `(directory, suffix)` in `kinds` stands for all matching files."""

    files: set[Path] = field(default_factory=set)
    kinds: set[tuple[Path, str]] = field(default_factory=set)


def loaded_by(command: str, directory: Path, top: Path, search_path: str) -> Loaded:
    """Return what a command that runs in `directory` may load from the working tree `top`."""
    loaded = Loaded()
    programs = (shutil.which(word, path=search_path) for word in _SHELL_WORD.findall(command))
    waiting = _named_in(command, [directory], top) | files_within(top, map(Path, filter(None, programs)))
    if modules := _modules_in(command, directory, top):
        waiting |= modules
        loaded.kinds.add((directory, ".py"))
    while waiting:
        file = waiting.pop()
        loaded.files.add(file)
        text = _text_of(file)
        if suffix := _language_of(file, text):
            loaded.kinds.add((file.parent, suffix))
            waiting |= _named_in(_COMMENT.sub("", text), [directory, file.parent], top) - loaded.files
    return loaded


def runs_installed_module(command: str, directory: Path) -> bool:
    """Return True for a command such as `python -m nbstripout`, which would prefer the modules in `directory`."""
    return bool(_PYTHON_WITHOUT_SCRIPT.search(command)) and not _modules_in(command, directory, directory)


def files_within(top: Path, places: Iterable[Path]) -> set[Path]:
    """Return the `places` that are files in the working tree, and the files that they link to."""
    ways = os.path.abspath, os.path.realpath
    files = {Path(way(place)) for place in places if os.path.isfile(place) for way in ways}
    return {file for file in files if file.is_relative_to(top) and ".git" not in file.relative_to(top).parts}


def _named_in(text: str, directories: Iterable[Path], top: Path) -> set[Path]:
    text = _VARIABLE.sub(" ", text)
    words = {*_SHELL_WORD.findall(text), *map("".join, _QUOTED.findall(text))}
    names = {os.path.expanduser(word) for word in words} | {word.lstrip("/") for word in words}  # as in "$PWD/x.sh"
    return files_within(top, (directory / name for directory in directories for name in names))


def _modules_in(command: str, directory: Path, top: Path) -> set[Path]:
    if not (python := _PYTHON_WITHOUT_SCRIPT.search(command)):
        return set()
    stems = [module.replace(".", "/") for module in _MODULE.findall(command, python.end())]
    endings = ".py", "/__init__.py", "/__main__.py"
    return files_within(top, (directory / f"{stem}{ending}" for stem in stems for ending in endings))


def _text_of(file: Path) -> str:
    with suppress(OSError), file.open("rb") as data:
        return os.fsdecode(data.read(MIB).partition(b"\0")[0])
    return ""


def _language_of(file: Path, text: str) -> str:
    """Return the file extension for a script's language, or "" if the file is not a script."""
    if file.suffix.lower() in _SCRIPTS:
        return file.suffix
    first = text.partition("\n")[0]
    if first.startswith("#!") and "python" in first:
        return ".py"
    return ".sh" if first.startswith("#!") else ""
