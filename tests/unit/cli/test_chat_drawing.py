"""The chat draws streaming Markdown, patches, and hostile text at any width."""

from __future__ import annotations

import asyncio
import re
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from frontends.coding.chat.drawing import Canvas
from frontends.coding.chat.follower import Follower
from frontends.coding.chat.history import KEPT, PromptHistory
from frontends.coding.chat.markdown import MAX_LINES, Markdown
from frontends.coding.chat.patches import show_patch
from frontends.coding.chat.slash import escape_as_message, is_slash_command
from frontends.coding.chat.status import above, wait_parts
from frontends.coding.chat.transcript import Transcript
from frontends.coding.chat.view import View
from frontends.coding.chat.waits import wait_of_turn
from lending.gateway.failures import BAD_KEY

COLOUR = re.compile(r"\x1b\[[0-9;]*m")
ESCAPES = "\x1b]8;;http://evil.test\x1b\\x\x1b]52;c;QQ==\x07\x1b[2J\x9b2J\r\x01\u202e"
ANSWER = """## What I did

It adds **the prices** now.
See `cart.py`.

1. First
   - inner

2. Second

```python
def total(prices):

    return sum(prices)
```

| file | lines |
|---|---|
| cart.py | 2 |

> Done."""


def drawn(parts, width: int = 60) -> str:
    return COLOUR.sub("", "\n".join(Canvas().draw(parts, width)))


def streamed(text: str) -> tuple[list, list]:
    transcript = Transcript()
    parts = [part for line in text.split("\n") for part in transcript.take({"seq": 1, "kind": "text", "text": line})]
    return parts, transcript.close()


def test_streamed_markdown_matches_the_full_render_and_buffers_only_the_last_block() -> None:
    early, late = streamed(ANSWER)
    whole = [line.strip() for line in drawn([Markdown(ANSWER)]).split("\n")]
    assert [line.strip("● ") for line in drawn(early + late).split("\n")[1:]] == whole
    assert drawn(late).split() == ["▌", "Done."]
    assert "  It adds the prices now.\n  See cart.py." in drawn(early)


@pytest.mark.long
def test_a_long_block_of_code_stays_code() -> None:
    lines = [f"# *{number}*" for number in range(3 * MAX_LINES)]
    early, late = streamed("\n".join(["```", *lines, "```"]))
    assert early
    assert re.findall(r"#.*", drawn(early + late)) == lines


def test_a_partial_line_is_replaced_and_kept_if_the_turn_ends_in_it() -> None:
    transcript = Transcript()
    for kind, text in (("partial", "On"), ("text", "One"), ("partial", "Tw")):
        assert transcript.take({"seq": 1, "kind": kind, "text": text}) == []
    assert drawn(transcript.changing()) == drawn(transcript.close()) == "\n● One\n  Tw"


def test_late_tool_call_report_does_not_mark_messages_as_read() -> None:
    transcript = Transcript()
    turn: Any = {"words": [{"id": "a", "text": "stop", "said": True}]}
    transcript.take({"seq": 1, "kind": "said", "id": "a", "text": "stop"})
    transcript.take({"seq": 2, "kind": "tool_start", "text": "pytest", "call": "1"})
    assert transcript.unread(turn) == ["stop"]


def test_messages_are_unread_until_the_model_continues_after_the_call() -> None:
    transcript, call = Transcript(), {"seq": 1, "text": "pytest", "call": "1"}
    turn: Any = {"words": [{"id": "a", "text": "stop", "said": True}, {"id": "b", "text": "now", "said": False}]}
    transcript.take({**call, "kind": "tool_start"})
    parts = transcript.take({"seq": 2, "kind": "said", "id": "a", "text": "stop"})
    parts += transcript.take(
        {**call, "kind": "tool_end", "failed": False, "exit_status": 0, "output": "", "lines": 0}
    )
    assert transcript.unread(turn) == ["stop", "now"]
    parts += transcript.take({"seq": 3, "kind": "partial", "text": "I"})
    assert transcript.unread(turn) == ["now"]
    assert drawn(parts) == "\n● pytest\n\n› stop"


@pytest.mark.parametrize(
    ("source", "shown"),
    [
        ("[docs.python.org](http://evil.test/x)", "docs.python.org (http://evil.test/x)"),
        ("![logo](http://evil.test/a.png)", "!logo (http://evil.test/a.png)"),
        ("<script>a()</script> Vec<u8> <!-- hidden -->", "<script>a()</script> Vec<u8> <!-- hidden -->"),
        ("[x]: http://evil.test", "[x]: http://evil.test"),
        ("[red]no markup[/red] :smile: &#x202e;", "[red]no markup[/red] :smile: ?"),
    ],
)
def test_links_show_their_targets_and_html_is_text(source: str, shown: str) -> None:
    assert drawn([Markdown(source)]) == shown


@pytest.mark.long
@pytest.mark.parametrize("width", [1, 12, 80])
def test_events_and_patches_cannot_control_or_overflow_the_terminal(width: int) -> None:
    text = f"{ESCAPES} [a](http://b/{ESCAPES}) 日本語\n# {ESCAPES}\n```{ESCAPES}\n{ESCAPES}\n```\n{'> - ' * 30}x"
    field = {"name": "a", "text": text, "options": [], "multiple": False}
    common = {"seq": 1, "text": text, "call": "1", "command": text, "path": text, "output": text, "lines": 9}
    common |= {"failed": True, "exit_status": 1, "added": 1, "removed": 1, "what": "setup", "over": False, "id": "a"}
    common |= {"items": [{"text": text, "status": "pending"}], "fields": [field], "approved": False}
    transcript, parts = Transcript(), []
    kinds = "partial text thought wait stdout notice tool tool_start tool_output diff tool_end todos restart"
    for kind in (*kinds.split(), "said", "question", "plan", "answered", "unknown"):
        parts += [*transcript.take({**common, "kind": kind}), *transcript.changing()]
    parts += show_patch(f"diff --git a/{ESCAPES} b/{ESCAPES}\n{ESCAPES}\n@@ -1 +1 @@\n+{ESCAPES}\n".encode())
    lines = drawn(parts, width).split("\n")
    assert all(line.isprintable() and len(line) <= max(width, 12) for line in lines)
    assert width < 80 or sum("]52;c;" in line for line in lines) > 20


def waiting(transcript: Transcript, **fields: object) -> str:
    turn: Any = {"state": "RUNNING", "submitted_ms": 0, "swarm": "alice", "reason": None, "note": "", **fields}
    return drawn(wait_parts(wait_of_turn(turn, transcript), 0), 79)


def test_a_wait_for_a_valid_key_says_where_the_key_is() -> None:
    shown = waiting(
        Transcript(), state="QUEUED", type="coder", reason=f"alice: {BAD_KEY.reason}", reason_code="bad_key"
    )
    assert "replace the key (`zenmesh lend coder` shows where it is)" in " ".join(shown.split())


def test_each_step_of_a_turn_is_named() -> None:
    transcript = Transcript()
    assert re.search(
        r"Sending your files to alice .*\n  ━{6}─{18} 25%",
        waiting(transcript, note="its directory is on the way: 25%"),
    )
    wait = {"kind": "wait", "over": False}
    for event, words in [
        ({**wait, "what": "setup"}, "Waiting for the setup"),
        ({"kind": "stdout"}, "Waiting for the setup"),
        ({**wait, "what": "setup", "over": True}, "Starting the agent at alice"),
        ({**wait, "what": "model"}, "Waiting for the model"),
        ({**wait, "what": "model", "over": True}, "Working"),
        ({"kind": "restart"}, "Starting the agent at alice"),
    ]:
        transcript.take({"seq": 1, "text": "make", **event})
        assert f"{words} (0s · esc to interrupt)" in waiting(transcript)


def test_file_comparison_and_queued_commands_are_shown() -> None:
    may_end = threading.Event()

    async def screens() -> list[str]:
        conversation: Any = SimpleNamespace(id="a", changes=lambda: may_end.wait() and [])
        view = View(Mock())
        talk: Any = SimpleNamespace(view=view, follower=Follower(view, Mock(), conversation))
        comparing = asyncio.create_task(talk.follower.look_at_changes())
        await asyncio.sleep(0)
        during = list(above(talk, [], ["/undo"]))
        may_end.set()
        await comparing
        return [drawn(during), drawn(above(talk, []))]

    during, after = asyncio.run(screens())
    assert re.search(r"Comparing the agent's work with your files \(\d+s\)\n  next: /undo", during)
    assert not after


def test_wait_reason_is_not_truncated_at_80_columns() -> None:
    reason = "no agent of type coder is available now: " + "; ".join(f"{n}: its key has no credit" for n in range(9))
    lines = waiting(Transcript(), state="QUEUED", reason=f"{reason}\x1b[2J").split("\n")
    assert f"{reason}?[2J" in " ".join(" ".join(lines).split())
    assert max(map(len, lines)) < 80


@pytest.mark.parametrize("words", ["!rm -r src", "/apply"])
def test_messages_restored_to_the_input_are_not_commands(words: str) -> None:
    assert escape_as_message(words) == f" {words}"
    assert not is_slash_command(escape_as_message(words))


def test_a_patch_hides_no_line_that_looks_like_a_header() -> None:
    patch = (
        b"diff --git a/q.sql b/q.sql\nold mode 100644\nnew mode 100755\nindex 1..2\n--- a/q.sql\n+++ b/q.sql\n"
        b"@@ -7,2 +7,2 @@\n select 1\n--- a comment\n+++ drop table\n"
        b"diff --git a/logo.png b/logo.png\nnew file mode 100644\nGIT binary patch\nliteral 1\nIcmZPo\n"
        b"diff --git a/old b/new\nsimilarity index 100%\nrename from old\nrename to new\n"
    )
    assert [line.strip() for line in drawn(show_patch(patch)).split("\n") if line] == [
        *("● q.sql  +1 -1", "old mode 100644", "new mode 100755 (executable)", "7   select 1", "- -- a comment"),
        *("8 + ++ drop table", "● logo.png", "new file", "binary", "● old → new"),
    ]
    assert "q.sql" not in drawn(show_patch(patch, "logo"))


def test_the_history_is_private_bounded_and_outlasts_damage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    PromptHistory(tmp_path).store_string("old")
    (file,) = tmp_path.glob("zenmesh/prompts/*")
    assert file.stat().st_mode & 0o777 == 0o600
    file.write_bytes(file.read_bytes() * 3 * KEPT + b'"cut\xff\n')
    PromptHistory(tmp_path).store_string("two\nlines \udcff")
    assert list(PromptHistory(tmp_path).load_history_strings())[:2] == ["two\nlines \udcff", "old"]
    assert file.read_bytes().count(b"\n") == KEPT
    assert not list(PromptHistory(tmp_path / "other").load_history_strings())
