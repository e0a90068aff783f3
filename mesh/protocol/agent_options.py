"""The options that a task gives its coding agent. They travel as one value, which the nodes only pass on.

    task/submit ──► Task.options ──► TaskOrder.options ──► RunTask.options ──► Borrower.options, in the adapter

Records and messages have them packed: a map of the options that are set. So a new option changes no layout.
The choices by which a node selects a lender, such as the model, are `mesh.protocol.work.messages.Choices`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from mesh.protocol.features import Feature
from wire import cbor
from wire.errors import DecodeError

MAX_PACKED = 8192  # bytes

MemoryPrefix = Annotated[str, Meta(min_length=1, max_length=128)]
Subdirectory = Annotated[str, Meta(max_length=256, pattern=r"^[^\x00-\x1f]*\Z")]
Packed = Annotated[bytes, Meta(max_length=MAX_PACKED)]


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentOptions:
    """Each field is also a field of `task/submit`. Its type has bounds, and no float. Its default means "not set"."""

    memory_prefix: MemoryPrefix | None = None  # the task may use the shared keys that begin with it
    start_in: Subdirectory | None = None  # in a chat: where the agent begins, below the top of `files`
    project_tools: bool = False  # it gets the tools for other projects. That grants nothing: `ask` does, or her yes


# A task with one of these options goes only to lenders with the feature. An older lender ignores any other option.
NEEDS: Mapping[str, Feature] = {}

NO_OPTIONS = AgentOptions()
NAMES = tuple(field.name for field in fields(AgentOptions))
UNPACKED = ("memory_prefix", "start_in")  # older nodes read these, so they keep their fields in records and messages


def pack(options: AgentOptions) -> bytes:
    """Encode the options that are set, except for `UNPACKED`. Empty if there are none."""
    chosen = {}
    for name in NAMES:
        value = getattr(options, name)
        if name not in UNPACKED and value != getattr(NO_OPTIONS, name):
            chosen[name] = msgspec.to_builtins(value, builtin_types=(bytes,))
    return cbor.encode(chosen) if chosen else b""


def unpack(packed: bytes, *, memory_prefix: str | None = None, start_in: str | None = None) -> AgentOptions:
    """Return the whole value. Options of later versions are left out. Raises DecodeError."""
    named = _decoded(packed) | {"memory_prefix": memory_prefix, "start_in": start_in}
    try:
        return msgspec.convert(named, AgentOptions, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise DecodeError(f"not the options of an agent: {error}") from error


def features_for(packed: bytes) -> list[Feature]:
    """Return the features that a lender needs for these options."""
    return [NEEDS[name] for name in _decoded(packed) if name in NEEDS]


def _decoded(packed: bytes) -> dict[str, Any]:
    if not packed:
        return {}
    named = cbor.decode(packed, MAX_PACKED, items=MAX_PACKED)
    if not isinstance(named, dict):
        raise DecodeError("the options of an agent are not a map")
    return named
