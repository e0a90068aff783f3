"""A small request can ask for a MiB of blocks. Repeated requests are rate-limited, and the last one is answered."""

from __future__ import annotations

from mesh.protocol.effects import Send
from mesh.protocol.events import MessageReceived
from mesh.protocol.messages import ChainBlocks, ChainRequest
from mesh.protocol.outbox import pack
from tests.support.governed import sim_of
from tests.support.small_world import Host
from wire import cbor
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.time import SECOND
from wire.types import Channel, MessageType


def test_block_requests_are_rate_limited() -> None:
    sim = sim_of(4)
    beta, answers = sim["beta"], list[ChainBlocks]()

    def hear(host: Host, peer: PeerId, effect: Send) -> bytes:
        code, payload = unpack_message(effect.message)
        if host is beta and peer == sim["alpha"].peer and code == MessageType.CHAIN_BLOCKS:
            answers.append(cbor.decode_as(payload, ChainBlocks))
        return effect.message

    sim.world.tamper = hear
    link = sim.node("beta").context.links.get(sim["alpha"].peer)
    assert link is not None
    link.blocks.burst, link.blocks.rate = 64 * 1024, 16 * 1024
    for height in range(1, 500):
        asked = pack(MessageType.CHAIN_REQUEST, ChainRequest(from_height=1 + height % 2))
        sim.world.deliver(beta, MessageReceived(peer=sim["alpha"].peer, channel=Channel.MESH, message=asked))
    assert 4 <= len(answers) <= 17
    before = len(answers)
    sim.world.run(3 * SECOND)
    assert len(answers) == before + 1, "the last question is answered once there is room"
