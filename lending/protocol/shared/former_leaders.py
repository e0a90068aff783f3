"""Vouches for the permits that the fleet's former leaders have signed, so that their runs can still migrate.

A lender accepts a permit of the fleet from any current voter. A node that has lost its vote is trusted only for the
runs that were open while it led, and only until they end.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import msgpack

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.messages.permits import endorsement
from lending.protocol.shared.messages import MAX_ENDORSED
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from wire.time import Instant

_RECORD = msgpack.Decoder(tuple[bytes, list[tuple[bytes, str]]])


class FormerLeaders(Service):
    """Tracks which leaders may have signed each open run. Its record is in the first change of each term."""

    def __init__(self, context: Context, store: TaskStore) -> None:
        self._context = context
        self._store = store
        self._previous = b""  # the key of the leader that wrote the last restored record
        self._signed: list[tuple[bytes, str]] = []  # keys and runs

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.FLEET_SIGNERS:
            self._previous, self._signed = _RECORD.decode(body)
        return kind is RecordKind.FLEET_SIGNERS

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.FLEET_SIGNERS, msgpack.encode((self._context.me.queen_key.public, self._signed)))]

    def begin(self, now: Instant, out: Outbox) -> None:
        runs = self._open_runs()
        signed = {*self._signed, *((self._previous, run) for run in sorted(runs))}
        self._signed = sorted((key, run) for key, run in signed if key and run in runs)
        self._context.fleet_endorsements = frozenset(endorsement(key, run) for key, run in self._signed)

    def endorsements(self) -> bytes:
        """Return the `endorsed` field of FLEET_HOST."""
        voters = {member.queen_key for member in self._context.chain.members() if member.weight}
        needed = [(key, run) for key, run in self._signed if key not in voters]
        runs = self._open_runs() if needed else set()
        return b"".join(endorsement(key, run) for key, run in needed if run in runs)[:MAX_ENDORSED]

    def _open_runs(self) -> set[str]:
        """Return the runs that are running, or may be at an unreachable lender."""
        return {task.run for task in self._store.all_active() if task.state is TaskState.RUNNING or task.on}
