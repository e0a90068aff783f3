"""A node's orders to run its owner's notify command, and the report that the owner has set one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from wire.text import clean
from zenmesh.codes import plain

Occasion = Literal["turn", "question", "approval", "plan", "review", "decision", "vote", "test"]
PLACEHOLDERS = ("{title}", "{message}")


class Notify(msgspec.Struct, frozen=True, kw_only=True):
    """Tell the owner that something has ended or waits. This order has no answer.

    `title` and `message` become arguments of a program, and a desktop may read them as markup. So they begin with
    zenmesh's own words, and hold no text of another swarm or of an agent, apart from checked names.
    """

    title: str
    message: str
    document: bytes  # JSON text, for the program's input

    def arguments(self, command: Sequence[str]) -> list[str]:
        """Fill in the words that are placeholders. Parts of words stay, since a word may be a shell's script."""
        texts = dict(zip(PLACEHOLDERS, (self.title, self.message), strict=True))
        return [texts.get(word, word) for word in command]


class NotifyConfigured(msgspec.Struct, frozen=True):
    """The node now has a notify command, or has none."""

    notifies: bool


def notification(event: Occasion, title: str, message: str, details: Mapping[str, object]) -> Notify:
    """Return the order for an event. `details` is the row of its task, plan or review."""
    title, message = clean(f"zenmesh: {title}"), clean(message)
    document = msgspec.json.encode({**details, "event": event, "title": title, "message": message}, enc_hook=plain)
    return Notify(title=title, message=message, document=document)
