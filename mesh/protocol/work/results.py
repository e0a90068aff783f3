"""Results of other swarms' tasks, kept until their borrowers have them.

A result is sent again on each new link until the borrower acknowledges it; one that is not acknowledged at once is
written to disk for that. What is never asked for again is forgotten after seven days.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from mesh.protocol.work.files import Files
from mesh.protocol.work.messages import TaskResult
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType

WRITE_AFTER = seconds(0.1)  # a result that is not acknowledged by then
KEEP_MS = 7 * 24 * 3600 * 1000
MAX_RESULTS = 10_000


class KeptResult(Struct, frozen=True, array_like=True):
    """A result that its borrower has not acknowledged yet; the body of a RUN_RESULT record."""

    peer: str
    at_ms: Natural
    result: TaskResult


class Results:
    """By the name of the run, which no other borrower can take."""

    def __init__(self, context: Context, direct: Direct, files: Files) -> None:
        self._context = context
        self._direct = direct
        self._files = files
        self._kept: dict[str, KeptResult] = {}

    def restore(self, body: bytes) -> None:
        """Take one from disk."""
        kept = cbor.decode_as(body, KeptResult)
        self._kept[run_name(PeerId(kept.peer), kept.result.run)] = kept

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        """All of them, for the disk."""
        return [(RecordKind.RUN_RESULT, cbor.encode_struct(kept)) for kept in self._kept.values()]

    def begin(self) -> None:
        """The node starts: borrowers may fetch the directories again."""
        for kept in self._kept.values():
            if kept.result.files is not None:
                self._files.offer(kept.result.files, PeerId(kept.peer))

    def keep(self, name: str, borrower: PeerId, result: TaskResult, now: Instant) -> None:
        """A run has ended: it is said from now on with each link, until the borrower knows."""
        kept = self._kept[name] = KeptResult(borrower, self._context.wall_ms(now), result)
        self._forget_old(now)
        if result.files is not None:
            self._files.offer(result.files, borrower)

        def write(then: Instant, late: Outbox) -> None:
            late.persist(RecordKind.RUN_RESULT, cbor.encode_struct(kept))

        self._context.timers.set(("write", name), now + WRITE_AFTER, write)

    def repeat(self, name: str, now: Instant, out: Outbox) -> bool:
        """Say one result once more; False when there is none."""
        kept = self._kept.get(name)
        if kept is not None:
            self._say(kept, now, out)
        return kept is not None

    def linked(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        """Repeat what a borrower may have missed."""
        for kept in [kept for kept in self._kept.values() if kept.peer == peer]:
            self._say(kept, now, out)

    def acknowledged(self, name: str) -> bool:
        """The borrower has it; True when it had a directory, which may go now."""
        kept = self._kept.pop(name, None)
        self._context.timers.cancel(("write", name))
        return kept is not None and self._withdraw(kept)

    def directories(self) -> set[bytes]:
        """Roots of directories that borrowers have not fetched yet."""
        return {kept.result.files for kept in self._kept.values() if kept.result.files is not None}

    def _say(self, kept: KeptResult, now: Instant, out: Outbox) -> None:
        self._direct.send(PeerId(kept.peer), MessageType.TASK_RESULT, kept.result, now, out)

    def _forget_old(self, now: Instant) -> None:
        oldest = next(iter(self._kept))
        too_old = self._kept[oldest].at_ms < self._context.wall_ms(now) - KEEP_MS
        if too_old or len(self._kept) > MAX_RESULTS:
            self._withdraw(self._kept.pop(oldest))

    def _withdraw(self, kept: KeptResult) -> bool:
        if kept.result.files is not None:
            self._files.withdraw(kept.result.files, PeerId(kept.peer))
        return kept.result.files is not None


def run_name(peer: PeerId, run: str) -> str:
    """A run by a name that no other borrower can take."""
    return f"{run}@{peer}"
