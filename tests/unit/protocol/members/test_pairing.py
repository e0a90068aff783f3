"""Both ends of a pairing get the same code, and a machine between them can only guess it, a few times."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from mesh.protocol.commands import AdmitPairing, ListTickets
from mesh.protocol.effects import Penalize, Send
from mesh.protocol.events import MessageReceived, PeerDown, PeerUp
from mesh.protocol.members.pairing.exchange import PairRequest, PairResponse, PairStatus, Parties
from mesh.protocol.members.pairing.newcomer import Newcomer
from mesh.protocol.outbox import pack
from tests.support.governed import refused, result, status
from tests.support.small_swarms import SimFederation
from wire import cbor
from wire.errors import ProtocolViolation, Rejected
from wire.frame import unpack_message
from wire.ids import PublicKey, SwarmId, peer_id_of, sha256
from wire.time import SECOND
from wire.types import Channel, MessageType


@pytest.fixture
def sim() -> SimFederation:
    sim = SimFederation("alpha", "bob")
    sim.form(["alpha"])
    return sim


class Guest:
    """A newcomer connected to alpha as a non-member."""

    def __init__(self, sim: SimFederation, name: str = "bob", number: int = 0) -> None:
        self._sim = sim
        self.peer = peer_id_of(PublicKey(sha256(b"key", bytes([number]))))
        self.end = Newcomer(SwarmId(bytes(16)), name, self.peer, sim["alpha"].peer, sha256(bytes([number])))

    def effects_of(self, request: PairRequest) -> list[Any]:
        node, now = self._sim.node("alpha"), self._sim.world.now
        node.handle(PeerUp(peer=self.peer, address="/ip4/10.0.9.9/tcp/9", inbound=True), now)
        message = pack(MessageType.PAIR_REQUEST, request)
        return node.handle(MessageReceived(peer=self.peer, channel=Channel.JOIN, message=message), now)

    def send(self, request: PairRequest | None = None) -> PairResponse:
        (sent,) = [one for one in self.effects_of(request or self.end.request()) if isinstance(one, Send)]
        return cbor.decode_as(unpack_message(sent.message)[1], PairResponse)

    def ask(self) -> None:
        self.end.hear(self.send())

    def compare(self) -> Guest:
        """Get a code, and close the link."""
        self.ask()
        self.ask()
        self.hang_up()
        return self

    def hang_up(self) -> None:
        self._sim.node("alpha").handle(PeerDown(peer=self.peer, reason="closed"), self._sim.world.now)


def listed(sim: SimFederation) -> list[tuple[str, str]]:
    return [(row["swarm"], row["code"]) for row in status(sim, "alpha")["pairings"]]


def admit(sim: SimFederation, name: str, code: str) -> Any:
    return sim.world.ask(sim["alpha"], AdmitPairing(swarm=name, code=code))


def test_ticket_requires_a_matching_name_and_pairing_code(sim: SimFederation) -> None:
    impostor, bob = Guest(sim, number=1).compare(), Guest(sim).compare()
    assert listed(sim) == [("bob", impostor.end.code), ("bob", bob.end.code)]
    bob.ask()
    assert not bob.end.ticket
    for name, code in (("eve", bob.end.code), ("bob", "000000")):
        assert "cannot admit the swarm" in refused(admit(sim, name, code)).message
    assert result(admit(sim, "bob", bob.end.code))["state"] == "invited"
    assert listed(sim) == [("bob", impostor.end.code)]
    assert impostor.send().ticket == ""
    ticket = bob.send().ticket
    result(admit(sim, "bob", bob.end.code))
    bob.ask()
    assert bob.end.ticket is not None
    assert bob.end.ticket.text == ticket, "one request gets one ticket"
    sim.join("bob", ticket)
    sim.settle()


def test_second_admission_creates_no_ticket_and_cannot_revoke_the_vote(sim: SimFederation) -> None:
    code = Guest(sim).compare().end.code
    result(admit(sim, "bob", code))
    result(admit(sim, "bob", code))
    changed = sim.world.ask(sim["alpha"], AdmitPairing(swarm="bob", code=code, no_vote=True))
    assert "federation demote" in refused(changed).message
    assert len(result(sim.world.ask(sim["alpha"], ListTickets()))["tickets"]) == 1


def test_pairing_code_depends_on_both_peers_and_the_federation(sim: SimFederation) -> None:
    parties = Guest(sim).compare().end.parties
    assert parties is not None
    changed = [replace(parties, **{name: getattr(parties, name) * 2}) for name in Parties.__struct_fields__]
    codes = [one.code(b"m", b"n") for one in (parties, *changed)]
    codes += [parties.code(b"x", b"n"), parties.code(b"m", b"x")]
    assert len(set(codes)) == len(codes)


def test_man_in_the_middle_is_detected(sim: SimFederation) -> None:
    bob, between = Guest(sim), Guest(sim, number=1)
    bob.end.hear(between.send(bob.end.request()))
    with pytest.raises(ProtocolViolation, match="sender's commitment"):
        bob.end.hear(between.send(bob.end.request()))
    assert bob.end.code == ""


def test_member_cannot_choose_its_nonce_after_seeing_the_newcomers_nonce(sim: SimFederation) -> None:
    bob = Guest(sim)
    assert bob.end.request().nonce is None
    bob.end.hear(committed := bob.send())
    assert bob.end.parties is not None
    chosen = sha256(b"chosen")
    bob.end.hear(replace(committed, value=bob.end.parties.commitment(chosen)))
    with pytest.raises(ProtocolViolation, match="sender's commitment"):
        bob.end.hear(replace(committed, status=PairStatus.WAITING, value=chosen))


def test_newcomer_cannot_change_its_nonce_or_name_after_the_members_nonce(sim: SimFederation) -> None:
    bob = Guest(sim).compare()
    bob.send(replace(bob.end.request(), name="eve", nonce=sha256(b"chosen")))
    assert listed(sim) == [("bob", bob.end.code)]


def test_ticket_for_another_federation_is_refused(sim: SimFederation) -> None:
    other = SimFederation("gamma")
    other.form()
    bob = Guest(sim).compare()
    for ticket, why in ((other.ticket("gamma"), "different federation"), ("zm1", "malformed ticket")):
        with pytest.raises(ProtocolViolation, match=why):
            bob.end.hear(replace(bob.send(), status=PairStatus.ADMITTED, ticket=ticket))


@pytest.mark.long
def test_pairing_attempts_are_listed_and_limited(sim: SimFederation) -> None:
    for number in range(100, 140):  # these learn nothing, and take no place
        silent = Guest(sim, number=number)
        silent.ask()
        silent.hang_up()
    guessers = [Guest(sim, number=number).compare() for number in range(sim.config.max_pairings)]
    sim.world.run(sim.config.pairing_life - 5 * SECOND)
    with pytest.raises(Rejected, match="too many pairing requests"):
        Guest(sim, number=99).compare()
    guessers[0].ask()
    assert listed(sim) == [("bob", one.end.code) for one in guessers]
    sim.world.run(10 * SECOND)
    assert listed(sim) == []
    with pytest.raises(Rejected, match="has expired"):
        guessers[0].ask()
    assert "cannot admit the swarm" in refused(admit(sim, "bob", guessers[0].end.code)).message
    assert Guest(sim, number=99).compare().end.code


def test_concurrent_requests_share_the_available_slots(sim: SimFederation) -> None:
    *guests, last = (Guest(sim, number=number) for number in range(sim.config.max_pairings + 1))
    for guest in (last, *guests, *guests):
        guest.ask()
    assert last.send() == replace(last.send(), status=PairStatus.REFUSED, value=None)


def test_a_restarted_member_starts_no_second_attempt(sim: SimFederation) -> None:
    bob = Guest(sim).compare()
    sim.restart("alpha")
    sim.settle()
    with pytest.raises(Rejected, match="has restarted"):
        bob.ask()


def test_an_existing_members_name_is_rejected_immediately(sim: SimFederation) -> None:
    with pytest.raises(Rejected, match="alpha already exists"):
        Guest(sim, "alpha").ask()


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["", "bob\n", "bob; reboot", "--json", "\x1b[2Jbob", "<b>", "b\u043eb", "b" * 65])
def test_invalid_names_are_not_listed(sim: SimFederation, name: str) -> None:
    guest = Guest(sim, name)
    effects = guest.effects_of(guest.end.request())
    assert any(isinstance(one, Penalize) for one in effects)
    assert not any(isinstance(one, Send) for one in effects)
