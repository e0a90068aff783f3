"""A key stands for one request: an honest repetition finds its task, and other input is refused."""

from __future__ import annotations

import json
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import TaskSubmit
from lending.protocol.effects.agent_io import EffectAsked, Mode
from tests.support.borrower import pool, refused, sim_of, submit, wait
from tests.support.lenders import tell
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from wire.time import SECOND
from zenmesh.client.typed_values import value_fields

FILES, MOVED, DIGEST = "ab" * 32, "cd" * 32, "ef" * 32


class Item(BaseModel):
    usd: int = 7
    id: UUID = Field(default_factory=uuid4)


class LargeItem(Item):
    usd: int = 700


class Refund(BaseModel):
    first: Item = Field(default_factory=Item)
    more: list[Item] = []


def sent(value):
    fields = value_fields("input", value)
    return {**fields, "input": json.dumps(fields["input"]).encode()}


def refusal(sim, **fields):
    message = refused(sim, "alpha", TaskSubmit(**{"type": "indexer", "key": "order", **fields})).message
    assert message.code == "key_reused"
    return message


def test_other_work_is_refused_while_the_task_is_open_and_after_it_is_archived():
    sim, _ = sim_of({"beta": (pool(),)})
    first = submit(sim, key="order", input=b"7")
    others = {"input": b"700"}, {"type": "painter"}, {"input": b"null", "data": b"7"}, {"user": "u"}, {"files": FILES}
    for _ in range(2):
        assert submit(sim, key="order", input=b" 7")["id"] == first["id"]
        for other in (*others, {"attachments": (FILES,)}, {"session": "chat"}):
            assert first["id"][:8] in refusal(sim, **{"input": b"7", **other})
        wait(sim, first)
        sim.world.run_until(lambda: not list(sim.node("alpha").services.find(TaskStore).unarchived()))


def test_only_fields_that_neither_request_has_set_are_ignored():
    sim, _ = sim_of({"beta": (pool(),)})
    changed, appended = Refund(), Refund()
    changed.first.usd = 700
    appended.more.append(Item())
    many = [Item(usd=usd) for usd in range(30)]  # its hints are compressed
    pairs = [
        (Refund(), Refund(), True),
        (Item(usd=7), Item(), True),
        ({"usd": 7}, Item(usd=7), True),
        (Refund(more=many), Refund(more=[Item(usd=usd) for usd in range(30)]), True),
        (Refund(more=many), Refund(more=many[::-1]), False),
        (Item(usd=700), Item(), False),
        (LargeItem(), Item(), False),
        ({}, Item(), True),
        (Item(), Item(id=uuid4()), False),
        (Refund(), changed, False),
        (Refund(), appended, False),
        ({"usd": 7}, {"usd": 7, "note": None}, False),
        ({"usd": 1}, {"usd": True}, False),
    ]
    for key, (first, second, is_same) in zip("abcdefghijklm", pairs, strict=True):
        task = submit(sim, key=key, **sent(first))
        if is_same:
            assert submit(sim, key=key, **sent(second))["id"] == task["id"], key
        else:
            refusal(sim, key=key, **sent(second))


@pytest.mark.parametrize("fields", [{"session": "chat"}, {"strict_key": True}, {"rerun": False}])
def test_a_failed_task_can_be_corrected_unless_its_request_forbids_that(fields):
    sim, agents = sim_of({"beta": (pool(),)})
    agents.fails = lambda run: "no such order" if run.order.input == b"1" else ""
    wait(sim, submit(sim, key="order", input=b"1", **fields))
    refusal(sim, input=b"2", **fields)
    wait(sim, submit(sim, key="other", input=b"1"))
    assert wait(sim, submit(sim, key="other", input=b"2"))["state"] == "DONE"


@pytest.mark.parametrize("is_subtask", [False, True])
def test_a_task_cannot_be_corrected_after_a_once_only_action(is_subtask):
    sim, agents = sim_of({"beta": (pool(mode=Mode.LINES),), "gamma": (pool("other", mode=Mode.LINES),)})
    worker = Worker(sim, agents, input=b"7", subtask_depth=1)
    if is_subtask:
        worker.answer(worker.call("start"))
        sim.world.run_until(lambda: len(agents.runs) == 2)
    tell(sim, agents.runs[-1].host, EffectAsked(run=agents.runs[-1].order.run, key="pay"))
    sim.world.run(SECOND)
    worker.cancel(abandon=True)
    assert "once-only action" in refusal(sim, input=b"700")
    assert submit(sim, key="order", input=b"7")["id"] != worker.task["id"]


def test_files_that_are_uploaded_again_keep_the_names_of_their_steps():
    sim, agents = sim_of({"beta": (pool(),)})
    agents.fails = lambda run: "down"
    store = sim.node("alpha").services.find(TaskStore)
    first = submit(sim, key="order", files=FILES, files_digest=DIGEST)
    assert submit(sim, key="order", files=MOVED, files_digest=DIGEST)["id"] == first["id"]
    refusal(sim, files=MOVED, files_digest=FILES)
    assert "modification times" in refusal(sim, files=MOVED)
    prefix = store.get(first["id"]).step_prefix
    for files, digest in ((MOVED, DIGEST), ("01" * 32, DIGEST), ("02" * 32, FILES)):
        assert wait(sim, first)["state"] == "FAILED"
        first = submit(sim, key="order", files=files, files_digest=digest)
        assert (store.get(first["id"]).step_prefix == prefix) == (digest == DIGEST)
