"""Tell the borrower about new files that remain on the lender because git ignores them."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

from zenmesh.codes import Code, Coded
from zenmesh.common.log_notes import IGNORED_FILES, LEFT_OUT
from zenmesh.common.manifest import FILES, ManifestError, shown
from zenmesh.files.trees.caches import is_disposable
from zenmesh.files.trees.disk import parent_of, walk
from zenmesh.files.trees.errors import NAMED, DirectoryError
from zenmesh.files.trees.store import Chunks, Entries

_IN_SUMMARY = 8  # maximum number of names listed
_MAX_SEARCH = 100_000  # ignored files that are compared with the deleted ones
_FEW = 100  # match moved files by name only up to this many files; in `node_modules`, names repeat by chance


def summary(paths: Sequence[bytes]) -> str:
    """Return one message that lists the ignored `paths`. A recurring name such as `__pycache__` is listed only once.

    Files that tools generate, such as test reports, are listed last, so that they do not crowd out the files that the
    agent wrote.
    """
    outermost = whole_directories(paths)
    caches = set(outermost).difference(paths)
    by_name: dict[bytes, bytes] = {}
    for path in sorted(outermost, key=lambda path: (is_disposable(path), path.count(b"/"))):
        by_name.setdefault(os.path.basename(path), path + b"/..." * (path in caches))
    named = [shown(path) for path in islice(by_name.values(), _IN_SUMMARY)]
    more = f" and {len(outermost) - len(named):,} more" if len(outermost) > len(named) else ""
    return Coded(Code.IGNORED_FILES, f"{IGNORED_FILES}{', '.join(named)}{more}){LEFT_OUT}")


def whole_directories(paths: Sequence[bytes]) -> list[bytes]:
    """Return the ignored paths, replacing a directory's entries with the directory itself if all are ignored.

    A directory is collapsed when its own `.gitignore` file is among the ignored paths.
    """
    whole = {os.path.dirname(path) for path in paths if path.endswith(b"/.gitignore")}
    return list(dict.fromkeys(above if (above := os.path.dirname(path)) in whole else path for path in paths))


def moved_into(
    ignored: Sequence[bytes], gone: Sequence[bytes], top: int, sent: bytes, store: Chunks
) -> list[tuple[bytes, bytes]]:
    """Find deleted files that the agent appears to have moved to an ignored path, and return their old and new paths.

    A moved file is recognized by its size and modification time. If it was also edited, it is recognized by its name.
    """
    by_stamp, by_name = {}, {}
    with suppress(DirectoryError, ManifestError):  # after a migration, this node may not have the sent tree
        entries = Entries(sent, store) if sent and gone else {}
        for entry in filter(None, map(entries.get, gone)):
            if entry.kind in FILES and entry.size:
                by_stamp[entry.size, entry.mtime_ns] = by_name[os.path.basename(entry.path)] = entry.path
    exact, similar = {}, dict[bytes, bytes]()
    left = _MAX_SEARCH if by_name else 0
    for place in ignored:
        found = list(islice(_files(place, top), left))
        left -= len(found)
        for path, status in found:
            if old := by_stamp.get((status.st_size, status.st_mtime_ns)):
                exact[old] = path
            elif len(found) <= _FEW and (old := by_name.get(os.path.basename(path))):
                similar.setdefault(old, path)
    return sorted((similar | exact).items())[:NAMED]


def _files(path: bytes, top: int) -> Iterator[tuple[bytes, os.stat_result]]:
    with suppress(OSError):
        with parent_of(top, path) as (parent, name):
            yield path, os.lstat(name, dir_fd=parent)
        with parent_of(top, path + b"/") as (inner, _):
            yield from ((found.path, found.status) for found in walk(inner, path + b"/"))
