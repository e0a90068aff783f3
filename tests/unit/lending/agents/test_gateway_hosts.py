"""Tests of `allow_hosts`. The guard uses a fake resolver and never connects. The proxy uses local servers."""

from __future__ import annotations

import socket

import pytest

from lending.gateway.addresses import MAX_REFUSED
from lending.gateway.connection import Refused
from lending.gateway.hosts import NotAllowed, allowed_addresses
from tests.support.gateways import gateway
from tests.support.outcomes import raises

PUBLIC = "11.22.33.44"
PRIVATE = (
    "127.0.0.1 0.0.0.0 10.1.2.3 172.16.0.9 192.168.1.1 169.254.7.7 100.64.0.1 224.0.0.9 "
    ":: ::1 fe80::1 fd00::1 fec0::1 ::ffff:127.0.0.1 ::10.1.2.3 64:ff9b::a01:203 2002:a01:203::"
)


def resolver(*addresses):
    async def resolve(host):
        assert addresses, f"{host} must not be resolved"
        return list(addresses)

    return resolve


@pytest.mark.parametrize("address", PRIVATE.split())
async def test_host_names_cannot_resolve_to_private_addresses(address):
    with pytest.raises(Refused, match="private address"):
        await allowed_addresses("packages.test", 443, ["packages.test"], resolver(address))
    assert await allowed_addresses("packages.test", 443, ["Packages.test"], resolver(address, PUBLIC)) == [PUBLIC]


async def test_the_lender_can_name_a_private_address():
    allowed = ["packages.test", "10.1.2.3:443", "[fd00::1]"]
    found = resolver("10.1.2.3", "10.1.2.4", "fd00::1")
    assert await allowed_addresses("packages.test", 443, allowed, found) == ["10.1.2.3", "fd00::1"]
    assert await allowed_addresses("packages.test", 80, allowed, found) == ["fd00::1"]


@pytest.mark.parametrize(
    ("host", "port"), [("x.packages.test", 443), ("packages.test", 22), ("b.test", 80), ("", 80)]
)
async def test_other_hosts_and_ports_are_not_even_resolved(host, port):
    with raises(NotAllowed, "allow_hosts"):
        await allowed_addresses(host, port, ["packages.test", "b.test:8080"], resolver())


@pytest.mark.long
def test_the_proxy_reaches_the_allowed_server_and_no_other():
    with socket.create_server(("127.0.0.1", 0)) as allowed, socket.create_server(("127.0.0.1", 0)) as other:
        allowed.settimeout(20)
        other.setblocking(False)
        good, bad = f"127.0.0.1:{allowed.getsockname()[1]}", other.getsockname()[1]
        with gateway(allow_hosts=(good, "localhost")) as open_run:
            run = open_run()

            def ask(line, then=""):
                with socket.socket(socket.AF_UNIX) as agent:
                    agent.settimeout(20)
                    agent.connect(run.socket)
                    agent.sendall(f"{line} HTTP/1.1\r\nhost: chosen.test\r\n\r\n{then}".encode())
                    if good in line:
                        with allowed.accept()[0] as server:
                            server.sendall(server.recv(1000))
                    with agent.makefile(newline="") as answer:
                        return answer.read()

            assert ask(f"CONNECT {good}", "early") == "HTTP/1.1 200 Connection established\r\n\r\nearly"
            assert ask(f"GET http://{good}/a?b").startswith(f"GET /a?b HTTP/1.1\r\nhost: {good}\r\n")
            for line in (f"CONNECT 127.0.0.1:{bad}", f"CONNECT localhost:{bad}", f"GET http://localhost:{bad}/"):
                assert ask(line).startswith("HTTP/1.1 403")
        with pytest.raises(BlockingIOError):
            other.accept()


async def test_localhost_is_the_lenders_loopback_whatever_a_resolver_says():
    assert await allowed_addresses("localhost", 3141, ["localhost:3141"], resolver()) == ["127.0.0.1", "::1"]


@pytest.mark.long
def test_refused_host_list_is_bounded_deduplicated_and_sanitised():
    told = []
    odd = ["$(id).test:443", "-x.test:443", f"{'x' * 300}.test:443"]
    many = [f"h{number}.test:443" for number in range(20)]
    with gateway(allow_hosts=("packages.test",)) as open_run:
        run = open_run(on_refused=told.append)
        for host in (*odd, "A.test:443", "a.test:80", "a.test:22", *many):
            with socket.socket(socket.AF_UNIX) as agent:
                agent.connect(run.socket)
                agent.sendall(f"CONNECT {host} HTTP/1.1\r\nhost: x\r\n\r\n".encode())
                assert agent.recv(100).startswith(b"HTTP/1.1 403")
        run.close()
    assert told == ["a.test", "a.test:22", *(f"h{number}.test" for number in range(MAX_REFUSED - 2))]
