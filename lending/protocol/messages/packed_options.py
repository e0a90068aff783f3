"""Encodes an agent's options as a map of only those that are set.

Adding a new option therefore does not change the layout of any record or message.
"""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import Meta

from lending.protocol.common.agent_options import NAMES, NO_OPTIONS, AgentOptions
from wire import cbor
from wire.errors import DecodeError

MAX_PACKED = 8192  # bytes
UNPACKED = ("memory_prefix", "start_in")  # these have their own fields in messages and records

Packed = Annotated[bytes, Meta(max_length=MAX_PACKED)]


def pack(options: AgentOptions) -> bytes:
    """Encode the options that are set, except those in `UNPACKED`. Return empty bytes if there are none."""
    chosen = {}
    for name in NAMES:
        value = getattr(options, name)
        if name not in UNPACKED and value != getattr(NO_OPTIONS, name):
            chosen[name] = msgspec.to_builtins(value, builtin_types=(bytes,))
    return cbor.encode(chosen) if chosen else b""


def unpack(packed: bytes, *, memory_prefix: str | None = None, start_in: str | None = None) -> AgentOptions:
    """Decode packed options, ignoring any that only newer versions define. Raises DecodeError."""
    if not packed and memory_prefix is None and start_in is None:
        return NO_OPTIONS
    named = _decoded(packed) | {"memory_prefix": memory_prefix, "start_in": start_in}
    try:
        return msgspec.convert(named, AgentOptions, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise DecodeError(f"invalid agent options: {error}") from error


def _decoded(packed: bytes) -> dict[str, Any]:
    if not packed:
        return {}
    named = cbor.decode(packed, MAX_PACKED, items=MAX_PACKED)
    if not isinstance(named, dict):
        raise DecodeError("agent options must be a map")
    return named
