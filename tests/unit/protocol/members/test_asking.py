"""A joiner waits for ever for the members that its user has named, and asks the first that answers for a ticket."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import Any, Literal

import pytest

from consensus.admission import JoinRequest, JoinResponse, JoinStatus
from consensus.genesis import Params
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import GetStatus, Join
from mesh.protocol.core.context import WallReading
from mesh.protocol.effects import Dial, Effect, Instruct, Reply, Send
from mesh.protocol.events import Command, DialFailed, InEvent, MessageReceived, Notice, PeerFound, PeerUp
from mesh.protocol.members.applicant import Applicant
from mesh.protocol.members.intent import parse_intent
from mesh.protocol.members.joiner import Joiner
from mesh.protocol.members.pairing.orders import CodeKnown, PairingFailed
from mesh.protocol.outbox import pack
from tests.support.chain_builder import ChainBuilder, peer
from tests.support.governed import status
from tests.support.small_swarms import formed
from wire import cbor
from wire.frame import unpack_message
from wire.ids import PeerId, SwarmId
from wire.time import SECOND
from wire.types import Channel, MessageType

ALICE, CAROL, STRANGER = (PeerId(peer(name)) for name in ("alice", "carol", "stranger"))
PLACES = {ALICE: "/dns4/alice.example/tcp/4150", CAROL: "/ip4/192.0.2.3/tcp/4150"}
ADDRESSES = [f"{place}/p2p/{member}" for member, place in PLACES.items()]


class Bob:
    """A joiner that asks Alice and Carol."""

    def __init__(self) -> None:
        me = Applicant(swarm=SwarmId(bytes(16)), name="bob", project="p", peer=peer("bob"), certify=lambda *_: b"me")
        intent = parse_intent(Join(ask=tuple(ADDRESSES)))
        self.joiner = Joiner(NodeConfig(), me, intent, WallReading(0, 0), 0)
        self.now = 0

    def handle(self, event: InEvent) -> list[Effect]:
        return self.joiner.handle(event, self.now)

    def wait(self) -> list[Effect]:
        deadline = self.joiner.next_deadline()
        assert deadline is not None, "the joiner has given up"
        self.now = deadline
        return self.joiner.tick(self.now)

    def dial_in_vain(self) -> None:
        for dial in only(Dial, self.wait()):
            self.handle(DialFailed(peer=dial.peer, address=dial.addresses[0], cause="no such name", final=True))

    def reach(self, member: PeerId, admission: Literal["ticket", "vote"] = "ticket") -> list[Effect]:
        self.handle(PeerUp(peer=member, address=PLACES.get(member, PLACES[ALICE]), inbound=False))
        genesis = ChainBuilder(params=Params(admission=admission)).chain.genesis.raw
        answer = JoinResponse(JoinStatus.PENDING, "", genesis, 0, 2000, ())
        message = pack(MessageType.JOIN_RESPONSE, answer)
        return self.handle(MessageReceived(peer=member, channel=Channel.JOIN, message=message))

    def status(self) -> Any:
        (reply,) = only(Reply, self.handle(Command(request_id=1, operation=GetStatus())))
        return reply.outcome.result


def only(kind: type, effects: Iterable[Effect]) -> list[Any]:
    return [one for one in effects if isinstance(one, kind)]


def paired_with(effects: Iterable[Effect]) -> list[PeerId]:
    return [one.order.peer for one in only(Instruct, effects)]


@pytest.fixture
def bob() -> Bob:
    return Bob()


def test_missing_members_are_dialled_for_ever_with_backoff(bob: Bob) -> None:
    times = []
    for _ in range(100):
        bob.dial_in_vain()
        times.append(bob.now // SECOND)
    assert [later - earlier for earlier, later in pairwise(times)] == [2, 4, 8] + [10] * 96
    seen = bob.status()
    assert (seen["lifecycle"], seen["waiting_for"]) == ("CONNECTING", ADDRESSES)
    assert f"{PLACES[ALICE]} (no such name)" in seen["lifecycle_reason"]


def test_only_the_first_member_that_answers_is_asked_for_a_ticket(bob: Bob) -> None:
    bob.dial_in_vain()
    assert paired_with([*bob.reach(CAROL), *bob.reach(ALICE)]) == [CAROL]
    bob.handle(Notice(body=CodeKnown(member="carol", code="482913")))
    seen = bob.status()
    assert seen["pending_join"]["code"] == "482913"
    assert "`zenmesh federation admit bob --code 482913`" in seen["lifecycle_reason"]
    assert bob.joiner.next_deadline() is None


def test_a_failed_pairing_is_repeated_after_a_pause(bob: Bob) -> None:
    bob.wait()
    bob.reach(ALICE)
    bob.handle(Notice(body=CodeKnown(member="alice", code="482913")))
    bob.handle(Notice(body=PairingFailed(reason="alice refused: the request has expired")))
    pending = bob.status()["pending_join"]
    assert "code" not in pending
    assert "the request has expired" in pending["reason"]
    assert [dial.peer for dial in only(Dial, bob.wait())] == [ALICE]
    assert bob.now == 10 * SECOND
    assert paired_with(bob.reach(ALICE)) == [ALICE]


def test_join_under_the_vote_policy_is_requested_without_a_ticket(bob: Bob) -> None:
    effects = bob.reach(ALICE, "vote")
    assert not paired_with(effects)
    (sent,) = only(Send, effects)
    assert cbor.decode_as(unpack_message(sent.message)[1], JoinRequest).certificate == b"me"


def test_another_key_at_the_address_is_never_asked(bob: Bob) -> None:
    bob.handle(PeerFound(source="dial", peer=STRANGER, addresses=(PLACES[ALICE],)))
    assert not paired_with(bob.reach(STRANGER))
    assert STRANGER not in [row["peer_id"] for row in bob.status()["peers"]]


def test_a_ticket_ends_the_pairing(bob: Bob) -> None:
    bob.reach(ALICE)
    effects = bob.handle(
        Command(request_id=1, operation=Join(ticket=ChainBuilder().ticket().text, peer=ADDRESSES[1]))
    )
    assert CAROL in [dial.peer for dial in only(Dial, effects)]
    bob.handle(Notice(body=PairingFailed(reason="too late")))
    assert bob.status()["lifecycle_reason"] == "requesting to join"


def test_member_that_starts_alone_lists_the_missing_members() -> None:
    sim = formed("alpha", "beta")
    assert status(sim, "alpha")["waiting_for"] == []
    sim.world.crash(sim["beta"])
    sim.restart("alpha")
    assert status(sim, "alpha")["waiting_for"] == ["beta"]
