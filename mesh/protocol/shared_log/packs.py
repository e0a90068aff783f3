"""Stores the entries of a large log in separate files, so that a compaction writes only the new ones.

A compaction blocks the node. If each one rewrote hundreds of megabytes, the voters would miss heartbeats and replace
a working leader. A *pack* is a file of consecutive entries, which is kept until one of them is trimmed or replaced.

A new pack never overwrites one that the snapshot on disk refers to, so a crash during a compaction loses nothing.
Packs are emptied and reused instead of deleted, because the store treats a missing file as damage.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import count

from msgspec import Struct

from mesh.protocol.effects import SaveFile
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import LogEntry
from wire import cbor

PACK_PREFIX = "shared-log-pack-"


class Pack(Struct, frozen=True, array_like=True):
    """Refers to the file `name`, which has the entries from `after + 1` to `last`."""

    name: str
    after: int
    last: int
    last_term: int


class _Contents(Struct, frozen=True, array_like=True):
    """The contents of a pack's file."""

    pack: Pack
    entries: tuple[LogEntry, ...]


class Packs:
    """The pack files of one node."""

    def __init__(self) -> None:
        self.current: tuple[Pack, ...] = ()  # those that the last snapshot refers to
        self._occupied: set[str] = set()  # the files that are not empty
        self._names: set[str] = set()

    def find(self, files: Mapping[str, bytes]) -> None:
        """Note which of the node's stored files are packs, including those that a crash has left behind."""
        self._names = {name for name in files if name.startswith(PACK_PREFIX)}
        self._occupied = {name for name in self._names if files[name]}

    def read(self, packs: tuple[Pack, ...], files: Mapping[str, bytes]) -> tuple[LogEntry, ...]:
        """Return the entries of a snapshot's packs. Raises RemoteError or ValueError if one is lost."""
        entries: list[LogEntry] = []
        for pack in packs:
            data = files.get(pack.name, b"")
            if (contents := cbor.decode_as(data, _Contents, len(data))).pack != pack:
                raise ValueError(f"{pack.name} belongs to another snapshot")
            entries += contents.entries
        self.current = packs
        return tuple(entries)

    def write(self, after: int, entries: Sequence[LogEntry], out: Outbox) -> Pack:
        name = next(name for number in count() if (name := f"{PACK_PREFIX}{number}") not in self._occupied)
        pack = Pack(name, after, after + len(entries), entries[-1].term)
        out.add(SaveFile(name=name, data=cbor.encode_struct(_Contents(pack, tuple(entries)))))
        self._names.add(name)
        self._occupied.add(name)
        return pack

    def distrust(self) -> None:
        """Have the next compaction replace every file, because one may be damaged."""
        self.current, self._occupied = (), set(self._names)

    def empty_unused(self, out: Outbox) -> None:
        """Erase the files that the new snapshot does not need. Call this after the snapshot is written."""
        used = {pack.name for pack in self.current}
        for name in sorted(self._occupied - used):
            out.add(SaveFile(name=name, data=b""))
        self._occupied = used
