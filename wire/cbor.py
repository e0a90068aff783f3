"""Deterministic CBOR: each value has one encoding, which is strictly enforced when decoding.

Everything hashed or signed uses the core deterministic encoding of RFC 8949 §4.2.1, without floats or tags. Decoding
rejects anything else: indefinite lengths, duplicate or unsorted keys, overlong integers, tags, floats and trailing
bytes. So a value has exactly one encoding, and no peer can give it a second hash.

Size, nesting and the number of items are checked before any value is built (`wire.scan`). Typed messages are msgspec
Structs with `array_like=True`: positional arrays on the wire, and frozen, validated values in memory. Their fields
determine how many items a message can have.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache, lru_cache
from types import NoneType
from typing import Any, NoReturn, TypeVar

import cbor2
import msgspec
from msgspec import inspect

from wire.errors import DecodeError, Offence
from wire.memo import SMALL
from wire.scan import scan
from zenmesh.codes import plain

MAX_DEPTH = 16
MAX_ITEMS = 1024  # the default limit for an untyped value
LATER_FIELDS = 16  # fields that a later version may append to a message
DEFAULT_LIMIT = 4 * 1024 * 1024  # bytes: one frame

_ANY_NUMBER = 1 << 32
_RECENT = 64  # decoded messages

T = TypeVar("T")
StructT = TypeVar("StructT", bound=msgspec.Struct)

_INT_MIN, _INT_MAX = -(1 << 63), (1 << 64) - 1
_ARRAYS = (tuple, list)
_EMPTY = {NoneType: b"\xf6", bool: b"\xf4", int: b"\x00", bytes: b"\x40", str: b"\x60", tuple: b"\x80", list: b"\x80"}
_SCALARS = (inspect.IntType, inspect.BytesType, inspect.StrType, inspect.BoolType, inspect.NoneType, inspect.EnumType)


def refuse_tag(*_args: object) -> NoReturn:
    raise DecodeError("CBOR tags are not allowed here")


# Every tag that cbor2 would interpret on its own (dates, bignums, fractions, regular expressions, shared references,
# sets, addresses…) is refused before its content is built.
_KNOWN_TAGS = (*range(6), 25, 28, 29, 30, 35, 36, 37, 52, 54, 100, 256, 258, 260, 261, 1004, 43000, 55799)
REFUSED_TAGS: dict[int, Any] = dict.fromkeys(_KNOWN_TAGS, refuse_tag)


def encode(value: object) -> bytes:
    """Encode `value` as deterministic CBOR.

    `value` may contain 64-bit ints, bytes, str, bool, None, lists, tuples and dicts.

    Raises:
        AssertionError: `value` contains a float or another unsupported type. This is a bug, since only our own values
        are encoded.
    """
    parts: list[bytes] = []
    _encode_items((value,), parts)
    return b"".join(parts)


def _encode_items(items: Iterable[Any], parts: list[bytes]) -> None:
    """Append the encoding of each item to `parts`.

    cbor2 accepts more types than `decode` does, so it would need a separate pass that checks them. For a record with
    many small fields, that takes up to three times as long.
    """
    for item in items:
        kind = type(item)
        if not item and kind in _EMPTY:  # most fields of a record are empty
            parts.append(_EMPTY[kind])
        elif kind is bytes:
            parts += _SHORT_HEADS[2][size] if (size := len(item)) < 256 else head(2, size), item
        elif kind is str:
            data = item.encode()
            parts += _SHORT_HEADS[3][size] if (size := len(data)) < 256 else head(3, size), data
        elif kind is int and 0 <= item <= _INT_MAX:
            parts.append(_SHORT_HEADS[0][item] if item < 256 else head(0, item))
        elif kind is bool:
            parts.append(b"\xf5")
        elif isinstance(item, _ARRAYS):
            parts.append(_SHORT_HEADS[4][size] if (size := len(item)) < 256 else head(4, size))
            _encode_items(item, parts)
        else:
            parts.append(_encode_uncommon(item))


def _encode_uncommon(item: object) -> bytes:
    """Encode a negative int, an IntEnum member or a dict."""
    if isinstance(item, int) and _INT_MIN <= item <= _INT_MAX:
        return head(0, int(item)) if item >= 0 else head(1, -1 - item)
    if isinstance(item, dict) and set(map(type, item)) <= {str}:
        return head(5, len(item)) + b"".join(sorted(encode(key) + encode(value) for key, value in item.items()))
    raise AssertionError("only 64-bit ints, bytes, str, bool, None, lists and dicts with str keys can be encoded")


def head(major: int, value: int) -> bytes:
    """Encode the head of a CBOR item in its shortest form.

    `major` is the major type, and `value` is the item's value or length, which must fit in 64 bits.
    """
    lead = major << 5
    if value < 24:
        return bytes((lead | value,))
    if value < 1 << 8:
        return bytes((lead | 24, value))
    if value < 1 << 16:
        return ((lead | 25) << 16 | value).to_bytes(3)
    if value < 1 << 32:
        return ((lead | 26) << 32 | value).to_bytes(5)
    return ((lead | 27) << 64 | value).to_bytes(9)


_SHORT_HEADS = [[head(major, value) for value in range(256)] for major in range(5)]


def join(encoded: Sequence[bytes]) -> bytes:
    """Encode an array whose items are already encoded."""
    return head(4, len(encoded)) + b"".join(encoded)


def encode_struct(message: msgspec.Struct) -> bytes:
    """Encode a typed message as a positional CBOR array."""
    return encode(msgspec.to_builtins(message, builtin_types=(bytes,), enc_hook=plain))


def decode(data: bytes, limit: int = DEFAULT_LIMIT, items: int = MAX_ITEMS) -> object:
    """Decode deterministic CBOR, and refuse any other encoding.

    Raises:
        DecodeError: the data exceeds `limit` bytes or `items` items, is nested deeper than `MAX_DEPTH`, is not
            deterministic CBOR, or contains an unsupported type.
    """
    if len(data) > limit:
        raise DecodeError(f"{len(data)} bytes where {limit} are allowed", Offence.OVERSIZE)
    scan(data, items, MAX_DEPTH)
    try:
        value: object = cbor2.loads(data)
    except cbor2.CBORDecodeError as error:
        raise DecodeError(f"not CBOR: {error}") from error
    return value


def decode_as(data: bytes, kind: type[StructT], limit: int = DEFAULT_LIMIT) -> StructT:
    """Decode `data` as a typed message of class `kind`.

    Recent small immutable messages are cached, since several services decode each vote, block and certificate.

    Raises:
        DecodeError: `decode` rejects the data, or the value does not match the fields of `kind`.
    """
    if len(data) <= min(limit, SMALL) and type(data) is bytes and _is_immutable(kind):
        recent: StructT = _decode_recent(data, kind)
        return recent
    return convert(decode(data, limit, most_items(kind)), kind)


@lru_cache(maxsize=_RECENT)
def _decode_recent(data: bytes, kind: type[msgspec.Struct]) -> Any:
    return convert(decode(data, SMALL, most_items(kind)), kind)


@cache
def _is_immutable(kind: type[msgspec.Struct]) -> bool:
    return _immutable(inspect.type_info(kind))


def _immutable(kind: inspect.Type) -> bool:
    match kind:
        case inspect.StructType():
            return kind.cls.__struct_config__.frozen and all(_immutable(field.type) for field in kind.fields)
        case inspect.TupleType(item_types=parts) | inspect.UnionType(types=parts):
            return all(map(_immutable, parts))
        case inspect.VarTupleType():
            return _immutable(kind.item_type)
    return isinstance(kind, _SCALARS)


@cache
def most_items(kind: type[msgspec.Struct]) -> int:
    """Return the maximum number of CBOR items in a message of class `kind`.

    This includes room for fields that later versions may append. A field that declares no maximum length is limited
    only by the size of the message.
    """
    return _most(inspect.type_info(kind))


def _most(kind: inspect.Type) -> int:
    match kind:
        case inspect.StructType():
            later = 0 if kind.forbid_unknown_fields else LATER_FIELDS
            return 1 + later + sum(_most(field.type) for field in kind.fields)
        case inspect.TupleType():
            return 1 + sum(map(_most, kind.item_types))
        case inspect.VarTupleType() | inspect.ListType():
            most = _ANY_NUMBER if kind.max_length is None else kind.max_length
            return 1 + most * _most(kind.item_type)
        case inspect.UnionType():
            return max(map(_most, kind.types))
        case inspect.DictType() | inspect.AnyType():
            return _ANY_NUMBER
    return 1


def convert(value: object, kind: type[T]) -> T:
    """Convert a decoded CBOR value to the type `kind`, such as a message. Raises DecodeError if it does not fit."""
    try:
        return msgspec.convert(value, kind, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise DecodeError(f"not a {kind.__name__}: {error}") from error
