"""A bounded cache of verified signatures.

A gossip message is verified before it is relayed and again when it is applied. With this cache, the second
verification is only a lookup. Only successful verifications are cached, keyed by a hash of the key, signature and
message. The oldest are evicted first.
"""

from __future__ import annotations

from wire import keys
from wire.ids import sha256

CAPACITY = 2048


class MemoVerifier:
    """A `wire.keys.Verify` that caches successful verifications."""

    __slots__ = ("_capacity", "_known", "_verify")

    def __init__(self, verify: keys.Verify = keys.verify, capacity: int = CAPACITY) -> None:
        self._capacity = capacity
        self._verify = verify
        self._known: dict[bytes, None] = {}

    def __call__(self, public: bytes, message: bytes, signature: bytes) -> bool:
        token = sha256(public, signature, message)
        if token in self._known:
            return True
        if not self._verify(public, message, signature):
            return False
        if len(self._known) >= self._capacity:
            del self._known[next(iter(self._known))]
        self._known[token] = None
        return True
