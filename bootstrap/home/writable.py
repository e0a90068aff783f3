"""Redirects temporary and per-user files to the home if their usual directories are not writable.

In a container with a read-only root, the home is the only writable directory. The redirection uses the standard
environment variables, so that child processes follow it. The names are hidden, which excludes them from exports.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

from bootstrap.home.format import FILE
from wire.errors import ZenmeshError
from zenmesh.common.directories import data_directory, state_directory

TEMPORARY = ".tmp"
STALE_S = 24 * 3600  # a command that is still running may be using a newer temporary file


def fall_back_to_home(home: Path) -> None:
    """Redirect each directory that this process cannot use. Do nothing if `home` has not been created yet."""
    if not os.path.exists(home / FILE):
        return
    if not _is_writable(os.environ.get("TMPDIR") or "/tmp") and not _is_writable("/tmp"):
        with suppress(OSError):
            (home / TEMPORARY).mkdir(mode=0o700, exist_ok=True)
            os.environ["TMPDIR"] = str(home.absolute() / TEMPORARY)
    for variable, directory, name in (
        ("XDG_STATE_HOME", state_directory(), ".state"),
        ("XDG_DATA_HOME", data_directory(), ".data"),
    ):
        # An existing directory is kept even if it is read-only, because its records still apply.
        nearest = next(path for path in (directory, *directory.parents) if os.path.exists(path))
        if nearest != directory and not _is_writable(nearest):
            os.environ[variable] = str(home.absolute() / name)


def remove_stale_files(home: Path) -> None:
    """Delete the temporary files that killed processes have left in the home."""
    from zenmesh import files

    for path in (home / TEMPORARY).glob("*"):
        with suppress(OSError, ZenmeshError):
            if path.lstat().st_mtime < time.time() - STALE_S:
                files.remove(path)


def _is_writable(directory: str | Path) -> bool:
    return os.access(directory, os.W_OK | os.X_OK)
