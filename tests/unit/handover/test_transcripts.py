"""The readers take the messages of Claude Code and Codex and nothing else, and read what the writers make."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest
import zstandard

from tests.support.transcripts import ID, OTHER, claude_file, codex_file, item, said
from zenmesh import UsageError
from zenmesh.coding.handover import messages, transcripts
from zenmesh.coding.handover.messages import Message, Role, newest
from zenmesh.coding.handover.transcripts import Reader
from zenmesh.coding.presets.claude.transcripts import Claude
from zenmesh.coding.presets.codex import transcripts as codex
from zenmesh.coding.presets.codex.transcripts import Codex


def texts(program, reader=None):
    return [text for _, text in program.read(program.transcripts()[0], reader or Reader())]


def test_claude_import_has_only_user_and_assistant_messages(tmp_path):
    reminder = {"type": "text", "text": "<system-reminder>PRIVATE</system-reminder>Fix it."}
    selection = {"type": "text", "text": "<ide_selection>PRIVATE</ide_selection>"}
    skill = "<command-message>pr</command-message>\n<command-name>/pr</command-name>\n<command-args>12</command-args>"
    queued = {"type": "queued_command", "commandMode": "prompt", "prompt": "Quickly."}
    claude_file(
        tmp_path,
        said("user", [selection, reminder, {"type": "image", "source": {"data": "PRIVATE"}}], userEmail="PRIVATE"),
        {"type": "attachment", "attachment": {"type": "instructions", "content": "PRIVATE"}},
        said("assistant", [{"type": "thinking", "thinking": "PRIVATE"}, {"type": "text", "text": "I look."}]),
        said("assistant", [{"type": "tool_use", "name": "Bash", "input": {"command": "PRIVATE", "plan": "PRIVATE"}}]),
        said("user", [{"type": "tool_result", "content": "PRIVATE"}, {"type": "text", "text": "PRIVATE"}]),
        {"type": "attachment", "attachment": queued},
        said("user", "PRIVATE", isMeta=True),
        said("user", "PRIVATE", origin={"kind": "task-notification"}),
        said("user", "<bash-stdout>PRIVATE</bash-stdout>"),
        said("assistant", "PRIVATE", isApiErrorMessage=True),
        {"type": "of-a-later-version", "message": {"content": "PRIVATE"}},
        said("user", skill),
        said("user", "<div>Hello</div> is wrong"),
        said("assistant", [{"type": "tool_use", "name": "ExitPlanMode", "input": {"plan": "# Plan"}}]),
        said("assistant", "PRIVATE", isSidechain=True),
    )
    assert texts(Claude(tmp_path)) == [
        "Fix it.",
        "I look.",
        "Quickly.",
        "/pr 12",
        "<div>Hello</div> is wrong",
        "# Plan",
    ]


def test_claude_leaves_out_what_was_edited_or_rewound(tmp_path):
    records = (
        said("user", "one"),
        said("assistant", "two"),
        said("user", "wrong"),
        said("user", "right", parentUuid="1"),
    )
    path = claude_file(tmp_path, *records)
    assert texts(Claude(tmp_path)) == ["one", "two", "right"]
    with path.open("a") as file:
        print(json.dumps({"type": "last-prompt", "explicit": True, "leafUuid": "1"}), file=file)
    assert texts(Claude(tmp_path)) == ["one", "two"]


def test_claude_is_read_through_a_compaction_and_a_cycle(tmp_path):
    boundary = {"type": "system", "parentUuid": None, "logicalParentUuid": "0"}
    summary = said("user", "summary", isCompactSummary=True)
    claude_file(tmp_path, said("user", "one", parentUuid="3"), boundary, summary, said("user", "two"))
    found = (program := Claude(tmp_path)).read(program.transcripts()[0], Reader())
    assert found == [(Role.USER, "one"), (Role.SUMMARY, "summary"), (Role.USER, "two")]


def test_claude_import_separates_directories_that_share_a_project_folder(tmp_path):
    claude_file(tmp_path, said("user", "one"), directory=Path("/shop/api"))
    [found] = (program := Claude(tmp_path)).transcripts()
    assert [program.begun_in(found, [Path(one)]) for one in ("/shop/api", "/shop-api", "/shop")] == [
        True,
        False,
        False,
    ]


def test_codex_import_has_only_user_and_assistant_messages(tmp_path):
    codex_file(
        tmp_path,
        (
            "response_item",
            {"type": "message", "role": "user", "content": [{"type": "input_text", "text": "PRIVATE"}]},
        ),
        ("turn_context", {"sandbox_policy": "PRIVATE"}),
        item("UserMessage", "# Context from my IDE setup:\nPRIVATE\n## My request for Codex:\nFix it."),
        item("CommandExecution", "PRIVATE"),
        ("response_item", {"type": "function_call_output", "output": "PRIVATE"}),
        item("AgentMessage", "Done."),
        ("compacted", {"message": "summary", "replacement_history": ["PRIVATE"]}),
        ("compacted", {"message": "", "replacement_history": ["PRIVATE"]}),
        creator_account_id="PRIVATE",
    )
    assert texts(Codex(tmp_path)) == ["Fix it.", "Done.", "summary"]


def test_codex_leaves_out_turns_that_were_rolled_back(tmp_path):
    events = [{"type": kind, "message": text} for text in "ab" for kind in ("user_message", "agent_message")]
    events += [{"type": "thread_rolled_back", "num_turns": 1}, {"type": "user_message", "message": "c"}]
    codex_file(tmp_path, *(("event_msg", event) for event in events), history_mode="legacy")
    assert texts(Codex(tmp_path)) == ["a", "a", "c"]


@pytest.mark.parametrize("name", [OTHER, f"{ID}_{OTHER}"], ids=["fork", "edit"])
def test_codex_import_follows_a_continued_transcript_to_its_parent(tmp_path, name):
    base = codex_file(tmp_path, item("UserMessage", "one"), item("UserMessage", "wrong"))
    codex_file(
        tmp_path, item("UserMessage", "two"), name=name, history_base={"thread_id": ID, "end_ordinal_exclusive": 2}
    )
    os.utime(base, (0, 0))
    assert texts(Codex(tmp_path)) == ["one", "two"]
    (tmp_path / "archived_sessions").mkdir()
    (packed := tmp_path / f"archived_sessions/{base.name}.zst").write_bytes(zstandard.compress(base.read_bytes()))
    base.unlink()
    assert texts(Codex(tmp_path)) == ["one", "two"]
    packed.unlink()
    with pytest.raises(UsageError, match="file no longer exists"):
        texts(Codex(tmp_path))


def test_codex_subagent_is_not_listed_as_a_conversation(tmp_path):
    for meta, expected in (({}, True), ({"parent_thread_id": OTHER}, False)):
        codex_file(tmp_path, **meta)
        assert (program := Codex(tmp_path)).begun_in(program.transcripts()[0], [Path("/shop")]) == expected


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("program", "make"),
    [
        (Claude, lambda home: claude_file(home, said("user", {"parts": ["one"]}))),
        (Claude, lambda home: claude_file(home).write_text('{"role": "user", "text": "one"}\n')),
        (Claude, lambda home: claude_file(home).write_bytes(b"SQLite format 3\0\xff\n")),
        (Codex, lambda home: codex_file(home).write_text('{"version": 2}\n')),
        (Codex, lambda home: codex_file(home, history_mode="of-a-later-version")),
        (Codex, lambda home: codex_file(home, item("Prompt", "one"), ("response_item", {"role": "assistant"}))),
        (Codex, lambda home: codex_file(home, history_base={"thread_id": ID, "end_ordinal_exclusive": 1})),
    ],
)
def test_an_unknown_format_is_refused(tmp_path, program, make):
    make(tmp_path)
    with pytest.raises(UsageError, match=r"unsupported .* transcript format"):
        texts(program(tmp_path))


def test_partial_last_line_is_tolerated_but_a_corrupt_or_huge_one_is_not(tmp_path, monkeypatch):
    monkeypatch.setattr(transcripts, "MAX_LINE", 20_000)
    path = codex_file(tmp_path, item("UserMessage", "one \ud83d"), item("AgentMessage", "x" * 50_000))
    with path.open("a") as file:
        file.write("[" * 10_000 + '\n{"type":"event_msg","payl')
    assert (texts(Codex(tmp_path), reader := Reader()), reader.damaged) == (["one"], 2)


@pytest.mark.parametrize("kind", [Claude, Codex])
def test_a_written_transcript_is_found_and_read(tmp_path, monkeypatch, kind):
    monkeypatch.setenv({Claude: "CLAUDE_CONFIG_DIR", Codex: "CODEX_HOME"}[kind], str(tmp_path))
    program, written = kind(), [Message(Role.USER, "Grüße\n\u2028 😀"), Message(Role.ASSISTANT, '"}\n{"type":"x"}')]
    name, content = program.write(ID, written, Path("/shop"))
    (tmp_path / name).parent.mkdir(parents=True)
    (tmp_path / name).write_bytes(content)
    [found] = program.transcripts()
    assert (found.id, program.begun_in(found, [Path("/shop")]), program.read(found, Reader())) == (ID, True, written)


@pytest.mark.parametrize(
    ("config", "provider"),
    [
        ("[broken", "openai"),
        ('model_provider = "own"', "own"),
        ('model_provider = "own"\nprofile = "work"\nprofiles.work.model_provider = "firm"', "firm"),
    ],
)
def test_a_transcript_for_codex_names_the_users_own_provider(tmp_path, monkeypatch, config, provider):
    monkeypatch.setattr(codex, "_SYSTEM_CONFIG", tmp_path / "absent")
    (tmp_path / "config.toml").write_text(config)
    assert json.loads(Codex(tmp_path).write(ID, [], Path("/shop"))[1])["payload"]["model_provider"] == provider


@pytest.mark.parametrize(
    ("history", "room", "taken", "older"),
    [
        ("abXc", 3, "abc", 0),
        ("abXcYd", 3, "bXcd", 1),
        ("aXbYcd", 1, "Yd", 3),
        ("XaYb", 9, "Xab", 0),
        ("abc", 2, "bc", 1),
    ],
)
def test_summary_is_used_only_for_missing_messages(monkeypatch, history, room, taken, older):
    monkeypatch.setattr(messages, "MAX_TEXT", room)
    found, count = newest([Message(Role.SUMMARY if one.isupper() else Role.USER, one) for one in history])
    assert ("".join(text for _, text in found), count) == (taken, older)


def test_a_long_message_is_cut_between_words():
    [(_, text)] = messages.messages_of(Role.USER, ["secret7 " * 100_000 + "end"])
    assert len(text) <= messages.MAX_MESSAGE
    assert {word for line in text.splitlines()[::2] for word in line.split()} == {"secret7", "end"}
