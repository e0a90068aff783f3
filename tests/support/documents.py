"""Parses the manual's fenced blocks into commands and their expected output.

    ```console
    alice$ zenmesh invite          a prompt, `$ ` or `NAME$ `: what follows is typed, on the machine NAME
    zm1…                           other lines are output; `…` stands for whatever is there
    ```
    ```sh                          every line is a command
    zenmesh status
    ```

If a command ends with ` -`, the next line is its input. In a later command, a word with `…` stands for the output
that it matched: `zenmesh join zm1…` takes the printed ticket. Eight or more hexadecimal digits before `…` stand for
any id, because ids differ in each run.

A block that is shown but not to be run has a comment on the line before its fence, which no reader sees:

    <!-- not run: installs packages -->

`OTHER` names the languages that hold no commands; a block in an unknown language, or in none, fails the tests.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[2]

SHOWN = ("console", "sh")
OTHER = ("text", "json", "python", "toml", "ini", "yaml", "mermaid", "layout")
# commands that run until they are stopped
SERVERS = ("zenmesh run ", "zenmesh up ", "zenmesh web ", "zenmesh relay ")

_BLOCK = re.compile(
    r"(?:^<!-- not run: (?P<reason>.+) -->\n)?^```(?P<language>.*)\n(?P<text>(?:.*\n)*?)```$", re.MULTILINE
)
_PROMPT = re.compile(r"([a-z]*)\$ (.+)")
_TYPED = re.compile(
    r"^(?:[a-z]*\$ |(?: {4}|\t)(?:[a-z]*\$ )?(?:zenmesh|make|git|sudo|apt|pip|python3?) )", re.MULTILINE
)
_OURS = re.compile(r"(?:sudo -u \S+ )?(zenmesh .+)")
_INLINE = re.compile(r"`(zenmesh [^`]+)`")


@dataclass(frozen=True, slots=True)
class Command:
    """One command as typed on `machine`, and the lines of output that the document shows."""

    machine: str
    text: str
    output: tuple[str, ...]
    typed: str = ""  # the input of a command that ends with ` -`

    @property
    def is_node(self) -> bool:
        """True if the command runs in the foreground until it is stopped."""
        return f"{self.text} ".startswith(SERVERS)


@dataclass(frozen=True, slots=True, kw_only=True)
class Block:
    """One fenced block; `reason` says why it is not run, if it is not."""

    line: int
    language: str
    text: str
    reason: str | None

    @property
    def has_decision(self) -> bool:
        """Whether the block is run, is skipped with a reason, or has no commands."""
        if self.language in SHOWN:
            return True
        return self.reason is None and self.language in OTHER and not _TYPED.search(self.text)

    def commands(self) -> Iterator[Command]:
        lines = self.text.replace("\\\n", "").splitlines()
        if self.language == "sh":
            yield from (Command("", line, ()) for line in lines if line and not line.startswith("#"))
        elif self.language == "console":
            starts = [at for at, line in enumerate(lines) if _PROMPT.fullmatch(line)]
            assert starts[:1] == [0], f"line {self.line}: a console begins with a prompt"
            for start, end in zip(starts, [*starts[1:], len(lines)], strict=True):
                machine, text = _PROMPT.fullmatch(lines[start]).groups()  # type: ignore[union-attr]
                waits = text.endswith(" -")
                output = tuple(lines[start + 1 + waits : end])
                yield Command(machine, text, output, lines[start + 1] + "\n" if waits else "")


@dataclass(frozen=True, slots=True)
class Document:
    """A Markdown page of the manual, or the README."""

    name: str
    text: str

    def blocks(self) -> list[Block]:
        return list(_blocks(self.text))

    def commands(self) -> list[Command]:
        """Return the commands of all blocks that are not marked `not run`."""
        return [command for block in self.blocks() if block.reason is None for command in block.commands()]

    def mentions(self) -> list[str]:
        """Return every `zenmesh` command line in the page, from blocks and from inline code."""
        typed = [_OURS.fullmatch(command.text) for block in self.blocks() for command in block.commands()]
        prose = _BLOCK.sub("", self.text).replace("\n", " ")
        return [match[1] for match in typed if match] + _INLINE.findall(prose)

    def strays(self) -> list[str]:
        """Commands outside of fenced blocks, which no test runs."""
        return [match.group() for match in _TYPED.finditer(_BLOCK.sub("", self.text))]


def _blocks(text: str) -> Iterator[Block]:
    for match in _BLOCK.finditer(text):
        line = text.count("\n", 0, match.start("language")) + 1
        yield Block(line=line, language=match["language"], text=match["text"], reason=match["reason"])


@cache
def documents() -> tuple[Document, ...]:
    """Return the README and every page below `docs` and `spec`."""
    paths = [ROOT / "README.md", *sorted(page for top in ("docs", "spec") for page in (ROOT / top).rglob("*.md"))]
    return tuple(Document(path.relative_to(ROOT).as_posix(), path.read_text()) for path in paths)
