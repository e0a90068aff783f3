"""Limits the memory for step requests that a lender keeps resending after their runs have ended or moved away."""

from __future__ import annotations

from dataclasses import dataclass, field

from lending.protocol.lender.roster import borrower_of
from wire.ids import PeerId
from wire.types import MIB

# A single run can leave 64 MiB of once-only results behind, and a drain moves several runs at once.
MAX_LEFT_OVER = 256 * MIB

RequestKey = tuple[str, int]  # the run's name and the request's number


@dataclass(slots=True)
class _Backlog:
    sizes: dict[RequestKey, int] = field(default_factory=dict)  # oldest first
    total: int = 0


class LeftOvers:
    """Tracks the sizes of those requests by borrower."""

    def __init__(self) -> None:
        self._backlogs: dict[PeerId, _Backlog] = {}

    def has(self, name: str, number: int) -> bool:
        backlog = self._backlogs.get(borrower_of(name))
        return backlog is not None and (name, number) in backlog.sizes

    def add(self, name: str, number: int, size: int) -> None:
        backlog = self._backlogs.setdefault(borrower_of(name), _Backlog())
        backlog.total += size - backlog.sizes.get((name, number), 0)
        backlog.sizes[name, number] = size

    def discard(self, name: str, number: int) -> None:
        if (backlog := self._backlogs.get(peer := borrower_of(name))) is not None:
            backlog.total -= backlog.sizes.pop((name, number), 0)
            if not backlog.sizes:
                del self._backlogs[peer]

    def find_excess(self) -> RequestKey | None:
        """Return a request to drop if the limit is exceeded.

        It is the oldest of the largest backlog, so that a borrower that never answers cannot displace smaller ones.
        """
        if sum(backlog.total for backlog in self._backlogs.values()) <= MAX_LEFT_OVER:
            return None
        return next(iter(max(self._backlogs.values(), key=lambda backlog: backlog.total).sizes))
