"""Brings a backup's sessions up to date. Sessions outlive their tasks, so the list of tasks does not cover them.

The queen lists each session with a checksum of its head, and the backup requests those that it lacks. Until
it has them all, it keeps the hashes of their keys (see `sessions/expected.py`).
"""

from __future__ import annotations

import sys
import zlib
from collections.abc import Iterator
from contextlib import suppress

from msgspec import msgpack

from lending.protocol.backups.messages import MAX_SESSIONS, Record
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect
from lending.protocol.borrower.sessions.expected import expected_records, hash_key, read_expected
from lending.protocol.borrower.sessions.records import SLOTS, Head, SessionRecords
from lending.protocol.effects.archive_io import SESSION_HEAD, SESSION_PREFIX
from mesh.protocol.effects import RecordKind
from wire import cbor
from wire.errors import StoreError


def begin_copy(store: TaskStore) -> list[Record]:
    """Return the records that announce all sessions, including those that this node itself has never received."""
    hashes = b""
    with suppress(StoreError):
        hashes = read_expected(store)
        hashes += b"".join(map(hash_key, store.session_keys(SESSION_PREFIX, "", sys.maxsize)))
    return _announce(hashes) if hashes else []


def end_copy(store: TaskStore) -> list[Record]:
    """Return the records that withdraw the announcement of the sessions that the backup now has."""
    with suppress(StoreError):
        return _announce(read_expected(store))
    return []


def _announce(hashes: bytes) -> list[Record]:
    return [(int(RecordKind.EFFECT), cbor.encode_struct(effect)) for effect in expected_records(hashes)]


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
            elif name == SESSION_HEAD:  # a former queen may have a head that it never acknowledged
                yield cbor.encode_struct(Effect(task_key=key, key=name, run="", number=0, done=True))


def _checksum(head: Head) -> int:
    return zlib.crc32(msgpack.encode(head))
