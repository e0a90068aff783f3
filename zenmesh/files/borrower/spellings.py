"""Handle file names that a file system treats as equal: on macOS, those that differ only in case or Unicode form.

On such a system, git keeps reporting a file's old case after a rename, and reports decomposed characters as composed.
"""

from __future__ import annotations

import os
import unicodedata
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path


def folded(path: bytes) -> bytes:
    """Normalize the case and Unicode form of `path`, so that all of its spellings compare equal."""
    if path.isascii():
        return path.lower()
    text = unicodedata.normalize("NFD", path.decode(errors="surrogateescape"))
    return text.casefold().encode(errors="surrogateescape")


def respelled(place: Path, paths: Iterable[bytes], *, ignore_case: bool) -> dict[bytes, bytes]:
    """Find the `paths` whose spelling on disk differs from git's spelling, and return their on-disk names.

    Two spellings count as the same file only if git or the file system treats them as equal. Otherwise, a file with a
    similar name is a separate file, and may be private.
    """
    top = os.fsencode(place)

    @cache
    def names_in(directory: bytes) -> set[bytes]:
        with suppress(OSError):
            return set(os.listdir(os.path.join(top, directory)))
        return set()

    @cache
    def by_fold(directory: bytes) -> dict[bytes, bytes]:
        return {folded(name): name for name in sorted(names_in(directory))}

    def on_disk(path: bytes) -> bytes | None:
        above, slash, name = path.rpartition(b"/")
        if (directory := directory_on_disk(above) if above else b"") is None:
            return None
        found = name if name in names_in(directory) else by_fold(directory).get(folded(name))
        return found and directory + slash + found

    directory_on_disk = cache(on_disk)
    others = {path: on_disk(path) for path in paths if ignore_case or not path.isascii()}
    return {
        path: other
        for path, other in others.items()
        if other and other != path and (ignore_case or os.path.lexists(os.path.join(top, path)))
    }
