"""A new term without a quorum: one of two voters restores the other, and a single voter restores itself."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from consensus.blocks import TermBumpTx, block_hash, decode_tx, make_certificate, restore_tx, sign_core, term_bump_tx
from consensus.governance.state import RESTORED_ALONE, RESTORED_MEMBERS
from consensus.membership import MemberState
from tests.support.chain_builder import ChainBuilder, certificate, queen, root, swarm
from tests.support.replica_group import governed_builder
from tests.support.replica_harness import ReplicaHarness
from wire import cbor
from wire.errors import Equivocation, ProtocolViolation, RemoteError
from wire.keys import SigningKey
from wire.types import ContentType, MessageType


def restore(builder: ChainBuilder, name: str = "beta", term: int = 2) -> bytes:
    bump = decode_tx(builder.bump(name, term))
    assert isinstance(bump, TermBumpTx)
    return restore_tx(bump)


def test_one_of_two_members_can_restore_the_other() -> None:
    builder = governed_builder(["alpha", "beta"])
    block, proof = builder.order(restore(builder))
    member = builder.chain.member(swarm("beta"))
    assert member is not None
    assert (member.term, member.queen_key, member.state) == (2, queen("beta", 2).public, MemberState.ACTIVE)
    assert builder.chain.standing.protocol_version == RESTORED_MEMBERS, "who does not know this rule is told so"
    assert not builder.chain.append(block, proof), "the same block again"


def test_a_restore_can_be_repeated_and_keeps_the_protocol_version() -> None:
    builder = governed_builder(["alpha", "beta"])
    builder.order(restore(builder))
    builder.order(restore(builder, term=3))
    assert builder.chain.standing.protocol_version == RESTORED_MEMBERS


def test_swarm_cannot_be_restored_by_its_own_queen() -> None:
    builder = governed_builder(["alpha", "beta"])
    with pytest.raises(RemoteError):
        builder.chain.propose([restore(builder)], builder.now_ms, queen("beta", 2))


def test_root_key_restores_the_only_voter() -> None:
    builder = governed_builder(["alpha"])
    builder.now_ms += 1000
    block, proof = builder.chain.propose([restore(builder, "alpha")], builder.now_ms, root("alpha"))
    assert builder.chain.append(block, proof)
    assert builder.chain.queen_key(swarm("alpha"), 2) == queen("alpha", 2).public
    assert [voter.key for voter in builder.chain.validators().validators] == [queen("alpha", 2).public]
    assert builder.chain.standing.protocol_version == RESTORED_ALONE, "who does not know this rule is told so"


def test_only_the_single_member_of_a_federation_may_decide_alone() -> None:
    assert governed_builder(["alpha"]).chain.decides_alone(swarm("alpha"))
    assert not governed_builder(["alpha", "beta"]).chain.decides_alone(swarm("alpha"))
    early = ChainBuilder()
    assert early.chain.decides_alone(early.chain.creator.swarm)
    early.order(early.join("beta"))
    assert not early.chain.decides_alone(early.chain.creator.swarm), "others may know more of the chain"


@pytest.mark.parametrize("key", [queen("alpha"), queen("alpha", 2), root("beta")], ids=["old", "new", "another root"])
def test_other_keys_cannot_restore_the_only_voter(key: SigningKey) -> None:
    """Only the root key restores a sole voter. If the new queen key could, its thief could rewrite history."""
    builder = governed_builder(["alpha"])
    with pytest.raises(RemoteError):
        builder.chain.propose([restore(builder, "alpha")], builder.now_ms + 1000, key)


def test_a_chain_accepts_one_of_two_homes_with_the_same_root_key() -> None:
    """Two homes with one root key start the same term with different queen keys. The chain accepts only one."""
    builder = governed_builder(["alpha"])
    other = certificate(builder.federation, "alpha", 2, queen_key=queen("alpha", 9).public)
    bump = decode_tx(term_bump_tx(builder.federation, other, queen("alpha", 9), 0, bytes(32)))
    assert isinstance(bump, TermBumpTx)
    made = [
        builder.chain.propose([tx], builder.now_ms + 1000, root("alpha"))
        for tx in (restore(builder, "alpha"), restore_tx(bump))
    ]
    builder.chain.append(*made[0])
    with pytest.raises(Equivocation):
        builder.chain.append(*made[1])
    with pytest.raises(RemoteError, match="term"):
        builder.chain.propose([restore_tx(bump)], builder.now_ms + 2000, root("alpha"))
    assert builder.chain.queen_key(swarm("alpha"), 2) == queen("alpha", 2).public


def test_a_root_key_decides_nothing_else() -> None:
    builder = governed_builder(["alpha"])
    with pytest.raises(RemoteError):
        builder.chain.propose([builder.join("beta")], builder.now_ms + 1000, root("alpha"))
    with pytest.raises(RemoteError):
        builder.chain.propose([builder.bump("alpha", 2)], builder.now_ms + 1000, root("alpha"))


@pytest.mark.parametrize(
    ("refused", "why"),
    [
        pytest.param(lambda: _order(["alpha", "beta", "gamma"]), "exactly two voters", id="of three, two decide"),
        pytest.param(lambda: _order(["alpha", "beta"], "gamma"), "exactly two voters", id="a stranger"),
        pytest.param(
            lambda: _order(["alpha", "beta"], beside=True), "must be the only transaction", id="with something else"
        ),
    ],
)
def test_other_kinds_of_restore_by_one_member_are_refused(refused: Callable[[], object], why: str) -> None:
    with pytest.raises(ProtocolViolation, match=why):
        refused()


def _order(names: list[str], who: str = "beta", *, beside: bool = False) -> None:
    builder = governed_builder(names)
    block = builder.chain._block(
        [restore(builder, who), *([builder.leave("beta")] if beside else [])], builder.now_ms
    )
    raw = cbor.encode_struct(block)
    core = builder.chain.core(block_hash(raw), view=0)
    proof = make_certificate(core, [0], [sign_core(core, queen("alpha"), ContentType.TAKEOVER)], 1)
    builder.chain.append(raw, proof)


def test_a_restore_is_refused_in_ordinary_consensus() -> None:
    harness = ReplicaHarness(builder=governed_builder(["alpha", "beta"]), size=2)
    tx = restore(harness.builder)
    with pytest.raises(ProtocolViolation, match="by a single member"):
        harness.replica.submit(tx, harness.now, harness.wall_ms)
    harness.hear(MessageType.PRE_PREPARE, harness.pre_prepare(harness.block(txs=(tx,))))
    assert harness.blamed
    assert not harness.voted(MessageType.PREPARE)


def test_one_of_two_voters_decides_nothing_else_alone() -> None:
    builder = governed_builder(["alpha", "beta"])
    with pytest.raises(ProtocolViolation, match="requires consensus"):
        builder.chain.propose([builder.leave("beta")], builder.now_ms, queen("alpha"))
