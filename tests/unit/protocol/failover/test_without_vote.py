"""Members without a vote have a health state, and learn of the failures that the voters confirm."""

from __future__ import annotations

import pytest

from consensus.genesis import Params
from mesh.protocol.commands import GetMembers
from tests.support.governed import result
from tests.support.small_swarms import SimFederation
from wire.time import SECOND


@pytest.fixture
def sim() -> SimFederation:
    sim = SimFederation("alpha", "beta", "gamma", "guest", params=Params(max_unvouched_per_inviter=2))
    sim.form()
    sim.world.run(5 * SECOND)
    assert sim.node("alpha").context.chain.member_by_name("guest").weight == 0
    return sim


def health(sim: SimFederation, at: str, of: str) -> str:
    rows = result(sim.world.ask(sim[at], GetMembers()))["members"]
    return next(row["health"]["state"] for row in rows if row["swarm"] == of)


@pytest.mark.matrix
@pytest.mark.parametrize(("at", "of", "down"), [("alpha", "guest", "suspected"), ("guest", "beta", "failed")])
def test_a_crash_and_the_return_are_seen_within_seconds(sim: SimFederation, at: str, of: str, down: str) -> None:
    sim.world.crash(sim[of])
    sim.world.run(SECOND)
    assert health(sim, at, of) == "active"
    sim.world.run(4 * SECOND)
    assert health(sim, at, of) == down
    sim.world.start(sim[of])
    sim.world.run(3 * SECOND)
    assert health(sim, at, of) == "active"


@pytest.mark.long
def test_isolated_guest_reports_nobody_as_failed(sim: SimFederation) -> None:
    sim.world.tamper = lambda host, peer, sent: None if sim["guest"].peer in (host.peer, peer) else sent.message
    sim.world.run(6 * SECOND)
    assert (health(sim, "guest", "beta"), health(sim, "beta", "guest")) == ("suspected", "suspected")
