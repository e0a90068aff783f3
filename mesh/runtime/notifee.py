"""Forwards libp2p's connection events to the network, and extracts each connection's remote address."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address
from typing import Any, Protocol

from libp2p.abc import INotifee

from mesh.protocol.peers.relaying import carrier_of
from wire.ids import PeerId

_TRANSLATED = "/ip6/64:ff9b::"  # the NAT64 prefix that most gateways use (RFC 6052)


class LinkEvents(Protocol):
    """The interface for handling libp2p connection events. Its methods must not block."""

    def is_relay(self, peer: PeerId, muxed: Any) -> bool: ...
    def link_up(self, peer: PeerId, muxed: Any, connection: Any) -> object: ...
    def link_down(self, peer: PeerId) -> None: ...


class Notifee(INotifee):
    """Receives libp2p's connection events. It must not block."""

    def __init__(self, network: LinkEvents) -> None:
        self._network = network

    async def connected(self, network: Any, conn: Any) -> None:
        peer = PeerId(str(conn.muxed_conn.peer_id))
        if not self._network.is_relay(peer, conn.muxed_conn):
            self._network.link_up(peer, conn.muxed_conn, conn)

    async def disconnected(self, network: Any, conn: Any) -> None:
        self._network.link_down(PeerId(str(conn.muxed_conn.peer_id)))

    async def opened_stream(self, network: Any, stream: Any) -> None:
        pass

    async def closed_stream(self, network: Any, stream: Any) -> None:
        pass

    async def listen(self, network: Any, multiaddr: Any) -> None:
        pass

    async def listen_close(self, network: Any, multiaddr: Any) -> None:
        pass


def remote_address(connection: Any, muxed: Any) -> str:
    """Return the remote multiaddr of a connection, or "" if the library does not report one."""
    try:
        address = str((muxed if connection is None else connection).get_transport_addresses()[0])
    except Exception:
        return ""
    return address if carrier_of(address) is not None else untranslated(address.partition("/p2p/")[0])


def untranslated(address: str) -> str:
    """Convert a NAT64 multiaddr to the IPv4 multiaddr that it stands for. Other addresses are returned unchanged.

    The result may end up in an invitation ticket, which must not contain a NAT64 address: such an address works only
    on a network with a NAT64 gateway.
    """
    if not address.startswith(_TRANSLATED):
        return address
    _, _, host, *rest = address.split("/")
    return "/".join(["", "ip4", str(IPv4Address(IPv6Address(host).packed[-4:])), *rest])


def moved(before: str, now: str) -> bool:
    """Return True if a peer's new address `now` has the same IP family as `before`, but a different host."""
    (kind, host), (other_kind, other_host) = _host(before), _host(now)
    return kind == other_kind != "" and host != other_host


def _host(address: str) -> tuple[str, str]:
    """Return a multiaddr's IP family ("ip4" or "ip6") and host. Both are empty for a relayed address."""
    parts = address.split("/")
    return (parts[1], parts[2]) if parts[1:2] in (["ip4"], ["ip6"]) and carrier_of(address) is None else ("", "")
