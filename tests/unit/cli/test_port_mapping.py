"""Port mapping against routers on loopback that are odd, broken or hostile. tests/interop has a real one."""

from __future__ import annotations

import re
import struct
from ipaddress import IPv4Address

import pytest
import trio

from bootstrap.daemon.port_mapping import mapper, upnp
from bootstrap.daemon.port_mapping.mapper import PortMapper
from bootstrap.daemon.port_mapping.nat_pmp import NatPmp
from bootstrap.daemon.port_mapping.router import Mapping, NoAnswer, Route, Router, RouterError, linux_gateway
from bootstrap.daemon.port_mapping.upnp import Upnp

HERE = Route("127.0.0.1", "127.0.0.1")
HOME = Route("192.168.1.1", "192.168.1.7")
WAN = "urn:schemas-upnp-org:service:WAN"
SERVICE = "<service><serviceType>" + WAN + "{}</serviceType><controlURL>{}</controlURL></service>"
DESCRIPTION = f"<root>{SERVICE.format('PPPConnection:1', '/idle')}{SERVICE.format('IPConnection:1', '/ip')}</root>"


async def udp_server(nursery, answer, sender=None):
    """Start a UDP server on loopback that replies with the packets in `answer(packet)`. Return its port."""
    channel = trio.socket.socket(type=trio.socket.SOCK_DGRAM)
    await channel.bind(("127.0.0.1", 0))

    async def serve():
        with channel:
            while True:
                packet, client = await channel.recvfrom(2048)
                for one in answer(packet):
                    await (sender or channel).sendto(one, client)

    nursery.start_soon(serve)
    return channel.getsockname()[1]


class Igd:
    """A fake UPnP gateway. `fault(port, lease)` returns the error code for a new mapping, or 0."""

    def __init__(self, description=DESCRIPTION, location="http://127.0.0.1:{}/d", fault=lambda port, lease: 0):
        self.description, self.location, self.fault = description, location, fault
        self.mappings, self.requests = {}, []

    async def client(self, nursery, sender=None):
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, self.serve, listeners)
        location = self.location.format(listeners[0].socket.getsockname()[1])
        port = await udp_server(
            nursery, lambda _: [f"HTTP/1.1 200 OK\r\nLocation: {location}\r\n\r\n".encode()], sender
        )
        return Upnp(HERE, 4150, ("127.0.0.1", port))

    async def serve(self, stream):
        request = (await stream.receive_some()).decode()
        self.requests.append(request)
        status, body = self.answer(request)
        try:
            await stream.send_all(f"HTTP/1.0 {status} X\r\n\r\n{body}".encode())
        except trio.BrokenResourceError:
            return

    def answer(self, request):
        if request.startswith("GET"):
            return 200, self.description
        fields = dict(re.findall(r"<New(\w+)>([^<]*)<", request))
        port, fault = int(fields.get("ExternalPort", 0)), 0
        if "#GetExternal" in request:
            return 200, f"<NewExternalIPAddress>{'11.0.0.1' * ('POST /ip ' in request)}</NewExternalIPAddress>"
        if "#GetSpecific" in request and port in self.mappings:
            entry = "<e><NewInternalClient>{}</NewInternalClient><NewInternalPort>{}</NewInternalPort></e>"
            return 200, entry.format(*self.mappings[port])
        if "#GetSpecific" in request:
            fault = 714
        elif "#Delete" in request:
            del self.mappings[port]
        elif not (fault := self.fault(port, fields["LeaseDuration"])):
            self.mappings[port] = fields["InternalClient"], fields["InternalPort"], fields["LeaseDuration"]
        return (500, f"<errorCode>{fault}</errorCode>") if fault else (200, "<done/>")


async def test_upnp_finds_the_connection_in_use_and_renews_only_when_due(nursery, mock_clock):
    igd = Igd()
    client = await igd.client(nursery)
    assert await client.outside_address() == IPv4Address("11.0.0.1")
    added = []
    for passed_s in (0, 60, 1800):
        mock_clock.jump(passed_s)
        assert (await client.map(4150)).port == 4150
        added.append(sum("#Add" in request for request in igd.requests))
    assert (added, igd.mappings) == ([1, 1, 2], {4150: ("127.0.0.1", "4150", "3600")})
    await client.unmap()
    assert igd.mappings == {}


async def test_upnp_leaves_the_mappings_of_others_alone(nursery, mock_clock):
    igd = Igd()
    igd.mappings[4150] = theirs = "127.0.0.1", "22"
    client = await igd.client(nursery)
    await client.outside_address()
    port = (await client.map(4150)).port
    igd.mappings[port] = theirs  # after a restart of the router
    await client.unmap()
    assert list(igd.mappings.values()) == [theirs, theirs]


@pytest.mark.parametrize(
    ("asked", "odd"),
    [
        ("POST /idle ", (200, "<NewExternalIPAddress>10.0.0.2</NewExternalIPAddress>")),
        ("POST /idle ", (404, "")),
        ("#GetSpecific", (200, "<NewInternalClient/>")),
    ],
)
async def test_upnp_maps_the_port_despite_an_unusual_response(nursery, mock_clock, asked, odd):
    igd = Igd()
    igd.answer = lambda request, usual=igd.answer: odd if asked in request else usual(request)
    client = await igd.client(nursery)
    assert (await client.outside_address(), (await client.map(4150)).port) == (IPv4Address("11.0.0.1"), 4150)
    assert igd.requests[-1].startswith("POST /ip ")


@pytest.mark.parametrize("no_lease", [725, 402])
async def test_upnp_copes_with_a_port_forwarded_by_hand_and_permanent_leases(nursery, mock_clock, no_lease):
    igd = Igd(fault=lambda port, lease: 718 if port == 4150 else no_lease * (lease != "0"))
    client = await igd.client(nursery)
    await client.outside_address()
    assert {(await client.map(4150)).port: ("127.0.0.1", "4150", "0")} == igd.mappings
    igd.fault, igd.mappings = lambda port, lease: 606, {}
    with pytest.raises(RouterError, match="not allowed"):
        await client.map(4150)


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"location": "http://localhost:{}/d"}, "host other than the router"),
        ({"location": "http://127.0.0.1@localhost:{}/d"}, "host other than the router"),
        ({"location": "https://127.0.0.1:{}/d"}, "host other than the router"),
        ({"location": "http://127.0.0.1:{}99999/d"}, "malformed"),
        ({"description": re.sub("/idle|/ip", "//127.0.0.2/", DESCRIPTION)}, "host other than the router"),
        ({"description": re.sub("/idle|/ip", "/a b", DESCRIPTION)}, "malformed"),
        ({"description": DESCRIPTION.replace("/idle", "//[")}, "malformed"),
        ({"description": '<!DOCTYPE a [<!ENTITY b "c">]>' + DESCRIPTION}, "malformed"),
        ({"description": "\x1b[2J"}, "malformed"),
        ({"description": DESCRIPTION + " " * upnp.MAX_BYTES}, "too large"),
    ],
)
async def test_upnp_refuses_bad_answers(nursery, monkeypatch, mock_clock, changes, said):
    monkeypatch.setattr(upnp, "MAX_DESCRIPTIONS", 1)
    igd = Igd(**changes)
    with pytest.raises(RouterError, match=said):
        await (await igd.client(nursery)).outside_address()
    assert len(igd.requests) == ("description" in changes)


async def test_upnp_accepts_responses_only_from_the_gateway(nursery, monkeypatch):
    monkeypatch.setattr(upnp, "SEARCH_S", (0.2,))
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as neighbour:
        await neighbour.bind(("127.0.0.2", 0))
        igd = Igd()
        with pytest.raises(NoAnswer):
            await (await igd.client(nursery, neighbour)).outside_address()
        nursery.cancel_scope.cancel()
    assert igd.requests == []


def answer_of(opcode, result=0, body=b""):
    return struct.pack("!BBHI", 0, 128 + opcode, result, 7) + body


async def test_nat_pmp_sends_the_packets_of_the_rfc_and_skips_stray_answers(nursery, mock_clock):
    sent = []

    def answer(packet):
        sent.append(packet.hex())
        stray = [b"", answer_of(1, 2), answer_of(2), answer_of(2, 0, struct.pack("!HHI", 22, 22, 9))]
        return [*stray, answer_of(2, 0, struct.pack("!HHI", 4150, 4151, 120))]

    client = NatPmp(HERE, 4150, await udp_server(nursery, answer))
    assert await client.map(4150) == Mapping(4151, 60)
    await client.unmap()
    assert sent == ["000200001036103600000e10", "000200001036000000000000"]


@pytest.mark.parametrize(
    ("answer", "said"),
    [
        (answer_of(2, 2), "not allowed"),
        (answer_of(2, 77), "result 77"),
        (answer_of(2, 0, struct.pack("!HHI", 4150, 0, 60)), "no port"),
        (answer_of(2, 0, struct.pack("!HHI", 4150, 4150, 0)), "no lifetime"),
        (bytes([2, 130, 0, 1]) + bytes(20), "^$"),  # it speaks only PCP
    ],
)
async def test_nat_pmp_refuses_bad_answers(nursery, mock_clock, answer, said):
    with pytest.raises(RouterError, match=said):
        await NatPmp(HERE, 4150, await udp_server(nursery, lambda _: [answer])).map(4150)


class Network:
    """Runs a `PortMapper` against a fake router that the test controls. It sends no packets."""

    def __init__(self, nursery, listening="/ip4/0.0.0.0/tcp/4150", outside="11.0.0.1", route=HOME, renew_s=1800):
        self.outside, self.route, self.announced, self.asked, self.open = outside, route, (), [], set()
        network = self

        class Fake(Router):
            protocol = "fake"

            async def outside_address(self):
                if network.outside is None:
                    await trio.sleep_forever()
                return IPv4Address(network.outside)

            async def map(self, wanted):
                network.asked.append(wanted)
                network.open.add(self.route)
                return Mapping(5000, renew_s)

            async def unmap(self):
                await trio.sleep(1)
                network.open.discard(self.route)

        def announce(addresses):
            self.announced = addresses

        self.mapper = PortMapper(lambda: ["/ip6/::/tcp/1", listening], announce, lambda: self.route, [Fake])
        nursery.start_soon(self.mapper.run)


@pytest.mark.parametrize(("renew_s", "checks"), [(1800, 2), (20, 6), (0.5, 21)])
async def test_mapping_is_renewed_only_when_due(autojump_clock, renew_s, checks):
    async with trio.open_nursery() as nursery:
        network = Network(nursery, renew_s=renew_s)
        await trio.sleep(101)
        assert network.announced == ("/ip4/11.0.0.1/tcp/5000",)
        nursery.cancel_scope.cancel()
    assert (network.asked, network.open) == ([4150] + [5000] * (checks - 1), set())


@pytest.mark.parametrize("outside", ["192.168.0.2", "100.64.0.1", "127.0.0.1", "224.0.0.1", "0.0.0.0"])
async def test_only_a_public_address_is_announced(autojump_clock, nursery, outside):
    network = Network(nursery)
    await network.mapper.first_try()
    network.outside = outside
    await trio.sleep(mapper.CHECK_S + 10)
    assert (network.announced, network.open) == ((), set())
    assert "second NAT" in network.mapper.warnings[0]


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"route": None}, "no IPv4 default gateway"),
        ({"route": Route("11.0.0.1", "11.0.0.2")}, "does not need a mapping"),
        ({"listening": "/ip4/127.0.0.1/tcp/4150"}, "not listening on 192.168.1.7"),
        ({"outside": None}, "did not respond to NAT-PMP or UPnP"),
    ],
)
async def test_the_status_says_why_nothing_is_mapped(autojump_clock, nursery, changes, said):
    network = Network(nursery, **changes)
    await trio.sleep(mapper.ROUND_S + 1)
    assert (network.asked, said in network.mapper.warnings[0]) == ([], True)


async def test_a_laptop_maps_its_port_in_the_next_network(autojump_clock, nursery):
    network = Network(nursery)
    await network.mapper.first_try()
    network.route, network.outside = Route("10.0.0.1", "10.0.0.5"), "11.0.0.9"
    await trio.sleep(mapper.CHECK_S + 10)
    assert (network.announced, network.open) == (("/ip4/11.0.0.9/tcp/5000",), {network.route})


def test_gateway_comes_from_the_default_route_with_the_lowest_metric():
    def row(destination, gateway, flags, metric, mask):
        number = struct.unpack("=I", IPv4Address(gateway).packed)[0]
        return f"eth0 {destination} {number:08X} {flags} 0 0 {metric} {mask} 0 0 0"

    rows = [
        "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT",
        row("00000000", "0.0.0.0", "0001", 0, "00000000"),
        row("00000000", "10.8.0.1", "0003", 0, "00000080"),
        row("00000000", "192.168.1.1", "0003", 600, "00000000"),
        row("00000000", "192.168.2.1", "0003", 100, "00000000"),
    ]
    assert (linux_gateway("\n".join(rows)), linux_gateway("\n".join(rows[:3]))) == ("192.168.2.1", None)
