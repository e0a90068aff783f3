"""Writes a task's repository to disk, and later finds its modified files so that the next task can reuse the rest.

See `kept_trees.py` for how the files are cached. All functions block.

Both steps need about 1.3 KB of memory per file, and Python returns little of that memory to the system. A large
repository is therefore handled in a separate process, which takes a tenth of a second to start. If there is no cached
copy, a second process writes git's pack files in parallel. If the next task arrives before the modified files have
been found, a single process finds them and writes the new repository.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from lending.storage.chunks import ChunkStore, MissingChunk
from lending.workspaces.arriving import ArrivingChunks
from lending.workspaces.side_process import in_process
from lending.workspaces.trash import Trash
from wire.errors import ZenmeshError
from zenmesh.common.manifest import Entry, read_root
from zenmesh.files.lender.inventory import Inventory, await_tick, notes_mapped_writes, prune, size_on_disk
from zenmesh.files.lender.lending import Baseline, receive_repository
from zenmesh.files.lender.repository import PackJob, Packs, UsedTree, write_packs_in
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.store import Chunks

LARGE = 8_000  # entries
_ITEM_BYTES = 180  # the approximate size of one entry in an inventory file


def write(
    root: bytes,
    store: ChunkStore,
    directory: Path,
    kept: Path | None = None,
    inventory: Path | None = None,
    was_filtered: bool = False,
) -> tuple[Baseline, int | None]:
    """Write a repository to `directory`, reusing files from the cached tree `kept`. Raises OSError and ZenmeshError.

    Files in `kept` that an earlier agent modified are never reused (see `check`).

    Return (baseline, size). The baseline records the files as written, so that later changes can be detected. The
    size is returned only if the tree can be cached, which requires that the `inventory` file was written. Otherwise
    it is None.
    """
    with as_directory_error(directory):
        entries = sum(listing.entries for listing in read_root(store.get(root)).listings)
    work = partial(_write, root, store, directory, kept, inventory, was_filtered)
    if entries < LARGE and not (kept and _is_large(kept)):
        return work()
    try:
        return in_process(partial(work, partial(_pack_in_process, directory, store)))
    except MissingChunk as error:
        store.get(error.name)  # this removes a damaged chunk, so that the next attempt fetches it
        raise


def still_to_come(root: bytes, chunks: ArrivingChunks) -> tuple[bytes, int] | None:
    """Return a repository's (origin, size) if it is large and most of it has not been downloaded yet.

    Otherwise return None. Raises ZenmeshError.
    """
    with as_directory_error():
        top = read_root(chunks.get(root))
        is_to_come = top.entries >= LARGE and chunks.lacks_most(top)
        return (
            (top.origin, size_on_disk(top.entries + top.extra.entries, top.size + top.extra.size))
            if is_to_come
            else None
        )


def write_ahead(root: bytes, chunks: ArrivingChunks, kept: Path) -> None:
    """Write a repository to the cache directory `kept` while its chunks are still downloading.

    No agent has touched these files, so there is no need to call `check` on them. Raises OSError and ZenmeshError.
    """
    in_process(partial(_write_ahead, root, chunks, kept))


def check(kept: Path, trash: Trash, was_filtered: bool = False) -> None:
    """Clean the cached repository tree `kept` by removing every file that the agent may have modified.

    Set `was_filtered` if the agent ran under the seccomp filter (see `sandbox/seccomp.py`). Such an agent cannot
    change a file's contents without also changing its ctime. Raises OSError, ZenmeshError and msgspec.DecodeError.
    """
    work = partial(_check, kept, trash, was_filtered)
    if _is_large(kept):
        in_process(work)
        trash.filled = True
    else:
        work()


def _is_large(kept: Path) -> bool:
    inventories = kept / "unchecked", kept / "inventory"
    return any(file.exists() and file.stat().st_size >= LARGE * _ITEM_BYTES for file in inventories)


def _pack_in_process(directory: Path, store: Chunks, pages: dict[bytes, list[Entry]]) -> Packs:
    return in_process(partial(write_packs_in, directory, store, pages))


def _write(
    root: bytes,
    store: ChunkStore,
    directory: Path,
    kept: Path | None,
    file: Path | None,
    was_filtered: bool,
    packer: PackJob | None = None,
) -> tuple[Baseline, int | None]:
    used = None if kept is None else _used(kept, was_filtered)
    baseline, inventory = receive_repository(root, store, directory, used=used, packer=packer)
    if file is not None:
        with suppress(OSError):
            inventory.save(file)
            if await_tick(file.parent):  # else timestamps are too coarse to detect the agent's changes
                return baseline, inventory.size
    return baseline, None


def _write_ahead(root: bytes, chunks: ArrivingChunks, kept: Path) -> None:
    packer = partial(_pack_in_process, kept / "tree", chunks)
    _, inventory = receive_repository(root, chunks, kept / "tree", packer=packer)
    for item in inventory.written():
        item.untouched = True
    inventory.save(kept / "inventory")


def _used(kept: Path, was_filtered: bool) -> UsedTree | None:
    """Return the cached repository tree at `kept`, without the files that an agent modified.

    Return None if the tree cannot be used.
    """
    with suppress(OSError, ZenmeshError, msgspec.DecodeError):
        if (kept / "inventory").exists():
            return UsedTree(kept / "tree", Inventory.load(kept / "inventory"))
        return UsedTree(kept / "tree", _pruned(kept, Trash(kept / "trash"), was_filtered))
    return None


def _check(kept: Path, trash: Trash, was_filtered: bool) -> None:
    _pruned(kept, trash, was_filtered).save(kept / "inventory")


def _pruned(kept: Path, trash: Trash, was_filtered: bool) -> Inventory:
    inventory = Inventory.load(kept / "unchecked")
    prune(kept / "tree", inventory, trash.take, by_ctime=was_filtered and notes_mapped_writes(kept))
    return inventory
