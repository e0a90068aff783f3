"""A wrong clock leaves no lasting damage once it is corrected."""

from __future__ import annotations

import msgspec
import pytest

from lending.protocol.borrower.records.task import Task
from mesh.protocol.commands import Invite, MemoryGet, MemoryPut
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.events import AddressesChanged
from mesh.protocol.governance.decisions import open_proposals
from mesh.protocol.replication.shared import SharedGet, SharedPut
from tests.support.governed import propose, put_to_vote, result, sim_of
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS


def shared(sim: SimFederation, name: str) -> object:
    return msgspec.json.decode(result(sim.world.ask(sim[name], SharedGet(key="phase")))["value"])


def share(sim: SimFederation, name: str, text: bytes) -> None:
    result(sim.world.ask(sim[name], SharedPut(key="phase", value=text)))
    sim.world.run(2 * SECOND)


@pytest.mark.matrix
@pytest.mark.parametrize("skew_ms", [2 * HOUR_MS, YEAR_MS, -20 * YEAR_MS])
def test_writes_during_and_after_a_clock_error_reach_the_others(skew_ms: int) -> None:
    sim = sim_of(2)
    sim["beta"].clock_skew_ms = skew_ms
    sim.world.run(10 * SECOND)
    result(sim.world.ask(sim["beta"], MemoryPut(key="during", value=b"1")))
    share(sim, "beta", b'"during"')
    sim["beta"].clock_skew_ms = 0
    sim.world.run(10 * SECOND)
    result(sim.world.ask(sim["beta"], MemoryPut(key="after", value=b"2")))
    sim.settle()
    for key, value in (("during", 1), ("after", 2)):
        assert result(sim.world.ask(sim["alpha"], MemoryGet(key=key)))["values"] == {"beta": value}
    for name in ("alpha", "beta", "alpha"):
        share(sim, name, f'"{name}"'.encode())
        assert [shared(sim, one) for one in ("alpha", "beta")] == [name, name], "the last writer wins"
    assert result(propose(sim, "beta"))["status"] == "APPROVED"


def test_node_with_a_slow_clock_can_read_and_overwrite_shared_values() -> None:
    sim = sim_of(3)
    share(sim, "alpha", b'"now"')
    sim["beta"].clock_skew_ms = -YEAR_MS
    sim.world.run(10 * SECOND)
    assert shared(sim, "beta") == "now"
    share(sim, "beta", b'"then"')
    assert shared(sim, "alpha") == "then"


@pytest.mark.long
def test_a_federation_founded_with_clocks_a_year_ahead_keeps_working() -> None:
    """All clocks were a year ahead when it was founded, and are correct now."""
    sim = SimFederation("alpha", "beta", "gamma", config=sim_of(1).config)
    for host in sim.hosts.values():
        host.clock_skew_ms = YEAR_MS - HOUR_MS
    sim.form(["alpha", "beta"])
    for host in sim.hosts.values():
        host.clock_skew_ms = 0
    sim.world.run(10 * SECOND)
    assert result(propose(sim, "alpha"))["status"] == "APPROVED"
    ticket = result(sim.world.ask(sim["alpha"], Invite()))
    assert ticket["expires_ms"] > sim.node("alpha").context.chain.time_ms


def test_remaining_vote_time_follows_the_chain_clock() -> None:
    sim = SimFederation("alpha", "beta")
    for host in sim.hosts.values():
        host.clock_skew_ms = YEAR_MS - HOUR_MS
    sim.form()
    for host in sim.hosts.values():
        host.clock_skew_ms = 0
    put_to_vote(sim, "alpha")
    context = sim.node("alpha").context
    sim.world.run_until(lambda: bool(context.chain.standing.open))
    [row] = open_proposals(context, sim.world.now)
    assert 50 < row["left_s"] < 65


def test_new_addresses_propagate_after_clocks_were_ahead() -> None:
    sim = sim_of(2)
    for host in sim.hosts.values():
        host.clock_skew_ms = YEAR_MS
    sim.world.run(3 * SECOND)
    sim.world.deliver(sim["beta"], AddressesChanged(addresses=("/ip4/10.0.0.7/tcp/1",)))
    sim.world.run(3 * SECOND)
    for host in sim.hosts.values():
        host.clock_skew_ms = 0
    sim.world.run(3 * SECOND)
    sim.world.deliver(sim["beta"], AddressesChanged(addresses=("/ip4/10.0.0.8/tcp/1",)))
    sim.world.run(10 * SECOND)
    heard = sim.node("alpha").services.find(Announcing).announcements[sim.node("beta").context.me.swarm]
    assert heard.body.addresses[0].startswith("/ip4/10.0.0.8/")


@pytest.mark.parametrize(("later_ms", "left_ms"), [(0, 60_000), (50_000, 10_000), (-YEAR_MS, 60_000)])
def test_a_task_gets_no_more_time_than_it_was_given(later_ms: int, left_ms: int) -> None:
    """A task that was submitted with a wrong clock gains no time after a restart with the right clock."""
    task = Task(
        id="t", number=1, key="t", type="x", input=b"", submitted_ms=2 * YEAR_MS, deadline_ms=2 * YEAR_MS + 60_000
    )
    assert task.left_ms(2 * YEAR_MS + later_ms) == left_ms
