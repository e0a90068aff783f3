"""Validates outgoing messages against the receiver's limits.

Agents and users control parts of what a node sends, and a receiver bans a node whose messages are too large or out of
bounds. So the sender validates each message as the receiver will. Free-text fields are truncated to fit, and nothing
else is changed.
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
    """Raised for a message that the receiver would reject."""


def sendable(kind: MessageType, body: Body) -> tuple[Body, bytes]:
    """Return the body, shortened if necessary, and its encoding. Raises Unsendable."""
    body, fields = _fitted(kind, body)
    return body, cbor.encode(fields)


def fitted(kind: MessageType, body: Body) -> Body:
    """Like `sendable`, for a body whose encoding is not needed."""
    return _fitted(kind, body)[0]


def clipped(text: str, size: int, *, keep_end: bool = False) -> str:
    """Truncate `text` to at most `size` bytes of valid UTF-8.

    If `keep_end` is true, keep the end of the text instead of the start.
    """
    data = text.encode(errors="replace")
    return (data[-size:] if keep_end else data[:size]).decode(errors="ignore")


def _fitted(kind: MessageType, body: Body) -> tuple[Body, object]:
    try:
        return body, _checked(kind, body)
    except Unsendable:
        shorter = _shortened(body)
        return shorter, _checked(kind, shorter)


def _checked(kind: MessageType, body: msgspec.Struct) -> object:
    """Return the fields of a valid body. MessagePack is much faster to measure, and at least half as long as CBOR."""
    limit = REGISTRY[kind].limit
    try:
        fields = msgspec.to_builtins(body, builtin_types=(bytes,), enc_hook=plain)
        cbor.convert(fields, type(body))
        size = len(msgspec.msgpack.encode(fields))
    except (DecodeError, UnicodeError) as error:
        raise Unsendable(str(error)) from error
    if 2 * size > limit and (size := len(cbor.encode(fields))) > limit:
        raise Unsendable(f"it is {size:,} bytes, which exceeds the limit of {limit:,}")
    return fields


def _shortened(body: Body) -> Body:
    layout = inspect.type_info(type(body))
    assert isinstance(layout, inspect.StructType), "a message body must be a struct"
    texts = {
        field.name: clipped(getattr(body, field.name), field.type.max_length, keep_end=field.name == "log")
        for field in layout.fields
        if field.name in _PROSE and isinstance(field.type, inspect.StrType) and field.type.max_length
    }
    return msgspec.structs.replace(body, **texts)
