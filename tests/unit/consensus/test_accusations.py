"""Accusations: who may accuse, when an accusation counts, and when a swarm is suspended."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from consensus import succession
from consensus.accusations import Accusation, open_accusation, open_certificate
from consensus.blocks import SuspendTx, encode_tx
from consensus.membership import MemberState
from tests.support.chain_builder import queen, swarm
from tests.support.replica_harness import ReplicaHarness
from wire import cbor, cose, keys
from wire.errors import RemoteError
from wire.types import ContentType


def said(harness: ReplicaHarness, accuser: str, accused: str, signer: str = "", **changed: object) -> bytes:
    body = Accusation(
        federation=harness.federation,
        epoch=harness.chain.epoch,
        accuser=swarm(accuser),
        accused=swarm(accused),
        term=1,
        incarnation=0,
        seq=0,
        head=bytes(32),
        made_ms=harness.wall_ms,
    )
    said_so = cbor.encode_struct(replace(body, **changed))
    return cose.seal(ContentType.ACCUSE, said_so, queen(signer or accuser), harness.federation)


@pytest.mark.parametrize(
    ("make", "why"),
    [
        pytest.param(lambda c, a, b: said(c, a, b, federation=bytes(32)), "another federation", id="federation"),
        pytest.param(lambda c, a, b: said(c, a, b, epoch=99), "of epoch 99", id="epoch"),
        pytest.param(lambda c, a, b: said(c, a, b, signer=b), "no voting queen signed", id="signer"),
        pytest.param(lambda c, a, b: said(c, "eve", b), "no voting queen signed", id="stranger"),
        pytest.param(lambda c, a, b: said(c, a, a), "against the accuser itself", id="itself"),
        pytest.param(lambda c, a, b: said(c, a, "eve"), "itself, or against a non-voter", id="nobody"),
        pytest.param(lambda c, a, b: said(c, a, b, term=2), "of this term", id="term"),
    ],
)
def test_an_accusation_is_refused(make: Callable[[ReplicaHarness, str, str], bytes], why: str) -> None:
    harness = ReplicaHarness(4)
    raw = make(harness, harness.order[0], harness.order[1])
    with pytest.raises(RemoteError, match=why):
        open_accusation(raw, harness.chain.validators(), harness.federation, keys.verify)


def test_a_certificate_takes_more_than_half_of_the_others_and_one_charge() -> None:
    harness = ReplicaHarness(4)
    one, two, three, gone = harness.order
    voters = harness.chain.validators()

    def opened(*raws: bytes) -> int:
        return len(open_certificate(raws, voters, harness.federation, keys.verify))

    assert opened(said(harness, one, gone), said(harness, two, gone)) == 2
    for raws in (
        [said(harness, one, gone)],
        [said(harness, one, gone), said(harness, one, gone, seq=1)],
        [said(harness, one, gone), said(harness, two, gone, incarnation=1), said(harness, three, gone)],
    ):
        with pytest.raises(RemoteError):
            opened(*raws)


@pytest.mark.parametrize(
    ("made", "why"),
    [
        pytest.param(0, "", id="now"),
        pytest.param(succession.CLOCKS_APART_MS + 1, "from the future", id="ahead"),
        pytest.param(-succession.ACCUSED_FOR_MS, "too old", id="old"),
    ],
)
def test_a_suspension_counts_for_a_while(made: int, why: str) -> None:
    harness = ReplicaHarness(4)
    one, two, _, gone = harness.order
    raws = tuple(said(harness, who, gone, made_ms=harness.wall_ms + made) for who in (one, two))
    tx = encode_tx(SuspendTx(raws))
    if why:
        with pytest.raises(RemoteError, match=why):
            harness.chain.check_transaction(tx, harness.wall_ms)
        return
    harness.chain.check_transaction(tx, harness.wall_ms)
    block = harness.block(1, tx)
    harness.grow(block)
    member = harness.chain.member(swarm(gone))
    assert member is not None
    assert member.state is MemberState.SUSPENDED


def test_nobody_is_suspended_twice_in_a_block() -> None:
    harness = ReplicaHarness(4)
    one, two, three, gone = harness.order
    pairs = ((one, two), (two, three))
    txs = [encode_tx(SuspendTx(tuple(said(harness, who, gone) for who in pair))) for pair in pairs]
    with pytest.raises(RemoteError, match="no weight"):
        harness.grow(harness.block(1, *txs))
