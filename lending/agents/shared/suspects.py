"""Finds the task that keeps ending a shared process, so that only that task has to run alone.

It is identified in one of three ways:

- The node killed the process because of it, for example because it did not stop in time.
- The agent's activity file names it as the task that was running (see `zenmesh/agent/process/activity.py`).
- Otherwise, by elimination. Tasks that were in two unexplained exits are split into cohorts, which take turns in the
  process. The cohort whose turn ends in another exit is split again, until a single task remains.

The last two can be wrong, so a task also runs alone after it has been interrupted by many exits.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import dataclass

from lending.protocol.effects.agent_io import RunTask

MAX_SUSPECTS = 20_000
MAX_EXITS = 10  # a task that was in this many exits runs alone; elimination among 1,000 tasks needs seven
COHORTS = 4  # more cohorts wait longer for each other, but fewer exits interrupt them
# A cohort's turn lasts until its tasks have ended, or have run for twice as long as before the last exit, within
# these bounds. A long task, or one that is waiting for a subtask in another cohort, thus cannot block the others.
SHORTEST_TURN_S, LONGEST_TURN_S = 10.0, 300.0


@dataclass(slots=True)
class Suspect:
    """What is known about one task."""

    exits: int = 0  # how many exits have interrupted it
    unexplained: int = 0  # how many of those had no known cause
    is_guilty: bool = False
    cohort: int = 0  # 0 if it can run beside any task
    turn_s: float = 0.0  # how long each of its attempts keeps other cohorts waiting


class Suspects:
    """Remembers the tasks that may have ended one of a pool's shared processes."""

    def __init__(self) -> None:
        self._tasks: dict[tuple[str, str], Suspect] = {}
        self._cohorts = itertools.count(1)

    def find(self, order: RunTask) -> Suspect | None:
        return self._tasks.get((order.borrower, order.task))

    def runs_alone(self, order: RunTask) -> bool:
        return (suspect := self.find(order)) is not None and (suspect.is_guilty or suspect.exits >= MAX_EXITS)

    def blame(self, order: RunTask) -> None:
        """Record that a task has caused an exit."""
        self._record(order).is_guilty = True

    def count_exit(self, order: RunTask) -> None:
        """Record that a task was in a crash that another task seems to have caused."""
        self._record(order).exits += 1

    def narrow_down(self, runs: Sequence[tuple[RunTask, float]]) -> None:
        """Record an exit whose cause is unknown. `runs` has each of its tasks, and how many seconds it had run."""
        present = [(self._record(order), seconds) for order, seconds in runs]
        in_turn = [(one, seconds) for one, seconds in present if one.cohort and seconds < one.turn_s]
        for suspect, _ in present:
            suspect.exits += 1
            suspect.unexplained += 1
            suspect.cohort = 0
        most = max((one.unexplained for one, _ in present), default=0)
        if most < 2:  # a single exit may have had an external cause
            return
        candidates = in_turn or [(one, seconds) for one, seconds in present if one.unexplained == most]
        cohorts = itertools.cycle(itertools.islice(self._cohorts, COHORTS))
        for suspect, seconds in candidates:
            suspect.cohort, suspect.is_guilty = next(cohorts), len(candidates) == 1
            suspect.turn_s = min(max(SHORTEST_TURN_S, 2 * seconds), LONGEST_TURN_S)

    def _record(self, order: RunTask) -> Suspect:
        key = order.borrower, order.task
        suspect = self._tasks[key] = self._tasks.pop(key, Suspect())
        if len(self._tasks) > MAX_SUSPECTS:
            del self._tasks[next(iter(self._tasks))]
        return suspect
