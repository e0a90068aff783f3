"""Builds a chain that its creator governs alone, and the block by which the members take over from the creator.

builder = of_before("beta", "gamma", "delta")
block = supported(builder, "beta", "gamma")
builder.chain.append(block, certificate(builder, block, "beta", "gamma", "delta"))
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from consensus.blocks import Core, block_hash, make_certificate, sign_core, support
from consensus.chain import draft_takeover
from consensus.takeover import roots
from consensus.validators import ValidatorSet
from tests.support.chain_builder import ChainBuilder, queen, root, swarm
from wire.ids import SwarmId
from wire.keys import SigningKey
from wire.types import ContentType

OTHERS = ("beta", "gamma", "delta")


def of_before(*names: str) -> ChainBuilder:
    """A chain that alpha governs, with these active members."""
    builder = ChainBuilder()
    for name in names:
        builder.order(builder.approve(name))
        builder.order(builder.promote(name))
    return builder


def supports(builder: ChainBuilder, *names: str) -> dict[SwarmId, bytes]:
    return {swarm(name): support(builder.federation, swarm(name), 1, queen(name)) for name in names}


def supported(builder: ChainBuilder, *names: str) -> bytes:
    """Draft the takeover block that these members support."""
    return draft_takeover(builder.chain, supports(builder, *names))


def signatures(
    builder: ChainBuilder,
    block: bytes,
    names: Iterable[str],
    by: Callable[[str], SigningKey] = root,
    content: ContentType = ContentType.TAKEOVER,
) -> Mapping[SwarmId, bytes]:
    core = builder.chain.core(block_hash(block), view=0)
    return {swarm(name): sign_core(core, by(name), content) for name in names}


def certificate(builder: ChainBuilder, block: bytes, *names: str, voters: ValidatorSet | None = None) -> bytes:
    voters = voters or roots(builder.chain)
    return voters.certify(builder.chain.core(block_hash(block), view=0), signatures(builder, block, names))


def unweighed(builder: ChainBuilder, block: bytes, signed: Mapping[SwarmId, bytes]) -> bytes:
    """A certificate with these signatures, even without a quorum."""
    voters = roots(builder.chain)
    places = {voters.position(one): signature for one, signature in signed.items()}
    chosen = sorted(place for place in places if place is not None)
    core = builder.chain.core(block_hash(block), view=0)
    return make_certificate(core, chosen, [places[place] for place in chosen], len(voters))


def core(builder: ChainBuilder, block: bytes) -> Core:
    return builder.chain.core(block_hash(block), view=0)
