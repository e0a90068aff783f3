"""The named scenarios (stories) of live runs. Each is a sequence of calls to `LiveCluster`.

The seed chooses which swarms are cut off or Byzantine. The plan is made before anything starts, so that bad arguments
fail at once. The seed does not determine the timing of real processes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from bootstrap.live_chaos.cluster import LiveCluster
from bootstrap.live_chaos.plans import (
    WORSE,
    Fault,
    FaultKind,
    Plan,
    all_ways_worse,
    no_faults,
    one_after_another,
    split,
    spread,
)
from wire.errors import UsageError

MIN_SWARMS, MAX_SWARMS = 2, 16
WRITES_PER_MINUTE = 120  # of each swarm, unless the story says otherwise
KILLED_WRITES_PER_MINUTE = 600  # per swarm in `recovery`: enough that some are in flight when all are killed
BUSY_WRITES_PER_MINUTE = 1000  # in total over all swarms, in `high-load`
AGENTS = 2  # of each swarm
TASKS_PER_MINUTE = 30  # per swarm that submits tasks
BUSY_AGENTS, BUSY_TASKS_PER_MINUTE = 10, 1000  # in `high-load`: agents per swarm, and tasks in total


@dataclass(frozen=True, slots=True, kw_only=True)
class Story:
    """A story: its default number of swarms, its description and its script. `is_spread` uses several LANs."""

    swarms: int
    least: int = MIN_SWARMS
    what: str
    play: Callable[[LiveCluster, Plan], None]
    faults: Callable[[Random, int, float], tuple[Fault, ...]] = no_faults
    is_spread: bool = False


def _happy_path(cluster: LiveCluster, plan: Plan) -> None:
    cluster.form(AGENTS)
    cluster.write(60 / WRITES_PER_MINUTE)
    cluster.work(60 / TASKS_PER_MINUTE)
    cluster.last(plan.seconds)
    cluster.finish_working()
    cluster.finish_writing()
    cluster.agree()


def _partition(cluster: LiveCluster, plan: Plan) -> None:
    cluster.form()
    cluster.write(60 / WRITES_PER_MINUTE)
    cluster.partition(*plan.sides)
    cluster.last(plan.seconds)
    cluster.wait_for_writes(1)
    cluster.heal()
    cluster.finish_writing()
    cluster.agree()


def _recovery(cluster: LiveCluster, plan: Plan) -> None:
    cluster.form(AGENTS)
    cluster.write(60 / KILLED_WRITES_PER_MINUTE)
    cluster.work(60 / TASKS_PER_MINUTE)
    cluster.last(plan.seconds / 2)
    cluster.wait_for_writes(1)
    cluster.kill_all()
    cluster.start_all()
    cluster.wait_for_writes(1)
    cluster.last(plan.seconds / 2)
    cluster.finish_working()
    cluster.finish_writing()
    cluster.agree()


def _high_load(cluster: LiveCluster, plan: Plan) -> None:
    cluster.form(BUSY_AGENTS)
    cluster.write(60 * len(plan.names) / BUSY_WRITES_PER_MINUTE)
    cluster.work(60 * len(plan.names[::2]) / BUSY_TASKS_PER_MINUTE)
    cluster.last(plan.seconds)
    cluster.finish_working()
    cluster.finish_writing()
    cluster.agree()


def _byzantine(cluster: LiveCluster, plan: Plan) -> None:
    cluster.form(AGENTS)
    cluster.write(60 / WRITES_PER_MINUTE)
    cluster.work(60 / TASKS_PER_MINUTE)
    cluster.corrupt(plan.liar)
    cluster.last(plan.seconds)
    cluster.wait_for_writes(1)
    cluster.wait_for_blame()
    cluster.finish_working()
    cluster.finish_writing()
    cluster.agree()


def _faults(cluster: LiveCluster, plan: Plan) -> None:
    lacking = {fault: cluster.lacks(WORSE[fault.trouble]) for fault in plan.faults if fault.trouble in WORSE}
    faults = [fault for fault in plan.faults if not lacking.get(fault)]
    cluster.say("the seed's plan: " + (", ".join(map(plan.told, faults)) or "nothing"))
    cluster.leave_out({plan.told(fault): why for fault, why in lacking.items() if why})
    cluster.form()
    cluster.write(60 / WRITES_PER_MINUTE)
    for fault in faults:
        cluster.last(fault.quiet_s)
        if way := WORSE.get(fault.trouble):
            cluster.worsen(fault.swarms, way, fault.for_s, plan.told(fault))
        else:
            strike = {FaultKind.PAUSE: cluster.pause, FaultKind.KILL: cluster.kill, FaultKind.CUT: cluster.isolate}
            strike[fault.trouble](fault.swarms[0], fault.for_s)
    cluster.wait_for_writes(1)
    cluster.finish_writing()
    cluster.agree()


def _lans(cluster: LiveCluster, plan: Plan) -> None:
    cluster.form()
    cluster.find_neighbours(plan.lans)
    cluster.write(60 / WRITES_PER_MINUTE)
    cluster.say(f"the uplink of LAN {plan.lans.index(plan.sides[1]) + 1} fails")
    cluster.partition(*plan.sides)
    cluster.last(plan.seconds)
    cluster.wait_for_writes(1)
    cluster.heal()
    cluster.finish_writing()
    cluster.agree()


STORIES: dict[str, Story] = {
    "happy-path": Story(swarms=3, what="users write, agents work, nothing goes wrong", play=_happy_path),
    "partition": Story(swarms=7, what="a minority is cut off; both sides go on writing", play=_partition),
    "byzantine": Story(swarms=4, least=3, what="one swarm lies while the others write", play=_byzantine),
    "recovery": Story(swarms=5, what="all are killed while they write, and start from their disks", play=_recovery),
    "random": Story(
        swarms=4,
        what="one after another hangs, is killed, cut off, or gets bad links, as the seed chooses",
        play=_faults,
        faults=one_after_another,
    ),
    "degraded": Story(
        swarms=4,
        what="all links get high latency, then loss, then low bandwidth",
        play=_faults,
        faults=all_ways_worse,
    ),
    "lans": Story(
        swarms=6,
        least=4,
        what="two or three LANs; the uplink of one fails, and both sides go on writing",
        play=_lans,
        is_spread=True,
    ),
    "high-load": Story(swarms=10, what="1000 writes and 1000 tasks a minute", play=_high_load),
}


def make_plan(name: str, *, seed: int, swarms: int | None, seconds: float) -> Plan:
    """Return the plan of a story. Raises UsageError for an unknown story, or a wrong number of swarms."""
    if name not in STORIES:
        raise UsageError(f"no live scenario {name!r}; there are: {', '.join(STORIES)}")
    story = STORIES[name]
    count = story.swarms if swarms is None else swarms
    if not story.least <= count <= MAX_SWARMS:
        raise UsageError(f"--swarms {count}: {name} has {story.least} to {MAX_SWARMS}")
    order = list(range(count))
    Random(f"{name} {seed}").shuffle(order)
    lans = spread(order) if story.is_spread else ()
    return Plan(
        name=name,
        names=tuple(f"s{number + 1}" for number in range(count)),
        seed=seed,
        seconds=seconds,
        sides=_uplink(lans) if lans else split(order),
        liar=order[0],
        faults=story.faults(Random(f"faults {seed}"), count, seconds),
        lans=lans,
    )


def _uplink(lans: tuple[tuple[int, ...], ...]) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return the sides of the partition when the last LAN loses its uplink. Its swarms were drawn at random."""
    *others, lost = lans
    return tuple(sorted(number for lan in others for number in lan)), lost
