"""The sequences of requests with which a lender stores and reads a large step (see `messages/large_steps.py`).

Each transfer has one request open at a time, so it never queues more than one part ahead of other tasks' messages.
"""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.effects.agent_io import MAX_STEP_VALUE, StepResult
from lending.protocol.messages.large_steps import PART_BYTES, PARTS_MISSING, Reference, parse_reference, reference_to
from lending.protocol.messages.step_messages import StepAnswer, StepPart, StepRequest, StoredStep

DAMAGED = "the borrower's copy of the result is incomplete or damaged"


class Upload:
    """Sends the parts of a result, and then the step with its reference."""

    def __init__(self, request: StepRequest, result: StepResult) -> None:
        reference = reference_to(result.value)
        self.size, self._digest, self._value = reference.size, reference.digest, result.value
        self._last = replace(request, result=replace(result, value=reference.value))
        self._offset = 0

    def message(self, number: int) -> StepPart | StepRequest:
        """Return the next request."""
        last, offset = self._last, self._offset
        if offset >= self.size:
            return replace(last, number=number)
        data = self._value[offset : offset + PART_BYTES]
        return StepPart(last.run, number, last.name, last.once, self._digest, offset // PART_BYTES, data)

    def advance(self, answer: StepAnswer) -> StepAnswer | None:
        """Handle the answer to `message`. Return the answer for the agent, or None if another request follows."""
        if answer.error == PARTS_MISSING:
            self._offset = 0
        elif answer.error or self._offset >= self.size:
            return answer
        else:
            self._offset += PART_BYTES
        return None


class Download:
    """Looks up the parts of the result that an answer refers to."""

    def __init__(self, request: StepRequest, answer: StepAnswer, stored: StoredStep, reference: Reference) -> None:
        self.size = reference.size
        self._request, self._answer, self._stored, self._reference = request, answer, stored, reference
        self._parts: list[bytes] = []

    def message(self, number: int) -> StepRequest:
        """Return the next request."""
        return StepRequest(
            self._request.run, number, self._reference.part_names[len(self._parts)], self._request.once
        )

    def advance(self, answer: StepAnswer) -> StepAnswer | None:
        """Handle the answer to `message`. Return the answer for the agent, or None if another request follows."""
        if answer.stored is None or len(answer.stored.result.value) > PART_BYTES:
            return replace(answer, stored=None, error=answer.error or DAMAGED)
        self._parts.append(answer.stored.result.value)
        if len(self._parts) * PART_BYTES < self.size:
            return None
        if reference_to(value := b"".join(self._parts)) != self._reference:
            return replace(answer, stored=None, error=DAMAGED)
        return replace(self._answer, stored=replace(self._stored, result=replace(self._stored.result, value=value)))


def start_upload(request: StepRequest) -> Upload | None:
    """Return an upload if the request's result is too large for STEP."""
    return Upload(request, request.result) if request.result and request.result.size > MAX_STEP_VALUE else None


def start_download(request: StepRequest, answer: StepAnswer) -> Download | None:
    """Return a download if the answer contains a reference instead of a result."""
    if answer.stored is None or (reference := parse_reference(answer.stored.result.value)) is None:
        return None
    return Download(request, answer, answer.stored, reference)
