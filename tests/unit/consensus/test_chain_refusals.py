"""The chain refuses invalid blocks and certificates, each with its own message."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise

import pytest

from consensus.blocks import MAX_BLOCK, Core, block_hash, make_certificate, open_certificate, sign_core
from consensus.chain import Chain
from consensus.tickets import Anchor
from tests.support.chain_builder import CREATED_MS, ChainBuilder, queen, swarm
from tests.support.outcomes import raises
from wire import cbor, keys
from wire.errors import BadSignature, DecodeError, Equivocation, Offence, ProtocolViolation, RemoteError
from wire.ids import sha256

Judge = Callable[[ChainBuilder], tuple[bytes, bytes]]


@pytest.fixture
def builder() -> ChainBuilder:
    builder = ChainBuilder()
    builder.order(builder.join("beta"))
    builder.order(builder.promote("beta"))
    return builder


def proven(builder: ChainBuilder, raw: bytes) -> tuple[bytes, bytes]:
    return raw, builder.proof(raw)


def with_proof(
    builder: ChainBuilder, signer: keys.SigningKey | None = None, **changes: object
) -> tuple[bytes, bytes]:
    raw = builder.block(builder.join("gamma"))
    return raw, builder.proof(raw, signer, **changes)


def with_bitmap(builder: ChainBuilder, signers: bytes, signatures: int = 1) -> tuple[bytes, bytes]:
    raw, proof = with_proof(builder)
    core, _, made = cbor.decode(proof)  # type: ignore[misc]
    return raw, cbor.encode([core, signers, made * signatures])


def far(builder: ChainBuilder, **changes: object) -> tuple[bytes, bytes]:
    return proven(builder, builder.block(builder.join("gamma"), **changes))


def forged_bump(builder: ChainBuilder) -> tuple[bytes, bytes]:
    """A block with a new term of beta, certified by beta's new queen as if beta governed."""
    raw = builder.block(builder.bump("beta", 2))
    return raw, builder.proof(raw, queen("beta", 2))


@pytest.mark.parametrize(
    ("judge", "why"),
    [
        pytest.param(lambda r: far(r, height=4), "does not extend the head", id="a height is missing"),
        pytest.param(lambda r: far(r, parent_hash=bytes(32)), "does not extend the head", id="another parent"),
        pytest.param(lambda r: far(r, epoch=1), "does not extend the head", id="another epoch"),
        pytest.param(lambda r: far(r, time_ms=r.now_ms), "timestamp is not later", id="the same time"),
        pytest.param(lambda r: far(r, time_ms=0), "timestamp is not later", id="an earlier time"),
        pytest.param(
            lambda r: far(r, prev_state_hash=bytes(32)), "previous state hash does not match", id="another membership"
        ),
        pytest.param(lambda r: proven(r, r.block()), "block is empty", id="no transaction"),
        pytest.param(lambda r: (r.block(r.join("gamma"), height=0), b""), "`int` >= 1", id="height 0"),
        pytest.param(lambda r: proven(r, r.block(b"\xff")), "not CBOR", id="a transaction that is none"),
        pytest.param(lambda r: proven(r, r.block(r.join("beta"))), "a member already", id="a refused transaction"),
        pytest.param(
            lambda r: proven(r, r.block(r.join("gamma"), r.join("gamma"))), "a member already", id="one thing twice"
        ),
        pytest.param(lambda r: (b"", b""), "not CBOR", id="no block"),
        pytest.param(lambda r: (bytes(MAX_BLOCK + 1), b""), "are allowed", id="a block that is too large"),
        pytest.param(lambda r: with_proof(r, queen("beta")), "bad signature", id="certified by another member"),
        pytest.param(lambda r: with_proof(r, federation=bytes(32)), "another federation", id="another federation's"),
        pytest.param(
            lambda r: with_proof(r, height=9), "certificate is for a different block", id="names another height"
        ),
        pytest.param(lambda r: with_proof(r, epoch=9), "certificate is from epoch 9", id="names another epoch"),
        pytest.param(
            lambda r: with_proof(r, block_hash=bytes(32)),
            "certificate is for a different block",
            id="names another hash",
        ),
        pytest.param(lambda r: with_bitmap(r, b"\x02"), "bitmap does not match", id="a signer beyond the set"),
        pytest.param(lambda r: with_bitmap(r, b"\x00"), "bitmap does not match", id="no signer"),
        pytest.param(lambda r: with_bitmap(r, b"\x01\x00"), "bitmap does not match", id="a bitmap that is too long"),
        pytest.param(lambda r: with_bitmap(r, b"\x01", 2), "bitmap does not match", id="a signature too many"),
        pytest.param(forged_bump, "bad signature", id="another member's new queen"),
    ],
)
def test_invalid_block_is_refused(builder: ChainBuilder, judge: Judge, why: str) -> None:
    raw, proof = judge(builder)
    before = (builder.chain.height, builder.chain.head_hash, builder.chain.state_hash)
    with pytest.raises(RemoteError, match=why):
        builder.chain.append(raw, proof)
    assert (builder.chain.height, builder.chain.head_hash, builder.chain.state_hash) == before


def test_appending_a_known_block_changes_nothing(builder: ChainBuilder) -> None:
    for raw, proof in builder.chain.all_blocks():
        assert not builder.chain.append(raw, proof)
    assert builder.chain.height == 2


def test_two_certified_blocks_of_one_height_are_a_fork_of_the_chain() -> None:
    ours, theirs = ChainBuilder(), ChainBuilder()
    for builder, name in ((ours, "beta"), (theirs, "gamma")):
        builder.order(builder.join(name))
        builder.order(builder.join("delta"))
    [_, other] = theirs.chain.all_blocks()
    with raises(ProtocolViolation, "certificate is for", "different block", offence=Offence.CHAIN):
        ours.chain.append(other[0], ours.chain.all_blocks()[1][1])
    with raises(Equivocation, "two different blocks", "height 2"):
        ours.chain.append(*other)
    assert ours.chain.member_by_name("beta") is not None


def counted(builder: ChainBuilder) -> tuple[Chain, list[bytes]]:
    """Return a copy of the chain, and a list that records each message whose signature the copy verifies."""
    checked: list[bytes] = []

    def verify(public: bytes, message: bytes, signature: bytes) -> bool:
        checked.append(message)
        return keys.verify(public, message, signature)

    chain = Chain(builder.chain.genesis, verify)
    for raw, proof in builder.chain.all_blocks():
        chain.append(raw, proof)
    checked.clear()
    return chain, checked


def test_a_forged_block_for_a_past_height_does_not_replay_the_chain(builder: ChainBuilder) -> None:
    """Any peer can send a forged block for a past height, so rejecting it must not replay the whole chain."""
    for name in ("gamma", "delta", "epsilon"):
        builder.order(builder.join(name))
    chain, checked = counted(builder)
    raw, _ = builder.chain.blocks(chain.height, 0)[0]
    lie = cbor.encode([chain.height, chain.epoch - 1, bytes(32), CREATED_MS, bytes(32), [builder.join("eve")]])
    with pytest.raises(BadSignature):
        chain.append(lie, builder.proof(lie, queen("eve")))
    assert len(checked) == 1
    assert not chain.append(raw, b"")


def test_an_uncertified_block_is_refused_before_its_transactions_are_verified(builder: ChainBuilder) -> None:
    chain, checked = counted(builder)
    raw = builder.block(*(builder.join(f"m{number}") for number in range(20)))
    with pytest.raises(BadSignature):
        chain.append(raw, builder.proof(raw, queen("eve")))
    assert len(checked) == 1


def test_a_creator_without_its_old_key_resumes_in_a_new_term(builder: ChainBuilder) -> None:
    builder.governor = queen("alpha", 2)
    with pytest.raises(BadSignature):
        builder.order(builder.join("gamma"))
    builder.order(builder.bump("alpha", 2))
    builder.order(builder.join("gamma", term=1))
    assert (builder.chain.creator.term, builder.chain.height) == (2, 4)
    builder.governor = queen("alpha")
    with pytest.raises(BadSignature):
        builder.order(builder.join("delta"))


def test_a_chain_answers_queries_about_members_keys_and_terms(builder: ChainBuilder) -> None:
    chain = builder.chain
    assert (chain.height, chain.epoch) == (2, 2)
    assert [m.name for m in chain.members()] == sorted(("alpha", "beta"), key=swarm)
    assert chain.state.membership.rule().members == 2
    assert chain.queen_key(swarm("eve"), 1) is None
    assert chain.queen_key(swarm("beta"), 2) is None
    assert chain.close_of(swarm("eve"), 1) is None
    assert chain.close_of(swarm("beta"), 1) is None


@pytest.mark.parametrize(
    ("start", "limit", "expected"),
    [
        pytest.param(1, 1 << 20, [1, 2, 3], id="all"),
        pytest.param(0, 1 << 20, [1, 2, 3], id="from before the first"),
        pytest.param(2, 1 << 20, [2, 3], id="from the middle"),
        pytest.param(4, 1 << 20, [], id="beyond the head"),
        pytest.param(1, 1, [1], id="at least one, however small the limit"),
    ],
)
def test_blocks_are_served_in_batches(builder: ChainBuilder, start: int, limit: int, expected: list[int]) -> None:
    builder.order(builder.join("gamma"))
    blocks = builder.chain.all_blocks()
    assert builder.chain.blocks(start, limit) == [blocks[height - 1] for height in expected]


def test_a_range_of_blocks_is_as_long_as_its_size_limit_allows(builder: ChainBuilder) -> None:
    builder.order(builder.join("gamma"))
    blocks = builder.chain.all_blocks()
    two = sum(len(block) + len(proof) for block, proof in blocks[:2])
    assert [len(builder.chain.blocks(1, limit)) for limit in (two - 1, two, two + 1)] == [1, 2, 2]


def test_time_advances_even_when_the_governors_clock_goes_back(builder: ChainBuilder) -> None:
    builder.now_ms = CREATED_MS - 1_000_000
    for term in (2, 3, 4):
        builder.order(builder.bump("beta", term))
    times = [cbor.decode(raw)[3] for raw, _ in builder.chain.all_blocks()]  # type: ignore[index]
    assert all(a < b for a, b in pairwise(times))


@pytest.mark.parametrize(
    ("height", "digest", "held"),
    [
        pytest.param(1, None, 2, id="the block is there"),
        pytest.param(2, None, 2, id="the block is the last one"),
        pytest.param(0, None, 2, id="the genesis"),
        pytest.param(1, bytes(32), 0, id="another block stands in its place"),
        pytest.param(2, bytes(32), 1, id="another block stands in its place, later"),
    ],
)
def test_chain_contains_the_block_that_the_ticket_names(
    builder: ChainBuilder, height: int, digest: bytes | None, held: int
) -> None:
    blocks = builder.chain.all_blocks()
    true = block_hash(blocks[height - 1][0]) if height else builder.federation
    chain = Chain(builder.chain.genesis, anchor=Anchor(height, height, digest or true))
    assert (chain.anchor_height, chain.anchored) == (height, height == 0)
    assert not chain.contradicted(0, builder.federation)
    assert chain.contradicted(0, sha256(b"another genesis"))
    for block in blocks[:held]:
        chain.append(*block)
    if held < len(blocks):
        with raises(ProtocolViolation, f"block {height} does", "anchor block", offence=Offence.CHAIN):
            chain.append(*blocks[held])
    assert chain.height == held
    assert chain.anchored == (held >= height)


def test_only_the_governor_proposes(builder: ChainBuilder) -> None:
    with pytest.raises(BadSignature):
        builder.chain.propose([builder.join("gamma")], builder.now_ms, queen("beta"))


def test_a_promotion_may_name_the_genesis() -> None:
    builder = ChainBuilder()
    promotion = builder.promote("beta")
    builder.order(builder.join("beta"))
    builder.order(promotion)
    assert builder.chain.member_by_name("beta") is not None


def test_the_genesis_is_height_zero() -> None:
    chain = ChainBuilder().chain
    assert (chain.height, chain.head_hash) == (0, chain.federation_id)
    assert Chain.from_genesis(chain.genesis.raw).state_hash == chain.state_hash


SIGNERS = [queen(f"v{n}") for n in range(10)]
CORE = Core(sha256(b"fed"), 3, 0, 3, block_hash(b"block"))


@pytest.mark.parametrize("chosen", [[0], [9], [0, 8, 9], list(range(10))], ids=str)
def test_certificate_of_many_validators_identifies_the_signers(chosen: list[int]) -> None:
    proof = make_certificate(CORE, chosen, [sign_core(CORE, SIGNERS[at]) for at in chosen], len(SIGNERS))
    validators = [signer.public for signer in SIGNERS]
    assert open_certificate(proof, validators, CORE.federation, keys.verify) == (CORE, chosen)
    with pytest.raises(DecodeError, match="bitmap does not match"):
        open_certificate(proof, validators[: chosen[-1]], CORE.federation, keys.verify)
    with pytest.raises(BadSignature):
        open_certificate(proof, validators[::-1], CORE.federation, keys.verify)


def test_invalid_block_is_reported_as_a_chain_offence(builder: ChainBuilder) -> None:
    with pytest.raises(ProtocolViolation) as caught:
        builder.chain.append(*far(builder, height=4))
    assert caught.value.offence == "chain"
