"""The dialer, which maintains the address book and the backoff between connection attempts.

A member without a link is redialled indefinitely, with exponential backoff and jitter up to the profile's cap. The
cap is longer while the member rejects this node. A new address (from mDNS, an announcement or a bootstrap list)
resets the backoff. If two members would dial each other simultaneously, the one with the lower peer ID goes first.
Addresses that have worked are tried first, then addresses that the peer itself signed
(`mesh.protocol.peers.addresses`). The address book is stored on disk, so that a federation can reconnect after every
node has restarted.

A missing member is also dialled through other members and relays (`mesh.protocol.peers.relaying`). A direct
connection is preferred, so a member with a relayed connection is still dialled directly from time to time.

If all members of a large federation dialled a new member simultaneously, every handshake would time out. So the more
links a node has, the longer it waits before dialling (`crowding`). The new member has few links, and dials the
existing members at its own pace.

Each tick scans only the idle peers: those that are wanted, have an address, and are neither connected nor being
dialled.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass

from consensus.membership import Member
from mesh.protocol.config import MeshConfig
from mesh.protocol.effects import Dial, SaveFile
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.addresses import KnownAddresses, Trust
from mesh.protocol.peers.relaying import MOST_ASKED, carrier_of, relayed_address
from mesh.protocol.releases import is_too_old_text
from wire import cbor
from wire.errors import DecodeError
from wire.ids import PeerId, sha256
from wire.rng import Rng
from wire.time import SECOND, Instant

BOOK_FILE = "book"
_VERSIONS = "versions"  # an address book key next to the peer IDs; its value is not a list
MDNS = "mdns"  # an untrusted source: anybody on the LAN can send it
DIALS_PER_SECOND = 2  # long-term limit, however many members are offline
_DIALLED_PER_SECOND = 8  # how often all members together dial one that is missing
_FEW_PEERS = 8  # in a book this small, a new peer is saved immediately: after a crash, it may be the only one online
_FEW_MISSING = 6  # this many missing members do not slow down the dials
_MANY_MISSING = 16  # above this, a dial asks only one member to relay, because each request opens a new stream
_TOGETHER = 8  # dials due within 1/8 of their pause are batched, so that the node wakes less often


@dataclass(slots=True)
class Contact:
    """The addresses and the dial state of one peer."""

    places: KnownAddresses
    dialled: tuple[str, ...] = ()  # addresses in the current attempt
    failures: int = 0
    next_dial: Instant = 0
    may_dial: Instant = 0  # the earliest time at which it may be dialled in a batch with others that are due
    dialing: bool = False
    last_error: str = ""
    refusal: str = ""  # why its last link was refused; cleared when one is established, or it has a new address
    carrier: PeerId | None = None  # the node that relayed its last link; None if it was direct
    version: str | None = None  # its zenmesh version when last connected

    @property
    def addresses(self) -> list[str]:
        return self.places.addresses


class Dialer:
    """Keeps the address book and the pending dials. The `wake` callback sets the timer that calls `tick`."""

    def __init__(
        self, config: MeshConfig, me: PeerId, rng: Rng, wake: Callable[[Instant | None], None] = lambda at: None
    ) -> None:
        self._wake = wake
        self._config = config
        self._me = me
        self._rng = rng
        self._book: dict[PeerId, Contact] = {}
        self._wanted: dict[PeerId, None] = {}
        self._backups: frozenset[PeerId] = frozenset()
        self._voters: frozenset[PeerId] = frozenset()
        self._relays: Mapping[PeerId, str] = {}  # connected relays, with their names
        self._linked: dict[PeerId, PeerId | None] = {}  # mapped to the relaying node, or None for a direct link
        self._idle: dict[PeerId, Contact] = {}
        self._missing: dict[PeerId, None] = {}
        self._soonest: Instant | None = None  # the earliest dial of the idle contacts, cached
        self._dirty = self._has_new_version = False
        self._next_save: Instant = 0

    # the book

    def load(self, data: bytes) -> None:
        """Load the address book from disk.

        An unreadable address book is treated as empty, since it can be rebuilt.
        """
        try:
            book = cbor.decode(data, items=len(data))
        except DecodeError:
            return
        if not isinstance(book, dict):
            return
        for peer, addresses in book.items():
            if isinstance(addresses, list):
                known = [address for address in addresses if isinstance(address, str)]
                self.learn(PeerId(peer), known, "book", 0)
        if isinstance(versions := book.get(_VERSIONS), dict):
            for peer, version in versions.items():
                self._contact(PeerId(peer)).version = str(version)
        self._dirty = False

    def note_version(self, peer: PeerId, version: str) -> None:
        """Record a member's version, so that it can be shown while the member is offline.

        The version is saved at the next tick or on shutdown.
        """
        if (contact := self._contact(peer)).version != version:
            contact.version, self._has_new_version = version, True

    def last_version(self, peer: PeerId) -> str | None:
        return self._book[peer].version if peer in self._book else None

    def learn(self, peer: PeerId, addresses: Iterable[str], source: str, now: Instant) -> bool:
        """Add addresses of `peer`. Return True if any is new."""
        if peer == self._me:
            return False
        contact = self._contact(peer)
        is_first = not contact.addresses
        if not contact.places.learn(addresses, Trust.HEARD if source == MDNS else Trust.NAMED):
            return False
        if is_first and len(self._book) <= _FEW_PEERS:
            self._next_save = now
        contact.failures, contact.refusal = 0, ""
        contact.next_dial = contact.may_dial = min(contact.next_dial, now + self._turn())
        self._dirty = True
        self._reindex(peer)
        self._set_timer()
        return True

    def contacts(self) -> dict[PeerId, Contact]:
        return self._book

    def addresses(self, peer: PeerId) -> tuple[str, ...]:
        contact = self._book.get(peer)
        return tuple(contact.addresses) if contact else ()

    def knows_any(self, members: Iterable[Member]) -> bool:
        """Return True if this node knows an address for the queen of at least one of `members`."""
        return any(self.addresses(member.peer) for member in members)

    def unlinked(self) -> list[PeerId]:
        """Return the peers that this node should be connected to, but is not."""
        return list(self._missing)

    @property
    def missing(self) -> bool:
        """True if any peer that this node should be connected to has no link."""
        return bool(self._missing)

    def lost_track(self) -> list[PeerId]:
        """Return the peers that this node needs a link to, but has no working address for.

        A peer qualifies if it is not connected, and either has no known address or its last dial failed.
        """
        contacts = ((peer, self._book.get(peer)) for peer in self._missing)
        return [peer for peer, contact in contacts if contact is None or contact.failures or not contact.addresses]

    def unwanted(self, now: Instant | None) -> Iterator[PeerId]:
        """Yield the peers that have a known address, but to which this node does not need a permanent connection.

        If `now` is given, peers that are still in their backoff period are skipped.
        """
        for peer, contact in self._book.items():
            if contact.addresses and peer not in self._wanted and (now is None or contact.next_dial <= now):
                yield peer

    # attempts

    def visit(self, peers: Iterable[PeerId], out: Outbox) -> None:
        """Dial one randomly chosen peer from `peers`, even if it is not a wanted peer.

        Only unconnected peers with an address and no dial in progress are considered. If one end is too old for the
        other, the peer is left to its backoff.
        """
        known = ((peer, self._book.get(peer)) for peer in peers if peer not in self._linked)
        idle = ((peer, contact) for peer, contact in known if contact and contact.addresses and not contact.dialing)
        resting = [peer for peer, contact in idle if not is_too_old_text(contact.refusal)]
        if resting:
            self._dial(self._rng.choice(resting), out)
        self._set_timer()

    def know_backups(self, peers: Iterable[PeerId]) -> None:
        """Record which peers are backups, so that they can be used to relay connections.

        This matters after a failover, when the old queen has become a backup but may still be the only node with an
        open port.
        """
        self._backups = frozenset(peers)

    def know_voters(self, peers: Iterable[PeerId]) -> None:
        """Record which peers are voters.

        The dialer needs this so that reconnecting to a voter stays fast even if many non-voting members are offline.
        """
        self._voters = frozenset(peers)

    def know_relays(self, relays: Mapping[PeerId, str], now: Instant, out: Outbox) -> None:
        """Set the connected relays, and immediately dial every unconnected member through each new relay."""
        routes = tuple(relayed_address(relay) for relay in relays if relay not in self._relays)
        self._relays = relays
        for peer in list(self._missing):
            if routes:
                self._contact(peer).failures = 0
                out.add(Dial(peer=peer, addresses=routes))
            self._reindex(peer)
        self._set_timer()

    def name_of_relay(self, peer: PeerId) -> str:
        """Return `relay HOST:PORT` if `peer` is a connected relay, else its peer ID."""
        return f"relay {self._relays[peer]}" if peer in self._relays else str(peer)

    def want(self, peers: Iterable[PeerId], now: Instant) -> None:
        """Set the peers that this node should be linked to. Those without a link are dialled."""
        wanted = dict.fromkeys(peer for peer in peers if peer != self._me)
        before, self._wanted = self._wanted, wanted
        for peer in wanted:
            if peer not in before:
                contact = self._contact(peer)
                pause = self._turn() + (self._config.dial_yield if self._me > peer else 0)
                contact.next_dial = contact.may_dial = now + pause
        for peer in (*wanted, *self._missing):
            self._reindex(peer)
        self._set_timer()

    def linked(self, peer: PeerId, address: str, inbound: bool, now: Instant) -> None:
        """Remember the address of a new link."""
        contact = self._contact(peer)
        contact.dialing, contact.last_error = False, ""
        contact.carrier = self._linked[peer] = carrier_of(address)
        if contact.carrier is not None:
            self._back_off(peer, 0, now)
        elif not inbound and address:
            self._dirty = contact.places.prove(address) or self._dirty
        self._reindex(peer)
        self._set_timer()

    def established(self, peer: PeerId) -> None:
        """Reset the backoff of `peer`, because both ends of its link have sent HELLO."""
        contact = self._contact(peer)
        contact.failures, contact.refusal = 0, ""

    def refused(self, peer: PeerId, reason: str) -> None:
        """Record why a peer has refused this node, or this node the peer, and back off for longer."""
        self._contact(peer).refusal = f"refused: {reason}"

    def closed(self, peer: PeerId, established: bool, cause: str, now: Instant) -> None:
        """Handle a closed connection.

        If `established` is true, the peer is redialled soon. Otherwise the connection counts as a failed dial.
        """
        self._linked.pop(peer, None)
        contact = self._book.get(peer)
        if contact is not None and established:
            contact.dialing, contact.failures = False, 0
            self._back_off(peer, 0, now)
            self._reindex(peer)
        elif contact is not None:
            self._missed(peer, contact, cause, now)
        self._set_timer()

    def failed(self, peer: PeerId, cause: str, now: Instant) -> None:
        """Record that all addresses of an attempt failed."""
        contact = self._contact(peer)
        contact.places.fail(contact.dialled)
        self._missed(peer, contact, cause, now)
        self._set_timer()

    def _missed(self, peer: PeerId, contact: Contact, cause: str, now: Instant) -> None:
        contact.dialing, contact.last_error = False, contact.refusal or cause
        self._back_off(peer, contact.failures, now)
        contact.failures += 1
        self._reindex(peer)

    def tick(self, now: Instant, out: Outbox) -> None:
        """Start the attempts that are due, and periodically save the address book."""
        soonest = self._next_dial()
        if soonest is not None and soonest <= now:
            due = [peer for peer, contact in self._idle.items() if contact.may_dial <= now]
            many = len(due) > self._config.probed_links  # nodes that start together must not all dial the same first
            for peer in self._rng.shuffled(due) if many else due:
                self._dial(peer, out)
                if not self._book[peer].addresses:  # only relays were tried, and the runtime reports no final failure
                    self._missed(peer, self._book[peer], "not reachable through any relay", now)
        if now >= self._next_save:
            self.save(now, out)
        self._set_timer()

    def save(self, now: Instant, out: Outbox) -> None:
        """Save the address book to disk if it has changed."""
        # A version change alone does not restart the save interval, so it cannot delay saving a new address.
        if self._dirty:
            self._next_save = now + self._config.book_interval
        if self._dirty or self._has_new_version:
            self._dirty = self._has_new_version = False
            out.add(SaveFile(name=BOOK_FILE, data=self._encoded(), durable=False))

    def next_deadline(self) -> Instant | None:
        soonest = self._next_dial()
        if soonest is None:
            return self._next_save if self._dirty else None
        return min(soonest, self._next_save) if self._dirty else soonest

    def _set_timer(self) -> None:
        self._wake(self.next_deadline())

    def _next_dial(self) -> Instant | None:
        if self._soonest is None and self._idle:
            self._soonest = min(contact.next_dial for contact in self._idle.values())
        return self._soonest

    def _dial(self, peer: PeerId, out: Outbox) -> None:
        contact = self._book[peer]
        contact.dialing, contact.dialled = True, tuple(contact.addresses)
        routes = self._relay_routes(peer, contact) if peer in self._missing else ()
        out.add(Dial(peer=peer, addresses=routes + contact.dialled if contact.carrier else contact.dialled + routes))
        self._reindex(peer)

    def _relay_routes(self, peer: PeerId, contact: Contact) -> tuple[str, ...]:
        """Return the relayed addresses at which to dial `peer`: through each relay, and through a few other members.

        Each attempt selects different connected members. The route that was used most recently comes last. The other
        routes are ordered by a hash of the peer IDs, to spread the relaying load.
        """
        direct = [one for one, carrier in self._linked.items() if carrier is None]
        near = [one for one in direct if one in self._wanted or one in self._backups]
        near.sort(key=lambda one: sha256(f"{one}{peer}".encode()))
        members = self._choose_members(near, contact.failures)
        relays = sorted(self._relays, key=lambda one: sha256(f"{one}{peer}".encode()))
        turns = sorted(relays + members, key=lambda one: one == contact.carrier)
        return tuple(relayed_address(one) for one in turns)

    def _choose_members(self, near: list[PeerId], attempt: int) -> list[PeerId]:
        """Return the members of `near` to ask to relay in this attempt.

        Often only a few members are reachable from both sides of a firewall, and asking the members one at a time
        would take minutes to find them. So every second attempt asks a member that has already relayed a link.
        """
        if len(self._missing) <= _MANY_MISSING:
            return _take_turn(near, attempt, MOST_ASKED)
        used = {contact.carrier for contact in self._book.values()}
        if proven := [one for one in near if one in used]:
            return _take_turn(near if attempt % 2 else proven, attempt // 2, 1)
        return _take_turn(near, attempt, 1)

    def _contact(self, peer: PeerId) -> Contact:
        contact = self._book.get(peer)
        if contact is None:
            if len(self._book) >= self._config.max_book:
                self._forget_one()
            contact = self._book[peer] = Contact(KnownAddresses(self._config.max_addresses))
        return contact

    def _reindex(self, peer: PeerId) -> None:
        """Update the indexes of missing and idle peers for `peer`."""
        self._soonest = None
        contact = self._book.get(peer)
        if peer in self._wanted and peer not in self._linked:
            self._missing[peer] = None
        else:
            self._missing.pop(peer, None)
        by_relay = self._relays and peer in self._missing
        resting = contact is not None and (contact.addresses or by_relay) and not contact.dialing
        direct = peer in self._linked and self._linked[peer] is None
        if contact is not None and resting and peer in self._wanted and not direct:
            self._idle[peer] = contact
        else:
            self._idle.pop(peer, None)

    def _back_off(self, peer: PeerId, failures: int, now: Instant) -> None:
        """Schedule the next dial with exponential backoff.

        While the link is relayed, use a longer, fixed interval.
        """
        contact = self._book[peer]
        unreachable = len(self._missing.keys() & self._voters) if peer in self._voters else len(self._missing)
        many = unreachable - _FEW_MISSING
        longest = max(self._config.profile.redial_cap, many * SECOND // DIALS_PER_SECOND)
        if contact.refusal:
            longest = max(longest, self._config.refused_cap)
        pause = min(self._config.dial_base << min(failures, 16), longest)
        if failures:
            pause = max(pause, self.crowding())
        if self._linked.get(peer) is not None:
            pause = self._config.direct_again
        pause = round(pause * self._rng.uniform(0.75, 1.25))
        contact.next_dial = now + pause
        contact.may_dial = contact.next_dial - pause // _TOGETHER

    def crowding(self) -> int:
        """Return the minimum pause between attempts to reach a member.

        The pause grows with this node's number of links, and is 0 in a small federation.
        """
        return max(0, len(self._linked) - self._config.probed_links) * SECOND // _DIALLED_PER_SECOND

    def _turn(self) -> int:
        """Return a random delay for the first dial of a peer, so that members do not all dial it simultaneously."""
        crowding = self.crowding()
        return crowding and self._rng.randbelow(2 * crowding)

    def _encoded(self) -> bytes:
        addresses = {str(peer): contact.places.sure() for peer, contact in self._book.items() if contact.addresses}
        versions = {peer: contact.version for peer, contact in self._book.items() if contact.version}
        return cbor.encode({**addresses, _VERSIONS: versions})

    def _forget_one(self) -> None:
        """Forget the oldest peer that is not wanted. If all peers are wanted, the book grows beyond its limit."""
        if (victim := next((peer for peer in self._book if peer not in self._wanted), None)) is not None:
            del self._book[victim]
            self._reindex(victim)


def _take_turn(peers: list[PeerId], turn: int, count: int) -> list[PeerId]:
    """Return up to `count` of `peers`. Successive turns select them in round-robin order."""
    first = turn * count % max(1, len(peers))
    return (peers[first:] + peers[:first])[:count]
