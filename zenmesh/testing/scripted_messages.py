"""The messages that a test sends to a worker. Each arrives when the worker is waiting for it."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence

from zenmesh.agent_contract import parse_message_step
from zenmesh.errors import UsageError

Messages = Mapping[str, Sequence[object]]

NO_MESSAGE = object()


class ScriptedMessages:
    """What is left of the `messages` argument of `run_worker`. A wait is identified by the name of its step."""

    def __init__(self, messages: Messages) -> None:
        for name, values in messages.items():
            if not isinstance(values, list | tuple):
                raise UsageError(f"messages[{name!r}] must be a list of messages")
        self._left = {name: deque(values) for name, values in messages.items()}

    def take(self, wait: str) -> object:
        """Return the next message for a wait, or `NO_MESSAGE` if there is none before the next timeout."""
        left = self._left_for(wait)
        return left.popleft() if left and not _is_timeout(left[0]) else NO_MESSAGE

    def pass_timeout(self, wait: str) -> None:
        """Note that a timeout or a named sleep has ended during a wait."""
        if (left := self._left_for(wait)) and _is_timeout(left[0]):
            left.popleft()

    def list_warnings(self) -> list[str]:
        counts = {name: sum(not _is_timeout(one) for one in left) for name, left in self._left.items()}
        return [
            f"the task has ended without receiving {count} message(s) with the name {name!r}"
            for name, count in counts.items()
            if count
        ]

    def _left_for(self, wait: str) -> deque[object] | None:
        place = parse_message_step(wait)
        return None if place is None else self._left.get(place[0])


def _is_timeout(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, TimeoutError)
