"""View changes at one replica: when it leaves a view, which VIEW_CHANGEs count, and which are offences."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from consensus.bft.effects import Blame, Effect, Fetch, Say, Serve, Store
from consensus.bft.messages import Phase, ViewChange, ViewChangeHeader
from tests.support.chain_builder import swarm
from tests.support.replica_harness import ReplicaHarness
from wire import cbor, cose
from wire.ids import ZERO_DIGEST, sha256
from wire.types import MessageType

PRE_PREPARE = MessageType.PRE_PREPARE
VIEW_CHANGE = MessageType.VIEW_CHANGE


def called(harness: ReplicaHarness) -> list[ViewChangeHeader]:
    """The VIEW_CHANGE that the replica just sent."""
    messages = [cbor.decode_as(body, ViewChange) for body in harness.says(VIEW_CHANGE)]
    return [cbor.decode_as(cose.parse(message.header).payload, ViewChangeHeader) for message in messages]


def test_undecided_view_is_abandoned_after_its_timeout(harness: ReplicaHarness) -> None:
    harness.submit(harness.proposal_tx())
    harness.tick(0.9)
    assert called(harness) == []
    effects = harness.tick(0.2)
    [header] = called(harness)
    assert (header.new_view, header.committed_height) == (1, harness.chain.height)
    assert (header.prepared_view, header.prepared_hash) == (-1, ZERO_DIGEST)
    assert [type(effect) for effect in effects if isinstance(effect, Store | Say)] == [Store, Say]
    assert (harness.replica.view, harness.replica.entered) == (1, False)


def test_a_view_is_not_left_while_there_is_nothing_to_decide(harness: ReplicaHarness) -> None:
    assert harness.replica.next_deadline(harness.now, harness.wall_ms) is None
    assert harness.tick(3600) == []


def test_view_change_includes_the_replicas_lock(harness: ReplicaHarness) -> None:
    block = harness.offer()
    harness.votes(Phase.PREPARE, harness.core(block))
    harness.tick(0.9)
    harness.tick(0.2)
    [header] = called(harness)
    assert (header.prepared_view, header.prepared_hash) == (0, sha256(block))
    assert cbor.decode_as(harness.says(VIEW_CHANGE)[0], ViewChange).block == block


@pytest.mark.parametrize(
    ("calls", "joins"),
    [
        pytest.param([3], None, id="one of four may lie"),
        pytest.param([3, 3], 3, id="two for one view"),
        pytest.param([5, 3], 3, id="two for two views: the smaller"),
        pytest.param([5, 3, 2], 2, id="the third for a smaller one yet"),
        pytest.param([1 << 62, 1 << 62], 1 << 62, id="however high"),
    ],
)
def test_a_replica_joins_the_lowest_view_that_a_weak_quorum_calls_for(
    harness: ReplicaHarness, calls: list[int], joins: int | None
) -> None:
    for view, name in zip(calls, harness.others, strict=False):
        harness.call(view, name)
    if joins is None:
        assert (harness.replica.view, harness.replica.entered) == (0, True)
    else:
        assert joins in [header.new_view for header in called(harness)] or harness.replica.view > joins
        assert harness.replica.view >= joins


def test_delayed_earlier_view_change_does_not_replace_a_later_one(harness: ReplicaHarness) -> None:
    first, second = harness.others[:2]
    for view in (7, 4):
        harness.call(view, first)
    harness.call(7, second)
    assert harness.replica.view == 7


def test_view_timeout_doubles_after_each_failed_view(harness: ReplicaHarness) -> None:
    harness.submit(harness.proposal_tx())
    for view, time in enumerate((1, 2, 4, 8, 16, 32, 60, 60), start=1):
        harness.tick(time - 0.001)
        assert harness.replica.view == view - 1
        harness.tick(0.001)
        assert harness.replica.view == view
        follow(harness)


def follow(harness: ReplicaHarness) -> None:
    """Send enough VIEW_CHANGEs for the replica's view that it may move on to the next one."""
    for name in harness.others[:2]:
        harness.call(harness.replica.view, name)


def test_a_replica_does_not_leave_a_view_that_no_quorum_has_joined(harness: ReplicaHarness) -> None:
    harness.time_out()
    for _ in range(3):
        harness.time_out()
        assert harness.replica.view == 1
    follow(harness)
    harness.time_out()
    assert harness.replica.view == 2


def test_view_change_is_resent_to_the_next_leader_and_to_all_with_backoff() -> None:
    """Retransmission is limited, since a VIEW_CHANGE may hold a block and every replica sends it to all."""
    harness = ReplicaHarness(at=2)
    harness.submit(harness.proposal_tx())
    harness.tick(0.9)
    harness.tick(0.1)
    [said] = harness.says(VIEW_CHANGE)
    heard = []
    for _ in range(9):
        harness.tick(0.5)
        heard += [say.to for say in harness.of(Say) if say.body == said]
    leader = swarm(harness.leader(1))
    assert heard == [None, leader, leader, None, *[leader] * 5]


def test_a_view_change_is_not_repeated_once_its_view_has_begun(harness: ReplicaHarness) -> None:
    """A replica stops repeating its VIEW_CHANGE once the view starts, since each repeat costs a NEW_VIEW."""
    harness.time_out()
    harness.call_with_two(1)
    [beginning] = harness.says(MessageType.NEW_VIEW)
    harness.tick(0.5)
    assert (harness.says(VIEW_CHANGE), harness.says(MessageType.NEW_VIEW)) == ([], [beginning])
    harness.met(harness.others[0])
    assert (harness.says(VIEW_CHANGE), harness.says(MessageType.NEW_VIEW)) == ([], [beginning])


def test_an_expired_transaction_triggers_no_view_change(harness: ReplicaHarness) -> None:
    harness.submit(harness.proposal_tx())
    harness.wall_ms += 8 * 24 * 3600 * 1000  # later than any deadline
    harness.tick(60)
    assert (harness.replica.view, harness.replica.pending) == (0, 0)


def test_own_view_change_received_from_a_peer_is_ignored(harness: ReplicaHarness) -> None:
    harness.call(3, harness.me)
    harness.call(3, harness.others[0])
    assert harness.replica.view == 0


Make = Callable[[ReplicaHarness], ViewChange]


def shows(**parts: Callable[[ReplicaHarness], bytes | None]) -> Make:
    """A VIEW_CHANGE with a lock. `parts` override its fields."""

    def make(c: ReplicaHarness) -> ViewChange:
        change = c.change(2, "beta", c.locked(c.block()))
        return msgspec.structs.replace(change, **{name: part(c) for name, part in parts.items()})

    return make


FORGED = [
    pytest.param(lambda c: c.change(2, "beta", federation=bytes(32)), "another federation", id="another federation"),
    pytest.param(lambda c: c.change(2, "beta", signer="eve"), "not from a validator", id="by a stranger"),
]
UNPROVEN = [
    pytest.param(
        shows(certificate=lambda c: None),
        "missing the certificate or block for its lock",
        id="a lock without certificate",
    ),
    pytest.param(
        shows(block=lambda c: None), "missing the certificate or block for its lock", id="a lock without block"
    ),
    pytest.param(shows(block=lambda c: c.block(2)), "does not match its lock", id="a lock with another block"),
    pytest.param(
        shows(certificate=lambda c: c.locked(c.block(2)).certificate),
        "block or view",
        id="certified is another block",
    ),
    pytest.param(
        shows(certificate=lambda c: c.locked(c.block(), 1).certificate),
        "block or view",
        id="certified is another view",
    ),
    pytest.param(
        shows(certificate=lambda c: c.certificate(Phase.COMMIT, c.core(c.block()))),
        "signature",
        id="COMMITs are no lock",
    ),
    pytest.param(
        lambda c: c.change(2, "beta", c.locked(c.block()), prepared_view=1),
        "block or view",
        id="a later view claimed",
    ),
    pytest.param(
        lambda c: c.change(2, "beta", c.locked(c.block(), 2)), "block or view", id="locked in the view it calls for"
    ),
    pytest.param(lambda c: c.change(2, "beta", c.locked(c.block(), 3)), "block or view", id="locked in a view after"),
]


def elsewhere(c: ReplicaHarness) -> bytes:
    """Return a PREPARE certificate for the right block and view, but for the wrong height."""
    return c.certificate(Phase.PREPARE, c.core(c.block(), height=c.height + 1))


UNPROVEN.append(pytest.param(shows(certificate=elsewhere), "block or view", id="certified is another height"))


def at_home(name: str = "alpha") -> ReplicaHarness:
    """A harness whose replica is that of `name`."""
    return ReplicaHarness(at=ReplicaHarness().order.index(name))


@pytest.mark.parametrize(
    ("change", "why"),
    [
        *FORGED,
        *UNPROVEN,
        pytest.param(
            lambda c: c.change(2, "beta", committed_hash=bytes(32)), "a different chain", id="over another block"
        ),
    ],
)
def test_an_invalid_view_change_is_blamed_and_never_counts(change: Make, why: str) -> None:
    harness = at_home()
    harness.hear(VIEW_CHANGE, cbor.encode_struct(change(harness)), "gamma")
    [blame] = harness.of(Blame)
    assert blame.swarm == swarm("gamma")
    assert why in blame.error.detail
    harness.call(2, "delta")
    assert harness.replica.view == 0


@pytest.mark.parametrize("blocks", [-1, 1])
@pytest.mark.parametrize(("change", "why"), [*FORGED, *UNPROVEN])
def test_an_invalid_view_change_from_another_height_is_blamed_and_never_counts(
    change: Make, why: str, blocks: int
) -> None:
    """A VIEW_CHANGE from another height must also prove its lock, because the lock is not checked again once the
    heights are equal.
    """
    harness, liar = at_home(), at_home("beta")
    (harness if blocks < 0 else liar).grow(harness.block(9))
    harness.hear(VIEW_CHANGE, cbor.encode_struct(change(liar)), "beta")
    assert why in harness.blamed
    harness.call(2, "delta")
    assert harness.replica.view == 0


@pytest.mark.parametrize(
    ("ahead", "answer"),
    [
        pytest.param(-1, lambda c: Serve(swarm("beta"), c.chain.height), id="behind"),
        pytest.param(1, lambda c: Fetch(swarm("beta")), id="ahead"),
    ],
)
def test_view_change_from_another_height_counts_and_blocks_are_exchanged(
    ahead: int, answer: Callable[[ReplicaHarness], Effect]
) -> None:
    harness, other = at_home(), at_home("beta")
    (harness if ahead < 0 else other).grow(harness.block(9))
    harness.hear(VIEW_CHANGE, cbor.encode_struct(other.change(2, "beta", other.locked(other.block()))), "beta")
    assert harness.effects == [answer(harness)]
    harness.call(2, "delta")
    assert harness.replica.view == 2


@pytest.mark.parametrize("signer", ["beta", "eve"])
@pytest.mark.parametrize(
    ("later", "answer"),
    [
        pytest.param(-1, lambda c: Serve(swarm("beta"), c.chain.height), id="an earlier epoch"),
        pytest.param(1, lambda c: Fetch(swarm("beta")), id="a later epoch"),
    ],
)
def test_view_change_from_another_epoch_starts_a_block_exchange(
    signer: str, later: int, answer: Callable[[ReplicaHarness], Effect]
) -> None:
    """A VIEW_CHANGE from another epoch only starts a block exchange, since its voters and keys may be unknown."""
    harness = at_home()
    change = harness.change(2, "beta", signer=signer, epoch=harness.chain.epoch + later)
    assert harness.hear(VIEW_CHANGE, cbor.encode_struct(change), "beta") == [answer(harness)]
