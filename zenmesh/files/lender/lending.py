"""The lender's side: write a task's files to disk, and pack what the agent changed.

The changes are packed as a directory that contains the new and modified entries, plus the deleted paths. The packed
changes may include files whose timestamps changed but whose contents did not, so the borrower compares contents.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Container, Iterator
from itertools import takewhile
from pathlib import Path

import msgspec

from zenmesh.common.manifest import MAX_PATH, Checkout, Entry, Kind, Listing, read_root, shown
from zenmesh.common.structs import prepare
from zenmesh.files.git.ignoring import Ignores, read_gitignore
from zenmesh.files.lender.git_lending import is_worktree, pack_work
from zenmesh.files.lender.inventory import Inventory
from zenmesh.files.lender.left_behind import moved_into, summary
from zenmesh.files.lender.repository import PackJob, RepositoryWriter, UsedTree
from zenmesh.files.lender.untouched import Untouched
from zenmesh.files.trees.caches import is_cache
from zenmesh.files.trees.disk import Found, Skip, opened, stamp, walk
from zenmesh.files.trees.errors import DirectoryError, Report, Tell, as_directory_error, left_out
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.packing import Reader
from zenmesh.files.trees.paths import in_git, parents
from zenmesh.files.trees.store import Caps, Chunks, entries_of
from zenmesh.files.trees.unpacking import contents_in_order, filling, write_tree

_CHANGED = 0  # a stamp that no file has


class Baseline(msgspec.Struct):
    """The state of a task's directory before the agent started."""

    stamps: dict[bytes, int] = {}
    checkout: Checkout | None = None  # set for a repository
    root: bytes = b""  # the repository's root hash
    made: set[bytes] = set()  # paths that count as ignored, regardless of the rules

    def dump(self, directory: Path) -> bytes:
        """Serialize the baseline for a checkpoint.

        Call this only after the agent has stopped. Raises DirectoryError.
        """
        now = self._stamps_in(directory)
        stamps = {path: int(now.get(path) == old) for path, old in self.stamps.items()}
        return msgspec.msgpack.encode(Baseline(stamps, self.checkout, self.root, self.made))

    @staticmethod
    def load(data: bytes, directory: Path) -> Baseline:
        """Deserialize a baseline that `dump` saved in a checkpoint. Raises DirectoryError.

        `directory` must contain the restored checkpoint. Restoring gives files new inodes and timestamps, so the
        baseline is updated with the new values for the files that the agent had not changed.
        """
        try:
            saved = msgspec.msgpack.decode(data, type=Baseline)
        except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
            raise DirectoryError("the checkpoint's list of task files is corrupt") from error
        if any(len(path) > MAX_PATH for path in saved.stamps):
            raise DirectoryError("the checkpoint's list of task files contains a path that is too long")
        now = saved._stamps_in(directory)
        stamps = {path: now.get(path, _CHANGED) if same else _CHANGED for path, same in saved.stamps.items()}
        return Baseline(stamps, saved.checkout, saved.root, saved.made)

    def _stamps_in(self, directory: Path) -> dict[bytes, int]:
        stamps = {}
        with as_directory_error(directory), opened(directory) as top:
            for found in walk(top):
                found.enter = found.path in self.stamps
                if found.enter:
                    stamps[found.path] = stamp(found.status)
        return stamps


def receive(root: bytes, store: Chunks, directory: Path, repo: bool = False, caps: Caps | None = None) -> Baseline:
    """Write the files in `root` to a new or empty directory, preserving metadata as `rsync -a` does.

    If `repo` is true, the directory becomes a git repository with one commit. Raises DirectoryError.
    """
    if repo:
        return receive_repository(root, store, directory, caps)[0]
    baseline = Baseline()

    def note(entry: Entry, status: os.stat_result) -> None:
        baseline.stamps[entry.path] = stamp(status)

    with filling(directory) as top:
        write_tree(top, entries_of(root, store, caps), contents_in_order(store), written=note)
    return baseline


def receive_repository(
    root: bytes,
    store: Chunks,
    directory: Path,
    caps: Caps | None = None,
    used: UsedTree | None = None,
    packer: PackJob | None = None,
) -> tuple[Baseline, Inventory]:
    """Write the files in `root` as a new git repository, and return its baseline and inventory.

    `used` is the directory of an earlier task. If it is given, identical files are moved from there instead of being
    written again.
    """
    try:
        with filling(directory) as top:
            checkout = read_root(store.get(root)).checkout or Checkout()
            inventory = RepositoryWriter(top, store, used, packer).write(root, checkout, caps or Caps())
    except DirectoryError:
        if used is None:
            raise
        return receive_repository(root, store, directory, caps, packer=packer)
    stamps = {item.entry.path: item.stamp for items in inventory.pages.values() for item in items if item.index_stamp}
    return Baseline(stamps, checkout, root), inventory


def pack_changes(
    directory: Path,
    store: Chunks,
    baseline: Baseline,
    tell: Tell,
    caps: Caps | None = None,
    ignored: Callable[[bytes], object] = lambda path: None,
    expected: Container[bytes] = (),
    untouched: Untouched | None = None,
) -> bytes:
    """Store everything that was added, modified or deleted since `baseline`, and return the root hash.

    For a repository, the agent's commits are stored too. `.git` and additional worktrees are omitted. New files that
    git ignores are also omitted, unless the agent committed them.

    - `ignored`: called with each ignored file or directory, but not with the contents of an ignored directory.
    - `tell`: receives a message that lists those ignored paths, except for caches and the paths in `expected`.
    - `expected`: ignored paths that are known not to be the agent's work.
    - `untouched`: paths that were just found to be unchanged, and need not be examined again.

    Raises DirectoryError.
    """
    packer, unreadable = Packer(store, caps), set[bytes]()
    unseen = dict(untouched.others if untouched else baseline.stamps)
    with Report(tell) as report, as_directory_error("the task's directory"), opened(directory) as top:
        reader = Reader(directory, packer, report)
        above: list[Found] = []  # unchanged directories, packed only if something in them has changed
        commits, forced = pack_work(top, store, tell, caps or Caps()) if baseline.checkout else (Listing(), set())
        staying: list[bytes] = []

        def is_unchanged(path: bytes, status: os.stat_result) -> bool:
            return unseen.pop(path, None) == stamp(status)

        for found in _candidates(top, baseline, forced, staying.append, is_unchanged, untouched or ()):
            changed = unseen.pop(found.path, None) != stamp(found.status) or found.problem
            while above and not found.path.startswith(above[-1].path + b"/"):
                above.pop()
            if changed:
                for one in (*above, found):
                    reader.read(one)
                above.clear()
            else:
                above.append(found)
            if found.problem:
                unreadable.add(found.path)
        gone = [path for path in sorted(unseen) if unreadable.isdisjoint(parents(path))]
        for path in gone:
            packer.add(Entry(path, Kind.DELETED))
        for path in staying:
            ignored(path)
        if named := [path for path in staying if not (path in baseline.made or path in expected or is_cache(path))]:
            tell(summary(named))
        if staying:
            for old, new in moved_into(staying, gone, top, baseline.root, store):
                report(old, left_out(f"is deleted, and may have moved to {shown(new)}, which git ignores"))
        return packer.finish(git=commits)


def paths_in(
    directory: Path, baseline: Baseline, ignored: Callable[[bytes], object] = lambda path: None
) -> dict[bytes, bool]:
    """Return the paths that may be sent to the borrower, each mapped to True for a file or False for a directory.

    Raises DirectoryError.
    """
    paths: dict[bytes, bool] = {}

    def was_sent(path: bytes, _status: os.stat_result) -> bool:
        return path in baseline.stamps and paths.setdefault(path, True)

    with as_directory_error("the task's directory"), opened(directory) as top:
        for found in _candidates(top, baseline, set(), ignored, was_sent):
            paths[found.path] = not found.is_directory
    return paths


def _candidates(
    top: int,
    baseline: Baseline,
    forced: set[bytes],
    ignored: Callable[[bytes], object],
    skip: Skip,
    without: Container[bytes] = (),
) -> Iterator[Found]:
    """Yield the paths that may be returned to the borrower.

    A file that the borrower sent is included even if an ignore rule matches it, like a tracked file in git.
    """
    if baseline.checkout is None:
        yield from walk(top, skip=skip, without=without)
        return
    ignores, directories = Ignores(baseline.checkout), {b"": False}
    ignores.enter(b"", read_gitignore(top))

    def is_ignored(path: bytes, is_directory: bool) -> bool:
        return path in baseline.made or ignores.match(path, is_directory)

    def in_ignored_directory(path: bytes) -> bool:
        for parent in reversed(list(takewhile(lambda one: one not in ignores.submodules, parents(path)))):
            if parent not in directories:
                directories[parent] = is_ignored(parent, True)
            if directories[parent]:
                return True
        return False

    def stays(found: Found) -> bool:
        if found.path == b".git" or (found.inner is not None and is_worktree(found.inner)):
            return True
        if in_git(found.name) or in_ignored_directory(found.path) or is_ignored(found.path, found.is_directory):
            ignored(found.path)
            return True
        return False

    forced = forced.union(*map(parents, forced))
    for found in walk(top, skip=skip, without=without):
        if found.path not in baseline.stamps and found.path not in forced and stays(found):
            found.enter = False
            continue
        if found.inner is not None:
            ignores.enter(found.path, read_gitignore(found.inner))
        yield found


prepare(Baseline)
