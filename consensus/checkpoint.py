"""What a node saves of its chain from time to time, so that its next start need not work through every block again.

The blocks themselves stay on the disk. This says how things stood behind some of them, and is kept beside them: where
it is lost or does not fit, the blocks make the same state, only slower. See `consensus.chain.Chain.resume`.
"""

from __future__ import annotations

from msgspec import Struct

from consensus.fields import Bytes16, Natural
from consensus.turns import Turn
from wire import cbor
from wire.types import MIB

_LARGEST = 1024 * MIB  # of what this node has made itself


class Saved(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A state, by the number of records that lead to it, and what else those say."""

    position: Natural
    epoch: Natural
    state: bytes  # a whole snapshot
    turns: tuple[Turn, ...]
    replays: tuple[tuple[Bytes16, Natural], ...]  # forgotten proposals, and their deadlines
    growth: tuple[tuple[Natural, Bytes16, Natural], ...]  # minute, member, bytes; up to the block of `time_ms`
    time_ms: Natural


def encode(saved: Saved) -> bytes:
    """What stands in the file."""
    return cbor.encode_struct(saved)


def decode(raw: bytes) -> Saved:
    """What a file says; raises DecodeError."""
    return cbor.decode_as(raw, Saved, _LARGEST)
