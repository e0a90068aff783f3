"""Create a new git repository without running git, by writing packs, one commit and an index.

`git add` would reread and compress every file, write one file per object, and process a borrower's files outside the
sandbox. The formats are version 2 of gitformat-pack(5) and gitformat-index(5).
"""

from __future__ import annotations

import io
import os
import struct
import zlib
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from hashlib import file_digest, sha1
from typing import Self

from zenmesh.common.manifest import CHUNK, Checkout, Kind
from zenmesh.files.trees.disk import CREATE, opened, parent_of, write_pieces

PACKS = b".git/objects/pack/"

_MODES = {Kind.FILE: 0o100644, Kind.PROGRAM: 0o100755, Kind.LINK: 0o120000, Kind.DIRECTORY: 0o40000}
_ROWS = {kind: b"%o %%s\0%%s" % mode for kind, mode in _MODES.items()}  # tree entry templates
_TYPES = {b"commit": 1, b"tree": 2, b"blob": 3}
_BLOCK = 0xFFFF  # maximum size of an uncompressed deflate block
_INDEX_STAMP = struct.Struct(">10I")
_WORD = 0xFFFFFFFF
_FAR = 1 << 31  # offsets from here need 64 bits
_AUTHOR = "zenmesh <zenmesh@localhost> 946684800 +0000"  # a fixed time, so the same files give the same commit
_FILES = {
    "HEAD": b"ref: refs/heads/main\n",
    "config": b"[core]\n\trepositoryformatversion = 0\n\tfilemode = true\n"
    b"[user]\n\tname = agent\n\temail = agent@localhost\n[gc]\n\tauto = 0\n",
    # The commit contains the exact bytes of the working tree, so git must not convert them.
    "info/attributes": b"* -text -filter -ident -working-tree-encoding\n",
}

Blobs = Mapping[bytes, tuple[Kind, bytes]]  # the kind and object ID of each path


class PackWriter:
    """Writes a git pack and its index. Use it in a `with` statement.

    `top` is an open descriptor for the directory that contains `.git`.
    """

    def __init__(self, top: int, name: str) -> None:
        self._top = top
        self._path = PACKS + f"pack-{name}".encode()
        with parent_of(top, self._path + b".pack", made=[]) as (parent, file):
            handle = os.open(file, CREATE & ~os.O_WRONLY | os.O_RDWR, 0o444, dir_fd=parent)
        self._pack = io.BufferedRandom(io.FileIO(handle, "r+"), CHUNK)
        self._end = self._pack.write(bytes(12))
        self._objects: dict[bytes, tuple[int, int]] = {}  # the checksum and offset of each
        self.files: dict[bytes, bytes] = {}  # the SHA-1 of each finished file, by its path

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_error: object) -> None:
        with self._pack:
            if failure is None:
                self._finish()

    def add(self, size: int, pieces: Iterable[bytes], kind: bytes = b"blob") -> bytes:
        """Add an object and return its ID."""
        name, adler = sha1(b"%s %d\0" % (kind, size), usedforsecurity=False), 1
        head, rest = bytearray((_TYPES[kind] << 4 | size & 15,)), size >> 4
        while rest:
            head[-1] |= 0x80
            head.append(rest & 0x7F)
            rest >>= 7
        start, checksum = self._end, self._write(bytes(head) + b"\x78\x01", 0)
        for piece in pieces:
            name.update(piece)
            adler = zlib.adler32(piece, adler)
            for at in range(0, len(piece), _BLOCK):
                block = piece[at : at + _BLOCK]
                checksum = self._write(struct.pack("<BHH", 0, len(block), len(block) ^ _BLOCK) + block, checksum)
        checksum = self._write(b"\x01\x00\x00\xff\xff" + adler.to_bytes(4), checksum)
        object_id = name.digest()
        if object_id in self._objects:
            self._end = self._pack.seek(start)
        else:
            self._objects[object_id] = checksum, start
        return object_id

    def _write(self, data: bytes, checksum: int) -> int:
        self._end += self._pack.write(data)
        return zlib.crc32(data, checksum)

    def _finish(self) -> None:
        self._pack.truncate(self._end)
        self._pack.seek(0)
        self._pack.write(struct.pack(">4sII", b"PACK", 2, len(self._objects)))
        self._pack.seek(0)
        whole = file_digest(self._pack, lambda: sha1(usedforsecurity=False))
        self._pack.write(digest := whole.digest())
        whole.update(digest)
        names, far = sorted(self._objects), list[bytes]()
        counts = [bisect_left(names, bytes((first,))) for first in range(1, 256)]
        rows = [struct.pack(">4s257I", b"\xfftOc", 2, *counts, len(names)), *names]
        rows += [self._objects[name][0].to_bytes(4) for name in names]
        for name in names:
            offset = self._objects[name][1]
            rows.append((offset if offset < _FAR else 1 << 31 | len(far)).to_bytes(4))
            if offset >= _FAR:
                far.append(offset.to_bytes(8))
        _create(self._top, self._path + b".idx", index := _with_hash([*rows, *far, digest]))
        self.files[self._path + b".pack"] = whole.digest()
        self.files[self._path + b".idx"] = sha1(index, usedforsecurity=False).digest()


class GitWriter(PackWriter):
    """Creates a `.git` directory inside the directory whose open descriptor is `top`.

    Use it in a `with` statement.
    """

    def __init__(self, top: int, checkout: Checkout) -> None:
        self._top = top
        for name, text in _FILES.items():
            self._create(name, text)
        self._create("info/exclude", b"\n".join(_outer_rules(checkout)) + b"\n")
        with opened(b".git", top) as inner:
            os.mkdir(b"refs", dir_fd=inner)
        super().__init__(top, "sent")

    def add_tree(self, blobs: Blobs) -> bytes:
        """Add the trees that contain these blobs, and return the ID of the root tree."""
        # Open directories with a trailing slash, and their entries.
        stack: list[tuple[bytes, list[bytes]]] = [(b"", [])]

        def close() -> bytes:
            directory, rows = stack.pop()
            object_id = self.add(len(body := b"".join(rows)), [body], b"tree")
            if stack:
                stack[-1][1].append(b"40000 %s\0%s" % (directory[len(stack[-1][0]) : -1], object_id))
            return object_id

        last, rows = stack[0]
        for path in sorted(blobs):  # full paths sort the way git sorts tree entries
            above, _, name = path.rpartition(b"/")
            if above != last:
                while not path.startswith(stack[-1][0]):
                    close()
                while end := path.find(b"/", len(stack[-1][0])) + 1:
                    stack.append((path[:end], []))
                last, rows = above, stack[-1][1]
            kind, object_id = blobs[path]
            rows.append(_ROWS[kind] % (name, object_id))
        while len(stack) > 1:
            close()
        return close()

    def add_commit(self, tree: bytes, subject: str, parent: bytes = b"") -> bytes:
        """Add a commit and return its ID."""
        above = f"parent {parent.hex()}\n" if parent else ""
        body = f"tree {tree.hex()}\n{above}author {_AUTHOR}\ncommitter {_AUTHOR}\n\n{subject}\n".encode()
        return self.add(len(body), [body], b"commit")

    def commit(self, blobs: Blobs, stamps: Mapping[bytes, bytes]) -> None:
        """Create the first commit from `blobs`, and an index that shows the files as unmodified.

        `stamps` maps each path to its `index_stamp`.
        """
        commit = self.add_commit(self.add_tree(blobs), "The files as they were sent").hex().encode() + b"\n"
        for ref in ("refs/heads/main", "refs/zenmesh/base"):  # the second marks where the agent's commits start
            self._create(ref, commit)
        rows = [struct.pack(">4sII", b"DIRC", 2, len(blobs))]
        for path in sorted(blobs):
            row = stamps[path] + blobs[path][1] + min(len(path), 0xFFF).to_bytes(2) + path
            rows.append(row + bytes(8 - len(row) % 8))
        self._create("index", _with_hash(rows))

    def _create(self, path: str, data: bytes) -> None:
        _create(self._top, b".git/" + path.encode(), data)


def index_stamp(kind: Kind, status: os.stat_result) -> bytes:
    """Return the stat data that git's index stores, to detect changes to a file without reading it."""
    times = (*divmod(status.st_ctime_ns, 10**9), *divmod(status.st_mtime_ns, 10**9))
    rest = status.st_dev, status.st_ino, _MODES[kind], status.st_uid, status.st_gid, status.st_size
    try:
        return _INDEX_STAMP.pack(*times, *rest)
    except struct.error:
        return _INDEX_STAMP.pack(*[number & _WORD for number in times + rest])


def _create(top: int, path: bytes, data: bytes) -> None:
    with parent_of(top, path, made=[]) as (parent, name), opened(name, parent, CREATE) as handle:
        write_pieces(handle, [data])


def _with_hash(rows: list[bytes]) -> bytes:
    body = b"".join(rows)
    return body + sha1(body, usedforsecurity=False).digest()


def _outer_rules(checkout: Checkout) -> Iterator[bytes]:
    """Yield the ignore rules from outside the sent directory that still apply in the new repository."""
    depth = checkout.prefix.count(b"/")
    for level, text in enumerate(checkout.ignores):
        yield from (rule for rule in text.splitlines() if level == depth or b"/" not in rule[:-1])
