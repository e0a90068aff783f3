"""Tracks how a project's setup command uses `.git`. That directory is recreated for each turn.

Git settings and hooks that the command writes, for example through husky or pre-commit, are cached with its other
output. Refs and submodules are treated as inputs: if the command read or wrote them, it is rerun whenever they
change.

All functions block, and never follow symlinks.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from lending.agents.run.setup_files import digests
from zenmesh.files.trees.disk import READ, Found, opened, parent_of, walk, write_pieces

MAX_SETTINGS = 64  # files
MAX_BYTES = 64 * 1024  # per file

Settings = dict[bytes, tuple[int, bytes]]  # each file's mode, and its contents or symlink target


def refs_in(task: Path) -> set[bytes]:
    """Return the paths of the files that record the refs of the repository and its submodules."""
    return {found.path for found in _files(task, b"HEAD", b"packed-refs", b"shallow", b"refs", b"modules")}


def hashed_refs(task: Path) -> dict[bytes, bytes]:
    return dict(digests(task, refs_in(task)))


def settings_in(task: Path) -> Settings:
    """Return git's configuration and its hooks."""
    settings: Settings = {}
    for found in _files(task, b"config", b"hooks"):
        if len(settings) < MAX_SETTINGS and found.status.st_size <= MAX_BYTES:
            with suppress(OSError):
                settings[found.path] = found.status.st_mode, _contents(found)
    return settings


def restore(task: Path, settings: Mapping[bytes, tuple[int, bytes]]) -> None:
    """Write a saved git configuration and hooks (see `settings_in`) into the repository in `task`."""
    for path, (mode, contents) in settings.items():
        with suppress(OSError), opened(task) as top, parent_of(top, path, made=[]) as (parent, name):
            with suppress(FileNotFoundError):
                os.unlink(name, dir_fd=parent)
            if stat.S_ISLNK(mode):
                os.symlink(contents, name, dir_fd=parent)
                continue
            with opened(name, parent, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as handle:
                write_pieces(handle, [contents])
                os.fchmod(handle, mode & 0o755)


def _contents(found: Found) -> bytes:
    if stat.S_ISLNK(found.status.st_mode):
        return os.readlink(found.name, dir_fd=found.parent)
    with opened(found.name, found.parent, READ) as handle:
        return os.read(handle, MAX_BYTES)


def _files(task: Path, *names: bytes) -> Iterator[Found]:
    with suppress(OSError), opened(task) as top, opened(b".git", top) as git:
        for found in walk(git, b".git/"):
            found.enter = found.path.split(b"/")[1] in names and found.name not in (b"objects", b"index", b"logs")
            if found.enter and not found.is_directory:
                yield found
