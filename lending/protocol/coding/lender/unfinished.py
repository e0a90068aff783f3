"""Tracks coding agent runs whose final checkpoint has not been sent to the borrower yet.

Such a run is persisted when it starts. When its lease ends or the node is killed, the run is *stopping*: it has no
lease, but the runtime is still saving its work. The run's end is reported to the borrower only after the work is
saved, so that the next attempt can start from it.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.coding.lender.conversations import Conversation
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.lender.roster import Roster, run_name
from lending.protocol.messages.task_messages import TaskMoved, TaskOutput
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16
from mesh.protocol.outbox import Outbox
from wire import cbor
from zenmesh.codes import code_in

RESTARTED = "the lender's node was restarted"


class Turn(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a TURN record: the data needed to build a run's result after its lease has ended."""

    conversation: Conversation  # without its state. It identifies the borrower, the run and the agent
    lease: Bytes16
    coding_agent: str
    private: bool  # its history stays at this node
    moved: TaskMoved | None = None
    why: str = RESTARTED  # the reason why it stops
    expired: bool = False  # its time is over, so another attempt would be useless
    over: bool = False
    usage: Usage = NO_USAGE  # so far; it is not persisted as it grows
    counted: bool = False  # `usage` is final, since the node stopped cleanly
    lines: TaskOutput | None = None  # the live output that the borrower had not acknowledged
    why_code: str = ""

    @property
    def name(self) -> str:
        return run_name(self.conversation.borrower, self.conversation.run)


class Unfinished:
    """Stores coding agents' unfinished turns by run name."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._turns: dict[str, Turn] = {}

    def restore(self, body: bytes) -> None:
        """Load a turn from disk, and mark it as stopping: no run survives a restart of its node."""
        turn = cbor.decode_as(body, Turn)
        self._forget(turn.name)
        if not turn.over:
            self._turns[turn.name] = turn
            self.stop(turn.name, RESTARTED, expired=False)

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.TURN, cbor.encode_struct(turn)) for turn in self._turns.values()]

    def get(self, name: str) -> Turn | None:
        return self._turns.get(name)

    def stopping(self) -> list[Turn]:
        return [self._turns[name] for name in self._roster.stopping]

    def open(self, turn: Turn, out: Outbox) -> None:
        """Persist a turn before its agent receives it."""
        self._turns[turn.name] = turn
        out.persist(RecordKind.TURN, cbor.encode_struct(turn))

    def count(self, name: str, usage: Usage) -> None:
        """Record a run's usage.

        Usage is recorded even after the lease has ended, because a model request may still be in progress.
        """
        if name in self._turns:
            self._turns[name] = replace(self._turns[name], usage=usage)

    def settle(self, name: str, usage: Usage, out: Outbox) -> None:
        """Persist a run's final usage."""
        self.open(replace(self._turns[name], usage=usage, counted=True), out)

    def keep_lines(self, name: str, lines: TaskOutput | None, out: Outbox) -> None:
        """Persist a turn's live output that the borrower has not acknowledged, if there is any."""
        if lines is not None and name in self._turns:
            self.open(replace(self._turns[name], lines=lines), out)

    def stop(self, name: str, why: str, *, expired: bool) -> None:
        """Record that the run has lost its lease."""
        turn = self._turns[name] = replace(self._turns[name], why=str(why), why_code=code_in(why), expired=expired)
        self._roster.stopping[name] = turn.conversation.borrower, turn.conversation.id

    def close(self, name: str, out: Outbox) -> None:
        """Forget a run that has a durable result, or has moved away."""
        if (turn := self._turns.get(name)) is not None:
            self._forget(name)
            out.persist(RecordKind.TURN, cbor.encode_struct(replace(turn, over=True, lines=None)))

    def _forget(self, name: str) -> None:
        self._turns.pop(name, None)
        self._roster.stopping.pop(name, None)
