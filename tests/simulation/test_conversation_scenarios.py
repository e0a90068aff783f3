"""A simulated conversation survives the loss of its lender and a liar, and the checker detects each corruption."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from chaos.coding.workloads.output import Workspaces
from chaos.scenarios.actions import Cancel, Cheat, Crash, MoveConversations, Say, Trick, Turn
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import run
from lending.protocol.borrower.api import submission
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.coding.borrower.steering import Steering
from lending.protocol.lender import run_outcomes, runs
from wire.time import SECOND

TALK = Scenario(
    seed=1,
    swarms=4,
    coders=("s2", "s3"),
    core=("s1", "s3"),
    faults_s=22,
    actions=(
        Cheat(at_ms=0, host="s4", trick=Trick.FALSE_CHECKPOINTS, for_ms=22_000),
        Turn(at_ms=4_000, host="s1", targets=("s2",), takes_ms=500),
        Turn(at_ms=5_000, host="s1", targets=("s2",), takes_ms=5_000),
        Cancel(at_ms=5_800, host="s1"),
        Turn(at_ms=5_801, host="s1", targets=("s2",), takes_ms=500),
        Crash(at_ms=10_000, host="s2"),
        Turn(at_ms=10_100, host="s1", targets=("s2", "s3"), takes_ms=500),
    ),
)


def test_a_conversation_breaks_no_invariant() -> None:
    assert run(TALK).violation is None


def test_turn_that_starts_without_its_history_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = Workspaces.open
    monkeypatch.setattr(Workspaces, "open", lambda own, order, shelf: honest(own, replace(order, state=None), shelf))
    whole_turns = tuple(action for action in TALK.actions if action.at_ms not in range(5_000, 6_000))
    assert "is missing the acknowledged turn" in str(run(replace(TALK, actions=whole_turns)).violation)


def test_turn_missing_the_cancelled_turns_work_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Tasks, "checkpoint_came", lambda tasks, task, now, out: tasks._store.save(task, now))
    monkeypatch.setattr(submission, "CHECKPOINT_WITHIN", SECOND)
    assert "without the latest checkpoint" in str(run(TALK).violation)


def test_private_history_at_the_borrower_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = runs.with_checkpoint
    monkeypatch.setattr(
        runs, "with_checkpoint", lambda one, turn, end: honest(one, replace(turn, private=False), end)
    )
    assert "s2's private history" in str(run(replace(TALK, private=("s2",))).violation)


STEERED = Scenario(
    seed=1,
    swarms=4,
    coders=("s2", "s3"),
    faults_s=20,
    actions=(
        Cheat(at_ms=0, host="s4", trick=Trick.FALSE_WORDS, for_ms=20_000),
        Turn(at_ms=4_000, host="s1", takes_ms=3_000, asks=True),
        Say(at_ms=4_500, host="s1"),
        Say(at_ms=8_000, host="s1"),
        Turn(at_ms=9_000, host="s1", takes_ms=3_500),
        Say(at_ms=9_500, host="s1"),
        MoveConversations(at_ms=10_500, host="s2"),
        MoveConversations(at_ms=10_500, host="s3"),
        Say(at_ms=12_400, host="s1"),
    ),
)


def test_steering_invariants_hold_with_a_byzantine_node() -> None:
    assert run(STEERED).violation is None


def test_messages_dropped_at_the_end_of_a_turn_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Steering, "_carry_over", lambda *_: None)
    assert "finished without receiving" in str(run(STEERED).violation)


def test_messages_both_delivered_and_passed_on_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_outcomes, "_heard", lambda ended: ())
    assert "twice" in str(run(STEERED).violation)
