"""A node's suspicion that it lost votes survives a restart only if it saw proof, not after a mere claim."""

from __future__ import annotations

from copy import deepcopy

import pytest

from crdt.ops import Author
from mesh.protocol.commands import MemoryPut
from mesh.protocol.events import WallClock
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.messages import HeldRow
from mesh.protocol.replication.own_log_check import (
    FORGOTTEN_FILE,
    Doubt,
    OwnLogCheck,
    UnprovenClaim,
    load_doubt,
    save_doubt,
)
from tests.support.governed import propose, result, sim_of
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

QUEEN, OTHER = "delta", "alpha"


@pytest.fixture
def sim() -> SimFederation:
    sim = sim_of(4)
    write(sim, "first")
    return sim


def write(sim: SimFederation, key: str) -> None:
    """Write a key at the queen, and run until the others have it."""
    result(sim.world.ask(sim[QUEEN], MemoryPut(key=key, value=b"1")))
    sim.world.run(2 * SECOND)


def doubt(sim: SimFederation) -> Doubt:
    return load_doubt(sim[QUEEN].files.get(FORGOTTEN_FILE))


def held(sim: SimFederation) -> int:
    """Return the sequence number of the last batch that the queen holds of its own log."""
    context = sim.node(QUEEN).context
    head = context.replica.head(Author(context.me.swarm, context.me.term))
    return 0 if head is None else head.seq


def told_of_more(sim: SimFederation, term: int) -> None:
    """Make a peer claim that it holds more of the queen's log than the queen does."""
    swarm = sim.node(QUEEN).context.me.swarm
    row = HeldRow(swarm=swarm, term=term, seq=held(sim) + 9, head=bytes(32))
    sim.node(QUEEN).services.find(OwnLogCheck).answer(sim.node(OTHER).context.me.swarm, row)
    sim.world.deliver(sim[QUEEN], WallClock(ms=sim.node(QUEEN).context.wall_ms(sim.world.now)))


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("term", "saved"), [(1, UnprovenClaim(((1, 1),))), (5, False)], ids=["her term", "a term that nobody knows"]
)
def test_an_unproven_claim_and_a_crash_do_not_cost_a_queen_its_vote(
    sim: SimFederation, term: int, saved: Doubt
) -> None:
    sim.restart(QUEEN)
    told_of_more(sim, term)
    assert doubt(sim) == saved
    sim.restart(QUEEN)
    assert not sim.node(QUEEN).services.find(OwnLogCheck).forgetful
    sim.world.run_until(lambda: not sim.node(QUEEN).services.find(ReplicaDriver).abstaining)
    assert doubt(sim) is False
    result(propose(sim, QUEEN))


def test_a_queen_killed_after_fetching_its_own_log_may_have_lost_votes(
    sim: SimFederation,
) -> None:
    before, had = deepcopy(sim[QUEEN].disk), held(sim)
    write(sim, "second")
    sim.world.crash(sim[QUEEN])
    sim[QUEEN].disk = before
    sim.world.start(sim[QUEEN])
    assert held(sim) == had
    sim.world.run_until(lambda: held(sim) > had)
    sim.world.crash(sim[QUEEN])
    sim[QUEEN].files |= {
        FORGOTTEN_FILE: save_doubt(UnprovenClaim(((1, had),)))
    }  # as if killed before it updated this file
    sim.world.start(sim[QUEEN])
    assert sim.node(QUEEN).services.find(OwnLogCheck).forgetful
    sim.world.run(10 * SECOND)
    assert sim.node(QUEEN).services.find(ReplicaDriver).abstaining
    assert doubt(sim) is True


@pytest.mark.parametrize(
    ("saved", "found"),
    [
        (None, False),
        (b"\xf4", False),
        (b"\xf5", True),
        (b"\x81\x81\x82\x01\x07", UnprovenClaim(((1, 7),))),
        (b"", True),
        (b"\x01", True),
    ],
    ids=["nothing", "none", "sure", "told", "empty", "noise"],
)
def test_saved_doubt_is_loaded_and_unreadable_data_counts_as_doubt(saved: bytes | None, found: Doubt) -> None:
    assert load_doubt(saved) == found
    assert load_doubt(save_doubt(found)) == found
