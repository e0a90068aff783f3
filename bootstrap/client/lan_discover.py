"""Scans the LAN once with libp2p's mDNS query and collects the announcements of zenmesh nodes.

The scan reveals nothing about this machine. It requires neither a home nor a running node, and also works while a
node is running. This module does not import libp2p, so that the command starts quickly.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio

from bootstrap.home.format import home_option
from bootstrap.home.multiaddrs import parse_typed
from consensus.fields import is_name
from mesh.protocol.events import PeerFound
from mesh.protocol.peers.reach import Reach, reach_of
from mesh.runtime.mdns.service import open_mdns
from wire.errors import Unavailable
from wire.ids import PeerId
from wire.rng import Rng


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """A libp2p peer that was found on the LAN.

    `federation` is the hex ID of the peer's federation, or empty. `zenmesh` is False if the peer is not a zenmesh
    node.
    """

    peer: PeerId
    addresses: tuple[str, ...]
    zenmesh: bool
    federation: str
    federation_name: str
    swarm: str
    project: str
    pairs: bool = False  # whether it supports PAIR_REQUEST

    @property
    def is_member(self) -> bool:
        """Whether the peer claims to belong to a federation, with a valid swarm name and federation name.

        The claim is not authenticated.
        """
        return bool(self.federation) and is_name(self.swarm) and is_name(self.federation_name)


def switch_advice(member: Found, home: Path) -> str:
    """Return a message that tells the user that `member` belongs to another federation, and how to switch to it."""
    seen = (
        f"{member.swarm} is on this LAN but belongs to another federation, {member.federation_name}. To switch to"
        " that federation"
    )
    address = _address_of(member)
    if not (member.pairs and address):
        return f"{seen}, get a ticket and run `zenmesh join --switch -{home_option(home)}`."
    return (
        f"{seen}, check that `zenmesh status -v` on {member.swarm}'s machine shows this address, and run"
        f" `zenmesh join --switch {address}{home_option(home)}`."
    )


def _address_of(member: Found) -> str:
    """Return the best multiaddr for connecting to `member`, or "" if it announced no valid address.

    Non-loopback addresses are preferred, and then IPv4 over IPv6. Each address is validated, because anyone on the
    LAN can send an announcement.
    """
    valid = []
    for address in member.addresses:
        with suppress(ValueError):
            valid.append(str(parse_typed(f"{address}/p2p/{member.peer}")))
    return min(valid, key=lambda one: (reach_of(one) is Reach.MACHINE, one.startswith("/ip6/")), default="")


def found_of(event: PeerFound) -> Found:
    attributes = event.attributes
    return Found(
        peer=event.peer,
        addresses=event.addresses,
        zenmesh=any(key.startswith("zm.") for key in attributes),
        federation=attributes.get("zm.fed", ""),
        federation_name=attributes.get("zm.fedname", ""),
        swarm=attributes.get("zm.swarm", ""),
        project=attributes.get("zm.project", ""),
        pairs="zm.pair" in attributes,
    )


async def discover(timeout_s: float) -> list[Found]:
    """Scan the LAN, and return the peers that respond within `timeout_s`.

    zenmesh nodes are listed before other libp2p peers, sorted by federation name, swarm name and peer ID. Raises
    Unavailable if mDNS is not available on this machine.
    """
    found: dict[PeerId, Found] = {}

    def note(event: PeerFound) -> None:
        found[event.peer] = found_of(event)

    async with open_mdns(lambda: None, note, Rng(os.urandom(32))) as mdns:
        await trio.sleep(timeout_s)
        if not found and mdns.stats.sent == 0:
            raise Unavailable("; ".join(mdns.problems) or "no network interface supports multicast")
    return sorted(found.values(), key=lambda one: (not one.zenmesh, one.federation_name, one.swarm, one.peer))
