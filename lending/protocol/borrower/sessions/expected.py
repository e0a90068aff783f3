"""Lets a backup distinguish a session that has not been copied to it yet from one that does not exist.

A queen begins each copy with a short hash of every session's key, and withdraws the hashes once the backup has all
sessions. They are stored in pages, as `Effect` records, and expire like the sessions.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Effect
from lending.protocol.effects.agent_io import StepResult
from lending.protocol.effects.archive_io import SESSION_PREFIX
from lending.protocol.messages.step_messages import StoredStep
from wire.ids import sha256
from wire.types import KIB

HASH_BYTES = 8
PAGE_BYTES = 512 * KIB


def hash_key(key: str) -> bytes:
    return sha256(key.encode())[:HASH_BYTES]


def read_expected(store: TaskStore) -> bytes:
    """Return the concatenated hashes from an unfinished copy to this node. Raises StoreError."""
    pages = []
    for number in count():
        effect = store.effect(SESSION_PREFIX, f"expected{number}")
        pages.append(effect.step.result.value if effect and effect.step else b"")
        if len(pages[-1]) < PAGE_BYTES:
            break
    return b"".join(pages)


def is_expected(store: TaskStore, key: str) -> bool:
    """Return True if an unfinished copy has announced this session. Raises StoreError."""
    hashes, wanted, at = read_expected(store), hash_key(key), -1
    while (at := hashes.find(wanted, at + 1)) >= 0:
        if at % HASH_BYTES == 0:
            return True
    return False


def expected_records(hashes: bytes) -> Iterator[Effect]:
    """Yield the records that replace a backup's hashes. The last page is never full."""
    for number, start in enumerate(range(0, len(hashes) + 1, PAGE_BYTES)):
        step = StoredStep(StepResult(hashes[start : start + PAGE_BYTES], kind="session"), 0, 0)
        yield Effect(task_key=SESSION_PREFIX, key=f"expected{number}", run="", number=0, done=True, step=step)
