"""Converts a task's stream to `text` and `partial` events, so that front ends show it with the task's output."""

from __future__ import annotations

from collections import deque

import msgspec

from lending.protocol.borrower.streams.log import StreamLog
from lending.protocol.common.task_events import MAX_EVENT, Pair, Partial, encode, escaped

MAX_LINES = 8000  # per call; a task keeps no more events than this
RESTARTED = "notice", "the agent has started its output again"


class StreamText:
    """Follows a `StreamLog`. Text fragments are joined into lines, and any other value is a line of JSON."""

    def __init__(self) -> None:
        self._cursor = ""
        self._begun = ""
        self._has_restarted = False  # nothing has been written since the last notice

    def skip(self, log: StreamLog, begun: str) -> None:
        """Continue at the end of a restored log, whose last line of text so far is `begun`."""
        self._cursor, self._begun = log.end, begun

    def take(self, log: StreamLog, *, final: bool) -> list[Pair]:
        """Return the events for the items that are new since the last call. If `final`, end the last line."""
        events: deque[Pair] = deque(maxlen=MAX_LINES)
        before, parts = self._cursor, [self._begun]

        def take_lines(*, end: bool) -> None:
            text = "".join(parts)
            *lines, rest = text.replace("\r\n", "\n").split("\n")
            if rest and (end or len(rest) > MAX_EVENT // 2):
                lines, rest = [*lines, rest], ""
            for line in map(escaped, lines):
                events.extend(("text", line[at : at + MAX_EVENT]) for at in range(0, len(line) or 1, MAX_EVENT))
            parts[:] = [rest]

        for item in log.read(self._cursor):
            self._cursor = item.cursor
            is_repeated, self._has_restarted = self._has_restarted, item.kind == "restart"
            if item.kind == "value" and isinstance(value := msgspec.json.decode(item.json), str):
                parts.append(value)
                continue
            take_lines(end=True)
            if item.kind == "value":
                parts.append(f"{item.json.decode()}\n")
            elif item.kind == "restart" and not is_repeated:
                events.append(RESTARTED)
        take_lines(end=final)
        self._begun = parts[0]
        if self._begun and self._cursor != before:
            events.append(encode(Partial(text=self._begun)))
        return list(events)
