"""Asks real nodes for decisions, and reads their votes from the journals, where each is saved before it is sent.

polls.ask(home, 1)          # propose, and retry until a decision arrives, even across restarts
polls.read(home)            # after each kill: assert that no vote conflicts with an earlier one
polls.check(home)           # in the end: assert that it has every acknowledged decision
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from chaos.checkers.consensus.statements import persisted_statement
from mesh.protocol.effects import Persist, RecordKind
from mesh.storage.journal import scan
from tests.support.processes import Home, patiently
from wire.errors import ZenmeshError

PATIENCE_S = 90.0


def journal(home: Home) -> list[bytes]:
    """Return the bytes of each journal segment on the node's disk."""
    return [path.read_bytes() for path in sorted((home.directory / "state").glob("journal-*.log"))]


def votes(home: Home) -> Iterator[tuple[tuple[object, ...], bytes]]:
    """Yield (slot, body) for every vote on the disk."""
    for raw in journal(home):
        for record in scan(raw, home.name).records:
            if record.kind == RecordKind.VOTE:
                kept = persisted_statement(Persist(kind=RecordKind.VOTE, body=record.body))
                assert kept is not None
                yield kept[1].slot, kept[1].body


@dataclass(slots=True)
class VoteRecords:
    """The acknowledged decisions, and each queen's vote in each slot."""

    acknowledged: list[dict[str, Any]] = field(default_factory=list)
    said: dict[tuple[object, ...], bytes] = field(default_factory=dict)

    def ask(self, home: Home, number: int) -> None:
        """Submit a proposal, and retry until the node returns a decision."""
        details = {"kind": "task", "target": f"t{number}", "priority": "high"}
        asked = {"subject": "PRIORITY_CHANGE", "action": "set_priority", "details": details, "wait": True}
        for _ in patiently(PATIENCE_S):
            try:
                self.acknowledged.append(home.call("propose", {**asked, "deadline_s": 60}))
            except (ZenmeshError, OSError):
                continue  # the node has just started, or cannot reach a quorum
            return

    def read(self, home: Home) -> None:
        """Assert that a queen never cast two votes in one slot."""
        for place, body in votes(home):
            assert self.said.setdefault((home.name, *place), body) == body, f"{home.name} said two things as {place}"

    def check(self, home: Home) -> None:
        """Assert that the node's chain has each acknowledged decision."""
        self.read(home)
        rows = {row["proposal"]: row for row in home.call("decisions")["decisions"]}
        for one in self.acknowledged:
            found = rows[one["proposal"]]
            assert (found["status"], found["height"]) == (one["status"], one["height"])
