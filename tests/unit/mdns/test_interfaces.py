"""A node announces only the useful addresses of its machine."""

from __future__ import annotations

import errno
import os
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

import ifaddr
import pytest

from mesh.runtime import interfaces
from mesh.runtime.interfaces import (
    InterfaceAddress,
    Scope,
    announced_addresses,
    dialable,
    interface_addresses,
    routed,
    scope_of,
)


def on(interface: str, index: int, address: str, prefix: int = 24) -> InterfaceAddress:
    version = ip_address(address).version
    return InterfaceAddress(index=index, interface=interface, version=version, address=address, prefix=prefix)


LOOPBACK = (on("lo", 1, "127.0.0.1", 8), on("lo", 1, "::1", 128))
LAN = (on("eth0", 2, "fd00::5", 64), on("eth0", 2, "fe80::5", 64), on("eth0", 2, "192.0.2.5"))
CABLE = (on("eth0", 2, "169.254.7.1", 16), on("eth0", 2, "fe80::5", 64))  # without DHCP
BRIDGES = tuple(on(f"br{number}", number, f"172.{number}.0.1", 16) for number in range(17, 32))


@pytest.mark.parametrize(
    ("addresses", "versions", "expected"),
    [
        pytest.param(
            LOOPBACK + LAN, (4, 6), ("192.0.2.5", "fd00::5"), id="IPv4 first, neither loopback nor link-local"
        ),
        pytest.param(LOOPBACK + LAN, (6,), ("fd00::5",), id="IPv6 alone"),
        pytest.param(LOOPBACK, (4, 6), ("127.0.0.1", "::1"), id="loopback when there is nothing else"),
        pytest.param(LOOPBACK + LAN[:1], (4,), ("127.0.0.1",), id="loopback of the asked family"),
        pytest.param(LOOPBACK + LAN[2:], (4, 6), ("192.0.2.5",), id="no loopback of the family that is missing"),
        pytest.param(LOOPBACK + CABLE, (4, 6), ("169.254.7.1", "fe80::5"), id="link-local where nothing is better"),
        pytest.param(LOOPBACK + CABLE, (6,), ("fe80::5",), id="link-local IPv6 alone"),
        pytest.param(CABLE + BRIDGES[:1], (4,), ("169.254.7.1", "172.17.0.1"), id="a bridge does not lead out"),
        pytest.param(LOOPBACK + CABLE + LAN, (4,), ("192.0.2.5",), id="nothing link-local where there is"),
        pytest.param((), (4, 6), (), id="nothing"),
    ],
)
def test_dialable(addresses: tuple[InterfaceAddress, ...], versions: tuple[int], expected: tuple[str, ...]) -> None:
    assert dialable(addresses, versions) == expected


def test_link_local_addresses_are_omitted_if_a_routable_one_exists() -> None:
    wifi = on("wlan0", 3, "192.0.2.9")
    assert dialable((*CABLE, wifi), first=("192.0.2.9",)) == ("192.0.2.9",)


def test_bridges_do_not_displace_a_wired_link_local_address() -> None:
    assert dialable(LOOPBACK + CABLE + BRIDGES)[:2] == ("169.254.7.1", "fe80::5")


def test_container_bridges_do_not_displace_routable_addresses() -> None:
    out = dialable(LOOPBACK + BRIDGES + LAN, first=("192.0.2.5", "fd00::5"))
    assert out[:2] == ("192.0.2.5", "fd00::5")
    assert len(out) == 8


def test_bridges_do_not_displace_a_later_vpn_address() -> None:
    bridges = [replace(entry, bridge=True) for entry in BRIDGES]
    vpn = on("tun0", 99, "10.8.0.5")
    assert dialable([*LAN, *bridges, vpn], (4,), first=("192.0.2.5",))[:3] == ("192.0.2.5", "10.8.0.5", "172.17.0.1")


def test_bridges_are_identified_by_the_kernel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interfaces, "_DEVICES", tmp_path)
    assert not any(entry.bridge for entry in interface_addresses())
    (tmp_path / "lo" / "bridge").mkdir(parents=True)
    assert {entry.interface for entry in interface_addresses() if entry.bridge} == {"lo"}


@pytest.mark.parametrize(
    ("listening", "expected"),
    [
        (("/ip4/0.0.0.0/tcp/1", "/ip6/::/tcp/2"), ("/ip4/192.0.2.5/tcp/1", "/ip6/fd00::5/tcp/2")),
        (("/ip4/0.0.0.0/tcp/1", "/ip4/0.0.0.0/tcp/3"), ("/ip4/192.0.2.5/tcp/1", "/ip4/192.0.2.5/tcp/3")),
        (("/ip4/127.0.0.1/tcp/1",), ("/ip4/127.0.0.1/tcp/1",)),
        (("/ip4/127.0.0.1/tcp/1", "/ip6/fd00::5/tcp/1/p2p/x"), ("/ip6/fd00::5/tcp/1",)),
    ],
    ids=["both families", "two ports", "loopback alone", "no loopback beside others"],
)
def test_listen_addresses_expand_for_announcing(listening: tuple[str, ...], expected: tuple[str, ...]) -> None:
    assert announced_addresses(listening, LOOPBACK + LAN) == expected


def test_outbound_address_belongs_to_this_machine() -> None:
    assert set(routed()) <= {entry.address for entry in interface_addresses()}


@pytest.mark.parametrize(
    ("address", "scope"),
    [
        ("127.8.0.1", Scope.LOOPBACK),
        ("::1", Scope.LOOPBACK),
        ("169.254.3.4", Scope.LINK_LOCAL),
        ("fe80::1", Scope.LINK_LOCAL),
        ("10.0.0.1", Scope.GLOBAL),
        ("fd00::1", Scope.GLOBAL),
    ],
)
def test_address_scope_is_classified(address: str, scope: Scope) -> None:
    assert scope_of(ip_address(address)) is scope


def test_on_link_matches_only_the_same_subnet() -> None:
    assert on("eth0", 2, "192.0.2.5").on_link(ip_address("192.0.2.200"))
    assert not on("eth0", 2, "192.0.2.5").on_link(ip_address("192.0.3.200"))
    assert not on("eth0", 2, "192.0.2.5").on_link(ip_address("fd00::1"))


def test_this_machine_has_a_loopback() -> None:
    found = interface_addresses()
    assert any(entry.scope is Scope.LOOPBACK for entry in found)
    assert found == tuple(sorted(found))


def test_refused_kernel_query_yields_no_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> object:
        raise OSError(1, "Operation not permitted")

    monkeypatch.setattr(ifaddr, "get_adapters", refuse)
    assert interfaces.interface_addresses() == ()


@pytest.mark.parametrize(
    ("number", "gone"),
    [(errno.EADDRNOTAVAIL, True), (errno.EAFNOSUPPORT, True), (errno.EMFILE, False)],
    ids=["no such address", "no such family", "too many open files"],
)
def test_an_address_is_gone_only_when_the_kernel_says_so(
    number: int, gone: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(interfaces.socket, "socket", refuse)
    assert interfaces.is_gone(("192.0.2.1", 0)) is gone


def test_without_netlink_every_poll_counts_as_a_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("socket.AF_NETLINK", raising=False)
    watch, listed = interfaces.InterfaceWatch(), iter((LOOPBACK, LAN))
    monkeypatch.setattr(interfaces, "interface_addresses", lambda: next(listed))
    assert watch.poll() < watch.poll()
    assert (watch.addresses(), watch.addresses()) == (LOOPBACK, LAN)
