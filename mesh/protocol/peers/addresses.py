"""Where one peer may be reached, best first.

Anybody on a LAN can say where a member is, as often as he likes. So addresses are kept by who vouches for them: one
through which a link stood is proven, one that the member signed or the user named is sure, one that was merely heard
comes last. Nothing that is heard pushes out more than a quarter of the others. Among equals the newest comes first,
and what failed last; whatever failed, and then the oldest, makes room.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import IntEnum

_FOR_HEARD = 4  # such a part of the room belongs to what is heard, if anything is


class Trust(IntEnum):
    """Who vouches for an address."""

    PROVEN = 0
    NAMED = 1  # by its owner's signature, by the user, or by the book of an earlier run
    HEARD = 2


@dataclass(slots=True)
class _Place:
    trust: Trust
    since: int  # larger is newer
    failed: bool = False


@dataclass(slots=True)
class KnownAddresses:
    """The addresses of one peer, at most `most`."""

    most: int
    addresses: list[str] = field(default_factory=list)  # best first
    _known: dict[str, _Place] = field(default_factory=dict)
    _count: int = 0

    def learn(self, addresses: Iterable[str], trust: Trust) -> bool:
        """Somebody names these addresses, best first; True if any of them is news."""
        named = list(dict.fromkeys(addresses))
        news = [address for address in named if address not in self._known]
        self._count += len(news)
        for number, address in enumerate(news):
            self._known[address] = _Place(trust, self._count - number)
        if news and trust is Trust.NAMED:  # the whole list is news: whoever wrote it knows best what comes first
            for number, address in enumerate(named):
                self._known[address].since = self._count - number
        vouched = [self._known[address] for address in named if self._known[address].trust > trust]
        for place in vouched:
            place.trust = trust
        if news or vouched:
            self._sort()
        return bool(news)

    def prove(self, address: str) -> bool:
        """A link stands by way of `address`; True when another one stood first."""
        first = self.addresses[:1] == [address]
        self._count += 1
        self._known[address] = _Place(Trust.PROVEN, self._count)
        self._sort()
        return not first

    def fail(self, addresses: Iterable[str]) -> None:
        """Nobody, or somebody else, was met at these addresses."""
        for address in addresses:
            if address in self._known:
                self._known[address].failed = True
        self._sort()

    def sure(self) -> list[str]:
        """Those that somebody vouches for; all where there are none."""
        return [one for one in self.addresses if self._known[one].trust is not Trust.HEARD] or list(self.addresses)

    def _sort(self) -> None:
        ordered = sorted(self._known, key=lambda one: self._rank(self._known[one]))
        sure = [one for one in ordered if self._known[one].trust is not Trust.HEARD]
        heard = ordered[len(sure) :]
        room = max(self.most - len(sure), min(len(heard), self.most // _FOR_HEARD))
        self.addresses = sure[: self.most - min(room, len(heard))] + heard[:room]
        self._known = {address: self._known[address] for address in self.addresses}

    @staticmethod
    def _rank(place: _Place) -> tuple[bool, bool, Trust, int]:
        return place.trust is Trust.HEARD, place.failed, place.trust, -place.since
