"""The legacy API for scripting a live run, which `zenmesh._renamed` exposes for backward compatibility."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path
from random import Random

from chaos.live.cluster import LiveCluster, Tell
from chaos.live.conditions import CUT, LinkConditions
from chaos.live.named import MIN_SWARMS, scenario_of
from chaos.live.plans import Fault, Plan, no_faults
from chaos.live.play import Verdict, play_on, play_scenario
from chaos.scenarios.summary import Summary


@dataclass(frozen=True, slots=True, kw_only=True)
class Story:
    """A named live run, scripted as a function that acts on a cluster."""

    swarms: int
    least: int = MIN_SWARMS
    what: str
    play: Callable[[LiveCluster, Plan], None]
    faults: Callable[[Random, int, float], tuple[Fault, ...]] = no_faults
    is_spread: bool = False


def play(plan: Plan, *, root: bool | None, keep: bool, tell: Tell) -> Verdict:
    return play_scenario(scenario_of(plan), Path.cwd(), root=root, keep=keep, tell=tell)


def play_story(cluster: LiveCluster, plan: Plan) -> None:
    play_on(cluster, scenario_of(plan), Path.cwd(), Summary())


def partition(cluster: LiveCluster, *groups: Sequence[int]) -> None:
    sides = {cluster.swarms[number].name: side for side, group in enumerate(groups) for number in group}
    cut = {(one, other): CUT for one in sides for other in sides if sides[one] != sides[other]}
    cluster.set_links(cut)
    cluster.until(
        lambda looks: (
            not any(
                row["connected"] and (name, row["swarm"]) in cut for name in looks for row in looks[name]["members"]
            )
        ),
        "the partition is detected",
    )


def kill_all(cluster: LiveCluster) -> None:
    for swarm in cluster.swarms:
        cluster.end(swarm, signal.SIGKILL)


def start_all(cluster: LiveCluster) -> None:
    for swarm in cluster.swarms:
        cluster.start(swarm)


def last(cluster: LiveCluster, seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        cluster.look()
        time.sleep(min(1.0, max(0.0, end - time.monotonic())))


def pause(cluster: LiveCluster, number: int, seconds: float) -> None:
    cluster.freeze(cluster.swarms[number])
    last(cluster, seconds)
    cluster.resume(cluster.swarms[number])


def kill(cluster: LiveCluster, number: int, seconds: float) -> None:
    cluster.end(cluster.swarms[number], signal.SIGKILL)
    last(cluster, seconds)
    cluster.start(cluster.swarms[number])


def isolate(cluster: LiveCluster, number: int, seconds: float) -> None:
    worsen(cluster, [number], CUT, seconds, f"{cluster.swarms[number].name} is cut off")


def worsen(cluster: LiveCluster, numbers: Sequence[int], way: LinkConditions, seconds: float, text: str) -> None:
    names = tuple(cluster.swarms[number].name for number in numbers)
    cluster.say(text, worse=names, way=way)
    cluster.set_links({pair: way for pair in permutations(cluster.evidence.swarms, 2) if set(pair) & set(names)})
    last(cluster, seconds)
    cluster.heal()
