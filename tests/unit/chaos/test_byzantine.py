"""Each Byzantine fault sends what its name says, signed by the faulty queen, and separately for each receiver."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from chaos.faults.byzantine import BOAST, LIES
from chaos.faults.dispatch import heal, perform
from chaos.scenarios.actions import ByzantineFault, Deceive
from chaos.scenarios.scenario import Scenario
from chaos.simulator.rules import Chances
from chaos.simulator.world import SECOND, World
from consensus import evidence
from consensus.accusations import open_accusation
from consensus.bft.messages import NewView, PrePrepare, ViewChange, ViewChangeHeader, open_view_change
from consensus.blocks import MAX_BLOCK, BallotTx, Certificate, ProposalTx, block_hash, decode_tx, encode_tx
from consensus.governance.actions import ACTIONS, encode_details
from consensus.governance.proposals import Choice, ProposalBody, open_ballot, seal_proposal
from mesh.protocol.messages import HeldRow, Hello, Ping
from mesh.protocol.outbox import pack
from tests.support.byzantine_queens import FaultyGroup, opened, packed
from tests.support.long_chains import caught_up
from tests.support.long_chains import told as story_told
from tests.support.outcomes import mentions
from wire import cbor, keys
from wire.errors import RemoteError
from wire.frame import code_of, pack_message, unpack_message
from wire.ids import ZERO_DIGEST
from wire.rng import Rng
from wire.types import MessageType

VIEW_CHANGES = (ByzantineFault.FALSE_LOCK, ByzantineFault.DENIED_LOCK, ByzantineFault.FALSE_BASE)
PING = pack_message(MessageType.PING, b"")


@pytest.fixture
def group() -> FaultyGroup:
    return FaultyGroup()


def proposal(group: FaultyGroup, view: int = 0) -> bytes:
    return packed(group.rules().pre_prepare(group.core(view), group.block))


def vote(group: FaultyGroup) -> bytes:
    return packed(group.rules().commit(group.core(0), group.prepared(0), group.block))


def own_proposal(group: FaultyGroup) -> bytes:
    """A proposal by the faulty queen."""
    details = encode_details({"kind": "task", "target": "t", "priority": "high"})
    subject = ACTIONS["set_priority"].subject
    body = ProposalBody(group.fed, bytes(16), group.home.swarm, 1, subject, "set_priority", details, 1, 2)
    return pack_message(MessageType.TX_SUBMIT, encode_tx(ProposalTx(seal_proposal(body, group.home.queen))))


HELLO = Hello(
    protocol_version=1,
    federation=bytes(32),
    swarm=bytes(16),
    term=1,
    boot_nonce=bytes(16),
    epoch=0,
    height=0,
    state_root=bytes(32),
    wall_ms=0,
    yours=HeldRow(bytes(16), 1, 7, bytes(32)),
    name="liar",
    software="",
)

# The honest message that each fault changes.
WORDS: dict[ByzantineFault, Callable[[FaultyGroup], bytes]] = {
    ByzantineFault.TWO_BLOCKS: proposal,
    ByzantineFault.TWO_VOTES: vote,
    ByzantineFault.TWO_BALLOTS: lambda group: group.ballot(),
    ByzantineFault.HEAVY_BALLOTS: lambda group: group.ballot(),
    ByzantineFault.NO_CERTIFICATES: vote,
    ByzantineFault.NO_BODIES: proposal,
    **dict.fromkeys(VIEW_CHANGES, lambda group: group.change(group.rules(), locked=True)),
    ByzantineFault.UNBOUND_VIEW: lambda group: group.beginning(),
    ByzantineFault.ACCUSES: lambda group: PING,
    ByzantineFault.LONG_CHAIN: lambda group: pack(MessageType.PING, Ping(1, 2, 3, bytes(32))),
    ByzantineFault.LONG_LOG: lambda group: pack(MessageType.HELLO, HELLO),
    ByzantineFault.EMPTY_PROMISES: lambda group: pack_message(MessageType.SYNC_TREE, b""),
    ByzantineFault.TWO_PROPOSALS: lambda group: own_proposal(group),
}


@pytest.mark.matrix
@pytest.mark.parametrize("lie", ByzantineFault)
def test_a_fault_occurs_at_its_rate_and_only_for_its_message_types(lie: ByzantineFault, group: FaultyGroup) -> None:
    message = WORDS.get(lie, proposal)(group)
    if lie is ByzantineFault.OLD_VIEW:
        group.liar.begun.append(unpack_message(group.beginning())[1])
    told = [said != (message,) for said in group.says(lie, message, rate=0.5, times=400)]
    assert 100 < sum(told) < 260
    assert code_of(message) in LIES[lie][0]
    other = pack_message(MessageType.HELD, b"")
    assert set(group.says(lie, other)) == {(other,)}


@pytest.mark.long
def test_large_blocks_are_valid_and_near_the_size_limit(group: FaultyGroup) -> None:
    ((word,),) = set(group.says(ByzantineFault.LARGE_BLOCKS, proposal(group)))
    block = opened(word, PrePrepare).block
    assert 250_000 < len(block) <= MAX_BLOCK
    group.chain.check_block(block)
    assert group.vote(word)[0].block_hash == block_hash(block)


def test_a_delayed_vote_is_sent_with_the_next_ping(group: FaultyGroup) -> None:
    late = vote(group)
    group.liar.lies = {ByzantineFault.JUST_IN_TIME: 1.0}
    assert list(group.liar.tamper(late, Rng(1).split)) == []
    assert list(group.liar.tamper(PING, Rng(2).split)) == [late, PING]


def test_two_blocks_for_one_slot_convict_the_queen(group: FaultyGroup) -> None:
    said = group.says(ByzantineFault.TWO_BLOCKS, proposal(group))
    assert {len(words) for words in said} == {1, 2}
    assert len(set(said)) == 4  # either block alone, or both in either order
    one, other = next(words for words in said if len(words) == 2)
    assert block_hash(opened(other, PrePrepare).block) == group.vote(other)[0].block_hash
    pair = group.vote(one)[1], group.vote(other)[1]
    assert evidence.convicted(*pair, group.fed, keys.verify) == group.home.queen.public


def test_two_votes_for_one_slot_convict_the_queen(group: FaultyGroup) -> None:
    said = group.says(ByzantineFault.TWO_VOTES, vote(group))
    one, other = next(words for words in said if len(words) == 2)
    pair = group.vote(one)[1], group.vote(other)[1]
    assert evidence.convicted(*pair, group.fed, keys.verify) == group.home.queen.public
    assert len(set(said)) == 3


@pytest.mark.parametrize("choice", Choice)
def test_two_ballots_on_one_proposal_convict_the_queen(choice: Choice, group: FaultyGroup) -> None:
    said = group.says(ByzantineFault.TWO_BALLOTS, group.ballot(choice))
    pair = next(words for words in said if len(words) == 2)
    ballots = [tx.ballot for tx in map(decode_tx, (unpack_message(w)[1] for w in pair)) if isinstance(tx, BallotTx)]
    assert evidence.convicted(*ballots, group.fed, keys.verify) == group.home.queen.public


def test_heavy_ballot_fault_claims_a_false_weight(group: FaultyGroup) -> None:
    ((word,),) = set(group.says(ByzantineFault.HEAVY_BALLOTS, group.ballot()))
    tx = decode_tx(unpack_message(word)[1])
    assert isinstance(tx, BallotTx)
    assert open_ballot(tx.ballot, group.fed, keys.verify)[0].weight == BOAST


def test_withheld_certificates_and_blocks_are_not_sent(group: FaultyGroup) -> None:
    assert set(group.says(ByzantineFault.NO_CERTIFICATES, vote(group))) == {()}
    assert set(group.says(ByzantineFault.NO_BODIES, proposal(group))) == {()}
    ((change,),) = set(group.says(ByzantineFault.NO_BODIES, group.change(group.rules(), locked=True)))
    assert (opened(change, ViewChange).certificate, opened(change, ViewChange).block) == (None, None)
    ((begun,),) = set(group.says(ByzantineFault.NO_BODIES, group.beginning()))
    with pytest.raises(RemoteError, match="missing the prepared block"):
        group.elections().open(opened(begun, NewView))


def headers(group: FaultyGroup, lie: ByzantineFault) -> list[ViewChangeHeader]:
    """Return the headers of the Byzantine queen's VIEW_CHANGEs, after checking that it signed each."""
    said = group.says(lie, group.change(group.rules(), locked=True))
    pairs = [open_view_change(opened(word, ViewChange).header, group.fed, keys.verify) for (word,) in said]
    assert {key for _, key in pairs} == {group.home.queen.public}
    return [header for header, _ in pairs]


def test_a_false_lock_has_no_valid_certificate(group: FaultyGroup) -> None:
    assert len({(one.prepared_view, one.prepared_hash) for one in headers(group, ByzantineFault.FALSE_LOCK)}) > 5
    for (word,) in group.says(ByzantineFault.FALSE_LOCK, group.change(group.rules(), locked=True)):
        elections = group.elections()
        with pytest.raises(RemoteError):
            elections.check_lock(elections.read(opened(word, ViewChange)))


def test_a_false_base_is_ahead_or_behind(group: FaultyGroup) -> None:
    heights = {one.committed_height - group.chain.height for one in headers(group, ByzantineFault.FALSE_BASE)}
    assert min(heights) < 0 < max(heights)
    assert 0 not in heights


@pytest.mark.long
def test_a_false_base_names_no_block_of_another_height(group: FaultyGroup) -> None:
    """The faulty node skipped the first blocks by state sync, so it holds only blocks of greater heights."""
    story = story_told()
    leapt = caught_up(story.fresh(), story)
    assert leapt.first > group.chain.height + 4
    group.liar.chain = lambda: leapt
    held = {block_hash(block) for block, _ in leapt.all_blocks()}
    assert not held & {one.committed_hash for one in headers(group, ByzantineFault.FALSE_BASE)}


def test_denied_lock_convicts_a_queen_that_has_committed(group: FaultyGroup) -> None:
    locks = {(one.prepared_view, one.prepared_hash) for one in headers(group, ByzantineFault.DENIED_LOCK)}
    assert locks == {(-1, ZERO_DIGEST)}
    ((change,),) = set(group.says(ByzantineFault.DENIED_LOCK, group.change(group.rules(), locked=True)))
    pair = group.vote(vote(group))[1], opened(change, ViewChange).header
    assert evidence.convicted(*pair, group.fed, keys.verify) == group.home.queen.public


def test_an_old_new_view_is_replayed_unchanged_or_with_another_view_number(group: FaultyGroup) -> None:
    assert set(group.says(ByzantineFault.OLD_VIEW, proposal(group))) == {(proposal(group),)}  # no NEW_VIEW yet
    assert next(iter(group.liar.tamper(group.beginning(), Rng(1).split))) == group.beginning()
    elections, outcomes = group.elections(), set()
    for first, old in group.says(ByzantineFault.OLD_VIEW, proposal(group)):
        assert first == proposal(group)
        try:
            outcomes.add(elections.open(opened(old, NewView)).view)
        except RemoteError as error:
            outcomes.add(error.detail)
    (detail,) = outcomes - {1}
    assert 1 in outcomes
    assert mentions(detail, "NEW_VIEW", "different view")


def test_a_new_view_that_hides_only_the_lock_of_its_leader_is_accepted(group: FaultyGroup) -> None:
    """The faulty leader can hide a lock from its NEW_VIEW only if it alone holds it, not if a quorum does."""
    assert group.elections().open(opened(group.beginning(), NewView)).forced == block_hash(group.block)
    ((word,),) = set(group.says(ByzantineFault.UNBOUND_VIEW, group.beginning()))
    assert group.elections().open(opened(word, NewView)).forced is None
    first, later = (set(group.says(ByzantineFault.UNBOUND_VIEW, proposal(group, view))) for view in (0, 1))
    assert first == {(proposal(group),)}
    assert later.isdisjoint({(proposal(group, 1),)})
    group.liar.key = group.rules(0)._key  # it forwards another leader's NEW_VIEW unchanged
    assert set(group.says(ByzantineFault.UNBOUND_VIEW, group.beginning())) == {(group.beginning(),)}


def test_false_accusations_are_validly_signed_and_name_any_other_member(group: FaultyGroup) -> None:
    accused = set()
    for first, word in group.says(ByzantineFault.ACCUSES, PING):
        assert first == PING
        body = open_accusation(unpack_message(word)[1], group.voters, group.fed, keys.verify)
        assert body.accuser == group.home.swarm
        accused.add(body.accused)
    assert accused == {home for home in group.homes if home != group.home.swarm}
    group.liar.chain = lambda: None
    assert set(group.says(ByzantineFault.ACCUSES, PING)) == {(PING,)}


def test_a_false_lock_comes_with_an_unrelated_certificate_or_none(group: FaultyGroup) -> None:
    """The faulty queen backs a false lock with the certificate of its real lock, of the last decision, or none."""
    said = group.says(ByzantineFault.FALSE_LOCK, group.change(group.rules(), locked=True))
    shown = [opened(word, ViewChange).certificate for (word,) in said]
    assert None in shown
    assert len({cbor.decode_as(raw, Certificate).core for raw in shown if raw}) == 2


# chance


def drawn(chances: Chances, *sayings: tuple[str, str, bytes]) -> list[int]:
    return [chances.of(*saying).randbelow(1 << 30) for saying in sayings]


def test_omitting_a_message_does_not_change_the_draws_for_others() -> None:
    one, two, twice = ("s1", "s2", b"a"), ("s1", "s3", b"a"), ("s1", "s2", b"a")
    whole = drawn(Chances(Rng(1)), one, two, twice, ("s2", "s1", b"a"))
    assert len(set(whole)) == 4  # drawn separately for each receiver and each time
    assert drawn(Chances(Rng(1)), two, ("s2", "s1", b"a")) == [whole[1], whole[3]]
    assert drawn(Chances(Rng(2)), one) != whole[:1]


def test_the_counts_of_repeated_messages_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chaos.simulator.rules._MOST_COUNTED", 2)
    chances = Chances(Rng(1))
    first = drawn(chances, ("s1", "s2", b"a"))
    drawn(chances, ("s1", "s2", b"b"), ("s1", "s2", b"c"))
    assert drawn(chances, ("s1", "s2", b"a")) == first
    assert len(chances._times) == 2


# in the world


def test_a_byzantine_fault_ends_in_time_and_marks_its_host_as_byzantine() -> None:
    world = World(Scenario(seed=1, swarms=4, govern=True))
    for host in world.hosts.values():
        world.start(host)
    world.run(5 * SECOND)
    perform(world, Deceive(at_ms=0, host="s2", lie=ByzantineFault.ACCUSES, for_ms=1_000))
    perform(world, Deceive(at_ms=0, host="s2", lie=ByzantineFault.TWO_BLOCKS, rate=0.5, for_ms=60_000))
    perform(world, Deceive(at_ms=0, host="s9", lie=ByzantineFault.TWO_BLOCKS, for_ms=60_000))
    liar = world.rules.deceivers["s2"]
    assert liar.lies == {ByzantineFault.ACCUSES: 1.0, ByzantineFault.TWO_BLOCKS: 0.5}
    assert (liar.chain(), liar.swarm) == (world.hosts["s2"].process.node.context.chain, world.hosts["s2"].home.swarm)  # type: ignore[union-attr]
    world.run(world.now + 2 * SECOND)
    assert liar.lies == {ByzantineFault.TWO_BLOCKS: 0.5}
    assert [host.name for host in world.hosts.values() if host.byzantine] == ["s2"]
    world.stop(world.hosts["s2"])
    assert liar.chain() is None
    heal(world, list(world.hosts.values()))
    assert world.rules.deceivers == {}
