"""Find the working-tree files that a command in git's config may load, without running anything.

A command is assumed to load every file that it mentions. If one of those files is a script, the same assumption
applies to the script. A script is also assumed to load all files in the same language that are in or below its
directory. Python, for example, searches a script's directory first for every import.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Set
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
    """The files that a command may load.

    `files` lists individual files. Each `(directory, suffix)` pair in `kinds` stands for all files with that suffix
    in or below that directory.
    """

    files: set[Path] = field(default_factory=set)
    kinds: set[tuple[Path, str]] = field(default_factory=set)

    def among(self, paths: Set[Path]) -> set[Path]:
        """Return the paths that the program may load, directly or through a symlink to a directory."""
        named = {path for file in self.files for path in (file, *file.parents) if path in paths}
        kinds = ((path, directory) for directory, suffix in self.kinds for path in paths if path.suffix == suffix)
        return named | {path for path, directory in kinds if path.is_relative_to(directory)}


def loaded_by(
    command: str, directory: Path, top: Path, search_path: str, incoming: Set[Path] = frozenset()
) -> Loaded:
    """Return the files in the working tree `top` that `command` may load when it runs in `directory`."""
    loaded = Loaded()
    programs = (shutil.which(word, path=search_path) for word in _SHELL_WORD.findall(command))
    waiting = _named_in(command, [directory], top, incoming) | files_within(top, map(Path, filter(None, programs)))
    if incoming:  # these paths count as files, since a checkout is about to create them
        waiting |= _named_in(command, [directory / one for one in search_path.split(os.pathsep)], top, incoming)
    if modules := _modules_in(command, directory, top, incoming):
        waiting |= modules
        loaded.kinds.add((directory, ".py"))
    while waiting:
        file = waiting.pop()
        loaded.files.add(file)
        text = _text_of(file)
        if suffix := _language_of(file, text):
            loaded.kinds.add((file.parent, suffix))
            waiting |= _named_in(_COMMENT.sub("", text), [directory, file.parent], top, incoming) - loaded.files
    return loaded


def runs_installed_module(command: str, directory: Path) -> bool:
    """Return True if `command` runs an installed Python module, as in `python -m nbstripout`.

    This matters because files in `directory` could then shadow that module's imports.
    """
    return bool(_PYTHON_WITHOUT_SCRIPT.search(command)) and not _modules_in(command, directory, directory)


def files_within(top: Path, places: Iterable[Path], incoming: Set[Path] = frozenset()) -> set[Path]:
    """Return the paths in `places` that are files in the working tree, plus the targets of any that are symlinks."""
    resolvers = os.path.abspath, os.path.realpath
    files = set[Path]()
    for place in places:
        if (is_file := os.path.isfile(place)) or incoming:
            spellings = {Path(resolver(place)) for resolver in resolvers}
            if is_file or any(not incoming.isdisjoint((one, *one.parents)) for one in spellings):
                files |= spellings
    return {file for file in files if file.is_relative_to(top) and ".git" not in file.relative_to(top).parts}


def _named_in(text: str, directories: Iterable[Path], top: Path, incoming: Set[Path]) -> set[Path]:
    text = _VARIABLE.sub(" ", text)
    words = {*_SHELL_WORD.findall(text), *map("".join, _QUOTED.findall(text))}
    names = {os.path.expanduser(word) for word in words} | {word.lstrip("/") for word in words}  # as in "$PWD/x.sh"
    return files_within(top, (directory / name for directory in directories for name in names), incoming)


def _modules_in(command: str, directory: Path, top: Path, incoming: Set[Path] = frozenset()) -> set[Path]:
    if not (python := _PYTHON_WITHOUT_SCRIPT.search(command)):
        return set()
    stems = [module.replace(".", "/") for module in _MODULE.findall(command, python.end())]
    endings = ".py", "/__init__.py", "/__main__.py"
    return files_within(top, (directory / f"{stem}{ending}" for stem in stems for ending in endings), incoming)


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
