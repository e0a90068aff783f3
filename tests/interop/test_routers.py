"""`--map-port` against Debian's miniupnpd, in namespaces: the port really opens, and closes again."""

from __future__ import annotations

import subprocess
import sys
from functools import partial

import pytest

from tests.support.forking import forked
from tests.support.home_router import PUBLIC, home_router
from tests.support.processes import Federation

pytestmark = [pytest.mark.processes, pytest.mark.netns]

ANYWHERE = ["/ip4/0.0.0.0/tcp/4150"]
# The node looks at its router each second, and not each minute.
HURRIED = """
import sys
from mesh.runtime.stubs import import_libp2p_lean
import_libp2p_lean()
from pathlib import Path
from bootstrap.daemon.daemon import run_daemon
from bootstrap.daemon.port_mapping import mapper
from bootstrap.home.home import Home
from bootstrap.run_options import RunOptions
mapper.CHECK_S = mapper.SHORTEST_S = 1.0
run_daemon(Home.open(Path(sys.argv[1])), RunOptions(mdns=False, map_port=True))
"""


def on(lan, index):
    return partial(forked, netns=lan.names[index])


def hurried(lan, index, home):
    command = [sys.executable, "-c", HURRIED, str(home.directory)]
    return lambda _, **options: subprocess.Popen(lan.argv(index, command), **options)


def mapped(status):
    return [address.partition("/p2p/")[0] for address in status["addresses"] if "/10.77." not in address]


@pytest.mark.parametrize("protocol", ["UPnP", "NAT-PMP"])
def test_a_member_outside_joins_through_the_mapped_port(tmp_path, protocol):
    with home_router(tmp_path) as router, Federation(tmp_path) as federation:
        router.start(protocol)
        alice = federation.home("alice", on(router.inside, 0)).init()
        bob = federation.home("bob", on(router.outside, 0)).init()
        carol = federation.home("carol", on(router.inside, 1)).init().configure(map_port=True)
        alice.create_federation()
        assert mapped(alice.run(listen=ANYWHERE).wait_ready()) == router.forwards() == []  # off by default
        alice.stop()

        alice.run("--map-port", listen=ANYWHERE).wait_ready()
        assert mapped(alice.wait_until(mapped, "a mapping")) == [f"/ip4/{PUBLIC}/tcp/4150"]
        assert f"({protocol})" in alice.log()
        bob.join(alice.invite())
        (link,) = bob.run(listen=ANYWHERE).wait_ready()["peers"]
        assert link["address"].startswith(f"/ip4/{PUBLIC}/tcp/4150")

        (other,) = mapped(carol.run(listen=ANYWHERE).wait_until(mapped, "another port"))
        dial = f"import socket; socket.create_connection(('{PUBLIC}', {other.rpartition('/')[2]}), 10)"
        assert router.outside.run(0, [sys.executable, "-c", dial]).returncode == 0
        carol.kill()
        assert mapped(carol.run(listen=ANYWHERE).wait_until(mapped, "the same port")) == [other]
        assert len(router.forwards()) == 2

        assert alice.stop() == 0
        assert ["10.77.0.2" in rule for rule in router.forwards()] == [True]
        assert carol.stop() == 0
        assert router.forwards() == []


@pytest.mark.parametrize("protocol", ["UPnP", "NAT-PMP"])
def test_the_node_follows_a_router_that_restarts(tmp_path, protocol):
    with home_router(tmp_path) as router, Federation(tmp_path) as federation:
        alice = federation.home("alice").init()
        alice.launch = hurried(router.inside, 0, alice)
        alice.run().wait_until(
            lambda status: "did not respond to NAT-PMP or UPnP" in str(status["warnings"]), "a warning"
        )
        router.start(protocol)
        alice.wait_until(lambda status: mapped(status) and not status["warnings"], "a mapping")
        router.start(protocol)
        alice.wait_until(lambda status: mapped(status) and router.forwards(), "the mapping again")
        router.start(protocol, "11.0.0.9")
        alice.wait_until(lambda status: mapped(status) == ["/ip4/11.0.0.9/tcp/4150"], "the new address")

        router.start(protocol, "100.64.0.9")
        alice.wait_until(lambda status: "second NAT" in str(status["warnings"]) and not mapped(status), "a warning")
        assert router.forwards() == []
        checks = alice.cli("doctor", check=False).json["checks"]
        assert ["second NAT" in check["found"] for check in checks if check["name"] == "router"] == [True]
