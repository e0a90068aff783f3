"""The messages that carry the streams of many runs together, because a message costs far more than a token."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from lending.protocol.common.streams import StreamData
from lending.protocol.messages.task_messages import OutputAck, Run, TaskOutput
from mesh.protocol.messages import Natural

MAX_PARTS = 1000


class StreamPart(Struct, frozen=True, array_like=True):
    """Means the same as a TASK_OUTPUT with these fields."""

    run: Run
    stream: Natural
    first: Natural
    written: StreamData

    def as_output(self) -> TaskOutput:
        return TaskOutput(self.run, self.stream, self.first, (), self.written)


class StreamParts(Struct, frozen=True, array_like=True):
    """The body of STREAM_PARTS."""

    parts: Annotated[tuple[StreamPart, ...], Meta(max_length=MAX_PARTS)]


class StreamAcks(Struct, frozen=True, array_like=True):
    """The body of STREAM_ACKS, which answers STREAM_PARTS."""

    acks: Annotated[tuple[OutputAck, ...], Meta(max_length=MAX_PARTS)]
