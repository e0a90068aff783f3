"""The receiver's rules, applied before sending.

Agents and users choose parts of what a node sends. A receiver bans a node whose messages are too large or out of
bounds, so the sender reads each message as the receiver will. Prose is shortened to fit; nothing else is changed.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec
from msgspec import inspect

from wire import cbor
from wire.errors import DecodeError
from wire.types import REGISTRY, MessageType
from zenmesh.codes import plain

Body = TypeVar("Body", bound=msgspec.Struct)

_PROSE = ("reason", "note", "error", "message", "log")


class Unsendable(Exception):
    """The receiver would refuse this message."""


def sendable(kind: MessageType, body: Body) -> tuple[Body, bytes]:
    """Return the body, shortened if necessary, and its encoding. Raises Unsendable."""
    try:
        return body, _checked(kind, body)
    except Unsendable:
        shorter = _shortened(body)
        return shorter, _checked(kind, shorter)


def for_earlier_versions(body: msgspec.Struct) -> bytes:
    """Encode a sendable body without the fields that nodes before `Feature.CHECKPOINTS` do not know.

    They would ignore these fields, but they count them, and ban the sender of a message with too many items.
    A struct that has grown since then says in `EARLIER_FIELDS` how many fields it had.
    """

    def fields_of(value: object) -> object:
        if isinstance(value, msgspec.Struct):
            value = msgspec.structs.astuple(value)[: getattr(value, "EARLIER_FIELDS", None)]
        return list(map(fields_of, value)) if isinstance(value, tuple) else value

    return cbor.encode(msgspec.to_builtins(fields_of(body), builtin_types=(bytes,), enc_hook=plain))


def clipped(text: str, size: int, *, keep_end: bool = False) -> str:
    """Return valid text of at most `size` bytes."""
    data = text.encode(errors="replace")
    return (data[-size:] if keep_end else data[:size]).decode(errors="ignore")


def _checked(kind: MessageType, body: msgspec.Struct) -> bytes:
    try:
        fields = msgspec.to_builtins(body, builtin_types=(bytes,), enc_hook=plain)
        cbor.convert(fields, type(body))
        payload = cbor.encode(fields)
    except (DecodeError, UnicodeError) as error:
        raise Unsendable(str(error)) from error
    if len(payload) > REGISTRY[kind].limit:
        raise Unsendable(f"it has {len(payload):,} bytes, and the limit is {REGISTRY[kind].limit:,}")
    return payload


def _shortened(body: Body) -> Body:
    layout = inspect.type_info(type(body))
    assert isinstance(layout, inspect.StructType), "a body is a struct"
    texts = {
        field.name: clipped(getattr(body, field.name), field.type.max_length, keep_end=field.name == "log")
        for field in layout.fields
        if field.name in _PROSE and isinstance(field.type, inspect.StrType) and field.type.max_length
    }
    return msgspec.structs.replace(body, **texts)
