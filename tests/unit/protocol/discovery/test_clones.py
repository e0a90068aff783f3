"""Two nodes with the same keys are named before they write, and a restart is never taken for them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from mesh.protocol.discovery.clones import LASTS
from mesh.protocol.events import CloneHeard, Notice
from mesh.protocol.trace import TraceKind
from tests.support.governed import put, sim_of, status
from tests.support.lenders import traced
from tests.support.outcomes import mentions, warns
from tests.support.small_swarms import SimFederation
from wire import cbor
from wire.frame import pack_message
from wire.time import SECOND
from wire.types import Channel, MessageType


@pytest.fixture
def sim() -> SimFederation:
    return sim_of(2)


def greet_as(sim: SimFederation, boot_nonce: bytes) -> None:
    """Let alpha hear a process with beta's keys that has reconnected."""
    link = sim.node("alpha").context.links.get(sim["beta"].peer)
    assert link is not None
    assert link.hello is not None
    hello = cbor.encode_struct(replace(link.hello, boot_nonce=boot_nonce))
    sim.world.hear(sim["alpha"], sim["beta"], Channel.PRIORITY, pack_message(MessageType.HELLO, hello))
    sim.world.run(SECOND)


def clones(sim: SimFederation, name: str) -> list[str]:
    return [one["swarm"] for one in status(sim, name)["clones"]]


def test_restarts_and_new_links_are_not_reported_as_clones(sim: SimFederation) -> None:
    for _ in range(2):
        sim.restart("beta")
        sim.settle()
        sim.world.unlink(sim["alpha"], sim["beta"])
        sim.settle()
    assert clones(sim, "alpha") == clones(sim, "beta") == []


def test_returning_earlier_process_is_reported_as_a_clone_by_both_peers(sim: SimFederation) -> None:
    original = sim.node("beta").context.me.boot_nonce
    greet_as(sim, b"c" * 16)
    assert clones(sim, "alpha") == [], "so far it looks like a restart"
    greet_as(sim, original)
    assert clones(sim, "alpha") == clones(sim, "beta") == ["beta"]
    (warning,) = status(sim, "beta")["warnings"]
    assert mentions(warning, "two nodes", "keys of beta")
    assert "stop the copy" in warning
    greet_as(sim, b"c" * 16)
    assert len(traced(sim, "alpha", TraceKind.CLONED)) == len(traced(sim, "beta", TraceKind.CLONED)) == 1
    put(sim, "beta")  # a member's word silences nobody


@pytest.mark.long
def test_clone_warning_expires_after_the_last_sighting(sim: SimFederation) -> None:
    sim.world.deliver(sim["beta"], Notice(body=CloneHeard(address="/ip4/10.0.0.9/tcp/4150")))
    assert warns(status(sim, "beta"), "home_cloned", "mDNS", "/ip4/10.0.0.9/tcp/4150")
    sim.world.run(LASTS)
    assert status(sim, "beta")["warnings"] == clones(sim, "beta") == []
