"""A clock that was wrong and is mended leaves nothing broken, whatever was done meanwhile."""

from __future__ import annotations

import msgspec
import pytest

from mesh.protocol.commands import Invite, MemoryGet, MemoryPut
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.events import AddressesChanged
from mesh.protocol.governance.decisions import open_proposals
from mesh.protocol.replication.shared import SharedGet, SharedPut
from mesh.protocol.work.borrower.tasks import Task
from tests.support.governed import propose, put_to_vote, result, town_of
from tests.support.small_swarms import Town
from wire.time import SECOND

HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS


def shared(town: Town, name: str) -> object:
    return msgspec.json.decode(result(town.world.ask(town[name], SharedGet(key="phase")))["value"])


def share(town: Town, name: str, text: bytes) -> None:
    result(town.world.ask(town[name], SharedPut(key="phase", value=text)))
    town.world.run(2 * SECOND)


@pytest.mark.parametrize("skew_ms", [2 * HOUR_MS, YEAR_MS, -20 * YEAR_MS])
def test_what_is_written_during_and_after_reaches_the_others(skew_ms: int) -> None:
    town = town_of(2)
    town["beta"].clock_skew_ms = skew_ms
    town.world.run(10 * SECOND)
    result(town.world.ask(town["beta"], MemoryPut(key="during", value=b"1")))
    share(town, "beta", b'"during"')
    town["beta"].clock_skew_ms = 0
    town.world.run(10 * SECOND)
    result(town.world.ask(town["beta"], MemoryPut(key="after", value=b"2")))
    town.settle()
    for key, value in (("during", 1), ("after", 2)):
        assert result(town.world.ask(town["alpha"], MemoryGet(key=key)))["values"] == {"beta": value}
    for name in ("alpha", "beta", "alpha"):
        share(town, name, f'"{name}"'.encode())
        assert [shared(town, one) for one in ("alpha", "beta")] == [name, name], "the last writer wins"
    assert result(propose(town, "beta"))["status"] == "APPROVED"


def test_a_clock_that_is_behind_sees_and_replaces_what_others_share() -> None:
    town = town_of(3)
    share(town, "alpha", b'"now"')
    town["beta"].clock_skew_ms = -YEAR_MS
    town.world.run(10 * SECOND)
    assert shared(town, "beta") == "now"
    share(town, "beta", b'"then"')
    assert shared(town, "alpha") == "then"


def test_a_federation_of_next_year_goes_on() -> None:
    """All clocks were a year ahead as it was founded, and are right by now."""
    town = Town("alpha", "beta", "gamma", config=town_of(1).config)
    for host in town.hosts.values():
        host.clock_skew_ms = YEAR_MS - HOUR_MS
    town.form(["alpha", "beta"])
    for host in town.hosts.values():
        host.clock_skew_ms = 0
    town.world.run(10 * SECOND)
    assert result(propose(town, "alpha"))["status"] == "APPROVED"
    ticket = result(town.world.ask(town["alpha"], Invite()))
    assert ticket["expires_ms"] > town.node("alpha").context.chain.time_ms


def test_the_time_left_of_a_vote_is_that_of_the_chain() -> None:
    town = Town("alpha", "beta")
    for host in town.hosts.values():
        host.clock_skew_ms = YEAR_MS - HOUR_MS
    town.form()
    for host in town.hosts.values():
        host.clock_skew_ms = 0
    put_to_vote(town, "alpha")
    context = town.node("alpha").context
    town.world.run_until(lambda: bool(context.chain.standing.open))
    [row] = open_proposals(context, town.world.now)
    assert 50 < row["left_s"] < 65


def test_new_addresses_are_heard_of_after_clocks_were_ahead() -> None:
    town = town_of(2)
    for host in town.hosts.values():
        host.clock_skew_ms = YEAR_MS
    town.world.run(3 * SECOND)
    town.world.deliver(town["beta"], AddressesChanged(addresses=("/ip4/10.0.0.7/tcp/1",)))
    town.world.run(3 * SECOND)
    for host in town.hosts.values():
        host.clock_skew_ms = 0
    town.world.run(3 * SECOND)
    town.world.deliver(town["beta"], AddressesChanged(addresses=("/ip4/10.0.0.8/tcp/1",)))
    town.world.run(10 * SECOND)
    heard = town.node("alpha").services.find(Announcing).announcements[town.node("beta").context.me.swarm]
    assert heard.body.addresses[0].startswith("/ip4/10.0.0.8/")


@pytest.mark.parametrize(("later_ms", "left_ms"), [(0, 60_000), (50_000, 10_000), (-YEAR_MS, 60_000)])
def test_a_task_gets_no_more_time_than_it_was_given(later_ms: int, left_ms: int) -> None:
    """Its node was restarted since, and its clock is right by now."""
    task = Task(
        id="t", number=1, key="t", type="x", input=b"", submitted_ms=2 * YEAR_MS, deadline_ms=2 * YEAR_MS + 60_000
    )
    assert task.left_ms(2 * YEAR_MS + later_ms) == left_ms
