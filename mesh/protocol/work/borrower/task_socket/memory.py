"""The interface through which tasks' calls reach the shared memory."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from mesh.protocol.commands import Operation
from mesh.protocol.core.service import OnCommand
from wire.time import Instant


class TaskMemory(Protocol):
    """The methods of `SharedMemory` that the borrower uses."""

    def commands(self) -> Mapping[type, OnCommand]: ...
    def is_paused(self, now: Instant) -> bool: ...
    def repetition_of(self, operation: Operation) -> Operation: ...
