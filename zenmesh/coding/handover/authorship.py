"""Distinguish the user's real messages from those that a lender's history merely attributes to the user.

An agent treats user messages as permission to act. An exported message therefore keeps the user role only if it can
be verified locally. It must match either a prompt that the node has stored, or the recorded hash of a message that
was imported into the conversation.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from zenmesh.coding.handover.messages import Message, Role, messages_of
from zenmesh.files.borrower import origins

QUOTED = "[The lender's history lists this as a prompt, but it could not be verified that the user wrote it:]"

_OFFICIAL = re.compile(r"<(?=/?\s*(system-reminder|zenmesh-note))", re.IGNORECASE)


def remember(conversation: str, messages: Iterable[tuple[str, str]]) -> None:
    """Record the hashes of the user's messages in an imported conversation."""
    hashes = " ".join(_hash(text) for role, text in messages if role == Role.USER)
    origins.write_note(_note(conversation), hashes.encode())


def forget(conversation: str) -> list[str]:
    """Delete the stored hashes of a conversation's messages. Return a list of warnings, empty on success.

    The hashes must not outlive the conversation, because anyone who reads them could verify a guess at a prompt.
    """
    try:
        _note(conversation).unlink(missing_ok=True)
    except OSError as error:
        return [
            f"failed to delete {error.filename}, which contains hashes of the conversation's first prompts:"
            f" {error.strerror}"
        ]
    return []


def verified(conversation: str, messages: Iterable[Message], prompts: Collection[str]) -> list[Message]:
    """Return the messages from a lender's history, without trusting the lender's claim that the user wrote them.

    A user message keeps its role only if it matches one of `prompts` or a message that was imported into the
    conversation. Any other user message becomes an assistant message that quotes the text.
    """
    handed_over: set[str] = set()
    with suppress(OSError):
        handed_over.update(_note(conversation).read_text(errors="replace").split())
    sent = sorted((text for _, text in messages_of(Role.USER, prompts)), key=len, reverse=True)

    def checked(role: Role, text: str) -> Message:
        if role is Role.USER:
            if _hash(text) in handed_over:
                return Message(role, text)
            for prompt in sent:
                if text == prompt or text.endswith(f"\n\n{prompt}"):  # after notes about the lender's workspace
                    return Message(role, prompt)
            role, text = Role.ASSISTANT, f"{QUOTED}\n{text}"
        return Message(role, _OFFICIAL.sub("&lt;", text))

    return [checked(*message) for message in messages]


def _note(conversation: str) -> Path:
    return origins.state_directory() / "handed-over" / _hash(conversation)


def _hash(text: str) -> str:
    return sha256(text.encode(errors="replace")).hexdigest()[:32]
