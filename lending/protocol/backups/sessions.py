"""Brings a backup's sessions up to date. Sessions outlive their tasks, so the list of tasks does not cover them.

The queen lists each session with a checksum of its head, and the backup requests those that it lacks.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from contextlib import suppress

from msgspec import msgpack

from lending.protocol.archive_io import SESSION_HEAD, SESSION_PREFIX
from lending.protocol.backups.messages import MAX_SESSIONS
from lending.protocol.borrower.sessions.records import SLOTS, Head, SessionRecords
from lending.protocol.borrower.store import TaskStore
from wire import cbor
from wire.errors import StoreError


def list_sessions(store: TaskStore, after: str) -> tuple[tuple[tuple[str, int], ...], str | None]:
    """Return the next page of keys and checksums, and the `after` of the following page, or None if there is none."""
    keys, listed = list[str](), []
    with suppress(StoreError):  # a damaged archive must not stop the copy of the running work
        keys = store.session_keys(SESSION_PREFIX, after, MAX_SESSIONS)
    for key in keys:
        with suppress(StoreError):
            listed.append((key, _checksum(SessionRecords(store).read_head(key))))
    return tuple(listed), keys[-1] if len(keys) == MAX_SESSIONS else None


def lacks_session(store: TaskStore, key: str, checksum: int) -> bool:
    """Return True if a backup needs a listed session. It may have the latest head without the state."""
    records = SessionRecords(store)
    with suppress(StoreError):
        head = records.read_head(key)
        return _checksum(head) != checksum or records.read_state(key, head) is None
    return True


def session_records(store: TaskStore, key: str) -> Iterator[bytes]:
    """Yield the bodies of a session's EFFECT records. Each is read only when it is needed, so none is outdated."""
    with suppress(StoreError):
        for name in (*SLOTS, SESSION_HEAD):
            if (effect := store.effect(key, name)) is not None:
                yield cbor.encode_struct(effect)


def _checksum(head: Head) -> int:
    return zlib.crc32(msgpack.encode(head))
