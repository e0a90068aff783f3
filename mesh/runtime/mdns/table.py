"""The table of peers found on the LAN, which decides when to report each peer.

There is one entry per instance name. A node picks a new name at each start, and only a sender that knows the name can
change the entry. Answers received on different interfaces or IP versions may differ, so they are stored separately
and reported together. Entries expire after their TTL, which is capped. A sender that makes up peers can fill only its
own share of the table. A full table does not lock new peers out, because the least recently heard entry is evicted to
make room.

A peer is reported again when its answer changes, and when it returns after a goodbye or an expiry. Each peer is also
reported once a minute, in case the node ignored the earlier report.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from mesh.protocol.events import PeerFound
from mesh.runtime.mdns.codec import MAX_ADDRESSES, TTL_S, Announcement
from mesh.runtime.mdns.dnsaddr import from_here
from mesh.runtime.mdns.pace import SourceLimiter
from wire.ids import PeerId

MAX_ENTRIES = 1_024
MAX_ENTRIES_PER_SOURCE = 32  # several nodes may share a machine
NEW_PER_S = 1.0  # new entries per second for one address, once its share is full
MAX_LIFE_S = TTL_S  # a hostile TTL must not pin an entry
REMIND_S = 30.0  # an unchanged answer is reported again after this
RECALL_S = 60.0  # a peer is reported again after this, even without an answer
WORN = 0.8  # the fraction of its TTL after which an entry is queried again, RFC 6762 §5.2


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """A packet's origin: the sender's IP address, the receiving interface, and whether the sender is local."""

    address: str
    index: int
    version: int
    local: bool


@dataclass(slots=True)
class _Entry:
    peer: PeerId
    owner: str  # the address it was first heard from
    reported_at: float
    reported: PeerFound | None = None
    life_s: float = 0.0
    asked_after: bool = False  # it was queried since its last answer
    heard: dict[tuple[int, int], tuple[tuple[str, ...], float]] = field(default_factory=dict)

    def expires(self) -> float:
        return max(until for _, until in self.heard.values())

    def worn_at(self) -> float:
        return self.expires() - (1 - WORN) * self.life_s

    def addresses(self, now: float) -> tuple[str, ...]:
        live = [address for addresses, until in self.heard.values() if until > now for address in addresses]
        return tuple(dict.fromkeys(live))[:MAX_ADDRESSES]


class PeerTable:
    """The peers that have responded recently. Times are seconds on one monotonic clock."""

    def __init__(self) -> None:
        self._entries: dict[str, _Entry] = {}
        self._speakers: dict[str, float] = {}
        self._newcomers = SourceLimiter(NEW_PER_S, MAX_ENTRIES_PER_SOURCE, MAX_ENTRIES)
        self.refused = 0

    def __len__(self) -> int:
        return len(self._entries)

    def heard(self, announcement: Announcement, source: Source, now: float) -> PeerFound | None:
        """Record an announcement. Return the event to report, or None if there is nothing to report.

        For example, a recently reported peer is not reported again unless its announcement has changed.
        """
        endpoints = [from_here(endpoint, source.address, source.local) for endpoint in announcement.endpoints]
        addresses = tuple(dict.fromkeys(str(endpoint) for endpoint in endpoints if endpoint is not None))
        self._speak(source.address, now)
        entry = self._entries.get(announcement.instance)
        if entry is not None and entry.peer != announcement.peer:
            self.refused += 1
            return None
        if entry is None:
            if not addresses or not self._newcomers.allow(source.address, now):
                self.refused += 1
                return None
            self._make_room(source.address)
            entry = self._entries[announcement.instance] = _Entry(announcement.peer, source.address, now)
        self._entries[announcement.instance] = self._entries.pop(announcement.instance)  # move it to the end
        entry.life_s, entry.asked_after = min(announcement.ttl_s, MAX_LIFE_S), False
        entry.heard[source.index, source.version] = (addresses, now + entry.life_s)
        found = PeerFound(
            source="mdns",
            peer=entry.peer,
            addresses=entry.addresses(now),
            attributes=dict(announcement.attributes),
        )
        if not found.addresses or (found == entry.reported and now - entry.reported_at < REMIND_S):
            return None
        entry.reported, entry.reported_at = found, now
        return found

    def goodbye(self, instance: str) -> None:
        """Handle an instance's goodbye. Its next announcement counts as new."""
        self._entries.pop(instance, None)

    def expire(self, now: float) -> None:
        """Forget the entries and senders whose time to live is over."""
        for instance in [name for name, entry in self._entries.items() if entry.expires() <= now]:
            del self._entries[instance]
        for address in [address for address, until in self._speakers.items() if until <= now]:
            del self._speakers[address]

    def reminders(self, now: float) -> list[PeerFound]:
        """Return the peers that are due to be reported again."""
        due = [entry for entry in self._entries.values() if entry.reported and now - entry.reported_at >= RECALL_S]
        for entry in due:
            entry.reported_at = now
        return [entry.reported for entry in due if entry.reported is not None]

    def worn_at(self) -> float:
        """Return the time at which the next entry must be refreshed with a query, or infinity if there is none."""
        return min((entry.worn_at() for entry in self._entries.values() if not entry.asked_after), default=math.inf)

    def known(self, now: float) -> list[str]:
        """Return the instances to list as known answers in a query, newest first.

        An instance whose entry needs refreshing is omitted, so that it responds to the query. Its entry is marked as
        queried.
        """
        fresh = []
        for instance, entry in reversed(self._entries.items()):
            if entry.worn_at() > now:
                fresh.append(instance)
            else:
                entry.asked_after = True
        return fresh

    def speaks(self, address: str) -> bool:
        """Whether any peer has recently responded from this IP address."""
        return address in self._speakers

    def take_events(self) -> list[PeerFound]:
        """Return all known peers, as last reported."""
        return [entry.reported for entry in self._entries.values() if entry.reported is not None]

    def _speak(self, address: str, now: float) -> None:
        self._speakers.pop(address, None)
        while len(self._speakers) >= MAX_ENTRIES:
            del self._speakers[next(iter(self._speakers))]
        self._speakers[address] = now + MAX_LIFE_S

    def _make_room(self, address: str) -> None:
        own = [instance for instance, entry in self._entries.items() if entry.owner == address]
        if len(own) >= MAX_ENTRIES_PER_SOURCE:
            del self._entries[own[0]]
        elif len(self._entries) >= MAX_ENTRIES:
            del self._entries[next(iter(self._entries))]
