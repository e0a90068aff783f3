"""Copies a lender's project (`lend --knows`) for agents to read.

The copy contains the same files that `--repo` would send.
"""

from __future__ import annotations

import logging
import os
import shutil
import stat
import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path

LOGGER = logging.getLogger("zenmesh.agents")

_UPDATING = threading.Lock()  # the agents of a pool share its copy


def known_files(source: Path, hidden: Iterable[Path] = ()) -> dict[str, os.stat_result]:
    """Return the files and symlinks in `source` that borrowers may read, keyed by relative path.

    Paths under `hidden` are excluded.
    """
    top = os.path.realpath(source)
    secrets = tuple(os.path.realpath(path) + "/" for path in hidden)
    is_real = cache(lambda directory: os.path.realpath(directory) == directory)
    found = {}
    for name in map(os.fsdecode, _allowed(Path(top))):
        path = os.path.join(top, name)
        if is_real(os.path.dirname(path)) and not f"{path}/".startswith(secrets):
            with suppress(FileNotFoundError, NotADirectoryError):
                found[name] = os.lstat(path)
    return {name: seen for name, seen in found.items() if stat.S_ISREG(seen.st_mode) or stat.S_ISLNK(seen.st_mode)}


def update_copy(source: Path, copy: Path, hidden: Iterable[Path] = ()) -> None:
    """Sync `copy` with the files in `source` that borrowers may read."""
    copy_files(source, known_files(source, hidden), copy)


def copy_files(source: Path, found: Mapping[str, os.stat_result], copy: Path) -> None:
    """Sync `copy` so that it contains exactly the files and symlinks of `source` that are listed in `found`.

    The directory is updated in place, because sandboxes have it mounted. Each changed file is replaced atomically,
    since another agent may be reading it.
    """
    with _UPDATING:
        missing = {name: seen for name, seen in found.items() if not stat.S_ISDIR(seen.st_mode)}
        for directory, folders, names in os.walk(copy, topdown=False):
            prefix = os.path.relpath(directory, copy)
            for entry in (*folders, *names):
                path, name = os.path.join(directory, entry), os.path.normpath(os.path.join(prefix, entry))
                seen = os.lstat(path)
                if stat.S_ISDIR(seen.st_mode):
                    with suppress(OSError):  # it is not empty
                        os.rmdir(path)
                elif name not in missing:
                    os.unlink(path)
                elif _version(seen) == _version(missing[name]):
                    del missing[name]
        new = copy.with_name(f"{copy.name}.new")
        for name, seen in missing.items():
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            new.unlink(missing_ok=True)
            try:
                shutil.copy(source / name, new, follow_symlinks=False)
                os.utime(new, ns=(seen.st_atime_ns, seen.st_mtime_ns), follow_symlinks=False)
                new.replace(copy / name)
            except (FileNotFoundError, PermissionError):  # the lender is editing the file
                (copy / name).unlink(missing_ok=True)


def _allowed(top: Path) -> list[bytes]:
    """Return the paths that the owner's rules allow sharing. Raises DirectoryError and UsageError."""
    from zenmesh.client.restrictions import own_excludes
    from zenmesh.files.borrower.survey import DirectoryScan  # most nodes never need it
    from zenmesh.files.git.rules import Rules
    from zenmesh.files.trees.errors import as_directory_error

    with as_directory_error(top):
        survey = DirectoryScan(top, repo=True, note=False)
        paths = survey.known.tracked | survey.known.untracked
        refused = survey.completed(survey.rules.joined(Rules(own_excludes()))).refused(paths, survey.git)
    LOGGER.debug("ignore rules exclude %d files from the copy of %s", len(refused), top)
    return sorted(paths - refused.keys())


def _version(seen: os.stat_result) -> tuple[int, int, int]:
    return seen.st_mode, seen.st_size, seen.st_mtime_ns
