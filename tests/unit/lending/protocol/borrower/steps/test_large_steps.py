"""A step's result of more than 1 MiB is stored in parts, and survives the same faults as a small one."""

from __future__ import annotations

import hashlib
import random

import pytest

from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.effects.agent_io import EffectAsked, Mode, RunEnded, StepResult
from lending.protocol.lender.step_transfers import DAMAGED, start_download, start_upload
from lending.protocol.messages.large_steps import PARTS_MISSING
from lending.protocol.messages.step_messages import StepAnswer, StepPart, StepRequest, StoredStep
from tests.support.backed import SPARE, await_eligible, backed, take_over
from tests.support.borrower import ask, name_of, pool, says, sim_of
from tests.support.lenders import Tap, tell
from tests.support.shared_fleet import SharedFleet, shared_fleet
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker, drop
from wire.time import SECOND
from wire.types import MIB, MessageType
from zenmesh import agent_contract


def image(seed: int, size: int = MIB + 1) -> bytes:
    return b'"%s"' % random.Random(seed).randbytes(size // 2).hex().encode()


IMAGE = image(0)


class SharedWorker(Worker):
    """A worker whose task is shared, and does not run at the leader."""

    def __init__(self, fleet: SharedFleet) -> None:
        self.fleet = fleet
        super().__init__(fleet.sim, fleet.agents)

    def submit(self, **fields) -> None:
        self.agents.takes = 1000 * SECOND
        self.task = self.fleet.start(swarm=self.fleet.one)
        self.run = self.agents.runs[-1]


@pytest.fixture
def worker() -> Worker:
    """A task that is running at beta. gamma is more expensive, and gets the retry."""
    return Worker(*sim_of({"beta": (pool(mode=Mode.LINES),), "gamma": (pool(mode=Mode.LINES, cost_milli=1),)}))


def parts_of(sim) -> list[str]:
    return [key for key in sim.node("alpha").services.find(TaskStore).effect_sizes("order") if "part:" in key]


@pytest.mark.long
def test_the_first_large_result_is_final_and_counts_as_one_step(worker: Worker) -> None:
    largest = image(1, 8 * MIB - 2)
    assert (worker.put("a", largest).result, worker.put("b", b"1").count) == (None, 2)
    worker.sim.restart("alpha")
    assert (worker.put("a", IMAGE).result.value, worker.put("b", IMAGE).result.value) == (largest, b"1")
    assert len(parts_of(worker.sim)) == 32
    worker.lose_lender()
    answer = worker.answer(worker.send("a"))
    assert (answer.result.value, answer.index, answer.count) == (largest, 0, 2)
    entries = ask(worker.sim, "alpha", ShowTree(task=worker.task["id"]))["entries"]
    assert [entry["name"] for entry in entries if entry["kind"] in ("step", "once")] == ["a", "b"]


def test_a_small_step_overtakes_a_large_one(worker: Worker) -> None:
    tap = Tap(worker.sim)
    large = worker.send("large", IMAGE)
    worker.put("small", b"1")
    assert len(tap.to("alpha", MessageType.STEP_PART, StepPart)) <= 2
    assert worker.answer(large).count == 2


@pytest.mark.long
def test_a_lost_attempt_still_delivers_its_once_only_result(worker: Worker) -> None:
    sim, first = worker.sim, worker.run
    tell(sim, "beta", EffectAsked(run=first.order.run, key="pay"))
    drop(sim, MessageType.STEP_PART)
    worker.send("pay", IMAGE, once=True)
    worker.lose_lender()
    tell(sim, "beta", RunEnded(run=first.order.run, error="it was killed", lost=True))
    sim.world.tamper = lambda host, peer, effect: effect.message
    sim.world.heal()
    sim.world.run(30 * SECOND)
    says(sim, "beta", MessageType.STEP_PART, StepPart(name_of(first), 1, "other", False, bytes(32), 0, b"1"))
    assert len(parts_of(sim)) == 5
    worker.cancel()
    worker.submit()
    assert worker.get("pay", once=True) == IMAGE


@pytest.mark.long
def test_an_ended_run_delivers_several_large_once_only_results(worker: Worker) -> None:
    sim, first = worker.sim, worker.run
    results = {f"render {number}": image(number, 6 * MIB) for number in range(3)}
    for name in results:
        tell(sim, "beta", EffectAsked(run=first.order.run, key=name))
    drop(sim, MessageType.STEP_PART)
    for name, result in results.items():
        worker.send(name, result, once=True)
    tell(sim, "beta", RunEnded(run=first.order.run, error="it was killed", lost=True))
    sim.world.tamper = lambda host, peer, effect: effect.message
    sim.world.run(60 * SECOND)
    worker.cancel()
    worker.submit()
    assert [worker.get(name, once=True) == result for name, result in results.items()] == [True] * 3


def test_parts_count_towards_the_size_limit(worker: Worker, monkeypatch) -> None:
    monkeypatch.setattr(agent_contract, "MAX_STEP_BYTES", 2 * MIB)
    worker.put("a", IMAGE)
    worker.sim.restart("alpha")
    assert "2 MiB" in worker.put("b", image(1)).error
    assert (worker.get("a"), worker.get("b")) == (IMAGE, None)


def test_a_step_with_missing_parts_is_computed_again(worker: Worker) -> None:
    worker.put("a", IMAGE)
    del worker.sim.node("alpha").services.find(TaskStore)._effects["order"][parts_of(worker.sim)[0]]
    assert worker.get("a") is None
    worker.put("a", image(1))
    assert worker.get("a") == image(1)


def test_an_upload_starts_again_if_the_borrower_has_lost_parts() -> None:
    upload = start_upload(StepRequest("run", 1, "a", result=StepResult(IMAGE)))
    assert [upload.advance(StepAnswer("run", 1)) for _ in range(5)] == [None] * 5
    expected = f"<1048578 bytes, SHA-256 {hashlib.sha256(IMAGE).hexdigest()}>"
    assert upload.message(2).result.value == expected.encode()
    assert upload.advance(StepAnswer("run", 2, error=PARTS_MISSING)) is None
    assert upload.message(3).index == 0


@pytest.mark.parametrize("part", [None, StoredStep(StepResult(b"2"), 0, 0)])
def test_a_damaged_result_is_an_error(part: StoredStep | None) -> None:
    reference = f"<1 bytes, SHA-256 {hashlib.sha256(b'1').hexdigest()}>".encode()
    answer = StepAnswer("run", 1, StoredStep(StepResult(reference), 0, 0))
    last = start_download(StepRequest("run", 1, "a"), answer).advance(StepAnswer("run", 2, part))
    assert (last.stored, last.error) == (None, DAMAGED)


@pytest.mark.long
@pytest.mark.parametrize("is_away", [False, True], ids=["", "backup catches up from the archive"])
def test_a_backup_takes_over_large_steps(is_away: bool) -> None:
    worker = Worker(*backed())
    sim, once = worker.sim, image(1)
    tell(sim, worker.run.host, EffectAsked(run=worker.run.order.run, key="pay"))
    if is_away:
        sim.world.crash(sim[SPARE])
    assert (worker.put("a", IMAGE).error, worker.put("pay", once, once=True).error) == ("", "")
    if is_away:
        sim.world.run(15 * SECOND)
        sim.world.start(sim[SPARE])
        await_eligible(sim)
    take_over(sim)
    assert (worker.get("a"), worker.get("pay", once=True)) == (IMAGE, once)


@pytest.mark.long
def test_a_new_leader_has_the_stored_steps_and_completes_an_upload() -> None:
    worker = SharedWorker(fleet := shared_fleet())
    worker.put("a", IMAGE)
    call = worker.send("b", image(1))
    worker.put("small", b"1")
    assert call not in worker.answers
    fleet.kill_leader()
    assert worker.answer(call).error == ""
    assert (worker.get("a"), worker.get("b")) == (IMAGE, image(1))


# older nodes
