"""The states of a run on its agent, and the possible sources of its files.

    NEW ──receive files (see `Start`)──► FILLED ──open──► OPEN ◄──► WORKING

A run is opened again when its process is replaced, and when the agent gets another attempt after a failed check. It
can end in any state except WORKING.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto


class Start(Enum):
    """The source of a run's files. It is set once per run."""

    FRESH = auto()  # from the borrower, plus any tree and workspace cached for that borrower
    WARM = auto()  # from its conversation's last turn, left in place for the paused process
    INTERRUPTED = auto()  # as for FRESH, and from what an earlier attempt saved, on this node or in a checkpoint
    MOVED = auto()  # from another node, which began the run
    RECOVERED = auto()  # from before a restart of this node; the run only saves these files

    @property
    def resumes(self) -> bool:
        """Whether an earlier process has already worked on the run's files."""
        return self not in (Start.FRESH, Start.WARM)


class RunState(Enum):
    """The lifecycle state of a run on its agent."""

    NEW = auto()  # the run has no files yet
    FILLED = auto()  # its directories are populated, but no process on this node has received the task
    OPEN = auto()  # the run is open, but no process is working on it
    WORKING = auto()  # the agent, the setup or the check is running under its limits
    ENDED = auto()  # the run's end has been reported


NEXT: Mapping[RunState, tuple[RunState, ...]] = {
    RunState.NEW: (RunState.FILLED, RunState.ENDED),
    RunState.FILLED: (RunState.OPEN, RunState.ENDED),
    RunState.OPEN: (RunState.OPEN, RunState.WORKING, RunState.ENDED),
    RunState.WORKING: (RunState.OPEN,),
    RunState.ENDED: (),
}
