"""Several LANs on one machine, joined by a router. Multicast stays in its LAN, and all other traffic is routed.

    with Lans(((0, 1), (2, 3, 4))) as lans:  # two LANs, with nodes 0 and 1 on the first
        process = lans.exec(3, ["python3", "-m", "http.server"])
        lans.set_links({(0, 3): CUT, (3, 0): CUT})  # the router drops the traffic between these two nodes

The router is a namespace with a port on each LAN's switch. It forwards IPv4 and IPv6 but no multicast, like a home or
office router. Faults between LANs are address rules on the router. Faults within a LAN are port rules on its switch.
A single LAN has no router.
"""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Sequence
from typing import Any

from chaos.live import rules
from chaos.live.conditions import Links
from chaos.live.netns import FIRST_SUBNET, Lan, add_namespace, command

# Duplicate address detection would keep the router from asking for IPv6 neighbours for a second.
_SETTINGS = {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1, "ipv6/conf/default/accept_dad": 0}
_FAMILIES = ("ip", "ip6")  # as nftables calls them


class Lans:
    """One LAN with IPv4 and IPv6 for each group of node numbers. Use it as a context manager, or call `close`."""

    def __init__(self, groups: Sequence[Sequence[int]]) -> None:
        self._lans = [Lan(len(group), site=site) for site, group in enumerate(groups)]
        self._places = {node: (site, index) for site, group in enumerate(groups) for index, node in enumerate(group)}
        self._router = self._lans[0].switch.removesuffix("sw") + "rt"
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Lans:
        with self._stack:  # on failure, remove what was built
            for lan in self._lans:
                self._stack.enter_context(lan)
            if len(self._lans) > 1:
                self._build_router()
            self._stack = self._stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the processes and remove the namespaces. Safe to call twice."""
        self._stack.close()

    def _build_router(self) -> None:
        add_namespace(self._router)
        self._stack.callback(command, "ip", "netns", "del", self._router)
        settings = " && ".join(f"echo {value} > /proc/sys/net/{key}" for key, value in _SETTINGS.items())
        command("ip", "netns", "exec", self._router, "sh", "-c", settings)
        for site, lan in enumerate(self._lans):
            port, subnet = f"lan{site}", FIRST_SUBNET + site
            peer = ("type", "veth", "peer", "name", port, "netns", self._router)
            command("ip", "-n", lan.switch, "link", "add", "uplink", *peer)
            command("ip", "-n", lan.switch, "link", "set", "uplink", "master", "br0", "up")
            command("ip", "-n", self._router, "addr", "add", f"10.{subnet}.255.254/16", "dev", port)
            command("ip", "-n", self._router, "addr", "add", f"fd{subnet}::ffff/64", "dev", port, "nodad")
            command("ip", "-n", self._router, "link", "set", port, "up")
            for name in lan.names:
                command("ip", "-n", name, "route", "replace", "default", "via", f"10.{subnet}.255.254")
                command("ip", "-n", name, "-6", "route", "replace", "default", "via", f"fd{subnet}::ffff")

    def addresses(self, node: int) -> tuple[str, str]:
        """Return a node's IPv4 and IPv6 addresses."""
        site, index = self._places[node]
        return self._lans[site].ipv4(index), self._lans[site].ipv6(index)

    def exec(self, node: int, argv: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        """Start `argv` in a node's network namespace. Keyword arguments are passed to `subprocess.Popen`."""
        site, index = self._places[node]
        return self._lans[site].exec(index, argv, **options)

    def set_links(self, links: Links) -> None:
        """Set the conditions of each link in `links`, replacing any earlier degradation."""
        for site, lan in enumerate(self._lans):
            here = {ends: link for ends, link in links.items() if all(self._at(node, site) for node in ends)}
            lan.set_links(
                {(self._places[one][1], self._places[other][1]): link for (one, other), link in here.items()}
            )
        self._route(rules.table("inet", "worse", rules.links(links, self._hops)))

    def _at(self, node: int, site: int) -> bool:
        return self._places[node][0] == site

    def _hops(self, one: int, other: int) -> list[str]:
        """Return the router's nftables matches for packets from one node to another, or [] if they share a LAN."""
        if self._places[one][0] == self._places[other][0]:
            return []
        ends = zip(_FAMILIES, self.addresses(one), self.addresses(other), strict=True)
        return [f"{family} saddr {source} {family} daddr {target}" for family, source, target in ends]

    def _route(self, script: str) -> None:
        if len(self._lans) > 1:
            command("ip", "netns", "exec", self._router, "nft", "-f", "-", stdin=script)
