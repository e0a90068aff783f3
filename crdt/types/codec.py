"""The encoding of replicated values: canonical, bounded and validated.

    value   = CBOR [kind, part…]         deterministic, at most MAX_STATE bytes
    rows    = [[key, …], …]              strictly ascending by key

The kind comes first, so a set is never decoded as a map. The same annotated types validate local input and messages
from peers: `fit` raises UsageError for invalid local input, and `shape` raises DecodeError for an invalid message.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from itertools import pairwise
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta

from crdt.ops import MAX_ENTRY
from wire import cbor
from wire.errors import DecodeError, ProposalTooLarge, UsageError
from wire.types import MIB

MAX_STATE = MIB  # bytes of one encoded value
MAX_VALUE = MAX_ENTRY  # bytes of a register's value or a set's element

Value = Annotated[bytes, Meta(max_length=MAX_VALUE)]

T = TypeVar("T")


class Kind(IntEnum):
    """The type of an encoded value. Codes are never reused."""

    VERSION_VECTOR = 1
    CAUSAL_CONTEXT = 2
    G_COUNTER = 3
    PN_COUNTER = 4
    OR_COUNTER = 5
    LWW_REGISTER = 6
    MV_REGISTER = 7
    OR_SET = 8
    OR_MAP = 9


def seal(kind: Kind, *parts: object) -> bytes:
    """Encode a value of `kind`. Raises ProposalTooLarge if it is too large or too deep for peers to accept."""
    if _depth(parts) > cbor.MAX_DEPTH:
        raise ProposalTooLarge("maps are nested too deeply to be replicated")
    raw = cbor.encode([int(kind), *parts])
    if len(raw) > MAX_STATE:
        raise ProposalTooLarge(f"the replicated value is {len(raw)} bytes, which exceeds the limit of {MAX_STATE}")
    return raw


def unseal(kind: Kind, raw: bytes, parts: int) -> list[Any]:
    """Decode a value of `kind` and return its parts. Raises DecodeError unless it has exactly `parts` parts."""
    value = cbor.decode(raw, MAX_STATE, MAX_STATE)
    if not isinstance(value, list) or len(value) != 1 + parts or shape(value[0], int) != kind:
        raise DecodeError(f"expected a {kind.name} with {parts} parts")
    return value[1:]


def shape(value: object, form: type[T]) -> T:
    """Convert a decoded CBOR value to the type `form`. Raises DecodeError if it does not match the type."""
    try:
        return msgspec.convert(value, form, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise DecodeError(f"malformed replicated value: {error}") from error


def fit(value: object, form: Any) -> None:
    """Validate a local caller's `value` against the type `form`. Raises UsageError if it does not match."""
    plain = msgspec.to_builtins(value, builtin_types=(bytes,))  # `convert` would not validate a NamedTuple
    try:
        msgspec.convert(plain, form, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise UsageError(f"{value!r:.80} cannot be replicated: {error}") from error


def check_ascending(keys: Sequence[Any]) -> None:
    """Raises DecodeError unless `keys` are sorted and unique."""
    if any(one >= other for one, other in pairwise(keys)):
        raise DecodeError("replicated value has unsorted or duplicate rows")


def _depth(value: object) -> int:
    """Return the nesting depth of the arrays in `value`."""
    return 1 + max(map(_depth, value), default=0) if isinstance(value, list | tuple) else 0
