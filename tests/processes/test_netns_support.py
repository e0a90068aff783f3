"""The test namespaces connect, partition, lose packets, heal and change addresses as documented."""

from __future__ import annotations

import subprocess

import pytest

from chaos.live import netns
from chaos.live.conditions import CUT, LinkConditions, Links
from chaos.live.lans import Lans
from tests.support.processes import patiently

pytestmark = pytest.mark.netns

PATIENCE_S = 20.0
_CONNECT = """
import socket, sys
family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
with socket.socket(family) as s:
    s.settimeout(0.5)
    sys.exit(0 if s.connect_ex((sys.argv[1], 9)) == 111 else 1)
"""


_HEARS = """
import socket, struct, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as s:
    s.bind(("", 5353))
    s.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("224.0.0.251") + bytes(4))
    print("ready", flush=True)
    print(s.recv(99).decode(), flush=True)
"""
_SAYS = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as s:
    s.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 64)
    s.sendto(sys.argv[1].encode(), ("224.0.0.251", 5353))
"""


def reaches(lan: netns.Lan, source: int, address: str) -> bool:
    """Return True if the host at `address` answers node `source`. A refused connection counts as an answer."""
    return lan.run(source, ["python3", "-c", _CONNECT, address]).returncode == 0


def comes_to_reach(lan: netns.Lan, source: int, address: str) -> bool:
    """Retry `reaches` until it succeeds, because Linux looks up an unreachable neighbour only once a second."""
    return any(reaches(lan, source, address) for _ in patiently(PATIENCE_S))


def test_partition_cuts_the_specified_links_and_heals() -> None:
    with netns.Lan(3) as lan:
        assert reaches(lan, 0, lan.ipv4(1))
        assert reaches(lan, 0, lan.ipv6(1))
        lan.partition([0, 2], [1])
        assert not reaches(lan, 0, lan.ipv4(1))
        assert not reaches(lan, 1, lan.ipv6(0))
        assert reaches(lan, 0, lan.ipv4(2))
        lan.heal()
        assert reaches(lan, 0, lan.ipv6(1))
        lan.heal()


def test_new_addresses_replace_the_old_ones() -> None:
    with netns.Lan(2) as lan:
        before = (lan.ipv4(1), lan.ipv6(1))
        lan.readdress(1)
        assert not reaches(lan, 0, before[0])
        assert not reaches(lan, 0, before[1])
        assert reaches(lan, 0, lan.ipv4(1))
        assert reaches(lan, 0, lan.ipv6(1))


def test_network_can_use_a_single_address_family() -> None:
    with netns.Lan(2, ipv6=False) as lan:
        assert reaches(lan, 0, lan.ipv4(1))
        assert "inet6" not in lan.run(0, ["ip", "addr", "show", "eth0"]).stdout
    with netns.Lan(2, ipv4=False) as lan:
        assert reaches(lan, 0, lan.ipv6(1))


def between(ones: list[int], others: list[int], way: LinkConditions) -> Links:
    return {ends: way for one in ones for other in others for ends in ((one, other), (other, one))}


def test_total_packet_loss_acts_as_a_partition_until_healed() -> None:
    with netns.Lan(3) as lan:
        lan.set_links(between([0], [1], LinkConditions(loss=1.0)))
        assert not reaches(lan, 0, lan.ipv4(1))
        assert not reaches(lan, 1, lan.ipv6(0))
        assert reaches(lan, 0, lan.ipv4(2))
        lan.set_links(between([0], [1], LinkConditions(bytes_per_s=1_000)))
        assert comes_to_reach(lan, 0, lan.ipv4(1))
        lan.heal()
        assert comes_to_reach(lan, 1, lan.ipv6(0))


def lans() -> Lans:
    """Two LANs: the first has nodes 0 and 1, and the second has node 2."""
    return Lans(((0, 1), (2,)))


def meet(net: Lans, one: int, other: int) -> bool:
    """Return True if node `one` reaches `other` over IPv4 and IPv6. Retry, because the machine may be busy."""
    for _ in patiently(PATIENCE_S):
        reached = {net.exec(one, ["python3", "-c", _CONNECT, at]).wait() == 0 for at in net.addresses(other)}
        if reached == {True}:
            return True
    return False


def part(net: Lans, one: int, other: int) -> bool:
    """Return True if node `one` reaches no address of `other`."""
    return all(net.exec(one, ["python3", "-c", _CONNECT, at]).wait() != 0 for at in net.addresses(other))


def test_lans_are_joined_by_a_router_and_an_uplink_can_be_cut() -> None:
    with lans() as net:
        assert meet(net, 0, 1)
        assert meet(net, 0, 2)
        net.set_links(between([0, 1], [2], CUT))
        assert meet(net, 0, 1)
        assert part(net, 2, 1)
        net.set_links(between([0], [1, 2], CUT))
        assert part(net, 0, 1)
        assert part(net, 0, 2)
        assert meet(net, 1, 2)
        net.set_links({})
        assert meet(net, 2, 0)


def test_packet_loss_applies_across_lans() -> None:
    with lans() as net:
        net.set_links(between([0], [1, 2], LinkConditions(loss=1.0)))
        assert part(net, 0, 1)
        assert part(net, 2, 0)
        assert meet(net, 2, 1)
        net.set_links({})
        assert meet(net, 0, 2)


def test_multicast_stays_in_its_lan() -> None:
    with lans() as net:
        hearers = {
            node: net.exec(node, ["python3", "-c", _HEARS], stdout=subprocess.PIPE, text=True) for node in (1, 2)
        }
        for hearer in hearers.values():
            assert hearer.stdout is not None
            assert hearer.stdout.readline() == "ready\n"
        for node, text in ((0, "first LAN"), (2, "second LAN")):
            assert net.exec(node, ["python3", "-c", _SAYS, text]).wait() == 0
        heard = {node: hearer.communicate(timeout=20)[0].strip() for node, hearer in hearers.items()}
        assert heard == {1: "first LAN", 2: "second LAN"}
