"""Classifies addresses by the networks they are reachable from, for the warning that `invite` prints."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from ipaddress import ip_address, ip_network

_PRIVATE = tuple(  # 100.64.0.0/10 is used by providers' NATs and by Tailscale
    map(
        ip_network,
        ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "169.254.0.0/16", "fc00::/7", "fe80::/10"),
    )
)
_PRIVATE_NAMES = (".local", ".lan", ".internal", ".home.arpa", ".ts.net")
REMEDIES = (
    "share a VPN such as Tailscale, open a port (`zenmesh up --map-port`), or use a relay"
    " (`zenmesh up --relay ADDRESS`); see docs/start/teammates.md"
)


class Reach(StrEnum):
    """The networks that can dial an address, from the narrowest to the widest."""

    MACHINE = "machine"
    PRIVATE = "private"
    IPV6 = "ipv6"
    PUBLIC = "public"
    RELAY = "relay"


_NOTES = {
    Reach.MACHINE: (
        "this ticket only works on this machine, because the node has only loopback addresses. To invite other"
        " machines, connect to a network and use `--listen /ip4/0.0.0.0/tcp/4150`, or use a relay; see"
        " docs/start/teammates.md"
    ),
    Reach.PRIVATE: (
        "this ticket has only private addresses, so it only works on this network or VPN. For a teammate elsewhere,"
        f" {REMEDIES}. Then create a new ticket"
    ),
    Reach.IPV6: (
        "outside this network or VPN, this ticket only works for a teammate with IPv6, and only if your router"
        f" allows incoming connections (`zenmesh doctor` checks this). Otherwise, {REMEDIES}"
    ),
}


def reach_of(address: str) -> Reach:
    """Return the networks from which a multiaddr is reachable, assuming no firewall."""
    family, host = [*address.split("/"), "", ""][1:3]
    try:
        ip = ip_address(host)
    except ValueError:
        name = host.lower().rstrip(".")
        if name == "localhost":
            return Reach.MACHINE
        if "." not in name or name.endswith(_PRIVATE_NAMES):
            return Reach.PRIVATE
        return Reach.IPV6 if family == "dns6" else Reach.PUBLIC
    if ip.is_loopback:
        return Reach.MACHINE
    if any(ip in network for network in _PRIVATE):
        return Reach.PRIVATE
    return Reach.IPV6 if ip.version == 6 else Reach.PUBLIC


def widest(addresses: Iterable[str], relays: Iterable[str] = ()) -> Reach:
    """Return the widest reach among `addresses` and `relays`.

    A relay counts as `Reach.RELAY` only if its own address is public. Otherwise it has the reach of its address.
    """
    through = [Reach.RELAY if reach is Reach.PUBLIC else reach for reach in map(reach_of, relays)]
    return max([*map(reach_of, addresses), *through], key=list(Reach).index, default=Reach.MACHINE)


def ticket_note(reach: Reach) -> str:
    """Return the warning for a ticket with this reach, or "" if it works from anywhere."""
    return _NOTES.get(reach, "")
