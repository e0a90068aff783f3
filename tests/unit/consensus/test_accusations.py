"""Accusations: who may accuse, when an accusation counts, and when a swarm is suspended."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext

import pytest

from consensus import succession
from consensus.accusations import open_accusation, open_certificate, seal_accusation
from consensus.blocks import SuspendTx, encode_tx
from consensus.membership import MemberState
from tests.support.chain_builder import queen
from tests.support.replica_harness import ReplicaHarness, accusation
from wire import keys
from wire.errors import RemoteError, Stale
from wire.types import MessageType


def test_accusation_round_trips_to_the_same_bytes(harness: ReplicaHarness) -> None:
    raw = accusation(harness, harness.order[0], harness.order[1])
    body = open_accusation(raw, harness.chain.validators(), harness.federation, keys.verify)
    assert seal_accusation(body, queen(harness.order[0])) == raw


@pytest.mark.parametrize(
    ("make", "why"),
    [
        pytest.param(
            lambda c, a, b: accusation(c, a, b, federation=bytes(32)), "another federation", id="federation"
        ),
        pytest.param(lambda c, a, b: accusation(c, a, b, epoch=99), "from epoch 99", id="epoch"),
        pytest.param(lambda c, a, b: accusation(c, a, b, signer=b), "not signed by a voter's queen", id="signer"),
        pytest.param(lambda c, a, b: accusation(c, "eve", b), "not signed by a voter's queen", id="stranger"),
        pytest.param(lambda c, a, b: accusation(c, a, a), "must be against another voter", id="itself"),
        pytest.param(lambda c, a, b: accusation(c, a, "eve"), "must be against another voter", id="nobody"),
        pytest.param(lambda c, a, b: accusation(c, a, b, term=2), "voter's current term", id="term"),
    ],
)
def test_invalid_accusation_is_refused(make: Callable[[ReplicaHarness, str, str], bytes], why: str) -> None:
    harness = ReplicaHarness()
    raw = make(harness, harness.order[0], harness.order[1])
    with pytest.raises(RemoteError, match=why):
        open_accusation(raw, harness.chain.validators(), harness.federation, keys.verify)


def test_failure_certificate_needs_a_majority_of_the_others_and_one_charge(harness: ReplicaHarness) -> None:
    one, two, three, gone = harness.order
    voters = harness.chain.validators()

    def opened(*raws: bytes) -> int:
        return len(open_certificate(raws, voters, harness.federation, keys.verify))

    assert opened(accusation(harness, one, gone), accusation(harness, two, gone)) == 2
    for raws in (
        [accusation(harness, one, gone)],
        [accusation(harness, one, gone), accusation(harness, one, gone, seq=1)],
        [
            accusation(harness, one, gone),
            accusation(harness, two, gone, incarnation=1),
            accusation(harness, three, gone),
        ],
    ):
        with pytest.raises(RemoteError):
            opened(*raws)


@pytest.mark.parametrize(
    ("made", "why"),
    [
        pytest.param(0, "", id="now"),
        pytest.param(succession.CLOCKS_APART_MS + 1, "in the future", id="ahead"),
        pytest.param(-succession.ACCUSED_FOR_MS, "too old", id="old"),
    ],
)
def test_a_suspension_is_valid_only_with_recent_accusations(harness: ReplicaHarness, made: int, why: str) -> None:
    one, two, _, gone = harness.order
    raws = tuple(accusation(harness, who, gone, made_ms=harness.wall_ms + made) for who in (one, two))
    tx = encode_tx(SuspendTx(raws))
    if why:
        with pytest.raises(RemoteError, match=why):
            harness.check(tx)
        return
    harness.check(tx)
    harness.append(tx)
    member = harness.member(gone)
    assert member.state is MemberState.SUSPENDED


def test_nobody_is_suspended_twice_in_a_block(harness: ReplicaHarness) -> None:
    one, two, three, gone = harness.order
    pairs = ((one, two), (two, three))
    txs = [encode_tx(SuspendTx(tuple(accusation(harness, who, gone) for who in pair))) for pair in pairs]
    with pytest.raises(RemoteError, match="not currently a voter"):
        harness.append(*txs)


@pytest.mark.parametrize(("accused", "helps"), [(1, False), (3, True)], ids=["itself", "another"])
def test_a_replica_orders_any_suspension_but_its_own(accused: int, helps: bool) -> None:
    harness = ReplicaHarness(at=1)
    tx = encode_tx(SuspendTx(tuple(accusation(harness, who, harness.order[accused]) for who in harness.order[::2])))
    with nullcontext() if helps else pytest.raises(Stale, match="online again"):
        harness.submit(tx)
    harness.offer(harness.block(1, tx))
    assert (bool(harness.voted(MessageType.PREPARE)), harness.blamed) == (helps, "")
