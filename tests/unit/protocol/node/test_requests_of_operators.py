"""An operator's request about their own swarm is answered in time, whatever the chain does."""

from __future__ import annotations

import pytest

from consensus.certificates import YEAR_MS
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import Failure, FailureKind, Leave
from mesh.protocol.config import PROFILES, ProfileName
from mesh.protocol.events import Command
from mesh.protocol.members.terms import Terms
from mesh.protocol.outbox import Outbox
from tests.support.governed import refused
from tests.support.small_swarms import formed
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import MessageType


def only_pings(host, peer, send):
    """Drop all messages except PING and PONG, so that the members stay reachable but decide nothing."""
    return send.message if unpack_message(send.message)[0] in (MessageType.PING, MessageType.PONG) else None


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("what", "why"),
    [
        ("renew", "the new certificate has not been added to the chain"),
        ("leave", "the request to leave has not been decided"),
    ],
)
def test_a_request_times_out_even_if_the_chain_grows_meanwhile(what: str, why: str) -> None:
    sim = formed("alpha", "beta")
    world, beta, node = sim.world, sim["beta"], sim.node("beta")
    world.tamper = only_pings
    world.deliver(
        beta, Command(request_id=7, operation=Leave() if what == "leave" else sim.renewal("beta", 2 * YEAR_MS))
    )
    world.run(SECOND // 10)  # time for the node to check which voters answer
    node.services.find(Terms).chain_grew(world.now, Outbox())
    world.run(node.context.config.decision_patience_s * SECOND - SECOND // 10 - 1)
    assert 7 not in beta.replies
    world.run(SECOND // 10)
    outcome = beta.replies[7]
    assert isinstance(outcome, Failure)
    assert (outcome.kind, why in outcome.message) == (FailureKind.NO_QUORUM, True)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("profile", "within_s", "why"),
    [
        (ProfileName.LAN, 6, "cannot replace the certificate: 1 of 2 voting weight is reachable"),
        (ProfileName.SPEC, 21, "no response from alpha"),  # alpha counts as reachable for 100 s
    ],
)
def test_a_renewal_is_refused_when_nobody_answers_its_roll_call(profile, within_s, why) -> None:
    sim = formed("alpha", "beta", config=NodeConfig(profile=PROFILES[profile]))
    sim.world.tamper = lambda host, peer, send: None
    outcome = refused(sim.world.ask(sim["beta"], sim.renewal("beta", 2 * YEAR_MS), limit=within_s * SECOND))
    assert outcome.kind is FailureKind.NO_QUORUM
    assert why in outcome.message
