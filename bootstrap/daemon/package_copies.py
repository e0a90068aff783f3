"""Copies the packages of a Python function that is lent as an agent, so that the sandbox can mount the copies.

A package is checked for secrets when its pool is loaded. If the sandbox mounted the original directory, the agent
could read a `.env` file that was added after that check.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from wire.errors import ConfigError


def update_copies(type_: str, paths: Iterable[str], store: Path) -> tuple[tuple[str, str], ...]:
    """Copy each directory in `paths` into `store`, and return the (original, copy) pairs.

    Files that have not changed since the last call are not copied again. Raises ConfigError, which names the pool
    `type_`, if a copy cannot be written.
    """
    pairs = []
    for path in filter(os.path.isdir, paths):
        copy = store / hashlib.sha256(os.fsencode(path)).hexdigest()[:16]
        try:
            store.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            _update(Path(path), copy)
        except OSError as error:
            problem = f"cannot copy this package for the sandbox: {error.strerror or error}"
            raise ConfigError(f"agents[{type_}].command", path, problem) from None
        pairs.append((path, str(copy)))
    return tuple(pairs)


def remove_unused_copies(used: Iterable[str], store: Path) -> None:
    """Remove the package copies in `store` that are not in `used`. Call this only while no agent is running."""
    for copy in set(store.glob("*")) - set(map(Path, used)):
        shutil.rmtree(copy, ignore_errors=True)


def _update(source: Path, copy: Path) -> None:
    copy.mkdir(parents=True, exist_ok=True)
    wanted = {entry.name: _stamp(entry) for entry in os.scandir(source)}
    for entry in os.scandir(copy):
        if wanted.get(entry.name, ()) != _stamp(entry):
            (shutil.rmtree if entry.is_dir(follow_symlinks=False) else os.unlink)(entry.path)
    for name, stamp in wanted.items():
        with suppress(FileNotFoundError, PermissionError):  # the agent could not read the original either
            if stamp is None:
                _update(source / name, copy / name)
            elif not os.path.lexists(copy / name) and ((source / name).is_symlink() or (source / name).is_file()):
                shutil.copy2(source / name, copy / name, follow_symlinks=False)


def _stamp(entry: os.DirEntry[str]) -> tuple[int, ...] | None:
    """Return a file's mode, size and mtime, which are used to detect edits. Return None for a directory."""
    if entry.is_dir(follow_symlinks=False):
        return None
    status = entry.stat(follow_symlinks=False)
    return status.st_mode, status.st_size, status.st_mtime_ns
