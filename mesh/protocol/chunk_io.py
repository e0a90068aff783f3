"""The orders and reports between a node and its chunk store, so that the node never waits for a disk.

Orders leave as `Instruct` effects; each but `DropChunks` is answered by one `Notice`.
"""

from __future__ import annotations

import msgspec

from wire.delta import Delta
from wire.ids import PeerId
from wire.manifest import MAX_SIZE


class FindMissing(msgspec.Struct, frozen=True, kw_only=True):
    """Find the missing chunks of the directory `root`. The present ones are durable before `MissingFound` answers."""

    root: bytes
    limit: int = MAX_SIZE  # bytes of its files; more is an error


class MissingFound(msgspec.Struct, frozen=True, kw_only=True):
    """Some of the missing chunks. Empty `names`: the directory is complete. `error`: it can never be complete."""

    root: bytes
    names: tuple[bytes, ...] = ()
    error: str = ""
    size: int = 0  # bytes of its files, once it is whole
    has_origin: bool = False  # it is whole, and a person's directory


class StoreChunk(msgspec.Struct, frozen=True, kw_only=True):
    """Store `data`, which came from `peer`, if `name` is its hash. Ends with `ChunkStored`."""

    peer: PeerId
    root: bytes
    name: bytes
    data: bytes


class StoreDelta(msgspec.Struct, frozen=True, kw_only=True):
    """Store the chunks of `delta` that need only the directories `bases`. Ends with `ChunkStored` for its root."""

    peer: PeerId
    delta: Delta
    bases: tuple[bytes, ...]
    limit: int  # as in `FindMissing`


class ChunkStored(msgspec.Struct, frozen=True, kw_only=True):
    """The chunk is stored. `wrong`: its hash did not match its name. `error`: the write failed."""

    peer: PeerId
    root: bytes
    name: bytes
    wrong: bool = False
    error: str = ""
    unpacked: int = 0  # bytes of the chunks of a delta


class ReadChunk(msgspec.Struct, frozen=True, kw_only=True):
    """Read a chunk for `peer`, if it belongs to the directory `root`. Ends with `ChunkRead`."""

    peer: PeerId
    root: bytes
    name: bytes
    bases: tuple[bytes, ...] = ()  # if the chunk is the root, a delta against these may take its place


class ChunkRead(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `ReadChunk`. `data` is None if the chunk is missing or belongs to another directory."""

    peer: PeerId
    root: bytes
    name: bytes
    data: bytes | None
    delta: Delta | None = None
    has_origin: bool = False  # the chunk is the root of a person's directory


class DropChunks(msgspec.Struct, frozen=True, kw_only=True):
    """Limit the age and size of the chunks that belong to none of these directories."""

    keep: tuple[bytes, ...]


class DeleteChunks(msgspec.Struct, frozen=True, kw_only=True):
    """Delete the directories `roots` and all chunks without an owner, but nothing of the directories `keep`."""

    roots: tuple[bytes, ...]
    keep: tuple[bytes, ...]


class ChunksDeleted(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `DeleteChunks`. Unless it is `done`, the disk failed or a chunk is in use: repeat the order."""

    done: bool = True


class EarlierFiles(msgspec.Struct, frozen=True):
    """The directories of an earlier task that has changed files."""

    task: str
    subject: str
    sent: bytes
    result: bytes
    checked: str = ""  # the tree on which its check has passed


class CombineResults(msgspec.Struct, frozen=True, kw_only=True):
    """Diff each result, and merge the results that change the repository `files`. Ends with `ResultsCombined`."""

    task: str
    files: bytes | None
    results: tuple[EarlierFiles, ...]
    diff_bytes: int  # of each diff at most


class ResultsCombined(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `CombineResults`: the beginning of each task's diff and the merged changes, or an error."""

    task: str
    diffs: dict[str, bytes] = {}
    changes: bytes | None = None
    conflicts: tuple[str, ...] = ()
    error: str = ""
    left_out: tuple[str, ...] = ()  # a sentence for each earlier change that `changes` lacks
    paths: tuple[str, ...] = ()  # of the conflicts


class FindUnresolved(msgspec.Struct, frozen=True, kw_only=True):
    """Find the `conflicts` of the changes `start` that `result` has not resolved. Ends with `UnresolvedFound`."""

    task: str
    sent: bytes
    start: bytes
    result: bytes | None
    conflicts: tuple[str, ...]
    answer: str  # the agent's


class UnresolvedFound(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `FindUnresolved`: paths, or an error."""

    task: str
    marked: tuple[str, ...] = ()  # they have markers
    untouched: tuple[str, ...] = ()  # their conflicts have no markers, and the agent has not decided them
    kept: tuple[str, ...] = ()  # likewise, but the agent says that they stay as they are
    error: str = ""
