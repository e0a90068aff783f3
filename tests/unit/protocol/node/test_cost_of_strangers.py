"""A non-member that repeats a message a thousand times is answered once, and does not fill the log."""

from __future__ import annotations

import pytest

from mesh.protocol.effects import Disconnect, Effect, Send, Trace
from mesh.protocol.events import MessageReceived, PeerUp
from mesh.protocol.messages import PROTOCOL_VERSION, Hello, Refusal
from tests.support.small_swarms import SimFederation, formed
from wire import cbor
from wire.frame import pack_message, unpack_message
from wire.ids import peer_id_of
from wire.keys import SigningKey
from wire.types import Channel, MessageType

STRANGER = peer_id_of(SigningKey(b"s" * 32).public)
HELLO = Hello(PROTOCOL_VERSION, b"f" * 32, bytes(16), 1, bytes(16), 0, 0, bytes(32), 0, None, "guest", "zenmesh/0.1")


@pytest.fixture
def sim() -> SimFederation:
    return formed("alpha", "beta")


def said_to(sim: SimFederation, kind: MessageType, payload: bytes, times: int) -> list[Effect]:
    """Return alpha's reaction to a non-member that sends this message many times."""
    node, now = sim.node("alpha"), sim.world.now
    effects = node.handle(PeerUp(peer=STRANGER, address="/ip4/10.0.9.9/tcp/1", inbound=True), now)
    message = MessageReceived(peer=STRANGER, channel=Channel.PRIORITY, message=pack_message(kind, payload))
    for _ in range(times):
        effects += node.handle(message, now)
    return effects


def test_repeated_refusals_get_a_non_member_banned_without_filling_the_log(sim: SimFederation) -> None:
    refusal = cbor.encode_struct(Refusal(code="no", reason="a line\nand what looks like another"))
    effects = said_to(sim, MessageType.REFUSAL, refusal, 2000)
    lines = [effect for effect in effects if isinstance(effect, Trace)]
    assert len(lines) < 10
    assert sim.node("alpha").context.scores.banned(STRANGER, sim.world.now)
    assert any(isinstance(effect, Disconnect) and effect.peer == STRANGER for effect in effects)


def test_repeated_hellos_from_a_non_member_get_one_refusal(sim: SimFederation) -> None:
    effects = said_to(sim, MessageType.HELLO, cbor.encode_struct(HELLO), 2000)
    said = [unpack_message(effect.message)[0] for effect in effects if isinstance(effect, Send)]
    assert said == [MessageType.REFUSAL]
