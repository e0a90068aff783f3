"""The codec shares a decoded message between its readers only if nobody can change it."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec import Struct, defstruct

from wire import cbor
from wire.errors import DecodeError
from wire.memo import SMALL


class Mutable(Struct, array_like=True):
    number: int


class Frozen(Struct, frozen=True, array_like=True):
    content: bytes


@pytest.mark.parametrize(
    ("field", "value", "shared"),
    [
        (tuple[Frozen, ...], [[b"a"]], True),
        (tuple[int, str | None], [1, None], True),
        (bytes, bytes(SMALL), False),
        (list[int], [1], False),
        (tuple[Mutable, ...], [[1]], False),
        (tuple[int, dict[str, int] | None], [1, {}], False),
        (Any, [1], False),
    ],
    ids=["structs", "scalars", "large", "list", "mutable struct", "dict", "anything"],
)
def test_only_small_immutable_messages_are_shared(field: type, value: object, shared: bool) -> None:
    kind, data = defstruct("Message", [("field", field)], frozen=True, array_like=True), cbor.encode([value])
    first, second = cbor.decode_as(data, kind), cbor.decode_as(data, kind)
    assert first == second
    assert (first is second) is shared


def test_cached_message_still_obeys_each_readers_limit() -> None:
    data = cbor.encode_struct(Frozen(b"content"))
    assert cbor.decode_as(data, Frozen, len(data)) == Frozen(b"content")
    with pytest.raises(DecodeError, match="are allowed"):
        cbor.decode_as(data, Frozen, len(data) - 1)
