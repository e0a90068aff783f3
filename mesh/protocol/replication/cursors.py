"""A subscriber's cursor: its position in each swarm's messages, and the text form of those positions.

    cursor    federation [. summary] [. position]…
    position  swarm-term-stamp-number
    summary   read_until~replay_until~sketch

A fleet accumulates former members without limit, so a cursor cannot list them all. Their logs rarely change, so a
*summary* lets any node derive their positions from its own copy of the logs (`mesh.protocol.replication.ring_index`).
The derived position can be wrong, for example if a machine returns with messages that it published while it was cut
off. The summary's sketch detects this, and recovers the real position.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from mesh.protocol.replication.position_sketch import Position, PositionSketch

_POSITION = re.compile(r"([0-9a-f]{16})-([0-9a-f]{1,16})-([0-9a-f]{1,16})-([0-9a-f]{1,16})")
_SUMMARY = re.compile(r"([0-9a-f]{1,16})~([0-9a-f]{1,16})~([\w-]+)", re.ASCII)
BEGINNING = Position()


class Summary(NamedTuple):
    """Describes the positions that a cursor does not list."""

    read_until: int  # chunks with a timestamp up to this one have been read
    replay_until: int  # other swarms start at their oldest retained chunk, if its timestamp is at most this one
    sketch: PositionSketch  # of all unlisted positions, except those at the beginning


def short_id(swarm: bytes) -> str:
    return swarm[:8].hex()


class Cursor:
    """A subscriber's position in each swarm's messages. A swarm without a position is read from the beginning."""

    def __init__(self, federation: bytes) -> None:
        self.positions: dict[str, Position] = {}  # by short ID
        self.listed: dict[str, str] = {}  # the text of each position that the summary does not cover
        self.summary: Summary | None = None
        self.next_check = 0  # consider a new summary only once more swarms than this are listed
        self._federation = federation[:4].hex()

    def __str__(self) -> str:
        summary = [f"{one.read_until:x}~{one.replay_until:x}~{one.sketch}"] if (one := self.summary) else []
        return ".".join([self._federation, *summary, *self.listed.values()])

    def load(self, text: str) -> None:
        """Set the listed positions and the summary from a cursor's text. Raises ValueError."""
        federation, *parts = text.split(".")
        if federation != self._federation:
            raise ValueError("it is damaged, or belongs to another federation")
        if parts and (found := _SUMMARY.fullmatch(parts[0])):
            try:
                self.summary = Summary(int(found[1], 16), int(found[2], 16), PositionSketch.parse(found[3]))
            except ValueError:
                raise ValueError("it is damaged") from None
            del parts[0]
        for part in parts:
            if not (found := _POSITION.fullmatch(part)):
                raise ValueError("it is damaged")
            self._list(found[1], Position(*(int(number, 16) for number in found.groups()[1:])))

    def at(self, swarm: bytes) -> Position:
        return self.positions.get(short_id(swarm), BEGINNING)

    def move(self, swarm: bytes, position: Position) -> None:
        name = short_id(swarm)
        if self.summary and name not in self.listed and name in self.positions:
            self.summary.sketch.toggle((name, self.positions[name]))
        self._list(name, position)

    def summarize(self, summary: Summary, covered: Mapping[str, Position], others: Iterable[str]) -> None:
        """Replace the summary with one of the `covered` positions, and list only the swarms in `others`."""
        listed = {name: self.positions.get(name, BEGINNING) for name in others}
        self.summary, self.positions, self.listed = summary, dict(covered), {}
        for name, position in listed.items():
            self._list(name, position)

    def _list(self, name: str, position: Position) -> None:
        self.positions[name] = position
        self.listed[name] = f"{name}-{position.term:x}-{position.stamp:x}-{position.number:x}"
