"""Bodies of the messages by which a running agent moves from one node to another.

source                                     destination
  │ MOVE_REQUEST ────────────────────────► │  may it, and is there a free place of its type and version?
  │ ◄──────────────────────── MOVE_ANSWER  │  yes: the place is reserved
  │ MOVE_COPY ───────────────────────────► │  a copy, made while the agent works on; the destination fetches it
  │ ◄───────────────────────── MOVE_COPIED │
  │ MOVE_COPY, final ────────────────────► │  the agent has stopped: what changed since
  │ ◄───────────────────────── MOVE_COPIED │  staged on disk
  │ MOVE_HANDOFF ────────────────────────► │  it is yours: durable at the source before it is sent, and repeated
  │ ◄───────────────────────── MOVE_ACTIVE │  it works here
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from mesh.protocol.messages import Bytes16, Bytes32, Natural
from mesh.protocol.work.messages import Lease, Sentence, TaskOrder


class MoveRequest(Struct, frozen=True, array_like=True):
    """Take over a run: of which task, for whom, on which lease."""

    move: Bytes16
    type: Annotated[str, Meta(min_length=1, max_length=64)]
    version: Annotated[str, Meta(max_length=64)]
    borrower: Annotated[str, Meta(min_length=1, max_length=128)]
    lease: Lease
    order: TaskOrder


class MoveAnswer(Struct, frozen=True, array_like=True):
    """Yes, on `agent`; or no, and why."""

    move: Bytes16
    agent: Annotated[str, Meta(max_length=64)]
    reason: Sentence = ""


class MoveCopy(Struct, frozen=True, array_like=True):
    """Fetch this directory. `final`: the agent has stopped, and will go on from it."""

    move: Bytes16
    root: Bytes32
    final: bool


class MoveCopied(Struct, frozen=True, array_like=True):
    """It is here and durable; or it cannot be had, and why."""

    move: Bytes16
    root: Bytes32
    error: Sentence = ""


class MoveHandoff(Struct, frozen=True, array_like=True):
    """The agent is yours from now on, at this epoch, as it stands in `root`."""

    move: Bytes16
    root: Bytes32
    epoch: Natural


class MoveActive(Struct, frozen=True, array_like=True):
    """It works here: forget it."""

    move: Bytes16


class MoveAbort(Struct, frozen=True, array_like=True):
    """The agent stays at the source."""

    move: Bytes16
    reason: Sentence
