"""A member is throttled above a message rate that is far higher than honest members need."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from mesh.protocol.events import MessageReceived, StreamOffence
from mesh.runtime import reader
from mesh.runtime.tokens import Tokens
from tests.support.agents import eventually
from tests.support.bare_libp2p import within
from tests.support.endpoint import open_station, serving
from tests.support.hostile import connected_attacker
from wire.errors import Offence
from wire.frame import encode_frame, pack_message
from wire.ids import PeerId
from wire.types import Channel, MessageType

PATIENCE_S = 60


def test_rate_limit_tokens_deplete_and_refill() -> None:
    tokens = Tokens(burst=10, rate=5)
    assert [tokens.take(10, 0), tokens.take(5, 0), tokens.take(0, 1)] == [0, 1, 0]
    assert tokens.take(5, 2) == 0
    assert tokens.debt(1000) == 0
    assert tokens.take(11, 1000) == pytest.approx(0.2)


@pytest.mark.long
async def test_flooding_member_is_throttled_and_penalised(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "MEMBER_BURST", 100)
    monkeypatch.setattr(reader, "MEMBER_MESSAGES_S", 100)
    frame = encode_frame([pack_message(999, b"x")] * 50)
    with within(PATIENCE_S):
        async with open_station(1) as victim, connected_attacker(victim.address) as attacker, serving(victim.address):
            peer = PeerId(str(attacker.bare.peer))
            victim.network.set_trusted(peer, True)
            attacker.take(Channel.MESH)
            lane = await attacker.speak(Channel.MESH)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_say_for_ever, lane, frame)
                await victim.until(StreamOffence, peer=str(peer), offence=Offence.FLOOD)
                heard = sum(isinstance(event, MessageReceived) and event.peer == peer for event in victim.events)
                nursery.cancel_scope.cancel()
            assert 100 <= heard <= 400


@pytest.mark.long
async def test_sync_messages_do_not_count_towards_the_message_rate_of_a_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(reader, "MEMBER_BURST", 10)
    with within(PATIENCE_S):
        async with open_station(1) as victim, connected_attacker(victim.address) as attacker, serving(victim.address):
            victim.network.set_trusted(PeerId(str(attacker.bare.peer)), True)
            attacker.take(Channel.SYNC)
            lane = await attacker.speak(Channel.SYNC)
            for _ in range(20):
                await lane.write(encode_frame([pack_message(999, b"x")] * 50))
            await lane.write(encode_frame([pack_message(998, b"x")]))
            await victim.until(MessageReceived, message=pack_message(998, b"x"))
            assert not [event for event in victim.events if isinstance(event, StreamOffence)]


@pytest.mark.long
async def test_fast_batch_is_not_treated_as_a_flood(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "MEMBER_BURST", 10)
    monkeypatch.setattr(reader, "MEMBER_MESSAGES_S", 10)
    last = pack_message(MessageType.TASK_RESULT, b"x")
    batch = [pack_message(kind, b"x") for kind in (MessageType.TASK, MessageType.TASK_ACK)] * 20
    with within(PATIENCE_S):
        async with open_station(1) as victim, connected_attacker(victim.address) as attacker, serving(victim.address):
            victim.network.set_trusted(PeerId(str(attacker.bare.peer)), True)
            attacker.take(Channel.MESH)
            lane = await attacker.speak(Channel.MESH)
            await lane.write(encode_frame([*batch, last]))
            await victim.until(MessageReceived, message=last)
            assert not [event for event in victim.events if isinstance(event, StreamOffence)]


@pytest.mark.long
async def test_members_within_the_limits_are_not_penalised() -> None:
    with within(PATIENCE_S):
        async with open_station(1) as victim, connected_attacker(victim.address) as attacker, serving(victim.address):
            peer = PeerId(str(attacker.bare.peer))
            victim.network.set_trusted(peer, True)
            attacker.take(Channel.MESH)
            lane = await attacker.speak(Channel.MESH)
            for _ in range(10):
                await lane.write(encode_frame([pack_message(999, b"x")] * 50))
            await lane.write(encode_frame([pack_message(998, b"x")]))
            await victim.until(MessageReceived, message=pack_message(998, b"x"))
            assert not [event for event in victim.events if isinstance(event, StreamOffence)]


async def test_truncated_frame_is_counted() -> None:
    with within(PATIENCE_S):
        async with open_station(1) as victim, connected_attacker(victim.address) as attacker:
            attacker.take(Channel.MESH)
            for content in (encode_frame([b"x" * 100])[:-1], encode_frame([b"whole"])):
                lane = await attacker.speak(Channel.MESH)
                await lane.write(content)
                await lane.close()
            await victim.until(MessageReceived, message=b"whole")
            await eventually(lambda: victim.network.stats["frames_cut_short"] == 1)


async def _say_for_ever(lane: object, frame: bytes) -> None:
    with suppress(Exception):  # the window closes when nobody reads
        while True:
            await lane.write(frame)  # type: ignore[attr-defined]
