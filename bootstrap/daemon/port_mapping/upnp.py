"""A client for UPnP Internet Gateway Device versions 1 and 2: SSDP discovery, device description and SOAP.

Any host on the LAN can respond to a search, and responses contain URLs. The client therefore accepts responses only
from the gateway, and fetches only URLs that point to the gateway. It does not use proxies or follow redirects.

Existing UPnP libraries are not used, because they either block or require asyncio.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address
from itertools import islice
from typing import Any
from urllib.parse import urljoin, urlsplit
from xml.etree import ElementTree

import h11
import trio

from bootstrap.daemon.port_mapping.router import LEASE_S, Mapping, NoAnswer, Route, Router, RouterError

SSDP = ("239.255.255.250", 1900)
SEARCH_S = (1.2, 1.2)  # a device waits up to MX seconds before it answers
REQUEST_S = 5.0
MAX_BYTES = 256 * 1024
MAX_DESCRIPTIONS = 4
MAX_LISTED = 64  # maximum number of services read from a description
MAX_SERVICES = 4
OTHER_PORTS = 8  # the number of other ports to try if the wanted one is taken
_DEVICES = [f"urn:schemas-upnp-org:device:InternetGatewayDevice:{version}" for version in (1, 2)]
_SERVICE = re.compile(r"urn:schemas-upnp-org:service:WAN(IP|PPP)Connection:[12]")
_ENVELOPE = (
    '<?xml version="1.0"?>\n<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/" '
    's:encodingStyle="http://schemas.xmlsoap.org/soap/encoding/"><s:Body>'
    '<u:{action} xmlns:u="{service}">{arguments}</u:{action}></s:Body></s:Envelope>'
)
_ONLY_PERMANENT = (402, 725)  # UPnP errors of routers that accept only permanent mappings
# Action failed, not authorized, conflicts with a UPnP mapping, conflicts with another mechanism.
_TRY_ANOTHER = (501, 606, 718, 729)
_FAULTS = {
    606: "port mapping is not allowed",
    718: "the ports are already in use",
    728: "the router has no free port",
}


class _Fault(RouterError):
    def __init__(self, code: int) -> None:
        super().__init__(f"the router rejected the UPnP request: {_FAULTS.get(code, f'error {code}')}")
        self.code = code


class Upnp(Router):
    """A UPnP client. It looks up a port before changing it, so it never overwrites another program's mapping."""

    protocol = "UPnP"

    def __init__(self, route: Route, port: int, ssdp: tuple[str, int] = SSDP) -> None:
        super().__init__(route, port)
        self._ssdp = ssdp
        self._services: list[tuple[str, str]] = []  # type and control URL, the connected one first
        self._held: int | None = None
        self._renew_at = 0.0

    async def outside_address(self) -> IPv4Address:
        """Return the router's external address.

        If the router has several WAN connections, prefer a public address.
        """
        self._services = self._services or await self._discover()
        addresses: list[IPv4Address] = []
        failures: list[RouterError] = []
        for _ in self._services:
            try:
                addresses.append(await self._address())
                if addresses[-1].is_global:
                    return addresses[-1]
            except RouterError as error:
                failures.append(error)
            self._services = [*self._services[1:], self._services[0]]
        if not addresses:
            raise failures[0]
        return max(addresses)

    async def map(self, wanted: int) -> Mapping:
        """Map the external port `wanted`, or a fallback port if `wanted` is taken.

        The sequence of fallback ports is deterministic. A restarted node therefore finds and reuses its old mapping,
        and tickets that contain the old port stay valid.
        """
        others = random.Random(f"{self.route.local}:{self.port}").sample(range(10_000, 60_000), OTHER_PORTS)
        refusal = _Fault(718)
        for port in dict.fromkeys([wanted, *others]):
            ours = await self._is_ours(port)
            if ours is False:
                continue
            if not ours or port != self._held or trio.current_time() >= self._renew_at:
                try:
                    await self._add(port)
                except _Fault as fault:
                    if fault.code not in _TRY_ANOTHER:
                        raise
                    refusal = fault
                    if not ours:  # some routers reject renewals; the mapping is recreated after it expires
                        continue
            self._held = port
            return Mapping(port, LEASE_S / 2)
        raise refusal

    async def unmap(self) -> None:
        if self._held is not None and await self._is_ours(self._held) is not False:
            await self._call("DeletePortMapping", **_key(self._held))
        self._held = None

    async def _address(self) -> IPv4Address:
        try:
            return IPv4Address(_text(await self._call("GetExternalIPAddress"), "NewExternalIPAddress"))
        except (_Fault, ValueError):
            return IPv4Address(0)

    async def _is_ours(self, port: int) -> bool | None:
        """Return whether the external port `port` is forwarded to this node, or None if it is not mapped."""
        try:
            entry = await self._call("GetSpecificPortMappingEntry", **_key(port))
        except _Fault:
            return None
        leads_to = _text(entry, "NewInternalClient"), _text(entry, "NewInternalPort")
        return leads_to == (self.route.local, str(self.port)) if leads_to[0] else None

    async def _add(self, port: int) -> None:
        mapping = _key(port) | {"NewInternalPort": self.port, "NewInternalClient": self.route.local}
        mapping |= {"NewEnabled": 1, "NewPortMappingDescription": "zenmesh"}
        try:
            await self._call("AddPortMapping", **mapping, NewLeaseDuration=LEASE_S)
        except _Fault as fault:
            if fault.code not in _ONLY_PERMANENT:
                raise
            await self._call("AddPortMapping", **mapping, NewLeaseDuration=0)
        self._renew_at = trio.current_time() + LEASE_S / 2

    async def _call(self, action: str, **arguments: object) -> ElementTree.Element:
        service, url = self._services[0]
        inner = "".join(f"<{name}>{value}</{name}>" for name, value in arguments.items())
        headers = [("Content-Type", 'text/xml; charset="utf-8"'), ("SOAPAction", f'"{service}#{action}"')]
        body = _ENVELOPE.format(action=action, service=service, arguments=inner).encode()
        status, answer = await self._fetch(url, headers, body)
        if status == 200:
            return _parsed(answer)
        if status == 500 and re.fullmatch("[0-9]{3}", code := _text(_parsed(answer), "errorCode")):
            raise _Fault(int(code))
        raise RouterError(f"the UPnP request failed with HTTP status {status}")

    async def _discover(self) -> list[tuple[str, str]]:
        """Discover the router's WAN services with an SSDP search.

        The search is sent by both multicast and unicast, because a firewall on this machine may drop replies to the
        multicast request.
        """
        seen: set[str] = set()
        failure: RouterError = NoAnswer()
        with suppress(OSError), trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as channel:
            await channel.bind((self.route.local, 0))
            here = IPv4Address(self.route.local).packed
            channel.setsockopt(trio.socket.IPPROTO_IP, trio.socket.IP_MULTICAST_IF, here)
            for wait_s in SEARCH_S:
                for device in _DEVICES:
                    for target in dict.fromkeys([self._ssdp, (self.route.gateway, self._ssdp[1])]):
                        with suppress(OSError):
                            await channel.sendto(_search(device), target)
                deadline = trio.current_time() + wait_s
                while len(seen) < MAX_DESCRIPTIONS and (url := await self._location(channel, deadline)):
                    try:
                        if url not in seen and (services := await self._describe(url)):
                            return services
                    except RouterError as error:
                        failure = error
                    seen.add(url)
        raise failure

    async def _location(self, channel: Any, deadline: float) -> str:
        url = ""
        with trio.move_on_at(deadline):
            while not url:
                packet, (sender, _) = await channel.recvfrom(2048)
                found = re.search(rb"^location:[ \t]*([!-~]+)", packet, re.IGNORECASE | re.MULTILINE)
                if sender == self.route.gateway and found:
                    url = found[1].decode()
        return url

    async def _describe(self, url: str) -> list[tuple[str, str]]:
        status, answer = await self._fetch(url, [], b"")
        if status != 200:
            raise RouterError(f"the UPnP request failed with HTTP status {status}")
        root = _parsed(answer)
        services = islice(_named(root, "service"), MAX_LISTED)
        listed = [(_text(one, "serviceType"), _text(one, "controlURL")) for one in services]
        usable = [(kind, path) for kind, path in listed if _SERVICE.fullmatch(kind)][:MAX_SERVICES]
        try:
            return [(kind, urljoin(_text(root, "URLBase") or url, path)) for kind, path in usable]
        except ValueError:
            raise RouterError("the UPnP response contains a malformed URL") from None

    async def _fetch(self, url: str, headers: list[tuple[str, str]], body: bytes) -> tuple[int, bytes]:
        """Send one HTTP request to the gateway, with limits on time and size. Return the status and the body."""
        try:
            parts = urlsplit(url)
            if (parts.scheme, parts.hostname) != ("http", self.route.gateway):
                raise RouterError("the UPnP response points to a host other than the router")
            port, target = parts.port or 80, (parts.path or "/") + f"?{parts.query}" * bool(parts.query)
            headers = [("Host", f"{self.route.gateway}:{port}"), ("Connection", "close"), *headers]
            headers += [("Content-Length", str(len(body)))] if body else []
            request = h11.Request(method="POST" if body else "GET", target=target, headers=headers)
            with trio.fail_after(REQUEST_S):
                async with await trio.open_tcp_stream(
                    self.route.gateway, port, local_address=self.route.local
                ) as tcp:
                    return await _exchange(tcp, request, body)
        except (ValueError, h11.ProtocolError):
            raise RouterError("the UPnP response is malformed") from None
        except (OSError, trio.BrokenResourceError, trio.TooSlowError):
            raise NoAnswer from None


async def _exchange(tcp: trio.SocketStream, request: h11.Request, body: bytes) -> tuple[int, bytes]:
    http, status, answer, received = h11.Connection(h11.CLIENT), 0, bytearray(), 0
    await tcp.send_all(b"".join(http.send(one) or b"" for one in (request, h11.Data(data=body), h11.EndOfMessage())))
    while not isinstance(event := http.next_event(), h11.EndOfMessage | h11.ConnectionClosed):
        if event is h11.NEED_DATA:
            piece = await tcp.receive_some()
            if (received := received + len(piece)) > MAX_BYTES:
                raise RouterError("the UPnP response is too large")
            http.receive_data(piece)
        elif isinstance(event, h11.Response):
            status = event.status_code
        elif isinstance(event, h11.Data):
            answer += event.data
    return status, bytes(answer)


def _search(device: str) -> bytes:
    lines = ["M-SEARCH * HTTP/1.1", "HOST: {}:{}".format(*SSDP), 'MAN: "ssdp:discover"', "MX: 1", f"ST: {device}"]
    return "\r\n".join([*lines, "", ""]).encode()


def _key(port: int) -> dict[str, object]:
    return {"NewRemoteHost": "", "NewExternalPort": port, "NewProtocol": "TCP"}


def _parsed(answer: bytes) -> ElementTree.Element:
    """Parse XML, rejecting any DOCTYPE. UPnP never uses one, and entity expansion could exhaust memory."""
    text = answer.decode("utf-8-sig", "replace").strip("\0 \t\r\n")
    if "<!DOCTYPE" not in text and "\0" not in text:
        with suppress(ElementTree.ParseError, ValueError):
            return ElementTree.fromstring(text)
    raise RouterError("the UPnP response is malformed")


def _named(root: ElementTree.Element, name: str) -> Iterator[ElementTree.Element]:
    """Yield the elements with the tag `name`, ignoring XML namespaces, which vary between routers."""
    return (one for one in root.iter() if one.tag.rpartition("}")[2] == name)


def _text(root: ElementTree.Element, name: str) -> str:
    return next(((one.text or "").strip() for one in _named(root, name)), "")
