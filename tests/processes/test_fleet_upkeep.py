"""After each random change to a real fleet's machines, every running machine can run a task on every other one.

Each round makes every kind of change once, in a seeded order. `make soak` repeats the rounds for ten minutes.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from itertools import permutations
from pathlib import Path

import pytest

from tests.processes.test_rolling_replacement import VOTER, destroy, start_empty, wait_ready
from tests.support.fleets import Fleet, fleet, one_federation
from tests.support.processes import Home
from wire.rng import Rng

pytestmark = [pytest.mark.netns, pytest.mark.processes]

LOGGER = logging.getLogger(__name__)
MOST_WORKERS = 3


class Upkeep:
    """Three voters, and workers that come and go."""

    def __init__(self, machines: Fleet, rng: Rng) -> None:
        self._machines, self._rng = machines, rng
        self.unused = list(machines.homes)
        self.voters = [self._start_new(*VOTER) for _ in range(3)]
        self.workers = [self._start_new()]
        self.stopped: list[Home] = []
        one_federation([*self.voters, *self.workers], voters=3)

    def is_possible(self, change: Callable[[], Home]) -> bool:
        has_room = len(self.workers) < MOST_WORKERS
        needs = {
            self.join: has_room and self.unused,
            self.stop: self.workers,
            self.expire: self.workers,
            self.bring_back: has_room and self.stopped,
            self.replace_voter: self.unused,
        }
        return bool(needs.get(change, True))

    def join(self) -> Home:
        self.workers.append(self._start_new())
        return self.workers[-1]

    def stop(self) -> Home:
        home = self._take(self.workers)
        self._rng.choice((home.stop, home.kill))()
        self.stopped.append(home)
        return home

    def expire(self) -> Home:
        home, voter = self.stop(), self.voters[0]
        voter.wait_until(lambda _: voter.states()[home.name] == "LEFT", f"the expiry of {home.name}", 120)
        return home

    def bring_back(self) -> Home:
        """Start the worker that stopped last, which may or may not have expired."""
        self.workers.append(self.stopped.pop())
        self._machines.up(self.workers[-1])
        return self.workers[-1]

    def restart_voter(self) -> Home:
        home = self._rng.choice(self.voters)
        home.kill()
        self._machines.up(home, *VOTER)
        return home

    def replace_voter(self) -> Home:
        destroy(old := self._take(self.voters))
        self.voters.append(self._start_new(*VOTER))
        return old

    def run_tasks_everywhere(self) -> None:
        running = [*self.voters, *self.workers]
        for home in running:
            wait_ready(home)
        for borrower, lender in permutations(running, 2):
            run_task(borrower, lender)

    def _start_new(self, *options: str) -> Home:
        start_empty(self._machines, home := self.unused.pop(0), *options)
        return home

    def _take(self, homes: list[Home]) -> Home:
        return homes.pop(self._rng.randbelow(len(homes)))


def run_task(borrower: Home, lender: Home) -> None:
    borrower.wait_until(
        lambda _: lender.name in [offer["swarm"] for offer in borrower.call("agents")["offers"]],
        f"the offers of {lender.name}",
    )
    text = f"from {borrower.name} to {lender.name}"
    task = borrower.call("task/submit", {"type": "echo", "swarm": lender.name, "input": text, "wait_s": 25})
    assert (task["state"], task["swarm"], task["result"]) == ("DONE", lender.name, text), task


@pytest.mark.parametrize(
    ("seed", "machines", "duration_s"),
    [pytest.param(1, 6, 0, id="one-round"), pytest.param(2, 80, 600, id="ten-minutes", marks=pytest.mark.soak)],
)
def test_every_machine_runs_a_task_on_every_other_after_each_change(
    tmp_path: Path, seed: int, machines: int, duration_s: int
) -> None:
    rng = Rng(seed)
    with fleet(tmp_path, machines) as hosts:
        upkeep = Upkeep(hosts, rng)
        upkeep.run_tasks_everywhere()
        end = time.monotonic() + duration_s
        while True:
            changes = [upkeep.join, upkeep.stop, upkeep.expire, upkeep.bring_back]
            changes += [upkeep.restart_voter, upkeep.replace_voter]
            while possible := list(filter(upkeep.is_possible, changes)):
                changes.remove(change := rng.choice(possible))
                LOGGER.warning("%s: %s", change.__name__, change().name)  # shown if the test fails
                upkeep.run_tasks_everywhere()
            if time.monotonic() >= end:
                break
