"""Runs a real `zenmesh relay`, and builds two home networks behind NATs with a simulated internet between them."""

from __future__ import annotations

import functools
import json
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from chaos.live.netns import Lan, command
from chaos.live.relays import free_port
from mesh.protocol.peers.relay_address import RelayAddress, parse_relay
from tests.support.forking import forked
from tests.support.processes import QUICK, ZENMESH, Home, Launch, Process, patiently

NOWHERE = "/ip4/127.0.0.1/tcp/9"  # a node that announces this cannot be dialled
_GET = "import sys, urllib.request as u; print(u.build_opener(u.ProxyHandler({})).open(sys.argv[1]).read().decode())"
_NAT = """
table ip router {
    chain out { type nat hook postrouting priority srcnat; oifname "eth0" masquerade random; }
    chain ports { type nat hook prerouting priority dstnat; }
    chain through { type filter hook forward priority 0; iifname "eth0" ct state new ct status ! dnat drop; }
    chain own { type filter hook input priority 0; iifname "eth0" ct state new drop; }
}
"""


class RelayProcess:
    """Runs `zenmesh relay`. The relay keeps its port across restarts, and is killed at the end of a `with` block."""

    def __init__(self, directory: Path, host: str = "127.0.0.1", launch: Launch = QUICK, netns: str = "") -> None:
        self.directory = directory
        self.log_path = directory.with_name(f"{directory.name}.log")
        self.process: Process | None = None
        self._launch = functools.partial(forked, netns=netns) if netns else launch
        self._inside = ["ip", "netns", "exec", netns] if netns else []
        self._listen = f"/ip4/{host}/tcp/{free_port()}"
        self.started: dict[str, Any] = {}

    def __enter__(self) -> RelayProcess:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process is not None:
            self.kill()

    def start(self, *options: str) -> RelayProcess:
        line = [*ZENMESH, "relay", "--dir", str(self.directory), "--listen", self._listen, "--json"]
        said = self.directory.with_name(f"{self.directory.name}.json")
        with said.open("wb") as out, self.log_path.open("ab") as log:
            line += ["--metrics", "127.0.0.1:0", *options]
            self.process = self._launch(line, stdin=subprocess.DEVNULL, stdout=out, stderr=log)
        for _ in patiently(120):
            assert self.process.poll() is None, said.read_text() + self.log_path.read_text()
            if said.read_text().endswith("}\n"):
                self.started = json.loads(said.read_text())
                return self
        raise AssertionError(f"the relay does not start\n{self.log_path.read_text()}")

    def kill(self) -> None:
        assert self.process is not None, "it runs"
        self.process.kill()
        self.process.wait()
        self.process = None

    @property
    def address(self) -> RelayAddress:
        return parse_relay((self.directory / "address").read_text().splitlines()[0])

    def scrape(self) -> str:
        """Return the text of the relay's /metrics page."""
        url = f"http://{self.started['metrics'][0]}/metrics"
        return command(*self._inside, sys.executable, "-I", "-c", _GET, url)

    def metrics(self) -> dict[str, float]:
        """Return the relay's metrics, by name without the prefix `zenmesh_relay_`."""
        rows = (line.split() for line in self.scrape().splitlines() if line and not line.startswith("#"))
        return {name.removeprefix("zenmesh_relay_"): float(number) for name, number in rows}


def carrier(home: Home, other: Home) -> str | None:
    """Return the name of the relay between two nodes: "" for a direct link, None if they have no link."""
    rows = [row for row in home.call("peers")["peers"] if (row["swarm"], row["state"]) == (other.name, "established")]
    return (rows[0]["carried_by"] or "") if rows else None


def wait_carried(home: Home, other: Home, relay: RelayProcess | None, timeout_s: float = 90.0) -> None:
    """Wait until the link between two nodes goes through `relay`, or is direct if `relay` is None."""
    wanted = "" if relay is None else f"relay {relay.address.name}"
    home.wait_until(lambda _: carrier(home, other) == wanted, f"a link to {other.name} {wanted}", timeout_s)


def relays_of(count: int) -> Callable[[dict[str, Any]], bool]:
    """A condition for `wait_until`: this many relays are connected."""
    return lambda status: sum(relay["connected"] for relay in status["relays"]) == count


class Internet:
    """A simulated internet: the relay's host, a stranger's host, and two NAT routers with a home behind each."""

    HOST, NON_MEMBER, ROUTERS, HOMES = 0, 1, (2, 3), (4, 5)

    def __init__(self, lan: Lan) -> None:
        self.lan = lan
        for index in (self.HOST, self.NON_MEMBER, *self.ROUTERS):
            self._ip(index, f"addr add {self.public(index)}/24 dev eth0")
        for number, (router, home) in enumerate(zip(self.ROUTERS, self.HOMES, strict=True)):
            self._ip(home, "link del eth0")
            self._ip(router, f"link add inside type veth peer name eth0 netns {lan.names[home]}")
            self._ip(router, "addr add 192.168.1.1/24 dev inside", "link set inside up")
            self._ip(home, f"addr add {self.private(number)}/24 dev eth0", "link set eth0 up")
            self._ip(home, "route add default via 192.168.1.1")
            command(*lan.argv(router, ["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"]))
            command(*lan.argv(router, ["nft", "-f", "-"]), stdin=_NAT)

    @staticmethod
    def public(index: int) -> str:
        return f"198.51.100.{index + 1}"

    @staticmethod
    def private(home: int) -> str:
        return f"192.168.1.{home + 10}"

    def launch(self, home: int) -> Launch:
        """Return a launcher that starts processes in the network of home 0 or 1."""
        return functools.partial(forked, netns=self.lan.names[self.HOMES[home]])

    def relay(self, directory: Path) -> RelayProcess:
        """Return a relay on the public host. It is not started yet."""
        return RelayProcess(directory, self.public(self.HOST), netns=self.lan.names[self.HOST])

    def forward(self, home: int, port: int) -> None:
        """Open a port in the router of a home."""
        rule = f'add rule ip router ports iifname "eth0" tcp dport {port} dnat to {self.private(home)}'
        command(*self.lan.argv(self.ROUTERS[home], ["nft", "-f", "-"]), stdin=rule)

    def give_stranger(self, hosts: Sequence[str]) -> None:
        """Add addresses to the stranger's host."""
        self._ip(self.NON_MEMBER, *(f"addr add {host}/24 dev eth0" for host in hosts))

    def _ip(self, index: int, *lines: str) -> None:
        command("ip", "-n", self.lan.names[index], "-batch", "-", stdin="\n".join(lines) + "\n")


@contextmanager
def internet() -> Iterator[Internet]:
    """Create the simulated internet in network namespaces, and yield it. This needs root."""
    with Lan(6, ipv6=False, dhcp=False) as lan:
        yield Internet(lan)
