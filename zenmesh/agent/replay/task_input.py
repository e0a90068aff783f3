"""A task's input, and the warning for a function that has run with a default value instead of it."""

from __future__ import annotations

from typing import Any

from zenmesh.agent.replay.events import INPUT_READ, Entry
from zenmesh.agent.replay.replay import Replay
from zenmesh.codes import Code, Coded


class TaskInput:
    """Remembers whether the function has read `Task.input`."""

    def __init__(self, replay: Replay, value: Any) -> None:
        self.value = value
        self.parameter = ""  # the function's second parameter, if that has a default value
        self._replay = replay
        self._was_read = False

    @property
    def is_ignored(self) -> bool:
        was_read = self._was_read or self._replay.history.has_read_input
        return bool(self.parameter) and not was_read and self.value not in (None, "", {})

    def read(self) -> Any:
        replay = self._replay
        if self.is_ignored and replay.turns.count_open():  # a replay may skip the step that reads it
            replay.when_loaded(lambda: replay.store.note(Entry(INPUT_READ)))
        self._was_read = True
        return self.value

    def check_read(self) -> None:
        """Call this when the function has returned."""
        if self.is_ignored and not self._replay.is_cleanup:
            text = (
                f"the task's input was never read: the parameter {self.parameter!r} has a default value, so it does"
                " not receive the input. To make the input optional, remove the default and allow None, as in"
                f" `{self.parameter}: T | None`"
            )
            self._replay.warn(Coded(Code.INPUT_IGNORED, text))
