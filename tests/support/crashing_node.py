"""A node that kills itself at a crash point: the first record that matches a row of the write-ahead table.

    point = CrashPoint(directory / "point")
    Federation(directory, point.launch)      # its nodes can crash there
    point.strike("PREPARE", Moment.WRITTEN)  # only the first node that writes one dies

The node is the daemon of `zenmesh run`, but it can die just before or after the fsync of new records. It has sent
nothing that depends on them by then. The first node to match removes the file, so only one dies.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path

from bootstrap.home.home import Home
from mesh.protocol.effects import Persist, RecordKind
from mesh.storage.files import PosixFileSystem
from mesh.storage.store import Record, Store
from tests.support.stand_in import launching, stand_in
from tests.support.write_ahead import ROWS


class Moment(StrEnum):
    WRITTEN = "written, and not synced"
    DURABLE = "durable, and nothing has left"


class CrashPoint:
    """A file that names where a node must crash: a row of the write-ahead table, and a `Moment`."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.launch = launching("tests.support.crashing_node", str(file))

    def strike(self, row: str, moment: Moment) -> None:
        """Make the next node that writes a record of `row` die at `moment`."""
        draft = self._file.with_suffix(".draft")
        draft.write_text(f"{row}\n{moment}")
        draft.rename(self._file)

    @property
    def pending(self) -> bool:
        """True if no node has reached the crash point yet."""
        return self._file.exists()

    def claimed(self, records: Sequence[Record]) -> Moment | None:
        """If `records` match the crash point, remove its file and return the `Moment` to die at. Else return None."""
        try:
            row, _, moment = self._file.read_text().partition("\n")
        except FileNotFoundError:
            return None
        known = [Persist(kind=RecordKind(record.kind), body=record.body) for record in records]
        if not any(map(ROWS[row], known)):
            return None
        try:
            self._file.unlink()
        except FileNotFoundError:  # another node claimed it first
            return None
        return Moment(moment)


def _die(*arguments: object) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def doomed(crash_point: CrashPoint) -> None:
    """Make this process die at the crash point."""
    append = Store.append

    def appending(store: Store, records: Sequence[Record]) -> None:
        moment = crash_point.claimed(records)
        if moment is Moment.WRITTEN:
            PosixFileSystem.sync = _die  # type: ignore[method-assign]
        append(store, records)
        if moment is Moment.DURABLE:
            _die()

    Store.append = appending  # type: ignore[method-assign]


def change(file: str, home: Home) -> None:
    """Install the crash point in a home's node."""
    doomed(CrashPoint(Path(file)))


if __name__ == "__main__":
    stand_in(sys.argv[1:], change)
