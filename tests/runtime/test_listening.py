"""A node listens on one port with separate IPv4 and IPv6 sockets, and reports an address for each."""

from __future__ import annotations

import errno
import socket
from collections import Counter

import pytest

from mesh.runtime import host as host_module
from mesh.runtime import network as network_module
from mesh.runtime.host import open_host
from mesh.runtime.network import NetworkConfig, open_network
from wire.errors import Busy, ConfigError


async def test_both_families_share_a_port() -> None:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    listen = (f"/ip4/0.0.0.0/tcp/{port}", f"/ip6/::/tcp/{port}")
    async with open_host(listen, b"a" * 32, 8, Counter()) as host:
        assert {str(address).partition("/p2p/")[0] for address in host.libp2p.get_addrs()} == set(listen)


async def test_a_family_that_the_kernel_lacks_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    class OldSocket(socket.socket):
        def __init__(self, family: int = -1, *args: int, **named: int) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *args, **named)

    monkeypatch.setattr(host_module.socket, "socket", OldSocket)
    async with open_host(("/ip4/127.0.0.1/tcp/0", "/ip6/::1/tcp/0"), b"a" * 32, 8, Counter()) as host:
        assert [str(address).split("/")[1] for address in host.libp2p.get_addrs()] == ["ip4"]
    with pytest.raises(ConfigError, match="not supported"):
        async with open_host(("/ip6/::1/tcp/0",), b"a" * 32, 8, Counter()):
            pass


async def test_identify_reports_the_announced_addresses() -> None:
    outside = "/dns4/node.example.org/tcp/4150"
    async with open_host(("/ip4/127.0.0.1/tcp/0",), b"a" * 32, 8, Counter(), (outside,)) as host:
        assert [str(address).partition("/p2p/")[0] for address in host.libp2p.get_addrs()] == [outside]


async def test_wildcard_listen_addresses_are_reported_beside_the_announced_ones() -> None:
    outside = "/ip4/192.0.2.1/tcp/4150"
    config = NetworkConfig(listen=("/ip4/0.0.0.0/tcp/0",), announce=(outside,))
    async with open_network(config, b"a" * 32, lambda *_: False) as network:
        assert network.addresses == (outside,)
        assert [wildcard.rpartition("/")[0] for wildcard in network.open_everywhere()] == ["/ip4/0.0.0.0/tcp"]


async def test_an_address_that_the_machine_has_lost_is_not_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    config = NetworkConfig(listen=("/ip4/127.0.0.1/tcp/0", "/ip4/127.0.0.2/tcp/0"))
    monkeypatch.setattr(network_module, "is_gone", lambda local: local == ("127.0.0.1", 0))
    async with open_network(config, b"a" * 32, lambda *_: False) as network:
        assert [address.split("/")[2] for address in network.addresses] == ["127.0.0.2"]


@pytest.mark.parametrize(
    ("code", "kind", "advice"),
    [
        (errno.EADDRINUSE, Busy, "stop the process that is using it, or specify another address with --listen"),
        (
            errno.EADDRNOTAVAIL,
            Busy,
            "wait until this machine has that address, or specify another address with --listen",
        ),
        (errno.EACCES, ConfigError, "permission to use ports below 1024, or specify another address with --listen"),
        (errno.EINVAL, ConfigError, "; specify another address with --listen"),
    ],
)
async def test_a_failure_to_listen_names_the_remedy(
    code: int, kind: type[Exception], advice: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Refused(socket.socket):
        def bind(self, address: object) -> None:
            raise OSError(code, "refused")

    monkeypatch.setattr(host_module.socket, "socket", Refused)
    with pytest.raises(kind, match=advice):
        async with open_host(("/ip4/127.0.0.1/tcp/443",), b"a" * 32, 8, Counter()):
            pass
