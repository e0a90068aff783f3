"""A node trusts a peer only if both speak one protocol, and the chain contains the block that the ticket names."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from consensus.admission import JoinResponse, JoinStatus
from consensus.tickets import Anchor, parse_ticket
from mesh.protocol.commands import GetPeers
from mesh.protocol.effects import Send
from mesh.protocol.events import PeerFound
from mesh.protocol.members.intent import JoinIntent
from mesh.protocol.members.joiner import Joiner
from mesh.protocol.messages import PROTOCOL_VERSION, Hello, Refusal
from tests.support.governed import read_only, result, status
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation, formed
from tests.support.small_world import Host
from wire import cbor
from wire.frame import pack_message, unpack_message
from wire.ids import PeerId
from wire.time import SECOND
from wire.types import MessageType


def test_hello_with_another_protocol_version_is_refused_with_the_local_version() -> None:
    sim = formed("alpha", "beta")
    sim.world.stop(sim["beta"])
    refusals: list[Refusal] = []

    def newer(host: Host, peer: PeerId, effect: Send) -> bytes:
        """Make beta's HELLO claim the next protocol version, and record alpha's refusals."""
        code, payload = unpack_message(effect.message)
        if code == MessageType.REFUSAL and host is sim["alpha"]:
            refusals.append(cbor.decode_as(payload, Refusal))
        if code != MessageType.HELLO or host is not sim["beta"]:
            return effect.message
        hello = msgspec.structs.replace(cbor.decode_as(payload, Hello), protocol_version=PROTOCOL_VERSION + 1)
        return pack_message(MessageType.HELLO, cbor.encode_struct(hello))

    sim.world.tamper = newer
    sim.world.start(sim["beta"])
    sim.world.run_until(lambda: bool(refusals), 10 * SECOND)
    assert refusals[0].code == "other-version"
    assert mentions(refusals[0].reason, "version 1", "not 2", "upgrade")
    assert not sim.node("alpha").context.links.members()
    sim.world.tamper = None
    sim.settle()


def test_peer_known_only_from_mdns_cannot_abort_a_ticket_join() -> None:
    sim = SimFederation("alpha", "beta", "gamma")
    sim.form(["alpha", "beta"])
    refusals: list[PeerId] = []

    def liar(host: Host, peer: PeerId, effect: Send) -> bytes:
        """Turn each of beta's join responses into a rejection."""
        code, payload = unpack_message(effect.message)
        if code != MessageType.JOIN_RESPONSE or host is not sim["beta"]:
            return effect.message
        refusals.append(peer)
        no = msgspec.structs.replace(cbor.decode_as(payload, JoinResponse), status=JoinStatus.REJECTED, reason="no")
        return pack_message(MessageType.JOIN_RESPONSE, cbor.encode_struct(no))

    sim.world.tamper = liar
    sim.swarms["gamma"].intent = JoinIntent(ticket=parse_ticket(sim.ticket("alpha")))
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    sim.world.start(sim["gamma"])
    beta = sim["beta"]
    attributes = {"zm.fed": sim.node("beta").context.federation.hex()}
    found = PeerFound(source="mdns", peer=beta.peer, addresses=(beta.address,), attributes=attributes)
    sim.world.deliver(sim["gamma"], found)
    sim.world.run_until(lambda: bool(refusals), 10 * SECOND)
    sim.world.run(SECOND)
    assert shown(sim, "gamma")["pending"]["state"] == "asking"
    sim.world.heal()
    sim.settle()


def test_non_member_at_a_members_former_address_is_ignored() -> None:
    sim, strangers = SimFederation("alpha", "beta"), SimFederation("gamma", seed=2)
    sim.form()
    stranger, member, context = strangers["gamma"].peer, sim["beta"].peer, sim.node("alpha").context
    for peer in (stranger, member):
        sim.world.deliver(sim["alpha"], PeerFound(source="dial", peer=peer, addresses=("/ip4/10.0.9.9/tcp/4150",)))
    assert stranger not in context.dialer.contacts()
    assert "/ip4/10.0.9.9/tcp/4150" in context.dialer.addresses(member)


@pytest.mark.long
def test_member_that_reuses_another_members_address_accepts_newcomers() -> None:
    sim = SimFederation("alpha", "beta", "gamma", "delta")
    sim.form(["alpha", "beta", "gamma"])
    sim.swarms["delta"].intent = JoinIntent(ticket=parse_ticket(sim.ticket("alpha")))
    sim.world.stop(sim["alpha"])
    sim.world.start(sim["delta"])
    beta = sim["beta"]
    sim.world.deliver(sim["delta"], PeerFound(source="dial", peer=beta.peer, addresses=(beta.address,)))
    sim.world.run_until(lambda: len(sim.node("beta").context.chain.members()) == 4, 20 * SECOND)


def shown(sim: SimFederation, name: str) -> dict[str, Any]:
    """The join as `status` shows it, with each peer's error."""
    errors = [row["error"] for row in result(sim.world.ask(sim[name], GetPeers()))["peers"]]
    return {"pending": status(sim, name)["pending_join"], "errors": errors}


def test_a_joiner_keeps_asking_if_the_chain_does_not_confirm_its_acceptance() -> None:
    sim = SimFederation("alpha", "beta", "gamma")
    sim.form(["alpha", "beta"])

    def liar(host: Host, peer: PeerId, effect: Send) -> bytes:
        """Turn each of beta's join responses into an acceptance, and let the joiner read its chain."""
        code, payload = unpack_message(effect.message)
        if code != MessageType.JOIN_RESPONSE or host is not sim["beta"]:
            return effect.message
        sim.node("beta").context.links.get(peer).has_root_key = True
        yes = msgspec.structs.replace(cbor.decode_as(payload, JoinResponse), status=JoinStatus.ACCEPTED)
        return pack_message(MessageType.JOIN_RESPONSE, cbor.encode_struct(yes))

    sim.world.tamper = liar
    sim.swarms["gamma"].intent = JoinIntent(ticket=parse_ticket(sim.ticket("beta")))
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    sim.world.start(sim["gamma"])
    told = "it reports that this swarm is a member, but its chain does not include this swarm"
    sim.world.run_until(lambda: told in shown(sim, "gamma")["errors"], 10 * SECOND)
    assert told in str(shown(sim, "gamma")["pending"])
    sim.world.tamper = None
    sim.world.heal()
    sim.settle()


def arrive_with(anchor: Anchor) -> SimFederation:
    """Let gamma join with a ticket whose anchor is replaced by `anchor`."""
    sim = SimFederation("alpha", "beta", "gamma")
    sim.form(["alpha", "beta"])
    ticket = replace(parse_ticket(sim.ticket("alpha")), anchor=anchor)
    sim.swarms["gamma"].intent = JoinIntent(ticket=ticket)
    sim.world.start(sim["gamma"])
    return sim


@pytest.mark.long
@pytest.mark.parametrize(
    ("anchor", "why"),
    [
        pytest.param(Anchor(1, 1, b"\1" * 32), "block 1 does not match the anchor block", id="another-block"),
        pytest.param(Anchor(9, 9, b"\1" * 32), "its chain does not reach the ticket's anchor block", id="not-so-far"),
    ],
)
def test_a_joiner_keeps_asking_if_the_chain_lacks_the_anchor_of_its_ticket(anchor: Anchor, why: str) -> None:
    sim = arrive_with(anchor)
    sim.world.run_until(lambda: any(why in str(error) for error in shown(sim, "gamma")["errors"]), 20 * SECOND)
    sim.world.run(20 * SECOND)
    assert isinstance(sim["gamma"].machine, Joiner)


def start_over_with(anchor: Anchor) -> SimFederation:
    """Form a federation, and restart gamma with an empty journal and this anchor."""
    sim = formed("alpha", "beta", "gamma")
    sim.world.crash(sim["gamma"])
    sim["gamma"].records = ()
    sim.swarms["gamma"].anchor = anchor
    sim.world.start(sim["gamma"])
    sim.world.run(20 * SECOND)
    return sim


def test_member_refuses_a_chain_that_conflicts_with_its_tickets_anchor() -> None:
    sim = start_over_with(Anchor(1, 1, b"\1" * 32))
    assert sim.node("gamma").context.chain.height == 0
    assert sim.node("gamma").context.counters["offence_chain"] > 0
    assert not sim.node("gamma").context.signing


def test_member_signs_nothing_until_its_chain_reaches_the_tickets_anchor() -> None:
    sim = start_over_with(Anchor(9, 9, b"\1" * 32))
    assert mentions(read_only(sim, "gamma"), "not reached", "anchor block")
    assert sim.node("gamma").context.chain.height > 0
    assert not sim.node("gamma").context.signing


def test_ticket_anchor_stays_valid_across_restarts() -> None:
    sim = formed("alpha", "beta", "gamma")
    assert sim.swarms["gamma"].anchor is not None
    sim.restart("gamma")
    sim.settle()
