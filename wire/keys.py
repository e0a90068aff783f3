"""Ed25519 signing and verification (RFC 8032) with libsodium, through PyNaCl.

Ed25519 implementations differ on edge-case signatures, and a federation splits if two members disagree about a
signature. So all of zenmesh uses this one verifier. libsodium rejects small-order keys and a non-canonical S.
"""

from __future__ import annotations

from collections.abc import Callable

import nacl.exceptions
import nacl.signing

from wire.ids import KEY_SIZE, SIGNATURE_SIZE, PublicKey

Verify = Callable[[bytes, bytes, bytes], bool]  # (public key, message, signature) -> authentic?


class SigningKey:
    """An Ed25519 private key. Its `repr` shows only the public key."""

    __slots__ = ("_key", "public")

    def __init__(self, seed: bytes) -> None:
        self._key = nacl.signing.SigningKey(seed)
        self.public = PublicKey(bytes(self._key.verify_key))

    @property
    def seed(self) -> bytes:
        """The 32-byte secret, for key files only."""
        return bytes(self._key)

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature of `message`. Signing is deterministic."""
        return bytes(self._key.sign(message).signature)

    def __repr__(self) -> str:
        return f"SigningKey(public={self.public.hex()})"


def verify(public: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether `signature` is valid for `message` and the key `public`. Return False for malformed input."""
    if len(public) != KEY_SIZE or len(signature) != SIGNATURE_SIZE:
        return False
    try:
        nacl.signing.VerifyKey(public).verify(message, signature)
    except (nacl.exceptions.BadSignatureError, ValueError):
        return False
    return True
