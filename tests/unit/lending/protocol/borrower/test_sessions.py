"""The tasks of a session run one at a time and in order, and commit its state together with their results."""

from __future__ import annotations

import json

import pytest

from lending.protocol.borrower.api.reruns import TaskFind, TaskRetry
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.orders import with_state
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.sessions import admission
from lending.protocol.borrower.sessions.service import ListSessions, RemoveSession, ShowSession
from lending.protocol.commands.task_commands import MoveAgent, TaskRemove, TaskSubmit
from lending.protocol.effects.agent_io import Awaited, Mode, RunEnded, StepQuestion, SubtaskRequest
from lending.protocol.messages.step_messages import state_digest
from lending.protocol.messages.task_messages import TaskOrder
from mesh.protocol.effects import RecordKind
from tests.support.borrower import ask, batch, pool, refused, show, sim_of, submit, wait
from tests.support.lenders import pass_days
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker, drop
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.agent_contract import HAS_HANDLERS, MAX_SUPERSEDED_BYTES, SESSION_STATE, SUPERSEDED
from zenmesh.codes import code_in

CHAT = {"type": "indexer", "name": "chat"}


class Chat(Worker):
    """A worker whose first task is in the session "chat"."""

    def __init__(self, sim, agents, **fields) -> None:
        super().__init__(sim, agents, session="chat", **fields)

    def queue(self, key: str, **fields) -> dict:
        return submit(self.sim, **{"key": key, "session": "chat", **fields})

    def follow(self) -> str:
        """Continue as the next run, and return its key."""
        number = self.agents.runs.index(self.run) + 1
        self.sim.world.run_until(lambda: len(self.agents.runs) > number)
        self.run = self.agents.runs[number]
        return self.run.order.key

    def end(self, state: bytes | None = None, **fields) -> None:
        if state is not None:
            assert not self.put(SESSION_STATE, state).error
            fields["session_state"] = state_digest(state)
        self.finish(**fields)

    def finish(self, **fields) -> None:
        ended = RunEnded(run=self.run.order.run, value=None if "error" in fields else b"null", **fields)
        self.agents.of(self.sim[self.run.host])._end(self.run, ended)
        self.sim.world.run(SECOND)

    def keys(self) -> list[str]:
        return [run.order.key for run in self.agents.runs]

    def state(self, node: str = "alpha") -> object:
        return ask(self.sim, node, ShowSession(**CHAT))["state"]


def start(**fields) -> Chat:
    """Start a task at beta, which has two more agents. gamma is more expensive, and gets the retry."""
    pools = {"beta": (pool(count=3, mode=Mode.LINES),), "gamma": (pool(mode=Mode.LINES, cost_milli=1),)}
    return Chat(*sim_of(pools), **fields)


def test_tasks_run_in_order_and_each_starts_from_the_last_successful_state() -> None:
    chat = start()
    second = chat.queue("second")
    chat.queue("third", priority="critical")
    chat.sim.restart("alpha")
    chat.sim.world.run(5 * SECOND)
    assert (chat.keys(), show(chat.sim, second)["reason_code"]) == (["order"], "waits_for_session")
    assert (chat.run.order.session, chat.get(SESSION_STATE)) == ("chat", b"null")
    chat.end(b"[1]")
    assert (chat.follow(), chat.get(SESSION_STATE)) == ("second", b"[1]")
    chat.end(b"[1,2]", error="it failed")
    assert (chat.follow(), chat.get(SESSION_STATE)) == ("third", b"[1]")
    chat.end()
    assert chat.state() == [1]


def test_the_order_has_the_state_only_if_the_task_has_stored_nothing() -> None:
    chat = start(retries=1)
    assert chat.run.order.session_state == b"null"
    chat.put("reply", b"1")
    chat.queue("second")
    chat.queue("third")
    chat.end(error="it failed")
    assert (chat.follow(), chat.run.order.session_state) == ("order", b"")
    chat.end(b"[1]")
    assert (chat.follow(), chat.run.order.session_state) == ("second", b"[1]")
    chat.end(large := b'"%s"' % (b"x" * 70_000))
    assert (chat.follow(), chat.run.order.session_state, chat.get(SESSION_STATE)) == ("third", b"", large)
    chat.end(b"[2]")
    chat.submit(key="fourth", session="chat")
    chat.queue("fifth", if_busy="cancel")
    assert (chat.follow(), chat.run.order.session_state) == ("fifth", b"")


@pytest.mark.parametrize(("ahead", "kib", "is_sent"), [(False, 20, True), (True, 15, True), (True, 20, False)])
def test_the_state_counts_towards_the_input_limit_of_a_queued_order(ahead: bool, kib: int, is_sent: bool) -> None:
    order, state = TaskOrder(bytes(16), "run", "task", "key", b"1", 60, ahead=ahead), b"1" * 1024 * kib
    assert with_state(order, state).session_state == (state if is_sent else b"")


def test_a_run_that_has_moved_must_ask_for_its_steps() -> None:
    chat = start()
    chat.put("reply", b"1")
    ask(chat.sim, "beta", MoveAgent(agent=chat.run.order.agent))
    assert (chat.follow(), chat.run.host, chat.run.order.session_state) == ("order", "gamma", b"")


def test_a_suspended_task_blocks_only_its_own_session() -> None:
    chat = start()
    chat.get("approve", question=StepQuestion("Approve?"))
    chat.end(error="waiting", lost=True, suspended=Awaited(questions=("approve",)))
    chat.queue("second")
    chat.queue("other", session="other")
    chat.sim.world.run(10 * SECOND)
    assert chat.keys() == ["order", "other"]


def test_an_idle_session_is_only_in_the_archive_with_its_latest_state() -> None:
    chat = start()
    chat.queue("second")
    chat.end(b'"first state"')
    chat.follow()
    chat.end(b'"second state"')
    ask(chat.sim, "alpha", TaskRemove(all=True))
    services = chat.sim.node("alpha").services
    assert (services.find(TaskStore)._effects, services.find(Tasks).sessions._lines) == ({}, {})
    assert b"first state" not in chat.sim["alpha"].archive._database.serialize()
    chat.sim.restart("alpha")
    assert chat.state() == "second state"


@pytest.mark.parametrize("is_busy", [False, True])
def test_only_an_idle_session_expires(is_busy: bool) -> None:
    chat = start()
    chat.end(b"1")
    if is_busy:
        chat.queue("second")
        chat.follow()
        chat.get("approve", question=StepQuestion("Approve?"))
        chat.end(error="waiting", lost=True, suspended=Awaited(questions=("approve",)))
    for days, state in (89, 1), (2, 1 if is_busy else None):
        pass_days(chat.sim, days)
        chat.sim.world.run(5 * SECOND)
        ask(chat.sim, "alpha", TaskRemove(key="unknown"))  # it writes the archive
        assert chat.state() == state


@pytest.mark.parametrize("lost_records", [1, 2, 3])
def test_a_crash_commits_both_the_result_and_the_state_or_neither(lost_records: int, monkeypatch) -> None:
    """The records of a commit are the new state, the task, the head and the erased old state."""
    chat = start()
    chat.end(b"1")
    task = chat.queue("second")
    chat.follow()
    chat.sim.world.run(SECOND)
    monkeypatch.setattr(TaskStore, "_write", lambda *_: None)
    host = chat.sim["alpha"]
    chat.end(b"2")
    kinds = [kind for kind, _ in host.records]
    last = max(index for index, kind in enumerate(kinds) if kind == RecordKind.EFFECT)
    assert kinds[last - 3 : last + 1] == [RecordKind.EFFECT, RecordKind.TASK, RecordKind.EFFECT, RecordKind.EFFECT]
    chat.sim.world.crash(host)
    host.records = host.records[: last + 1 - lost_records]
    chat.sim.world.start(host)
    chat.sim.world.run(SECOND)
    assert (show(chat.sim, task)["state"] == "DONE", chat.state()) == ((False, 1) if lost_records == 3 else (True, 2))


def test_a_result_whose_state_was_lost_is_retried() -> None:
    chat = start()
    chat.put(SESSION_STATE, b"1")
    chat.sim.restart("alpha")
    chat.finish(session_state=state_digest(b"1"))
    assert (chat.follow(), chat.get(SESSION_STATE)) == ("order", b"null")
    chat.end(b"2")
    assert (show(chat.sim, chat.task)["state"], chat.state()) == ("DONE", 2)


@pytest.mark.long
def test_the_late_result_of_an_abandoned_attempt_is_ignored() -> None:
    chat = start()
    chat.queue("second")
    chat.put(SESSION_STATE, b'"beta"')
    abandoned = chat.run
    chat.lose_lender()
    current, chat.run = chat.run, abandoned
    chat.finish(session_state=state_digest(b'"beta"'))
    chat.sim.world.heal()
    chat.sim.world.run(20 * SECOND)
    assert chat.keys() == ["order", "order"]
    chat.run = current
    chat.end()
    assert (show(chat.sim, chat.task)["swarm"], chat.state()) == ("gamma", None)


@pytest.mark.parametrize("state", [b"{", b"<2000000 bytes, SHA-256 " + b"0" * 64 + b">"])
def test_an_invalid_state_is_refused(state: bytes) -> None:
    assert start().put(SESSION_STATE, state).error


def test_a_retry_joins_the_end_and_inherits_steps_only_from_the_same_state() -> None:
    chat = start()
    chat.put("reply", b"7")
    chat.end(error="it failed")
    for state, step in (None, b"7"), (b"1", None):
        chat.queue(f"before {step}")
        failed = ask(chat.sim, "alpha", TaskFind(key="order"))
        ask(chat.sim, "alpha", TaskRetry(tasks=(failed["id"],)))
        assert chat.follow() == f"before {step}"
        chat.end(state)
        assert (chat.follow(), chat.get("reply")) == ("order", step)
        chat.end(error="it failed")


def test_a_busy_session_rejects_a_task_and_its_removal(monkeypatch) -> None:
    chat = start()
    monkeypatch.setattr(admission, "MAX_OPEN", 2)
    operations = TaskSubmit(type="indexer", session="chat", if_busy="reject"), RemoveSession(**CHAT)
    for operation in (*operations, batch(2, session="chat")):
        assert code_in(refused(chat.sim, "alpha", operation).message) == "session_busy"
    assert chat.queue("order", if_busy="reject")["id"] == chat.task["id"]
    chat.end(b"1")
    assert [ask(chat.sim, "alpha", RemoveSession(**CHAT))["removed"] for _ in range(2)] == [True, False]
    chat.sim.restart("alpha")
    chat.queue("second", if_busy="reject")
    assert (chat.follow(), chat.get(SESSION_STATE)) == ("second", b"null")


def test_a_task_reads_the_inputs_that_it_has_superseded_also_in_a_retry() -> None:
    chat = start(input=b'"a"')
    assert chat.get(SUPERSEDED) == b"[]"
    chat.queue("raw", data=b'say "b"')
    chat.queue("replaced", input=b'{"c":1}', if_busy="cancel")
    last = chat.queue("last", if_busy="cancel")
    chat.sim.restart("alpha")
    assert (chat.follow(), json.loads(chat.get(SUPERSEDED))) == ("last", ["a", 'say "b"', {"c": 1}])
    assert chat.get(SESSION_STATE) == b"null"
    chat.end(error="the model is down")
    ask(chat.sim, "alpha", TaskRetry(tasks=(last["id"],)))
    assert (chat.follow(), json.loads(chat.get(SUPERSEDED))) == ("last", ["a", 'say "b"', {"c": 1}])
    chat.end(b"1")
    chat.queue("next", if_busy="cancel")
    assert (chat.follow(), chat.get(SUPERSEDED)) == ("next", b"[]")


@pytest.mark.parametrize("has_ended", [False, True])
def test_removing_a_superseded_task_erases_the_copies_of_its_input(has_ended: bool) -> None:
    chat = start(input=b'"secret"', user="ann")
    replaced = chat.queue("replaced", input=b'"b"', if_busy="cancel")
    last = chat.queue("last", if_busy="cancel")
    assert chat.follow() == "last"
    if has_ended:
        chat.end(error="the model is down")
    warnings = " ".join(ask(chat.sim, "alpha", TaskRemove(user="ann"))["warnings"])
    assert (f"task {last['id'][:8]} has superseded" in warnings) is not has_ended
    chat.sim.restart("alpha")
    if has_ended:
        ask(chat.sim, "alpha", TaskRetry(tasks=(last["id"],)))
        assert chat.follow() == "last"
    assert json.loads(chat.get(SUPERSEDED)) == (None if has_ended else ["secret", "b"])
    chat.end(b"1")
    ask(chat.sim, "alpha", TaskRetry(tasks=(replaced["id"],)))
    assert (chat.follow(), chat.get(SUPERSEDED)) == ("replaced", b"null")


@pytest.mark.parametrize("data", [b"\xff", b"x" * MAX_SUPERSEDED_BYTES], ids=["binary", "large"])
def test_an_unavailable_superseded_input_makes_the_whole_list_unavailable(data: bytes) -> None:
    chat = start()
    chat.queue("odd", data=data)
    for key in ("replaced", "last"):
        chat.queue(key, if_busy="cancel")
    assert (chat.follow(), chat.get(SUPERSEDED)) == ("last", b"null")


@pytest.mark.parametrize("restarts", [False, True])
def test_a_new_task_waits_for_the_cleanup_of_the_task_that_it_cancels(restarts: bool) -> None:
    chat = start()
    chat.put(HAS_HANDLERS, b"null")
    queued = chat.queue("queued")
    chat.queue("newest", if_busy="cancel")
    if restarts:
        chat.sim.restart("alpha")
    assert (chat.follow(), chat.run.order.cleanup) == ("order", True)
    chat.queue("last", if_busy="cancel")
    chat.sim.world.run(20 * SECOND)
    assert (chat.keys(), show(chat.sim, queued)["error_code"]) == (["order", "order"], "superseded")
    chat.end(b"1")
    assert (chat.follow(), chat.get(SESSION_STATE)) == ("last", b"null")
    assert chat.queue("queued", if_busy="cancel")["id"] == queued["id"], "a redelivery replaces nothing"


def test_the_retry_of_a_cleanup_replays_from_its_original_state() -> None:
    chat = start()
    chat.put("reserve", b"7")
    chat.put(HAS_HANDLERS, b"null")
    chat.queue("second", if_busy="cancel")
    chat.follow()
    chat.get(SESSION_STATE)
    chat.end(error="the handler failed", is_permanent=True)
    chat.follow()
    chat.end(b"1")
    ask(chat.sim, "alpha", TaskRetry(tasks=(ask(chat.sim, "alpha", TaskFind(key="order"))["id"],)))
    assert (chat.follow(), chat.get(SESSION_STATE), chat.get("reserve")) == ("order", b"null", b"7")


@pytest.mark.parametrize("restarts", [False, True])
def test_the_next_task_waits_for_a_cancelled_run_to_stop(restarts: bool) -> None:
    chat = start()
    drop(chat.sim, MessageType.TASK_RESULT)
    chat.queue("second", if_busy="cancel")
    cancelled = chat.sim.world.now
    if restarts:
        chat.sim.world.run(SECOND)
        chat.sim.restart("alpha")
    assert chat.follow() == "second"
    assert chat.sim.world.now - cancelled >= 5.9 * SECOND
    chat.sim.world.tamper = lambda host, peer, effect: effect.message
    chat.queue("third", if_busy="cancel")
    chat.sim.world.run(SECOND)
    assert chat.keys()[-1] == "third"


def test_a_key_ignores_the_formatting_of_its_input() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    first = submit(sim, key="k", input=b'{"a":1,"b":{"c":0.1,"d":[1,2]}}', strict_key=True)
    for _ in ("while it is open", "after it has ended"):
        again = submit(sim, key="k", input=b'{"b": {"d": [1, 2], "c": 0.1}, "a": 1}', strict_key=True)
        assert (again["id"], again["warning_codes"]) == (first["id"], [])
        wait(sim, first)
    for other in (b'{"a":true,"b":{"c":0.1,"d":[1,2]}}', b'{"a":1,"b":{"c":0.10000000000000000001,"d":[1,2]}}'):
        failure = refused(sim, "alpha", TaskSubmit(type="indexer", key="k", input=other, strict_key=True))
        assert code_in(failure.message) == "key_reused"


def call(chat: Chat, session: str):
    options = json.dumps({"type": "indexer", "session": session}).encode()
    return chat.answer(chat.send(session, subtask=SubtaskRequest("start", "hash", options, b"7")))


def test_a_subtask_needs_permission_for_another_session() -> None:
    chat = start(subtask_depth=1, session_prefix="lock/")
    assert "session_prefix" in call(chat, "user/7").error
    assert call(chat, "lock/1").subtask


def test_a_call_that_would_wait_for_an_ancestor_is_refused() -> None:
    chat = start(subtask_depth=2, session_prefix="")
    assert "deadlock" in call(chat, "chat").error
    first = chat.run
    chat.queue("rival", session="other", subtask_depth=1, session_prefix="")
    chat.follow()
    assert call(chat, "chat").subtask
    chat.run = first
    assert "deadlock" in call(chat, "other").error


def test_sessions_are_listed_by_name_in_pages() -> None:
    chat = start()
    chat.agents.takes = SECOND // 10
    for name in "user/2", "user/1", "user/10", "user/3":
        chat.queue(name, session=name)
    chat.sim.world.run(15 * SECOND)
    ask(chat.sim, "alpha", RemoveSession(type="indexer", name="user/2"))
    first = ask(chat.sim, "alpha", ListSessions(limit=3))
    pages = first, ask(chat.sim, "alpha", ListSessions(limit=3, after=first["next"]))
    assert [[row["name"] for row in page["sessions"]] for page in pages] == [
        ["chat", "user/1", "user/10"],
        ["user/3"],
    ]
    assert (first["sessions"][0]["tasks"], pages[1]["next"]) == ([chat.task["id"]], None)
    assert len(ask(chat.sim, "alpha", ListSessions(type="indexer", prefix="user/1"))["sessions"]) == 2


def test_a_delayed_task_joins_its_session_when_it_is_due() -> None:
    chat = start()
    chat.queue("delayed", delay_s=5)
    chat.queue("early")
    chat.sim.world.run(10 * SECOND)
    chat.queue("late")
    for key in "early", "delayed", "late":
        chat.end()
        assert chat.follow() == key


def test_a_started_task_may_take_a_later_turn_of_its_starter() -> None:
    chat = start(subtask_depth=1)
    options = json.dumps({"type": "indexer", "session": "chat", "detach": True}).encode()
    assert not chat.answer(chat.send("later", subtask=SubtaskRequest("start", "hash", options, b"7"))).error
    chat.end(b"1")
    chat.follow()
    assert chat.get(SESSION_STATE) == b"1"


def test_a_subtask_fails_if_its_session_waits_for_the_agent_of_its_caller() -> None:
    chat = Chat(*sim_of({"beta": (pool(mode=Mode.LINES),)}), subtask_depth=1, session_prefix="")
    chat.queue("holder", session="lock")
    subtask = call(chat, "lock").subtask
    chat.send("lock", subtask=SubtaskRequest("wait", "hash"))
    chat.sim.world.run(5 * SECOND)
    assert show(chat.sim, {"id": subtask})["error_code"] == "deadlock"
