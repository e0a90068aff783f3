"""Correct behaviour that a checker once reported as a violation, next to the similar violation."""

from __future__ import annotations

from types import SimpleNamespace

from chaos.checkers.federation.no_false_blame import NoFalseBlame
from chaos.checkers.tasks.lending import Finished, lenders_of
from chaos.checkers.tasks.parties import Authorized
from chaos.coding.checkers.reviews import Reviewed
from chaos.scenarios.scenario import Scenario
from crdt.owner_log import Flag
from lending.protocol.borrower.records.task import Task
from lending.protocol.coding.lender.project.drafts import Draft
from lending.protocol.coding.lender.project.review import Review
from lending.protocol.effects.agent_io import Change
from lending.protocol.messages.task_messages import EffectAnswer
from mesh.protocol.effects import Disconnect, Excuse, RecordKind, Send
from mesh.protocol.outbox import pack
from tests.support.hand_made import HOMES, SWARMS, CheckerHarness, Holds, Is, Persists, Releases, row
from wire import cbor
from wire.types import Channel, MessageType

TASK = "ab" * 16


def test_a_replaced_queen_may_be_granted_an_effect_of_its_own_task() -> None:
    """The task ran on the queen's own agent, so no message has named the queen as a party."""
    task = Task(id=TASK, number=1, key="key", type="coder", input=b"1", submitted_ms=0)
    answer = pack(MessageType.EFFECT_ANSWER, EffectAnswer(f"{TASK}.1", "mail", 1, granted=True))

    def grant_to(name: str) -> list[str]:
        grant = Send(peer=HOMES[name].peer, channel=Channel.MESH, message=answer)
        stored = Persists("s1", cbor.encode_struct(task), RecordKind.TASK)
        return CheckerHarness(Authorized).play(stored, Releases("s2", grant))

    assert grant_to("s1") == []
    assert grant_to("s3") == [
        "the node granted an effect of task abababab on behalf of s3, which never had that task"
    ]


def test_an_owner_may_review_a_task_again_if_its_borrower_has_a_twin() -> None:
    def reviewed(number: int) -> Persists:
        review = Review(
            id=bytes([number]) * 16,
            swarm="s1",
            draft=Draft(borrower=HOMES["s1"].peer, conversation="talk", type="coder", repo="api", task=TASK),
            change=Change(files=1),
            digest=bytes(32),
            answer="",
            check=None,
            since_ms=0,
            expires_ms=0,
        )
        return Persists("s2", cbor.encode_struct(review), RecordKind.REVIEW)

    def review_twice(*, has_twin: bool) -> list[str]:
        harness = CheckerHarness(Reviewed, Scenario(seed=1, swarms=SWARMS, owners=("s2",)))
        return harness.play(Is("s1", byzantine=has_twin), reviewed(1), reviewed(2))

    assert review_twice(has_twin=True) == []
    assert review_twice(has_twin=False) == ["review 02020202 is a second change for the same task"]


def test_a_reinstated_member_may_disconnect_a_silent_peer_that_has_not_learned_of_it() -> None:
    def disconnect(*, greeted_at: int) -> list[str]:
        """s1 is expelled at height 1 and reinstated at height 2. The link to s2 has had no fault."""
        harness = CheckerHarness(NoFalseBlame)
        world = harness.world
        member = world.ledger.chain.state
        expelled = SimpleNamespace(membership=SimpleNamespace(member=lambda swarm: None))
        world.ledger = SimpleNamespace(
            height=2, state=(member, expelled, member).__getitem__, chain=world.ledger.chain
        )
        world.links.disturbed = lambda host, peer: None
        harness.actors["s1"].link = SimpleNamespace(hello=SimpleNamespace(height=greeted_at))
        return harness.play(Releases("s1", Disconnect(peer=HOMES["s2"].peer, reason="silent", excuse=Excuse.SILENCE)))

    assert disconnect(greeted_at=0) == []
    assert disconnect(greeted_at=2) == ["the node disconnected honest peer s2: silent"]


def test_no_task_is_expected_to_run_on_a_lender_whose_log_has_forked() -> None:
    harness = CheckerHarness(Finished, Scenario(seed=1, swarms=SWARMS, agents=("s2",)))
    world = harness.world
    borrower, lender, _ = core = list(world.hosts.values())
    harness.actors["s1"].chain = world.ledger.chain
    world.hosts["s2"].process = None
    assert lenders_of(world, borrower, core) == [lender]
    harness.play(Holds("s3", row("s2", 4, flag=Flag.FORKED)))
    assert lenders_of(world, borrower, core) == []
