"""A LAN of network namespaces on one machine, with real kernel networking and real partitions.

Each node is a namespace whose `eth0` is one end of a veth pair. The other ends are ports of a bridge in a separate
namespace, so the host's network is untouched and many LANs can run concurrently. The bridge floods multicast like a
plain switch. Partitions and loss are nftables rules on the bridge. These rules drop frames silently while the
interfaces stay up, as a failed switch would.

    with Lan(3) as lan:
        process = lan.exec(0, ["python3", "-m", "http.server"])
        lan.partition([0], [1, 2]); lan.heal(); lan.readdress(1)

This requires root and the `ip` and `nft` tools. `missing()` reports any requirement that is not met.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from chaos.live import rules
from chaos.live.conditions import Links

_SERIAL = itertools.count()
_STOP_S = 3.0
_COMMAND_S = 20.0
_NAMESPACES = Path("/run/netns")
_NAME = r"zm(\d+)x\d+(?:n\d+|sw|rt)"  # matches a namespace's name; the group is its creator's pid

FIRST_SUBNET = 77

# Duplicate address detection would keep IPv6 addresses unusable for a second; router advertisements are not wanted.
_IPV6_SETTINGS = {"accept_dad": 0, "dad_transmits": 0, "accept_ra": 0}


def command(*argv: str, stdin: str = "") -> str:
    """Run a command and return its output. Raises RuntimeError if it fails."""
    done = subprocess.run(argv, input=stdin, capture_output=True, text=True, timeout=_COMMAND_S)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(argv)}: exit {done.returncode}: {done.stderr.strip()}")
    return done.stdout


def add_namespace(name: str) -> None:
    """Create a network namespace. Raises RuntimeError if that fails."""
    command("ip", "netns", "add", name)
    # bubblewrap remounts every mount that lacks `nosuid`, and fails to start if one is deleted meanwhile.
    command("mount", "-o", "remount,bind,nosuid", str(_NAMESPACES / name))


@functools.cache
def missing() -> str | None:
    """Return why no `Lan` can be created on this machine, or None if one can."""
    if os.geteuid() != 0:
        return "network namespaces require root"
    for tool in ("ip", "nft", "mount"):
        if shutil.which(tool) is None:
            return f"the command {tool!r} is not installed"
    try:
        with Lan(2) as lan:
            lan.partition([0], [1])
    except (RuntimeError, OSError, subprocess.TimeoutExpired) as error:
        return f"failed to create a network namespace: {error}"
    return None


def sweep(run: int | None = None) -> None:
    """Remove leftover network namespaces, and kill all processes in them.

    A namespace counts as leftover if the process that created it has exited. If `run` is given, the namespaces
    created by the process with that PID are removed too.
    """
    for file in _NAMESPACES.glob("zm*"):
        maker = re.fullmatch(_NAME, file.name)
        if maker is None or (int(maker[1]) != run and Path("/proc", maker[1]).exists()):
            continue
        with contextlib.suppress(RuntimeError):  # another process may be sweeping too
            for pid in command("ip", "netns", "pids", file.name).split():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            command("ip", "netns", "del", file.name)


class Lan:
    """A LAN of `count` network namespaces on one bridge, each with an IPv4 and an IPv6 address.

    The default subnets are 10.77.0.0/16 and fd77::/64. Each `site` has its own subnets, so that `Lans` can join
    several LANs. For example, site 1 uses 10.78.0.0/16 and fd78::/64.

    With `ipv4=False`, only IPv6 is configured. With `ipv6=False`, IPv6 is disabled in the kernel, including
    link-local addresses. With `dhcp=False`, nodes have only link-local IPv6 addresses, as on a cable between two
    laptops.

    Leaving the `with` block stops the processes that `exec` started, and removes the namespaces.
    """

    def __init__(self, count: int, *, ipv4: bool = True, ipv6: bool = True, dhcp: bool = True, site: int = 0) -> None:
        tag = f"zm{os.getpid()}x{next(_SERIAL)}"
        self.count = count
        self._ipv4 = ipv4
        self._ipv6 = ipv6
        self._dhcp = dhcp
        self._subnet = FIRST_SUBNET + site
        self.switch = f"{tag}sw"
        self.names = [f"{tag}n{index}" for index in range(count)]
        self._generation = [0] * count
        self._processes: list[subprocess.Popen[Any]] = []

    def __enter__(self) -> Lan:
        try:
            self._build_switch()
            for index in range(self.count):
                self._build_node(index)
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def _build_switch(self) -> None:
        add_namespace(self.switch)
        bridge = ("type", "bridge", "mcast_snooping", "0", "stp_state", "0", "forward_delay", "0")
        command("ip", "-n", self.switch, "link", "add", "br0", *bridge)
        command("ip", "-n", self.switch, "link", "set", "br0", "up")

    def _build_node(self, index: int) -> None:
        name, port = self.names[index], f"p{index}"
        add_namespace(name)
        peer = ("type", "veth", "peer", "name", "eth0", "netns", name)
        command("ip", "-n", self.switch, "link", "add", port, *peer)
        command("ip", "-n", self.switch, "link", "set", port, "master", "br0", "up")
        settings = _IPV6_SETTINGS if self._ipv6 else {"disable_ipv6": 1}
        lines = [f"echo {value} > /proc/sys/net/ipv6/conf/eth0/{key}" for key, value in settings.items()]
        command("ip", "netns", "exec", name, "sh", "-c", " && ".join(lines))
        command("ip", "-n", name, "link", "set", "lo", "up")
        command("ip", "-n", name, "link", "set", "eth0", "up")
        if self._dhcp:
            self._add_addresses(index)

    def _add_addresses(self, index: int) -> None:
        name = self.names[index]
        if self._ipv4:
            command("ip", "-n", name, "addr", "add", f"{self.ipv4(index)}/16", "brd", "+", "dev", "eth0")
            command("ip", "-n", name, "route", "add", "default", "dev", "eth0")
        if self._ipv6:
            command("ip", "-n", name, "addr", "add", f"{self.ipv6(index)}/64", "dev", "eth0", "nodad")

    def ipv4(self, index: int) -> str:
        return f"10.{self._subnet}.{self._generation[index]}.{index + 1}"

    def ipv6(self, index: int) -> str:
        return f"fd{self._subnet}::{self._generation[index]:x}:{index + 1:x}"

    def argv(self, index: int, argv: Sequence[str]) -> list[str]:
        """Wrap `argv` so that it runs in the namespace of node `index`.

        `ip` execs the command, so the PID is the same.
        """
        return ["ip", "netns", "exec", self.names[index], *argv]

    def exec(self, index: int, argv: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        """Start `argv` in the namespace of node `index`. Keyword arguments are passed to `subprocess.Popen`."""
        process = subprocess.Popen(self.argv(index, argv), **options)
        self._processes.append(process)
        return process

    def run(self, index: int, argv: Sequence[str], timeout_s: float = _COMMAND_S) -> subprocess.CompletedProcess[str]:
        """Run `argv` in node `index`, wait for it to exit, and capture its output as text."""
        return subprocess.run(self.argv(index, argv), capture_output=True, text=True, timeout=timeout_s)

    def partition(self, *groups: Sequence[int]) -> None:
        """Partition the LAN into `groups`, replacing any earlier partition.

        A node in no group can reach all nodes.
        """
        self._nft(rules.table("bridge", "cut", rules.cut(groups, rules.ports)))

    def set_links(self, links: Links) -> None:
        """Set the conditions of each link in `links`, replacing any earlier degradation."""
        self._nft(rules.table("bridge", "worse", rules.links(links, rules.ports)))

    def isolate(self, index: int) -> None:
        """Disconnect node `index` from all other nodes."""
        self.partition([index], [other for other in range(self.count) if other != index])

    def heal(self) -> None:
        """Remove the partition and all other link faults."""
        self._nft(rules.no_table("bridge", "cut") + rules.no_table("bridge", "worse"))

    def readdress(self, index: int) -> None:
        """Give node `index` new addresses in the same subnets. The old ones stop working immediately."""
        self._generation[index] += 1
        command("ip", "-n", self.names[index], "addr", "flush", "dev", "eth0", "scope", "global")
        self._add_addresses(index)

    def _nft(self, script: str) -> None:
        command("ip", "netns", "exec", self.switch, "nft", "-f", "-", stdin=script)

    def close(self) -> None:
        """End the processes (SIGTERM, then SIGKILL) and remove the namespaces; safe to call twice."""
        for process in self._processes:
            if process.poll() is None:
                process.terminate()
        for process in self._processes:
            try:
                process.wait(_STOP_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self._processes.clear()
        for name in [*self.names, self.switch]:
            if Path(_NAMESPACES, name).exists():
                with contextlib.suppress(RuntimeError):
                    command("ip", "netns", "del", name)
