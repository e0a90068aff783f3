"""Keeps evidence of equivocation by former queens, in case one of them becomes queen again.

Evidence can be used only against a swarm's current queen. If a backup replaces an equivocating queen before the
evidence is ordered, the old queen has no vote to lose. However, the old queen becomes the last backup, and is queen
again if the other backups fail. The stored evidence is submitted if that happens.

The evidence does not apply to a new key in a new term. The root key has revoked the old key, which may have been
stolen, so the old key's signatures prove nothing against its successor. At most `MOST` pieces of evidence are kept,
and the oldest are dropped first.
"""

from __future__ import annotations

from consensus.blocks import QuarantineTx, decode_tx
from mesh.protocol.core.context import Context
from wire import cose

MOST = 64


def culprit(tx: bytes) -> bytes | None:
    """Return the key that `tx` is evidence against, or None if it is not an evidence transaction."""
    body = decode_tx(tx)
    return cose.parse(body.first).kid if isinstance(body, QuarantineTx) else None


class EvidencePool:
    """Holds one evidence transaction per key, in memory only."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._waits: dict[bytes, bytes] = {}  # by key

    def keep(self, tx: bytes) -> None:
        """Store `tx` for later if it is evidence against a key that no queen is currently using."""
        key = culprit(tx)
        if key is None or self._is_queen_key(key):
            return  # not evidence, already used, or never usable
        self._waits.setdefault(key, tx)
        while len(self._waits) > MOST:
            del self._waits[next(iter(self._waits))]

    def due(self) -> list[bytes]:
        """Remove and return the stored evidence against keys that a queen is now using again."""
        found = [key for key in self._waits if self._is_queen_key(key)]
        return [self._waits.pop(key) for key in found]

    def _is_queen_key(self, key: bytes) -> bool:
        return any(member.queen_key == key for member in self._context.chain.members())
