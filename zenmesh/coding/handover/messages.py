"""Conversation messages, the only data that is transferred between two agents."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple

MAX_TEXT = 200_000  # characters of all messages: about 50,000 tokens, so the agent has room left to work
MAX_MESSAGE = MAX_TEXT // 4
CUT = "[the middle of this long message was omitted]"
IMAGE, TAKEN_BACK, FORM = "an image", "a prompt that you rewound", "a reply to a question or a tool call"

_CONTROLS = re.compile("[\0-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff\U000e0000-\U000e007f]")
# Both agents insert their own text into user messages, in tags such as <bash-stdout> or <environment_context>.
_ADDED = re.compile(r"\s*(<[a-z]+[-_][\w-]*[ >]|<(\w+)[ >].*</\2>\s*\Z)", re.DOTALL)
_PASTE = re.compile(r"</?pasted_content\b[^<>]*>")  # Claude Code's tags around text that the user pasted
_REMINDER = re.compile(r"<system-reminder>.*?(</system-reminder>|\Z)", re.DOTALL)


class Role(StrEnum):
    """The author of a message."""

    USER = "user"
    ASSISTANT = "assistant"
    SUMMARY = "summary"  # the agent's summary of all earlier messages, from a compaction


class Message(NamedTuple):
    """One message in a conversation: its author's `role` and its `text`."""

    role: Role
    text: str


class OmittedEntry(NamedTuple):
    """A part of a user's message, such as an attachment, that is left out when a conversation is transferred."""

    kind: str
    text: str = ""


def messages_of(role: Role, texts: Iterable[str]) -> list[Message]:
    """Convert texts to messages, removing control characters and text inserted by the agent program."""
    plain = (_CONTROLS.sub("", text) for text in texts)
    if role is not Role.ASSISTANT:
        plain = (_PASTE.sub("", _REMINDER.sub("", text)) for text in plain if not is_added(text))
    return [Message(role, _shortened(text.strip())) for text in plain if text.strip()]


def is_added(text: str) -> bool:
    """Return True if a message with the user role appears to come from the coding agent itself, not the user."""
    text = _REMINDER.sub("", _CONTROLS.sub("", text)).lstrip()
    return bool(_ADDED.match(text)) and not _PASTE.match(text)


def kept_of(content: object) -> list[OmittedEntry]:
    """List the parts of a prompt that are left out when a conversation is transferred to another agent.

    These are attachments, and text that the coding agent inserted into the prompt. Text that zenmesh inserted is not
    listed.
    """
    added = (text for text in texts_of(content) if is_added(text) and not text.startswith("<zenmesh-note>"))
    kinds = (
        [str(one.get("type")).lower() for one in content if isinstance(one, dict)]
        if isinstance(content, list)
        else []
    )
    files = [OmittedEntry(IMAGE if "image" in kind else "an attachment") for kind in kinds if kind != "text"]
    return [*(OmittedEntry("text that the agent inserted in its own markup tags", text) for text in added), *files]


def texts_of(content: object) -> list[str]:
    """Return the text parts of a message's content, which is either a string or a list of blocks."""
    match content:
        case str():
            return [content]
        case list():
            blocks = (block for block in content if isinstance(block, dict) and block.get("type") in ("text", "Text"))
            return [text for block in blocks if isinstance(text := block.get("text"), str)]
    return []


def note(text: str) -> Message:
    """Return a message from zenmesh to the agent.

    It is wrapped in a tag, so that later imports and exports can recognize and skip it.
    """
    return Message(Role.USER, f"<zenmesh-note>{text}</zenmesh-note>")


def newest(messages: Sequence[Message]) -> tuple[list[Message], int]:
    """Return the newest messages that fit the size limit, and the number of older messages that were omitted.

    When an agent compacts its context, it writes a summary that may quote anything it has read, including secrets.
    Such a summary is therefore included only if some of the summarized messages are missing from the returned list.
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
    """Shorten a long text by removing its middle.

    Words are never split, because half of a secret could not be masked.
    """
    if len(text) <= MAX_MESSAGE:
        return text
    head, tail = text[: MAX_MESSAGE // 2].rsplit(maxsplit=1)[:-1], text[-MAX_MESSAGE // 4 :].split(maxsplit=1)[1:]
    return "\n".join([*head, CUT, *tail])
