"""Tracks a node's fleet peers while the node has no federation, and reconnects to each peer with backoff."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from mesh.protocol.config import MeshConfig
from mesh.protocol.effects import Dial
from mesh.protocol.members.fleet.election import Heard
from mesh.protocol.members.fleet.messages import ADDRESSES_OF_ONE, MAX_CONTACTS, Contact, FleetAnswer, FleetRequest
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.addresses import KnownAddresses, Trust
from wire.ids import PeerId
from wire.time import Instant, seconds

FIRST_PAUSE = seconds(0.1)
LONGEST_PAUSE = seconds(10)
SILENCE = seconds(10)  # peers send a message every second, so a link this silent is dead
MAX_FAILURES = 10  # consecutive failures before a peer is forgotten until it is rediscovered
MAX_KNOWN = 256


@dataclass(slots=True)
class Known:
    """The connection state of one fleet peer.

    `host` is set while the peer is connected. `said` holds the peer's latest message, and is None until the peer has
    proven on the current connection that it knows the fleet secret.
    """

    places: KnownAddresses
    host: str | None = None
    said: FleetRequest | FleetAnswer | None = None
    heard_at: Instant = 0
    is_seed: bool = False  # it was specified as a bootstrap peer
    inbound: bool = False
    dialing: bool = False
    next_dial: Instant = 0
    failures: int = 0
    error: str = ""
    has_other_secret: bool = False
    too_old: str = ""  # why this node refused the peer's last link

    @property
    def linked(self) -> bool:
        return self.host is not None


class Contacts:
    """The known fleet peers, by peer ID."""

    def __init__(self, config: MeshConfig, me: PeerId) -> None:
        self._config = config
        self._me = me
        self.known: dict[PeerId, Known] = {}

    def learn(self, peer: PeerId, addresses: Iterable[str], is_seed: bool = False) -> None:
        if peer == self._me or (known := self._entry(peer)) is None:
            return
        known.is_seed |= is_seed
        if known.places.learn(addresses, Trust.NAMED if is_seed else Trust.HEARD):
            known.next_dial = 0

    def up(self, peer: PeerId, address: str, inbound: bool, now: Instant) -> bool:
        """Record a new link. Return False if the peer limit has been reached."""
        if (known := self._entry(peer)) is None:
            return False
        known.host = "/".join(address.split("/")[:3])
        known.inbound, known.dialing, known.heard_at, known.too_old = inbound, False, now, ""
        if not inbound:
            known.places.prove(address)
        return True

    def down(self, peer: PeerId, cause: str, now: Instant) -> None:
        """Record that a link has closed or a dial has failed."""
        if (known := self.known.get(peer)) is None:
            return
        if not known.linked:
            known.has_other_secret, known.too_old = False, ""
        known.host = known.said = None
        known.dialing, known.error = False, cause
        known.next_dial = now + min(FIRST_PAUSE << known.failures, LONGEST_PAUSE)
        known.failures = min(known.failures + 1, MAX_FAILURES)
        is_running = known.has_other_secret or known.too_old
        if not known.places.addresses or (known.failures == MAX_FAILURES and not is_running):
            del self.known[peer]

    def hear(self, peer: PeerId, said: FleetRequest | FleetAnswer, now: Instant) -> None:
        """Record a message from `peer` that includes a valid proof of the fleet secret."""
        known = self.known[peer]
        known.said, known.heard_at = said, now
        known.failures, known.error, known.has_other_secret = 0, "", False
        known.places.learn(said.addresses, Trust.NAMED)
        for contact in said.contacts:
            self.learn(PeerId(contact.peer), contact.addresses)

    def heard(self) -> dict[PeerId, Heard]:
        return {peer: Heard(one.said, one.host or "") for peer, one in self.known.items() if one.said is not None}

    def to_share(self) -> tuple[Contact, ...]:
        """Return the contacts to share with other peers: members, and machines that could found the federation.

        The lowest peer IDs are listed first, because the election prefers them as the founder.
        """
        shared = [
            Contact(peer, tuple(one.places.addresses[:ADDRESSES_OF_ONE]))
            for peer, one in sorted(self.known.items())
            if one.said is not None and (isinstance(one.said, FleetAnswer) or one.said.expect)
        ]
        return tuple(shared[:MAX_CONTACTS])

    def awaits_first_answer(self) -> bool:
        """Whether any peer with a known address has neither responded nor failed yet."""
        return any(one.places.addresses and one.said is None and not one.failures for one in self.known.values())

    def tick(self, now: Instant, out: Outbox) -> None:
        """Dial the peers that are due, and close silent links."""
        for peer, one in self.known.items():
            if one.linked and now >= one.heard_at + SILENCE:
                one.said, one.heard_at = None, now
                out.disconnect(peer, "the peer is not responding")
            elif self._is_idle(one) and now >= one.next_dial:
                one.dialing = True
                out.add(Dial(peer=peer, addresses=tuple(one.places.addresses)))

    def next_dial(self) -> Instant | None:
        return min((one.next_dial for one in self.known.values() if self._is_idle(one)), default=None)

    def _is_idle(self, one: Known) -> bool:
        return bool(one.places.addresses) and not one.linked and not one.dialing

    def _entry(self, peer: PeerId) -> Known | None:
        """Return a peer's entry, creating it if needed.

        If the table is full, the oldest disconnected entry is evicted.
        """
        if peer not in self.known:
            if len(self.known) >= MAX_KNOWN:
                oldest = next((other for other, one in self.known.items() if not one.linked), None)
                if oldest is None:
                    return None
                del self.known[oldest]
            self.known[peer] = Known(KnownAddresses(self._config.max_addresses))
        return self.known[peer]
