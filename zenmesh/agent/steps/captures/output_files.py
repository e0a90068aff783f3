"""Notices the files that a step writes to `task.out`. A later attempt has them only if a checkpoint does."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

_PREFIX, _SUFFIX = "the file ", " in task.out"
_MAX_NOTED = 3  # files of one step

Listing = dict[str, tuple[int, int]]  # the size and the modification time of each file, by relative path


def list_files(directory: Path) -> Listing:
    listing: Listing = {}
    try:
        is_empty = not os.listdir(directory)  # it usually is, and this is much cheaper than a walk
    except OSError:  # a shared process has not created it
        is_empty = True
    for parent, _, names in () if is_empty else os.walk(directory):
        relative = parent[len(str(directory)) + 1 :]
        for name in names:
            with suppress(OSError):  # other code has removed it
                status = os.lstat(os.path.join(parent, name))
                listing[os.path.join(relative, name)] = status.st_size, status.st_mtime_ns
    return listing


def describe_written(directory: Path, before: Listing) -> dict[str, str]:
    """Return the sizes of the first few files that have changed, by their description."""
    if (after := list_files(directory)) == before:
        return {}
    written = sorted((path, status[0]) for path, status in after.items() if before.get(path) != status)
    return {f"{_PREFIX}{path}{_SUFFIX}": str(size) for path, size in written[:_MAX_NOTED]}


def is_file(description: str) -> bool:
    return description.startswith(_PREFIX)


def is_present(directory: Path, description: str, size: str) -> bool:
    """Return True if this attempt has a file from `describe_written`. Later steps may have appended to it."""
    with suppress(OSError, ValueError):
        return (directory / description.removeprefix(_PREFIX).removesuffix(_SUFFIX)).lstat().st_size >= int(size)
    return False
