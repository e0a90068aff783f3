"""Fingerprint the files that remain on a lender, such as `node_modules`, to detect whether they were changed.

A fingerprint is unaffected by `cp -a` or a rename, and symlinks are not followed. The caches and reports that tools
write on every run are omitted, because they do not affect whether a check passes.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from zenmesh.common.manifest import KIB
from zenmesh.files.trees.caches import is_cache, is_disposable, matching
from zenmesh.files.trees.disk import READ, Found, opened, parent_of, walk

NO_FILES = sha256().digest()  # the fingerprint of a directory without files


# `uv run` and `pip install -e .` rewrite these with the same contents, so their timestamps are ignored.
_REWRITTEN = matching("*.pth */__editable__* */bin/*")
_MAX_READ = 64 * KIB


def fingerprints(directory: Path, paths: Iterable[bytes]) -> dict[bytes, bytes]:
    """Return a fingerprint for each of `paths`, skipping missing paths, tool caches and reports. Raises OSError."""
    found = {}
    with opened(directory) as top:
        for path in paths:
            with suppress(OSError), parent_of(top, path) as (parent, name):
                one = Found(path, parent, name, os.lstat(name, dir_fd=parent))
                if not is_disposable(path) and (fingerprint := _of_directory(one) if one.is_directory else _of(one)):
                    found[path] = fingerprint
    return found


def _of_directory(directory: Found) -> bytes:
    """Return a directory's fingerprint, or b"" if it is tagged as a cache, like Cargo's `target`."""
    digest = sha256()
    with opened(directory.name, directory.parent) as inner:
        names = os.listdir(inner)
        if "CACHEDIR.TAG" in names and "pyvenv.cfg" not in names:  # uv and virtualenv tag their environments too
            return b""
        for found in walk(inner, directory.path + b"/"):
            found.enter = not (found.name == b".git" or is_cache(found.name))
            if found.enter and not found.is_directory:
                digest.update(_of(found))
    return digest.digest()


def _of(file: Found) -> bytes:
    status, contents = file.status, b"%d" % file.status.st_mtime_ns
    with suppress(OSError):
        if stat.S_ISLNK(status.st_mode):
            contents = os.readlink(file.name, dir_fd=file.parent)
        elif stat.S_ISREG(status.st_mode) and status.st_size <= _MAX_READ and _REWRITTEN.match(file.path):
            with opened(file.name, file.parent, READ) as handle:
                contents = os.read(handle, _MAX_READ)
    return sha256(b"%s\0%d %d %s" % (file.path, status.st_mode, status.st_size, contents)).digest()
