"""Check that paths and symlinks are safe to create in a user's directory."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

from zenmesh.common.manifest import Entry, stays_inside

IGNORE_FILE = ".zenmeshignore"
STAGING = ".zenmesh-apply"  # a top-level directory that exists during an apply
MAX_LINKS = 40  # the kernel's limit for a chain of symlinks
ESCAPING_SYMLINK = "is a symlink that points outside the directory"

_INVISIBLE = re.compile(rb"\xe2\x80[\x8c-\x8f\xaa-\xae]|\xe2\x81[\xaa-\xaf]|\xef\xbb\xbf")  # HFS+ ignores these
_HEAD = re.compile(rb"ref:|refs/|[0-9a-fA-F]{40}")
_GIT = re.compile(rb"(?:\A|[/\\])(?:\.git|git~1)[. ]*(?:[/\\:]|\Z)", re.IGNORECASE)


def in_git(path: bytes) -> bool:
    """Return True if any component of `path` is a name that some file system would treat as `.git`."""
    visible = path if path.isascii() else _INVISIBLE.sub(b"", path)
    return visible.lower().find(b"git") >= 0 and _GIT.search(visible) is not None  # the search alone is slow


def in_git_among(paths: Iterable[bytes]) -> list[bytes]:
    """Return the paths that contain a component which some file system would treat as `.git`."""
    return [path for path in paths if (path.lower().find(b"git") >= 0 or not path.isascii()) and in_git(path)]


def is_git_head(path: bytes, pieces: Iterable[bytes]) -> bool:
    """Return True if the file looks like git's HEAD. Git may treat its parent directory as a repository."""
    return file_name(path) == "head" and _HEAD.match(b"".join(islice(pieces, 2))) is not None


def file_name(path: bytes) -> str:
    """Return the last component of `path`, normalized as a case-insensitive file system would compare it."""
    return _INVISIBLE.sub(b"", path.rpartition(b"/")[2]).decode(errors="replace").casefold()


def parents(path: bytes) -> Iterator[bytes]:
    """Yield the directories above `path`, the nearest first."""
    while path := path.rpartition(b"/")[0]:
        yield path


def links_from(path: bytes, target_of: Callable[[bytes], bytes | None]) -> list[bytes]:
    """Return the chain of symlinks that `path` resolves through, ending with the file itself.

    The `target_of` callback reads a symlink's target.
    """
    links, waiting = list[bytes](), path.split(b"/")[::-1]
    here = b"/" if path.startswith(b"/") else b""
    while waiting and len(links) <= MAX_LINKS:
        step = os.path.normpath(os.path.join(here, waiting.pop()))
        if (target := target_of(step)) is None:
            here = step
        else:
            links.append(step)
            waiting += target.split(b"/")[::-1]
            here = b"/" if target.startswith(b"/") else here
    return [*links, here]


def safe_target(link: Entry, prefix: bytes = b"") -> bytes:
    """Return a target for the symlink `link` that stays inside the sent directory, or b"" if there is none.

    The symlink's original target is returned if it is safe. Otherwise, the normalized target stored in the manifest
    is returned.
    """
    return (
        link.target if link.target and stays_inside(prefix + link.path, plain_target(link.target)) else link.content
    )


def inner_target(top: bytes, path: bytes, target: bytes) -> bytes:
    """Return the link's target as the normalized relative path that manifest version 1 requires.

    `path` is relative to `top`. The result is empty if the link may point outside `top`.
    """
    if stays_inside(path, plain_target(target)):
        return plain_target(target)
    start = path.split(b"/")[:-1]
    parts = list(start)
    if target.startswith(b"/"):
        if not (target + b"/").startswith(top + b"/"):
            return b""
        parts, target = [], target[len(top) :]
    for part in target.split(b"/"):
        if part == b".." and parts:
            parts.pop()
        elif part not in (b"", b"."):
            parts.append(part)
            if part == b".." or (b".." in target and os.path.islink(b"/".join((top, *parts)))):
                return b""
    return os.path.relpath(b"/" + b"/".join(parts), b"/" + b"/".join(start))


def plain_target(target: bytes) -> bytes:
    """Normalize a relative target by removing empty and `.` components."""
    if target.startswith(b"/"):
        return target
    return b"/".join(part for part in target.split(b"/") if part not in (b"", b".")) or b"."
