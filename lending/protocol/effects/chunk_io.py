"""Messages between a node and its chunk store. They are asynchronous, so the node never blocks on disk I/O.

Orders are sent as `Instruct` effects. Each one except `DropChunks` is answered by one `Notice`.
"""

from __future__ import annotations

import msgspec

from wire.delta import Delta
from wire.ids import PeerId
from zenmesh.common.manifest import MAX_SIZE

INVALID = "it is not a valid directory: "  # starts the error for a directory that is malformed or too large


class FindMissing(msgspec.Struct, frozen=True, kw_only=True):
    """Find the missing chunks of the directory `root`. The response is `MissingFound`.

    The chunks that are present are flushed to disk before the response is sent.
    """

    root: bytes
    limit: int = MAX_SIZE  # maximum total file size in bytes


class MissingFound(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `FindMissing`. `names` lists some of the directory's missing chunks.

    If `error` is set, the directory can never be completed. If there is no error and `names` is empty, the directory
    is complete.
    """

    root: bytes
    names: tuple[bytes, ...] = ()
    error: str = ""
    size: int = 0  # total file size in bytes, once complete
    has_origin: bool = False  # the directory is complete and came from a user


class StoreChunk(msgspec.Struct, frozen=True, kw_only=True):
    """Store `data` from `peer` if its hash equals `name`. The response is `ChunkStored`."""

    peer: PeerId
    root: bytes
    name: bytes
    data: bytes


class StoreDelta(msgspec.Struct, frozen=True, kw_only=True):
    """Unpack `delta` into the chunk store. The response is a `ChunkStored` for the delta's root.

    Parts of the delta that refer to data outside the `bases` directories are skipped.
    """

    peer: PeerId
    delta: Delta
    bases: tuple[bytes, ...]
    limit: int  # as in `FindMissing`


class ChunkStored(msgspec.Struct, frozen=True, kw_only=True):
    """The result of storing a chunk. `wrong` means a hash mismatch, and `error` a failed write."""

    peer: PeerId
    root: bytes
    name: bytes
    wrong: bool = False
    error: str = ""
    unpacked: int = 0  # total size of a delta's chunks, in bytes


class ReadChunk(msgspec.Struct, frozen=True, kw_only=True):
    """Read a chunk for `peer`, if it belongs to the directory `root`. The response is `ChunkRead`."""

    peer: PeerId
    root: bytes
    name: bytes
    bases: tuple[bytes, ...] = ()  # if the chunk is the root, a delta against these may be returned instead


class ChunkRead(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to `ReadChunk`. `data` is None if the chunk is missing or belongs to another directory."""

    peer: PeerId
    root: bytes
    name: bytes
    data: bytes | None
    delta: Delta | None = None
    has_origin: bool = False  # the chunk is the root of a user's directory


class DropChunks(msgspec.Struct, frozen=True, kw_only=True):
    """Garbage-collect, by age and size, the chunks that are not in any of the `keep` directories."""

    keep: tuple[bytes, ...]


class DeleteChunks(msgspec.Struct, frozen=True, kw_only=True):
    """Delete the chunks of the `roots` directories, and all chunks that have no recorded owner.

    Chunks that the `keep` directories use are never deleted.
    """

    roots: tuple[bytes, ...]
    keep: tuple[bytes, ...]


class ChunksDeleted(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `DeleteChunks`.

    `done` is False if there was a disk error or a chunk was in use. The node must then repeat the order.
    """

    done: bool = True


class EarlierFiles(msgspec.Struct, frozen=True):
    """The input and result directories of an earlier task that changed files."""

    task: str
    subject: str
    sent: bytes
    result: bytes
    checked: str = ""  # the tree that its check passed on


class CombineResults(msgspec.Struct, frozen=True, kw_only=True):
    """Compute a diff for each earlier task in `results`, and merge the tasks' changes.

    Only changes to the repository snapshot `files` are merged. The response is `ResultsCombined`.
    """

    task: str
    files: bytes | None
    results: tuple[EarlierFiles, ...]
    diff_bytes: int  # maximum size of each diff


class ResultsCombined(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `CombineResults`: the merged changes and the first part of each task's diff, or an error."""

    task: str
    diffs: dict[str, bytes] = {}
    changes: bytes | None = None
    conflicts: tuple[str, ...] = ()
    error: str = ""
    left_out: tuple[str, ...] = ()  # a note for each earlier change that is missing from `changes`
    paths: tuple[str, ...] = ()  # paths of the conflicts


class FindUnresolved(msgspec.Struct, frozen=True, kw_only=True):
    """Find the merge conflicts that an agent left unresolved. The response is `UnresolvedFound`.

    `start` is the set of changes that the agent started from, and `conflicts` lists the conflicts in it. `result` is
    what the agent produced.
    """

    task: str
    sent: bytes
    start: bytes
    result: bytes | None
    conflicts: tuple[str, ...]
    answer: str  # the agent's answer


class UnresolvedFound(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `FindUnresolved`: the paths of the unresolved conflicts, or an error."""

    task: str
    marked: tuple[str, ...] = ()  # these still contain conflict markers
    untouched: tuple[str, ...] = ()  # conflicts without markers that the agent has not resolved
    kept: tuple[str, ...] = ()  # like `untouched`, but the agent chose to keep them as they are
    error: str = ""
