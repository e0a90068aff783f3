"""Reads a simulated task's input, which is the encoded action that submitted the task."""

from __future__ import annotations

from typing import TypeVar

import msgspec

Given = TypeVar("Given", bound=msgspec.Struct)


def decode_input(data: bytes, kind: type[Given]) -> Given | None:
    """Return the input if it is a `kind`, or None. It may be another action, plain text, or a liar's garbage."""
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None


def action_in(data: bytes, kind: type[Given]) -> Given | None:
    """Like `decode_input`, but the input must also begin with the action's tag."""
    return decode_input(data, kind) if data.startswith(f'{{"do":"{kind.__struct_config__.tag}"'.encode()) else None
