"""Two certified blocks at one height mean too many Byzantine voters. Nodes detect and report it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from consensus.blocks import MAX_BLOCK, Block, Core, block_hash, sign_core
from mesh.protocol.commands import GetStatus
from mesh.protocol.effects import Effect, Send, Trace
from mesh.protocol.events import MessageReceived
from mesh.protocol.messages import BlockRecord, ChainBlocks, ChainRequest, Heartbeat
from mesh.protocol.trace import TraceKind
from tests.support.governed import propose, result, sim_of
from tests.support.outcomes import warns
from tests.support.small_swarms import SimFederation
from wire import cbor, cose
from wire.frame import pack_message, unpack_message
from wire.ids import sha256
from wire.types import Channel, ContentType, MessageType

OTHER = sha256(b"another block")


@pytest.fixture(scope="module")
def sim() -> SimFederation:
    sim = sim_of(3)
    result(propose(sim, "alpha"))
    sim.settle()
    return sim


def hears(sim: SimFederation, kind: MessageType, body: bytes) -> list[Effect]:
    """Deliver a message from beta to alpha."""
    event = MessageReceived(peer=sim["beta"].peer, channel=Channel.MESH, message=pack_message(kind, body))
    return sim.node("alpha").handle(event, sim.world.now)


def beat(sim: SimFederation, chain_head: bytes | None, below: int = 0) -> bytes:
    """A heartbeat of beta, newer than all before, that names a block."""
    context = sim.node("beta").context
    body = Heartbeat(
        federation=context.federation,
        epoch=context.chain.epoch,
        swarm=context.me.swarm,
        term=context.me.term,
        incarnation=0,
        seq=0,
        hlc=next(_STAMPS),
        height=context.chain.height - below,
        view=0,
        head=bytes(32),
        state_root=bytes(32),
        load_permille=0,
        chain_head=chain_head,
    )
    return cose.seal(ContentType.HEARTBEAT, cbor.encode_struct(body), context.me.queen_key, context.federation)


_STAMPS = iter(range(1 << 60, (1 << 60) + 100))


@pytest.mark.parametrize(
    ("chain_head", "below", "asked"),
    [
        pytest.param(OTHER, 0, True, id="another at our height"),
        pytest.param(OTHER, 1, True, id="another further down"),
        pytest.param(OTHER, -1, False, id="further than we are: it is asked for anyway"),
        pytest.param(None, 0, False, id="an older version says nothing"),
        pytest.param(b"own", 0, False, id="ours"),
    ],
)
def test_conflicting_block_is_requested_from_the_peer_that_names_it(
    sim: SimFederation, chain_head: bytes | None, below: int, asked: bool
) -> None:
    chain = sim.node("alpha").context.chain
    named = chain.head_hash if chain_head == b"own" else chain_head
    sent = [
        unpack_message(effect.message) for effect in _sent(hears(sim, MessageType.HEARTBEAT, beat(sim, named, below)))
    ]
    wanted = [cbor.decode_as(body, ChainRequest) for code, body in sent if code == MessageType.CHAIN_REQUEST]
    assert wanted == ([ChainRequest(chain.height - below)] if asked else [])


def _sent(effects: list[Effect]) -> list[Send]:
    return [effect for effect in effects if isinstance(effect, Send)]


def test_second_certified_block_is_reported_once_and_its_sender_is_not_blamed(
    sim: SimFederation,
) -> None:
    node = sim.node("alpha")
    chain = node.context.chain
    held = cbor.decode_as(chain.blocks(chain.height, 0)[0][0], Block, MAX_BLOCK)
    raw = cbor.encode_struct(replace(held, time_ms=held.time_ms + 1))
    core = Core(node.context.federation, held.epoch, 0, held.height, block_hash(raw))
    keys = {other.context.me.swarm: other.context.me.queen_key for other in sim.nodes()}
    signed = {swarm: sign_core(core, key, ContentType.COMMIT) for swarm, key in keys.items()}
    record = BlockRecord(block=raw, certificate=chain.validators().certify(core, signed))
    blocks = cbor.encode_struct(ChainBlocks(height=held.height, blocks=(record,)))
    traces = [
        effect.record
        for _ in range(2)
        for effect in hears(sim, MessageType.CHAIN_BLOCKS, blocks)
        if isinstance(effect, Trace)
    ]
    assert [(one.kind, one.fields["height"], one.fields["shown_by"]) for one in traces] == [
        (TraceKind.CHAIN_FORKED, held.height, "beta")
    ]
    assert chain.head_hash != block_hash(raw)
    status = result(sim.world.ask(sim["alpha"], GetStatus()))
    assert warns(status, "chain_forked", f"height {held.height}")
