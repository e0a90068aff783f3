"""Describes what the chat is waiting for: a local operation, the node, a lender, or a step of the current turn."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from frontends.coding.chat.talk import ChatController
from frontends.coding.chat.transcript import Transcript
from lending.protocol.messages.fixed_texts import FETCHING_FILES
from zenmesh.codes import Code
from zenmesh.common.times import time_text

if TYPE_CHECKING:
    from zenmesh.results import TaskInfo

_FETCHING = re.compile(re.escape(FETCHING_FILES) + r"(?:: (100|[0-9]{1,2})%)?")


class Wait(NamedTuple):
    """Something that the chat is waiting for.

    `why` is the reason, which may be long and may come from another swarm. `share` is the progress, from 0 to 1.
    """

    text: str
    since: float
    why: str = ""
    share: float | None = None
    is_turn: bool = True  # whether Esc interrupts it


def wait_of(talk: ChatController) -> Wait | None:
    """Return the current wait, or None if the chat is idle."""
    view, follower = talk.view, talk.follower
    turn, transcript = follower.turn, follower.transcript
    if follower.saves_since is not None:  # the user's next turn or command waits for this too
        return Wait("Waiting for the agent to save its work", follower.saves_since, is_turn=False)
    if view.activity is not None:
        done, total = view.transfer.done, view.transfer.total
        amount = f": {done / 1e6:,.1f} of {total / 1e6:,.1f} MB" * bool(total)
        share = done / total if total else None
        return Wait(view.activity.text + amount, view.activity.since, share=share, is_turn=False)
    if follower.compares_since:  # it takes seconds in a large repository
        return Wait("Comparing the agent's work with your files", follower.compares_since[0], is_turn=False)
    if turn is None or transcript is None or turn["ended_ms"]:
        return None
    if follower.offline:
        return Wait("Waiting for your node, which is not responding", turn["submitted_ms"] / 1000, is_turn=False)
    return wait_of_turn(turn, transcript)


def wait_of_turn(turn: TaskInfo, transcript: Transcript) -> Wait:
    """Return what an unfinished turn is waiting for."""
    since, reason, lender = turn["submitted_ms"] / 1000, turn["reason"] or "", turn["swarm"]
    if turn["state"] == "QUEUED":
        expected = (
            f": an agent will be free by {time_text(at_ms)} at the latest"
            if (at_ms := turn.get("expected_ms"))
            else ""
        )
        if turn.get("reason_code") == Code.BAD_KEY:
            reason += f". If you are the lender, replace the key (`zenmesh lend {turn['type']}` shows where it is)"
        return Wait(f"Waiting for an agent{expected}", since, reason)
    if fetching := _FETCHING.fullmatch(turn["note"] or ""):
        return Wait(f"Sending your files to {lender}", since, reason, int(fetching[1] or 0) / 100)
    if awaited := transcript.waits_for():
        return Wait(awaited.capitalize(), since)
    if not transcript.has_begun:
        return Wait(f"Starting the agent at {lender}", since, reason)
    return Wait("Working", since, turn["note"])
