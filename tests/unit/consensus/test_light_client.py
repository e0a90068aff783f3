"""A light client follows the membership by the last block of each epoch, and believes only what was certified."""

from __future__ import annotations

import pytest

from consensus import snapshot
from consensus.light_client import LightClient
from tests.support.chain_builder import ChainBuilder, queen, swarm
from tests.support.outcomes import raises
from tests.support.replica_harness import ReplicaHarness
from wire.errors import Offence, ProtocolViolation, RemoteError

ROOM = 1 << 20


@pytest.fixture
def builder() -> ChainBuilder:
    """Beta and gamma have joined, and beta has left again."""
    builder = ChainBuilder()
    builder.order(builder.join("beta"))
    builder.order(builder.join("gamma"))
    builder.order(builder.leave("beta"))
    return builder


def follow(builder: ChainBuilder, epochs: int | None = None) -> LightClient:
    client = LightClient.from_genesis(builder.chain.genesis.raw)
    for record in builder.chain.epoch_ends(0, ROOM)[:epochs]:
        client = client.after(record)
    return client


def names(client: LightClient) -> set[str]:
    return {member.name for member in client.members()}


def test_light_client_knows_the_members_of_each_epoch(builder: ChainBuilder) -> None:
    assert [names(follow(builder, epochs)) for epochs in range(4)] == [
        {"alpha"},
        {"alpha", "beta"},
        {"alpha", "beta", "gamma"},
        {"alpha", "gamma"},
    ]


def test_chain_serves_at_least_one_epoch_end_from_the_requested_epoch(builder: ChainBuilder) -> None:
    ends = builder.chain.epoch_ends(0, ROOM)
    assert builder.chain.epoch_ends(1, ROOM) == ends[1:]
    assert builder.chain.epoch_ends(1, 1) == ends[1:2]
    assert builder.chain.epoch_ends(builder.chain.epoch, ROOM) == []


def test_a_restored_client_resumes_where_it_was_saved(builder: ChainBuilder) -> None:
    client = LightClient.restored(follow(builder, 2).saved())
    (last,) = builder.chain.epoch_ends(client.epoch, ROOM)
    assert names(client) == {"alpha", "beta", "gamma"}
    assert names(client.after(last)) == {"alpha", "gamma"}


def test_a_damaged_file_is_refused(builder: ChainBuilder) -> None:
    with pytest.raises(RemoteError):
        LightClient.restored(follow(builder).saved()[:-1])


def test_an_earlier_block_does_not_bring_a_member_back(builder: ChainBuilder) -> None:
    client = follow(builder)
    assert client.after(builder.chain.epoch_ends(0, ROOM)[0]) is client


def test_a_block_that_no_validator_signed_is_refused(builder: ChainBuilder) -> None:
    first = builder.chain.epoch_ends(0, ROOM)[0]
    with pytest.raises(RemoteError):
        follow(builder, 0).after(first._replace(certificate=builder.proof(first.block, queen("beta"))))


def test_a_certificate_of_another_block_is_refused(builder: ChainBuilder) -> None:
    first = builder.chain.epoch_ends(0, ROOM)[0]
    with raises(ProtocolViolation, "certificate is for", "different block", offence=Offence.CHAIN):
        follow(builder, 0).after(first._replace(certificate=builder.proof(first.block, block_hash=bytes(32))))


def test_a_snapshot_that_the_block_does_not_name_is_refused(builder: ChainBuilder) -> None:
    first, second, _ = builder.chain.epoch_ends(0, ROOM)
    with raises(ProtocolViolation, "certified state hash", offence=Offence.CHAIN):
        follow(builder, 1).after(second._replace(state=first.state))


def test_a_certified_block_that_ends_no_epoch_is_refused(harness: ReplicaHarness) -> None:
    chain = harness.chain
    client = LightClient(chain.genesis, chain.state)
    harness.append(harness.ballots()[0])
    record = chain.records()[-1]._replace(state=snapshot.encode(client.state, whole=False))
    with raises(ProtocolViolation, "not end an epoch", offence=Offence.CHAIN):
        client.after(record)


def test_reused_name_lists_all_of_its_holders(builder: ChainBuilder) -> None:
    builder.order(builder.join("delta", name="beta"))
    membership = builder.chain.state.membership
    assert {member.swarm for member in membership.ever_called("beta")} == {swarm("beta"), swarm("delta")}
    assert membership.ever_called("nobody") == ()
