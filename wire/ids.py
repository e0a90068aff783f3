"""Identifiers: fixed-size byte strings in signed data, and text for libp2p and for display.

A swarm's ID is derived from its root key, so nobody can claim another swarm's ID. A peer ID is derived from the node
key as libp2p specifies: base58btc of the identity multihash of the protobuf-encoded Ed25519 key. This module
implements that derivation itself, so that parsing an ID does not require libp2p.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable
from typing import NewType

import base58

FederationId = NewType("FederationId", bytes)  # 32 bytes: SHA-256 of the genesis as received
SwarmId = NewType("SwarmId", bytes)  # 16 bytes: see swarm_id_of
PublicKey = NewType("PublicKey", bytes)  # 32 bytes: Ed25519
Digest = NewType("Digest", bytes)  # 32 bytes: SHA-256
PeerId = NewType("PeerId", str)  # "12D3KooW…"

DIGEST_SIZE = 32
SWARM_ID_SIZE = 16
KEY_SIZE = 32
SIGNATURE_SIZE = 64

ZERO_DIGEST = Digest(bytes(DIGEST_SIZE))

# protobuf PublicKey{Type: Ed25519 (1), Data: 32 bytes} inside an identity multihash (code 0, length 36)
_ED25519_PEER_ID_PREFIX = bytes.fromhex("0024080112" + "20")

# a CIDv1 of a libp2p key: version 1, codec 0x72, then the multihash; in one of the usual multibases
_LIBP2P_KEY = b"\x01\x72"
_MULTIBASES: dict[str, Callable[[str], bytes]] = {
    "b": lambda text: base64.b32decode(text.upper() + "=" * (-len(text) % 8)),
    "f": bytes.fromhex,
    "k": lambda text: int(text, 36).to_bytes(MAX_CID, "big").lstrip(b"\0"),
    "z": base58.b58decode,
}
MAX_CID = 128  # characters


def sha256(*parts: bytes) -> Digest:
    """Return the SHA-256 of the concatenated `parts`."""
    return Digest(hashlib.sha256(b"".join(parts)).digest())


def tagged_hash(tag: str, *parts: bytes) -> Digest:
    """Return the SHA-256 of `tag` ‖ 0x00 ‖ parts. The tag provides domain separation between kinds of data."""
    return sha256(tag.encode(), b"\0", *parts)


def swarm_id_of(root_key: PublicKey) -> SwarmId:
    """Return the 16-byte ID of the swarm whose root public key is `root_key`."""
    return SwarmId(tagged_hash("zenmesh/swarm", root_key)[:SWARM_ID_SIZE])


def peer_id_of(node_key: PublicKey) -> PeerId:
    """Return the libp2p peer ID of an Ed25519 node key."""
    return PeerId(base58.b58encode(_ED25519_PEER_ID_PREFIX + node_key).decode())


def read_peer_id(text: str) -> PeerId:
    """Convert a peer ID in libp2p's CIDv1 form (`bafz…`) to base58. Other text is returned unchanged."""
    decode = _MULTIBASES.get(text[:1])
    if decode is None or len(text) > MAX_CID:
        return PeerId(text)
    try:
        raw = decode(text[1:])
    except ValueError:
        return PeerId(text)
    return PeerId(base58.b58encode(raw[2:]).decode() if raw.startswith(_LIBP2P_KEY) else text)


def node_key_of(peer: PeerId) -> PublicKey | None:
    """Return the Ed25519 node key that a peer ID contains; None if `peer` is not such an ID."""
    try:
        raw = base58.b58decode(peer)
    except ValueError:
        return None
    prefix = len(_ED25519_PEER_ID_PREFIX)
    if len(raw) != prefix + KEY_SIZE or not raw.startswith(_ED25519_PEER_ID_PREFIX):
        return None
    return PublicKey(raw[prefix:])
