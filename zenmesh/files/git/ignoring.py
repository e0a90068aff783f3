"""Match gitignore patterns without git, for `.zenmeshignore` and for rules that an agent or a borrower wrote.

Rules are matched one path component at a time with `fnmatch`, which does not backtrack. If a rule such as
`*a*a*a*a*a*a*b` were compiled to a single regular expression, matching could take hours while holding the GIL.
"""

from __future__ import annotations

import fnmatch
import os
import re
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from zenmesh.common.manifest import KIB, Checkout
from zenmesh.files.trees.disk import READ, opened
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.files.trees.paths import parents

MAX_TEXT = 256 * KIB  # total bytes of the rules that apply to one directory
MAX_RULE = 512  # bytes of one rule
MAX_STEPS = 50_000_000  # comparisons for one directory tree

_MEMBER = re.compile(r"\[:(\w+):\]|\\?+(.)(?:-(?!\])\\?+(.))?", re.DOTALL)  # a class, a character or a range
_TOKEN = re.compile(r"\\(.)|\[([!^]?+)(\]?+(?:\\.|\[:\w+:\]|[^]])*+)\]|/", re.DOTALL)  # an escape, a set or a slash
_CLASSES = {
    "alnum": "a-zA-Z0-9",
    "alpha": "a-zA-Z",
    "blank": " \t",
    "cntrl": "\x01-\x1f\x7f",
    "digit": "0-9",
    "graph": '"-~!',
    "lower": "a-z",
    "print": " -~",
    "punct": '"-/!:-@[-`{-~',
    "space": " \t\n\r",
    "upper": "A-Z",
    "xdigit": "0-9a-fA-F",
}


@dataclass(frozen=True, slots=True)
class Rule:
    """One compiled ignore pattern."""

    parts: list[re.Pattern[str] | None]  # None stands for any number of directories
    anchored: bool
    directories_only: bool
    ignores: bool

    def matches(self, names: list[str]) -> bool:
        if self.parts[-1] is not None and not self.parts[-1].match(names[-1]):
            return False
        if not self.anchored:
            return True
        reached = [0]  # how many names the parts so far can have matched
        for part in self.parts:
            if part is None:
                reached = list(range(reached[0], len(names)))
            else:
                reached = [at + 1 for at in reached if at < len(names) and part.match(names[at])]
            if not reached:
                return False
        return reached[-1] == len(names)


class Ignores:
    """The ignore rules that apply during a walk. Call `enter` for each directory before matching its contents."""

    def __init__(self, checkout: Checkout) -> None:
        self._prefix = checkout.prefix
        self._depth = checkout.prefix.count(b"/")
        self._texts = list(enumerate(checkout.ignores[: self._depth + 1]))  # each with the depth of its directory
        self._outer = len(self._texts)
        self._rules: list[list[Rule]] = []  # the texts parsed so far; the others are parsed on demand
        self._steps = 0
        self.submodules = dict(zip(checkout.submodules, checkout.submodule_ignores, strict=False))

    def enter(self, directory: bytes, text: bytes) -> None:
        """Add the rules of a directory's `.gitignore`. The top directory is b""."""
        depth = directory.count(b"/") + bool(directory)
        del self._texts[self._outer + depth :], self._rules[self._outer + depth :]
        text = self.submodules.get(directory, b"") + text
        room = max(0, MAX_TEXT - sum(len(text) for _, text in self._texts))
        self._texts.append((self._depth + depth, text if len(text) <= room else text[:room].rpartition(b"\n")[0]))

    def match(self, path: bytes, is_directory: bool) -> bool:
        """Return True if the last rule that matches `path` ignores it. The directories above it are not checked."""
        names = (self._prefix + path).decode("latin-1").split("/")
        levels = self._outer + path.count(b"/") + 1
        for _, text in self._texts[len(self._rules) : levels]:
            self._spend(10 * len(text))
            self._rules.append(list(_parse(text)))
        edge = next(filter(self.submodules.__contains__, parents(path)), None) if self.submodules else None
        first = 0 if edge is None else self._outer + edge.count(b"/") + 1  # outer rules stop at a submodule
        for level in reversed(range(first, levels)):
            below = names[self._texts[level][0] :]
            for rule in reversed(self._rules[level]):
                self._spend(len(rule.parts) * len(below) if rule.anchored else 1)
                if (is_directory or not rule.directories_only) and rule.matches(below):
                    return rule.ignores
        return False

    def _spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > MAX_STEPS:
            raise DirectoryError(
                "matching the new files against the .gitignore rules would take too long, because there are too many"
                " files and rules"
            )


def read_gitignore(directory: int) -> bytes:
    """Return the text of the `.gitignore` in an open directory, or b"" if it has none."""
    with suppress(OSError), opened(b".gitignore", directory, READ) as handle:
        return os.read(handle, MAX_TEXT + 1)
    return b""


def rule_for(path: bytes) -> bytes:
    """Return a `.gitignore` line that matches `path` and as few other paths as possible."""
    return b"/" + re.sub(rb"[\r\n]", b"?", re.sub(rb"[][*?\\ ]", rb"\\\g<0>", path)) + b"\n"


def rules_of(lines: Iterable[str]) -> Iterator[Rule]:
    """Parse the lines of an ignore file into rules."""
    for raw in lines:
        line = raw.rstrip(" ")
        if line.endswith("\\") and raw.endswith(" "):
            line += " "
        pattern = line.removeprefix("!").removesuffix("/")
        if not pattern or line.startswith("#"):
            continue
        parts = _TOKEN.sub(_respell, pattern.removeprefix("/")).split("\0")
        parts = ["**" if part.startswith("**") and not part.strip("*") else part for part in parts]
        if parts[-1] == "**":
            parts.append("*")
        globs = [None if part == "**" else re.compile(fnmatch.translate(part)) for part in parts]
        yield Rule(globs, "/" in pattern, line.endswith("/"), not line.startswith("!"))


def never_matches(pattern: str) -> str:
    """Return the reason why an ignore pattern is malformed, or "" if it is valid."""
    if _TOKEN.sub("", pattern).endswith("\\"):
        return "it ends with a backslash"
    for token in _TOKEN.finditer(pattern):
        for member in _MEMBER.finditer(token[3] or ""):
            if member[1] not in (None, *_CLASSES):
                return f"unknown character class {member[0]}"
            if member[3] and member[3] < member[2]:
                return f"the range {member[0]} is reversed"
    return ""


def _parse(text: bytes) -> Iterator[Rule]:
    lines = (raw.decode("latin-1") for raw in text.removeprefix(BOM_UTF8).splitlines())
    return rules_of(line for line in lines if len(line.rstrip(" ")) <= MAX_RULE)


def _respell(token: re.Match[str]) -> str:
    """Translate one token of an ignore pattern from git's syntax to `fnmatch` syntax.

    The token is an escape sequence, a character set, or a path separator, which becomes NUL.
    """
    if token[0] in ("/", "\\/"):
        return "\0"
    if token[1]:
        return f"[{token[1]}]" if token[1] in "*?[" else token[1]
    found = _MEMBER.findall(token[3])
    members = [_CLASSES.get(name, "") if name else f"{low}-{high or low}" for name, low, high in found]
    # In `fnmatch`, a literal `]` must come first in a set, and a literal `!` must not. A slash is added as padding,
    # which is harmless because no path component contains one.
    first = max((one for one in members if one.startswith("]")), default="").removesuffix("-]") + "/-/"
    return f"[{'!' * bool(token[2])}{first}{''.join(one for one in members if not one.startswith(']'))}]"
