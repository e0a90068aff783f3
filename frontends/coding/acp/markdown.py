"""Sanitizes Markdown from other swarms, so that the editor renders no HTML, links or images.

Code is left unchanged, so the editor must agree with this module on what counts as code. To ensure this, code fences
are rewritten at the left margin, a code span never crosses a line break, and all other backticks are escaped.
"""

from __future__ import annotations

import re

from lending.protocol.common.task_events import escaped

_FENCE = re.compile(r"(\s*)(?:(`{3,})([^`]*)|(~{3,})(.*))")
_LANGUAGE = re.compile(r"(?!mermaid)[a-z0-9+#-]{1,20}", re.IGNORECASE)  # a diagram can have links and images
_FRONT_MATTER = re.compile(r"\s*(?:-{3,}|\+{3,})\s*")  # in some editors, its end also ends a code fence
_SPAN = re.compile(r"(?<![`\\])(`{1,9})(?!`)(.+?)(?<!`)\1(?!`)")
_LINK = re.compile(r"!?\[([^\[\]]{0,500})\]\(([^()\s]{0,2000})\)")
_URL = re.compile(r"((?:[a-z][a-z0-9+.-]{0,31}://|www\.)[^\s`|<>\[\]()\"'*\\]*(?<![.,:;!?]))", re.IGNORECASE)
_ACTIVE = re.compile(r"`|<(?!=?\s)|&(?=#?\w{1,32};)|(?<=\])[(:]|~(?=~~)")
# A prefix that later text cannot change. Uses an atomic group: before Python 3.11.5, `*+` is buggy after a lookahead.
_SETTLED = re.compile(r"(?:(?>(?:[^\s`\[\]<&\\~|]|`[^`|<\]&]++`(?!`))*)[ \t])*")
_ESCAPES = {"`": "&#96;", "<": "&lt;", "&": "&amp;", "(": "\\(", ":": "\\:", "~": "&#126;"}


class Message:
    """Sanitizes one Markdown message that arrives line by line."""

    def __init__(self) -> None:
        self._fence, self._indent = "", 0
        self._begun = ""  # the part of the next line that the editor already has

    def begin(self, text: str) -> str:
        """Process an incomplete line, and return any new text from that line that is already safe to show."""
        found = None if self._fence else _SETTLED.match(escaped(text))
        words = _inline(found[0]) if found and any(map(str.isalpha, found[0])) else ""
        if not words.startswith(self._begun):
            return ""
        new, self._begun = words[len(self._begun) :], words
        return new

    def line(self, text: str) -> str:
        """Sanitize one or more complete lines, and return them with trailing newlines."""
        lines = "".join(f"{self._line(line)}\n" for line in escaped(text).split("\n"))
        begun, self._begun = self._begun, ""
        return lines[len(begun) :] if lines.startswith(begun) else f"\n{lines}"

    def end(self) -> str:
        """Return the text that closes an unfinished line or code block."""
        rest = "\n" if self._begun else self._fence and f"{self._fence}\n"
        self._fence = self._begun = ""
        return rest

    def _line(self, line: str) -> str:
        if self._fence:
            line = line[min(self._indent, len(line) - len(line.lstrip())) :]
            marks = line.strip()
            closes = marks.startswith(self._fence) and not marks.strip(self._fence[0])
            if closes and not line.startswith("    "):
                line, self._fence = self._fence, ""
            return line
        if found := _FENCE.fullmatch(line):
            self._fence, self._indent = found[2] or found[4], len(found[1])
            language = (found[3] or found[5] or "").strip()
            return self._fence + (language if _LANGUAGE.fullmatch(language) else "")
        return "***" if _FRONT_MATTER.fullmatch(line) else _inline(line)


def document(text: str) -> str:
    message = Message()
    return message.line(text) + message.end()


def label(text: str) -> str:
    """Return `text` as a one-line title or button label that is safe whether or not it is rendered as Markdown."""
    line = " ".join(escaped(text).split())
    return line if _inline(line) == line and "__" not in line else code(line)


def code(text: str) -> str:
    line = escaped(text).replace("\n", "\\n")
    marks, space = _marks(line, 1), " " * ("`" in line)
    return f"{marks}{space}{line}{space}{marks}" if line else ""


def block(text: str, language: str = "") -> str:
    fence = _marks(text, 3)
    return f"{fence}{language}\n{escaped(text)}\n{fence}\n"


def _marks(text: str, least: int) -> str:
    return "`" * max([least, *(len(run) + 1 for run in re.findall("`+", text))])


def _inline(line: str) -> str:
    parts = _SPAN.split(line)
    spans = [f"{marks}{text}{marks}" for marks, text in zip(parts[1::3], parts[2::3], strict=True)]
    if any("|" in span for span in spans) and any(re.search(r"<|\]\(|&#|://|www\.", span) for span in spans):
        parts, spans = [line], []  # inside a table, a `|` would end the code span early
    pieces: list[str] = []
    for prose, span in zip(parts[::3], [*spans, ""], strict=True):
        for number, text in enumerate(_URL.split(_LINK.sub(r"\1 (\2)", prose))):
            pieces.append(f"`{text}`" if number % 2 else _ACTIVE.sub(lambda found: _ESCAPES[found[0]], text))
        pieces.append(span)
    done = ""
    for piece in pieces:
        done += " " * (piece.startswith("`") and done.endswith(("`", "\\"))) + piece
    return done
