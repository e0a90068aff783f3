"""The messages of a conversation, which are all that moves between two agents."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple

MAX_TEXT = 200_000  # characters of all messages: about 50,000 tokens, so the agent has room left to work
MAX_MESSAGE = MAX_TEXT // 4
CUT = "[the middle of this long message is left out]"
IMAGE, TAKEN_BACK, FORM = "an image", "a prompt that you took back", "a reply to a question or a tool call"

_CONTROLS = re.compile("[\0-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff\U000e0000-\U000e007f]")
# Both programs put their own additions into the user's role, in tags such as <bash-stdout> or <environment_context>.
_ADDED = re.compile(r"\s*(<[a-z]+[-_][\w-]*[ >]|<(\w+)[ >].*</\2>\s*\Z)", re.DOTALL)
_PASTE = re.compile(r"</?pasted_content\b[^<>]*>")  # Claude Code's tags around a paste, which is the user's own
_REMINDER = re.compile(r"<system-reminder>.*?(</system-reminder>|\Z)", re.DOTALL)


class Role(StrEnum):
    """The author of a message."""

    USER = "user"
    ASSISTANT = "assistant"
    SUMMARY = "summary"  # the agent's summary of all earlier messages, from a compaction


class Message(NamedTuple):
    """One text of a conversation."""

    role: Role
    text: str


class Kept(NamedTuple):
    """A record of the user that stays behind."""

    kind: str
    text: str = ""


def messages_of(role: Role, texts: Iterable[str]) -> list[Message]:
    """Return the texts as messages, without control characters and without what a program has added."""
    plain = (_CONTROLS.sub("", text) for text in texts)
    if role is not Role.ASSISTANT:
        plain = (_PASTE.sub("", _REMINDER.sub("", text)) for text in plain if not is_added(text))
    return [Message(role, _shortened(text.strip())) for text in plain if text.strip()]


def is_added(text: str) -> bool:
    """Return True if a text in the user's role seems to be a program's."""
    text = _REMINDER.sub("", _CONTROLS.sub("", text)).lstrip()
    return bool(_ADDED.match(text)) and not _PASTE.match(text)


def kept_of(content: object) -> list[Kept]:
    """Return the parts of a prompt that `messages_of` and `texts_of` leave out, other than zenmesh's own notes."""
    added = (text for text in texts_of(content) if is_added(text) and not text.startswith("<zenmesh-note>"))
    kinds = (
        [str(one.get("type")).lower() for one in content if isinstance(one, dict)]
        if isinstance(content, list)
        else []
    )
    files = [Kept(IMAGE if "image" in kind else "an attachment") for kind in kinds if kind != "text"]
    return [*(Kept("text in a program's tags", text) for text in added), *files]


def texts_of(content: object) -> list[str]:
    """Return the texts of a message's content, which is one text or a list of blocks."""
    match content:
        case str():
            return [content]
        case list():
            blocks = (block for block in content if isinstance(block, dict) and block.get("type") in ("text", "Text"))
            return [text for block in blocks if isinstance(text := block.get("text"), str)]
    return []


def note(text: str) -> Message:
    """Return a message from zenmesh to the agent. Its tag keeps it out of the next hand-over."""
    return Message(Role.USER, f"<zenmesh-note>{text}</zenmesh-note>")


def newest(messages: Sequence[Message]) -> tuple[list[Message], int]:
    """Return the newest messages that fit, and the number of older ones.

    A summary may quote whatever the agent has read. So one is taken only if it stands for messages that are missing.
    """
    room, start = MAX_TEXT, len(messages)
    while start and (room := room - len(messages[start - 1].text) * _is_said(messages[start - 1])) >= 0:
        start -= 1
    older = sum(map(_is_said, messages[:start]))
    summaries = [at for at, message in enumerate(messages) if not _is_said(message)]
    needed = None
    if summaries and (older or summaries[0] == 0):
        needed = next((at for at in summaries if at >= start), summaries[-1])
    return [one for at, one in enumerate(messages) if at == needed or (at >= start and _is_said(one))], older


def _is_said(message: Message) -> bool:
    return message.role is not Role.SUMMARY


def _shortened(text: str) -> str:
    """Cut the middle out of a long text. The cut splits no word, because half a secret would not be recognized."""
    if len(text) <= MAX_MESSAGE:
        return text
    head, tail = text[: MAX_MESSAGE // 2].rsplit(maxsplit=1)[:-1], text[-MAX_MESSAGE // 4 :].split(maxsplit=1)[1:]
    return "\n".join([*head, CUT, *tail])
