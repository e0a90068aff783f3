"""Records in the form of earlier releases are converted before live code reads them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from lending.protocol.borrower.records.attempt import Attempt
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.records.upgrade import decode_task, upgrade_task
from lending.protocol.coding.lender.project.review import Review
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.directory.catalog import ListedPool
from lending.protocol.directory.upgrade import upgrade_pool
from lending.protocol.lender.audit.history import Entry
from lending.protocol.lender.blocks import Blocked
from lending.protocol.plans.records import Plan, Step
from mesh.protocol.effects import RecordKind
from tests.support.lenders import lenders, pool, restart
from tests.unit.lending.protocol.coding.test_change_requests import TEXT, Scene
from wire import cbor
from zenmesh.codes import Code

# The texts are what 0.6 wrote, word for word.
NO_HISTORY = "the agent of task 0123abcd left no history of the conversation: it will not remember that turn"
ERRORS = {
    "another node took over as queen, and goes on with this task if she has a copy: ask there": "queen_replaced",
    "its parent has ended": "parent_ended",
    "its batch was cancelled": "batch_cancelled",
    "the task reached its limit in dollars (--max-usd)": "out_of_dollars",
    "the task reached its limit of tokens (--max-tokens)": "out_of_tokens",
    "the conversation reached its limit in dollars (--conversation-usd)": "conversation_limit",
    "this machine has no closed sandbox: bubblewrap is not installed": "no_sandbox",
    "it needs 'api', which failed: its parent has ended": "dependency_failed",
    "exit status 1: its parent has ended": "failed",
}
CAUSES = {
    "moved to carol": "moved",
    "another swarm has booked its agent for this time": "agent_booked",
    "exit status 1: moved to carol": "",
}
WARNINGS = {
    NO_HISTORY: "no_history",
    "your words 'stop' and 2 more did not reach the agent: the task ended first": "words_lost",
    "the check passed on other files than the change has. It ran with a.py": "unchecked",
    "the check may have passed on other files than the change has: run it again there": "unchecked",
    "main has moved on to 0123abcd, which the change lacks. The check did not run on a merge of both": "unchecked",
    "anything else": "other",
}


def old_task(**fields) -> Task:
    """Store a failed task with the fields that 0.6 had, and decode it."""
    task = Task(id="1", number=1, key="", type="coder", input=b"", submitted_ms=0, state=TaskState.FAILED, **fields)
    stored = cbor.decode(cbor.encode_struct(task))[: Task.__struct_fields__.index("error_code")]
    return decode_task(cbor.encode(stored))


def test_a_task_gets_the_codes_of_its_texts():
    assert {error: old_task(error=error).code for error in ERRORS} == ERRORS
    assert {text: old_task(warning=text).own_warnings[0].code for text in WARNINGS} == WARNINGS
    attempts = tuple(Attempt(run="", lender="", swarm="", agent="", started_ms=0, cause=one) for one in CAUSES)
    assert {one.cause: one.cause_code for one in old_task(attempts=attempts).attempts} == CAUSES


def test_a_second_conversion_changes_nothing():
    task = old_task(error="its parent has ended", warning=NO_HISTORY, value_only=True)
    assert [one.code for one in task.own_warnings] == ["no_history", "lender_too_old"]
    assert decode_task(cbor.encode_struct(task)) == task


def test_a_converted_warning_is_replaced_and_withdrawn_like_any_other():
    task = old_task(warning=NO_HISTORY)
    task.warn(Code.LENDER_WARNING, "first")
    task.warn(Code.LENDER_WARNING, "second")
    assert task.own_warnings == [NO_HISTORY, "second"]
    task.withdraw_warning(Code.NO_HISTORY)
    assert task.own_warnings == ["second"]


def test_a_stored_code_takes_precedence_over_the_text():
    assert (
        upgrade_task(replace(old_task(), error="its parent has ended", error_code="run_failed")).code == "run_failed"
    )


def converted(sim, kind, record):
    """Add a record to beta's journal, and return the records of that kind after two restarts."""
    sim.world.crash(sim["beta"])
    sim["beta"].records = [*sim["beta"].records, (kind, cbor.encode_struct(record))]
    for _ in range(2):
        restart(sim, "beta")
    return [cbor.decode_as(body, type(record)) for stored, body in sim["beta"].records if stored == kind]


@pytest.fixture
def sim():
    return lenders(beta=pool())[0]


def test_a_block_without_a_node_is_not_taken_for_an_inherited_one(sim):
    block = Blocked("alpha", (sim.node("alpha").context.me.swarm,))
    assert converted(sim, RecordKind.BLOCKED, block)[-1] == Blocked("alpha")  # it is no longer configured


def test_the_hosts_of_a_lent_run_are_counted(sim):
    now_ms = sim.node("beta").context.wall_ms(sim.world.now)
    texts = dict.fromkeys(("borrower", "task", "type", "agent", "summary"), "")
    entry = Entry(number=1, swarm=bytes(16), started_ms=now_ms, changed_ms=now_ms, hosts=("a", "b"), **texts)
    assert converted(sim, RecordKind.LENT_RUN, entry)[-1].counts.hosts == 2


def test_the_warnings_of_a_plan_get_their_codes(sim):
    step = Step(name="api", task="1", type="coder", state=TaskState.DONE, warnings=tuple(WARNINGS))
    plan = Plan(name="p", source="", started_ms=sim.node("beta").context.wall_ms(sim.world.now), steps=[step])
    assert converted(sim, RecordKind.PLAN, plan)[-1].steps[0].warning_codes == tuple(WARNINGS.values())


def test_a_change_in_review_gets_its_request_on_both_sides():
    scene = Scene()
    for name, kind in (("alpha", RecordKind.SENT_REQUEST), ("beta", RecordKind.RECEIVED_REQUEST)):
        scene.sim.world.crash(host := scene.sim[name])
        assert any(stored == kind for stored, _ in host.records)
        host.records = [record for record in host.records if record[0] != kind]
        scene.reconnect(name)
        assert any(stored == kind for stored, _ in host.records)
    assert scene.agreed("text", "state") == (TEXT, "waiting")


def test_a_warning_about_the_check_leaves_the_notes_of_a_review():
    sim, note = Scene().sim, "the check passed on other files than the change has"
    review = cbor.decode_as([body for kind, body in sim["beta"].records if kind == RecordKind.REVIEW][-1], Review)
    review = replace(review, change=replace(review.change, notes=("a.bin: left out", note)))
    change = converted(sim, RecordKind.REVIEW, review)[-1].change
    assert (change.notes, change.unchecked) == (("a.bin: left out",), note)


def test_a_project_that_was_listed_without_a_name_is_named_after_its_pool():
    unnamed = ListedPool("api", total=1, cost_milli=0, works_on=True)
    pools = unnamed, replace(unnamed, project="shop"), replace(unnamed, works_on=False)
    assert [upgrade_pool(one).project for one in pools] == ["api", "shop", ""]
