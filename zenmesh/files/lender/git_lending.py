"""Transfer a task's git data into and out of a lender's sandbox, as plain files in `.git/zenmesh`.

Only a program inside the sandbox opens the repository (see `lending.agents.run.git_program`).
"""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from zenmesh.common.manifest import Entry, Kind, Listing, ManifestError, check_path
from zenmesh.files.git.commits import FILE_NAME, MAX_RECORD, MODES, WORK, GitData, Sent, Work, decode
from zenmesh.files.git.git_writer import PACKS
from zenmesh.files.git.ignoring import rule_for
from zenmesh.files.trees.disk import CREATE, READ, names_in, opened, parent_of, read_pieces, stamp, walk, write_pieces
from zenmesh.files.trees.errors import Tell, as_directory_error, left_out
from zenmesh.files.trees.packer import ListingWriter
from zenmesh.files.trees.paths import in_git
from zenmesh.files.trees.store import Caps, Chunks
from zenmesh.files.trees.unpacking import contents_in_order

_DATA = b".git/zenmesh/"
_OF_REFS = (b"HEAD", b"packed-refs", b"refs", b"logs")
_EXCLUDE = "info/exclude"
_SETTINGS = ("HEAD", "config", "info/attributes", _EXCLUDE)


def receive_git(sent: bytes, changes: bytes | None, store: Chunks, directory: Path) -> bool:
    """Write a task's git data, including the commits from its last checkpoint, to `.git/zenmesh`.

    Return True if the data contains history, commits or other state that must be restored into the repository. Raises
    DirectoryError.
    """
    with as_directory_error("the repository's history"):
        data = GitData(sent, store)
        entries, record = data.entries, data.sent()
        if changes is not None and WORK in (later := GitData(changes, store).entries):
            entries = entries | {name: entry for name, entry in later.items() if _is_work(name)}
        if record is None:
            return False
        with opened(directory) as top, parent_of(top, _DATA, made=[]) as (parent, _):
            _write(parent, entries.values(), store)
    return bool(record.history or record.base or record.branch != Sent().branch or WORK in entries)


class LentRepository:
    """Records the initial state of a task's `.git`, so that the repository can be reused for a later turn.

    Between turns, the `update` step of `lending.agents.run.git_program` resets `.git` to that state, but keeps the
    objects and the index. Any git settings that the agent changed are therefore discarded.

    Create this object before any program has run in `directory`. `made` lists extra paths for git to ignore, in
    addition to those that match the ignore rules. Methods raise DirectoryError.
    """

    def __init__(self, directory: Path, sent: bytes, store: Chunks, made: Iterable[bytes]) -> None:
        self._directory, self._store = directory, store
        self.stale: dict[bytes, Kind] = {}  # the new kind of each path that differs from `_commit`
        with as_directory_error("the task's repository"):
            self._packs = _packs_in(GitData(sent, store).entries)  # the history's packs
            self._commit = self._read_id("refs/heads/main")  # the only commit in a fresh tree
            self._settings = {name: self._read(name) for name in _SETTINGS}
        rules, added = self._settings[_EXCLUDE].splitlines(keepends=True), set(map(rule_for, made))
        self._settings[_EXCLUDE] = b"".join(rule for rule in rules if rule not in added)

    def receive(self, sent: bytes, made: Iterable[bytes]) -> None:
        """Replace the task's git data with the git data in `sent`, to prepare the repository for the next turn.

        This also writes `update.json`, which tells the sandboxed git program how to update the repository. Packs that
        the repository already has are not written again.
        """
        with as_directory_error("the repository's history"), opened(self._directory) as top:
            data = GitData(sent, self._store)
            record, packs = data.sent(), _packs_in(data.entries)
            settings = self._settings | {_EXCLUDE: b"".join([self._settings[_EXCLUDE], *sorted(map(rule_for, made))])}
            stale = {} if record and record.history else self.stale  # the history replaces the commit
            orders = {
                "settings": {name: text.decode("latin-1") for name, text in settings.items()},
                "dropped": sorted(self._packs - packs),
                "commit": self._commit,
                "changes": [(path.decode("latin-1"), MODES.get(kind, "000000"), "") for path, kind in stale.items()],
            }
            with parent_of(top, _DATA) as (parent, _):
                for name in names_in(parent):
                    os.unlink(name, dir_fd=parent)
                _write(parent, (entry for entry in data.entries.values() if not _is_held(entry, top)), self._store)
                with opened(b"update.json", parent, CREATE) as handle:
                    write_pieces(handle, [json.dumps(orders).encode()])
            self._packs = packs

    def note_update(self) -> None:
        """Record the ID of the commit that the sandboxed git program created when it updated the repository."""
        with as_directory_error("the task's repository"):
            if (commit := self._read_id("zenmesh/commit")) != self._commit:
                self._commit, self.stale = commit, {}

    def _read_id(self, name: str) -> str:
        if not re.fullmatch(rb"[0-9a-f]{40}\n", text := self._read(name)):
            raise ManifestError(f".git/{name} is corrupt")
        return text.decode().strip()

    def _read(self, name: str) -> bytes:
        with opened(self._directory) as top, parent_of(top, b".git/" + name.encode()) as (parent, file):
            return _read(parent, file)


def _packs_in(entries: Mapping[str, Entry]) -> set[str]:
    return {name.removesuffix(".pack") for name in entries if name.endswith(".pack")}


def _is_held(entry: Entry, top: int) -> bool:
    """Return True if `entry` is a pack or pack index that still exists in the task's `.git`.

    `git gc` may have removed it.
    """
    with suppress(FileNotFoundError), parent_of(top, PACKS + entry.path) as (parent, name):
        return entry.path.startswith(b"pack-") and os.lstat(name, dir_fd=parent).st_size == entry.size
    return False


def _write(parent: int, entries: Iterable[Entry], store: Chunks) -> None:
    contents = contents_in_order(store)
    for entry in entries:
        with opened(entry.path, parent, CREATE) as handle:
            write_pieces(handle, contents(entry))


def has_in_git(directory: Path, name: bytes) -> bool:
    """Return True if a task's `.git` contains this directory. Symlinks are not followed."""
    with suppress(OSError), opened(directory) as top, parent_of(top, b".git/" + name + b"/"):
        return True
    return False


def stamp_of_refs(directory: Path) -> int | None:
    """Return a number that changes whenever the agent creates a commit, branch or stash.

    Return None if such changes cannot be detected.
    """
    stamps = []
    with suppress(OSError), opened(directory) as top, opened(b".git", top) as inner:
        for found in walk(inner):
            if found.path == b"worktrees":  # a worktree's files can change while no ref does
                return None
            found.enter = found.path.partition(b"/")[0] in _OF_REFS
            if found.enter and not found.is_directory:
                stamps.append((found.path, stamp(found.status)))
        return hash(tuple(stamps))
    return None


def pack_work(top: int, store: Chunks, tell: Tell, caps: Caps) -> tuple[Listing, set[bytes]]:
    """Store the agent's commits in the chunk store.

    Return the listing of the stored data, and the paths of new git-ignored files that the agent committed anyway.
    Errors are reported rather than raised, so that the changed files can still be sent to the borrower.
    """
    try:
        with parent_of(top, _DATA + WORK.encode()) as (parent, name):
            work = decode(text := _read(parent, name), Work)
            writer = ListingWriter(store)
            for file in sorted({one.file for commit in work.commits for one in commit.changes if one.file}):
                if not (FILE_NAME.fullmatch(file) and _is_work(file)) or file == WORK:
                    raise ManifestError("the commit list is corrupt")
                with opened(file.encode(), parent, READ) as handle:
                    size = _size_of_file(handle)
                    caps.check(writer.entries + 1, writer.size + size)
                    writer.add(Entry(file.encode(), Kind.FILE), read_pieces(handle, size))
            writer.add(Entry(name, Kind.FILE), [text])
            forced = {path.encode("latin-1") for path in work.forced}
            for path in forced:
                check_path(path)
            return writer.finish(), {path for path in forced if not in_git(path)}
    except (OSError, ManifestError) as error:
        if not isinstance(error, FileNotFoundError | NotADirectoryError):
            tell(left_out(f"the agent's commits cannot be sent ({getattr(error, 'strerror', None) or error})"))
        return Listing(), set()


def is_worktree(directory: int) -> bool:
    """Return True if `git worktree add` created this directory. Its changes are returned as commits."""
    with suppress(OSError), opened(b".git", directory, READ) as handle:
        text = os.read(handle, 8192)
        return text.startswith(b"gitdir: ") and b"/.git/worktrees/" in text
    return False


def _is_work(name: str) -> bool:
    return name == WORK or name.startswith("blob-")


def _read(parent: int, name: bytes) -> bytes:
    with opened(name, parent, READ) as handle:
        if (size := _size_of_file(handle)) > MAX_RECORD:
            raise ManifestError("the commit list is too long")
        return b"".join(read_pieces(handle, size))


def _size_of_file(handle: int) -> int:
    status = os.fstat(handle)
    if not stat.S_ISREG(status.st_mode):
        raise ManifestError("the commit list is corrupt")
    return status.st_size
