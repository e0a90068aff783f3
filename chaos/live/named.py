"""The named scenarios for live runs. Each is an ordinary scenario, which the simulator can also run.

The seed chooses which swarms are partitioned or Byzantine (see `plans`). It does not determine the timing of real
processes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from random import Random

from chaos.live.liar import RATE
from chaos.live.plans import (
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
from chaos.live.settings import MAX_SWARMS
from chaos.scenarios.actions import AnyAction, Crash, Cut, Decide, Lie, Link, Pause
from chaos.scenarios.named import all_apart, exchange
from chaos.scenarios.roles import LEADER, OTHERS
from chaos.scenarios.scenario import Scenario
from consensus.quorum import SMALL_FEDERATION
from wire.errors import UsageError

SETTLE_S = 180
MIN_SWARMS = 2
WRITES_PER_MINUTE = 120  # per swarm, unless the scenario overrides it
KILLED_WRITES_PER_MINUTE = 600  # per swarm in `recovery`: enough that some are in flight when all are killed
BUSY_WRITES_PER_MINUTE = 1000  # in `high-load`, of ten swarms together
AGENTS = 2  # of each swarm
TASKS_PER_MINUTE = 30  # per swarm that submits tasks
BUSY_AGENTS, BUSY_TASKS_PER_MINUTE = 10, 1000  # in `high-load`: agents per swarm, and tasks of ten swarms


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedRun:
    """A named scenario: its default number of swarms, its description, its actions and its workload rates."""

    swarms: int
    least: int = MIN_SWARMS
    what: str
    script: Callable[[Plan, int], list[AnyAction]]  # takes the length in ms
    faults: Callable[[Random, int, float], tuple[Fault, ...]] = no_faults
    is_spread: bool = False  # over several LANs
    writes_per_minute: int = WRITES_PER_MINUTE
    tasks_per_minute: int = TASKS_PER_MINUTE
    agents: int = AGENTS


def _hosts(plan: Plan, numbers: Iterable[int]) -> tuple[str, ...]:
    return tuple(plan.names[number] for number in numbers)


def _happy_path(plan: Plan, length: int) -> list[AnyAction]:
    return exchange(plan.names, 0)


def _partition(plan: Plan, length: int) -> list[AnyAction]:
    return [Cut(at_ms=0, sources=_hosts(plan, plan.sides[0]), targets=_hosts(plan, plan.sides[1]), for_ms=length)]


def _apart(plan: Plan, length: int) -> list[AnyAction]:
    """Return actions that isolate every swarm from the others, and submit proposals on each swarm.

    No proposal should be decided until the links are repaired.
    """
    return [*all_apart(plan.names, 0, length), *_decisions(plan.names, length)]


def _byzantine(plan: Plan, length: int) -> list[AnyAction]:
    """Make one swarm Byzantine, and submit proposals on all the others."""
    liar = plan.names[plan.liar]
    honest = [host for host in plan.names if host != liar]
    return [Lie(at_ms=0, host=liar, rate=RATE, for_ms=length), *_decisions(honest, length)]


def _decisions(hosts: Iterable[str], length: int) -> list[AnyAction]:
    """Return a `Decide` action for each host, which submits proposals until one is decided.

    `length` is the duration of the fault phase in milliseconds. The actions start after a quarter of that time.
    """
    return [Decide(at_ms=length // 4, host=host, for_ms=length + 60_000) for host in hosts]


def _recovery(plan: Plan, length: int) -> list[AnyAction]:
    return [Crash(at_ms=length // 2, host=host, for_ms=0) for host in plan.names]


def _leader(plan: Plan, length: int) -> list[AnyAction]:
    """Return actions that isolate the leader and submit proposals on two swarms.

    Two swarms are used because one of them may be the isolated leader.
    """
    cut = Cut(at_ms=0, sources=(LEADER,), targets=(OTHERS,), for_ms=length)
    return [cut, *_decisions(plan.names[:2], length)]


def _drawn(plan: Plan, length: int) -> list[AnyAction]:
    actions: list[AnyAction] = []
    at_ms = 0
    for fault in plan.faults:
        at_ms += round(fault.quiet_s * 1_000)
        actions.append(_action(fault.trouble, _hosts(plan, fault.swarms), plan, at_ms, round(fault.for_s * 1_000)))
        at_ms += round(fault.for_s * 1_000)
    return actions


def _action(kind: FaultKind, hosts: tuple[str, ...], plan: Plan, at_ms: int, for_ms: int) -> AnyAction:
    if kind is FaultKind.PAUSE:
        return Pause(at_ms=at_ms, host=hosts[0], for_ms=for_ms)
    if kind is FaultKind.KILL:
        return Crash(at_ms=at_ms, host=hosts[0], for_ms=for_ms)
    if kind is FaultKind.CUT:
        return Cut(at_ms=at_ms, sources=hosts, targets=(OTHERS,), for_ms=for_ms)
    conditions = WORSE[kind]
    return Link(
        at_ms=at_ms,
        sources=hosts,
        targets=plan.names,
        for_ms=for_ms,
        delay_ms=conditions.delay_ms,
        jitter_ms=conditions.jitter_ms,
        bytes_per_s=conditions.bytes_per_s,
        loss=conditions.loss,
    )


STORIES: dict[str, NamedRun] = {
    "happy-path": NamedRun(swarms=3, what="users write and borrow agents, with no faults", script=_happy_path),
    "partition": NamedRun(swarms=7, what="a minority is partitioned off; both sides keep working", script=_partition),
    "apart": NamedRun(
        swarms=3, what="every swarm is isolated; each keeps working, but no proposal can be decided", script=_apart
    ),
    "byzantine": NamedRun(
        swarms=4,
        least=3,
        what="one swarm sends corrupted messages while the others work and decide",
        script=_byzantine,
    ),
    "recovery": NamedRun(
        swarms=5,
        what="all nodes are killed under load and recover from disk",
        script=_recovery,
        writes_per_minute=KILLED_WRITES_PER_MINUTE,
    ),
    "high-load": NamedRun(
        swarms=10,
        what="1000 writes and 1000 tasks a minute, 100 agents",
        script=lambda plan, length: [],
        writes_per_minute=BUSY_WRITES_PER_MINUTE // 10,
        tasks_per_minute=BUSY_TASKS_PER_MINUTE // 5,
        agents=BUSY_AGENTS,
    ),
    "leader": NamedRun(
        swarms=4,
        least=3,
        what="the leader is isolated, and the other nodes keep deciding",
        script=_leader,
        tasks_per_minute=0,
    ),
    "random": NamedRun(
        swarms=4,
        what="randomly chosen nodes hang, are killed, are isolated or get degraded links, one at a time",
        script=_drawn,
        faults=one_after_another,
        tasks_per_minute=0,
    ),
    "degraded": NamedRun(
        swarms=4,
        what="high latency, packet loss and low bandwidth are applied to all links, one fault at a time",
        script=_drawn,
        faults=all_ways_worse,
        tasks_per_minute=0,
    ),
    "lans": NamedRun(
        swarms=6,
        least=4,
        what="two or three LANs; one loses its uplink, and both sides keep writing",
        script=_partition,
        is_spread=True,
        tasks_per_minute=0,
    ),
}


def scenario_of(plan: Plan) -> Scenario:
    """Return the scenario of a named run."""
    story, count = STORIES[plan.name], len(plan.names)
    drawn_s = round(sum(fault.quiet_s + fault.for_s for fault in plan.faults), 1)
    faults_s = math.ceil(max(plan.seconds, drawn_s))
    actions = tuple(story.script(plan, faults_s * 1_000))
    return Scenario(
        name=plan.name,
        note=", ".join(map(plan.told, plan.faults)) or story.what,
        seed=plan.seed,
        swarms=count,
        govern=count > SMALL_FEDERATION or not any(isinstance(action, Lie) for action in actions),
        faults_s=faults_s,
        settle_s=SETTLE_S,
        actions=actions,
        agents=plan.names if story.tasks_per_minute else (),
        agents_each=story.agents,
        writes_per_minute=story.writes_per_minute * count,
        tasks_per_minute=story.tasks_per_minute * len(plan.names[::2]),
        lans=tuple(_hosts(plan, lan) for lan in plan.lans),
    )


def make_plan(name: str, *, seed: int, swarms: int | None, seconds: float) -> Plan:
    """Return the plan of a named scenario. Raises UsageError for an unknown name or an unsupported swarm count."""
    if name not in STORIES:
        raise UsageError(f"unknown live scenario {name!r}: specify a file or one of {', '.join(STORIES)}")
    story = STORIES[name]
    count = story.swarms if swarms is None else swarms
    if not story.least <= count <= MAX_SWARMS:
        raise UsageError(f"--swarms must be between {story.least} and {MAX_SWARMS} for {name}, got {count}")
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
    """Return the two sides of the partition that results when the last LAN loses its uplink."""
    *others, lost = lans
    return tuple(sorted(number for lan in others for number in lan)), lost
