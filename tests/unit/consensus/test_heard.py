"""Peers show a queen its own earlier statements. Each is either known, no longer binding, or proof of lost data."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from consensus.bft.messages import CONTENT, MAX_HEARD, Phase, ViewChangeHeader
from consensus.blocks import Core, sign_core
from tests.support.chain_builder import queen, swarm
from tests.support.outcomes import raises
from tests.support.replica_harness import ReplicaHarness
from wire import cbor, cose
from wire.errors import BadSignature, ProtocolViolation
from wire.ids import sha256
from wire.types import ContentType, MessageType

OTHER = sha256(b"another block")
Says = Callable[[ReplicaHarness, bytes], bytes]


def voted(phase: Phase, **changes: object) -> Says:
    """Return a maker of a vote by the harness's queen. `changes` override fields of the vote."""

    def says(harness: ReplicaHarness, block: bytes) -> bytes:
        return envelope(harness, phase, harness.core(block, **changes), harness.me)  # type: ignore[arg-type]

    return says


def envelope(harness: ReplicaHarness, phase: Phase, core: Core, name: str, signer: str | None = None) -> bytes:
    signature = sign_core(core, queen(signer or name), CONTENT[phase])
    return cose.reassemble(CONTENT[phase], cbor.encode_struct(core), queen(name).public, signature).raw


def called(view: int, **changes: object) -> Says:
    """A VIEW_CHANGE of the harness's own queen."""

    def says(harness: ReplicaHarness, block: bytes) -> bytes:
        return harness.change(view, harness.me, **changes).header  # type: ignore[arg-type]

    return says


@pytest.mark.parametrize(
    ("says", "known"),
    [
        pytest.param(voted(Phase.PREPARE), True, id="what it said"),
        pytest.param(voted(Phase.PREPARE, block_hash=OTHER), False, id="on another block"),
        pytest.param(voted(Phase.COMMIT), False, id="in another phase"),
        pytest.param(voted(Phase.PRE_PREPARE), False, id="as a leader"),
        pytest.param(voted(Phase.PREPARE, view=1), False, id="in another view"),
        pytest.param(voted(Phase.PREPARE, height=99), False, id="at a later height"),
        pytest.param(voted(Phase.COMMIT, height=1), True, id="of a height that is decided"),
        pytest.param(voted(Phase.PREPARE, height=99, epoch=99), False, id="in a later epoch"),
        pytest.param(voted(Phase.COMMIT, height=99, epoch=0), True, id="in an epoch that is over"),
        pytest.param(called(0), True, id="a view that it is in"),
        pytest.param(called(1), False, id="a view that it is not in"),
        pytest.param(called(9, epoch=0), True, id="a view of an epoch that is over"),
        pytest.param(called(0, epoch=99), False, id="a view of a later epoch"),
    ],
)
def test_a_replica_recognises_its_own_statements_or_reports_them_as_forgotten(says: Says, known: bool) -> None:
    harness = ReplicaHarness(at=1)
    block = harness.offer()
    assert harness.voted(MessageType.PREPARE) == [harness.core(block).block_hash]
    assert harness.replica.remembers(says(harness, block)) is known


def test_own_votes_are_remembered_after_a_restart_only_with_the_journal(harness: ReplicaHarness) -> None:
    block = harness.offer()
    said = voted(Phase.PREPARE)(harness, block)
    harness.restart()
    assert harness.replica.remembers(said)
    harness.journal.clear()
    harness.restart()
    assert not harness.replica.remembers(said)


def test_a_statement_of_another_key_is_not_reported_as_forgotten(harness: ReplicaHarness) -> None:
    core = harness.core(harness.block())
    assert harness.replica.remembers(envelope(harness, Phase.COMMIT, core, harness.others[0]))


def test_forged_statements_and_non_votes_are_refused(harness: ReplicaHarness) -> None:
    core = harness.core(harness.block())
    with pytest.raises(BadSignature):
        harness.replica.remembers(envelope(harness, Phase.COMMIT, core, harness.me, signer=harness.others[0]))
    beat = cose.seal(ContentType.HEARTBEAT, b"", queen(harness.me), harness.federation)
    with raises(ProtocolViolation, "neither a vote", "VIEW_CHANGE"):
        harness.replica.remembers(beat)


def test_validator_is_sent_its_own_votes_and_view_change_newest_first(harness: ReplicaHarness) -> None:
    voter = harness.others[1]
    block = harness.block()
    core = harness.core(block)
    for phase in (Phase.PREPARE, Phase.COMMIT):
        harness.hear(MessageType[phase.name], harness.vote(phase, core, voter), voter)
    assert harness.replica.heard_of(swarm(voter)) == [
        envelope(harness, Phase.COMMIT, core, voter),
        envelope(harness, Phase.PREPARE, core, voter),
    ]
    change = harness.change(1, voter)
    harness.hear(MessageType.VIEW_CHANGE, cbor.encode_struct(change), voter)
    (first, *_) = harness.replica.heard_of(swarm(voter))
    assert cbor.decode_as(cose.parse(first).payload, ViewChangeHeader).new_view == 1
    assert harness.replica.heard_of(swarm(harness.others[2])) == []
    assert harness.replica.heard_of(swarm("nobody")) == []


def test_only_the_last_votes_are_shown(harness: ReplicaHarness) -> None:
    voter = harness.others[0]
    heights = range(harness.height, harness.height + 8)
    for height in heights:
        for view in range(3):
            core = harness.core(harness.block(), view, height=height)
            harness.hear(MessageType.PREPARE, harness.vote(Phase.PREPARE, core, voter), voter)
    shown = harness.replica.heard_of(swarm(voter))
    places = [(core.height, core.view) for core in (cbor.decode_as(cose.parse(one).payload, Core) for one in shown)]
    assert places == [(height, view) for height in reversed(heights) for view in (2, 1, 0)][:MAX_HEARD]


def test_votes_on_decided_heights_are_not_sent_back_to_their_voter(harness: ReplicaHarness) -> None:
    voter = harness.others[0]
    block = harness.block()
    harness.hear(MessageType.PREPARE, harness.vote(Phase.PREPARE, harness.core(block), voter), voter)
    harness.grow(block)
    assert harness.replica.heard_of(swarm(voter)) == []
