"""The messages with which a run stores the result of a step at its borrower, and reads it in a later attempt."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from lending.protocol.effects.agent_io import StepQuestion, StepResult, SubtaskRequest
from lending.protocol.messages.large_steps import MAX_PARTS, PART_BYTES
from lending.protocol.messages.task_messages import EffectKey, Run, Sentence
from mesh.protocol.messages import Bytes32, Natural
from wire.ids import sha256


def state_digest(state: bytes) -> bytes:
    """Return the hash that identifies a session's state."""
    return sha256(state)[:16]


class StepPart(Struct, frozen=True, array_like=True):
    """The body of STEP_PART, which stores one part of a large result. The response is STEP_ANSWER."""

    run: Run
    number: Natural  # as in `StepRequest`
    name: EffectKey  # of the step
    once: bool
    digest: Bytes32  # the SHA-256 hash of the whole result
    index: Annotated[int, Meta(ge=0, le=MAX_PARTS - 1)]
    data: Annotated[bytes, Meta(max_length=PART_BYTES)]


class StoredStep(Struct, frozen=True, array_like=True):
    """A step as its borrower stores it."""

    result: StepResult
    index: Natural  # the task's `StepAnswer.count` before this step was stored
    at_ms: Natural  # when the borrower stored it


class StepRequest(Struct, frozen=True, array_like=True):
    """The body of STEP, which stores `result` under `name`. Without `result`, it only looks the step up."""

    run: Run
    number: Natural  # the same in a retransmission
    name: EffectKey
    once: bool = False  # the step is the once-only effect `name`, and storing its result completes the effect
    result: StepResult | None = None
    subtask: SubtaskRequest | None = None  # a subtask computes the result
    question: StepQuestion | None = None  # in a lookup: if the step has no result, the borrower asks its user
    # The ID and the size of the run's stream. The borrower ignores the request until that much has arrived.
    stream: Natural = 0
    written: Natural = 0


class StepAnswer(Struct, frozen=True, array_like=True):
    """Answers STEP, after the step has been persisted."""

    run: Run
    number: Natural
    stored: StoredStep | None = None  # omitted if there is none, or if it has the result that the request carried
    count: Annotated[int, Meta(ge=0, le=1 << 32)] = 0  # the task's stored steps, excluding once-only steps
    error: Sentence = ""  # why the result was not stored
    refused: bool = False  # the sender does not hold the task, so nothing was read or stored
    subtask: Annotated[str, Meta(max_length=32)] = ""  # the ID of the step's subtask, unless it has ended
    no_history: bool = False  # the worker must not begin a history. Only 0.11 sets this
