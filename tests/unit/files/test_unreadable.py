"""Nothing in a change hides from its reader: it is shown, or a warning names its file."""

from __future__ import annotations

import random
import tracemalloc

import pytest

from frontends.coding.acp.patches import _diff
from frontends.mcp.tools import _page_of
from tests.support.outcomes import mentions
from tests.support.trees import as_git_sees, sh
from zenmesh.common.manifest import MIB, Kind
from zenmesh.files.git import unreadable as causes
from zenmesh.files.git.diffing import count_lines, missing_from, patch_of, truncation_warning
from zenmesh.files.git.line_endings import normalized
from zenmesh.files.git.unreadable import unreadable
from zenmesh.files.git.visible import files_of, readable, visible
from zenmesh.files.trees.blobs import Blob, Edit, Edits

SCRIPT = b"#!/bin/sh\necho hello\n"
NOISE = b"\0" + random.Random(1).randbytes(500)
PNG = b"\x89PNG\r\n\x1a\n" + NOISE
ORDINARY = [
    "\u05e9\u05dc\u05d5\u05dd (1)\u200f",  # Hebrew, with a mark that keeps the bracket in place
    "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645",  # Persian, with a non-joiner
    "\U0001f469\u200d\U0001f4bb \u2764\ufe0f\u200d\U0001f525 1\ufe0f\u20e3",
    "\U0001f3f4\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f",  # the flag of Scotland
    "\u65e5\u672c\u3000\u8a9e",
    "\t\t\tindented" + " " * 60 + "# aligned",
]


def edit(old: bytes | None, new: bytes | None, kind: Kind = Kind.FILE) -> Edit:
    before = None if old is None else Blob.of(Kind.FILE, old)
    return Edit(before, before, None if new is None else Blob.of(kind, new))


def shown(edits: dict[bytes, Edit]) -> str:
    return readable(patch_of(Edits(edits), b""))


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("line", "seen", "why"),
    [
        ("#\0", "#‹U+0000›", causes.INVISIBLE),
        ("a \u202e b", "a ‹U+202E› b", causes.INVISIBLE),
        ("ad\u200dmin\u3164", "ad‹U+200D›min‹U+3164›", causes.INVISIBLE),
        ("x\u200f = 1", "x‹U+200F› = 1", causes.INVISIBLE),
        ("é\ufe01\U000e0041", "é‹U+FE01›‹U+E0041›", causes.INVISIBLE),
        ("evil\rgood", "evil‹U+000D›good", causes.INVISIBLE),
        ("evil\x1b[2K\u2028", "evil‹U+001B›[2K‹U+2028›", causes.INVISIBLE),
        ("good" + " " * 300 + "evil", "good‹300 blanks›evil", causes.WIDE_GAP),
        ("good" + "\t" * 15 + "evil", "good‹15 blanks›evil", causes.WIDE_GAP),
        ("x" * 9000 + "evil", "x" * 4000 + "‹4,004 more characters›" + "x" * 996 + "evil", causes.LONG_LINE),
        ('a = "$Id:"; check(); b = "$"', 'a = "$Id:"; check(); b = "$"', causes.KEYWORD),
        ("echo\xa0#; evil", "echo‹U+00A0›#; evil", None),
        ("caf\udce9", "caf‹0xE9›", None),
        ("echo \\\r", "echo \\‹U+000D›", None),
        *((line, line, None) for line in ORDINARY),
    ],
    ids=lambda value: ascii(value)[:24],
)
def test_a_new_line_is_shown_and_counted(line, seen, why):
    edits = {b"run.sh": edit(SCRIPT, SCRIPT + line.encode(errors="surrogateescape") + b"\n")}
    assert shown(edits).endswith(f"\n+{seen}\n")
    assert unreadable(edits).get(b"run.sh") == why
    assert count_lines(edits) == (1, 0)


def test_files_with_crlf_and_a_byte_order_mark_are_ordinary():
    edits = {b"a.cs": edit(b"one\r\nend", b"one\r\ntwo\r\nend"), b"b.cs": edit(None, b"\xef\xbb\xbfone\r\n")}
    assert "\n one\n+two\n end\n" in shown(edits)
    assert not unreadable(edits)
    assert "-one\n+one‹U+000D›\n" in shown({b"a": edit(b"one\n", b"one\r\n")})


def test_lines_and_files_that_were_there_before_get_no_warning():
    odd = SCRIPT + b"\x1b[0m\n" + b"x" * 9000 + b"\n"
    assert not unreadable({b"kept": edit(odd, odd + b"more\n")})
    assert not unreadable({b"old": edit(odd, None), b"new": edit(None, odd + b"more\n")})
    assert not unreadable({b"old.so": edit(NOISE, None), b"new.so": edit(None, NOISE), b"gone": edit(PNG, None)})


def test_only_a_real_image_is_binary_without_a_warning():
    edits = {
        b"logo.png": edit(None, PNG),
        b"program.png": edit(None, PNG, Kind.PROGRAM),
        b"other.png": edit(None, NOISE),
        b"run.sh": edit(SCRIPT, PNG + b"\nevil\n"),
    }
    assert unreadable(edits) == dict.fromkeys([b"other.png", b"program.png", b"run.sh"], causes.IS_BINARY)
    assert [file.header[-1] for file in files_of(patch_of(Edits(edits), b""))] == ["binary contents"] * 4


@pytest.mark.parametrize(
    "rule", ["-diff", "binary", "diff=x", "ident", "working-tree-encoding=UTF-16", "filter=x", "macro", "text -diff"]
)
def test_attributes_that_change_a_diff_or_a_checkout_get_a_warning(rule):
    edits = {b"a/.gitattributes": edit(b"", f"* {rule}\n".encode()), b"a/run.sh": edit(SCRIPT, SCRIPT + b"evil\n")}
    assert unreadable(edits) == {b"a/.gitattributes": causes.ATTRIBUTES}
    assert "\n+evil\n" in shown(edits)


def test_other_attributes_get_no_warning():
    old = b"*.png binary\n"
    assert not unreadable({b".gitattributes": edit(old, old + b"# no -diff\n* text=auto eol=lf\nNEWS merge=union\n")})


def test_names_modes_and_links_are_shown_explicitly():
    odd = 'a\u202e "b\n'.encode()
    edits = {
        "grüße b/x".encode(): edit(SCRIPT, SCRIPT, Kind.PROGRAM),
        odd: edit(None, b"target", Kind.LINK),
    }
    files = list(files_of(patch_of(Edits(edits), b"")))
    assert [file.name for file in files] == ['a‹U+202E› "b‹U+000A›', "grüße b/x"]
    assert "new file mode 120000 (symbolic link)" in files[0].header
    assert "new mode 100755 (executable)" in files[1].header
    assert unreadable(edits) == {odd: causes.ODD_NAME}


def test_a_patch_with_nuls_binaries_and_too_many_lines_stays_exact(tmp_path, monkeypatch):
    monkeypatch.setattr(causes, "MAX_LINES", 100)
    old = {"run.sh": SCRIPT, "was binary": NOISE, "big": b"id\n", "logo.png": PNG, "gone": SCRIPT + b"\0"}
    new = {"run.sh": SCRIPT + b"#\0\r", "was binary": SCRIPT, "big": b"\n" * 200, "logo.png": PNG + b"!"}
    for name, data in old.items():
        (tmp_path / name).write_bytes(data)
    sh(tmp_path, "git apply", patch_of(Edits({name.encode(): edit(old[name], new.get(name)) for name in old}), b""))
    assert {name: data for name, (_, data) in as_git_sees(tmp_path).items()} == new


@pytest.mark.long
def test_millions_of_lines_are_counted_and_named_in_little_memory():
    lines, line = (Blob(Kind.FILE, 20 * MIB, lambda one=one: (one * MIB for _ in range(20))) for one in (b"\n", b"x"))
    edits = {b"lines": Edit(None, None, lines), b"line": Edit(None, None, line)}
    tracemalloc.start()
    try:
        assert unreadable(edits) == {b"lines": causes.TOO_MANY_LINES, b"line": causes.LONG_LINE}
        assert count_lines(edits) == (20 * MIB + 1, 0)
        assert tracemalloc.get_traced_memory()[1] < 10 * MIB
    finally:
        tracemalloc.stop()


def test_line_endings_are_converted_incrementally():
    new = Blob(Kind.FILE, 7, lambda: [b"a\r", b"\nb\r\n\r"])
    rules = {b".gitattributes": Blob.of(Kind.FILE, b"* text\n")}
    assert normalized({b"a": Edit(None, None, new)}, rules.get)[b"a"].result == Blob.of(Kind.FILE, b"a\nb\n\r")


def test_text_beyond_the_searched_size_gets_a_warning(monkeypatch):
    monkeypatch.setattr(causes, "MAX_SEARCHED", len(SCRIPT))
    assert unreadable({b"a": edit(None, SCRIPT), b"b": edit(None, SCRIPT)}) == {b"b": causes.NOT_SEARCHED}


def test_truncated_diff_lists_the_omitted_files():
    edits = {name: edit(None, name * 500 + b"\n") for name in ("ä b".encode(), "ö".encode(), "ü".encode())}
    start = patch_of(Edits(edits), b"below/", 3000)
    assert mentions(truncation_warning(missing_from(start, edits, b"below/")), "truncated", "of ö, ü")


def test_a_part_of_a_diff_over_mcp_is_visible_and_names_the_files_that_follow():
    edits = {b"a": edit(None, SCRIPT + b"\0"), b"m": edit(None, SCRIPT * 2000), b"z": edit(None, SCRIPT)}
    patch = patch_of(Edits(edits), b"")
    assert "+‹U+0000›" in _page_of(patch, 0)
    assert _page_of(patch, 0).splitlines()[-3:-1] == ["m", "z"]
    assert "not been shown" not in _page_of(patch, 40_000)


def test_an_editor_gets_a_new_script_with_a_nul_as_text(tmp_path):
    diff, remark = _diff(tmp_path, "run.sh", None, Blob.of(Kind.PROGRAM, SCRIPT + b"#\0\n"), fits=True)
    assert (diff.new_text, remark.content.text) == (f"{SCRIPT.decode()}#‹U+0000›\n", "`run.sh` is executable")


def test_any_bytes_of_a_lender_are_shown_without_control_characters():
    draw = random.Random(5)
    words = [b"diff --git ", b"@@", b"\n", b'"', b"\\", b"377", b"rename to ", b"\x1b", b"\xff", b"\r", b"+"]
    for _ in range(300):
        text = readable(b"".join(draw.choices(words, k=draw.randrange(20))))
        assert all(line.isprintable() and visible(line) == line for line in text.split("\n"))
