"""Every member sees the agents of all swarms, as far as it may, and that costs little."""

from __future__ import annotations

import pytest

from consensus.governance.proposals import Choice
from crdt.ops import Op, OpKind, encode_op
from lending.protocol.commands.task_commands import BookAgents, GetAgents, ReleaseBooking, RequestAgents, TaskSubmit
from lending.protocol.config import NodeConfig
from lending.protocol.directory.catalog import COLLECTION, KEY, MAX_POOLS, catalog_of, own_entry
from lending.protocol.directory.known_pools import SAVE_AFTER
from lending.protocol.effects.agent_io import Mode, Pool, PoolsChanged
from lending.protocol.reports.federation_status import GetFederationAgents
from mesh.protocol.commands import GetStatus
from mesh.protocol.config import VotingPolicy
from mesh.protocol.core.notices import OwnEntryWanted
from mesh.protocol.discovery.announcing import Announce
from mesh.protocol.events import CpuLoad, FreeMemory, Notice
from tests.support.borrower import ask, batch, pool, refused, running, sim_of, submit, wait
from tests.support.governed import propose, swarm_hex
from tests.support.outcomes import mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.time import SECOND
from wire.types import GIB, MIB

PUBLIC, PRIVATE = pool(count=2), pool("secret", lend_to=("alpha",), cost_milli=1500)


@pytest.fixture
def world():
    return sim_of({"beta": (PUBLIC, PRIVATE)})


@pytest.fixture
def sim(world):
    return world[0]


@pytest.fixture
def governed():
    sim = SimFederation("alpha", "beta", "gamma", config=NodeConfig(voting=VotingPolicy(default=Choice.APPROVE)))
    agents = SimulatedAgents(sim, {"beta": (PUBLIC, PRIVATE)})
    sim.form()
    return sim, agents


def beta(sim, viewer):
    return next(row for row in ask(sim, viewer, GetFederationAgents(wait_s=10))["members"] if row["swarm"] == "beta")


def pools(sim, viewer):
    return {row["type"]: (row["total"], row["free"]) for row in beta(sim, viewer)["pools"]}


def capabilities(sim, viewer):
    return next(row["capabilities"] for row in ask(sim, viewer, GetStatus())["members"] if row["swarm"] == "beta")


def tell_beta(sim, body):
    sim.world.deliver(sim["beta"], Notice(body=body))


def announcements(sim):
    return sim.node("gamma").context.counters["received_discovery"]


def set_policy(sim, **details):
    propose(sim, "beta", "set_policy", swarm=swarm_hex(sim, "alpha"), **details)
    sim.world.run(5 * SECOND)


def test_capabilities_track_the_load_and_show_private_pools_only_to_borrowers(world):
    sim, agents = world
    running(sim, agents, takes_s=10, type="secret")
    sim.world.run(4 * SECOND)
    told = {"worker_types": ["indexer"], "max_workers": 3, "current_load": 0.333, "memory_available": 0}
    assert capabilities(sim, "gamma") == told
    assert capabilities(sim, "alpha") == capabilities(sim, "beta") == told | {"worker_types": ["indexer", "secret"]}
    sim.world.run(10 * SECOND)
    assert capabilities(sim, "gamma")["current_load"] == 0


def test_members_see_who_holds_the_agents_that_they_could_borrow(sim):
    ask(sim, "alpha", RequestAgents(type="indexer", duration_s=600))
    ask(sim, "alpha", RequestAgents(type="secret", duration_s=600))
    held, free = beta(sim, "gamma")["agents"]
    assert (held["agent"], held["state"], held["for"]) == ("indexer-1", "leased", "alpha")
    assert held["ends_ms"] == pytest.approx(sim.node("gamma").context.wall_ms(sim.world.now) + 600_000, abs=2000)
    assert (free["state"], free["for"], free["ends_ms"]) == ("free", None, None)
    assert "secret" not in str(beta(sim, "gamma")) + str(
        sim.node("gamma").context.replica.logs[sim.node("beta").context.me.author].entries
    )
    assert [agent["for"] for agent in beta(sim, "alpha")["agents"]] == ["alpha", None, "alpha"]


def test_members_see_the_bookings_of_the_pools_that_they_could_borrow(sim):
    at_ms = sim.node("alpha").context.wall_ms(sim.world.now) + 3_600_000
    [public] = ask(sim, "alpha", BookAgents(type="indexer", count=2, duration_s=600, at_ms=at_ms))["bookings"]
    ask(sim, "alpha", BookAgents(type="secret", duration_s=600, at_ms=at_ms - 60_000))
    [seen] = beta(sim, "gamma")["bookings"]
    assert (seen["type"], seen["for"], seen["count"]) == ("indexer", "alpha", 2)
    assert (seen["starts_ms"], seen["ends_ms"]) == pytest.approx((at_ms, at_ms + 600_000), abs=2000, rel=0)
    assert [one["type"] for one in beta(sim, "alpha")["bookings"]] == ["secret", "indexer"]
    ask(sim, "alpha", ReleaseBooking(booking=public["booking"]))
    sim.world.run(3 * SECOND)
    assert beta(sim, "gamma")["bookings"] == []


def test_an_agent_is_held_until_a_booking_needs_it_and_then_by_that_booking(sim):
    at_ms = sim.node("alpha").context.wall_ms(sim.world.now) + 10_000
    ask(sim, "alpha", BookAgents(type="indexer", count=2, duration_s=600, at_ms=at_ms))
    ask(sim, "gamma", RequestAgents(type="indexer"))
    held, booked = beta(sim, "gamma")["agents"][0], at_ms + 600_000
    assert (held["for"], held["ends_ms"]) == ("gamma", pytest.approx(at_ms, abs=2000, rel=0))
    sim.world.run(11 * SECOND)
    held = beta(sim, "gamma")["agents"][1]
    assert (held["for"], held["ends_ms"]) == ("alpha", pytest.approx(booked, abs=2000, rel=0))


def test_the_last_offers_of_an_offline_swarm_survive_a_restart(sim):
    sim.world.run(SAVE_AFTER)
    for name in ("alpha", "beta"):
        sim.world.crash(sim[name])
    sim.world.start(sim["alpha"])
    sim.world.run(10 * SECOND)
    assert pools(sim, "alpha") == {"indexer": (2, None), "secret": (1, None)}
    assert pools(sim, "gamma") == {"indexer": (2, None)}
    row = beta(sim, "alpha")
    assert (row["connected"], row["load"], row["agents"], row["pools"][1]["cost"]) == (False, None, None, 1.5)


@pytest.mark.long
def test_a_newcomer_sees_the_public_pools_of_a_swarm_that_it_has_never_met():
    sim = SimFederation("alpha", "beta", "gamma", "delta")
    SimulatedAgents(sim, {"beta": (PUBLIC, PRIVATE)})
    sim.form(("alpha", "beta", "gamma"))
    sim.world.crash(sim["beta"])
    sim.join("delta", sim.ticket("alpha"))
    sim.world.run_until(lambda: len(sim.nodes()) == 3 and sim.equal())
    assert pools(sim, "delta") == {"indexer": (2, None)}


@pytest.mark.long
def test_pools_that_were_withdrawn_while_a_member_was_away_are_forgotten(sim):
    sim.world.run(SAVE_AFTER)
    sim.world.crash(sim["alpha"])
    tell_beta(sim, PoolsChanged(pools=()))
    sim.world.start(sim["alpha"])
    sim.world.run(2 * SAVE_AFTER)
    assert capabilities(sim, "alpha")["max_workers"] == 0
    sim.world.crash(sim["beta"])
    sim.world.run(10 * SECOND)
    assert pools(sim, "alpha") == pools(sim, "gamma") == {}


@pytest.mark.long
def test_neither_tasks_nor_restarts_write_to_the_replicated_state(world):
    sim, agents = world
    root, before = sim.node("gamma").context.replica.root(), announcements(sim)
    agents.takes = SECOND // 10
    ask(sim, "alpha", batch(200))
    sim.world.run(12 * SECOND)
    assert len(agents.runs) == 200
    assert announcements(sim) - before <= 2 * 4  # one every 3 s, by gossip and on the link
    sim.restart("beta")
    sim.settle()
    assert sim.node("gamma").context.replica.root() == root


@pytest.mark.long
def test_only_a_large_change_of_free_memory_is_announced_early(sim):
    tell_beta(sim, FreeMemory(size=8 * GIB))
    sim.world.run(5 * SECOND)
    before = announcements(sim)
    for size in (8 * GIB + MIB, 7 * GIB, 9 * GIB, 5 * GIB):
        tell_beta(sim, FreeMemory(size=size))
        sim.world.run(5 * SECOND)
    assert (announcements(sim), capabilities(sim, "gamma")["memory_available"]) == (before, 8 * GIB)
    tell_beta(sim, FreeMemory(size=GIB))
    sim.world.run(2 * SECOND)
    assert capabilities(sim, "gamma")["memory_available"] == GIB


@pytest.mark.long
@pytest.mark.parametrize(("loaded", "idle"), [("beta", "gamma"), ("gamma", "beta")])
def test_less_loaded_machine_is_chosen_among_equal_lenders(loaded, idle):
    sim, agents = sim_of({name: (pool(), pool("own", lend_to=())) for name in ("beta", "gamma")})
    running(sim, agents, name=loaded, type="own")
    agents.takes = SECOND // 10
    for _ in range(5):
        sim.world.run(4 * SECOND)
        assert wait(sim, submit(sim))["swarm"] == idle


def test_machine_load_includes_other_programs(sim):
    for permille, shown in ((240, 0), (790, 0.75), (4000, 1)):
        tell_beta(sim, CpuLoad(permille=permille))
        sim.world.run(5 * SECOND)
        assert beta(sim, "gamma")["load"] == shown


@pytest.mark.long
@pytest.mark.parametrize(("permille", "chosen"), [(250, "beta"), (750, "gamma")])
def test_a_lender_that_announces_no_workers_counts_as_half_loaded(permille, chosen):
    sim, _ = sim_of({name: (pool(),) for name in ("beta", "gamma")})
    ask(sim, "gamma", Announce(worker_types=(), max_workers=0, current_load=0))  # as an old node does
    tell_beta(sim, CpuLoad(permille=permille))
    sim.world.run(5 * SECOND)
    assert wait(sim, submit(sim))["swarm"] == chosen


def test_a_malformed_catalog_counts_as_empty(sim):
    tell_beta(sim, OwnEntryWanted(COLLECTION, KEY, b"\x81\x81\x82\x01"))
    sim.settle()
    assert catalog_of(sim.node("gamma").context, sim.node("beta").context.me.swarm) == {}
    assert pools(sim, "gamma") == {"indexer": (2, 2)}


def test_the_largest_catalog_fits_into_an_entry():
    terms = {"count": 2**40, "cost_milli": 2**60, "about": "\U0001f600" * 200, "preset": "p" * 64, "mode": Mode.ACP}
    many = [Pool(type=f"{number:064}", command=("work",), **terms) for number in range(MAX_POOLS + 1)]
    assert encode_op(Op(COLLECTION, KEY, OpKind.PUT, own_entry(many).value, ()))


@pytest.mark.long
def test_read_policy_hides_the_holders_but_not_the_pools(governed):
    sim, _ = governed
    set_policy(sim, read=False)
    row = beta(sim, "alpha")
    assert (row["answer"], row["agents"], len(row["pools"])) == ("refused", None, 2)


@pytest.mark.long
def test_a_task_of_a_forbidden_type_names_the_policy_and_runs_once_that_is_lifted(governed):
    sim, _ = governed
    set_policy(sim, allowed_types=["secret"])
    message = refused(sim, "alpha", TaskSubmit(type="indexer")).message
    assert mentions(message, "indexer is not allowed", "policy", "only secret")
    assert ask(sim, "alpha", GetAgents())["allowed_types"] == ["secret"]
    assert {row["type"]: row["allowed"] for row in beta(sim, "alpha")["pools"]} == {"indexer": False, "secret": True}
    set_policy(sim)
    assert wait(sim, submit(sim))["state"] == "DONE"
