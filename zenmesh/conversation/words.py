"""A message for the agent, on its way from a command or from the keyboard to the conversation."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from zenmesh.client.target import StrPath
from zenmesh.client.task import Task
from zenmesh.conversation.conversation import Conversation


@dataclass(frozen=True, slots=True)
class Words:
    """The text of a command may quote others. So only a text that `is_typed` can name files to attach."""

    text: str
    is_typed: bool = False

    def send(self, conversation: Conversation, attach: Sequence[StrPath] = (), plan: bool = False) -> Task:
        """Raises ZenmeshError."""
        return conversation.send(self.text, attach=attach, plan=plan)
