"""Implements `conversation/waiting` in the web server, because the node cannot read the user's files."""

from __future__ import annotations

from typing import TypedDict

import msgspec

from zenmesh import Client
from zenmesh.coding.conversation.waiting import waiting
from zenmesh.results import Waiting


class GetWaiting(msgspec.Struct):
    """List the items from finished turns that need attention.

    These are changes, failures, plans, and questions that the agent answered by itself.
    """


class WaitingList(TypedDict):
    """The items from finished turns that need attention."""

    waiting: list[Waiting]
    """The items, newest conversation first."""


def answer(node: Client, body: bytes) -> WaitingList:
    """Handle a `conversation/waiting` request. This call blocks. Raises ZenmeshError."""
    return {"waiting": waiting(Client(node, reconnect_s=0, on_warning=lambda _: None))}
