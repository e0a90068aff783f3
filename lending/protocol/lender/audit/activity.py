"""Stores what each run in the lender's history did: its commands, changed files and questions.

This activity is appended in separate records rather than stored in the run's history entry, because that entry is
rewritten after each model request.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence

from msgspec import Struct

from lending.protocol.common.task_events import escaped
from lending.protocol.effects.agent_io import MAX_RECORDED
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.types import MIB

COMMANDS, FILES, QUESTION = "commands", "files", "question"
MAX_TEXT = 1000  # characters of a command or a path
MAX_KEPT = 4 * MIB  # for each borrower; beyond it, the oldest runs keep only their counts
_OVERHEAD = 64  # the memory overhead of each stored text


class Texts(Struct, frozen=True, array_like=True):
    """A part of a run's commands or files; the body of a LENT_ACTIVITY record."""

    swarm: bytes
    entry: Natural
    kind: str
    first: Natural  # the offset of `texts` in their list, which makes replaying a record idempotent
    texts: tuple[str, ...]


class Activity:
    """Stores each borrower's activity lists, by entry number and kind."""

    def __init__(self) -> None:
        self._lists: defaultdict[bytes, dict[int, dict[str, list[str]]]] = defaultdict(dict)
        self._sizes = Counter[bytes]()

    def records(self) -> list[tuple[RecordKind, bytes]]:
        return [
            (RecordKind.LENT_ACTIVITY, cbor.encode_struct(Texts(swarm, entry, kind, 0, tuple(texts))))
            for swarm, entries in self._lists.items()
            for entry, lists in entries.items()
            for kind, texts in lists.items()
        ]

    def of(self, swarm: bytes, entry: int, kind: str) -> Sequence[str]:
        return self._lists[swarm].get(entry, {}).get(kind, ())

    def add(self, swarm: bytes, entry: int, kind: str, texts: Sequence[str], out: Outbox) -> None:
        first = len(self.of(swarm, entry, kind))
        if fitting := tuple(map(_fitted, texts[: MAX_RECORDED - first])):
            self.keep(part := Texts(swarm, entry, kind, first, fitting))
            out.persist(RecordKind.LENT_ACTIVITY, cbor.encode_struct(part))

    def keep(self, part: Texts) -> None:
        if part.first != len(self.of(part.swarm, part.entry, part.kind)):
            return
        entries = self._lists[part.swarm]
        entries.setdefault(part.entry, {}).setdefault(part.kind, []).extend(part.texts)
        self._sizes[part.swarm] += _size(part.texts)
        while self._sizes[part.swarm] > MAX_KEPT:
            self.forget(part.swarm, min(entries))

    def forget(self, swarm: bytes, entry: int) -> None:
        self._sizes[swarm] -= sum(map(_size, self._lists[swarm].pop(entry, {}).values()))


def in_parts(text: str) -> list[str]:
    """Split a text into parts that are short enough not to be truncated."""
    text = escaped(text)
    return [text[start : start + MAX_TEXT] for start in range(0, len(text), MAX_TEXT)]


def _size(texts: Sequence[str]) -> int:
    return sum(len(text) + _OVERHEAD for text in texts)


def _fitted(text: str) -> str:
    """Shorten a long text by removing its middle.

    Both ends are kept because a long command often begins by writing a file and ends by running that file.
    """
    text, half = escaped(text), MAX_TEXT // 2
    return text if len(text) <= MAX_TEXT else f"{text[:half]}‹{len(text) - MAX_TEXT:,} more characters›{text[-half:]}"
