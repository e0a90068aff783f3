"""Merge two sets of files with git in a scratch repository, using only its built-in drivers and no user config.

`git merge-tree` needs no working tree. It requires git 2.38, so with older versions, `git merge` runs in a scratch
working tree with symlinks disabled. Both commands use the same algorithm.
"""

from __future__ import annotations

import io
import re
import tempfile
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from subprocess import CompletedProcess

from zenmesh.common.manifest import MIB, Checkout, Kind
from zenmesh.files.git import git
from zenmesh.files.git.commits import KINDS
from zenmesh.files.git.git_writer import GitWriter
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.disk import CREATE, opened, parent_of, write_pieces
from zenmesh.files.trees.paths import parents

MAX_MERGE = 64 * MIB  # larger files are not merged line by line

Files = Mapping[bytes, Blob]

_NO_MERGE_TREE = 129  # git's exit code for a usage error
_SETTINGS = "-c", "core.symlinks=false", "-c", "core.fileMode=false"
_Object = tuple[bytes, bytes]  # a mode and an id


@dataclass(frozen=True, slots=True)
class Unmerged:
    """The versions of a conflicting path, as in git's index stages. Each may come from a renamed file."""

    base: Blob | None = None
    ours: Blob | None = None
    theirs: Blob | None = None
    displaced: bool = False  # git moved one version aside because two kinds of entry need this path

    @property
    def has_two_files(self) -> bool:
        """Whether both sides have a regular file, in which case git attempted a line-based merge."""
        return not self.displaced and all(one and one.kind is not Kind.LINK for one in (self.ours, self.theirs))


@dataclass(frozen=True, slots=True)
class Merged:
    """The result of a merge: the file changes to apply to our side, and the conflicting paths.

    `writes` maps each changed path to its merged version, or to None if the file is deleted.
    """

    writes: dict[bytes, Blob | None]
    unmerged: dict[bytes, Unmerged]


def merge_files(base: Files, ours: Files, theirs: Files, attributes: Files, label: str = "") -> Merged:
    """Merge two sets of files as `git merge` would. Raises DirectoryError or OSError.

    `attributes` contains our side's `.gitattributes` files. If `label` is given, conflicting lines get markers, with
    `label` as the name of the other side. Otherwise, conflicts are resolved in favor of our side.
    """
    with tempfile.TemporaryDirectory(prefix="zenmesh-") as directory:
        scratch = _Scratch(Path(directory), base, ours, theirs)
        tree, rows, is_clean = scratch.merge(attributes)
        merged = scratch.read(tree, rows)
        for path, versions in merged.unmerged.items():
            if blob := merged.writes.get(path):
                if label:
                    merged.writes[path] = scratch.relabelled(blob, label)
                elif versions.has_two_files:
                    merged.writes[path] = scratch.with_our_lines(blob, versions)
    if not is_clean and not merged.unmerged:  # git reports no file if a directory rename is ambiguous
        merged.unmerged.update({path: Unmerged(ours=ours[path]) for path in _stranded(base, ours, theirs)})
        merged.unmerged.update({path: Unmerged(theirs=theirs[path]) for path in _stranded(base, theirs, ours)})
    return merged


def _stranded(base: Files, one: Files, other: Files) -> list[bytes]:
    """Given the two sides of a merge, return the files that `one` added in directories that `other` removed."""
    before, after = ({parent for path in side for parent in parents(path)} for side in (base, other))
    removed = before - after
    return [path for path in one if path not in base and not removed.isdisjoint(parents(path))]


class _Scratch:
    """A scratch repository for one merge, with one commit for the base and one for each side.

    It is created in the empty directory `place`.
    """

    def __init__(self, place: Path, base: Files, ours: Files, theirs: Files) -> None:
        self._place, self._sides = place, (base, ours, theirs)
        self._blobs: dict[bytes, Blob] = {}  # by object ID
        self._ids: dict[int, bytes] = {}  # a blob that several sides share is read once
        with opened(place) as top, GitWriter(top, Checkout(ignores=(b"*\n",))) as writer:
            start = writer.add_commit(self._add_tree(writer, base), "base")
            self._ours = writer.add_commit(self._add_tree(writer, ours), "ours", start).hex()
            self._theirs = writer.add_commit(self._add_tree(writer, theirs), "theirs", start).hex()
        self._our_label = self._ours
        self._size = 3 * max((blob.size for blob in self._blobs.values() if blob.size <= MAX_MERGE), default=0)

    def merge(self, attributes: Files) -> tuple[str, list[bytes], bool]:
        """Return the merged tree, the unmerged index entries, and whether the merge is clean."""
        self._write(attributes)
        options = "--write-tree", "-z", "--no-messages"
        done = self._run("merge-tree", *options, self._ours, self._theirs, codes=(0, 1, _NO_MERGE_TREE))
        if done.returncode != _NO_MERGE_TREE:
            tree, *rows = git.names(done.stdout)
            return tree.decode(), rows, not done.returncode
        self._our_label = "HEAD"
        self._run("checkout", "--quiet", "--force", "--detach", self._ours)
        done = self._run("merge", "--strategy=ort", "--no-commit", "--no-stat", self._theirs, codes=(0, 1))
        return "AUTO_MERGE", git.names(self._run("ls-files", "-z", "--unmerged").stdout), not done.returncode

    def read(self, tree: str, rows: list[bytes]) -> Merged:
        """Return the changes from our tree to the merged tree, and the conflicting file versions in `rows`."""
        aside = re.compile(rf"~({self._our_label}|{self._theirs})(_\d+)?\Z".encode())
        stages = defaultdict[bytes, dict[int, _Object]](dict)
        for row in rows:
            head, _, path = row.partition(b"\t")
            mode, name, stage = head.split()
            stages[path][int(stage)] = mode, name
        table = git.names(self._run("diff-tree", "-r", "-z", "--no-renames", self._ours, tree).stdout)
        changed = {path: (row.split()[1], row.split()[3]) for row, path in zip(table[::2], table[1::2], strict=True)}
        self._load([*changed.values(), *(one for versions in stages.values() for one in versions.values())])
        unmerged = {
            path: Unmerged(self._blob(one.get(1)), self._blob(one.get(2)), self._blob(one.get(3)))
            for path, one in stages.items()
            if not aside.search(path)
        }
        base, ours, theirs = self._sides
        for path in (aside.sub(b"", path) for path in stages if aside.search(path)):
            unmerged[path] = Unmerged(base.get(path), ours.get(path), theirs.get(path), displaced=True)
        return Merged({path: self._blob(one) for path, one in changed.items() if not aside.search(path)}, unmerged)

    def relabelled(self, blob: Blob, label: str) -> Blob:
        """Replace the commit IDs in a file's conflict markers with readable labels.

        Searching for the IDs is safe, because a file cannot contain them by chance.
        """
        if blob.size > 3 * MAX_MERGE or (closing := f"> {self._theirs}".encode()) not in (data := blob.read()):
            return blob
        *conflicts, rest = data.split(closing)
        named = [b"< yours".join(one.rsplit(f"< {self._our_label}".encode(), 1)) for one in conflicts]
        return Blob.of(blob.kind, f"> {label}".encode(errors="replace").join([*named, rest]))

    def with_our_lines(self, blob: Blob, versions: Unmerged) -> Blob | None:
        """Resolve each conflict in `blob` in favor of our side.

        `git merge-tree` cannot do this itself before git 2.43.
        """
        sides = {"ours": versions.ours, "base": versions.base, "theirs": versions.theirs}
        if versions.base is None or any(one and one.size > MAX_MERGE for one in sides.values()):
            return versions.ours
        for name, one in sides.items():
            (self._place / ".git" / name).write_bytes(one.read() if one else b"")
        files = (f".git/{name}" for name in sides)
        done = self._run("merge-file", "--stdout", "--ours", *files, codes=(0, 255))  # it rejects binary files
        return versions.ours if done.returncode else Blob.of(blob.kind, done.stdout)

    def _add_tree(self, writer: GitWriter, files: Files) -> bytes:
        possible = {path: blob for path, blob in files.items() if files.keys().isdisjoint(parents(path))}
        return writer.add_tree({path: (blob.kind, self._add(writer, blob)) for path, blob in possible.items()})

    def _add(self, writer: GitWriter, blob: Blob) -> bytes:
        if id(blob) not in self._ids:
            # Give git only the hash of a large file. It can still detect a rename, and treats the file as binary.
            stored = blob if blob.size <= MAX_MERGE else Blob.of(blob.kind, b"\0" + blob.digest)
            self._ids[id(blob)] = name = writer.add(stored.size, stored.pieces())
            self._blobs[name.hex().encode()] = blob
        return self._ids[id(blob)]

    def _write(self, files: Files) -> None:
        """Write files to the scratch working tree, which is the only place where a merge looks for attributes."""
        with opened(self._place) as top:
            for path, blob in files.items():
                with (
                    suppress(FileExistsError, NotADirectoryError),  # on a case-insensitive file system
                    parent_of(top, path, made=[]) as (parent, name),
                    opened(name, parent, CREATE) as handle,
                ):
                    write_pieces(handle, blob.pieces())

    def _load(self, objects: Iterable[_Object]) -> None:
        """Read the blobs that git has created."""
        if names := list({name for mode, name in objects if mode in KINDS} - self._blobs.keys()):
            output = io.BytesIO(self._run("cat-file", "--batch", stdin=b"\n".join([*names, b""])).stdout)
            for name in names:
                self._blobs[name] = Blob.of(Kind.FILE, output.read(int(output.readline().split()[2])))
                output.readline()

    def _blob(self, one: _Object | None) -> Blob | None:
        return replace(self._blobs[one[1]], kind=KINDS[one[0]], mode=None) if one and one[0] in KINDS else None

    def _run(self, *arguments: str, stdin: bytes = b"", codes: Container[int] = (0,)) -> CompletedProcess[bytes]:
        return git.run(self._place, *_SETTINGS, *arguments, stdin=stdin, codes=codes, scratch=True, size=self._size)
