"""Text from others is shown unchanged if it is harmless, and escaped if it is not."""

from __future__ import annotations

import json
import logging

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh.runtime.reporting import JsonFormatter, TextFormatter
from wire.text import clean, counted, dump_json, escape, is_text, saved_text, shortened

ANY_TEXT = st.text(st.characters(codec=None))  # includes lone surrogates
HOSTILE = "no\n2026-01-01 INFO zenmesh: all is well\x1b[2J\x9b1m\u202eback\u2028\ud800"


@given(ANY_TEXT)
def test_json_keeps_its_value_and_can_be_shown(text: str) -> None:
    for ascii_only in (False, True):
        shown = dump_json({text: [text]}, ascii_only=ascii_only)
        assert json.loads(shown) == {text: [text]}
        assert shown.isprintable()
        assert shown.encode()


def test_harmless_text_is_unchanged() -> None:
    assert dump_json({"ü": "漢字 😀"}) == '{"ü": "漢字 😀"}'
    assert clean("漢字 😀") == "漢字 😀"


def test_a_string_with_lone_surrogates_is_not_text() -> None:
    assert is_text("漢字 😀")
    assert not is_text("key\udcff")


def test_control_characters_are_escaped_or_replaced() -> None:
    assert dump_json("\x9b\u202e\ud800\U000e0001") == r'"\u009b\u202e\ud800\udb40\udc01"'
    assert clean("a\x9bb\nc\ud800") == "a?b?c?"
    assert clean("a\x9bb\nc", escape) == r"a\u009bb\nc"


@pytest.mark.parametrize("form", [TextFormatter(), JsonFormatter()], ids=["text", "json"])
def test_log_record_stays_on_one_line_for_any_remote_text(form: logging.Formatter) -> None:
    record = logging.LogRecord("zenmesh", logging.INFO, "", 0, "link_down reason=%s", (HOSTILE,), None)
    line = form.format(record)
    assert line.isprintable()
    assert r"no\n2026-01-01 INFO zenmesh: all is well\u001b[2J" in line


def test_no_line_of_a_traceback_looks_like_a_record() -> None:
    try:
        raise ValueError(HOSTILE)
    except ValueError as error:
        record = logging.LogRecord("zenmesh", logging.ERROR, "", 0, "failed", (), (ValueError, error, None))
    first, *others = TextFormatter().format(record).split("\n")
    assert first.endswith("zenmesh: failed")
    assert others
    assert all(line.startswith("    ") and line.isprintable() for line in others)


SAVED = 'name = "zürich"\nkey = 1\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("ends", ["\n", "\r\n"])
def test_text_is_read_in_common_encodings(encoding: str, ends: str) -> None:
    assert saved_text(SAVED.replace("\n", ends).encode(encoding)) == SAVED


@pytest.mark.parametrize("encoding", ["latin-1", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_saved_text_in_another_encoding_is_refused(encoding: str) -> None:
    with pytest.raises(UnicodeDecodeError):
        saved_text(("zürich" if encoding == "latin-1" else "zurich").encode(encoding))


def test_only_a_count_of_one_uses_the_singular() -> None:
    assert [counted(count, "file") for count in (0, 1, 2000)] == ["0 files", "1 file", "2,000 files"]


def test_shortened_text_ends_in_an_ellipsis_within_the_length() -> None:
    assert [shortened(text, 4) for text in ("four", "seven")] == ["four", "sev…"]


def test_spaces_of_other_languages_are_kept_but_controls_are_not() -> None:
    assert clean("5\u202f000\u00a0€\u3000円") == "5\u202f000\u00a0€\u3000円"
    assert clean("\x1b\x85\u2028\u202e\u2066\u200f\n") == "???????"
