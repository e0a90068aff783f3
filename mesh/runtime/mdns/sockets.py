"""One UDP socket per IP version, which sends and receives multicast DNS on every interface (Linux).

Both sockets share port 5353 with any other mDNS software on this machine, such as avahi or other nodes. SO_REUSEADDR
and SO_REUSEPORT let all of them bind, and the kernel delivers every multicast packet to each. A unicast packet goes
to only one of them, which is why this node never requests unicast answers.

Group membership is per interface. Packet info reports the interface and destination address of each received packet,
and selects the interface for each sent packet. Interfaces can therefore appear and disappear without needing their
own sockets.
"""

from __future__ import annotations

import errno
import socket
import struct
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Protocol

import trio

from mesh.runtime.interfaces import InterfaceAddress, Scope
from mesh.runtime.mdns.codec import MAX_PACKET

MDNS_PORT = 5353
GROUPS = {4: "224.0.0.251", 6: "ff02::fb"}
MAX_LINKS = 32
HOPS = 255  # RFC 6762 §11

# Constants that the socket module of Python 3.11 does not name (netinet/in.h; linux/in.h, linux/in6.h).
_IP_PKTINFO = 26 if sys.platform == "darwin" else 8
_IP_MULTICAST_ALL = 49  # only Linux gives a socket the packets of groups that other sockets have joined
_IPV6_MULTICAST_ALL = 29

_MREQN = struct.Struct("=4s4si")  # group, interface address (macOS uses it), interface index (Linux uses it)
_MREQ6 = struct.Struct("=16si")  # group, interface index
_PKTINFO4 = struct.Struct("=i4s4s")  # interface index, local address, destination in the header
_PKTINFO6 = struct.Struct("=16si")  # destination (source when sending), interface index
_ANCILLARY_ROOM = 256
_NOT_AVAILABLE = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Link:
    """A network interface on which mDNS can send, for one IP version. `address` is its IPv4 source address."""

    index: int
    version: int
    address: str
    loopback: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Datagram:
    """A received packet, with its sender and the interface that it arrived on."""

    data: bytes
    address: str
    port: int
    version: int
    index: int
    multicast: bool  # sent to the group, not to one of our addresses


def links_of(addresses: Iterable[InterfaceAddress]) -> tuple[Link, ...]:
    """Return a `Link` per interface and IP version in `addresses`, up to MAX_LINKS, with loopback last.

    IPv6 loopback is omitted, because loopback multicast works only in IPv4.
    """
    links: dict[tuple[int, int], Link] = {}
    for entry in addresses:
        key = (entry.index, entry.version)
        if entry.scope is Scope.LOOPBACK and entry.version == 6:
            continue
        loopback = entry.scope is Scope.LOOPBACK
        links.setdefault(
            key, Link(index=entry.index, version=entry.version, address=entry.address, loopback=loopback)
        )
    return tuple(sorted(links.values(), key=lambda link: (link.loopback, link))[:MAX_LINKS])


class LinkSocket(Protocol):
    """The service's interface to the socket for one IP version. Tests replace it with a simulated LAN."""

    def follow(self, links: Iterable[Link]) -> list[str]: ...
    async def send(self, data: bytes, link: Link, to: tuple[str, int] | None = None) -> None: ...
    async def receive(self) -> Datagram: ...
    def close(self) -> None: ...


class MulticastSocket:
    """The mDNS socket for one IP version. Raises OSError if it cannot be created."""

    def __init__(self, version: int, port: int) -> None:
        self.version = version
        self._port = port
        self._group = GROUPS[version]
        self._joined: dict[int, bool] = {}
        plain = socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, socket.SOCK_DGRAM)
        try:
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            self._configure(plain)
            plain.bind(("" if version == 4 else "::", port))
        except OSError:
            plain.close()
            raise
        self._socket = trio.socket.from_stdlib_socket(plain)

    def _configure(self, plain: socket.socket) -> None:
        if self.version == 4:
            plain.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
            if sys.platform == "linux":
                plain.setsockopt(socket.IPPROTO_IP, _IP_MULTICAST_ALL, 0)
            plain.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, HOPS)
            plain.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, HOPS)
            plain.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 1)
        else:
            plain.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            plain.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            if sys.platform == "linux":
                plain.setsockopt(socket.IPPROTO_IPV6, _IPV6_MULTICAST_ALL, 0)
            plain.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, HOPS)
            plain.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, HOPS)
            plain.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 1)

    def follow(self, links: Iterable[Link]) -> list[str]:
        """Join the multicast group on each interface in `links`. Return a message for each failure."""
        wanted = {link.index: link for link in links if link.version == self.version}
        self._joined = {index: True for index in self._joined if index in wanted}
        failures = []
        for index, link in wanted.items():
            if index in self._joined:
                continue
            try:
                self._join(link)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:  # EADDRINUSE means that the group is already joined
                    failures.append(f"IPv{self.version}, interface {index}: {error.strerror}")
                    continue
            self._joined[index] = True
        return failures

    def _join(self, link: Link) -> None:
        if self.version == 4:
            request = _MREQN.pack(socket.inet_aton(self._group), socket.inet_aton(link.address), link.index)
            self._socket.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
        else:
            request = _MREQ6.pack(socket.inet_pton(socket.AF_INET6, self._group), link.index)
            self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)

    async def send(self, data: bytes, link: Link, to: tuple[str, int] | None = None) -> None:
        """Send `data` on the interface `link`, to the address `to` or else to the multicast group. Raises OSError."""
        host, port = to if to is not None else (self._group, self._port)
        if self.version == 4:
            info = _PKTINFO4.pack(link.index, socket.inet_aton(link.address), bytes(4))
            await self._socket.sendmsg([data], [(socket.IPPROTO_IP, _IP_PKTINFO, info)], 0, (host, port))
        else:
            info = _PKTINFO6.pack(bytes(16), link.index)
            ancillary = [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, info)]
            await self._socket.sendmsg([data], ancillary, 0, (host, port, 0, link.index))

    async def receive(self) -> Datagram:
        """Receive the next packet.

        An oversized one is truncated to MAX_PACKET + 1 bytes, so the parser rejects it.
        """
        data, ancillary, _, sender = await self._socket.recvmsg(MAX_PACKET + 1, _ANCILLARY_ROOM)
        index, multicast = 0, False
        for level, kind, info in ancillary:
            if (level, kind) == (socket.IPPROTO_IP, _IP_PKTINFO):
                index, _, destination = _PKTINFO4.unpack(info[: _PKTINFO4.size])
                multicast = destination[0] >> 4 == 0xE
            elif (level, kind) == (socket.IPPROTO_IPV6, socket.IPV6_PKTINFO):
                destination, index = _PKTINFO6.unpack(info[: _PKTINFO6.size])
                multicast = destination[0] == 0xFF
        return Datagram(
            data=data,
            address=sender[0].partition("%")[0],
            port=sender[1],
            version=self.version,
            index=index,
            multicast=multicast,
        )

    def close(self) -> None:
        """Leave all groups and free the port."""
        self._socket.close()


def explain(version: int, port: int, error: OSError) -> str | None:
    """Describe why the socket could not be opened, or return None if the machine lacks that IP version."""
    if error.errno in _NOT_AVAILABLE:
        return None
    return f"IPv{version}: cannot listen on UDP port {port}: {error.strerror}"
