"""The adapter's view of the borrower during one task: settings, queued messages and replies."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from lending.protocol.common.agent_options import AgentOptions
from lending.protocol.effects.agent_io import Reply


class Message(msgspec.Struct, frozen=True):
    """A message for the agent. Messages from the adapter itself have an empty ID."""

    id: str
    text: str
    attachments: tuple[str, ...] = ()
    is_reply: bool = False  # True if the event `answered` has already shown this message


class Borrower:
    """The borrower's settings and messages for one task.

    `on_planning` is a callback that reports to the node whether the agent is in plan mode. In plan mode, the agent
    may change files only after a plan is approved.
    """

    def __init__(self, order: Mapping[str, Any], on_planning: Callable[[bool], None] = lambda _: None) -> None:
        self.model: str = order.get("model", "")
        self.effort: str = order.get("effort", "")
        self.plan: bool = order.get("plan", False)
        self.attachments: list[str] = order.get("attachments", [])
        self.personal: str = order.get("personal", "")  # identifies the version of the borrower's personal files
        self.links: Mapping[str, str] = order.get("links", {})  # maps paths in the agent's home to the personal files
        self.options = msgspec.convert(order.get("options", {}), AgentOptions)
        self.attended: bool = order.get("attended", False)
        # Earlier prompts that the agent may have missed; each has the ID of its task.
        self.unheard = [msgspec.convert(one, Message) for one in order.get("unheard", ())]
        # If set, the agent is not invoked and the turn ends with this answer.
        self.answer: str = order.get("answer", "")
        self.on_planning = on_planning
        self.waiting: list[Message] = []  # messages that the agent has not received yet
        self.approval = ""  # the ID of the borrower's last reply, if it approves a plan and came as a message
        self._seen: set[str] = set()
        self._replies: dict[str, Reply | None] = {}  # keyed by the ID of an open question
        self._changed = asyncio.Event()
        for words in order.get("words", ()):
            self.tell({"words": words})

    def tell(self, order: Mapping[str, Any]) -> None:
        """Handle a `tell` line from the node. It contains an update from the borrower, such as a message or reply.

        A reply to the agent's question arrives twice: as a structured reply and as a plain message. The plain message
        is used only if the agent is no longer waiting for the reply.
        """
        if "reply" in order:
            self.approval = ""
        if (approves := order.get("words", {}).get("approves")) is not None:
            self.approval = order["words"]["id"] if approves else ""
        if "words" in order and (words := msgspec.convert(order["words"], Message)).id not in self._seen:
            self._seen.add(words.id)
            self.waiting.append(words)
        if "reply" in order and (id_ := order["reply"]["id"]) in self._replies and id_ not in self._seen:
            self._seen.add(id_)
            reply = Reply(**order["reply"])
            self._replies[id_] = msgspec.convert(msgspec.structs.astuple(reply), Reply)  # its lists become tuples
        self.attended = order.get("attended", self.attended)
        self.notify()

    async def reply_to(self, id_: str) -> Reply | None:
        """Wait for the borrower's reply to the question or plan with this ID.

        Return None if the task is unattended, which means that nobody is available to reply.
        """
        self._replies[id_] = None
        try:
            await self.until(lambda: self._replies[id_] or not self.attended)
            return self._replies[id_]
        finally:
            del self._replies[id_]

    def notify(self) -> None:
        """Wake all waiters to check their conditions."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def until(self, condition: Callable[[], object]) -> None:
        """Return once `condition` is true."""
        while not condition():
            await self._changed.wait()
