"""A task's stream reaches its readers exactly and resumably, whatever happens to the nodes."""

from __future__ import annotations

import json
import random

import pytest

from lending.agents.run.stream import RunStream
from lending.protocol.borrower.streams.log import StreamLog
from lending.protocol.commands.task_commands import TaskAnswer, TaskEvents, TaskLogs, TaskStop, TaskStream
from lending.protocol.common.streams import Written
from lending.protocol.effects.agent_io import RunEnded, RunOutput, StepAsked, StepQuestion
from lending.protocol.messages.task_messages import TaskOutput, TaskResult
from mesh.protocol.events import Notice
from tests.support.borrower import pool, refused, restart, running, says, show, sim_of
from tests.support.lenders import Tap, ask, tell
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType

RESTART, GAP = ("restart",), ("gap",)


def lines(*values):
    return b"".join(json.dumps(value).encode() + b"\n" for value in values)


class Streaming:
    """A task of alpha that runs at beta, and a reader that remembers its cursor."""

    def __init__(self, **fields):
        self.sim, self.agents = sim_of({"beta": (pool(),)})
        self.task, self.run = running(self.sim, self.agents, **fields)
        self.cursor, self.data = "", b""

    def write(self, *values):
        self.data += lines(*values)
        written = Written(len(self.agents.runs), lines(*values))
        tell(self.sim, "beta", RunOutput(run=self.agents.runs[-1].order.run, lines=(), written=written))

    def end(self, *unsent, **fields):
        data, self.data = self.data + lines(*unsent), b""
        written = Written(len(self.agents.runs), data) if data else None
        ended = RunEnded(run=self.agents.runs[-1].order.run, written=written, **(fields or {"value": b"1"}))
        tell(self.sim, "beta", ended)

    def read(self, after=None):
        """Return the next page's items, followed by the task's state if the stream has ended."""
        page = ask(self.sim, "alpha", TaskStream(task=self.task["id"], after=self.cursor if after is None else after))
        self.cursor = page["items"][-1]["cursor"] if page["items"] else self.cursor
        items = [one["value"] if one["kind"] == "value" else (one["kind"],) for one in page["items"]]
        return items + [page["state"]] * page["ended"]


def test_the_result_completes_the_stream_and_the_archive_keeps_it():
    one = Streaming()
    one.write("a", {"b": 1})
    assert one.read() == ["a", {"b": 1}]
    middle = one.cursor
    one.end("never sent by itself")
    assert one.read() == ["never sent by itself", "DONE"]
    one.sim.world.run(2 * SECOND)
    restart(one.sim)
    assert one.read(middle) == ["never sent by itself", "DONE"]
    assert one.read("") == ["a", {"b": 1}, "never sent by itself", "DONE"]
    assert one.read("abc-5")[:2] == [GAP, "a"]
    assert "cursor" in refused(one.sim, "alpha", TaskStream(task=one.task["id"], after="1-2")).message


def test_a_question_is_shown_after_the_text_that_was_written_before_it():
    one = Streaming()
    run = one.agents.runs[-1].order.run
    question = StepQuestion(text="Pay?", schema=b"{}")
    for body in (
        RunOutput(run=run, lines=(), written=Written(1, lines("The total "))),
        RunOutput(run=run, lines=(), written=Written(1, lines("is $150."))),
        StepAsked(run=run, call=1, name="pay", question=question),
    ):
        one.sim.world.deliver(one.sim["beta"], Notice(body=body))
    one.sim.world.run(SECOND)
    events = ask(one.sim, "alpha", TaskEvents(task=one.task["id"], typed=True))["events"]
    shown = [(event["kind"], event["text"]) for event in events if event["kind"] != "partial"]
    assert shown == [("text", "The total is $150."), ("question", "Pay?")]


def waiting_page(one, after="", seen=()):
    page = ask(one.sim, "alpha", TaskStream(task=one.task["id"], after=after, waiting=True, seen=tuple(seen)))
    return page, [item["value"]["text"] if item["kind"] == "waiting" else item["value"] for item in page["items"]]


def asks(one, text, call=1):
    question = StepQuestion(text=text, schema=b"{}")
    return StepAsked(run=one.agents.runs[-1].order.run, call=call, name=text, question=question)


def test_each_reader_receives_each_open_question_once():
    one = Streaming()
    one.write("a")
    tell(one.sim, "beta", asks(one, "Pay?"))
    first, items = waiting_page(one)
    cursor = first["items"][-1]["cursor"]
    assert (items, one.read(), one.cursor) == (["a", "Pay?"], ["a"], cursor)
    assert waiting_page(one, cursor)[1] == ["Pay?"]
    assert waiting_page(one, cursor, first["seen"])[1] == []
    tell(one.sim, "beta", asks(one, "Ship?", 2))
    assert waiting_page(one, cursor, first["seen"])[1] == ["Ship?"]
    ask(one.sim, "alpha", TaskAnswer(task=one.task["id"], id=first["items"][-1]["value"]["id"], text="yes"))
    assert waiting_page(one)[1] == ["a", "Ship?"]


def test_a_question_does_not_overtake_a_backlog_or_the_values_that_a_crash_loses():
    one = Streaming()
    values = [str(number) * 200_000 for number in range(4)]
    output = RunOutput(run=one.agents.runs[-1].order.run, lines=(), written=Written(1, lines(*values)))
    for body in (output, asks(one, "Pay?")):
        one.sim.world.deliver(one.sim["beta"], Notice(body=body))
    one.sim.world.run_until(lambda: show(one.sim, one.task)["question"])
    one.sim.world.crash(one.sim["beta"])
    one.sim.world.crash(one.sim["alpha"])
    one.sim.world.start(one.sim["alpha"])
    page, items = waiting_page(one)
    while page["items"]:
        page, more = waiting_page(one, page["items"][-1]["cursor"], page["seen"])
        items += more
    assert items == [*values, "Pay?"]


def test_a_cursor_survives_a_crash_that_loses_acknowledged_values():
    one = Streaming()
    one.write("saved")
    one.sim.world.run(6 * SECOND)
    says(one.sim, "beta", MessageType.TASK_OUTPUT, TaskOutput(one.run, 1, len(one.data), (), lines("unsaved")))
    assert one.read() == ["saved", "unsaved"]
    one.sim.world.crash(one.sim["alpha"])
    one.write("unsaved", "while offline")
    one.sim.world.start(one.sim["alpha"])
    one.sim.world.run(5 * SECOND)
    assert one.read() == ["while offline"]
    assert one.read("") == ["saved", "unsaved", "while offline"]


@pytest.mark.parametrize("again", [["second"], []])
def test_a_retry_is_announced_even_if_it_writes_nothing(again):
    one = Streaming(takes_s=3, retries=1)
    one.write("first")
    one.end(error="no luck")
    assert one.read() == ["first"]
    one.sim.world.run_until(lambda: len(one.agents.runs) == 2)
    one.end(*again)
    assert one.read() == [RESTART, *again, "DONE"]


class Restarting(Streaming):
    """Reports what the runtime's `RunStream` makes of the agent's messages."""

    def __init__(self):
        super().__init__()
        self.stream = RunStream()

    def say(self, *values):
        """Write values or `RESTART`, without letting any time pass."""
        for value in values:
            self.stream.replace() if value == RESTART else self.stream.write(json.dumps(value).encode())
            output = RunOutput(run=self.agents.runs[-1].order.run, lines=(), written=self.stream.take_new())
            self.sim.world.deliver(self.sim["beta"], Notice(body=output))

    def write(self, *values):
        self.say(*values)
        self.sim.world.run(SECOND)

    def end(self):
        tell(self.sim, "beta", RunEnded(run=self.agents.runs[-1].order.run, written=self.stream.whole(), value=b"1"))


def shown(items):
    """Return the text of a reader that clears it at each marker."""
    text = ""
    for item in items:
        text = "" if item in (RESTART, GAP) else text + item
    return text


def test_a_restart_within_an_attempt_reaches_live_late_and_resuming_readers():
    one = Restarting()
    one.write(RESTART, "Hi. ", "The par")
    assert one.read() == ["Hi. ", "The par"]
    before = one.cursor
    one.write(RESTART)
    assert one.read() == [RESTART]
    one.sim.world.crash(one.sim["alpha"])
    one.sim.world.start(one.sim["alpha"])
    one.write(RESTART, "Hi. ", "The parcel")
    one.sim.world.run(5 * SECOND)
    assert one.read() == ["Hi. ", "The parcel"]
    one.end()
    assert one.read(before) == [RESTART, "Hi. ", "The parcel", "DONE"]
    assert one.read("") == ["Hi. ", "The par", RESTART, "Hi. ", "The parcel", "DONE"]
    log = ask(one.sim, "alpha", TaskLogs(task=one.task["id"]))["log"]
    assert log.splitlines() == ["Hi. The par", "the agent has started its output again", "Hi. The parcel"]


def test_the_log_has_one_notice_for_consecutive_restarts():
    one = Restarting()
    one.write("first")
    one.write(RESTART)
    one.stream.write(b'"replayed, and withdrawn before it is sent"')
    one.write(RESTART, "second")
    one.end()
    assert one.read() == ["first", RESTART, RESTART, "second", "DONE"]
    log = ask(one.sim, "alpha", TaskLogs(task=one.task["id"]))["log"]
    assert log.splitlines() == ["first", "the agent has started its output again", "second"]


def test_the_result_delivers_a_restart_that_nothing_follows():
    one = Restarting()
    one.write("withdrawn")
    one.stream.replace()
    one.end()
    assert one.read() == ["withdrawn", RESTART, "DONE"]


def test_the_size_limit_counts_from_a_restart():
    one, large = Restarting(), "x" * 200_000
    one.write(*[large] * 5)
    assert one.read() == [large] * 2
    one.write(RESTART, "a", large)
    one.end()
    assert (one.stream.error, one.read()) == ("", [GAP, RESTART, "a", large, "DONE"])


def test_frequent_restarts_keep_one_message_in_flight():
    one = Restarting()
    tap = Tap(one.sim)
    one.write(*["a", RESTART] * 50, "b")
    assert [output.written for output in tap.to("alpha", MessageType.TASK_OUTPUT, TaskOutput)] == [
        lines("a"),
        lines("b"),
    ]


@pytest.mark.matrix
@pytest.mark.parametrize("seed", range(6))
def test_a_reader_shows_the_text_after_the_last_restart_despite_lost_messages(seed):
    one, rng, said, read = Restarting(), random.Random(seed), [], []
    lossy = (MessageType.TASK_OUTPUT, MessageType.OUTPUT_ACK)
    one.sim.world.tamper = lambda host, peer, send: (
        None if code_of(send.message) in lossy and rng.random() < 0.3 else send.message
    )
    for number in range(40):
        said.append(RESTART if rng.random() < 0.3 else f"{number} ")
        one.say(said[-1])
        one.sim.world.run(rng.choice([0, 0, SECOND // 2]))
        read += one.read() if rng.random() < 0.3 else []
    one.sim.world.run(30 * SECOND)
    assert shown(read + one.read()) == shown(one.read("")) == shown(said)


def test_a_cancelled_task_keeps_its_values():
    one = Streaming()
    one.write("a")
    ask(one.sim, "alpha", TaskStop(task=one.task["id"]))
    assert one.read() == ["a", "CANCELLED"]


def test_front_ends_see_the_stream_as_escaped_lines():
    one = Streaming()

    def events():
        found = ask(one.sim, "alpha", TaskEvents(task=one.task["id"], typed=True))["events"]
        return [(event["kind"], event["text"]) for event in found]

    one.write("Hel", "lo\n\x1b[2J", "wor")
    one.sim.world.run(SECOND)
    assert events() == [("text", "Hello"), ("partial", "\\x1b[2Jwor")]
    restart(one.sim)
    one.end("ld", [1])
    one.sim.world.run(5 * SECOND)
    assert ask(one.sim, "alpha", TaskLogs(task=one.task["id"]))["log"] == "Hello\n\\x1b[2Jworld\n[1]\n"


@pytest.mark.parametrize("data", [b"1", b'1,"x":2\n', b'"\xff"\n', b"[" * 500 + b"]" * 500 + b"\n"])
def test_an_invalid_stream_from_a_lender_fails_the_task(data):
    for kind in (MessageType.TASK_OUTPUT, MessageType.TASK_RESULT):
        one = Streaming()
        output, result = TaskOutput(one.run, 1, 0, (), data), TaskResult(one.run, b"1", written=Written(1, data))
        says(one.sim, "beta", kind, output if kind is MessageType.TASK_OUTPUT else result)
        assert one.read() == ["FAILED"]
        assert "invalid stream" in show(one.sim, one.task)["error"]


def items(log, after=""):
    return [json.loads(one.json) if one.kind == "value" else (one.kind,) for one in log.read(after)]


def test_an_abandoned_attempt_that_wins_is_repeated_whole():
    log = StreamLog()
    log.receive(1, 0, 0, lines("a"))
    log.receive(2, 1, 0, lines("x"))
    log.receive(1, 0, 4, lines("b"))
    log.complete(1, 0, lines("a", "b", "c"))
    assert items(log) == items(StreamLog(log.lines())) == ["a", RESTART, "x", RESTART, "a", "b", "c"]


def test_an_evicted_attempt_is_a_gap():
    log, large = StreamLog(), ["x" * 200_000] * 3
    log.receive(1, 0, 0, lines(*large))
    saved, inside = log.take_unsaved(), next(log.read("")).cursor
    log.receive(2, 1, 0, lines(*large))
    restored = StreamLog(2 * (saved + log.take_unsaved()))
    for one in (log, restored, StreamLog(log.lines())):
        assert items(one) == items(one, inside) == [GAP, RESTART, *large]
        assert items(one, next(one.read("")).cursor) == [RESTART, *large]


def test_a_run_that_resumes_at_the_same_lender_is_a_restart():
    stream, log = RunStream(), StreamLog()
    for value in (b"1", b"2"):
        stream.restart()
        stream.write(value)
    log.complete(5, 0, stream.whole().data)
    assert items(log) == [1, RESTART, 2]


@pytest.mark.parametrize(
    ("values", "error"),
    [([b"1" + b" " * (256 << 10)], "256 KiB"), ([b"1" + b" " * 250_000] * 5, "1 MiB"), ([b"1e999"], "JSON")],
    ids=["value", "stream", "number"],
)
def test_a_lender_accepts_nothing_after_a_refused_value(values, error):
    stream = RunStream()
    for value in (b"0", *values, b"2"):
        stream.write(value)
    assert error in stream.error
    assert not stream.whole().data.endswith(b"2\n")
