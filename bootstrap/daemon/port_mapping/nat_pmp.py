"""A NAT-PMP client (RFC 6886).

A router that restarts loses its mappings. Instead of listening for restart announcements, the node renews its mapping
every minute.
"""

from __future__ import annotations

import struct
from ipaddress import IPv4Address

import trio

from bootstrap.daemon.port_mapping.router import LEASE_S, Mapping, NoAnswer, Route, Router, RouterError

SERVER_PORT = 5351
# The RFC specifies nine attempts, but most routers never respond, and each attempt delays UPnP.
WAITS_S = (0.25, 0.5, 1.0)
_ADDRESS, _MAP_TCP, _ANSWER = 0, 2, 128
_HEAD = struct.Struct("!BBHI")  # version, opcode, result, seconds since the router's start
_PORTS = struct.Struct("!HHI")  # internal port, external port, lifetime
_UNSUPPORTED_VERSION, _NETWORK_FAILURE = 1, 3
_RESULTS = {2: "port mapping is not allowed", 3: "the router is not connected", 4: "the router has no free port"}


class _Refused(RouterError):
    def __init__(self, result: int) -> None:
        super().__init__(f"the router rejected the NAT-PMP request: {_RESULTS.get(result, f'result {result}')}")
        self.result = result


class NatPmp(Router):
    """Maps a port using NAT-PMP. If the requested port is in use, the router picks another one."""

    protocol = "NAT-PMP"

    def __init__(self, route: Route, port: int, server_port: int = SERVER_PORT) -> None:
        super().__init__(route, port)
        self._server = route.gateway, server_port
        self._asked = False

    async def outside_address(self) -> IPv4Address:
        try:
            return IPv4Address(await self._ask(_ADDRESS, b"", 4))
        except _Refused as refusal:
            if refusal.result == _NETWORK_FAILURE:
                return IPv4Address(0)
            raise

    async def map(self, wanted: int) -> Mapping:
        self._asked = True  # set first: the router may map the port even if its answer is lost
        _, port, lifetime_s = _PORTS.unpack(await self._ask_mapping(wanted, LEASE_S))
        if not port or not lifetime_s:
            raise RouterError("the NAT-PMP response has no port or no lifetime")
        return Mapping(port, lifetime_s / 2)

    async def unmap(self) -> None:
        if self._asked:
            await self._ask_mapping(0, 0)
            self._asked = False

    async def _ask_mapping(self, outside: int, lifetime_s: int) -> bytes:
        body = _PORTS.pack(self.port, outside, lifetime_s)
        return await self._ask(_MAP_TCP, bytes(2) + body, _PORTS.size, begins=body[:2])

    async def _ask(self, opcode: int, body: bytes, size: int, begins: bytes = b"") -> bytes:
        """Send a NAT-PMP request, and return the body of the response. Raises NoAnswer.

        The UDP socket is connected to the router, so packets from other hosts are ignored.
        """
        try:
            with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as channel:
                await channel.bind((self.route.local, 0))
                await channel.connect(self._server)
                for wait_s in WAITS_S:
                    await channel.send(bytes([0, opcode]) + body)
                    with trio.move_on_after(wait_s):
                        while True:
                            found = _body_of(await channel.recv(64), opcode)
                            if len(found) >= size and found.startswith(begins):
                                return found[:size]
        except OSError:
            pass  # usually ICMP "port unreachable": the router has no NAT-PMP
        raise NoAnswer


def _body_of(packet: bytes, opcode: int) -> bytes:
    """Return the body of a NAT-PMP response, or b"" if `packet` is not a response to the request `opcode`."""
    if len(packet) < _HEAD.size:
        return b""
    version, answers, result, _ = _HEAD.unpack_from(packet)
    if result == _UNSUPPORTED_VERSION:  # the router only supports PCP
        raise NoAnswer
    if (version, answers) != (0, _ANSWER + opcode):
        return b""
    if result:
        raise _Refused(result)
    return packet[_HEAD.size :]
