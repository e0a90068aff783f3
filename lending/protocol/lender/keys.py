"""Makes task keys unique per borrower before agents see them.

Agents save their progress under a task's key, and two borrowers may both use `--key nightly`. The first swarm to use
a key with a pool owns the key, which is passed on unchanged. For any other swarm, a stable swarm-specific suffix is
appended.

A Bloom filter for each swarm records the keys that it owns. The filter has a fixed size and never forgets a key. A
false positive is harmless: it only adds an unnecessary suffix.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec import Struct

from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import PeerId, sha256
from wire.time import Instant, seconds

FILTER_BYTES = 64 * 1024  # one needless suffix in 35,000 after 10,000 keys of another swarm
HASHES = 4
WRITE_AFTER = seconds(0.1)  # so that no task waits for the disk

_SUFFIXED = re.compile(r"--[0-9a-f]{32}\Z")


class OwnedKeys(Struct, frozen=True, array_like=True):
    """The body of a KEYS record: newly set bits of a swarm's Bloom filter or, in a snapshot, the whole filter."""

    swarm: bytes
    bits: tuple[Natural, ...] = ()
    whole: bytes = b""


class Keys(Service):
    """Tracks the swarm that owns each key."""

    name = "keys"

    def __init__(self, context: Context) -> None:
        self._context = context
        self._filters: dict[bytes, bytearray] = {}
        self._unsaved: dict[bytes, list[int]] = {}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is not RecordKind.KEYS:
            return False
        owned = cbor.decode_as(body, OwnedKeys)
        if owned.whole:
            self._filters[owned.swarm] = bytearray(owned.whole)
        self._set(owned.swarm, owned.bits)
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        for swarm, whole in self._filters.items():
            yield RecordKind.KEYS, cbor.encode_struct(OwnedKeys(swarm, whole=bytes(whole)))

    def for_agent(self, borrower: PeerId, type_: str, key: str, now: Instant) -> str:
        """Return the task key to pass to the agent, adding a swarm-specific suffix if needed to keep it unique."""
        swarm, folded = self._context.swarm_behind(borrower) or b"", key.casefold()  # as some file systems do
        digest = sha256(cbor.encode([type_, folded]))
        bits = [int.from_bytes(digest[4 * n : 4 * n + 4]) % (8 * FILTER_BYTES) for n in range(HASHES)]
        owners = [one for one, held in self._filters.items() if all(held[bit // 8] >> bit % 8 & 1 for bit in bits)]
        if any(owner != swarm for owner in owners) or _SUFFIXED.search(folded):
            return f"{key[:94]}--{sha256(swarm, key.encode()).hex()[:32]}"
        if not owners:
            if not self._unsaved:
                self._context.timers.set("keys", now + WRITE_AFTER, self._save)
            self._set(swarm, bits)
            self._unsaved.setdefault(swarm, []).extend(bits)
        return key

    def _set(self, swarm: bytes, bits: Iterable[int]) -> None:
        if swarm not in self._filters:
            self._filters[swarm] = bytearray(FILTER_BYTES)
        for bit in bits:
            self._filters[swarm][bit // 8] |= 1 << bit % 8

    def _save(self, now: Instant, out: Outbox) -> None:
        for swarm, bits in self._unsaved.items():
            out.persist(RecordKind.KEYS, cbor.encode_struct(OwnedKeys(swarm, tuple(bits))))
        self._unsaved.clear()
