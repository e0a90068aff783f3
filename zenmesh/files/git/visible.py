"""Render a patch for display so that nothing is hidden. Used by the terminal, chat, editors, MCP and web UI.

Characters that are invisible or reorder text are escaped, as in ‹U+202E›. The joiners and marks that emoji and
right-to-left text need are left unchanged.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

MAX_LINE = 5000  # characters; the middle of a longer line is omitted
MAX_BLANKS = 120  # columns; a longer run of blanks could push text out of the window
BINARY = "binary contents"

_END = 1000  # characters kept at the end of a shortened line
_TAB = 8
# Control characters, line separators, and Unicode's "default ignorable" code points.
_SHAPELESS = re.compile(
    r"[\x00-\x08\x0a-\x1f\x7f-\x9f\xad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180b-\u180f\u200b-\u200f\u2028-\u202e"
    r"\u2060-\u206f\u2800\u3164\ufe00-\ufe0f\ufeff\uffa0\ufff0-\ufffb\U00013430-\U0001343f\U0001bca0-\U0001bca3"
    r"\U0001d173-\U0001d17a\U000e0000-\U000e0fff]+"
)
_FLAGS = ("".join(chr(0xE0000 + ord(one)) for one in f"gb{country}\x7f") for country in ("eng", "sct", "wls"))
_JOINERS = frozenset({"\u200c", "\u200d", "\ufe0e", "\ufe0f", "\ufe0f\u200d", *_FLAGS})
_KEYCAP = "\ufe0f\u20e3"
_DIRECTION_MARKS = ("\u200e", "\u200f", "\u061c")
_RIGHT_TO_LEFT = re.compile(r"[\u05d0-\u05ea\u0620-\u08ff\ufb1d-\ufdff\ufe70-\ufefc]")
_SPACES = r"\xa0\u1680\u2000-\u200a\u202f\u205f\u3000"
# A Unicode space next to ASCII looks like a word break, but is not one to a shell. A surrogate is an invalid byte.
_MISLEADING = re.compile(rf"(?<![^\0-\x7f])[{_SPACES}]|[{_SPACES}](?![^\0-\x7f])|[\udc80-\udcff]")
_BLANKS = re.compile(rf"[ \t{_SPACES}]{{{MAX_BLANKS // _TAB},}}")

_START = b"diff --git "
_QUOTED = re.compile(rb'"(?:[^"\\]|\\.)*+"')
_ESCAPE = re.compile(rb"\\([0-3][0-7]{2}|.)")
_ESCAPED = {b"a": b"\a", b"b": b"\b", b"t": b"\t", b"n": b"\n", b"v": b"\v", b"f": b"\f", b"r": b"\r"}
_MODES = {"mode 100755": " (executable)", "mode 120000": " (symbolic link)"}


@dataclass(frozen=True, slots=True)
class FileDiff:
    """One file in a patch. `header` and `lines` are escaped for display, while the paths are exact."""

    path: bytes
    old_path: bytes  # differs after a rename
    header: list[str]
    lines: list[str]  # from the first `@@`

    @property
    def name(self) -> str:
        return " → ".join(visible(decoded(path)) for path in dict.fromkeys((self.old_path, self.path)))

    @property
    def counts(self) -> tuple[int, int]:
        """The numbers of added and removed lines."""
        return sum(line[:1] == "+" for line in self.lines), sum(line[:1] == "-" for line in self.lines)

    @property
    def text(self) -> str:
        return "".join(f"{line}\n" for line in (*self.header, *self.lines))


def visible(line: str) -> str:
    """Escape a line so that every character in it is visible.

    Very long lines and runs of blanks are shortened, with a marker.
    """
    if len(line) > MAX_LINE:
        start = MAX_LINE - _END
        return f"{visible(line[:start])}‹{len(line) - MAX_LINE:,} more characters›{visible(line[-_END:])}"
    line = _BLANKS.sub(lambda run: f"‹{len(run[0]):,} blanks›" if _is_wide(run[0]) else run[0], line)
    line = _SHAPELESS.sub(lambda run: run[0] if _is_ordinary(run) else _spelled(run), line)
    return line if line.isascii() else _MISLEADING.sub(_spelled, line)


def visible_lines(lines: Sequence[str], crlf: bool) -> list[str]:
    """Escape a file's lines for display.

    If `crlf` is true, a trailing CR is treated as part of the line ending and hidden. It is still shown after a
    backslash, where it prevents a line continuation.
    """
    return [visible(line.removesuffix("\r") if crlf and not line.endswith("\\\r") else line) for line in lines]


def has_invisible_character(line: str) -> bool:
    """Return True if a line contains an invisible character that ordinary text would not need in that position."""
    return not all(map(_is_ordinary, _SHAPELESS.finditer(line)))


def has_wide_gap(line: str) -> bool:
    """Return True if a run of blanks could push the rest of a line out of the window."""
    return any(map(_is_wide, _BLANKS.findall(line.rstrip())))


def decoded(data: bytes) -> str:
    """Decode `data` as UTF-8 for display. Invalid bytes are preserved, so that `visible()` can escape them."""
    return data.decode(errors="surrogateescape")


def files_of(patch: bytes) -> Iterator[FileDiff]:
    """Yield the files in a patch, which may be truncated. Any input is accepted, since it may come from a lender."""
    header: list[bytes] = []
    lines: list[str] = []
    for row in io.BytesIO(patch):
        row = row.removesuffix(b"\n")
        if row.startswith(_START) and (header or lines):
            yield _file(header, lines)
            header, lines = [], []
        if lines or row.startswith(b"@@"):
            lines.append(decoded(row))
        elif header[-1:] != [BINARY.encode()]:
            header.append(BINARY.encode() if row == b"GIT binary patch" else row)
    if header or lines:
        yield _file(header, lines)


def readable(patch: bytes) -> str:
    """Render a patch for display. The result is not valid input for `git apply`."""
    return "".join(file.text for file in files_of(patch))


def _file(header: list[bytes], lines: list[str]) -> FileDiff:
    names = header[0].removeprefix(_START) if header else b""
    old = new = _unquoted(names[: len(names) // 2]).removeprefix(b"a/")  # both halves are equal, except in a rename
    for row in header:
        if row.startswith(b"rename from "):
            old = _unquoted(row.removeprefix(b"rename from "))
        elif row.startswith(b"rename to "):
            new = _unquoted(row.removeprefix(b"rename to "))
    unended = {number - 1 for number, line in enumerate(lines) if line.startswith("\\")}
    crlf = all(line.endswith("\r") or line[:1] in "@\\" or number in unended for number, line in enumerate(lines))
    signed = zip(lines, visible_lines([line[1:] for line in lines], crlf), strict=True)
    return FileDiff(new, old, list(map(_header_line, header)), [visible(line[:1]) + rest for line, rest in signed])


def _header_line(row: bytes) -> str:
    line = visible(decoded(_QUOTED.sub(lambda name: b'"%s"' % _unquoted(name[0]), row)))
    return line + _MODES.get(line[-11:], "") * line.startswith(("new ", "old ", "deleted "))


def _unquoted(name: bytes) -> bytes:
    """Decode a file name that git has quoted because it contains special characters."""
    if not name.startswith(b'"'):
        return name
    return _ESCAPE.sub(
        lambda one: bytes([int(one[1], 8)]) if one[1][1:] else _ESCAPED.get(one[1], one[1]), name[1:-1]
    )


def _is_wide(blanks: str) -> bool:
    return len(blanks) + (_TAB - 1) * blanks.count("\t") >= MAX_BLANKS


def _is_ordinary(run: re.Match[str]) -> bool:
    line, start = run.string, run.start()
    if run[0] in _DIRECTION_MARKS:  # such a mark reorders no more than a letter of the same direction would
        return _RIGHT_TO_LEFT.search(line, max(0, start - 20), start + 20) is not None
    return run[0] in _JOINERS and (not line[start - 1 : start].isascii() or line.startswith(_KEYCAP, start))


def _spelled(run: re.Match[str]) -> str:
    return "".join(f"‹0x{code & 0xFF:02X}›" if code >> 8 == 0xDC else f"‹U+{code:04X}›" for code in map(ord, run[0]))
