"""Members without a vote have a health, and learn of the failures that the voters confirm."""

from __future__ import annotations

import pytest

from consensus.genesis import Params
from mesh.protocol.commands import GetMembers
from tests.support.governed import result
from tests.support.small_swarms import Town
from wire.time import SECOND


@pytest.fixture
def town() -> Town:
    town = Town("alpha", "beta", "gamma", "guest", params=Params(max_unvouched_per_inviter=2))
    town.form()
    town.world.run(5 * SECOND)
    assert town.node("alpha").context.chain.member_by_name("guest").weight == 0
    return town


def health(town: Town, at: str, of: str) -> str:
    rows = result(town.world.ask(town[at], GetMembers()))["members"]
    return next(row["health"]["state"] for row in rows if row["swarm"] == of)


@pytest.mark.parametrize(("at", "of", "down"), [("alpha", "guest", "suspected"), ("guest", "beta", "failed")])
def test_a_crash_and_the_return_are_seen_within_seconds(town: Town, at: str, of: str, down: str) -> None:
    town.world.crash(town[of])
    town.world.run(SECOND)
    assert health(town, at, of) == "active"
    town.world.run(4 * SECOND)
    assert health(town, at, of) == down
    town.world.start(town[of])
    town.world.run(3 * SECOND)
    assert health(town, at, of) == "active"


def test_a_guest_that_is_cut_off_calls_nobody_failed(town: Town) -> None:
    town.world.tamper = lambda host, peer, sent: None if town["guest"].peer in (host.peer, peer) else sent.message
    town.world.run(6 * SECOND)
    assert (health(town, "guest", "beta"), health(town, "beta", "guest")) == ("suspected", "suspected")
