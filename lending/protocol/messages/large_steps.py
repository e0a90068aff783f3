"""The format in which a step's result is stored if it does not fit in one message.

The result is split into parts, and each part is stored like a step of its own. The step itself holds only a
*reference* to them, and is stored last. Records and messages therefore stay small: other tasks' messages pass between
the parts, and a backup or voter copies them like any other step.

A reference is deliberately not JSON, so an agent can neither forge one nor mistake one for a result.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from lending.protocol.effects.agent_io import MAX_LARGE_STEP
from wire.ids import sha256
from wire.types import KIB

PART_BYTES = 256 * KIB
MAX_PARTS = MAX_LARGE_STEP // PART_BYTES
# The borrower's answer to a reference whose parts it lacks, for example after a takeover. The lender starts again.
PARTS_MISSING = "parts of the result are missing"

_REFERENCE = re.compile(rb"<([1-9]\d{0,7}) bytes, SHA-256 ([0-9a-f]{64})>")
_PART_NAME = re.compile(r"\x1epart:[0-9a-f]{64}:\d+")


class Reference(NamedTuple):
    """Identifies a large result."""

    size: int
    digest: bytes

    @property
    def value(self) -> bytes:
        """The `StepResult.value` that is stored in place of the result."""
        return f"<{self.size} bytes, SHA-256 {self.digest.hex()}>".encode()

    @property
    def part_names(self) -> list[str]:
        return [part_name(self.digest, index) for index in range(-(-self.size // PART_BYTES))]


def reference_to(value: bytes) -> Reference:
    """Return the reference for a large result."""
    return Reference(len(value), sha256(value))


def parse_reference(value: bytes) -> Reference | None:
    """Return the reference that a stored value contains, or None if it is an ordinary result."""
    found = _REFERENCE.fullmatch(value)
    if found is None or int(found[1]) > MAX_LARGE_STEP:
        return None
    return Reference(int(found[1]), bytes.fromhex(found[2].decode()))


def part_name(digest: bytes, index: int) -> str:
    """Return the step name under which a part is stored."""
    return f"\x1epart:{digest.hex()}:{index}"


def is_part(key: str, step_prefix: str) -> bool:
    """Return True if the `Effect` record `key` holds a part that is visible to a task with this `step_prefix`."""
    return _PART_NAME.fullmatch(key.removeprefix(step_prefix)) is not None
