"""Bodies of the messages by which a running agent moves from one node to another.

source                                     destination
  │ MOVE_REQUEST ────────────────────────► │  is it allowed, and is an agent of its type and version free?
  │ ◄──────────────────────── MOVE_ANSWER  │  yes: that agent is reserved
  │ MOVE_COPY ───────────────────────────► │  a copy, made while the agent is running; the destination fetches it
  │ ◄───────────────────────── MOVE_COPIED │
  │ MOVE_COPY, final ────────────────────► │  the agent has stopped: what changed since
  │ ◄───────────────────────── MOVE_COPIED │  staged on disk
  │ MOVE_HANDOFF ────────────────────────► │  transfers ownership: persisted before it is sent, and repeated
  │ ◄───────────────────────── MOVE_ACTIVE │  the agent is running at the destination

A conversation between two turns takes the same steps. It needs no free agent, and its first copy is the final one.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.messages.task_messages import Delay, Lease, RunToken, Sentence, TaskOrder, Trusted
from lending.protocol.schemas import SchemaHash
from mesh.protocol.messages import Bytes16, Bytes32, Natural


class MoveRequest(Struct, frozen=True, array_like=True):
    """Asks the receiver to take over a run, and identifies its task, borrower and lease."""

    move: Bytes16
    type: Annotated[str, Meta(min_length=1, max_length=64)]
    version: Annotated[str, Meta(max_length=64)]
    borrower: Annotated[str, Meta(min_length=1, max_length=128)]
    lease: Lease
    order: TaskOrder
    key: Annotated[str, Meta(max_length=128)] = ""  # the key that the agent sees
    preset: Annotated[str, Meta(max_length=64)] = ""
    dependencies: Annotated[tuple[Annotated[str, Meta(max_length=128)], ...], Meta(max_length=64)] = ()
    state: Bytes32 | None = None  # the conversation's state after its last complete turn
    idle_s: Delay = 0  # if not 0: an idle conversation, which expires after this time
    confined: bool = False  # it may quote a lender's project, so it moves only to swarms that `move_to` names
    asleep: bool = False  # the source cannot reach the borrower either
    budget_milli: Natural | None = None  # unused: the permit has the budget
    trusted: Trusted = None  # the last list that the source received from the borrower
    schema: SchemaHash = b""  # of the code that is running it

    def directories(self) -> list[bytes]:
        """Return the directories that the destination must fetch besides the copies of the running agent's state."""
        order = self.order
        return [root for root in (self.state, order.input_files, order.personal, *order.attachments) if root]


class MoveAnswer(Struct, frozen=True, array_like=True):
    """Answers a move request: accepts it and names the reserved `agent`, or refuses it with a reason."""

    move: Bytes16
    agent: Annotated[str, Meta(max_length=64)]
    reason: Sentence = ""


class MoveCopy(Struct, frozen=True, array_like=True):
    """Asks the destination to fetch a copy of the agent's state.

    If `final` is set, the agent has stopped and will resume from this copy.
    """

    move: Bytes16
    root: Bytes32
    final: bool


class MoveCopied(Struct, frozen=True, array_like=True):
    """Confirms that a copy is stored durably, or reports why it could not be fetched."""

    move: Bytes16
    root: Bytes32
    error: Sentence = ""


class MoveHandoff(Struct, frozen=True, array_like=True):
    """Transfers ownership of the agent to the receiver as of `epoch`.

    `root` is the root hash of the agent's state.
    """

    move: Bytes16
    root: Bytes32
    epoch: Natural
    usage: Usage = NO_USAGE  # of the run so far
    token: RunToken = b""


class MoveActive(Struct, frozen=True, array_like=True):
    """Confirms that the agent is running at the destination, so the source may discard its copy."""

    move: Bytes16


class MoveAbort(Struct, frozen=True, array_like=True):
    """Aborts a move. The agent stays at the source."""

    move: Bytes16
    reason: Sentence
