"""Reports of the steps that a run is working on. They are only displayed, and are never stored."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from wire import cbor
from wire.errors import DecodeError
from zenmesh.agent_contract import MAX_REPORTED_STEPS

MAX_PACKED = 1400  # bytes, so that TASK_PROGRESS also has room for the longest note
_MAX_AGE_MS = 1 << 40

PackedSteps = Annotated[bytes, Meta(max_length=MAX_PACKED)]


class RunningStep(Struct, frozen=True, array_like=True):
    """One try of a step."""

    name: Annotated[str, Meta(min_length=1, max_length=256)]
    age_ms: Annotated[int, Meta(ge=-2 * _MAX_AGE_MS, le=2 * _MAX_AGE_MS)]  # negative during the backoff before it
    is_retry: bool = False


class RunSteps(Struct, frozen=True, array_like=True, kw_only=True):
    """Replaces the list of a run's steps in progress."""

    run: str
    steps: tuple[RunningStep, ...]


class _Packed(Struct, frozen=True, array_like=True):
    steps: Annotated[tuple[RunningStep, ...], Meta(max_length=MAX_REPORTED_STEPS)]


@dataclass(frozen=True)
class _Reported:
    """An item of an agent's `steps` message."""

    name: Annotated[str, Meta(min_length=1, max_length=256)]
    age_ms: Annotated[int, Meta(ge=-_MAX_AGE_MS, le=_MAX_AGE_MS)]
    retry: bool = False


def parse_steps(value: bytes) -> tuple[RunningStep, ...]:
    """Decode the value of an agent's `steps` message. Raises MsgspecError and RecursionError."""
    reported = msgspec.json.decode(value, type=list[_Reported])
    return tuple(RunningStep(one.name, one.age_ms, one.retry) for one in reported[:MAX_REPORTED_STEPS])


def pack_steps(steps: Iterable[RunningStep], elapsed_ms: int) -> bytes:
    """Encode the first steps that fit, with the ages that they have `elapsed_ms` after they were reported."""
    aged = tuple(RunningStep(one.name, one.age_ms + elapsed_ms, one.is_retry) for one in steps)
    while aged and len(packed := cbor.encode_struct(_Packed(aged))) > MAX_PACKED:
        aged = aged[:-1]
    return packed if aged else b""


def unpack_steps(packed: bytes) -> tuple[RunningStep, ...]:
    """The inverse of `pack_steps`. An invalid list counts as empty."""
    try:
        return cbor.decode_as(packed, _Packed).steps if packed else ()
    except DecodeError:
        return ()
