"""Link conditions, and the time at which a relay delivers data under those conditions. This module is pure.

A TCP relay cannot drop data, because it has already acknowledged it. The relay therefore imitates what the endpoints
would see on a lossy link. A lost segment arrives one retransmission timeout later, the timeout doubles with each
further loss, and later data waits behind the lost segment. After too many losses the connection is reset.

    line = Line(random)
    due = line.due(len(segment), arrived, LinkConditions(delay_ms=300, loss=0.1))  # None: a reset

| condition | on a relay | on namespaces |
|---|---|---|
| `is_open` = False | bytes are held back | nft drops all frames |
| `delay_ms`, `jitter_ms` | bytes are delayed | not supported: many kernels lack netem |
| `bytes_per_s` | bytes are paced, per connection | nft drops the excess, per link |
| `loss` | segments are delayed by a retransmission, or the connection is reset | nft drops frames at random |
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from random import Random

SEGMENT = 1_400  # bytes of a segment
RETRANSMIT_S = 0.2  # the retransmission timeout of Linux on a LAN
GIVE_UP = 5  # times that a segment is lost before the connection is reset


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkConditions:
    """The conditions of a link, in each direction. `loss` is the probability per segment or frame."""

    is_open: bool = True
    delay_ms: int = 0
    jitter_ms: int = 0
    bytes_per_s: int | None = None
    loss: float = 0.0

    def __str__(self) -> str:
        parts = {
            f"{self.delay_ms} ms of delay": self.delay_ms,
            f"{self.jitter_ms} ms of jitter": self.jitter_ms,
            f"{self.bytes_per_s} bytes a second": self.bytes_per_s,
            f"{self.loss * 100:g} % loss": self.loss,
        }
        return ", ".join(text for text, value in parts.items() if value) or ("clear" if self.is_open else "cut")

    def combine(self, other: LinkConditions) -> LinkConditions:
        """Combine these link conditions with `other`, by taking the worse value of each field."""
        if not (self.is_open and other.is_open):
            return CUT
        return LinkConditions(
            delay_ms=max(self.delay_ms, other.delay_ms),
            jitter_ms=max(self.jitter_ms, other.jitter_ms),
            bytes_per_s=min(filter(None, (self.bytes_per_s, other.bytes_per_s)), default=None),
            loss=max(self.loss, other.loss),
        )


CLEAR = LinkConditions()
CUT = LinkConditions(is_open=False)

Links = Mapping[tuple[int, int], LinkConditions]  # by the numbers of source and target


class Line:
    """Computes the delivery time of each segment, in order, for one direction of a connection."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._free = 0.0  # when the link can take the next byte
        self._last = 0.0  # when the previous segment is delivered

    def due(self, size: int, arrived: float, way: LinkConditions) -> float | None:
        """Return the time at which to deliver a segment, or None if the connection must be reset.

        `arrived` is the time at which the relay received the segment, and `way` gives the link's conditions.
        """
        lost = 0
        while self._random.random() < way.loss:
            lost += 1
            if lost == GIVE_UP:
                return None
        self._free = max(self._free, arrived) + (size / way.bytes_per_s if way.bytes_per_s else 0.0)
        late_s = (way.delay_ms + self._random.uniform(0, way.jitter_ms)) / 1_000
        stall_s = RETRANSMIT_S * (2**lost - 1)
        self._last = max(self._last, self._free + late_s + stall_s)
        return self._last


def segments(data: bytes, way: LinkConditions) -> list[bytes]:
    """Split data into TCP-sized segments. On a link without faults, the data is not split."""
    if way == CLEAR:
        return [data]
    return [data[start : start + SEGMENT] for start in range(0, len(data), SEGMENT)] or [data]
