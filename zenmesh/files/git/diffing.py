"""Use git to compare the two sides of a set of edits: detect renames, count lines, and produce a diff."""

from __future__ import annotations

import heapq
import re
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from zenmesh.codes import Code, Coded
from zenmesh.common.manifest import GIB, MIB, Checkout, Kind, shown
from zenmesh.files.git import git
from zenmesh.files.git.git_writer import GitWriter
from zenmesh.files.git.unreadable import Form, form_of, line_count
from zenmesh.files.git.visible import files_of
from zenmesh.files.trees.blobs import Edit, Edits
from zenmesh.files.trees.disk import opened
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.files.trees.paths import in_git, parents

MAX_DIFF = 1 * GIB  # bytes of the old and new files that git compares
_BATCH = 4 * MIB  # bytes of old and new files per batch, when only the start of a diff is needed
_MAX_SHOWN = 64 * MIB  # bytes of old and new files in a diff that the node generates
_NAMED = 100  # maximum number of files listed as missing from a diff
_NEXT_FILE = re.compile(rb"(?<=\n)(?=diff --git )")
_HEADER = 4096  # bytes at the start of a file's patch, in which its name is looked up


def patch_of(change: Edits, prefix: bytes, limit: int | None = None) -> bytes:
    """Return a patch for `git apply`, with `prefix` prepended to its paths. Raises DirectoryError.

    If `limit` is given, the patch is truncated to that many bytes, and files far beyond the limit are not compared at
    all.
    """
    edits = change.edits
    if _size(edits) > MAX_DIFF:
        raise DirectoryError(
            f"the changed files exceed the {MAX_DIFF // GIB} GiB limit for a diff: use --out to download them"
        )
    # `git apply` refuses to replace a symlink with a directory if the same patch renames the symlink.
    links = {path for path, edit in edits.items() if edit.base and edit.base.kind is Kind.LINK}
    plain = any(not links.isdisjoint(parents(path)) for path in edits)
    options = "--patch", "--binary", "--no-renames" if plain else "--find-renames"
    if limit is None:
        return _by_form(edits, prefix, *options)
    patch = b""
    for batch in _batches(change):
        patch += _by_form(batch, prefix, *options, limit=limit - len(patch))
        if len(patch) >= limit:
            break
    return patch


def missing_from(start: bytes, paths: Iterable[bytes], prefix: bytes = b"") -> list[bytes]:
    """Return the changed `paths` whose diffs were cut off, partly or entirely, when a patch was truncated.

    `start` is the part of the patch that remains.
    """
    files = [{one.old_path, one.path} for one in files_of(start)]
    seen = set[bytes]().union(*files).difference(*files[-1:])
    return [path for path in paths if prefix + path not in seen]


def truncation_warning(missing: list[bytes], named: int = _NAMED) -> str:
    """Return a warning that a diff is truncated, listing the omitted files that `missing_from` found."""
    more = f" and {len(missing) - named:,} more" * (len(missing) > named)
    return Coded(
        Code.UNREADABLE,
        f"the diff is truncated. It omits all or part of {', '.join(map(shown, missing[:named]))}{more}",
    )


def lines_of(change: Edits) -> tuple[int, int]:
    """Return how many lines a change adds and removes. Raises DirectoryError."""
    added, removed = map(sum, zip(*(count_lines(part, binary=0) for part in _batches(change)), strict=True))
    return added, removed


def diff_of(edits: dict[bytes, Edit], prefix: bytes, limit: int) -> bytes:
    """Return the first `limit` bytes of a diff for display. Binary files are listed without their contents."""
    shown_edits, size = {}, 0
    for path, edit in edits.items():
        if (size := size + _size({path: edit})) <= _MAX_SHOWN:
            shown_edits[path] = edit
    return _by_form(shown_edits, prefix, "--patch", "--find-renames", limit=limit)


def count_lines(edits: dict[bytes, Edit], binary: int = 1) -> tuple[int, int]:
    """Return the numbers of lines that the edits add and remove. Raises DirectoryError.

    The `binary` argument is the number of added lines to count for each binary file. A file with too many lines to
    compare counts as fully rewritten.
    """
    if _size(edits) > MAX_DIFF:
        raise DirectoryError(f"the changed files exceed the limit of {MAX_DIFF // GIB} GiB")
    large = {path: edit for path, edit in edits.items() if form_of(path, edit) is Form.LARGE}
    table = _by_form({path: edit for path, edit in edits.items() if path not in large}, b"", "--numstat", "-M")
    rows = [(binary, 0) if row.startswith(b"-") else tuple(map(int, row.split()[:2])) for row in table.splitlines()]
    old = {edit.base.digest: edit.base for edit in large.values() if edit.base}
    new = {edit.result.digest: edit.result for edit in large.values() if edit.result}
    rows += [(line_count(blob), 0) for digest, blob in new.items() if digest not in old]
    rows += [(0, line_count(blob)) for digest, blob in old.items() if digest not in new]
    return sum(row[0] for row in rows), sum(row[1] for row in rows)


def renames_in(edits: Mapping[bytes, Edit]) -> dict[bytes, bytes]:
    """Map each renamed file's new path to its old path. Raises DirectoryError."""
    added = {path: edit for path, edit in edits.items() if edit.base is None and not in_git(path)}
    gone = {path: edit for path, edit in edits.items() if edit.result is None and not in_git(path)}
    if not added or not gone or _size(added | gone) > MAX_DIFF:
        return {}
    rows = git.names(_compare(added | gone, b"", "-z", "--name-status", "--find-renames", "--diff-filter=R"))
    return dict(zip(rows[2::3], rows[1::3], strict=True))


def _batches(change: Edits) -> Iterator[dict[bytes, Edit]]:
    """Yield the edits in batches, keeping both sides of a rename together."""
    moved, batch, size = set(change.renames.values()), dict[bytes, Edit](), 0
    for path in (path for path in change.edits if path not in moved):
        sides = {one: change.edits[one] for one in (path, change.renames.get(path, path))}
        if batch and size + _size(sides) > _BATCH:
            yield batch
            batch, size = {}, 0
        batch |= sides
        size += _size(sides)
    yield batch


def _size(edits: dict[bytes, Edit]) -> int:
    return sum(blob.size for edit in edits.values() for blob in (edit.base, edit.result) if blob)


def _by_form(edits: dict[bytes, Edit], prefix: bytes, *options: str, limit: int | None = None) -> bytes:
    """Diff the edits. Files are classified as text or binary by `form_of`, not by git."""
    texts = {path: edit for path, edit in edits.items() if form_of(path, edit) is Form.TEXT}
    others = {path: edit for path, edit in edits.items() if path not in texts}
    groups = (texts, "diff"), (others, "-diff")
    outputs = [_compare(group, prefix, *options, limit=limit, attribute=how) for group, how in groups if group]
    if len(outputs) == 1:
        return outputs[0]
    files = (filter(None, _NEXT_FILE.split(output)) for output in outputs)
    in_order: Iterable[bytes] = heapq.merge(*files, key=_path_in)  # in the order of a single git diff
    return b"".join(in_order)[:limit]


def _path_in(patch: bytes) -> bytes:
    return next(files_of(patch[:_HEADER])).path


def _compare(
    edits: dict[bytes, Edit], prefix: bytes, *options: str, limit: int | None = None, attribute: str = "!diff"
) -> bytes:
    """Diff the old and new versions as git objects in a scratch repository.

    This avoids creating files on disk under names that the agent chose.
    """
    sides = [(path, edit.base) for path, edit in edits.items()], [(path, edit.result) for path, edit in edits.items()]
    with tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
        trees = []
        with opened(Path(scratch)) as top, GitWriter(top, Checkout()) as writer:
            for side in sides:
                blobs = {
                    prefix + path: (blob.kind, writer.add(blob.size, blob.pieces())) for path, blob in side if blob
                }
                trees.append(writer.add_tree(blobs).hex())
        Path(scratch, ".git/info/attributes").write_text(f"* {attribute}\n")
        largest = max((_size({path: edit}) for path, edit in edits.items()), default=0)
        git.run(Path(scratch), "diff-tree", "-r", "--output=output", *options, *trees, scratch=True, size=largest)
        with Path(scratch, "output").open("rb") as output:
            return output.read(limit)
