"""The common interface of port mapping protocols. Only the default gateway is queried, and it is not trusted."""

from __future__ import annotations

import re
import socket
import struct
import subprocess
import sys
from abc import ABC, abstractmethod
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import ClassVar

from mesh.runtime.interfaces import source_address_for

LEASE_S = 3600  # how long the port remains open after `kill -9`
_UP_WITH_GATEWAY = 0x3  # RTF_UP | RTF_GATEWAY


class RouterError(Exception):
    """The router gave no usable answer. The message never quotes the router's untrusted text."""


class NoAnswer(RouterError):
    """The router does not support this protocol, or is unreachable."""


@dataclass(frozen=True, slots=True)
class Route:
    """The IPv4 addresses of the router and of the local interface through which it is reached."""

    gateway: str
    local: str


@dataclass(frozen=True, slots=True)
class Mapping:
    """A port mapping: the router's external port, and the number of seconds until the mapping must be renewed."""

    port: int
    renew_s: float


class Router(ABC):
    """A client that asks the router to forward the local TCP port `port`. All methods raise RouterError."""

    protocol: ClassVar[str]

    def __init__(self, route: Route, port: int) -> None:
        self.route = route
        self.port = port

    @abstractmethod
    async def outside_address(self) -> IPv4Address:
        """Return the router's external address, or 0.0.0.0 if the router does not report one."""

    @abstractmethod
    async def map(self, wanted: int) -> Mapping:
        """Create or renew the mapping, using the external port `wanted` if it is free."""

    @abstractmethod
    async def unmap(self) -> None:
        """Remove the mapping that `map` created, if any."""


def default_route() -> Route | None:
    """Return the route to the default gateway, without sending any packets."""
    try:
        gateway = linux_gateway(Path("/proc/net/route").read_text()) if sys.platform == "linux" else _bsd_gateway()
    except (OSError, ValueError, subprocess.SubprocessError):
        return None
    local = gateway and source_address_for(gateway)
    return Route(gateway, local) if gateway and local else None


def linux_gateway(table: str) -> str | None:
    """Return the gateway of the default route with the lowest metric.

    Routes without a gateway, such as VPN routes, are skipped.
    """
    found = []
    for line in table.splitlines()[1:]:
        _, destination, gateway, flags, _, _, metric, mask, *_ = line.split()
        if destination == mask == "00000000" and int(flags, 16) & _UP_WITH_GATEWAY == _UP_WITH_GATEWAY:
            found.append((int(metric) % 2**32, socket.inet_ntoa(struct.pack("=I", int(gateway, 16)))))
    return min(found)[1] if found else None


def _bsd_gateway() -> str | None:
    shown = subprocess.run(["/sbin/route", "-n", "get", "default"], capture_output=True, text=True, timeout=5).stdout
    found = re.search(r"gateway: (\d+\.\d+\.\d+\.\d+)", shown)
    return found[1] if found else None
