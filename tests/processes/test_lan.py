"""Members on a LAN of network namespaces: mDNS alone, partitions, a change of all addresses, a bare cable; IPv4 and
IPv6."""

from __future__ import annotations

import functools
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from chaos.live.netns import Lan, command
from tests.support.forking import forked
from tests.support.processes import Federation, Home, Launch, agree

pytestmark = [pytest.mark.netns, pytest.mark.processes]

PARTITION_S = 60.0 if os.environ.get("ZENMESH_SOAK") else 12.0
ANY = {4: "/ip4/0.0.0.0/tcp/0", 6: "/ip6/::/tcp/0"}


@contextmanager
def federation_on(lan: Lan, tmp_path: Path, version: int) -> Iterator[list[Home]]:
    """Three members, each in its namespace, admitted over the LAN by ticket."""
    with Federation(tmp_path) as federation:
        homes = [
            federation.home(name, functools.partial(forked, netns=netns)).init()
            for name, netns in zip("abc", lan.names, strict=True)
        ]
        homes[0].create_federation()
        start(homes[0], version)
        homes[0].wait_ready()
        for home in homes[1:]:
            home.join(homes[0].invite())
            start(home, version)
        for home in homes:
            home.wait_until(lambda status: full(status), "everyone linked to everyone")
        yield homes


def start(home: Home, version: int) -> None:
    home.run(listen=[ANY[version]], mdns=True)


def full(status: dict[str, object]) -> bool:
    members = status["members"]
    assert isinstance(members, list)
    linked = all(member["connected"] and member["state"] == "ACTIVE" for member in members)
    return status["lifecycle"] == "OPERATIONAL" and len(members) == 3 and linked


def without_book(home: Home) -> None:
    """Delete the node's address book."""
    for path in (home.directory / "state").glob("book*"):
        path.unlink()


@pytest.mark.parametrize(
    ("version", "offers"),
    [
        pytest.param(
            4,
            {"ipv6": False},
            marks=pytest.mark.covered_by(
                "tests/processes/test_lan.py::test_members_discover_each_other_by_mdns",
                "tests/processes/test_lan.py::test_nodes_whose_addresses_all_changed_find_each_other_again",
            ),
        ),
        (6, {"ipv4": False}),
        (6, {"dhcp": False}),
    ],
    ids=["IPv4", "IPv6", "link-local IPv6"],
)
def test_members_discover_each_other_by_mdns(tmp_path: Path, version: int, offers: dict[str, bool]) -> None:
    with Lan(3, **offers) as lan, federation_on(lan, tmp_path, version) as homes:
        for home in homes:
            home.stop()
            without_book(home)
        for home in homes:
            start(home, version)
        for home in homes:
            home.wait_until(full, "everyone linked to everyone, by mDNS alone")


@pytest.mark.parametrize(
    "version",
    [
        4,
        pytest.param(
            6,
            marks=pytest.mark.covered_by(
                "tests/processes/test_lan.py::test_both_sides_converge_after_a_partition_heals",
                "tests/processes/test_lan.py::test_members_discover_each_other_by_mdns",
            ),
        ),
    ],
)
def test_both_sides_converge_after_a_partition_heals(tmp_path: Path, version: int) -> None:
    with Lan(3, ipv4=version == 4, ipv6=version == 6) as lan, federation_on(lan, tmp_path, version) as homes:
        lan.partition([0], [1, 2])
        homes[0].wait_until(lambda status: status["lifecycle"] == "RECOVERING", "notice the partition")
        homes[0].put("here", 1)
        homes[1].put("there", 2)
        ends = time.monotonic() + PARTITION_S
        homes[0].wait_until(lambda _: time.monotonic() > ends, "the partition to last", PARTITION_S + 5)
        lan.heal()
        agree(homes)
        homes[0].wait_for("there", {"b": 2})
        homes[2].wait_for("here", {"a": 1})


def test_nodes_whose_addresses_all_changed_find_each_other_again(tmp_path: Path) -> None:
    with Lan(3, ipv6=False) as lan, federation_on(lan, tmp_path, 4) as homes:
        lan.readdress(1)
        homes[1].put("news", 1)
        for home in (homes[0], homes[2]):
            home.wait_for("news", {"b": 1})
            home.wait_until(full, "everyone linked to everyone")
            assert "failed swarm=b" not in home.log(), "a member whose address changed is not marked failed"

        for number in range(3):
            lan.readdress(number)
        homes[0].put("after", 1)
        for home in homes:
            home.wait_until(full, "everyone linked to everyone at new addresses", 60)
            home.wait_for("after", {"a": 1})


def add_interface(lan: Lan, number: int, name: str, address: str) -> None:
    """Add an interface that leads to no other node."""
    command("ip", "-n", lan.names[number], "link", "add", name, "type", "bridge")
    command("ip", "-n", lan.names[number], "addr", "add", address, "dev", name)
    command("ip", "-n", lan.names[number], "link", "set", name, "up")


def work_together(federation: Federation, launchers: Sequence[Launch], mdns: bool) -> None:
    """Start two nodes, join the second by ticket, and check that its write reaches the first."""
    alice, bob = (federation.home(name, launch).init() for name, launch in zip("ab", launchers, strict=True))
    alice.create_federation()
    alice.run(listen=list(ANY.values()), mdns=mdns).wait_ready()
    bob.join(alice.invite())
    bob.run(listen=list(ANY.values()), mdns=mdns).wait_ready()
    bob.put("plan", 1)
    alice.wait_for("plan", {"b": 1})


def test_ticket_works_over_a_cable_without_dhcp(tmp_path: Path) -> None:
    """Both laptops have a bridge for containers, and the same address on it."""
    with Lan(2, dhcp=False) as lan, Federation(tmp_path) as federation:
        for number in range(2):
            add_interface(lan, number, "docker0", "172.17.0.1/16")
        # A fork would not see its bridges in /sys, so run the real command.
        work_together(federation, [functools.partial(lan.exec, number) for number in range(2)], mdns=False)


def test_a_node_on_wifi_is_also_found_over_its_cable(tmp_path: Path) -> None:
    """A laptop is on Wi-Fi, and a small machine is connected to it by cable. Tickets name only the Wi-Fi address."""
    with Lan(2, dhcp=False) as lan, Federation(tmp_path) as federation:
        add_interface(lan, 0, "wlan0", "192.0.2.9/24")
        command("ip", "-n", lan.names[0], "route", "add", "default", "dev", "wlan0")
        work_together(federation, [functools.partial(forked, netns=netns) for netns in lan.names], mdns=True)
