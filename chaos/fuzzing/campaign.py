"""Fuzzing: runs the scenarios of many seeds in parallel processes, until one violates an invariant.

    for verdict in campaign(Plan(swarms=7), range(1, 501), jobs=2):
        ...

Seeds start in order. After the first violation no new seed starts, but running seeds finish, so the lowest failing
seed is always reported. Each worker is a fresh interpreter with its own `PYTHONHASHSEED`, which does not affect the
trace digests.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, as_completed, wait
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from multiprocessing import get_context, parent_process

from chaos.canaries import CANARIES
from chaos.checkers import Violation
from chaos.fuzzing.bug_search import Catch, hunt
from chaos.scenarios.generator import NAME
from chaos.scenarios.named import FAULTS_S, named
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import run

_AHEAD = 2  # seeds queued per worker, so that none is idle


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The settings that all seeds share."""

    swarms: int
    faults_s: int = FAULTS_S
    canary: str | None = None
    govern: bool | None = None  # True: the queens govern; False: the creator; None: drawn by the seed

    def scenario(self, seed: int) -> Scenario:
        return named(
            NAME, seed=seed, swarms=self.swarms, faults_s=self.faults_s, canary=self.canary, govern=self.govern
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The result of one seed. Times are virtual microseconds."""

    seed: int
    violation: Violation | None
    virtual: int
    events: int
    digest: str


def judge(plan: Plan, seed: int) -> Verdict:
    report = run(plan.scenario(seed))
    return Verdict(
        seed=seed,
        violation=report.violation,
        virtual=report.virtual,
        events=report.events,
        digest=report.digest,
    )


def campaign(
    plan: Plan, seeds: Iterable[int], *, jobs: int = 1, enough: Callable[[], bool] = lambda: False
) -> Iterator[Verdict]:
    """Run the seeds in parallel, and yield each seed's verdict as it finishes.

    Stop after the first violation, or when the `enough` callback returns True.
    """
    if jobs == 1:
        for seed in seeds:
            verdict = judge(plan, seed)
            yield verdict
            if verdict.violation is not None or enough():
                return
    else:
        yield from _in_parallel(plan, iter(seeds), jobs, enough)


def _in_parallel(plan: Plan, seeds: Iterator[int], jobs: int, enough: Callable[[], bool]) -> Iterator[Verdict]:
    with _pool(jobs) as pool:
        pending: set[Future[Verdict]] = {pool.submit(judge, plan, seed) for seed in islice(seeds, _AHEAD * jobs)}
        over = False
        while pending:
            done, pending = wait(pending, return_when=FIRST_COMPLETED)
            verdicts = sorted((future.result() for future in done), key=lambda verdict: verdict.seed)
            over = over or enough() or any(verdict.violation for verdict in verdicts)
            if over:
                pending = {future for future in pending if not future.cancel()}
            else:
                pending |= {pool.submit(judge, plan, seed) for seed in islice(seeds, len(done))}
            yield from verdicts


def _init_worker() -> None:
    """Make a worker exit when the parent process is killed, and exit silently on Ctrl-C."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    threading.Thread(target=_end_with_parent, daemon=True).start()


def _end_with_parent() -> None:
    if (parent := parent_process()) is not None:
        parent.join()
        os._exit(1)


def chase(name: str) -> tuple[str, Catch | None]:
    """Search for a seed that exposes one injected bug."""
    return name, hunt(CANARIES[name])


def chase_all(names: Sequence[str], *, jobs: int = 1) -> Iterator[tuple[str, Catch | None]]:
    """Yield the result for each injected bug as its search finishes."""
    if jobs == 1:
        yield from map(chase, names)
        return
    with _pool(jobs) as pool:
        for future in as_completed([pool.submit(chase, name) for name in names]):
            yield future.result()


@contextmanager
def _pool(jobs: int) -> Iterator[ProcessPoolExecutor]:
    """Create a pool of worker processes.

    PYTHONSAFEPATH is set to prevent the workers from importing modules from the current directory.
    """
    before, os.environ["PYTHONSAFEPATH"] = os.environ.get("PYTHONSAFEPATH", ""), "1"
    try:
        with ProcessPoolExecutor(jobs, mp_context=get_context("spawn"), initializer=_init_worker) as pool:
            yield pool
    finally:
        os.environ["PYTHONSAFEPATH"] = before  # empty is the same as unset
