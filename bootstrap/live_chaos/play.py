"""Runs a live plan to its verdict, and leaves no process, namespace, relay or home behind.

Cleanup runs after the story's end, Ctrl-C, SIGTERM or an exception, and further signals are ignored meanwhile. After
`kill -9` the watchdog cleans up. Homes, logs and traces are kept if a check failed or if the user asked for them.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from bootstrap.live_chaos.checks import Broken, Evidence, judge
from bootstrap.live_chaos.cluster import LiveCluster, Stuck, Tell
from bootstrap.live_chaos.networks import make_network
from bootstrap.live_chaos.plans import Plan
from bootstrap.live_chaos.stories import STORIES
from bootstrap.live_chaos.timeline import StoryStep
from bootstrap.live_chaos.watchdog import kept_clean

TERMINATED = 143  # as shells count it: 128 + SIGTERM
_ENDING = (signal.SIGINT, signal.SIGTERM)


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The result of a run. `directory` has the homes, logs and traces, if they were kept."""

    ground: str
    evidence: Evidence
    deeds: list[StoryStep]
    broken: list[Broken]
    directory: Path | None


def play(plan: Plan, *, root: bool | None, keep: bool, tell: Tell) -> Verdict:
    """Run a plan's story on a new network, and check the evidence.

    Raises:
        Unavailable: the network is not available, or a command failed.
        UsageError: no available network fits this story.
    """
    with contextlib.ExitStack() as stack:
        stack.enter_context(_terminable())
        directory = Path(tempfile.mkdtemp(prefix=f"zenmesh-live-{os.getpid()}-"))
        kept = [keep]
        stack.callback(lambda: None if kept[0] else shutil.rmtree(directory, ignore_errors=True))
        stack.enter_context(kept_clean(directory, keep=keep))
        ground = make_network(len(plan.names), root=root, lans=plan.lans)
        stack.callback(ground.close)
        cluster = LiveCluster(plan.names, ground, directory, tell)
        stack.callback(cluster.end_all)
        stack.callback(_hold_signals)
        stuck = None
        try:
            STORIES[plan.name].play(cluster, plan)
        except Stuck as error:
            stuck = str(error)
        evidence = cluster.close(stuck)
        broken = judge(evidence)
        kept[0] = keep or bool(broken)
        return Verdict(
            ground=ground.name,
            evidence=evidence,
            deeds=cluster.deeds,
            broken=broken,
            directory=directory if kept[0] else None,
        )


@contextlib.contextmanager
def _terminable() -> Iterator[None]:
    """Make SIGTERM unwind the stack as Ctrl-C does. The previous handlers are restored afterwards."""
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
