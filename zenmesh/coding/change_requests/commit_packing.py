"""Pack one commit of the lender's own project, in the same format as a repository that a borrower sends.

The files come from git's object store, so no filters run, and the lender's working tree, history and config are not
included. Sections that are unchanged since the last packed commit are not read again.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from pathlib import Path
from typing import IO, NamedTuple, Protocol

import msgspec

from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.project.project_file import FILE, misnamed
from zenmesh.common.manifest import (
    CHUNK,
    Checkout,
    Entry,
    Kind,
    Listing,
    chunks_of_page,
    hashes_of,
    position,
    read_root,
    shown,
    stays_inside,
)
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.stat_cache import ends_section
from zenmesh.files.git import git
from zenmesh.files.git.commits import KINDS, SENT, Sent, write_files
from zenmesh.files.git.ignore_text import MISNAMED, is_misnamed
from zenmesh.files.git.ignoring import rule_for
from zenmesh.files.git.rules import IgnoreFile, Rules, under, validate_ignore_file
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.errors import DirectoryError, as_directory_error
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.paths import IGNORE_FILE, in_git, parents, plain_target
from zenmesh.files.trees.store import Chunks

_SUBMODULE = b"160000"


class LocalChunks(Chunks, Protocol):
    """The interface of the node's local chunk store."""

    def __contains__(self, name: bytes, /) -> bool: ...


class Row(NamedTuple):
    """One file, link or directory of a commit."""

    path: bytes
    kind: Kind
    id: bytes = b""
    size: int = 0


class CommitPacker:
    """Packs commits of the repository at `top`, one at a time.

    Files at or below the paths in `hidden` are never packed.
    """

    def __init__(self, top: Path, store: LocalChunks, hidden: Iterable[Path] = ()) -> None:
        self._top, self._store, self._hidden = top, store, tuple(hidden)
        self._sections: dict[bytes, tuple[Listing, list[bytes]]] = {}  # each with its chunks
        self._last: tuple[tuple[str, str], bytes, list[bytes]] = ("", ""), b"", []  # commits, a root and its chunks
        self.withheld: list[bytes] = []  # the paths omitted from the last root

    def pack(self, branch: str) -> bytes:
        """Pack the current tip of `branch`, and return its root hash. Raises DirectoryError."""
        repository = OwnRepository(self._top)
        tip = repository.tip(branch or repository.default_branch())
        return self.pack_commit(tip, tip)

    def pack_commit(self, commit: str, base: str) -> bytes:
        """Pack `commit` and return its root hash. Raises DirectoryError.

        A file is excluded if it matches the `.zenmeshignore` rules of either `commit` or the commit `base`.
        """
        repository, (last, root, chunks) = OwnRepository(self._top), self._last
        if (commit, base) == last and self._has(chunks):
            return root
        with as_directory_error(self._top):
            rows, withheld, excluded = _select(repository, commit, base, self._hidden)
            packer, old, self._sections, chunks = Packer(self._store), self._sections, {}, []
            for section in _sections(rows):
                key = sha256(msgspec.msgpack.encode(section)).digest()
                if key in old and self._has(old[key][1]):
                    is_whole, (listing, names) = True, old[key]
                    packer.add_section(listing)
                else:
                    is_whole, listing = _add(repository, section, packer), packer.end_section()
                    names = self._chunks_of(listing)
                chunks += names
                if is_whole:
                    self._sections[key] = listing, names
            record = write_files({SENT: [msgspec.json.encode(Sent(commit))]}, self._store)
            checkout = Checkout(ignores=(b"".join(map(rule_for, withheld)),))  # so a result cannot change them
            root = packer.finish(origin=origins.name_of(self._top), checkout=checkout, git=record)
            extra = read_root(self._store.get(root)).extra
            self._last = (commit, base), root, [root, *chunks, *self._chunks_of(record), *self._chunks_of(extra)]
            self.withheld = sorted({*withheld, *excluded})
        return root

    def _has(self, chunks: list[bytes]) -> bool:
        return all(name in self._store for name in chunks)

    def _chunks_of(self, listing: Listing) -> list[bytes]:
        pages = hashes_of(listing.pages)
        return [*pages, *{name for page in pages for name in chunks_of_page(self._store.get(page))}]


def rows_of(repository: OwnRepository, commit: str, hidden: Iterable[Path] = ()) -> tuple[list[Row], list[bytes]]:
    """Return the sorted entries of `commit` that an agent receives, and the paths that are withheld.

    Submodules and the files in `hidden` are withheld. Raises DirectoryError.
    """
    return _select(repository, commit, commit, hidden)[:2]


def _select(
    repository: OwnRepository, commit: str, base: str, hidden: Iterable[Path]
) -> tuple[list[Row], list[bytes], set[bytes]]:
    """Like `rows_of`, but also return the paths excluded by the ignore rules of `commit` or `base`."""
    files, withheld = dict[bytes, Row](), list[bytes]()
    for line in git.names(repository.run("ls-tree", "-r", "-l", "-z", "--full-tree", commit)):
        about, _, path = line.partition(b"\t")
        mode, _, name, size = about.split()
        if mode == _SUBMODULE:
            withheld.append(path)
        elif not size.isdigit():
            raise DirectoryError(f"the contents of {shown(path)} are missing from the repository {repository.top}")
        elif not in_git(path):
            files[path] = Row(path, KINDS.get(mode, Kind.FILE), name, int(size))
    top = os.path.realpath(repository.top)
    withheld += under((os.fsencode(os.path.relpath(os.path.realpath(path), top)) for path in hidden), files)
    excluded = {path for one in {commit, base} for path in filter(exclusion_in(repository, one), files)}
    if FILE.encode() in excluded:
        raise DirectoryError(f"{IGNORE_FILE} excludes {FILE}, so no check would run: add the line !{FILE}")
    for path in {*withheld, *excluded}:
        files.pop(path, None)
    _check_settings(repository, commit, files)
    directories = {path.rpartition(b"/")[0] for path in files} - {b""}
    directories.update([parent for path in directories for parent in parents(path)])
    rows = [*files.values(), *(Row(path, Kind.DIRECTORY) for path in directories)]
    return sorted(rows, key=lambda row: position(row.path)), withheld, excluded


def _check_settings(repository: OwnRepository, commit: str, files: dict[bytes, Row]) -> None:
    """Check that the project's `.zenmesh.toml` would take effect in an agent's copy of `commit`.

    Raises DirectoryError if, for example, the file's name is misspelled or it is a symlink to a file that agents do
    not receive.
    """
    if (row := files.get(FILE.encode())) is not None and row.kind is not Kind.LINK:
        return
    if file_of(repository, commit, FILE):  # raises for a directory or a broken symlink
        target = repository.run("cat-file", "--batch-check", "--follow-symlinks", stdin=f"{commit}:{FILE}\n".encode())
        if target.split()[0] not in {one.id for one in files.values()}:
            raise DirectoryError(f"{FILE} is a symlink to a file that agents do not receive, so no check would run")
    for name in misnamed(os.fsdecode(path) for path in files if b"/" not in path) if row is None else ():
        if b"[steps." not in file_of(repository, commit, name):  # a plan may have any name
            raise DirectoryError(
                f"{name!r} is ignored, so no check would run: rename it to {FILE} and commit the change"
            )


def file_of(repository: OwnRepository, commit: str, path: str) -> bytes:
    """Return the contents of `path` in `commit`, or b"" if there is no such file.

    Symlinks within the commit are followed. Raises DirectoryError.
    """
    answer = repository.run("cat-file", "--batch", "--follow-symlinks", stdin=f"{commit}:{path}\n".encode())
    head, _, rest = answer.partition(b"\n")
    if head.split()[1:2] == [b"blob"]:
        return rest[:-1]
    if not head.endswith(b" missing"):
        raise DirectoryError(
            f"{path} in {repository.top} is not a regular file or a symlink to a file in the same commit"
        )
    return b""


def packed_file(root: bytes, store: Chunks, name: str) -> bytes:
    """Return the contents of the file `name` in the packed commit `root`, or b"" if there is no such file.

    Symlinks are followed. Raises DirectoryError.
    """
    with as_directory_error():
        blob = SentTree(root, store).followed(os.fsencode(name))
        return blob.read() if blob else b""


def exclusion_in(repository: OwnRepository, commit: str) -> Callable[[bytes], bool]:
    """Return a predicate for the paths that the ignore files in `commit` hide from agents. Raises DirectoryError."""
    rules = rules_in(repository, commit)
    return rules.exclusion() if rules.has_exclusions else lambda path: False


def rules_in(repository: OwnRepository, tree: str) -> Rules:
    """Return the rules from each `.zenmeshignore` in a commit or tree. Raises DirectoryError on ambiguous rules."""
    found = Rules()
    rows = git.names(repository.run("ls-tree", "-r", "-t", "-z", "--full-tree", tree))
    named = (row.partition(b"\t")[::2] for row in rows if b"zen" in (lower := row.lower()) or b"mesh" in lower)
    is_excluded = found.exclusion()
    for about, path in sorted(named, key=lambda row: row[1].count(b"/")):  # the outer ones first
        directory, slash, name = os.fsdecode(path).rpartition("/")
        is_typo = b" blob " in about and is_misnamed(name)
        if (name != IGNORE_FILE and not is_typo) or (slash and is_excluded(os.fsencode(directory + slash))):
            continue
        where = f"{shown(path)} in {repository.top}"
        if is_typo:
            raise DirectoryError(f"{where} {MISNAMED}")
        if b"\n" in path:  # `file_of` cannot ask for it
            raise DirectoryError(f"cannot read {where}: its path contains a newline")
        text = validate_ignore_file(file_of(repository, tree, os.fsdecode(path)), where)
        found = found.joined(Rules(other_ignore_files=(IgnoreFile(text, below=directory + slash),)))
        is_excluded = found.exclusion()
    return found


def _sections(rows: Iterable[Row]) -> Iterator[list[Row]]:
    section = []
    for row in rows:
        section.append(row)
        if ends_section(row.path, row.size):
            yield section
            section = []
    yield section


def _add(repository: OwnRepository, section: list[Row], packer: Packer) -> bool:
    """Pack one section of a commit's file listing, and return True if the packed section can be cached.

    A section cannot be cached if it contains a symlink that points outside the directory, because such symlinks are
    stored separately.
    """
    is_whole = True
    with tempfile.TemporaryFile() as objects:
        repository.write_objects([row.id for row in section if row.id], objects)
        objects.seek(0)
        for row in section:
            if row.kind is Kind.DIRECTORY:
                packer.add(Entry(row.path, row.kind))
            elif row.kind is Kind.LINK:
                target = b"".join(_contents(objects, row))
                inner = plain_target(target) if stays_inside(row.path, plain_target(target)) else b""
                packer.add(Entry(row.path, row.kind, content=inner, target=b"" if inner == target else target))
                is_whole &= bool(inner)
            else:
                packer.add(Entry(row.path, row.kind, row.size), _contents(objects, row))
    return is_whole


def _contents(objects: IO[bytes], row: Row) -> Iterator[bytes]:
    if objects.readline() != b"%s blob %d\n" % (row.id, row.size):
        raise DirectoryError(f"git cannot read {shown(row.path)}")
    for at in range(0, row.size, CHUNK):
        yield objects.read(min(CHUNK, row.size - at))
    objects.read(1)
