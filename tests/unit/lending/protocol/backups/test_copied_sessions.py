"""Sessions continue after a backup takes over, and after the leader of the shared tasks fails."""

from __future__ import annotations

import pytest

from lending.protocol.backups import stream
from lending.protocol.backups.sessions import list_sessions
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.sessions import expected
from lending.protocol.borrower.sessions.service import ListSessions, RemoveSession, ShowSession
from lending.protocol.commands.task_commands import TaskRemove
from lending.protocol.messages.step_messages import state_digest
from tests.support.backed import SPARE, await_eligible, backed, copy_of, force_takeover, take_over
from tests.support.borrower import ask, refused, submit
from tests.support.shared_fleet import shared_fleet
from tests.unit.lending.protocol.borrower.test_sessions import CHAT, Chat
from wire.time import SECOND
from zenmesh.agent_contract import SESSION_STATE

pytestmark = pytest.mark.long


def test_a_backup_continues_a_session_from_its_state() -> None:
    chat = Chat(*backed())
    chat.queue("second")
    chat.queue("third")
    chat.end(b"1")
    chat.follow()
    take_over(chat.sim)
    assert chat.get(SESSION_STATE) == b"1"
    chat.end(b"2")
    assert (chat.follow(), chat.get(SESSION_STATE)) == ("third", b"2")


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_returning_backup_catches_up_on_sessions_that_have_no_tasks(is_removed: bool) -> None:
    chat = Chat(*backed())
    sim = chat.sim
    chat.end(b"1")
    sim.world.crash(sim[SPARE])
    chat.queue("second")
    chat.follow()
    chat.end(b"2")
    sim.world.run(5 * SECOND)
    if is_removed:
        ask(sim, "alpha", RemoveSession(**CHAT))
    ask(sim, "alpha", TaskRemove(all=True))
    sim.world.start(sim[SPARE])
    await_eligible(sim)
    take_over(sim)
    assert chat.state(SPARE) == (None if is_removed else 2)
    assert not expected.read_expected(sim.node(SPARE).services.find(TaskStore))


@pytest.mark.parametrize("page_bytes", [expected.PAGE_BYTES, expected.HASH_BYTES])
def test_a_session_that_a_backup_has_not_received_fails_instead_of_starting_empty(
    monkeypatch: pytest.MonkeyPatch, page_bytes: int
) -> None:
    sim, agents = backed()
    sim.world.crash(sim[SPARE])
    chat = Chat(sim, agents)
    chat.end(b"1")
    sim.world.run(15 * SECOND)
    monkeypatch.setattr(expected, "PAGE_BYTES", page_bytes)
    monkeypatch.setattr(stream, "list_sessions", lambda store, after: ((), after))  # it never gets that far
    sim.world.start(sim[SPARE])
    sim.world.run_until(lambda: copy_of(sim)["state"] == "copying")
    sim.world.run(SECOND)
    force_takeover(sim)
    monkeypatch.setattr(stream, "list_sessions", list_sessions)

    def begin_turn(session: str = "chat") -> None:
        submit(sim, SPARE, key=f"turn {len(agents.runs)}", session=session)
        chat.follow()

    assert "before its copy was complete" in refused(sim, SPARE, ShowSession(**CHAT)).message
    for _ in range(2):
        begin_turn()
        assert "before its copy was complete" in chat.answer(chat.send(SESSION_STATE)).error
        chat.end()
    begin_turn("new")
    assert chat.get(SESSION_STATE) == b"null"
    chat.end()
    assert ask(sim, SPARE, RemoveSession(**CHAT))["removed"]
    begin_turn()
    assert chat.get(SESSION_STATE) == b"null"


class SharedChat(Chat):
    def submit(self, **fields) -> None:
        self.agents.takes = 1000 * SECOND


def test_a_shared_session_continues_at_the_next_leader() -> None:
    fleet = shared_fleet()
    chat = SharedChat(fleet.sim, fleet.agents)
    for key in "first", "second", "third":
        fleet.submit(key=key, session="chat", swarm=fleet.one)
    fleet.sim.world.run_until(lambda: fleet.agents.runs)
    chat.run = fleet.agents.runs[0]
    chat.end(b"1")
    chat.follow()
    chat.put(SESSION_STATE, b"2")
    fleet.kill_leader()
    chat.finish(session_state=state_digest(b"2"))
    assert (chat.follow(), chat.get(SESSION_STATE)) == ("second", b"1")
    chat.end(b"3")
    chat.follow()
    chat.end()
    fleet.sim.world.run(15 * SECOND)
    assert (chat.keys(), fleet.ask(ShowSession(**CHAT))["state"]) == (["first", "second", "second", "third"], 3)
    assert [row["shared"] for row in fleet.ask(ListSessions())["sessions"]] == [True]
    assert ask(fleet.sim, fleet.other, ListSessions())["sessions"] == []
    assert fleet.ask(RemoveSession(**CHAT))["removed"]
