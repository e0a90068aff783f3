"""The checkpoint that a node saves periodically, so that it need not replay every block at its next start.

The blocks stay on disk, and the checkpoint is stored beside them. If the checkpoint is lost or does not match the
blocks, replaying the blocks gives the same state, only more slowly. See `consensus.chain.Chain.resume`.
"""

from __future__ import annotations

from msgspec import Struct

from consensus.epoch_ends import EpochEnd
from consensus.fields import Bytes16, Natural
from wire import cbor
from wire.types import MIB

_LARGEST = 1024 * MIB  # a generous limit, since this node wrote the file itself


class SavedCheckpoint(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A checkpoint as stored on disk: a state, its position in the history, and indexes built from earlier blocks."""

    position: Natural
    epoch: Natural
    state: bytes  # a whole snapshot
    turns: tuple[EpochEnd, ...]
    replays: tuple[tuple[Bytes16, Natural], ...]  # evicted proposals and their deadlines
    growth: tuple[tuple[Natural, Bytes16, Natural], ...]  # minute, member, bytes; up to the block of `time_ms`
    time_ms: Natural


def encode(saved: SavedCheckpoint) -> bytes:
    return cbor.encode_struct(saved)


def decode(raw: bytes) -> SavedCheckpoint:
    """Decode a checkpoint file. Raises DecodeError."""
    return cbor.decode_as(raw, SavedCheckpoint, _LARGEST)
