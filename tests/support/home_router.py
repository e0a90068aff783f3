"""A home network behind a real router (Debian's miniupnpd on nftables) and a host outside, in network namespaces.

    10.77.0.1 (inside 0), 10.77.0.2 (inside 1) -- 10.77.0.3 router 11.0.0.1 -- 11.0.0.2 (outside)

The outside addresses are public ones, because nodes announce no others. No packet leaves the namespaces.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from chaos.live.netns import Lan, command
from tests.support.processes import patiently

PUBLIC = "11.0.0.1"
_ROUTER = 2
_RULES = """
flush ruleset
table inet filter {
    chain miniupnpd {}
    chain prerouting_miniupnpd {}
    chain postrouting_miniupnpd {}
    chain forward {
        type filter hook forward priority 0; policy drop
        iifname eth0 accept
        ct state established,related accept
        jump miniupnpd
    }
    chain prerouting { type nat hook prerouting priority -100; jump prerouting_miniupnpd; }
    chain postrouting { type nat hook postrouting priority 100; oifname wan masquerade; }
}
"""


class HomeRouter:
    """A NAT router between two LANs. `inside` has two machines and the router, and `outside` has one machine."""

    def __init__(self, directory: Path, inside: Lan, outside: Lan) -> None:
        self.inside, self.outside, self._directory = inside, outside, directory
        self._name = inside.names[_ROUTER]
        self._process: subprocess.Popen[bytes] | None = None
        self._run("ip", "link", "add", "wan", "type", "veth", "peer", "name", "wan", "netns", outside.names[0])
        self._run("ip", "link", "set", "wan", "up")
        self._run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        command("ip", "-n", outside.names[0], "addr", "add", "11.0.0.2/24", "dev", "wan")
        command("ip", "-n", outside.names[0], "link", "set", "wan", "up")
        for name in inside.names[:_ROUTER]:
            command("ip", "-n", name, "route", "replace", "default", "via", inside.ipv4(_ROUTER))

    def start(self, protocol: str, address: str = PUBLIC) -> None:
        """Start or restart the router with one port mapping protocol, this outside address, and no mappings."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        self._run("ip", "addr", "flush", "dev", "wan")
        self._run("ip", "addr", "add", f"{address}/24", "dev", "wan")
        self._run("nft", "-f", "-", stdin=_RULES)
        settings = {"ext_ifname": "wan", "listening_ip": "eth0", "ipv6_disable": "yes", "secure_mode": "yes"}
        settings |= {f"enable_{name.replace('-', '').lower()}": "no" for name in ("UPnP", "NAT-PMP")}
        settings[f"enable_{protocol.replace('-', '').lower()}"] = "yes"
        config, log = self._directory / "miniupnpd.conf", self._directory / "miniupnpd.log"
        config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        (pid_file := self._directory / "miniupnpd.pid").unlink(missing_ok=True)
        program = ["miniupnpd", "-d", "-f", str(config), "-P", str(pid_file)]
        with log.open("a") as file:
            self._process = self.inside.exec(_ROUTER, program, stdout=file, stderr=file)
        port = ":1900" if protocol == "UPnP" else ":5351"
        assert any(port in self._run("ss", "-Hlun") for _ in patiently(30)), log.read_text()

    def forwards(self) -> list[str]:
        """The rules that forward a port."""
        listed = self._run("nft", "list", "chain", "inet", "filter", "prerouting_miniupnpd")
        return [line.strip() for line in listed.splitlines() if "dnat" in line]

    def _run(self, *words: str, stdin: str = "") -> str:
        return command(*self.inside.argv(_ROUTER, words), stdin=stdin)


@contextmanager
def home_router(directory: Path) -> Iterator[HomeRouter]:
    """Create both LANs, and yield their router, which is not started yet."""
    with Lan(3, ipv6=False) as inside, Lan(1, ipv6=False, dhcp=False, site=1) as outside:
        yield HomeRouter(directory, inside, outside)
