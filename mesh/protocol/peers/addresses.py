"""Ranks the known addresses of one peer.

Anyone on a LAN can announce any number of addresses for a member, so addresses are ranked by trust: first those where
a connection succeeded, then those that the member signed or the user specified, then unverified ones. When the list
is full, unverified addresses can displace trusted addresses, but only in a quarter of the slots. Within a rank, newer
addresses come first and failed addresses come last. Failed addresses are evicted first, then the oldest.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import IntEnum

_FOR_HEARD = 4  # 1/4 of the capacity is reserved for unverified addresses, if there are any


class Trust(IntEnum):
    """How trustworthy an address is, based on its source. Lower values rank higher."""

    PROVEN = 0
    NAMED = 1  # signed by its owner, specified by the user, or loaded from the address book
    HEARD = 2


@dataclass(slots=True)
class _Address:
    trust: Trust
    since: int  # larger is newer
    failed: bool = False


@dataclass(slots=True)
class KnownAddresses:
    """A ranked list of up to `most` addresses for one peer."""

    most: int
    addresses: list[str] = field(default_factory=list)  # best first
    _known: dict[str, _Address] = field(default_factory=dict)
    _count: int = 0

    def learn(self, addresses: Iterable[str], trust: Trust) -> bool:
        """Add `addresses`, which are ordered best first. Return True if any is new."""
        named = list(dict.fromkeys(addresses))
        news = [address for address in named if address not in self._known]
        self._count += len(news)
        for number, address in enumerate(news):
            self._known[address] = _Address(trust, self._count - number)
        if news and trust is Trust.NAMED:  # reorder all named addresses, because the source lists them best first
            for number, address in enumerate(named):
                self._known[address].since = self._count - number
        vouched = [self._known[address] for address in named if self._known[address].trust > trust]
        for place in vouched:
            place.trust = trust
        if news or vouched:
            self._sort()
        return bool(news)

    def prove(self, address: str) -> bool:
        """Record a successful connection at `address`. Return True if it was not already ranked first."""
        first = self.addresses[:1] == [address]
        self._count += 1
        self._known[address] = _Address(Trust.PROVEN, self._count)
        self._sort()
        return not first

    def fail(self, addresses: Iterable[str]) -> None:
        """Record that dialling `addresses` failed, or reached a different peer."""
        for address in addresses:
            if address in self._known:
                self._known[address].failed = True
        self._sort()

    def sure(self) -> list[str]:
        """Return the addresses with trust level PROVEN or NAMED. If there are none, return all addresses."""
        return [one for one in self.addresses if self._known[one].trust is not Trust.HEARD] or list(self.addresses)

    def _sort(self) -> None:
        ordered = sorted(self._known, key=lambda one: self._rank(self._known[one]))
        sure = [one for one in ordered if self._known[one].trust is not Trust.HEARD]
        heard = ordered[len(sure) :]
        room = max(self.most - len(sure), min(len(heard), self.most // _FOR_HEARD))
        self.addresses = sure[: self.most - min(room, len(heard))] + heard[:room]
        self._known = {address: self._known[address] for address in self.addresses}

    @staticmethod
    def _rank(place: _Address) -> tuple[bool, bool, Trust, int]:
        return place.trust is Trust.HEARD, place.failed, place.trust, -place.since
