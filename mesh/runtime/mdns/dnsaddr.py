"""Parses a peer's address in an mDNS answer: `dnsaddr=/ip4/192.0.2.1/tcp/4001/p2p/12D3Koo…`.

Only addresses that a node can dial on a LAN are accepted: an IP address, a TCP port and a peer ID. DNS names are
rejected, because a malicious answer could then choose what the node looks up. Relays, browser transports and QUIC are
rejected too. The check is purely syntactic and needs no multiaddr library, since the handshake verifies the peer's
identity.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address

import base58

from wire.ids import PeerId, read_peer_id

MAX_VALUE = 255 - len("dnsaddr=")

_SHAPE = re.compile(r"/(ip4|ip6)/([0-9a-fA-F.:]{2,45})/tcp/([1-9][0-9]{0,4})")
_PEER_ID = re.compile(r"[1-9A-HJ-NP-Za-km-z]{32,64}")
_FAMILIES: dict[str, type[IPv4Address] | type[IPv6Address]] = {"ip4": IPv4Address, "ip6": IPv6Address}

# Multihash prefixes of a peer ID (peer-ids spec): an inlined key (identity, up to 42 bytes) or its SHA-256.
_IDENTITY, _SHA2_256, _MAX_INLINE, _SHA2_256_SIZE = 0x00, 0x12, 42, 32


@dataclass(frozen=True, slots=True)
class Endpoint:
    """An IP address and a TCP port; `str()` is its multiaddr."""

    ip: IPv4Address | IPv6Address
    port: int

    def __str__(self) -> str:
        return f"/ip{self.ip.version}/{self.ip}/tcp/{self.port}"


def is_peer_id(text: str) -> bool:
    """Whether `text` is a peer ID in its usual form: base58 of an identity or SHA-256 multihash."""
    if not _PEER_ID.fullmatch(text):
        return False
    raw = base58.b58decode(text)
    code, size = raw[0], raw[1]
    if size != len(raw) - 2:
        return False
    return size <= _MAX_INLINE if code == _IDENTITY else code == _SHA2_256 and size == _SHA2_256_SIZE


def parse_address(address: str) -> Endpoint | None:
    """Parse a multiaddr without a peer ID into an endpoint. Return None unless it is a unicast IP and TCP port."""
    match = _SHAPE.fullmatch(address)
    if match is None:
        return None
    family, host, port = match.groups()
    try:
        ip = _FAMILIES[family](host)
    except ValueError:
        return None
    if ip.is_multicast or int(port) > 0xFFFF:
        return None
    return Endpoint(ip, int(port))


def parse_dnsaddr(value: str) -> tuple[PeerId, Endpoint] | None:
    """Parse a `dnsaddr` value into its peer ID and endpoint. Return None if it is not usable."""
    address, separator, named = value.rpartition("/p2p/")
    peer = read_peer_id(named)
    if not separator or len(value) > MAX_VALUE or not is_peer_id(peer):
        return None
    endpoint = parse_address(address)
    return None if endpoint is None else (peer, endpoint)


def from_here(endpoint: Endpoint, source: str, local: bool) -> Endpoint | None:
    """Return the endpoint to dial for an advertised `endpoint`, or None if this machine cannot reach it.

    Some implementations advertise their wildcard listen address, which is replaced by the packet's `source` address.
    A loopback address is usable only if the sender is on this machine (`local`).
    """
    ip = endpoint.ip
    if ip.is_unspecified:
        ip = ip_address(source)
        if ip.version != endpoint.ip.version:
            return None
    if ip.is_loopback and not local:
        return None
    return Endpoint(ip, endpoint.port)
