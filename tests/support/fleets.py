"""Machines in network namespaces that all run the same command, and find each other by mDNS or by a DNS name."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from chaos.live.netns import Lan
from tests.support.forking import forked
from tests.support.processes import ZENMESH, Federation, Home, zenmesh

NAME = "seed.lab.test"
_WITH_RESOLVER = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'  # `ip netns exec` has its own mounts


@dataclass
class Fleet:
    """The homes m0, m1 and so on, each on its own host. `options` say how they find each other."""

    lan: Lan
    homes: list[Home]
    secret: Path
    options: tuple[str, ...]

    def up(self, home: Home, *options: str, secret: Path | None = None) -> None:
        line = ["up", "--secret-file", str(secret or self.secret), *self.options, *options]
        line += ["--home", str(home.directory), "--swarm", home.name]  # real hosts have names of their own
        with home.log_path.open("ab") as log:
            home.process = home.launch([*ZENMESH, *line], stdin=subprocess.DEVNULL, stdout=log, stderr=log)


@contextlib.contextmanager
def fleet(directory: Path, count: int, *, seeds: int = 0, forks: bool = True) -> Iterator[Fleet]:
    """With `seeds`, there is no mDNS, and a real name server gives the addresses of so many hosts for one name."""
    secret, resolver = directory / "secret", directory / "resolv.conf"
    zenmesh("federation", "secret", str(secret))
    with Lan(count + 1, ipv6=False) as lan, Federation(directory) as federation:
        if seeds:
            resolver.write_text(f"nameserver {lan.ipv4(count)}\n")
            records = [f"--host-record={NAME},{lan.ipv4(index)}" for index in range(seeds)]
            server = ["dnsmasq", "--no-daemon", "--conf-file", "--no-resolv", "--no-hosts", "--local=/test/"]
            lan.exec(count, [*server, *records], stderr=subprocess.DEVNULL)
        homes = []
        for index in range(count):
            if seeds:
                launch = partial(_start, lan, index, ["sh", "-c", _WITH_RESOLVER, str(resolver)])
            elif forks:
                launch = partial(forked, netns=lan.names[index])
            else:
                launch = partial(_start, lan, index, [])
            homes.append(federation.home(f"m{index}", launch))
        yield Fleet(lan, homes, secret, ("--no-mdns", "--bootstrap", NAME) if seeds else ())


def _start(lan: Lan, index: int, wrapper: list[str], line: Sequence[str], **options):
    return lan.exec(index, [*wrapper, *line], **options)


def one_federation(homes: Sequence[Home], voters: int, timeout_s: float = 120) -> str:
    """Wait until all are OPERATIONAL with the same members, of which so many vote. Return their federation."""

    def is_complete(status) -> bool:
        members = status["members"]
        voting = sum(1 for member in members if member["weight"])
        return status["lifecycle"] == "OPERATIONAL" and len(members) >= len(homes) and voting == voters

    found = {home.wait_until(is_complete, "in a complete fleet", timeout_s)["federation_id"] for home in homes}
    assert len(found) == 1, f"there are {len(found)} federations"
    return str(found.pop())
