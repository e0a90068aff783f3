"""Only a removal erases a hosted session, and a turn that its caller has lost does not block it."""

from copy import copy

import pytest
from msgspec.structs import replace

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.sessions.records import Head, is_applied
from lending.protocol.borrower.sessions.service import RemoveSession, ShowSession
from lending.protocol.commands.task_commands import TaskList, TaskRemove
from lending.protocol.effects.agent_io import Awaited, RunEnded, StepQuestion
from lending.protocol.hosted.messages import HostedReport, HostedRequest
from mesh.protocol.effects import RecordKind
from tests.support.borrower import show, sim_of, submit, wait
from tests.support.hosting import hosted
from tests.support.lenders import ask
from tests.support.outcomes import warns
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import drop
from tests.unit.lending.protocol.borrower.test_sessions import CHAT, Chat
from wire import cbor
from wire.frame import pack_message, unpack_message
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.agent_contract import SESSION_STATE

pytestmark = pytest.mark.long


class Shop(Chat):
    """alpha calls beta's hosted agent. Its first turn has stored the state "first"."""

    def __init__(self) -> None:
        super().__init__(*sim_of({"beta": (hosted(count=3),)}))
        self.end(b'"first"')

    def turn(self, key: str, **fields) -> bytes | None:
        """Run a turn that stores its key as the state, and return the state that it started from."""
        task = self.queue(key, **fields)
        assert self.follow() == key
        before = self.get(SESSION_STATE)
        self.end(b'"%s"' % key.encode())
        assert wait(self.sim, task)["state"] == "DONE"
        return before

    def remove(self, name: str = "chat") -> None:
        ask(self.sim, "alpha", RemoveSession(type="indexer", name=name))

    def export(self) -> None:
        self.sim.world.stop(host := self.sim["alpha"])
        self._home = host.records, host.files, copy(host.archive)
        self.sim.world.start(host)
        self.sim.world.run(5 * SECOND)

    def restore(self) -> None:
        self.sim.world.crash(host := self.sim["alpha"])
        records, host.files, host.archive = self._home
        host.records = [*records, (RecordKind.RESTORED, cbor.encode(True))]
        self.sim.world.start(host)
        self.sim.world.run(5 * SECOND)

    def ask_caller(self) -> None:
        self.get("account", question=StepQuestion("Which account?", to_caller=True))
        self.end(error="waiting", lost=True, suspended=Awaited(questions=("account",)))

    def at_owner(self) -> list[dict]:
        return ask(self.sim, "beta", TaskList())["tasks"]


def test_a_restored_caller_continues_a_newer_session_until_it_removes_it():
    shop = Shop()
    shop.export()
    for name in "kept", "removed":
        shop.turn(name, session=name)
    shop.restore()
    shop.remove("removed")
    assert (shop.turn("a", session="kept"), shop.turn("b", session="removed")) == (b'"kept"', b"null")


def test_a_restored_caller_does_not_repeat_a_removal():
    shop = Shop()
    shop.remove()
    shop.export()
    assert shop.turn("second") == b"null"
    shop.remove()
    assert shop.turn("third") == b"null"
    shop.restore()
    assert shop.turn("fourth") == b'"third"'


def test_a_removal_is_new_even_if_the_callers_clock_was_set_back():
    head = Head()
    for wall_ms in range(1000, 1020):
        head = head.removed(0, (wall_ms,))
        if wall_ms == 1001:
            assert [is_applied(id_, head.applied_removals) for id_ in (999, 1000, 1001)] == [False, True, True]
    assert [is_applied(id_, head.applied_removals) for id_ in (1000, 1019, 1020)] == [True, True, False]


def rewrite(shop: Shop, kind: MessageType, body_type: type, change) -> None:
    def tamper(host, peer, effect):
        code, body = unpack_message(effect.message)
        if code != kind:
            return effect.message
        return pack_message(kind, cbor.encode_struct(change(cbor.decode_as(body, body_type))))

    shop.sim.world.tamper = tamper


def without_ids(request: HostedRequest) -> HostedRequest:
    return replace(request, work=request.work and replace(request.work, removals=()))


@pytest.mark.parametrize("has_old_owner", [False, True])
def test_a_removal_is_applied_once_if_the_owner_retries_the_next_turn(has_old_owner):
    shop = Shop()
    if has_old_owner:
        rewrite(shop, MessageType.HOSTED_REPORT, HostedReport, lambda report: replace(report, removals=None))
        reports = shop.sim.world.tamper
        rewrite(shop, MessageType.HOSTED_REQUEST, HostedRequest, without_ids)
        requests = shop.sim.world.tamper
        shop.sim.world.tamper = lambda host, *rest: (requests if host is shop.sim["alpha"] else reports)(host, *rest)
    shop.remove()
    shop.queue("second")
    shop.follow()
    shop.end(error="it failed")
    ask(shop.sim, "beta", TaskRetry(tasks=(shop.at_owner()[-1]["id"],)))
    assert (shop.follow(), shop.get(SESSION_STATE)) == ("second", b"null")
    shop.end(b'"retried"')
    assert shop.turn("third") == b'"retried"'


def test_a_removal_outlasts_a_request_that_only_fetches_an_earlier_result():
    shop = Shop()
    shop.remove()
    ask(shop.sim, "alpha", TaskRemove(all=True))
    assert wait(shop.sim, shop.queue("order"))["state"] == "DONE"
    assert shop.turn("second") == b"null"


def test_the_owner_applies_the_reset_of_an_older_caller():
    shop = Shop()
    rewrite(shop, MessageType.HOSTED_REQUEST, HostedRequest, without_ids)
    shop.remove()
    assert shop.turn("second") == b"null"


@pytest.mark.parametrize("is_removed", [False, True])
def test_the_next_turn_cancels_the_turns_that_the_caller_has_lost(is_removed):
    shop = Shop()
    shop.export()
    shop.queue("lost")
    shop.follow()
    shop.ask_caller()
    shop.restore()
    if is_removed:
        shop.remove()
    task = shop.queue("next")
    assert (shop.follow(), shop.get(SESSION_STATE)) == ("next", b"null" if is_removed else b'"first"')
    assert warns(show(shop.sim, task), "turn_lost", "beta", "'lost'")
    assert [one["state"] for one in shop.at_owner()] == ["DONE", "CANCELLED", "RUNNING"]


def test_a_lost_turn_continues_if_its_key_is_submitted_again():
    shop = Shop()
    shop.export()
    shop.queue("lost")
    shop.follow()
    shop.restore()
    task = shop.queue("lost")
    shop.queue("next")
    shop.sim.world.run(5 * SECOND)
    shop.end(b'"lost"')
    assert wait(shop.sim, task)["state"] == "DONE"
    assert (shop.follow(), shop.get(SESSION_STATE)) == ("next", b'"lost"')


def test_the_owners_retry_keeps_its_turn_until_it_waits_for_the_caller():
    shop = Shop()
    shop.queue("second")
    shop.follow()
    shop.end(error="it failed")
    ask(shop.sim, "beta", TaskRetry(tasks=(shop.at_owner()[-1]["id"],)))
    shop.follow()
    shop.queue("third")
    shop.sim.world.run(10 * SECOND)
    assert [one["state"] for one in shop.at_owner()][-2:] == ["RUNNING", "QUEUED"]
    shop.ask_caller()
    assert shop.follow() == "third"


def test_two_callers_of_a_hosted_agent_cannot_share_the_session_that_it_has_elsewhere():
    pools = {"beta": (hosted(count=2, subtask_depth=1),), "gamma": (hosted("other"),)}
    chat = Chat(*sim_of(pools))
    chat.answer(chat.call("start", swarms=["gamma"], session="chat"))
    chat.follow()
    chat.end(b'"of alpha"')
    submit(chat.sim, "gamma", session="chat", swarms=("beta",))
    chat.follow()
    chat.answer(chat.call("start", swarms=["gamma"], session="chat"))
    assert b"include the caller" in chat.answer(chat.call("wait")).result.value
    assert ask(chat.sim, "gamma", ShowSession(**{**CHAT, "type": "other"}, caller="beta"))["state"] == "of alpha"


def test_a_restored_request_does_not_start_at_an_owner_that_has_no_record_of_it():
    """After the export, that owner may have refused it, and another one may have run it."""
    shop = Shop()
    drop(shop.sim, MessageType.HOSTED_REQUEST)
    task = shop.queue("second")
    shop.export()
    shop.restore()
    drop(shop.sim, None)
    assert (wait(shop.sim, task)["error_code"], shop.keys()) == ("unknown_outcome", ["order"])


def test_a_removal_is_kept_for_its_owner_after_another_one_has_confirmed_it():
    chat = Chat(*sim_of({"beta": (hosted(),), "gamma": (hosted(cost_milli=1),)}))
    chat.end(b'"removed"')
    ask(chat.sim, "alpha", RemoveSession(**CHAT))
    task = chat.queue("second", swarms=("gamma",), retries=1, deadline_s=1)
    chat.follow()
    chat.sim.world.run(SECOND // 2)
    chat.agents.of(chat.sim["gamma"])._end(chat.run, RunEnded(run=chat.run.order.run, error="it failed"))
    assert wait(chat.sim, task)["error_code"] == "deadline_passed"  # before its retry, so the session has no owner
    chat.queue("third", swarms=("beta",))
    assert (chat.follow(), chat.get(SESSION_STATE)) == ("third", b"null")
