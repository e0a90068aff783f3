"""Normalize the line endings of changed files as `git add` would, using the project's own `.gitattributes`.

A file committed with different line endings shows as modified in every checkout. Git config and filters are not
applied.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from zenmesh.common.manifest import MIB, Checkout, Kind
from zenmesh.files.git import git
from zenmesh.files.git.git_writer import GitWriter
from zenmesh.files.trees.blobs import Blob, Edit
from zenmesh.files.trees.disk import opened
from zenmesh.files.trees.paths import parents

MAX_TEXT = 64 * MIB  # larger files are left unchanged

_BINARY = re.compile(rb"\0|\r(?!\n)")


def normalized(edits: Mapping[bytes, Edit], base: Callable[[bytes], Blob | None]) -> dict[bytes, Edit]:
    """Convert CRLF to LF in the edited files where `git add` would, and return only those converted edits.

    The `base` callback reads unchanged files. Raises DirectoryError.
    """
    found = {path: edit.result for path, edit in edits.items() if edit.result and _has_returns(edit.result)}
    changed = {}
    for path, text, eol in _attributes(list(found), edits, base, "text", "eol"):
        if text == b"auto":
            is_binary = any(map(_BINARY.search, _pieces(found[path])))
            is_text = not (is_binary or ((old := edits[path].base) and _has_returns(old)))
        else:
            is_text = text == b"set" or (text == b"unspecified" and eol in (b"lf", b"crlf"))
        if is_text:
            changed[path] = replace(edits[path], result=_without_returns(found[path]))
    return changed


def converted_by_checkout(edits: Mapping[bytes, Edit], base: Callable[[bytes], Blob | None]) -> list[bytes]:
    """Return the changed files that git would pass through a filter or re-encode during a checkout."""
    paths = [path for path, edit in edits.items() if edit.result and edit.result.kind is not Kind.LINK]
    rows = _attributes(paths, edits, base, "filter", "working-tree-encoding")
    return [path for path, *values in rows if not {b"unspecified", b"unset"}.issuperset(values)]


def _has_returns(blob: Blob) -> bool:
    return blob.kind is not Kind.LINK and blob.size <= MAX_TEXT and any(b"\r\n" in one for one in _pieces(blob))


def _without_returns(blob: Blob) -> Blob:
    size = blob.size - sum(one.count(b"\r\n") for one in _pieces(blob))
    return Blob(blob.kind, size, lambda: (one.replace(b"\r\n", b"\n") for one in _pieces(blob)))


def _pieces(blob: Blob) -> Iterator[bytes]:
    """Yield a file's contents in pieces, never splitting a CRLF sequence across two pieces."""
    held = b""
    for piece in blob.pieces():
        piece = held + piece
        held = b"\r" * piece.endswith(b"\r")
        yield piece.removesuffix(held)
    yield held


def _attributes(
    paths: list[bytes], edits: Mapping[bytes, Edit], base: Callable[[bytes], Blob | None], one: str, other: str
) -> list[tuple[bytes, bytes, bytes]]:
    """Return each path with the values of the git attributes `one` and `other`.

    The result is empty if no `.gitattributes` file applies. The paths themselves are never created on disk.
    """
    names = {b".gitattributes", *(parent + b"/.gitattributes" for path in paths for parent in parents(path))}
    rules = {name: blob for name in names if (blob := edits[name].result if name in edits else base(name))}
    if not (paths and rules):
        return []
    with tempfile.TemporaryDirectory(prefix="zenmesh-") as name:
        scratch = Path(name)
        with opened(scratch) as top, GitWriter(top, Checkout()) as writer:
            blobs = {path: (blob.kind, writer.add(blob.size, blob.pieces())) for path, blob in rules.items()}
            tree = writer.add_tree(blobs)
        (scratch / ".git/info/attributes").unlink()  # it overrides all others
        git.run(scratch, "-c", "core.protectNTFS=false", "read-tree", tree.hex(), scratch=True)
        options = "--cached", "-z", "--stdin", one, other
        rows = git.names(
            git.run(scratch, "check-attr", *options, stdin=b"\0".join([*paths, b""]), scratch=True).stdout
        )
    return list(zip(paths, rows[2::6], rows[5::6], strict=True))
