"""Finds the commands that a turn's shell lacked, so that the user learns how a project names its tools."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from mesh.protocol.task_events import ToolEnd, decode
from mesh.protocol.work.borrower.task import Line

NAMED = 3  # commands in one warning
# The words of bash and of dash. The exit status 127 does not do, since a pipeline hides it.
_NOT_FOUND = re.compile(r": (?:([\w.+-]{1,40}): command|\d{1,9}: ([\w.+-]{1,40}):) not found$", re.MULTILINE)


def missing_commands_warning(lines: Iterable[Line]) -> str:
    """Return the warning for a project without settings. It is empty if the shell found every command."""
    found = (bash or dash for text in _printed(lines) for bash, dash in _NOT_FOUND.findall(text))
    if not (names := list(dict.fromkeys(found))[:NAMED]):
        return ""
    return (
        f"the sandbox has no {', '.join(names)}, and this project has no settings: "
        "`zenmesh project init` proposes its tools and its set-up"
    )


def _printed(lines: Iterable[Line]) -> Iterator[str]:
    for line in lines:
        if line.kind == "stderr":
            yield line.text
        elif line.kind == "tool_end" and isinstance(event := decode(line.kind, line.text), ToolEnd):
            yield event.output
