"""Bundled messages have the same effect as separate ones, in the same order."""

from __future__ import annotations

import pytest
from msgspec import Struct

from lending.protocol.shared.bundles import MAX_CONTENT, Bundling
from lending.protocol.shared.calls.messages import SharedCall
from lending.protocol.shared.messages import FleetBundle, FleetEnvelope, FleetHosting
from mesh.protocol.effects import Penalize, Send
from mesh.protocol.events import MessageReceived
from mesh.protocol.outbox import Outbox, pack
from tests.support.shared_fleet import shared_fleet
from wire.errors import DecodeError
from wire.frame import code_of
from wire.types import Channel, MessageType

BUNDLE, ENVELOPE, HOSTING = MessageType.FLEET_BUNDLE, MessageType.FROM_FLEET, MessageType.FLEET_HOST


class Handled(Struct):
    term: int


class Pair:
    """Two nodes. The receiver records the `term` of each message, and raises an error for 13."""

    def __init__(self, *, is_own: bool = False) -> None:
        fleet = shared_fleet()
        self.sim, self.now = fleet.sim, fleet.sim.world.now
        self.sender, self.receiver = fleet.sim.node(fleet.one), fleet.sim.node(fleet.one if is_own else fleet.other)
        self.peer, self.seen = self.receiver.context.me.peer, []
        self.receiver.services.find(Bundling)._local |= {ENVELOPE: self._handle, HOSTING: self._handle}
        self.receiver.services.notices[Handled] = [lambda notice, now, out: self.seen.append(-notice.term)]

    def _handle(self, peer, body, now, out) -> None:
        if body.term == 13:
            raise DecodeError("invalid")
        self.seen.append(body.term)
        out.notify(Handled(body.term))

    def send(self, *messages, stop: bool = False) -> list[int]:
        """Send the messages in one step, and return the types that are then sent on the link."""
        out = Outbox()
        for kind, body in messages:
            assert self.sender.services.find(Bundling).send(self.peer, kind, body, self.now, out)
        effects = out.effects + (self.sender.stop(self.now) if stop else self.sender.tick(self.now + 1))
        self.sent = [one.message for one in effects if isinstance(one, Send) and one.peer == self.peer]
        return [code for code in map(code_of, self.sent) if code >= HOSTING]

    def receive(self, message: bytes) -> int:
        """Return the number of offences."""
        event = MessageReceived(peer=self.sender.context.me.peer, channel=Channel.MESH, message=message)
        return sum(isinstance(one, Penalize) for one in self.receiver.handle(event, self.now))


def envelopes(*terms: int, size: int = 0) -> list[tuple[MessageType, Struct]]:
    return [(ENVELOPE, FleetEnvelope(term, 116, bytes(size))) for term in terms]


@pytest.mark.parametrize(("count", "sent"), [(2, [ENVELOPE]), (3, [BUNDLE]), (34, [BUNDLE, BUNDLE, ENVELOPE])])
def test_messages_after_the_first_share_bundles(count: int, sent: list[int]) -> None:
    assert Pair().send(*envelopes(*range(count))) == [ENVELOPE, *sent]


def test_the_largest_bundle_is_within_the_limit() -> None:
    call = SharedCall(bytes(32), bytes(16), "\N{ROCKET}" * 64, bytes(MAX_CONTENT), 1 << 62)
    assert Pair().send(*[(MessageType.SHARED_CALL, call)] * 17) == [MessageType.SHARED_CALL, BUNDLE]


def test_other_messages_do_not_overtake_a_bundle() -> None:
    messages = [*envelopes(0, 1, 2), (HOSTING, FleetHosting(3, True, bytes(16))), *envelopes(4)]
    messages += [*envelopes(5, size=MAX_CONTENT + 1), *envelopes(6, 7)]
    assert Pair().send(*messages) == [ENVELOPE, BUNDLE, HOSTING, ENVELOPE, ENVELOPE, BUNDLE]
    own = Pair(is_own=True)
    own.send(*messages)
    assert [term for term in own.seen if term > 0] == [1, 2, 3, 4, 5, 6, 7]


def test_a_stopping_node_sends_its_open_bundles() -> None:
    assert Pair().send(*envelopes(1, 2, 3), stop=True)[:2] == [ENVELOPE, BUNDLE]


def test_each_message_is_handled_completely_before_the_next() -> None:
    pair = Pair()
    pair.send(*envelopes(0, 1, 2, 13, 3))  # the first is not bundled
    assert sum(map(pair.receive, pair.sent)) == 1
    assert pair.seen == [1, -1, 2, -2, 3, -3]


@pytest.mark.parametrize("count", [0, 1, 3])
def test_a_bundle_with_a_wrong_count_is_an_offence(count: int) -> None:
    pair = Pair()
    assert pair.receive(pack(BUNDLE, FleetBundle(count, (FleetEnvelope(1, 116, b""),) * 2, (), (), ()))) == 1
    assert pair.seen == []
