"""A relay gives places to the present members of a federation and to their guests, and to no former member."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest
from msgspec import structs

from consensus.chain import Chain
from consensus.light_client import LightClient
from mesh.protocol.messages import BlockRecord
from mesh.protocol.peers import relay_credentials
from mesh.protocol.peers.relay_address import RelayAddress
from mesh.protocol.peers.relay_admission import Places, Verdict
from mesh.protocol.peers.relay_credentials import AdmissionReply, AdmissionRequest, Credentials, Prover
from mesh.protocol.peers.relay_io import FULL, GONE, IN_USE, NO_MEMBER, REFUSED
from tests.support.chain_builder import CREATED_MS, CREATOR, DAY_MS, ChainBuilder, founding, peer, queen
from wire.errors import RemoteError
from wire.ids import PeerId

TOKEN = "t" * 32
GUEST_TOKEN = RelayAddress("", PeerId(""), TOKEN).for_guest((CREATED_MS + 9 * DAY_MS) // 1000).token


class Relay:
    """A relay's places, and a federation of the creator, bob and mallory."""

    def __init__(self, max_nodes: int = 8, **options: Any) -> None:
        self.builder = ChainBuilder()
        self.builder.order(self.builder.join("bob"))
        self.builder.order(self.builder.promote("bob"))
        self.builder.order(self.builder.join("mallory"))
        self.before = self.builder.chain.copy()
        self.stats: Counter[str] = Counter()
        self.places = Places(TOKEN, max_nodes, self.stats, **options)
        self.verdicts: list[Verdict] = []
        self.now_ms = CREATED_MS

    def ask(self, name: str, credentials: Credentials | None = None, token: str = TOKEN) -> str:
        """Ask for a place as a node does, and return the refusal."""
        credentials, prover = credentials or Credentials(), Prover()
        request: AdmissionRequest | None = credentials.request(token)
        while request:
            self.verdicts.append(self.places.ask(peer(name), request, self.now_ms))
            request = prover.follow_up(credentials, token, self.verdicts[-1].reply)
        return self.verdicts[-1].reply.refusal

    def show(self, name: str, chain: Chain | None = None, certificate: bytes = b"") -> str:
        return self.ask(name, Credentials.of_member(peer(name), chain or self.builder.chain, certificate))

    def remove_mallory(self) -> None:
        self.builder.order(self.builder.leave("mallory"))
        assert self.show(CREATOR) == ""

    def evicted(self) -> list[PeerId]:
        return [one for verdict in self.verdicts for one in verdict.evicted]


@pytest.fixture
def relay() -> Relay:
    """A relay that knows of mallory's departure."""
    relay = Relay()
    relay.remove_mallory()
    return relay


def other_federation() -> Chain:
    return Chain.from_genesis(founding(name="other"))


def test_departure_frees_the_members_slot_and_token_only_slots() -> None:
    relay = Relay()
    assert [relay.show("mallory"), relay.ask("alias"), relay.ask("bob")] == ["", "", ""]
    relay.remove_mallory()
    assert relay.evicted() == [peer("mallory"), peer("alias")]
    assert [relay.ask("mallory"), relay.ask("alias"), relay.ask("alias", token=GUEST_TOKEN)] == [
        GONE,
        *[NO_MEMBER] * 2,
    ]
    assert relay.ask("bob") == "", "a member needs no proof, so it may be an old node"
    assert relay.ask("bob", token="x" * 32) == REFUSED


def test_a_member_gets_into_a_relay_that_a_former_member_has_filled() -> None:
    relay = Relay(max_nodes=3)
    assert [relay.show("mallory"), *map(relay.ask, ("one", "two", "three"))] == ["", "", "", FULL]
    relay.builder.order(relay.builder.leave("mallory"))
    relay.builder.order(relay.builder.join("carol"))
    assert relay.show("carol") == ""
    assert len(relay.places) == 1


def test_guests_yield_to_members() -> None:
    relay = Relay(max_nodes=2)
    relay.show("mallory")
    guests = {name: Credentials.of_guest(peer(name), relay.builder.ticket("mallory")) for name in ("one", "two")}
    assert [relay.ask(name, shown) for name, shown in guests.items()] == ["", FULL]
    assert (relay.ask("bob"), relay.evicted()) == ("", [peer("one")])


def test_older_membership_proof_is_refused_even_after_a_restart(relay: Relay) -> None:
    assert relay.show("mallory", relay.before) == GONE
    saved = [verdict.learnt.saved() for verdict in relay.verdicts if verdict.learnt][-1]
    restarted = Relay(known=[LightClient.restored(saved)])
    assert [restarted.show("mallory", relay.before), restarted.ask("bob")] == [GONE, ""]
    with pytest.raises(RemoteError):
        LightClient.restored(saved[:-1])


@pytest.mark.parametrize("forged", ["certificate", "block", "snapshot", "no snapshot"])
def test_forged_membership_proof_is_refused(relay: Relay, forged: str) -> None:
    builder, epoch = relay.builder, relay.builder.chain.epoch
    other = builder.block(builder.join("alias"))
    by_mallory = builder.proof(other, queen("mallory"))
    builder.order(builder.join("carol"))
    (true,) = builder.chain.epoch_ends(epoch, 0)
    (older,) = builder.chain.epoch_ends(epoch - 1, 0)
    record = {
        "certificate": BlockRecord(other, by_mallory, true.state),
        "block": BlockRecord(other, true.certificate, true.state),
        "snapshot": BlockRecord(true.block, true.certificate, older.state),
        "no snapshot": BlockRecord(true.block, true.certificate),
    }[forged]
    request = AdmissionRequest(TOKEN, builder.federation, epoch + 1, epoch_ends=(record,))
    verdict = relay.places.ask(peer("alias"), request, CREATED_MS)
    assert (verdict.reply.refusal, verdict.learnt, relay.stats["proofs_refused"]) == (NO_MEMBER, None, 1)
    assert relay.show("carol") == ""


def test_a_federation_that_a_former_member_founds_is_not_followed(relay: Relay) -> None:
    assert relay.show("alias", other_federation()) == NO_MEMBER
    assert list(relay.places.federations) == [relay.builder.federation]


def test_the_operator_names_the_federations() -> None:
    ours, other = Relay().builder.federation, other_federation()
    relay = Relay(named=[ours], known=[LightClient.from_genesis(other.genesis.raw)])
    assert (relay.show("alias", other), relay.places.federations) == ("", {})
    both = Relay(named=[ours, other.federation_id])
    both.remove_mallory()
    assert both.show(CREATOR, other) == ""
    assert both.verdicts[-1].reply.follows


def test_a_guest_token_does_not_choose_the_federation() -> None:
    relay = Relay()
    relay.ask("alias", Credentials.of_member(peer("alias"), other_federation(), b""), GUEST_TOKEN)
    assert not relay.places.federations


def test_ticket_grants_one_relay_slot_until_its_holder_is_a_member(relay: Relay) -> None:
    ticket = relay.builder.ticket("bob")
    carol = Credentials.of_guest(peer("carol"), ticket)
    assert relay.ask("carol", carol, GUEST_TOKEN) == ""
    assert relay.ask("alias", carol) == NO_MEMBER, "the signature names the peer id"
    assert relay.ask("alias", Credentials.of_guest(peer("alias"), ticket)) == IN_USE
    relay.builder.order(relay.builder.join("carol"))
    assert (relay.show("carol"), relay.evicted()) == ("", [])


def test_used_expired_or_former_members_ticket_grants_no_relay_slot(relay: Relay) -> None:
    builder = relay.builder
    used = ChainBuilder().ticket()  # bob has joined with the first ticket
    forged = builder.ticket("bob", inviter_key=queen("mallory"))
    for ticket in (used, forged, builder.ticket("mallory"), builder.ticket(expires_ms=CREATED_MS)):
        assert relay.ask("alias", Credentials.of_guest(peer("alias"), ticket)) == NO_MEMBER
    garbled = replace(Credentials.of_guest(peer("alias"), builder.ticket()), grant=b"\x00", certificate=b"\x00")
    assert relay.ask("alias", garbled) == NO_MEMBER


def test_a_member_comes_back_on_a_new_machine_and_a_former_member_does_not(relay: Relay) -> None:
    def certificate(name: str, term: int) -> bytes:
        return relay.builder.certificate(name, term, peer=peer("laptop"))

    assert relay.show("laptop", certificate=certificate("mallory", 2)) == NO_MEMBER
    assert relay.show("laptop", certificate=certificate("bob", 1)) == NO_MEMBER
    assert relay.show("alias", certificate=certificate("bob", 2)) == NO_MEMBER
    assert relay.show("laptop", certificate=certificate("bob", 2)) == ""


def test_slot_is_freed_if_the_promised_proof_never_arrives() -> None:
    relay = Relay()
    relay.show("mallory")
    boast = AdmissionRequest(TOKEN, relay.builder.federation, epoch=99)
    assert relay.places.ask(peer("mallory"), boast, CREATED_MS).reply.refusal == ""
    relay.remove_mallory()
    assert relay.places.ask(peer("mallory"), boast, CREATED_MS).reply.refusal == GONE
    assert peer("mallory") not in relay.places


def test_long_proof_is_paginated_without_duplicates(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relay_credentials, "_PAGE", 1)
    relay = Relay()
    relay.remove_mallory()
    assert [verdict.reply.wanted for verdict in relay.verdicts] == [0, 2, 3, 4, None]
    credentials, prover = Credentials.of_member(peer("bob"), relay.builder.chain, b""), Prover()
    reply = AdmissionReply(wanted=2)
    assert prover.follow_up(credentials, TOKEN, reply) is not None
    assert prover.follow_up(credentials, TOKEN, reply) is None
    assert prover.follow_up(credentials, TOKEN, structs.replace(reply, wanted=99)) is None
