"""Every IPv4 and IPv6 address of a name is tried, and a dead one does not delay the others."""

from __future__ import annotations

import socket
from collections.abc import Callable
from ipaddress import ip_address

import pytest
import trio
from trio.testing import MockClock

from mesh.runtime import dialling, interfaces, names
from mesh.runtime.dialling import STAGGER_S, TURN_S, dial_cause, first, in_turns, own_turn, resolved
from mesh.runtime.interfaces import InterfaceAddress
from mesh.runtime.names import Hosts

DEAD, REFUSING, ALIVE = "/ip6/2001:db8::1/tcp/1", "/ip4/192.0.2.1/tcp/1", "/ip4/192.0.2.2/tcp/1"


async def dial(place: str) -> None:
    if place == REFUSING:
        raise ConnectionRefusedError(place)
    await trio.sleep(0.01 if place == ALIVE else 100)


@pytest.mark.parametrize(
    ("places", "took"),
    [
        ([ALIVE, DEAD], 0.01),
        ([DEAD, ALIVE], STAGGER_S + 0.01),
        ([REFUSING, ALIVE], 0.01),
        ([REFUSING, DEAD, DEAD + "1", REFUSING, ALIVE], 2 * STAGGER_S + 0.01),
    ],
    ids=["the first", "behind a dead one", "behind one that refuses", "behind many"],
)
async def test_dead_address_causes_a_short_delay(places: list[str], took: float, autojump_clock: MockClock) -> None:
    began = trio.current_time()
    await first(places, dial)
    assert trio.current_time() - began == pytest.approx(took)


@pytest.mark.parametrize("refused", [0, 1], ids=["the first", "the second"])
async def test_only_one_handshake_runs_at_a_time(refused: int, autojump_clock: MockClock) -> None:
    """Both addresses are slow and lead to the same peer, which must not see more links than will remain."""
    shaking: list[str] = []

    async def far(place: str) -> None:
        await trio.sleep(2 * STAGGER_S)
        await own_turn()
        shaking.append(place)
        await trio.sleep(1)
        if len(shaking) <= refused:
            raise ConnectionResetError

    await first([DEAD, ALIVE], far)
    assert shaking == [DEAD, ALIVE][: refused + 1]


async def test_silent_server_does_not_block_other_dials(autojump_clock: MockClock) -> None:
    async def connected(place: str) -> None:
        await own_turn()
        await trio.sleep(1 if place == ALIVE else 100)

    began = trio.current_time()
    await first([DEAD, REFUSING, ALIVE], connected)
    assert trio.current_time() - began == pytest.approx(2 * STAGGER_S + TURN_S + 1)


async def test_first_cause_is_reported_if_no_address_answers() -> None:
    with pytest.raises(ConnectionRefusedError, match=REFUSING):
        await first([REFUSING], dial)


@pytest.mark.parametrize(
    ("found", "ordered"),
    [("666444", "646464"), ("444", "444"), ("4466", "4646"), ("6444", "6444"), ("", "")],
)
def test_address_families_alternate(found: str, ordered: str) -> None:
    places = [f"/ip{family}/{number}" for number, family in enumerate(found)]
    turned = in_turns(places)
    assert "".join(place[3] for place in turned) == ordered
    assert sorted(turned) == sorted(places)


async def test_host_name_resolves_to_all_its_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [(socket.AF_INET6, "2001:db8::1"), (socket.AF_INET6, "2001:db8::1"), (socket.AF_INET, "192.0.2.1")]

    def found(host: str, port: None, family: int, kind: int) -> list[tuple[int, int, int, str, tuple[str, int]]]:
        assert (host, family) == ("node.example.org", socket.AF_UNSPEC)
        return [(family, kind, 0, "", (address, 0)) for family, address in rows]

    monkeypatch.setattr(names.socket, "getaddrinfo", found)
    assert await resolved("/dns/node.example.org/tcp/1", Hosts()) == [DEAD, REFUSING]
    assert await resolved(ALIVE, Hosts()) == [ALIVE]


@pytest.mark.parametrize(
    ("ways", "known", "dialled"),
    [
        (["2001:db8::1"], ["64:ff9b::c000:aa", "64:ff9b::c000:ab"], ["/ip6/64:ff9b::c000:201/tcp/1"]),
        (["2001:db8::1"], ["2001:db8::1"], []),
        (["2001:db8::1", "192.0.2.1"], ["64:ff9b::c000:aa"], []),
        ([], ["64:ff9b::c000:aa"], []),
    ],
    ids=["IPv6 with a gateway", "IPv6 alone", "both families", "no network"],
)
async def test_ipv4_addresses_are_translated_where_only_a_gateway_reaches_them(
    ways: list[str], known: list[str], dialled: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(interfaces, "source_address_for", lambda host: host if host in ways else None)
    monkeypatch.setattr(dialling, "source_address_for", interfaces.source_address_for)
    monkeypatch.setattr(names.socket, "getaddrinfo", lambda *_: [(10, 1, 0, "", (ip, 0, 0, 0)) for ip in known])
    assert await resolved("/ip4/192.0.2.1/tcp/1", Hosts()) == ["/ip4/192.0.2.1/tcp/1", *dialled]


LINKS = tuple(
    InterfaceAddress(index=index, interface=name, version=ip_address(address).version, address=address, prefix=64)
    for index, name, address in [
        (1, "lo", "::1"),
        (2, "eth0", "169.254.7.1"),
        (2, "eth0", "fe80::5"),
        (3, "wlan0", "fd00::5"),
        (3, "wlan0", "fe80::6"),
    ]
)


@pytest.mark.parametrize(
    ("address", "dialled"),
    [
        ("/ip6/fe80::1/tcp/1", ["/ip6zone/eth0/ip6/fe80::1/tcp/1", "/ip6zone/wlan0/ip6/fe80::1/tcp/1"]),
        ("/ip6/fd00::1/tcp/1", ["/ip6/fd00::1/tcp/1"]),
        ("/ip4/169.254.7.2/tcp/1", ["/ip4/169.254.7.2/tcp/1"]),
    ],
    ids=["on each link", "as it is", "IPv4 has routes"],
)
async def test_dial_targets_of_an_address(address: str, dialled: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialling, "interface_addresses", lambda: LINKS)
    assert await resolved(address, Hosts()) == dialled


async def test_without_a_link_a_link_local_address_is_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialling, "interface_addresses", lambda: LINKS[:2])
    with pytest.raises(OSError) as caught:
        await resolved("/ip6/fe80::1/tcp/1", Hosts())
    assert dial_cause(caught.value, 1) == "network is unreachable"


def test_the_resolver_reloads_its_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    import dns.resolver

    made: list[Callable[..., object]] = []

    class Resolver:
        def __init__(self) -> None:
            made.append(self.resolve)

        def resolve(self, *_: object, **__: object) -> tuple[object, ...]:
            return ()

    monkeypatch.setattr(dns.resolver, "Resolver", Resolver)
    assert [names._query("example.org") for _ in range(2)] == [[], []]
    assert len(made) == 2
