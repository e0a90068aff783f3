"""Vectors of a takeover in a federation of one member, whose root key alone is a quorum."""

from __future__ import annotations

from collections.abc import Sequence

from consensus.blocks import Core, TakeoverTx, block_hash, encode_tx, make_certificate, sign_core, support
from consensus.chain import Chain, draft_takeover
from tests.support.protocol_examples import QUEEN, ROOT
from tests.support.vectors.form import Vector
from tests.support.vectors.scene import SWARM, genesis
from wire import cbor
from wire.errors import Offence
from wire.types import ContentType


def _support() -> bytes:
    return support(genesis().federation_id, SWARM, 1, QUEEN)


def _core() -> Core:
    chain = Chain.from_genesis(genesis().raw)
    return chain.core(block_hash(draft_takeover(chain, {SWARM: _support()})), view=0)


def transaction() -> Vector:
    """The vector of a TAKEOVER transaction. It lists the ready members in the order of their ids."""
    return Vector(
        name="TAKEOVER",
        about="The creator is ready to govern: the statement that it would send as SUPPORT.",
        given={"kind": 13, "supports": [_support()]},
        out={"transaction": encode_tx(TakeoverTx((_support(),)))},
    )


def certificates() -> Sequence[Vector]:
    """The certificate vectors of a block at height 1 that has only the TAKEOVER transaction."""
    core = _core()
    judged = {"validators": [ROOT.public], "federation": core.federation, "content_type": ContentType.TAKEOVER.value}
    signed = {content: sign_core(core, ROOT, content) for content in (ContentType.TAKEOVER, ContentType.COMMIT)}
    made = {content: make_certificate(core, [0], [signature], 1) for content, signature in signed.items()}
    return [
        Vector(
            name="of a takeover",
            about="Block 1 holds the transaction TAKEOVER above and has the time 1. The validators are root keys.",
            given={"seed": ROOT.seed, "core": core, **judged},
            out={
                "core": cbor.encode_struct(core),
                "signature": signed[ContentType.TAKEOVER],
                "certificate": made[ContentType.TAKEOVER],
            },
        ),
        Vector(
            name="of a takeover, as a commit",
            about="The root key has signed another type of content.",
            given={"certificate": made[ContentType.COMMIT], **judged},
            refused=Offence.SIGNATURE,
        ),
    ]
