"""Generates the reference of all commands and options from their help.

python -m tests.support.command_reference
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from typing import Any

from typer.main import get_command

from frontends.cli.helping import Row, by_section
from frontends.cli.main import NAME, build
from tests.support.documents import ROOT

PAGE = ROOT / "docs/reference/commands.md"
HEAD = """\
# Commands

<!-- This page is generated: python -m tests.support.command_reference -->

This page lists every command and option, as `zenmesh help COMMAND` does. These options mean the same in all commands
that take them:
"""
_COMMON_OF = ("status", "up")  # between them, these commands take all common options
_COMMON = ("--home", "--credentials", "--json", "-h")
_MARKUP = re.compile(r"`[^`]*`|([\\*<\[])")  # code, or a character that Markdown would interpret outside of it


def generated() -> str:
    """Return the text of the page."""
    root: Any = get_command(build())
    top = root.context_class(root, info_name=NAME, **root.context_settings)
    contexts = [_context(top, name) for name in _COMMON_OF]
    rows = [row for one in contexts for section in one.command.sections(one).values() for row in section]
    common = sorted({row for row in rows if row[0].startswith(_COMMON)})
    own = [one.get_help_record(top) for one in root.params]
    parts = [HEAD.strip(), _table("option", common), "Without a command, the program takes:", _table("option", own)]
    for title, names in by_section(root.commands).items():
        parts.append(f"## {title}")
        parts += [part for name in names for part in _command(_context(top, name), common)]
    return "\n\n".join(parts) + "\n"


def _context(parent: Any, name: str) -> Any:
    command = parent.command.commands[name]
    return command.context_class(command, info_name=name, parent=parent)


def _command(context: Any, common: list[Row]) -> Iterator[str]:
    """Yield the paragraphs about a command, or about each command of a group."""
    command = context.command
    if hasattr(command, "commands"):
        for name in command.commands:
            yield from _command(_context(context, name), common)
        return
    yield f"### {context.command_path}"
    yield f"```text\n{' '.join([context.command_path, *command.collect_usage_pieces(context)])}\n```"
    yield _escaped(inspect.cleandoc(command.help))
    sections = command.sections(context)
    for title, rows in sections.items():
        if own := [row for row in rows if row not in common]:
            yield _table(title.lower(), own)
    shared = [row for rows in sections.values() for row in rows if row in common and not row[0].startswith("-h")]
    yield "It also takes " + ", ".join(f"`{name}`" for name, _ in shared) + "."


def _table(title: str, rows: list[Row]) -> str:
    cells = [(f"`{name}`", _escaped(" ".join(text.split()))) for name, text in rows]
    lines = [" | ".join(cell.replace("|", "\\|") for cell in row) for row in cells]
    return "\n".join([f"| {title} | meaning |", "|---|---|", *(f"| {line} |" for line in lines)])


def _escaped(text: str) -> str:
    return _MARKUP.sub(lambda found: f"\\{found[1]}" if found[1] else found[0], text)


if __name__ == "__main__":
    PAGE.write_text(generated())
