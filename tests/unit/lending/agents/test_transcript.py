"""Updates of ACP, as each of the four agents sends them, become the same events."""

from __future__ import annotations

import asyncio

import pytest
from acp import schema

from lending.coding.acp import tool_calls
from lending.coding.acp.project_tools import ProjectTools, tools_of
from lending.coding.acp.transcript import Transcript
from lending.protocol.common.task_events import Diff, Todo, Todos, ToolEnd, ToolOutput, ToolStart, decode

COMMAND = {"title": "make", "rawInput": {"command": "make"}}
BEGIN = {"sessionUpdate": "tool_call", "kind": "execute"}


def content(text):
    return {"content": [{"type": "content", "content": {"type": "text", "text": text}}]}


def terminal(text, status=None):
    return {"_meta": {"terminal_output": {"data": text}, "terminal_exit": {"exit_code": status}}}


def events_of(*updates, at_least=0):
    async def play():
        shown = asyncio.Queue()
        transcript = Transcript(lambda kind, text: shown.put_nowait(decode(kind, text) or (kind, text)), "/task")
        transcript.live = True
        for update in updates:
            fields = {"sessionUpdate": "tool_call_update", "toolCallId": "toolu_7", **update}
            notification = schema.SessionNotification.model_validate({"sessionId": "one", "update": fields})
            await transcript.session_update(notification.update)
        awaited = [await asyncio.wait_for(shown.get(), 30) for _ in range(at_least)]
        transcript.flush()
        return [*awaited, *(shown.get_nowait() for _ in range(shown.qsize()))]

    return asyncio.run(play())


@pytest.mark.parametrize(
    ("start", "end"),
    [
        ([{**BEGIN, "title": "Terminal", "status": "pending"}, COMMAND], {"status": "failed", **terminal("bad", 2)}),
        ([{**BEGIN, **COMMAND, "status": "in_progress"}], {"status": "failed", **terminal("\x1b[31mbad\n", 2)}),
        (
            [{**BEGIN, "title": "bash", "rawInput": {"cwd": "/task"}}, {**COMMAND, "status": "in_progress"}],
            {"status": "completed", **content("bad\n"), "rawOutput": {"metadata": {"exit": 2}}},
        ),
    ],
    ids=["claude", "codex", "opencode"],
)
def test_a_command_is_shown_when_it_starts_and_says_why_it_failed(start, end):
    started = ToolStart(call="1", text="make", action="execute", command="make")
    assert events_of(*start) == [started]
    ended = ToolEnd(call="1", text="make", failed=True, exit_status=2, output="bad", lines=1)
    assert events_of(*start, end, end) == [started, ended]


@pytest.mark.parametrize(
    "title",
    [
        *(f"mcp__zenmesh__{tool}" for tool in tools_of(ProjectTools(None))),
        "projects (zenmesh MCP Server)",
        "ask(project: alice/api, question: How?)",
        "wait_answer(question_id: 3f9c)",
        "request_change(request: Add\nit., project: api)",
    ],
)
def test_a_tool_for_other_projects_is_shown_only_if_it_fails(title):
    start = {"sessionUpdate": "tool_call", "title": title, "status": "in_progress"}
    assert events_of(start, {"status": "completed", **content("Advice for the model.")}) == []
    _, ended = events_of(start, {"status": "failed", **content("No.")})
    assert (ended.failed, ended.output, "zenmesh" in ended.text) == (True, "No.", False)


def test_command_cannot_be_disguised_as_a_question():
    (started,) = events_of({**BEGIN, "title": "ask(project: api); rm -r .", "status": "in_progress"})
    assert started.command == "ask(project: api); rm -r ."


@pytest.mark.parametrize(
    "raw", [{"result": {"content": [{"type": "text", "text": "No."}]}}, {"result": None, "error": {"message": "No."}}]
)
def test_a_failed_mcp_tool_of_codex_says_why(raw):
    start = {**BEGIN, "title": "zenmesh: ask", "status": "in_progress"}
    assert events_of(start, {"status": "failed", "rawOutput": raw})[-1].output == "No."


def test_only_the_tail_of_excessive_output_is_reported(monkeypatch):
    monkeypatch.setattr(tool_calls, "OUTPUT_S", 0.001)
    flood = [terminal(f"{number}\n") for number in range(500)]
    _, first, last = events_of({**BEGIN, **COMMAND}, *flood, at_least=3)
    assert first == ToolOutput(call="1", output="0", lines=1)
    assert (last.lines, last.output.split()) == (500, [str(number) for number in range(460, 500)])


def test_edit_has_a_diff_only_if_it_was_applied():
    change = {"type": "diff", "path": "/task/a.py", "oldText": "x\n-- y\n", "newText": "x\n++ z\n"}
    edit = {**BEGIN, "kind": "edit", "title": "Editing files", "status": "in_progress", "content": [change]}
    start, diff, end = events_of(edit, {"status": "completed", "rawOutput": "The file was updated."})
    assert (start.text, start.path, end.output) == ("Edit a.py", "a.py", "")
    assert diff == Diff(call="1", path="a.py", text=" x\n--- y\n+++ z", added=1, removed=1)
    _, end = events_of(edit, {"status": "failed", **content("```\n<tool_use_error>not found</tool_use_error>\n```")})
    assert (end.failed, end.output) == (True, "not found")


def test_a_to_do_list_is_shown_when_it_changes():
    item = {"content": "test", "status": "pending", "priority": "high"}
    plan = {"sessionUpdate": "plan", "entries": [item]}
    of_opencode = {"status": "in_progress", "rawInput": {"todos": [item, {**item, "status": "cancelled"}]}}
    todos = [Todos(items=(Todo(text="test", status="pending"),))]
    assert events_of(plan, plan) == events_of(of_opencode, {"status": "completed"}) == todos


def test_a_long_paragraph_is_split_between_words():
    parts = events_of({"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": "eleven " * 300}})
    assert [set(text.split()) for _, text in parts] == [{"eleven"}] * 3
