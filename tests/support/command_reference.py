"""Generates the reference of all commands and options from their help.

python -m tests.support.command_reference
"""

from __future__ import annotations

import inspect
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import reduce
from typing import Any

from typer.main import get_command

from frontends.cli.helping import Row, by_section
from frontends.cli.main import NAME, build
from tests.support.documents import ROOT

PAGE = ROOT / "docs/reference/commands.md"
HEAD = """\
# Commands

<!-- This page is generated: python -m tests.support.command_reference -->

This page lists every command and option, as `zenmesh help COMMAND` does. Arguments are listed first, in order.
Every command takes `--json`, and those that use a node take `--home`. The other options in this list apply to the
commands that name them after "Also". `--url` reaches a node on another host.
"""
_COMMON_OF = ("status", "up", "task input")  # between them, these commands take all common options
_NAMED = ("--key", "--shared", "--url")  # the common options that only some commands take
_COMMON = ("--home", "--credentials", "--json", "-h", *_NAMED)
_OPTION = re.compile(r"--[\w-]+")
_MARKUP = re.compile(r"`[^`]*`|([\\*<\[])")  # code, or a character that Markdown would interpret outside of it


def generated() -> str:
    """Return the text of the page."""
    root: Any = get_command(build())
    top = root.context_class(root, info_name=NAME, **root.context_settings)
    contexts = [reduce(_context, path.split(), top) for path in _COMMON_OF]
    rows = [row for one in contexts for section in one.command.sections(one).values() for row in section]
    common = sorted({row for row in rows if row[0].startswith(_COMMON)})
    own = [one.get_help_record(top) for one in root.params]
    parts = [HEAD.strip(), _list(common), "Without a command, the program takes:", _list(own)]
    explained: dict[Row, str] = {}
    for title, names in by_section(root.commands).items():
        parts.append(f"## {title}")
        parts += [part for name in names for part in _command(_context(top, name), common, explained)]
    return "\n\n".join(parts) + "\n"


def _context(parent: Any, name: str) -> Any:
    command = parent.command.commands[name]
    return command.context_class(command, info_name=name, parent=parent)


def _command(context: Any, common: list[Row], explained: dict[Row, str]) -> Iterator[str]:
    """Yield the paragraphs about a command, or about each command of a group.

    `explained` has the options of earlier commands, each with the command that it stands under.
    """
    command = context.command
    if hasattr(command, "commands"):
        for name in command.commands:
            yield from _command(_context(context, name), common, explained)
        return
    yield f"### {context.command_path}"
    yield _escaped(inspect.cleandoc(command.help))
    sections, repeated = command.sections(context), defaultdict(list)
    rows = [row for section in sections.values() for row in section]
    for row in rows:
        if row in explained and row not in common:
            repeated[explained[row]].append(row)
    for title, section in sections.items():
        if own := [row for row in section if row not in explained and row not in common]:
            yield f"{title}:\n\n" * (title not in ("Arguments", "Options")) + _list(own)
            explained.update({row: context.command_path for row in own if row[0].startswith("-")})
    for path, same in repeated.items():
        names = ", ".join(f"`{_OPTION.findall(name)[0]}`" for name, _ in same)
        yield f"As in [{path.removeprefix(NAME).strip()}](#{path.replace(' ', '-')}): {names}."
    named = [option for row in rows if row in common for option in _OPTION.findall(row[0]) if option in _NAMED]
    if named:
        yield f"Also: {', '.join(f'`{option}`' for option in named)}."


def _list(rows: list[Row]) -> str:
    return "\n".join(f"- `{name}`: {_escaped(' '.join(text.split()))}" for name, text in rows)


def _escaped(text: str) -> str:
    return _MARKUP.sub(lambda found: f"\\{found[1]}" if found[1] else found[0], text)


if __name__ == "__main__":
    PAGE.write_text(generated())
