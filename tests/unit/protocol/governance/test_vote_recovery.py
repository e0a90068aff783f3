"""A peer shows a queen its earlier statements before HELLO, and the queen accepts them as its own."""

from __future__ import annotations

import pytest

from consensus.bft.messages import Heard, ViewChange
from consensus.bft.safety import SafetyRules
from consensus.governance.proposals import BallotBody, Choice, seal_ballot
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import GetStatus, Vote
from mesh.protocol.effects import Effect, Persist, RecordKind, Send
from mesh.protocol.events import MessageReceived, PeerDown, PeerUp
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.governance.voting import Voting
from mesh.protocol.replication.own_log_check import OwnLogCheck
from tests.support.governed import put_to_vote, result, sim_of
from tests.support.small_swarms import SimFederation, formed
from wire import cbor, cose
from wire.frame import pack_message, unpack_message
from wire.ids import PeerId
from wire.time import SECOND
from wire.types import Channel, ContentType, MessageType


@pytest.fixture
def sim() -> tuple[SimFederation, str, str]:
    """Three queens without a policy, and an open proposal. One queen that does not lead is under test."""
    sim = sim_of(3, default=None)
    proposal = put_to_vote(sim, "beta")
    sim.world.run_until(lambda: all(len(node.context.chain.standing.open) == 1 for node in sim.nodes()))
    leader = sim.node("alpha").services.find(ReplicaDriver).replica.leader().swarm
    return sim, proposal, next(node.context.me.name for node in sim.nodes() if node.context.me.swarm != leader)


def greeted(sim: SimFederation, host: str, peer: PeerId) -> list[Send]:
    """Return the first messages that a node sends on a new link."""
    node = sim.node(host)
    node.handle(PeerDown(peer=peer, reason="a test"), sim.world.now)
    effects = node.handle(PeerUp(peer=peer, address="", inbound=True), sim.world.now)
    return [effect for effect in effects if isinstance(effect, Send) and effect.channel is Channel.PRIORITY]


def shown(sent: list[Send]) -> list[bytes]:
    """The statements of a HEARD, if there is one, which comes first."""
    code, payload = unpack_message(sent[0].message)
    return list(cbor.decode_as(payload, Heard).statements) if code == MessageType.HEARD else []


def hears(sim: SimFederation, host: str, *statements: bytes) -> list[Effect]:
    """Deliver a HEARD with these statements to a node."""
    message = pack_message(MessageType.HEARD, cbor.encode_struct(Heard(statements)))
    sender = next(node.context.me.peer for node in sim.nodes() if node.context.me.name != host)
    event = MessageReceived(peer=sender, channel=Channel.PRIORITY, message=message)
    return sim.node(host).handle(event, sim.world.now)


def ballot(sim: SimFederation, host: str, proposal: str, choice: Choice, **changes: object) -> bytes:
    """A ballot of the queen of a host."""
    context = sim.node(host).context
    known = context.chain.standing.open[bytes.fromhex(proposal)].proposal
    says = {
        "federation": context.federation,
        "proposal": known.id,
        "proposal_hash": known.hash,
        "voter": context.me.swarm,
        "term": context.me.term,
        "choice": choice,
        "weight": 1,
        "reasoning": "",
    }
    return seal_ballot(BallotBody(**{**says, **changes}), context.me.queen_key)  # type: ignore[arg-type]


def kept(effects: list[Effect]) -> int:
    return sum(isinstance(effect, Persist) and effect.kind is RecordKind.BALLOT for effect in effects)


def test_undecided_ballot_is_sent_back_to_its_voter_before_hello(sim: tuple[SimFederation, str, str]) -> None:
    sims, proposal, voter = sim
    assert shown(greeted(sims, "alpha", sims[voter].peer)) == []
    result(sims.world.ask(sims[voter], Vote(proposal=proposal, choice="reject")))
    sims.world.run(SECOND)
    witness = next(node.context.me.name for node in sims.nodes() if node.context.me.name != voter)
    sent = greeted(sims, witness, sims[voter].peer)
    assert [cose.parse(one).content_type for one in shown(sent)] == [ContentType.BALLOT]
    assert [unpack_message(one.message)[0] for one in sent[:2]] == [MessageType.HEARD, MessageType.HELLO]


def test_a_queen_adopts_its_own_ballot_from_a_peer_and_casts_no_other(sim: tuple[SimFederation, str, str]) -> None:
    sims, proposal, voter = sim
    said = ballot(sims, voter, proposal, Choice.REJECT)
    assert kept(hears(sims, voter, said)) == 1
    assert kept(hears(sims, voter, said)) == 0, "known by now"
    assert not sims.node(voter).services.find(OwnLogCheck).forgetful, "it is no vote on a block"
    outcome = sims.world.ask(sims[voter], Vote(proposal=proposal, choice="approve"))
    assert "already voted REJECT" in str(outcome)
    assert len(sims.node(voter).services.find(Voting).records()) == 1


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param({"term": 2}, id="of another term"),
        pytest.param({"voter": bytes(16)}, id="of somebody else"),
    ],
)
def test_a_ballot_that_is_not_the_queens_own_is_ignored(
    sim: tuple[SimFederation, str, str], changes: dict[str, object]
) -> None:
    sims, proposal, voter = sim
    assert kept(hears(sims, voter, ballot(sims, voter, proposal, Choice.REJECT, **changes))) == 0


def test_an_unknown_own_vote_makes_a_queen_abstain_and_is_reported_once(
    sim: tuple[SimFederation, str, str],
) -> None:
    sims, _, voter = sim
    node = sims.node(voter)
    context = node.context
    assert not node.services.find(ReplicaDriver).abstaining
    twin = SafetyRules(context.me.queen_key, context.federation, context.me.swarm)
    twin.begin_epoch(context.chain.epoch)
    signed = twin.view_change(7, context.chain.height, context.chain.head_hash)
    header = cbor.decode_as(signed.body, ViewChange).header
    said = [str(effect) for _ in range(2) for effect in hears(sims, voter, header) if "FORGOT" in str(effect)]
    assert (node.services.find(ReplicaDriver).abstaining, len(said)) == (True, 1)
    status = result(sims.world.ask(sims[voter], GetStatus()))
    assert status["warning_codes"].count("votes_forgotten") == 1
    assert status["consensus"]["voting"] is False


@pytest.mark.parametrize("raw", [b"x", b"\xd2\x84"])
def test_a_malformed_statement_is_an_offence(sim: tuple[SimFederation, str, str], raw: bytes) -> None:
    sims, _, voter = sim
    assert any("Penalty" in type(effect).__name__ or "decode" in str(effect) for effect in hears(sims, voter, raw))


def test_nothing_is_shown_while_the_creator_governs() -> None:
    sims = formed("alpha", "beta", config=NodeConfig(govern=False))
    assert sims.node("alpha").context.chain.governed is False
    assert shown(greeted(sims, "alpha", sims["beta"].peer)) == []
    assert hears(sims, "alpha", b"x") == []
