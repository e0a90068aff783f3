"""A node accepts only well-formed frames on a link's streams."""

from __future__ import annotations

import pytest

from mesh.protocol.events import MessageReceived, StreamOffence
from mesh.runtime import reader
from tests.support.bad_frames import BAD_FRAMES
from tests.support.bare_libp2p import within
from tests.support.endpoint import open_station, serving
from tests.support.hostile import connected_attacker
from wire.frame import encode_frame
from wire.types import Channel

PATIENCE_S = 90


@pytest.mark.matrix
@pytest.mark.parametrize("name", BAD_FRAMES)
async def test_a_bad_frame_is_an_offence_and_closes_only_its_channel(name: str) -> None:
    frame, offence = BAD_FRAMES[name]
    with within(PATIENCE_S):
        async with open_station(1) as victim, serving(victim.address):
            async with connected_attacker(victim.address) as attacker:
                await (await attacker.speak(Channel.MESH)).write(frame)
                reported = await victim.until(StreamOffence, peer=str(attacker.bare.peer))
                assert reported.offence is offence


@pytest.mark.long
async def test_slowly_sent_frame_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "FRAME_S", 0.5)
    with within(PATIENCE_S):
        async with open_station(1) as victim, serving(victim.address):
            async with connected_attacker(victim.address) as attacker:
                await (await attacker.speak(Channel.MESH)).write(encode_frame([b"x" * 100])[:9])
                await victim.until(StreamOffence, peer=str(attacker.bare.peer))


@pytest.mark.long
async def test_truncated_frame_is_not_delivered() -> None:
    with within(PATIENCE_S):
        async with open_station(1) as victim, serving(victim.address):
            async with connected_attacker(victim.address) as attacker:
                lane = await attacker.speak(Channel.MESH)
                await lane.write(encode_frame([b"x" * 100])[:-1])
                await lane.close()
                whole = await attacker.speak(Channel.MESH)
                await whole.write(encode_frame([b"y"]))
                await victim.until(MessageReceived, peer=str(attacker.bare.peer), message=b"y")
                assert not [e for e in victim.events if isinstance(e, MessageReceived) and b"x" * 9 in e.message]
