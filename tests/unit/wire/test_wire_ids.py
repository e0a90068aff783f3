"""Identifiers: domain-separated hashes, swarm ids from root keys, and peer ids as libp2p derives them."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable

import base58
import pytest

from wire.ids import (
    SWARM_ID_SIZE,
    PeerId,
    PublicKey,
    node_key_of,
    peer_id_of,
    read_peer_id,
    sha256,
    swarm_id_of,
    tagged_hash,
)
from wire.keys import SigningKey

KEY = SigningKey(b"k" * 32).public
PREFIX = bytes.fromhex("002408011220")  # identity multihash of 36 bytes; protobuf {1: Ed25519, 2: 32 bytes}


def test_hashes_with_different_tags_differ() -> None:
    assert tagged_hash("a", b"x") == sha256(b"a", b"", b"\0x") == hashlib.sha256(b"a\0x").digest()
    assert len({tagged_hash("a", b"x"), tagged_hash("b", b"x"), tagged_hash("ax"), sha256(b"a", b"x")}) == 4


def test_swarm_id_depends_only_on_the_root_key() -> None:
    assert swarm_id_of(KEY) == hashlib.sha256(b"zenmesh/swarm\0" + KEY).digest()[:SWARM_ID_SIZE]
    assert swarm_id_of(SigningKey(b"l" * 32).public) != swarm_id_of(KEY)


def test_a_peer_id_holds_the_node_key() -> None:
    peer = peer_id_of(KEY)
    assert peer.startswith("12D3KooW")
    assert base58.b58decode(peer) == PREFIX + KEY
    assert node_key_of(peer) == KEY


def spelt(raw: bytes) -> PeerId:
    return PeerId(base58.b58encode(raw).decode())


NO_PEERS = {
    "nothing": PeerId(""),
    "a letter that base58 lacks": PeerId("0" + peer_id_of(KEY)[1:]),
    "beyond ASCII": PeerId("é"),
    "a key alone": spelt(KEY),
    "a byte short": spelt(PREFIX + KEY[:-1]),
    "a byte long": spelt(PREFIX + KEY + b"\0"),
    "another kind of key": spelt(bytes.fromhex("002408021220") + KEY),
    "a hashed key": spelt(bytes.fromhex("1220") + bytes(32)),
    "a line end": PeerId(peer_id_of(KEY) + "\n\n0"),
}


@pytest.mark.parametrize("peer", NO_PEERS.values(), ids=NO_PEERS)
def test_an_invalid_peer_id_has_no_node_key(peer: PeerId) -> None:
    assert node_key_of(peer) is None


def test_any_32_bytes_round_trip_through_a_peer_id() -> None:
    assert node_key_of(peer_id_of(PublicKey(bytes(32)))) == bytes(32)


def in_base_36(raw: bytes) -> str:
    number, text = int.from_bytes(raw), ""
    while number:
        number, digit = divmod(number, 36)
        text = "0123456789abcdefghijklmnopqrstuvwxyz"[digit] + text
    return text


@pytest.mark.parametrize(
    "written",
    [
        pytest.param(lambda cid: "b" + base64.b32encode(cid).decode().lower().rstrip("="), id="base32"),
        pytest.param(lambda cid: "k" + in_base_36(cid), id="base36"),
        pytest.param(lambda cid: "z" + base58.b58encode(cid).decode(), id="base58"),
        pytest.param(lambda cid: "f" + cid.hex(), id="base16"),
    ],
)
def test_a_peer_id_is_read_from_a_cid(written: Callable[[bytes], str]) -> None:
    assert read_peer_id(written(b"\x01\x72" + PREFIX + KEY)) == peer_id_of(KEY)


@pytest.mark.parametrize("text", ["", peer_id_of(KEY), "bafz!", "b" * 200, "zQm", "f01700024"])
def test_text_that_is_not_the_cid_of_a_key_is_returned_unchanged(text: str) -> None:
    assert read_peer_id(text) == text


def test_the_cid_of_the_specification_is_read() -> None:
    """The example is from libp2p's peer id specification, which gives both forms of one id."""
    cid = "bafzbeie5745rpv2m6tjyuugywy4d5ewrqgqqhfnf445he3omzpjbx5xqxe"
    assert read_peer_id(cid) == "QmYyQSo1c1Ym7orWxLYvCrM2EmxFTANf8wXmmE7DWjhx5N"
