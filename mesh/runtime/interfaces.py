"""Lists this machine's IP addresses, and chooses which ones to announce.

An address has one of three scopes. Loopback addresses work only on this machine. Link-local addresses work on one
network segment, and in IPv6 the dialler must specify its own interface. All other addresses are global, including
those in private ranges.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_interface
from pathlib import Path
from typing import Any

import ifaddr

MAX_ANNOUNCED = 8
_DEVICES = Path("/sys/class/net")  # Linux only; on other systems, no interface is treated as a bridge
_DOCUMENTATION = ("192.0.2.1", "2001:db8::1")  # reserved addresses that no host has
# The RTMGRP_ bits of <linux/rtnetlink.h>: links, and the addresses and routes of both families, and IPv4's rules.
_ROUTING_CHANGES = 0x1 | 0x10 | 0x40 | 0x80 | 0x100 | 0x400
_MOST_NOTICES = 256  # the maximum number read per poll


class Scope(StrEnum):
    """The scope within which an address is reachable."""

    LOOPBACK = "loopback"
    LINK_LOCAL = "link-local"
    GLOBAL = "global"


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class InterfaceAddress:
    """One IP address of a network interface. `index` is the interface index, and `prefix` the prefix length."""

    index: int
    interface: str
    version: int
    address: str
    prefix: int
    bridge: bool = False  # a bridge usually leads to this machine's containers

    @property
    def ip(self) -> IPv4Address | IPv6Address:
        return ip_address(self.address)

    @property
    def scope(self) -> Scope:
        return scope_of(self.ip)

    def on_link(self, ip: IPv4Address | IPv6Address) -> bool:
        """Whether `ip` is in the subnet of this address."""
        return ip.version == self.version and ip in ip_interface(f"{self.address}/{self.prefix}").network


def scope_of(ip: IPv4Address | IPv6Address) -> Scope:
    if ip.is_loopback:
        return Scope.LOOPBACK
    return Scope.LINK_LOCAL if ip.is_link_local else Scope.GLOBAL


def interface_addresses() -> tuple[InterfaceAddress, ...]:
    """Return the current addresses of all network interfaces, in a fixed order.

    The result is empty if the interfaces cannot be listed, for example in a sandbox or with no network at all.
    """
    try:
        adapters = list(ifaddr.get_adapters())
    except OSError:
        return ()
    found = []
    for adapter in adapters:
        if adapter.index is None:
            continue
        bridge = (_DEVICES / adapter.name / "bridge").exists()
        for entry in adapter.ips:
            address = entry.ip if isinstance(entry.ip, str) else entry.ip[0]
            found.append(
                InterfaceAddress(
                    index=adapter.index,
                    interface=adapter.name,
                    version=4 if isinstance(entry.ip, str) else 6,
                    address=address.partition("%")[0],
                    prefix=entry.network_prefix,
                    bridge=bridge,
                )
            )
    return tuple(sorted(found))


class InterfaceWatch:
    """Detects network changes, for example when a laptop switches networks.

    Listing the interfaces every second would account for a tenth of an idle node's CPU time. Linux reports changes on
    a netlink socket, so the interfaces are listed only after a change. On other systems, every call to `poll` assumes
    that the network has changed.
    """

    def __init__(self) -> None:
        self._changes = 0
        self._addresses: tuple[InterfaceAddress, ...] = ()
        self._notices: socket.socket | None = None
        try:
            self._notices = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
            self._notices.bind((0, _ROUTING_CHANGES))
            self._notices.setblocking(False)
        except (OSError, AttributeError):
            self.close()

    def poll(self) -> int:
        """Return a counter that increases whenever an address or a route may have changed."""
        if self._notified():
            self._changes += 1
            self._addresses = ()
        return self._changes

    def addresses(self) -> tuple[InterfaceAddress, ...]:
        """Return `interface_addresses()`, cached until the next change."""
        self.poll()
        self._addresses = self._addresses or interface_addresses()
        return self._addresses

    def close(self) -> None:
        if self._notices is not None:
            self._notices.close()
            self._notices = None

    def _notified(self) -> bool:
        if self._notices is None:
            return True
        for count in range(_MOST_NOTICES):
            try:
                self._notices.recv(1)
            except BlockingIOError:
                return count > 0
            except OSError:  # notices were lost
                break
        return True


def is_gone(local: tuple[Any, ...]) -> bool:
    """Return True if the socket address `local` no longer belongs to this machine.

    This tries to bind the address. The interface list is not sufficient, because all of 127.0.0.0/8 is local, as is
    anything else that is routed to the loopback device.
    """
    try:
        with socket.socket(socket.AF_INET6 if ":" in local[0] else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind(local)
    except OSError as error:
        return error.errno in (errno.EADDRNOTAVAIL, errno.ENODEV, errno.EAFNOSUPPORT)
    return False


def source_address_for(host: str) -> str | None:
    """Return this machine's source address for `host`, or None without a route. No packet is sent."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))
            return str(probe.getsockname()[0])
    except OSError:
        return None


def routed() -> tuple[str, ...]:
    """Return this machine's source addresses for the default routes."""
    return tuple(own for own in map(source_address_for, _DOCUMENTATION) if own is not None)


def dialable(
    addresses: Iterable[InterfaceAddress], versions: Collection[int] = (4, 6), first: Collection[str] = ()
) -> tuple[str, ...]:
    """Return at most `MAX_ANNOUNCED` addresses to announce, limited to the IP `versions` that the node listens on.

    The default-route addresses in `first` are listed first. Bridges are listed last, so that container bridges do not
    push a VPN address off the list. Older interfaces come before newer ones, and within an interface IPv4 comes
    before IPv6.

    Without a default route, for example on a direct cable without DHCP, link-local addresses are included for
    interfaces that have no global address. Loopback addresses are returned only if there are no other addresses, so
    that the node can still be reached from this machine.
    """
    candidates = [entry for entry in addresses if entry.version in versions]
    by_scope = {scope: [entry for entry in candidates if entry.scope is scope] for scope in Scope}
    chosen = by_scope[Scope.GLOBAL]
    if not any(entry.address in first for entry in chosen):
        served = {entry.index for entry in chosen}
        chosen = chosen + [entry for entry in by_scope[Scope.LINK_LOCAL] if entry.index not in served]
    ordered = sorted(
        chosen or by_scope[Scope.LOOPBACK],
        key=lambda entry: (entry.address not in first, entry.bridge, entry.index, entry.version),
    )
    return tuple(dict.fromkeys(entry.address for entry in ordered))[:MAX_ANNOUNCED]


def is_wildcard(listening: str) -> bool:
    """Return True if this listen multiaddr has a wildcard IP address (0.0.0.0 or ::)."""
    return ip_address(listening.split("/")[2]).is_unspecified


def announced_addresses(
    listening: Iterable[str], addresses: Iterable[InterfaceAddress], first: Collection[str] = ()
) -> tuple[str, ...]:
    """Expand a node's listen addresses, which may be wildcards, into the multiaddrs to announce."""
    parts = [address.split("/")[2:5:2] for address in listening]
    places = [(ip_address(host), port) for host, port in parts]
    wild = [(ip.version, port) for ip, port in places if ip.is_unspecified]
    named = [(ip, port) for ip, port in places if not ip.is_unspecified]
    for ip in map(ip_address, dialable(addresses, [version for version, _ in wild], first)):
        named += [(ip, port) for version, port in wild if version == ip.version]
    far = [(ip, port) for ip, port in named if not ip.is_loopback]
    return tuple(dict.fromkeys(f"/ip{ip.version}/{ip}/tcp/{port}" for ip, port in far or named))
