"""The instruction to run the operator's notify command, and the runtime's notice that one is configured."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from wire.text import clean
from zenmesh.codes import plain

Occasion = Literal["turn", "question", "approval", "plan", "review", "decision", "vote", "test"]
PLACEHOLDERS = ("{title}", "{message}")


class Notify(msgspec.Struct, frozen=True, kw_only=True):
    """An order to notify the owner that something has ended or needs attention. It has no reply.

    `title` and `message` become a program's arguments, and a desktop may interpret them as markup. They therefore
    begin with text written by zenmesh, and contain no text from another swarm or an agent, except validated names.
    """

    title: str
    message: str
    document: bytes  # JSON text for the program's standard input

    def arguments(self, command: Sequence[str]) -> list[str]:
        """Return `command` with its placeholders replaced by the title and the message.

        Only an argument that is exactly a placeholder is replaced. A placeholder inside a longer argument is left
        alone, because that argument may be a shell script.
        """
        texts = dict(zip(PLACEHOLDERS, (self.title, self.message), strict=True))
        return [texts.get(word, word) for word in command]


class NotifyConfigured(msgspec.Struct, frozen=True):
    """Reports whether the node now has a notify command."""

    notifies: bool


def notification(event: Occasion, title: str, message: str, details: Mapping[str, object]) -> Notify:
    """Build the `Notify` order for an event. `details` is the API result row of the event's task, plan or review."""
    title, message = clean(f"zenmesh: {title}"), clean(message)
    document = msgspec.json.encode({**details, "event": event, "title": title, "message": message}, enc_hook=plain)
    return Notify(title=title, message=message, document=document)
