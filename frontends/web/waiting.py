"""The operation `conversation/waiting`. The web server answers it, since only the user's side can read her files."""

from __future__ import annotations

from typing import TypedDict

import msgspec

from zenmesh import Client
from zenmesh.conversation.waiting import waiting
from zenmesh.results import Waiting


class GetWaiting(msgspec.Struct):
    """List what ended turns leave for the user: work, failures, plans, and questions that the agent decided alone."""


class WaitingList(TypedDict):
    """The items of the newest conversation come first."""

    waiting: list[Waiting]


def answer(node: Client, body: bytes) -> WaitingList:
    """Answer `conversation/waiting`. Blocks. Raises ZenmeshError."""
    return {"waiting": waiting(Client(node, reconnect_s=0, on_warning=lambda _: None))}
