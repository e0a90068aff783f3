"""Formats the slash commands that are forwarded to the agent.

Only the agent knows which commands it supports. If a prompt starts with an unknown command, the agent's adapter
(`lending.coding.acp.prompts`) looks at the rest of the line:

- If more text follows, as in `/health returns 500`, the prompt is sent to the model as an ordinary message.
- If the command is alone on its line, the prompt is rejected.

The chat inserts a line break after the command name, so that a mistyped command is always rejected.
"""

from __future__ import annotations

import re

_NAME = re.compile(r"/[\w:-]+(?=\s|\Z)")  # not a path such as /etc/hosts
_BROKEN = re.compile(r"\A(/[\w:-]+) \n")


def is_slash_command(line: str) -> bool:
    """Return True if a line starts with a slash command, whether or not the command exists."""
    return _NAME.match(line) is not None


def as_sent(line: str) -> str:
    """Convert a typed line to a prompt, by inserting a line break after the name of a slash command."""
    name, space, rest = line.partition(" ")
    return f"{name} \n{rest}" if space and _NAME.fullmatch(name) else line


def as_typed(prompt: str) -> str:
    """Convert a prompt back to the line that the user typed. This is the inverse of `as_sent`."""
    return _BROKEN.sub(r"\1 ", prompt)


def escape_as_message(text: str) -> str:
    """Escape `text` so that Enter sends it as a message instead of running it as a command."""
    return f" {text}" if text.startswith(("/", "!")) else text
