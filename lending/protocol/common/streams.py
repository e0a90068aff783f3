"""A run's stream: the values that its agent writes, as one line of JSON each.

An empty line means that the agent has started the task again in a new process. A stream is small enough for its
lender to keep all of it, and to repeat it in the run's result. The other messages only deliver it sooner, so losing
them loses nothing.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from zenmesh.agent_contract import MAX_STREAM as MAX_STREAM
from zenmesh.agent_contract import MAX_WRITE as MAX_WRITE
from zenmesh.common.nesting import check_nesting

StreamData = Annotated[bytes, Meta(max_length=MAX_STREAM)]


class Written(msgspec.Struct, frozen=True, array_like=True):
    """Whole lines of a run's stream.

    `id` is random. It changes when the run moves to another lender, and when the agent restarts its stream.
    """

    id: Annotated[int, Meta(ge=0, le=(1 << 48) - 1)]
    data: StreamData


def check_lines(data: bytes) -> None:
    """Raise ValueError unless `data` consists of whole lines that are empty or can be embedded in an API response."""
    *lines, rest = data.split(b"\n")
    if rest:
        raise ValueError("its last line is incomplete")
    for line in filter(None, lines):
        if len(line) > MAX_WRITE:
            raise ValueError(f"a value exceeds the limit of {MAX_WRITE >> 10} KiB")
        try:
            msgspec.json.decode(line.decode())
        except (msgspec.MsgspecError, RecursionError) as error:
            raise ValueError(str(error)) from None
        check_nesting(line)
