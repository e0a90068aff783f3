"""A new term that no quorum can order: of two that vote, one restores the other, and the only one itself."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from consensus.blocks import TermBumpTx, block_hash, decode_tx, make_certificate, restore_tx, sign_core, term_bump_tx
from consensus.governance.state import RESTORED_ALONE, RESTORED_MEMBERS
from consensus.membership import MemberState
from tests.support.council import governed_realm
from tests.support.realm import Realm, certificate, queen, root, swarm
from tests.support.replica_harness import Chamber
from wire import cbor
from wire.errors import Equivocation, ProtocolViolation, RemoteError
from wire.keys import SigningKey
from wire.types import ContentType, MessageType


def restore(realm: Realm, name: str = "beta", term: int = 2) -> bytes:
    bump = decode_tx(realm.bump(name, term))
    assert isinstance(bump, TermBumpTx)
    return restore_tx(bump)


def test_one_of_two_restores_the_other() -> None:
    realm = governed_realm(["alpha", "beta"])
    block, proof = realm.order(restore(realm))
    member = realm.chain.member(swarm("beta"))
    assert member is not None
    assert (member.term, member.queen_key, member.state) == (2, queen("beta", 2).public, MemberState.ACTIVE)
    assert realm.chain.standing.protocol_version == RESTORED_MEMBERS, "who does not know this rule is told so"
    assert not realm.chain.append(block, proof), "the same block again"


def test_it_changes_no_later_rules_and_happens_again() -> None:
    realm = governed_realm(["alpha", "beta"])
    realm.order(restore(realm))
    realm.order(restore(realm, term=3))
    assert realm.chain.standing.protocol_version == RESTORED_MEMBERS


def test_its_own_queen_does_not_restore_a_swarm() -> None:
    realm = governed_realm(["alpha", "beta"])
    with pytest.raises(RemoteError):
        realm.chain.propose([restore(realm)], realm.now_ms, queen("beta", 2))


def test_the_root_key_restores_the_only_one_that_votes() -> None:
    realm = governed_realm(["alpha"])
    realm.now_ms += 1000
    block, proof = realm.chain.propose([restore(realm, "alpha")], realm.now_ms, root("alpha"))
    assert realm.chain.append(block, proof)
    assert realm.chain.queen_key(swarm("alpha"), 2) == queen("alpha", 2).public
    assert [voter.key for voter in realm.chain.validators().validators] == [queen("alpha", 2).public]
    assert realm.chain.standing.protocol_version == RESTORED_ALONE, "who does not know this rule is told so"


def test_who_decides_alone() -> None:
    assert governed_realm(["alpha"]).chain.decides_alone(swarm("alpha"))
    assert not governed_realm(["alpha", "beta"]).chain.decides_alone(swarm("alpha"))
    early = Realm()
    assert early.chain.decides_alone(early.chain.creator.swarm)
    early.order(early.join("beta"))
    assert not early.chain.decides_alone(early.chain.creator.swarm), "others may know more of the chain"


@pytest.mark.parametrize("key", [queen("alpha"), queen("alpha", 2), root("beta")], ids=["old", "new", "another root"])
def test_no_other_key_restores_the_only_one_that_votes(key: SigningKey) -> None:
    """The key of the new queen neither: whoever steals one could write the past of a federation anew."""
    realm = governed_realm(["alpha"])
    with pytest.raises(RemoteError):
        realm.chain.propose([restore(realm, "alpha")], realm.now_ms + 1000, key)


def test_of_two_homes_with_one_root_key_a_chain_takes_one() -> None:
    """Both begin the same term, each with a queen of its own."""
    realm = governed_realm(["alpha"])
    other = certificate(realm.federation, "alpha", 2, queen_key=queen("alpha", 9).public)
    bump = decode_tx(term_bump_tx(realm.federation, other, queen("alpha", 9), 0, bytes(32)))
    assert isinstance(bump, TermBumpTx)
    made = [
        realm.chain.propose([tx], realm.now_ms + 1000, root("alpha"))
        for tx in (restore(realm, "alpha"), restore_tx(bump))
    ]
    realm.chain.append(*made[0])
    with pytest.raises(Equivocation):
        realm.chain.append(*made[1])
    with pytest.raises(RemoteError, match="term"):
        realm.chain.propose([restore_tx(bump)], realm.now_ms + 2000, root("alpha"))
    assert realm.chain.queen_key(swarm("alpha"), 2) == queen("alpha", 2).public


def test_a_root_key_decides_nothing_else() -> None:
    realm = governed_realm(["alpha"])
    with pytest.raises(RemoteError):
        realm.chain.propose([realm.join("beta")], realm.now_ms + 1000, root("alpha"))
    with pytest.raises(RemoteError):
        realm.chain.propose([realm.bump("alpha", 2)], realm.now_ms + 1000, root("alpha"))


@pytest.mark.parametrize(
    ("refused", "why"),
    [
        pytest.param(lambda: _order(["alpha", "beta", "gamma"]), "exactly two voters", id="of three, two decide"),
        pytest.param(lambda: _order(["alpha", "beta"], "gamma"), "exactly two voters", id="a stranger"),
        pytest.param(lambda: _order(["alpha", "beta"], beside=True), "beside other", id="with something else"),
    ],
)
def test_others_are_not_restored_alone(refused: Callable[[], object], why: str) -> None:
    with pytest.raises(ProtocolViolation, match=why):
        refused()


def _order(names: list[str], who: str = "beta", *, beside: bool = False) -> None:
    realm = governed_realm(names)
    block = realm.chain._block([restore(realm, who), *([realm.leave("beta")] if beside else [])], realm.now_ms)
    raw = cbor.encode_struct(block)
    core = realm.chain.core(block_hash(raw), view=0)
    proof = make_certificate(core, [0], [sign_core(core, queen("alpha"), ContentType.TAKEOVER)], 1)
    realm.chain.append(raw, proof)


def test_queens_do_not_agree_on_it() -> None:
    chamber = Chamber(realm=governed_realm(["alpha", "beta"]), size=2)
    tx = restore(chamber.realm)
    with pytest.raises(ProtocolViolation, match="by one member"):
        chamber.replica.submit(tx, chamber.now, chamber.wall_ms)
    chamber.hear(MessageType.PRE_PREPARE, chamber.pre_prepare(chamber.block(txs=(tx,))))
    assert chamber.blamed
    assert not chamber.voted(MessageType.PREPARE)


def test_of_two_nobody_decides_anything_else_alone() -> None:
    realm = governed_realm(["alpha", "beta"])
    with pytest.raises(ProtocolViolation, match="needs consensus"):
        realm.chain.propose([realm.leave("beta")], realm.now_ms, queen("alpha"))
