"""A task's git data, which is transferred in `Root.git` as a flat directory alongside the files.

    sent.json     `Sent`: how the sent files relate to the borrower's commit. Only in roots that the borrower sends
    work.json     `Work`: the agent's commits as messages with snapshots, and its branches, stashes and worktrees
    blob-…        the file contents that `Work` refers to
    base-…        the file contents that `Sent.base` refers to
    pack-…        the history, as git packs and their indexes

A conversation has one repository. Its *base* is the borrower's files at the first turn, and changes only where the
borrower commits. The borrower's later edits and the agent's uncommitted work therefore appear as uncommitted changes
in every turn.

Paths and messages are bytes, encoded in JSON as Latin-1. The agent can write `work.json`, so it is not trusted.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Annotated, Literal, TypeVar

import msgspec
from msgspec import Meta

from zenmesh.common.manifest import (
    FILES,
    GIB,
    MAX_PATH,
    MIB,
    Entry,
    Kind,
    Listing,
    ManifestError,
    check_path,
    shown,
)
from zenmesh.common.structs import prepare
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.packer import ListingWriter
from zenmesh.files.trees.store import Caps, Chunks, Contents, listed, root_of

SENT, WORK = "sent.json", "work.json"
BASE = "base"  # placeholder for the ID of the commit that the agent started from
OF_A_STEP = "agent <agent@localhost> 946684800 +0000"  # the author of what an earlier step left uncommitted
MAX_COMMITS = 1000
MAX_CHANGES = Caps(size=1 * GIB)  # for all commits together
MAX_RECORD = 64 * MIB  # bytes of `sent.json` or `work.json`
FILE_NAME = re.compile(r"(sent|work)\.json|(blob|base)-[0-9a-f]{1,64}|pack-[0-9a-f]{40}\.(pack|idx)")

Mode = Literal["100644", "100755", "120000", "000000"]  # the last one means deleted
MODES: dict[Kind, Mode] = {Kind.FILE: "100644", Kind.PROGRAM: "100755", Kind.LINK: "120000"}
KINDS = {mode.encode(): kind for kind, mode in MODES.items()}

Id = Annotated[str, Meta(pattern=r"\A(base|[0-9a-f]{40})\Z")]
Latin1 = Annotated[str, Meta(pattern=r"\A[\x00-\xff]*\Z")]
Name = Annotated[str, Meta(pattern=r"\A[\x01-\xff]*\Z", max_length=MAX_PATH)]
RecordT = TypeVar("RecordT", "Sent", "Work")


class Version(msgspec.Struct, frozen=True, array_like=True):
    """The new version of one changed path: its mode, and where its contents are stored."""

    name: Name
    mode: Mode = "000000"
    file: str = ""  # the name of the git data file that has the contents

    @property
    def path(self) -> bytes:
        return self.name.encode("latin-1")


class Commit(msgspec.Struct, frozen=True):
    """One of the agent's commits. `changes` are relative to its first parent, or to the base if it has none."""

    id: Id
    parents: Annotated[tuple[Id, ...], Meta(max_length=16)]
    author: Name
    committer: Name
    message: Latin1
    changes: tuple[Version, ...]
    submodules: tuple[tuple[Name, Id], ...] = ()  # submodules that the commit adds or moves; the borrower drops them
    alone: bool = False  # True for the untracked files of a stash: `changes` start from an empty tree


class Worktree(msgspec.Struct, frozen=True):
    """An additional git worktree that the agent created."""

    path: Name
    head: Name  # a ref or a commit ID
    uncommitted: Id | None = None  # a commit with its files, if they differ from `head`


class Work(msgspec.Struct, frozen=True):
    """The agent's git work: commits, refs, stashes and worktrees."""

    commits: Annotated[tuple[Commit, ...], Meta(max_length=MAX_COMMITS)] = ()  # parents first
    head: Name = BASE  # a ref or a commit ID
    refs: dict[Name, Id] = {}  # the branches and tags that the agent created, moved or checked out
    stashes: tuple[tuple[Id, Name], ...] = ()  # with their messages, oldest first
    worktrees: tuple[Worktree, ...] = ()
    forced: tuple[Name, ...] = ()  # new files that the agent committed although a rule ignores them
    problem: str = ""  # why the agent's commits could not be collected

    def commit_of(self, head: str) -> str:
        """Resolve a ref or an ID to a commit ID. A branch without commits resolves to the base."""
        return self.refs.get(head, BASE if head.startswith("refs/") else head)

    def line_to(self, tip: str) -> tuple[list[Commit], str]:
        """Return the agent's first-parent commits up to `tip`, oldest first, and the parent of the oldest commit."""
        by_id, line = {one.id: one for one in self.commits}, list[Commit]()
        while one := by_id.pop(tip, None):
            line.append(one)
            tip = next(iter(one.parents), BASE)
        return line[::-1], tip

    def foundations_of(self, tip: str) -> list[str]:
        """Return the user's existing commits that the agent merged or rebased onto to produce `tip`.

        The conversation's starting commit (`BASE`) is not included.
        """
        commits = self.leading_to(tip)
        own = {BASE, *(commit.id for commit in commits)}
        parents = tip, *(parent for commit in commits for parent in commit.parents)
        return [one for one in dict.fromkeys(parents) if one not in own]

    def leading_to(self, tip: str) -> list[Commit]:
        """Return the agent's commits up to `tip`, parents first."""
        wanted, found = {tip}, []
        for commit in reversed(self.commits):
            if commit.id in wanted:
                wanted.remove(commit.id)
                wanted.update(commit.parents)
                found.append(commit)
        return found[::-1]


class History(msgspec.Struct, frozen=True):
    """The refs and other git metadata that the agent's repository needs in addition to the pack files."""

    refs: dict[str, str] = {}
    default: str = ""  # the ref that origin/HEAD points to
    shallow: tuple[str, ...] = ()
    autocrlf: bool = False
    added: tuple[str, ...] = ()  # new files that the borrower has staged
    hidden: tuple[str, ...] = ()  # files that the borrower's git filters, or whose edits it ignores


class Sent(msgspec.Struct, frozen=True):
    """Describes how the files sent with a task relate to the borrower's git repository."""

    head: str = ""  # the borrower's commit, or empty if there is none yet
    branch: str = "refs/heads/main"  # the branch that the agent starts on; empty for a detached HEAD
    dirty: frozenset[str] = frozenset()  # `digest_of` each tracked path where the base may differ from `head`
    base: tuple[Version, ...] = ()  # where the base differs from the files of this root
    history: History | None = None


def digest_of(path: bytes) -> str:
    """Return a hash that identifies `path` without revealing it to a lender."""
    return sha256(path).hexdigest()[:16]


class GitData:
    """Reads the git data that is stored with a task's files, in `Root.git`. Raises ManifestError."""

    def __init__(self, root: bytes, store: Chunks) -> None:
        self.contents = Contents(store)
        self.entries: dict[str, Entry] = {}
        for entry in listed(root_of(root, store).git, store):
            if entry.kind not in FILES or not FILE_NAME.fullmatch(name := entry.path.decode("latin-1")):
                raise ManifestError(f"unexpected entry {shown(entry.path)} in the git data")
            self.entries[name] = entry

    def sent(self) -> Sent | None:
        """Return the contents of `sent.json`, or None for a root that an early release stored without it."""
        return self._record(SENT, Sent)

    def work(self) -> Work | None:
        """Return the contents of `work.json`, after validating its paths and sizes.

        Return None if the file is missing, as it is in results that early releases stored.
        """
        work = self._record(WORK, Work)
        versions = [version for commit in (work.commits if work else ()) for version in commit.changes]
        blobs = list(filter(None, map(self.blob, versions)))
        MAX_CHANGES.check(len(versions), sum(blob.size for blob in blobs))
        for version in versions:
            check_path(version.path)
        if any(blob.kind is Kind.LINK and blob.size >= MAX_PATH for blob in blobs):
            raise ManifestError("a symlink target is too long")
        return work

    def blob(self, version: Version) -> Blob | None:
        """Return the file or symlink that `version` refers to, or None if it is a deletion."""
        if (kind := KINDS.get(version.mode.encode())) is None:
            return None
        if (entry := self.entries.get(version.file)) is None:
            raise ManifestError(f"the contents of {shown(version.path)} are missing")
        return Blob(kind, entry.size, lambda: self.contents.of(entry))

    def _record(self, name: str, kind: type[RecordT]) -> RecordT | None:
        if (entry := self.entries.get(name)) is None:
            return None
        if entry.size > MAX_RECORD:
            raise ManifestError(f"the commit list exceeds the limit of {MAX_RECORD // MIB} MiB")
        return decode(b"".join(self.contents.of(entry)), kind)


def has_history(root: bytes, store: Chunks) -> bool:
    """Return True if the git history was sent along with a task's files. Raises DirectoryError."""
    with as_directory_error():
        record = GitData(root, store).sent()
        return record is not None and record.history is not None


def decode(data: bytes, kind: type[RecordT]) -> RecordT:
    """Decode the JSON in `data` as a record of type `kind`. Raises ManifestError."""
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise ManifestError(f"the commit list is corrupt: {shown(str(error).encode(errors='replace'))}") from error


def write_files(files: Mapping[str, Iterable[bytes]], store: Chunks, sections: Iterable[Listing] = ()) -> Listing:
    """Store a task's git data. It consists of `files`, plus any `sections` that are already in the store."""
    writer = ListingWriter(store)
    for section in sections:
        writer.add_section(section)
    for name, pieces in files.items():
        writer.add(Entry(name.encode(), Kind.FILE), pieces)
    return writer.finish()


prepare(Work, History, Sent, Commit, Worktree)
