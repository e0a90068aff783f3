"""A newcomer with a member's name is told only the ways in that can work."""

from __future__ import annotations

import pytest

from consensus.admission import JoinResponse, JoinStatus
from mesh.protocol.members.taken_names import for_home, name_refusal
from tests.support.governed import sim_of, status
from tests.support.small_swarms import SimFederation, Swarm
from wire import cbor
from wire.time import SECOND


def refusal_of_namesake(sim: SimFederation) -> str:
    """Let a new swarm ask to join under beta's name, and return what its status says."""
    member, ticket = sim.swarms["beta"], sim.ticket("alpha")
    namesake = Swarm("namesake", b"other keys")
    sim.add(namesake, "/ip4/10.0.0.99/tcp/4150")
    namesake.name = member.name
    sim.join("namesake", ticket)
    sim.world.run_until(lambda: status(sim, "namesake")["pending_join"]["state"] == "rejected")
    return str(status(sim, "namesake")["lifecycle_reason"])


def test_online_member_is_not_reported_as_reinstalled() -> None:
    reason = refusal_of_namesake(sim_of(2))
    assert "is online" in reason
    assert "--swarm NEW_NAME" in reason
    assert "expel" not in reason


@pytest.mark.long
@pytest.mark.parametrize(("size", "can_expel"), [(2, False), (3, True)])
def test_an_expulsion_is_advised_only_with_a_quorum(size: int, can_expel: bool) -> None:
    sim = sim_of(size)
    sim.world.crash(sim["beta"])
    sim.world.run(10 * SECOND)
    reason = refusal_of_namesake(sim)
    assert "`zenmesh recover --new-term --root-key FILE --home /data`" in for_home(reason, " --home /data")
    assert ("`zenmesh federation expel beta --reason reinstalled`" in reason) == can_expel
    assert ("have no quorum" in reason) != can_expel


@pytest.mark.long
def test_the_advice_for_the_longest_name_fits_into_a_response() -> None:
    name = "n" * 64
    sim = SimFederation("alpha", "beta", name)
    sim.form()
    sim.world.crash(sim[name])
    sim.world.run(10 * SECOND)
    reason = name_refusal(sim.node("alpha").context, name, bytes(16), sim.world.now)
    assert f"expel {name} " in reason
    response = JoinResponse(JoinStatus.REJECTED, reason, None, 0, 0, ())
    assert cbor.decode_as(cbor.encode_struct(response), JoinResponse).reason == reason
