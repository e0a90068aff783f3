"""Corrects the timestamps of a log whose author's clock was wrong.

A log's hybrid logical clock (HLC) stamps never decrease. So when a clock that ran fast is set back, the stamps stay
in the future until the wall clock catches up. To compensate, the author records a clock correction with three fields:

- `end`: the last stamp issued by the wrong clock.
- `showed_ms`: the time that `end` represented before this correction.
- `wall_ms`: the correct time.

From then on, stamps increase by one per millisecond until the wall clock catches up. Each correction applies on top
of the earlier ones:

| stamp | corrected time |
|---|---|
| up to `end`, with a time after `wall_ms` | that time minus (`showed_ms` - `wall_ms`) |
| after `end`, before the wall clock has caught up | `wall_ms`, plus one millisecond for each step after `end` |
| later | its own time |

This preserves the order of a log's writes, and all nodes agree on their times.
"""

from __future__ import annotations

from typing import NamedTuple

from crdt.ops import Natural, Op, OpKind
from wire import cbor
from wire.errors import DecodeError
from wire.time import hlc_of, hlc_wall_ms

CLOCK = "shared-clock"  # the collection of the corrections; `WALL` is its only key
WALL = "wall"
MOST = 8  # corrections kept per log


class ClockCorrection(NamedTuple):
    """A clock correction: the author's clock was ahead up to the stamp `end`."""

    end: int
    showed_ms: int
    wall_ms: int


ClockCorrections = tuple[ClockCorrection, ...]  # the oldest first


def read_corrections(op: Op) -> ClockCorrections:
    """Decode an author's clock corrections. Return an empty tuple if the op is malformed."""
    if (op.key, op.kind) != (WALL, OpKind.PUT) or op.value is None:
        return ()
    try:
        corrections = tuple(
            ClockCorrection(*row)
            for row in cbor.convert(cbor.decode(op.value), list[tuple[Natural, Natural, Natural]])
        )
    except DecodeError:
        return ()
    return corrections[-MOST:]


def correction_op(corrections: ClockCorrections, end: int, wall_ms: int) -> Op:
    """Return the op by which an author records a clock correction."""
    rows = [*corrections, ClockCorrection(end, hlc_wall_ms(made_at(end, corrections)), wall_ms)]
    return Op(collection=CLOCK, key=WALL, kind=OpKind.PUT, value=cbor.encode(rows[-MOST:]), observed=())


def made_at(stamp: int, corrections: ClockCorrections) -> int:
    """Return `stamp` adjusted by the log's clock corrections."""
    moment = stamp
    for end, showed_ms, wall_ms in corrections:
        if stamp > end:
            since_ms = stamp - end
            moment = hlc_of(wall_ms + since_ms) if wall_ms + since_ms <= hlc_wall_ms(end) else stamp
        elif moment > hlc_of(wall_ms):
            moment -= hlc_of(showed_ms) - hlc_of(wall_ms)
    return moment


def stamp_for(moment: int, corrections: ClockCorrections) -> int:
    """Convert the corrected time `moment` back to a raw stamp.

    The result is the smallest stamp that follows the last clock correction and represents `moment` or a later time.
    """
    if not corrections:
        return moment
    end, _, wall_ms = corrections[-1]
    ahead_ms, since_ms = hlc_wall_ms(end) - wall_ms, hlc_wall_ms(moment - 1) + 1 - wall_ms
    return end + max(1, since_ms) if since_ms <= ahead_ms else max(moment, end + ahead_ms + 1)
