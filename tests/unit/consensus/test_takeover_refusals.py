"""A takeover with invalid signatures, blocks or supports is refused."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import pytest

from consensus.blocks import Block, SupportStatement, TakeoverTx, encode_tx, make_certificate, sign_core
from consensus.chain import draft_takeover
from consensus.takeover import roots
from tests.support.chain_builder import CREATOR, ChainBuilder, key, queen, root, swarm
from tests.support.outcomes import raises
from tests.support.takeovers import OTHERS, certificate, core, of_before, signatures, supported, supports, unweighed
from wire import cbor, cose
from wire.errors import BadSignature, DecodeError, Offence, ProtocolViolation, RemoteError, Stale
from wire.ids import SwarmId
from wire.keys import SigningKey
from wire.types import ContentType


@pytest.fixture
def builder() -> ChainBuilder:
    return of_before(*OTHERS)


@pytest.mark.parametrize(
    ("signed", "why"),
    [
        pytest.param(lambda r, b: signatures(r, b, OTHERS[:2]), "signers do not form a quorum", id="two of four"),
        pytest.param(lambda r, b: signatures(r, b, OTHERS, queen), "bad signature", id="by queens"),
        pytest.param(lambda r, b: signatures(r, b, OTHERS, lambda n: key(n, "x")), "bad signature", id="forged"),
        pytest.param(
            lambda r, b: signatures(r, b, OTHERS, content=ContentType.COMMIT), "bad signature", id="as a commit"
        ),
        pytest.param(
            lambda r, b: {**signatures(r, b, OTHERS), swarm("beta"): signatures(r, b, ["gamma"])[swarm("gamma")]},
            "bad signature",
            id="one swarm twice, once in the place of another",
        ),
        pytest.param(
            lambda r, b: {**signatures(r, b, OTHERS[:2]), swarm(CREATOR): sign_core(core(r, b), queen(CREATOR))},
            "bad signature",
            id="the creator's queen as the third",
        ),
        pytest.param(
            lambda r, b: signatures(r, supported(r, "beta"), OTHERS), "bad signature", id="for other supporters"
        ),
    ],
)
def test_invalid_signatures_are_refused(
    builder: ChainBuilder, signed: Callable[[ChainBuilder, bytes], Mapping[SwarmId, bytes]], why: str
) -> None:
    block = supported(builder, *OTHERS)
    before = builder.chain.head_hash
    with pytest.raises(RemoteError, match=why):
        builder.chain.append(block, unweighed(builder, block, signed(builder, block)))
    assert (builder.chain.head_hash, builder.chain.governed) == (before, False)


def test_no_swarm_signs_twice(builder: ChainBuilder) -> None:
    """A certificate has one bit per signer, so a second signature cannot be added."""
    block = supported(builder, *OTHERS)
    mine = signatures(builder, block, ["beta"])[swarm("beta")]
    place = roots(builder.chain).position(swarm("beta"))
    assert place is not None
    with pytest.raises(DecodeError, match="bitmap does not match"):
        builder.chain.append(block, make_certificate(core(builder, block), [place], [mine] * 3, 4))


def test_departed_member_cannot_sign_and_is_not_counted(builder: ChainBuilder) -> None:
    builder.order(builder.leave("delta"))
    block = supported(builder, "beta", "gamma")
    assert roots(builder.chain).position(swarm("delta")) is None
    assert len(roots(builder.chain)) == 3
    gone = of_before(*OTHERS)  # the old signer set: delta's index now belongs to another, or to none
    with pytest.raises(RemoteError):
        builder.chain.append(block, certificate(builder, block, *OTHERS, voters=roots(gone.chain)))
    builder.chain.append(block, certificate(builder, block, CREATOR, "beta", "gamma"))


@pytest.mark.parametrize(
    ("certify", "why"),
    [
        pytest.param(lambda r, b: r.proof(b), "bitmap|bad signature", id="by the creator's queen"),
        pytest.param(lambda r, b: r.proof(b, root(CREATOR)), "bitmap|bad signature", id="by its root key alone"),
    ],
)
def test_creator_cannot_take_over_alone(
    builder: ChainBuilder, certify: Callable[[ChainBuilder, bytes], bytes], why: str
) -> None:
    block = supported(builder, *OTHERS)
    with pytest.raises(RemoteError, match=why):
        builder.chain.append(block, certify(builder, block))
    with pytest.raises(RemoteError):
        builder.chain.propose([takeover(*supports(builder, *OTHERS).values())], builder.now_ms, queen(CREATOR))


def test_root_keys_certify_nothing_else(builder: ChainBuilder) -> None:
    block = builder.block(builder.leave("delta"))
    with pytest.raises(RemoteError):
        builder.chain.append(block, certificate(builder, block, *OTHERS))


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        pytest.param({"parent_hash": bytes(32)}, "does not extend", id="another parent"),
        pytest.param({"height": 6}, "certificate is from epoch 6", id="the height before"),
        pytest.param({"height": 3}, "bitmap does not match", id="a height at which others were members"),
        pytest.param({"height": 99}, "does not extend", id="a height to come"),
        pytest.param({"epoch": 0}, "does not extend", id="another epoch"),
        pytest.param({"prev_state_hash": bytes(32)}, "previous state hash does not match", id="another state"),
    ],
)
def test_a_takeover_block_must_extend_this_chain(
    builder: ChainBuilder, changes: dict[str, int | bytes], why: str
) -> None:
    says = cbor.decode_as(supported(builder, *OTHERS), Block)
    block = builder.block(*says.txs, **{"time_ms": says.time_ms, **changes})
    with pytest.raises(RemoteError, match=why):
        builder.chain.append(block, certificate(builder, block, *OTHERS))


def test_a_takeover_must_be_alone_in_its_block(builder: ChainBuilder) -> None:
    tx = takeover(*(raw for _, raw in sorted(supports(builder, *OTHERS).items())))
    for others in ([tx, builder.bump("beta", 2)], [builder.bump(CREATOR, 2), tx]):
        block = builder.block(*others)
        with raises(ProtocolViolation, "TAKEOVER", "only transaction", offence=Offence.CHAIN):
            builder.chain.append(block, certificate(builder, block, *OTHERS))


def takeover(*raws: bytes) -> bytes:
    return encode_tx(TakeoverTx(raws))


def statement(builder: ChainBuilder, name: str, signer: SigningKey | None = None, **changes: object) -> bytes:
    says = {"federation": builder.federation, "swarm": swarm(name), "term": 1, **changes}
    body = cbor.encode_struct(SupportStatement(**says))  # type: ignore[arg-type]
    return cose.seal(ContentType.SUPPORT, body, signer or queen(name), builder.federation)


@pytest.mark.parametrize(
    ("raw", "why"),
    [
        pytest.param(lambda r: statement(r, "beta", queen("gamma")), "not signed by the member's queen", id="forged"),
        pytest.param(
            lambda r: statement(r, "beta", root("beta")), "not signed by the member's queen", id="by a root key"
        ),
        pytest.param(
            lambda r: statement(r, "beta", term=2), "not signed by the member's queen", id="of a term to come"
        ),
        pytest.param(lambda r: statement(r, "gamma"), "not signed by the member's queen", id="of a term that ended"),
        pytest.param(lambda r: statement(r, "eve"), "without voting weight", id="of a learner"),
        pytest.param(lambda r: statement(r, "zeta"), "not signed by the member's queen", id="of a stranger"),
        pytest.param(lambda r: statement(r, "delta"), "not signed by the member's queen", id="of one who left"),
        pytest.param(lambda r: statement(r, "beta", federation=bytes(32)), "another federation", id="for others"),
    ],
)
def test_invalid_support_is_refused(builder: ChainBuilder, raw: Callable[[ChainBuilder], bytes], why: str) -> None:
    builder.order(builder.approve("eve"))
    builder.order(builder.bump("gamma", 2))
    builder.order(builder.leave("delta"))
    with pytest.raises(RemoteError, match=why):
        builder.check(takeover(raw(builder)))


def test_supporters_must_be_sorted_and_unique(builder: ChainBuilder) -> None:
    beta, gamma = (raw for _, raw in sorted(supports(builder, "beta", "gamma").items()))
    builder.check(takeover(beta, gamma))
    for wrong in ((gamma, beta), (beta, beta)):
        with pytest.raises(ProtocolViolation, match="unique and sorted"):
            builder.check(takeover(*wrong))
    with pytest.raises(DecodeError):
        builder.check(takeover())


def test_a_takeover_is_not_drafted_from_an_invalid_support(builder: ChainBuilder) -> None:
    with pytest.raises(BadSignature):
        draft_takeover(builder.chain, {swarm("beta"): statement(builder, "beta", term=2)})


def test_a_second_takeover_is_refused(builder: ChainBuilder) -> None:
    block = supported(builder, *OTHERS)
    builder.chain.append(block, certificate(builder, block, *OTHERS))
    with pytest.raises(Stale, match="already been transferred"):
        draft_takeover(builder.chain, supports(builder, *OTHERS))
