"""Compares a result with the files that its sender had. Git finds the renames and writes the diff."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from pathlib import Path
from typing import Literal

from zenmesh._manifest import GIB, MIB, Checkout, Entry, Kind, read_root
from zenmesh.files import git
from zenmesh.files.disk import opened
from zenmesh.files.errors import DirectoryError, Report, Tell, explained
from zenmesh.files.git_writer import GitWriter
from zenmesh.files.paths import IGNORE_FILE, LEADS_OUT, file_name, in_git, is_git_head, parents, safe_target
from zenmesh.files.store import Chunks, Contents, Entries, deleted, entries_of, listed

MAX_DIFF = 1 * GIB  # bytes of the old and new files that git compares
_BATCH = 4 * MIB  # the same, when only the start of a diff is wanted


@dataclass(frozen=True, slots=True)
class Change:
    """What happens to one file. Paths are relative to the directory that was sent, and the agent chose them."""

    path: str
    status: Literal["added", "modified", "deleted", "renamed"]
    old_path: str | None = None


@dataclass(frozen=True, eq=False)
class Blob:
    """One version of a file or link, wherever its bytes are."""

    kind: Kind
    size: int
    pieces: Callable[[], Iterable[bytes]]
    mode: int | None = None  # of the user's own file

    @staticmethod
    def of(kind: Kind, data: bytes) -> Blob:
        return Blob(kind, len(data), lambda: [data])

    @staticmethod
    def stored(entry: Entry | None, contents: Contents) -> Blob | None:
        """Return the blob of an entry, or None if it is no file or link."""
        if entry is None or entry.kind in (Kind.DIRECTORY, Kind.DELETED):
            return None
        if entry.kind is Kind.LINK:
            return Blob.of(entry.kind, entry.target or entry.content)
        return Blob(entry.kind, entry.size, lambda: contents.of(entry))

    @cached_property
    def digest(self) -> bytes:
        digest = sha256()
        for piece in self.pieces():
            digest.update(piece)
        return digest.digest()

    def read(self) -> bytes:
        return b"".join(self.pieces())

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Blob):
            return NotImplemented
        return (self.kind, self.size) == (other.kind, other.size) and self.digest == other.digest


@dataclass(frozen=True, slots=True)
class Edit:
    """The versions of one path. None means that there is no file."""

    base: Blob | None  # in the sender's directory, when she sent it
    sent: Blob | None  # differs from `base` where an earlier turn was not applied
    result: Blob | None


class Patch:
    """All that a conversation changed and its sender did not have. It holds nothing that is unsafe to write."""

    def __init__(self, sent: bytes, result: bytes | None, store: Chunks, report: Report) -> None:
        root, contents = read_root(store.get(sent)), Contents(store)
        self.checkout = root.checkout
        self.prefix = root.checkout.prefix if root.checkout else b""
        before = Entries(sent, store)
        local = {entry.path: entry for entry in listed(root.local, store)}
        after = {} if result is None else _changed(before, result, store)
        self._before, self._local, self._contents = before, local, contents
        self.edits: dict[bytes, Edit] = {}
        for path in sorted(after.keys() | local.keys()):
            old = before.get(path)
            entry = after.get(path, old)
            base, was, new = (Blob.stored(one, contents) for one in (local.get(path, old), old, entry))
            if new == was and (path not in local or new == base):
                continue
            if why := _forbidden(self.prefix + path, new):
                report(path, f"{why}: left out")
                continue
            if entry is not None and entry.kind is Kind.LINK:
                target = safe_target(entry, self.prefix)
                if not target or in_git(target):
                    report(path, f"{'is a link into a .git' if target else LEADS_OUT}: left out")
                    continue
                new = Blob.of(Kind.LINK, target)
            self.edits[path] = Edit(base, was, new)

    def base(self, path: bytes) -> Blob | None:
        """Return the file or link that the sender had at `path`."""
        return Blob.stored(self._local.get(path) or self._before.get(path), self._contents)

    def base_paths(self) -> Iterable[bytes]:
        """Return the paths of all files and links that the sender had."""
        return filter(self.base, dict.fromkeys((*self._before, *self._local)))

    def diff(self, limit: int | None = None) -> bytes:
        """Return the patch as `git apply` takes it, with paths from the top of the repository.

        With `limit`, return only so many bytes. Git makes no diff of the files far behind them.
        """
        if _size(self.edits) > MAX_DIFF:
            raise DirectoryError(f"the changed files have over {MAX_DIFF // GIB} GiB, too much for a diff: use --out")
        # `git apply` refuses a directory in the place of a link that the same patch renames.
        links = {path for path, edit in self.edits.items() if edit.base and edit.base.kind is Kind.LINK}
        plain = any(not links.isdisjoint(parents(path)) for path in self.edits)
        options = "--patch", "--binary", "--no-renames" if plain else "--find-renames"
        if limit is None:
            return _compare(self.edits, self.prefix, *options)
        patch = b""
        for batch in self._batches():
            patch += _compare(batch, self.prefix, *options, limit=limit - len(patch))
            if len(patch) >= limit:
                break
        return patch

    def _batches(self) -> Iterator[dict[bytes, Edit]]:
        """Yield the edits in parts. The two sides of a rename stay together."""
        moved, batch, size = set(self.renames.values()), dict[bytes, Edit](), 0
        for path in (path for path in self.edits if path not in moved):
            sides = {one: self.edits[one] for one in (path, self.renames.get(path, path))}
            if batch and size + _size(sides) > _BATCH:
                yield batch
                batch, size = {}, 0
            batch |= sides
            size += _size(sides)
        yield batch

    @cached_property
    def renames(self) -> dict[bytes, bytes]:
        """The old path of each renamed file, by its new path."""
        added = {path: edit for path, edit in self.edits.items() if edit.base is None}
        gone = {path: edit for path, edit in self.edits.items() if edit.result is None}
        if not added or not gone or _size(added | gone) > MAX_DIFF:
            return {}
        rows = git.names(_compare(added | gone, b"", "-z", "--name-status", "--find-renames", "--diff-filter=R"))
        return dict(zip(rows[2::3], rows[1::3], strict=True))

    def describe(self, steps: dict[bytes, tuple[Blob | None, Blob | None]]) -> list[Change]:
        """Return the changes for paths that go from one version to another."""
        renames = {new: old for new, old in self.renames.items() if new in steps and old in steps}
        moved, found = set(renames.values()), []
        for path, (old, new) in sorted(steps.items()):
            if path in renames:
                found.append(Change(os.fsdecode(path), "renamed", os.fsdecode(renames[path])))
            elif path not in moved:
                found.append(Change(os.fsdecode(path), "modified" if old and new else "added" if new else "deleted"))
        return found


def diff(sent: bytes, result: bytes, store: Chunks, tell: Tell, limit: int | None = None) -> bytes:
    """Return a task's change as a patch for `git apply`, with renames, modes and binaries. Raises DirectoryError."""
    with Report(tell) as report, explained():
        return Patch(sent, result, store, report).diff(limit)


def changes(sent: bytes, result: bytes, store: Chunks, tell: Tell) -> list[Change]:
    """Return the files that `diff` changes. Raises DirectoryError."""
    with Report(tell) as report, explained():
        patch = Patch(sent, result, store, report)
        return patch.describe(
            {path: (one.base, one.result) for path, one in patch.edits.items() if one.base != one.result}
        )


def _forbidden(path: bytes, new: Blob | None) -> str:
    """Return why no agent may change this path, or an empty text."""
    if in_git(path):
        return "belongs to a .git"
    if new is not None and is_git_head(path, [b"refs/"] if new.kind is Kind.LINK else new.pieces()):
        return "would turn its directory into a .git"
    return "decides what you send, so only you change it" if file_name(path) == IGNORE_FILE else ""


def _size(edits: dict[bytes, Edit]) -> int:
    return sum(blob.size for edit in edits.values() for blob in (edit.base, edit.result) if blob)


def _changed(before: Mapping[bytes, Entry], result: bytes, store: Chunks) -> dict[bytes, Entry | None]:
    """Return the new entry of each path that the result touches, or None where it is gone."""
    after: dict[bytes, Entry | None] = dict.fromkeys(map(os.fsencode, deleted(result, store)))
    replaced = set()
    for entry in entries_of(result, store):
        after[entry.path] = entry
        if entry.kind is not Kind.DIRECTORY and before.get(entry.path, entry).kind is Kind.DIRECTORY:
            replaced.add(entry.path)
    if replaced:
        after.update((path, None) for path in before if not replaced.isdisjoint(parents(path)))
    return after


def _compare(edits: dict[bytes, Edit], prefix: bytes, *options: str, limit: int | None = None) -> bytes:
    """Let git compare both sides, as objects in a scratch repository. No file gets a name that the agent chose."""
    sides = [(path, edit.base) for path, edit in edits.items()], [(path, edit.result) for path, edit in edits.items()]
    with tempfile.TemporaryDirectory(prefix="zenmesh-") as scratch:
        trees = []
        with opened(Path(scratch)) as top, GitWriter(top, Checkout()) as writer:
            for side in sides:
                blobs = {
                    prefix + path: (blob.kind, writer.add(blob.size, blob.pieces())) for path, blob in side if blob
                }
                trees.append(writer.add_tree(blobs).hex())
        git.run(Path(scratch), "diff-tree", "-r", "--output=output", *options, *trees, scratch=True)
        with Path(scratch, "output").open("rb") as output:
            return output.read(limit)
