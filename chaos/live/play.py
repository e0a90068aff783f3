"""Runs a scenario on real processes, checks the result, and cleans up all processes, namespaces, relays and homes.

Cleanup runs when the run ends, and on Ctrl-C, SIGTERM or an exception. Further signals are ignored during cleanup.
After `kill -9`, the watchdog process cleans up. Homes, logs and traces are kept if a check failed or if the user
asked to keep them.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType

from chaos.live.checks import Broken, Evidence, judge
from chaos.live.cluster import LiveCluster, Stuck, Tell
from chaos.live.missed_faults import missed_faults
from chaos.live.networks import make_network
from chaos.live.player import Player
from chaos.live.settings import settings_of
from chaos.live.timeline import StoryStep, disturbed_tasks
from chaos.live.user_check import run_check
from chaos.live.watchdog import kept_clean
from chaos.scenarios.scenario import Scenario
from chaos.scenarios.summary import Summary

TERMINATED = 143  # the shell's convention: 128 + SIGTERM
_ENDING = (signal.SIGINT, signal.SIGTERM)


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The result of a run. `directory` has the homes, logs and traces, if they were kept."""

    ground: str
    evidence: Evidence
    deeds: list[StoryStep]
    broken: list[Broken]
    directory: Path | None
    summary: Summary = field(default_factory=Summary)
    disturbed: list[tuple[StoryStep, dict[str, bool]]] = field(default_factory=list)  # see `disturbed_tasks`


def play_scenario(scenario: Scenario, folder: Path, *, root: bool | None, keep: bool, tell: Tell) -> Verdict:
    """Run a scenario on a new network, and check the evidence. The scenario's programs are in `folder`.

    Raises:
        Unavailable: the network is not available, or a command failed.
        UsageError: real processes cannot run this scenario, or no available network fits it.
    """
    settings_of(scenario, folder)  # refuse before anything starts
    with contextlib.ExitStack() as stack:
        stack.enter_context(_terminable())
        directory = Path(tempfile.mkdtemp(prefix=f"zenmesh-live-{os.getpid()}-"))
        kept = [keep]
        stack.callback(lambda: None if kept[0] else shutil.rmtree(directory, ignore_errors=True))
        stack.enter_context(kept_clean(directory, keep=keep))
        ground = make_network(scenario.swarms, root=root, lans=_lans(scenario))
        stack.callback(ground.close)
        cluster = LiveCluster(scenario.hosts, ground, directory, tell)
        stack.callback(cluster.end_all)
        stack.callback(_hold_signals)
        summary, stuck = Summary(), None
        try:
            play_on(cluster, scenario, folder, summary)
        except Stuck as error:
            stuck = str(error)
        evidence = cluster.close(stuck)
        for swarm, lines in evidence.traced.items():
            for line in lines:
                summary.note(swarm, line["kind"], line)
        disturbed = disturbed_tasks(cluster.deeds, evidence.traced)
        for action in missed_faults(scenario, disturbed, summary.causes):
            summary.miss(action, "the fault did not affect any task")
        broken = judge(evidence)
        kept[0] = keep or bool(broken)
        return Verdict(
            ground=ground.name,
            evidence=evidence,
            deeds=cluster.deeds,
            broken=broken,
            directory=directory if kept[0] else None,
            summary=summary,
            disturbed=disturbed,
        )


def play_on(cluster: LiveCluster, scenario: Scenario, folder: Path, summary: Summary) -> None:
    """Start the federation, run the scenario, and then run the scenario's check command, if any.

    Raises Stuck if a condition that the run waits for is not met in time.
    """
    cluster.form(settings=settings_of(scenario, folder))
    if scenario.lans:
        cluster.find_neighbours(_lans(scenario))
    cluster.evidence.began_ms = time.time_ns() // 1_000_000
    Player(cluster, scenario, summary, folder).play()
    if scenario.check:
        cluster.evidence.verdict = run_check(scenario.check, folder, cluster)


def _lans(scenario: Scenario) -> list[list[int]]:
    return [[scenario.hosts.index(host) for host in lan] for lan in scenario.lans]


@contextlib.contextmanager
def _terminable() -> Iterator[None]:
    """Within the block, make SIGTERM raise an exception, so that cleanup code runs as it does after Ctrl-C.

    The previous signal handlers are restored afterwards.
    """
    before = {number: signal.getsignal(number) for number in _ENDING}
    signal.signal(signal.SIGTERM, _terminate)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _terminate(number: int, frame: FrameType | None) -> None:
    raise SystemExit(TERMINATED)


def _hold_signals() -> None:
    for number in _ENDING:
        signal.signal(number, signal.SIG_IGN)
