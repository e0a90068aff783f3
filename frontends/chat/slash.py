"""Formats the slash commands that are forwarded to the agent.

Only the agent knows which commands it supports. Its adapter treats an unknown `/health answers 500` as an ordinary
message, but rejects an unknown name on a line of its own (`mesh.agents.acp.prompts`). So the chat inserts a line
break after the command name, and a typo never reaches the model.
"""

from __future__ import annotations

import re

_NAME = re.compile(r"/[\w:-]+(?=\s|\Z)")  # not a path such as /etc/hosts
_BROKEN = re.compile(r"\A(/[\w:-]+) \n")


def is_slash_command(line: str) -> bool:
    """Return True if a line begins with the name of a command, known or not."""
    return _NAME.match(line) is not None


def as_sent(line: str) -> str:
    """Return the prompt for a line that the user has typed."""
    name, space, rest = line.partition(" ")
    return f"{name} \n{rest}" if space and _NAME.fullmatch(name) else line


def as_typed(prompt: str) -> str:
    """Undo `as_sent`."""
    return _BROKEN.sub(r"\1 ", prompt)


def escape_as_message(text: str) -> str:
    """Escape `text` so that Enter sends it as a message instead of running it as a command."""
    return f" {text}" if text.startswith(("/", "!")) else text
