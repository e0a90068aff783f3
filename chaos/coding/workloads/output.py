"""The output of a simulated coding agent: a history and a set of edits, each an append-only list of lines.

Each step appends a line to both lists, and the final answer appends the task's ID. An older checkpoint of a
conversation is therefore always a prefix of a newer one.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from msgspec.structs import replace

from chaos.simulator.chunk_store import SimulatedChunks
from lending.protocol.effects.agent_io import Change, Mode, Pool, RunEnded, RunTask
from lending.protocol.effects.review_io import BranchMade, MakeBranch
from wire.errors import ZenmeshError

CODER = Pool(type="acp", command=("simulated",), count=2, mode=Mode.ACP)
MAINTAINER = Pool(type="api", command=("simulated",), count=2, mode=Mode.ACP, works_on="/api", about="the API")
HISTORY, EDITS = "history", "edits"
STEP_TOKENS = 100  # the cost of one step, in a task with a limit

Lines = tuple[str, ...]


@dataclass(slots=True)
class Work:
    """The history and the edits of one run of a coding agent."""

    run: str
    history: Lines = ()
    edits: Lines = ()
    ended: RunEnded | None = None
    works_on: bool = False  # True if the run changes its host's own project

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
    """The histories and edits of a host's coding agents. This data survives restarts of the node."""

    last: dict[str, Work] = field(default_factory=dict)  # by agent
    packed: dict[bytes, Lines] = field(default_factory=dict)  # by root hash; checkers must not read a disk
    branches: dict[str, MakeBranch] = field(default_factory=dict)  # of the host's project, by name
    reverts: bool = False  # True if the host's agents leave the project unchanged
    spent: dict[str, list[int]] = field(default_factory=dict)  # by task: the tokens of each start of a run

    def open(self, order: RunTask, shelf: SimulatedChunks) -> Work:
        """Load a run's history and edits from the directories that `order` refers to.

        Raises the same errors as `SimulatedChunks.unpack`.
        """
        roots = filter(None, (order.changes, order.state, order.checkpoint))
        files = {name: data for root in roots for name, data in shelf.unpack(root).items()}
        work = self.last[order.agent] = Work.of(order.run, files)
        work.works_on = order.works_on
        return work

    def pack(self, work: Work, shelf: SimulatedChunks) -> tuple[bytes, bytes]:
        """Store the edits and the history of `work`, and return their root hashes. Raises StoreError."""
        files = work.files()
        edits, history = (shelf.pack({name: files[name]}) for name in (EDITS, HISTORY))
        self.packed |= {edits: work.edits, history: work.history}
        return edits, history

    def close(self, work: Work, ended: RunEnded, shelf: SimulatedChunks) -> RunEnded:
        """Store a finished run's edits and history. Return the report `ended`, with both root hashes added.

        If the report already contains either root hash, that hash is not overwritten.
        """
        try:
            edits, history = self.pack(work, shelf)
        except ZenmeshError as error:
            work.ended = replace(ended, value=None, error=f"its files cannot be sent: {error}")
        else:
            work.ended = replace(ended, files=ended.files or edits, state=ended.state or history)
            if work.works_on and ended.value is not None and not self.reverts:
                work.ended = replace(work.ended, change=Change(files=1, diff="\n".join(work.edits)))
        return work.ended

    def make_branch(self, order: MakeBranch) -> BranchMade:
        """Create the simulated git branch for a reviewed change, or return that branch if it already exists."""
        name = next((name for name, made in self.branches.items() if made.review == order.review), None)
        name = name or order.branch or f"zenmesh/{order.review[:8]}"
        if self.branches.setdefault(name, order).review != order.review:
            return BranchMade(review=order.review, error=f"the branch {name} exists")
        return BranchMade(review=order.review, branch=name, commit=order.files.hex())


def step_at(host: str, now: int) -> str:
    """Return the line that a simulated coding agent appends to its history and edits in one step."""
    return f"{host} at {now}"


def host_of(line: str) -> str:
    """Return the host name from a line that `step_at` created."""
    return line.partition(" ")[0]
