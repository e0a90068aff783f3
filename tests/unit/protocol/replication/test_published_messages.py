"""Publishing, subscriptions and memory watches in a simulated federation."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from crdt.ops import Op, OpKind
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import MemoryGet, MemoryList, MemoryPut, Operation
from mesh.protocol.events import Command, Notice, RequestWithdrawn
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.publishing import PublishMessage, PublishMessages
from mesh.protocol.replication.shared import SharedIncrement, SharedPut, SharedRemove
from mesh.protocol.replication.subscriptions import ReadMessages
from mesh.protocol.replication.watches import Watches, WatchMemory
from mesh.protocol.replication.writer import Writer
from tests.support.governed import propose, refused, result, sim_of, swarm_hex
from tests.support.small_swarms import SimFederation, formed
from wire.time import SECOND
from zenmesh.codes import code_in

MIB = 1024 * 1024


def ask(sim: SimFederation, name: str, operation: Operation) -> Any:
    return msgspec.json.decode(msgspec.json.encode(result(sim.world.ask(sim[name], operation))))


def publish(sim: SimFederation, name: str, *values: object, topic: str = "t") -> None:
    ask(sim, name, PublishMessages(topic=topic, values=json.dumps(values).encode()))


def read(sim: SimFederation, name: str, cursor: str, prefix: str = "") -> tuple[list[Any], str]:
    """Read all pages. Return the values, with a gap as ("gap", missed), and the final cursor."""
    found: list[Any] = []
    while True:
        page = ask(sim, name, ReadMessages(cursor=cursor, prefix=prefix))
        found += [("gap", item["missed"]) if item["kind"] == "gap" else item["value"] for item in page["items"]]
        cursor = page["cursor"]
        if not page["items"]:
            return found, cursor


def now(sim: SimFederation, name: str) -> str:
    return str(ask(sim, name, ReadMessages())["cursor"])


def waiting(sim: SimFederation, name: str, operation: Operation) -> int:
    request = sim.world.number()
    sim.world.deliver(sim[name], Command(request_id=request, operation=operation))
    sim.world.run(SECOND // 10)
    assert request not in sim[name].replies
    return request


def test_a_waiting_subscriber_wakes_only_for_its_topics() -> None:
    sim = formed("alpha", "beta")
    publish(sim, "alpha", "before", topic="orders/new")
    sim.world.run(SECOND)
    request = waiting(sim, "beta", ReadMessages(prefix="orders/", wait_s=3600))
    publish(sim, "alpha", "other", topic="logs")
    publish(sim, "alpha", 1, 2, topic="orders/new")
    sim.world.run_until(lambda: request in sim["beta"].replies, SECOND)
    first, second = result(sim["beta"].replies[request])["items"]
    assert (first["swarm"], first["topic"], bytes(first["value"])) == ("alpha", "orders/new", b"1")
    assert read(sim, "alpha", first["cursor"])[0] == [2], "a cursor resumes within a batch, on any node"
    assert read(sim, "beta", second["cursor"])[0] == []


def test_a_message_has_the_same_unique_id_on_every_node_and_after_a_restart() -> None:
    def ids(name):
        return [item["id"] for item in ask(sim, name, ReadMessages(replay=True))["items"]]

    sim = formed("alpha", "beta")
    for name in "alpha", "beta", "alpha":
        publish(sim, name, "same", "same")
        sim.world.run(SECOND)
    before = ids("alpha")
    sim.restart("beta")
    assert len(set(before)) == 6
    assert ids("beta") == before


def test_messages_survive_a_partition_and_restarts() -> None:
    sim = formed("alpha", "beta")
    cursor = now(sim, "beta")
    sim.world.partition([sim["alpha"]], [sim["beta"]])
    publish(sim, "alpha", 1, 2)
    sim.restart("alpha")
    sim.restart("beta")
    sim.world.heal()
    sim.world.run(10 * SECOND)
    publish(sim, "alpha", 3)
    sim.world.run(SECOND)
    assert read(sim, "beta", cursor)[0] == [1, 2, 3]


@pytest.mark.long
def test_a_burst_keeps_the_newest_mebibyte_and_reports_the_rest() -> None:
    sim = formed("alpha")
    cursor = now(sim, "alpha")
    for start in range(0, 1000, 2):  # more small chunks than one batch can delete
        publish(sim, "alpha", [start], [start + 1])
    for start in range(1000, 1600, 15):
        publish(sim, "alpha", *([number, "x" * 10_000] for number in range(start, start + 15)))
    (_, missed), *values = read(sim, "alpha", cursor)[0]
    assert [value[0] for value in values] == list(range(missed, 1600))
    assert 0.95 * MIB < len(values) * 10_000 <= MIB
    assert ask(sim, "alpha", ReadMessages(replay=True))["items"][0]["value"] == values[0]
    for number in range(190):  # 2.9 MiB
        ask(sim, "alpha", MemoryPut(key=str(number), value=b'"%b"' % (b"x" * 16_000)))
    publish(sim, "alpha", "the ring shrinks to make room")
    for number in range(190, 220):
        ask(sim, "alpha", MemoryPut(key=str(number), value=b'"%b"' % (b"x" * 16_000)))


@pytest.mark.long
def test_message_and_topic_size_limits_are_enforced() -> None:
    sim = formed("alpha")
    cursor, largest = now(sim, "alpha"), "x" * 15_998
    publish(sim, "alpha", largest, largest, topic="é" * 50)
    for operation, code in [
        (PublishMessage(topic="t", value=b'"x%b"' % largest.encode()), "message_too_large"),
        (PublishMessages(topic="t", values=json.dumps([largest] * 11).encode()), "message_too_large"),
        (PublishMessage(topic="é" * 51, value=b"1"), None),
        (PublishMessage(topic="", value=b"1"), None),
        (PublishMessages(topic="t", values=b"{}"), None),
        (PublishMessages(topic="t", values=b"[]"), None),
        (ReadMessages(cursor="00000000"), None),
        (ReadMessages(cursor=f"{cursor}.x"), None),
    ]:
        assert (code_in(refused(sim.world.ask(sim["alpha"], operation)).message) or None) == code
    assert read(sim, "alpha", cursor)[0] == [largest, largest]


def test_dishonest_publisher_causes_gaps_only_in_its_own_messages() -> None:
    sim = formed("alpha")
    cursor, writer = now(sim, "alpha"), sim.node("alpha").services.find(Writer)
    for first, count, value, expected in [
        (0, 2, b"[1,2]", [1, 2]),
        (0, 2, b"[3,4]", [("gap", None), 3, 4]),  # reuses numbers
        (7, 1, b"[5]", [("gap", 5), 5]),  # skips numbers
        (8, 3, b"[6]", [("gap", 3)]),  # wrong count
        (11, 1, b'["\xff"]', [("gap", 1)]),
    ]:
        ops = [Op("messages", key, OpKind.PUT, value, ()) for key in (f"{first:012x}{count:04x}{0:012x}t", "junk")]
        writer.write(ops, sim.world.now, Outbox())
        found, cursor = read(sim, "alpha", cursor)
        assert found == expected


@pytest.mark.long
@pytest.mark.parametrize("repaired", [True, False])
def test_a_new_term_is_delivered_after_the_previous_one(repaired: bool) -> None:
    sim = sim_of(4)
    cursor = now(sim, "beta")
    publish(sim, "alpha", 1)
    sim.world.run(SECOND)
    first_term = sim.node("alpha").context.me.author
    sim.begin_term("alpha")
    sim.world.run(30 * SECOND)
    publish(sim, "alpha", 2)
    sim.world.run(SECOND)
    sim.world.partition([sim["beta"]], [sim[name] for name in sim.swarms if name != "beta"])
    logs = sim.node("beta").context.replica.logs
    log = logs.pop(first_term)  # as if repair had brought the new term first
    assert read(sim, "beta", cursor)[0] == []
    if repaired:
        logs[first_term] = log
    else:
        sim.world.run(30 * SECOND)
    assert read(sim, "beta", cursor)[0] == [1 if repaired else ("gap", None), 2]


@pytest.mark.long
def test_a_policy_that_revokes_write_stops_a_publisher() -> None:
    sim = sim_of(4)
    result(propose(sim, "alpha", "set_protocol_version", version=NodeConfig().rules))
    cursor = now(sim, "alpha")
    publish(sim, "beta", "allowed")
    sim.world.run(SECOND)
    result(propose(sim, "alpha", "set_policy", swarm=swarm_hex(sim, "beta"), write=False))
    sim.world.run(SECOND)
    assert "policy" in refused(sim.world.ask(sim["beta"], PublishMessage(topic="t", value=b"1"))).message
    forced = Op("messages", f"{1:012x}{1:04x}{0:012x}t", OpKind.PUT, b'["forced"]', ())
    sim.node("beta").services.find(Writer).write([forced], sim.world.now, Outbox())
    assert read(sim, "beta", cursor)[0] == ["allowed"]


@pytest.mark.long
def test_a_former_member_is_shown_and_selected_by_name() -> None:
    sim = sim_of(4)
    cursor = now(sim, "alpha")
    publish(sim, "beta", 1)
    ask(sim, "beta", MemoryPut(key="k", value=b"2"))
    sim.world.run(SECOND)
    result(propose(sim, "alpha", "expel", swarm=swarm_hex(sim, "beta"), reason="gone"))
    assert ask(sim, "alpha", ReadMessages(cursor=cursor))["items"][0]["swarm"] == "beta"
    assert ask(sim, "alpha", MemoryGet(key="k"))["values"] == {"beta": 2}
    assert ask(sim, "alpha", MemoryList())["keys"]["beta"] == ["k"]
    assert "beta" not in ask(sim, "alpha", MemoryList(prefix="other"))["keys"]
    for swarm in "beta", swarm_hex(sim, "beta"):
        assert ask(sim, "alpha", MemoryGet(key="k", swarm=swarm)) == {"key": "k", "swarm": "beta", "value": 2}
        assert ask(sim, "alpha", WatchMemory(swarm=swarm))["values"] == {"k": 2}


def test_a_watch_is_pushed_the_changes_under_its_prefix() -> None:
    sim = formed("alpha", "beta")
    ask(sim, "beta", SharedPut(key="jobs/1", value=b"1"))
    page = ask(sim, "beta", WatchMemory(prefix="jobs/"))
    assert (page["values"], page["complete"]) == ({"jobs/1": 1}, True)
    request = waiting(sim, "beta", WatchMemory(prefix="jobs/", cursor=page["cursor"], wait_s=3600))
    ask(sim, "alpha", SharedPut(key="other", value=b"1"))
    ask(sim, "alpha", MemoryPut(key="jobs/own", value=b"1"))
    ask(sim, "alpha", SharedIncrement(key="jobs/count", by=3))
    sim.world.run_until(lambda: request in sim["beta"].replies, SECOND)
    assert list(result(sim["beta"].replies[request])["values"]) == ["jobs/count"]

    ask(sim, "beta", SharedRemove(key="jobs/1"))
    later = ask(sim, "beta", WatchMemory(prefix="jobs/", cursor=page["cursor"]))
    assert (later["values"], later["removed"], later["complete"]) == ({"jobs/count": 3}, ["jobs/1"], False)
    assert ask(sim, "beta", WatchMemory(prefix="jobs/", swarm="alpha"))["values"] == {"jobs/own": 1}
    assert ask(sim, "beta", WatchMemory(cursor=later["cursor"] + "9" * 5000))["complete"]
    sim.restart("beta")
    again = ask(sim, "beta", WatchMemory(prefix="jobs/", cursor=later["cursor"]))
    assert (again["values"], again["complete"]) == ({"jobs/count": 3}, True)


def test_requests_beyond_the_limit_do_not_wait() -> None:
    sim = formed("alpha", config=NodeConfig(max_long_polls=1))
    waiting(sim, "alpha", ReadMessages(wait_s=3600))
    assert ask(sim, "alpha", ReadMessages(wait_s=3600))["items"] == []


def test_a_write_rereads_only_the_watches_that_match(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = formed("alpha")
    cursor = ask(sim, "alpha", WatchMemory())["cursor"]
    requests = {
        (prefix, exact): waiting(sim, "alpha", WatchMemory(prefix=prefix, exact=exact, cursor=cursor, wait_s=3600))
        for prefix in ("", "a", "ab", "abc", "b")
        for exact in (False, True)
    }
    reads, changed_keys = [], Watches._changed_keys
    monkeypatch.setattr(Watches, "_changed_keys", lambda *both: reads.append(both) or changed_keys(*both))
    ask(sim, "alpha", SharedPut(key="ab", value=b"1"))
    answered = {pattern for pattern, request in requests.items() if request in sim["alpha"].replies}
    assert answered == {("", False), ("a", False), ("ab", False), ("ab", True)}
    assert len(reads) == 4


def test_a_watch_misses_nothing_when_the_journal_overflows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mesh.protocol.replication.watches.JOURNAL", 2)
    sim = formed("alpha")
    cursor = ask(sim, "alpha", WatchMemory())["cursor"]
    request = waiting(sim, "alpha", WatchMemory(prefix="d", exact=True, cursor=cursor, wait_s=3600))
    for key in "abcd":
        ask(sim, "alpha", SharedPut(key=key, value=b"1"))
    woken = result(sim["alpha"].replies[request])
    assert (list(woken["values"]), woken["complete"]) == (["d"], False)
    late = ask(sim, "alpha", WatchMemory(prefix="a", exact=True, cursor=cursor))
    assert (late["values"], late["complete"]) == ({"a": 1}, True)
    assert ask(sim, "alpha", WatchMemory(keys=("b", "missing")))["values"] == {"b": 1}


def test_a_withdrawn_request_no_longer_waits() -> None:
    sim = formed("alpha", config=NodeConfig(max_long_polls=1))
    cursor = ask(sim, "alpha", WatchMemory())["cursor"]
    withdrawn = waiting(sim, "alpha", WatchMemory(cursor=cursor, wait_s=1))
    sim.world.deliver(sim["alpha"], Notice(body=RequestWithdrawn(withdrawn)))
    request = waiting(sim, "alpha", WatchMemory(cursor=cursor, wait_s=3600))
    ask(sim, "alpha", SharedPut(key="key", value=b"1"))
    sim.world.run(2 * SECOND)
    assert request in sim["alpha"].replies
    assert withdrawn not in sim["alpha"].replies
