"""The slash commands that go to the agent.

Only the agent knows its commands. Its adapter takes an unknown `/health answers 500` for words, but refuses an
unknown name that has a line of its own (`mesh.agents.acp.prompts`). So the chat breaks the line after a command's
name, and a typing error never reaches the model.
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


def as_words(text: str) -> str:
    """Return `text` so that Enter sends it as words, and never runs it as a command."""
    return f" {text}" if text.startswith(("/", "!")) else text
