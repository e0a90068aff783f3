"""The work of a simulated coding agent: a history and edits, each a list of lines that only grows.

Each step adds a line to both, and the answer adds the id of its task. So an older checkpoint of a conversation is a
prefix of a newer one.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from msgspec.structs import replace

from chaos.chunk_store import SimulatedChunks
from mesh.protocol.agent_io import Mode, Pool, RunEnded, RunTask
from wire.errors import ZenmeshError

CODER = Pool(type="acp", command=("simulated",), count=2, mode=Mode.ACP)
HISTORY, EDITS = "history", "edits"

Lines = tuple[str, ...]


@dataclass(slots=True)
class Work:
    """The directories of one run."""

    run: str
    history: Lines = ()
    edits: Lines = ()
    ended: RunEnded | None = None

    @classmethod
    def of(cls, run: str, files: Mapping[str, bytes]) -> Work:
        history, edits = (tuple(files.get(name, b"").decode().splitlines()) for name in (HISTORY, EDITS))
        return cls(run, history, edits)

    def add(self, line: str) -> None:
        self.history, self.edits = (*self.history, line), (*self.edits, line)

    def files(self) -> dict[str, bytes]:
        return {HISTORY: "\n".join(self.history).encode(), EDITS: "\n".join(self.edits).encode()}


@dataclass(slots=True)
class Workspaces:
    """The work of a host's coding agents. It outlives the node's process."""

    last: dict[str, Work] = field(default_factory=dict)  # by agent
    packed: dict[bytes, Lines] = field(default_factory=dict)  # by root, for checkers: they must not use a disk

    def open(self, order: RunTask, shelf: SimulatedChunks) -> Work:
        """Begin with the directories that the order names. Raises as `SimulatedChunks.unpack` does."""
        roots = filter(None, (order.changes, order.state, order.checkpoint))
        files = {name: data for root in roots for name, data in shelf.unpack(root).items()}
        work = self.last[order.agent] = Work.of(order.run, files)
        return work

    def pack(self, work: Work, shelf: SimulatedChunks) -> tuple[bytes, bytes]:
        """Return the roots of its edits and of its history. Raises StoreError."""
        files = work.files()
        edits, history = (shelf.pack({name: files[name]}) for name in (EDITS, HISTORY))
        self.packed |= {edits: work.edits, history: work.history}
        return edits, history

    def close(self, work: Work, ended: RunEnded, shelf: SimulatedChunks) -> RunEnded:
        """Add the work to the run's final report, unless the report already names its directories."""
        try:
            edits, history = self.pack(work, shelf)
        except ZenmeshError as error:
            work.ended = replace(ended, value=None, error=f"its files cannot be sent: {error}")
        else:
            work.ended = replace(ended, files=ended.files or edits, state=ended.state or history)
        return work.ended


def step_at(host: str, now: int) -> str:
    """The line of one step."""
    return f"{host} at {now}"


def host_of(line: str) -> str:
    """The host that made a step."""
    return line.partition(" ")[0]
