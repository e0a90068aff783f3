"""Sends the values of `Task.write` to the node, and records which step wrote each value."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from zenmesh.agent.common.variables import setting
from zenmesh.agent.errors import Failed, unstored
from zenmesh.agent_contract import exceeded_limit
from zenmesh.forking import new_lock

_encode = json.JSONEncoder(ensure_ascii=False).encode


class _Write(NamedTuple):
    value: object
    size: int
    recordings: tuple[Recording, ...]

    @property
    def is_withdrawn(self) -> bool:
        return any(recording.is_withdrawn for recording in self.recordings)


class Recording:
    """The values that one use of a step has written."""

    def __init__(self) -> None:
        self.is_withdrawn = False
        self.writes: list[_Write] = []

    @property
    def values(self) -> list[object]:
        return [write.value for write in self.writes if not write.is_withdrawn]


_RECORDINGS: ContextVar[tuple[Recording, ...]] = ContextVar("zenmesh_writes", default=())


@contextmanager
def recording_writes() -> Iterator[Recording]:
    """Collect the values that the block passes to `Task.write`."""
    with setting(_RECORDINGS, (*_RECORDINGS.get(), recording := Recording())):
        yield recording


class Stream:
    """The stream of one attempt. `send` writes a message about its task to the node."""

    def __init__(self, send: Callable[..., None]) -> None:
        self._send = send
        self._lock = new_lock()
        self._writes: list[_Write] = []
        self._size = 0

    def write(self, data: object) -> None:
        """Append JSON data. Raises `Failed` past a limit."""
        write = _Write(data, len(_encode(data).encode()), _RECORDINGS.get())
        with self._lock:
            if write.is_withdrawn:  # it comes from a thread that its step has abandoned
                return
            if error := exceeded_limit(write.size, self._size):
                raise unstored(Failed(error))
            for recording in write.recordings:
                recording.writes.append(write)
            self._append(write)

    def withdraw(self, recording: Recording) -> None:
        """Remove what a failed step has written, by starting the stream again without it."""
        with self._lock:
            has_values, recording.is_withdrawn = bool(recording.values), True
            if has_values:
                remaining = [write for write in self._writes if not write.is_withdrawn]
                self._writes, self._size = [], 0
                self._send("restart_stream")
                for write in remaining:
                    self._append(write)

    def _append(self, write: _Write) -> None:
        self._writes.append(write)
        self._size += write.size + 1
        self._send("write", value=write.value)
