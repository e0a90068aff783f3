"""The command line's display of a task's events."""

from __future__ import annotations

import io
import re
from contextlib import redirect_stderr
from unittest.mock import Mock

import pytest

from frontends.cli.work.task_progress import Bar, follow
from frontends.cli.work.task_questions import chosen
from frontends.cli.work.task_text import show_failure
from frontends.text.task_events import EventView, LatestResponse, plain_row, styled_row
from zenmesh.common.consent import DURABLE


def event(kind, text="", **fields):
    return {"seq": 1, "kind": kind, "text": text, **fields}


def start(call, title):
    return event("tool_start", title, call=call, command=title)


def end(call, title, output="", status=0, lines=1):
    return event("tool_end", title, call=call, failed=bool(status), exit_status=status, output=output, lines=lines)


def shown(view, *events):
    return [plain_row(row) for one in events for row in view.take(one)]


def test_a_pipe_gets_each_call_at_its_start_and_output_below_its_own_call():
    view = EventView(styled=False)
    assert shown(view, start("1", "make"), start("2", "ls")) == ["[tool] make", "[tool] ls"]
    assert shown(view, end("2", "ls", "a.py"), end("1", "make", "no rule", 2, lines=31), event("later kind")) == [
        "    a.py",
        "[tool] failed: make",
        "    … 30 earlier lines",
        "    no rule",
        "    exit status 2",
    ]


def test_terminal_shows_running_calls_separately_and_prints_each_once():
    view = EventView(styled=True, live=True)
    output = event("tool_output", call="1", output="compiling", lines=1)
    assert shown(view, start("1", "make"), output, start("2", "sleep 99")) == []
    assert list(map(plain_row, view.running())) == ["", "● make", "  ⎿ compiling", "", "● sleep 99"]
    assert shown(view, end("1", "make", "built")) == ["● make", "  ⎿ built"]
    assert list(map(plain_row, view.close())) == ["", "● sleep 99"]
    assert view.running() == []


def test_single_line_is_not_collapsed_and_a_plan_draft_is_hidden():
    view = EventView(styled=True, live=True)
    assert shown(view, end("1", "seq 5", "1\n2\n3\n4\n5", lines=5))[:2] == ["● seq 5", "  ⎿ 1"]
    draft = event("diff", "+# Plan", call="2", path="/home/agent/.claude/plans/a.md", added=1, removed=0)
    assert shown(view, start("2", "Write"), draft, end("2", "Write", lines=0)) == ["", "● Write"]


def test_wait_is_printed_once_and_shown_in_the_status_while_it_lasts():
    view, wait = EventView(styled=False), event("wait", "npm ci", what="setup", over=False)
    cost = event("cost", input_tokens=1000, output_tokens=50, usd=0.25)
    assert shown(view, cost, wait) == ["[wait] waiting for the setup: npm ci"]
    assert view.status() == ["waiting for the setup", "1,050 tokens", "about $0.25"]
    assert (shown(view, {**wait, "over": True}), view.status()[0]) == ([], "1,050 tokens")


def test_a_note_of_the_lender_stays_on_a_terminal_and_other_output_does_not():
    view = EventView(styled=True, live=True)
    assert shown(view, event("stderr", "1 failed"), event("stderr", "[zenmesh] the check failed")) == [
        "  the check failed"
    ]


def test_text_cannot_control_the_terminal_or_be_read_as_markup():
    sly = "\x1b]8;;http://x\x07[link=http://x]\r\u202e"
    events = [
        event("text", sly),
        start("1", f"{sly}\n{sly}"),
        event("diff", sly, call="1", path=f"{sly}\n", added=1, removed=0),
        end("1", sly, sly, 1),
        event("todos", items=[{"text": f"{sly}\n", "status": "pending"}]),
        event("wait", sly, what="check", over=False),
    ]
    view = EventView(styled=True)
    texts = [styled_row(row) for one in events for row in view.take(one)]
    assert sum("[link=http://x]" in text.plain for text in texts) == 8
    assert all(text.plain.isprintable() and "link" not in repr(text.spans) for text in texts)


def test_a_task_that_fails_its_check_shows_the_end_of_the_output_as_text(capsys):
    check = {"status": "failed", "output": "early\n" * 30 + "expected 3\033[2J\n    at a.js:9\n"}
    show_failure({"id": "3f2a9c1d", "state": "FAILED", "error": "red", "agent": "coder-1", "check": check}, True)
    said = capsys.readouterr().err
    assert "    expected 3?[2J\n        at a.js:9\nzenmesh: task 3f2a9c1d failed: red" in said
    assert said.count("early") == 18


def test_answer_is_the_text_after_the_last_failed_check():
    words, check = LatestResponse(), event("wait", "make test", what="check", over=False)
    for one in (event("text", "Done."), check, event("text", "Now"), event("text", "it is."), check):
        words.take(one)
    assert list(words.lines) == ["Now", "it is."]


def field(*labels, multiple=False):
    options = [{"label": label, "description": ""} for label in labels]
    return {"name": "size", "text": "Size?", "options": options, "multiple": multiple}


def test_dialogue_is_shown_without_terminal_control_sequences():
    question = event("question", "Before I begin\x1b[2J", id="q", fields=[field("small", "\x1b]0;large")])
    answered, receipt = event("answered", "small", id="q", approved=None), event("said", id="q")
    assert shown(EventView(styled=False), question, answered, receipt, event("answered", id="p", approved=False)) == [
        "[question] The agent asks",
        "  Before I begin?[2J",
        "  Size?",
        "    1. small",
        "    2. ?]0;large",
        "[answered] small",
        "[answered] The plan was rejected.",
    ]


@pytest.mark.parametrize(
    ("asked", "typed", "answer"),
    [
        (field("a", "b"), " 2", ["b"]),
        (field("a", "b"), "3", ["3"]),
        (field("a", "b"), "1, 2", ["1, 2"]),
        (field("a", "b", multiple=True), "2, 1 2", ["b", "a"]),
        (field("2", "4"), "2", ["2"]),
        (field("2", "4", "8"), "3", ["3"]),
        (field("10", "20", "30"), "3", ["30"]),
    ],
)
def test_numbers_choose_options_and_other_text_is_the_answer(asked, typed, answer):
    assert chosen(asked, typed) == answer


def bar_after(monkeypatch, *steps):
    """Return the last frame of a bar on a terminal of 80 columns."""
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("TERM", "xterm")
    screen = io.StringIO()
    screen.isatty = lambda: True
    with redirect_stderr(screen), Bar() as bar:
        for step in steps:
            bar.show(*step)
    return screen.getvalue().rpartition(steps[-1][0][:8])[2]


def test_progress_bar_does_not_truncate_a_long_reason_at_80_columns(monkeypatch):
    reason = "1 queued, 1 running · client: it waits for alice to accept the change of 'service' (review)"
    frame = bar_after(monkeypatch, (reason, 1, 2))
    assert re.search(r"(?s)50%.*\d:\d\d:\d\d.*\(review\)", frame)
    assert "…" not in frame


def test_progress_bar_hides_the_percentage_once_the_total_is_unknown(monkeypatch):
    assert "%" not in bar_after(monkeypatch, ("fetching", 0.5, 1), ("claude of alice", 0, None))


def test_an_incomplete_line_is_shown_until_it_is_replaced():
    view = EventView(styled=True, live=True, partials=True)
    assert view.take({"seq": 1, "kind": "partial", "text": "Hel", "thought": False}) == []
    assert [plain_row(row) for row in view.running()] == ["  Hel"]
    view.take({"seq": 2, "kind": "text", "text": "Hello"})
    assert view.running() == []


def test_waiting_without_a_terminal_prints_the_command_that_answers_each_question_once(capsys):
    row = {"id": "0123456789", "state": "QUEUED", "type": "billing", "reason": "", "progress": 0, "ended_ms": None}
    rows = [
        {**row, "question": event("question", "Refund?", id=DURABLE + name, fields=[], schema={})} for name in "aab"
    ]
    follow(Mock(info=rows[0], wait=lambda on_change: list(map(on_change, rows))), True, 60)
    commands = re.findall("`(.*)`", capsys.readouterr().err)
    assert commands == [f"zenmesh task answer 01234567 --question {DURABLE}{name} ANSWER" for name in "ab"]


@pytest.mark.parametrize(
    ("code", "key", "is_advised"),
    [
        ("out_of_dollars", "a/1", True),
        ("out_of_tokens", "a/1", True),
        ("out_of_tokens", "", False),
        ("", "a/1", False),
    ],
)
def test_a_task_that_reached_its_limit_says_how_to_raise_it(capsys, code, key, is_advised):
    task = {"id": "3f2a9c1d", "state": "FAILED", "error": "x", "error_code": code, "agent": "a-1", "key": key}
    show_failure(task, False)
    assert ("the same --key and input, and a higher limit" in capsys.readouterr().err) == is_advised
