"""What the borrower must know about the shared memory to postpone or repeat a task's write."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from mesh.protocol.commands import Operation
from wire.time import Instant


class WriteRules(NamedTuple):
    """The methods of `SharedMemory` with the same names."""

    is_paused: Callable[[Instant], bool]
    repetition_of: Callable[[Operation], Operation]


ALWAYS_WRITE = WriteRules(lambda now: False, lambda operation: operation)
