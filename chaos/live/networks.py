"""The networks of a live run: LANs of network namespaces or, without root, loopback with relays.

| network | cuts, loss and bandwidth limits | delay | how nodes find each other | needs |
|---|---|---|---|---|
| `LanNetwork` | nftables drops the frames | none | tickets, mDNS, announcements | root, `ip`, `nft` |
| `LoopbackNetwork` | relays hold the bytes, or reset connections | relays | tickets, announcements | nothing |

`DirectNetwork` is plain loopback without faults, for a local federation.
"""

from __future__ import annotations

import functools
import subprocess
from collections.abc import Sequence
from typing import Any, Protocol

from bootstrap.home.home import Home
from bootstrap.home.keyfiles import NODE, read_key
from chaos.live.conditions import LinkConditions, Links
from chaos.live.lans import Lans
from chaos.live.netns import missing, sweep
from chaos.live.relays import Relays, free_port
from chaos.live.swarm import Launch, Swarm
from wire.errors import Unavailable, UsageError
from wire.ids import peer_id_of


class FaultyNetwork(Protocol):
    """A network that can be partitioned and degraded. Swarms are identified by number."""

    name: str

    def lacks(self, way: LinkConditions) -> str:
        """Return the reason why this network cannot provide the link conditions in `way`, or "" if it can."""

    def settle(self, number: int, swarm: Swarm) -> None:
        """Configure the new home of swarm `number` for this network."""

    def launch(self, number: int) -> Launch:
        """Return the function that starts the node of swarm `number`."""

    def set_links(self, links: Links) -> None:
        """Set the conditions of each link in `links`, and remove the faults from all other links."""

    def close(self) -> None:
        """Release all resources."""


def make_network(count: int, *, root: bool | None, lans: Sequence[Sequence[int]] = ()) -> FaultyNetwork:
    """Use namespaces if they are available, else loopback. `root=True` requires namespaces; False forces loopback.

    Raises:
        Unavailable: namespaces are required and not available.
        UsageError: several `lans` are required, and namespaces are not available.
    """
    reason = "--no-root was given" if root is False else missing()
    if lans and reason is not None:
        raise UsageError(
            f"multiple LANs require network namespaces, which are unavailable: {reason}. Run as root, with ip and"
            " nft installed and without --no-root"
        )
    if root and reason is not None:
        raise Unavailable(f"network namespaces are unavailable: {reason}")
    if reason is not None:
        return LoopbackNetwork(count)
    sweep()
    return LanNetwork(lans or [range(count)])


class LanNetwork:
    """A network with one namespace per swarm. The swarms are on one LAN, or on several LANs joined by a router."""

    name = "network namespaces"

    def __init__(self, lans: Sequence[Sequence[int]]) -> None:
        self._lans = Lans(lans)
        self._lans.__enter__()
        self.set_links, self.close = self._lans.set_links, self._lans.close

    def lacks(self, way: LinkConditions) -> str:
        """Return the reason why the link conditions in `way` are unsupported, or "" if they are supported.

        Only delays are unsupported, because nftables can drop frames but cannot delay them.
        """
        return "delay and jitter are not supported (use --no-root)" if way.delay_ms or way.jitter_ms else ""

    def settle(self, number: int, swarm: Swarm) -> None:
        """Enable mDNS. No port is configured, because each node can use the default port in its own namespace."""
        swarm.arguments += ("--mdns",)

    def launch(self, number: int) -> Launch:
        return functools.partial(self._lans.exec, number)


class DirectNetwork:
    """All nodes on loopback, connected directly. Their links cannot be degraded."""

    name = "loopback"

    def __init__(self, launch: Launch) -> None:
        self._launch = launch
        self._addresses: list[str] = []

    def lacks(self, way: LinkConditions) -> str:
        return "direct connections cannot be degraded"

    def settle(self, number: int, swarm: Swarm) -> None:
        """Configure the node to listen on a free port and to connect to all previously configured nodes.

        This is repeated for every run, because the ports change.
        """
        listen = f"/ip4/127.0.0.1/tcp/{free_port()}"
        swarm.configure({"listen": [listen], "mdns": False, "bootstrap": list(self._addresses)})
        self._addresses.append(f"{listen}/p2p/{peer_id_of(read_key(Home(swarm.path).keys, NODE).public)}")

    def launch(self, number: int) -> Launch:
        return self._launch

    def set_links(self, links: Links) -> None:
        if links:
            raise UsageError(self.lacks(LinkConditions()))

    def close(self) -> None:
        """Do nothing, since this network owns no resources."""


class LoopbackNetwork:
    """All nodes on loopback, each behind its own relay."""

    name = "loopback relays"

    def __init__(self, count: int, launch: Launch | None = None) -> None:
        self._count = count
        self._launch = launch or subprocess.Popen
        self._relays = Relays(count, serve=False)
        self.set_links, self.close = self._relays.set_links, self._relays.close

    def lacks(self, way: LinkConditions) -> str:
        return ""

    def settle(self, number: int, swarm: Swarm) -> None:
        """Make the node listen behind its relay and announce the relay's address."""
        relays = self._relays
        swarm.configure({"listen": [relays.listen(number)], "announce": [relays.announce(number)], "mdns": False})

    def launch(self, number: int) -> Launch:
        """Return a function that starts the node and registers its process ID with the relays."""

        def start(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
            process: subprocess.Popen[bytes] = self._launch(command, **options)
            self._relays.pids[number] = process.pid
            if len(self._relays.pids) == self._count:  # only a process without threads can fork its nodes
                self._relays.serve()
            return process

        return start
