"""Update a task's directory in place, from the end of one turn to the start of the next.

Only paths that the agent changed, or that differ between the two manifests, are examined. A file that is already
correct keeps its inode and modification time. Any other file gets the current time, as if someone had just saved it.
`.git` is not modified here: the caller is told whether it must be updated too (see `git_lending.LentRepository`).

The agent's process is paused, but is not trusted to remain so. Every operation therefore uses a single path component
relative to an open directory, and never follows a symlink.
"""

from __future__ import annotations

import errno
import heapq
import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from itertools import chain, filterfalse, groupby
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple, TypeVar

from msgspec.structs import replace

from zenmesh.common.manifest import (
    FILES,
    MAX_ENTRIES,
    Entry,
    Kind,
    Listing,
    ManifestError,
    Root,
    hashes_of,
    order,
    read_page,
    read_root,
)
from zenmesh.errors import ZenmeshError
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.commits import Work
from zenmesh.files.lender.git_lending import has_in_git
from zenmesh.files.lender.lending import Baseline
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.disk import CREATE, READ, kind_of_file, opened, parent_of, read_pieces, stamp, write_pieces
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.memo import remembering
from zenmesh.files.trees.paths import in_git
from zenmesh.files.trees.store import WRONG_SIZE, Caps, Chunks, Entries
from zenmesh.files.trees.unpacking import contents_in_order

MAX_READ = Caps(entries=50_000)  # limits the paths that differ, since the node holds their entries in memory

Contents = Callable[[Entry], Iterable[bytes]]
Item = TypeVar("Item")


class Difference(NamedTuple):
    """How a turn's files differ from those sent for the previous turn."""

    kinds: dict[bytes, Kind]  # the new kind of each path whose contents differ
    in_git: bool = False  # the repository must be updated too: its base, refs or commits differ
    in_head: bool = False  # the borrower is on a different commit or branch


def update(
    directory: Path, store: Chunks, baseline: Baseline, old: bytes | None, changes: bytes, new: bytes | None
) -> Difference:
    """Update a task's directory in place for the next turn, and update `baseline` to match.

    Before the call, the directory must contain the files in `old` plus the agent's `changes`. Afterwards, it contains
    the files in `new`.

    Raises DirectoryError if the update cannot be done in place. The directory must then not be given to an agent.
    """
    with as_directory_error("the task's directory"), opened(directory) as top, remembering():
        before, after = _root(old, store), _root(new, store)
        differing = list(_limited(_differing(before, after, store)))
        difference = Difference({entry.path: entry.kind for entry, in_contents in differing if in_contents})
        came = {entry.path: entry for entry, _ in differing}
        edited = _limited(_only_in(_root(changes, store), _root(None, store), store))
        paths = came.keys() | (entry.path for entry in edited)
        if baseline.checkout is not None and old and new:
            if any(map(in_git, paths)):
                raise ManifestError("a repository must not contain .git")
            difference = _with_repository(difference, directory, store, old, changes, new)
            baseline.root = new
        listed = Entries(new, store) if new else {}
        wanted = [came.get(path) or listed.get(path) for path in paths]
        entries = {entry.path: entry for entry in wanted if entry and entry.kind is not Kind.DELETED}
        if sum(entry.size for entry in entries.values()) > after.size:
            raise ManifestError(WRONG_SIZE)
        for path in sorted(paths - entries.keys(), reverse=True):
            _remove(top, path)
            baseline.stamps.pop(path, None)
        contents = contents_in_order(store)
        for entry in sorted(entries.values(), key=order):
            baseline.stamps[entry.path] = stamp(_place(top, entry, contents))
        baseline.made -= entries.keys()
        return difference


def changed_files(old: Collection[bytes], new: Collection[bytes], store: Chunks) -> Iterator[bytes]:
    """Yield the files that may have changed between two lists of manifest pages, `old` and `new`.

    If the store no longer has an old page, its files count as changed.
    """
    before, shared = dict[bytes, Entry](), set(old).intersection(new)
    for page in set(old) - shared:
        with suppress(ZenmeshError, OSError):
            before |= {entry.path: entry for entry in read_page(store.get(page))}
    readers = contents_in_order(store), contents_in_order(store)

    def is_same(was: Entry | None, entry: Entry) -> bool:
        with suppress(ZenmeshError, OSError):
            if was is not None and was.mtime_ns == entry.mtime_ns:
                return was == entry or _blob(was, readers[0]) == _blob(entry, readers[1])
        return False

    entries = (entry for page in new if page not in shared for entry in read_page(store.get(page)))
    return (entry.path for entry in entries if entry.kind in FILES and not is_same(before.get(entry.path), entry))


def _root(name: bytes | None, store: Chunks) -> Root:
    return Root(1, 0, 0, b"") if name is None else read_root(store.get(name))


def _only_in(one: Root, other: Root, store: Chunks) -> Iterator[Entry]:
    """Yield the entries from the manifest pages that are in `one` but not in `other`, in sorted order.

    Pages are read lazily.
    """
    shared = set(hashes_of(other.pages + other.extra.pages))

    def entries(listing: Listing) -> Iterator[Entry]:
        pages = (read_page(store.get(page)) for page in hashes_of(listing.pages) if page not in shared)
        for count, entry in enumerate(chain.from_iterable(pages), 1):
            if count > min(listing.entries, MAX_ENTRIES):
                raise ManifestError(WRONG_SIZE)
            yield entry

    return heapq.merge(*map(entries, one.listings[:2]), key=order)


def _differing(before: Root, after: Root, store: Chunks) -> Iterator[tuple[Entry, bool]]:
    """Yield the new entry for each changed path, with a flag that is True if more than its mode has changed.

    File contents must be compared, because small files share a chunk: editing one small file changes the manifest
    entries of all files in that chunk.
    """
    readers = contents_in_order(store), contents_in_order(store)
    gone = ((order(entry), 0, entry) for entry in _only_in(before, after, store))
    came = ((order(entry), 1, entry) for entry in _only_in(after, before, store))
    for _, rows in groupby(heapq.merge(gone, came, key=itemgetter(0)), itemgetter(0)):
        sides = {side: entry for _, side, entry in rows}
        old, new = sides.get(0), sides.get(1) or Entry(sides[0].path, Kind.DELETED)
        if old is None or (old != new and _blob(old, readers[0]) != _blob(new, readers[1])):
            yield new, True
        elif old.mode != new.mode:
            yield new, False


def _limited(items: Iterable[Item]) -> Iterator[Item]:
    for count, item in enumerate(items, 1):
        MAX_READ.check(count, 0)
        yield item


def _blob(entry: Entry, contents: Contents) -> Blob:
    if entry.kind in FILES:
        return Blob(entry.kind, entry.size, lambda: contents(entry))
    return Blob.of(entry.kind, entry.target or entry.content)


def _with_repository(
    difference: Difference, directory: Path, store: Chunks, old: bytes, changes: bytes, new: bytes
) -> Difference:
    """Return `difference`, with flags for whether the git repository and its HEAD must be updated too.

    Raises ManifestError if the repository cannot be updated in place and must be recreated.
    """
    before, after = BaseTree(old, store), BaseTree(new, store)
    if before.record is None or after.record is None or not has_in_git(directory, b"zenmesh"):
        raise ManifestError("its git data is missing")
    if before.tree.checkout != after.tree.checkout:
        raise ManifestError("the submodules or ignore rules of the borrower's repository have changed")
    work = before.latest(changes).work()
    if work is not None and work.problem:
        raise ManifestError("the agent's commits could not be read")
    paths = sorted({*difference.kinds, *before.older, *after.older})
    if (
        replace(before.record, base=after.record.base, dirty=after.record.dirty) == after.record
        and work == after.git.work()
        and all(before.base(path) == after.base(path) for path in paths)
    ):
        return difference
    if _root(old, store).rules != _root(new, store).rules and any(
        before.base(path) or (before.own(path) and not after.sent(path)) for path in filterfalse(after.base, paths)
    ):
        raise ManifestError("the new ignore rules may exclude a file that would remain in git's object store")
    if (work or Work()).worktrees:
        raise ManifestError(
            "the agent's git worktrees must be recreated, but the agent may be working inside one of them"
        )
    in_head = (before.record.head, before.record.branch) != (after.record.head, after.record.branch)
    return difference._replace(in_git=True, in_head=in_head)


def _remove(top: int, path: bytes) -> None:
    """Remove a path. A directory is kept if it contains ignored files."""
    try:
        with parent_of(top, path) as (parent, name):
            _unlink(parent, name)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENOTEMPTY):
            raise


def _unlink(parent: int, name: bytes) -> None:
    (os.rmdir if stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode) else os.unlink)(name, dir_fd=parent)


def _place(top: int, entry: Entry, contents: Contents) -> os.stat_result:
    """Write the file, symlink or directory that `entry` describes to disk, and return its stat result."""
    with parent_of(top, entry.path) as (parent, name):
        with suppress(FileNotFoundError):
            if not _is_there(parent, name, entry, contents):
                _unlink(parent, name)
        with suppress(FileExistsError):
            _create(parent, name, entry, contents)
        if entry.kind is Kind.LINK:
            return os.lstat(name, dir_fd=parent)
        with opened(name, parent, READ) as handle:
            if entry.mode not in (None, stat.S_IMODE(os.fstat(handle).st_mode)):
                os.fchmod(handle, entry.mode or 0)
            return os.fstat(handle)


def _is_there(parent: int, name: bytes, entry: Entry, contents: Contents) -> bool:
    status = os.lstat(name, dir_fd=parent)
    if entry.kind is Kind.DIRECTORY:
        return stat.S_ISDIR(status.st_mode)
    if entry.kind is Kind.LINK:
        return stat.S_ISLNK(status.st_mode) and os.readlink(name, dir_fd=parent) == (entry.target or entry.content)

    def pieces() -> Iterator[bytes]:
        with opened(name, parent, READ) as handle:
            yield from read_pieces(handle, entry.size)

    found = Blob(kind_of_file(status.st_mode), status.st_size, pieces)
    return stat.S_ISREG(status.st_mode) and found == _blob(entry, contents)


def _create(parent: int, name: bytes, entry: Entry, contents: Contents) -> None:
    if entry.kind is Kind.DIRECTORY:
        os.mkdir(name, dir_fd=parent)
    elif entry.kind is Kind.LINK:
        os.symlink(entry.target or entry.content, name, dir_fd=parent)
    else:
        with opened(name, parent, CREATE, 0o666 if entry.kind is Kind.FILE else 0o777) as handle:
            write_pieces(handle, contents(entry))
