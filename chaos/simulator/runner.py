"""Runs one scenario through its safety phase and its liveness phase, and reports the result.

    report = run(scenario)
    report.violation        # None, or the first invariant violation
    report.digest           # the same for the same scenario, on any machine

The core is the set of hosts that are healed when the faults end, and that must then converge. It is a random majority
of the hosts, chosen from those that are not hostile. All other hosts keep their faults.
"""

from __future__ import annotations

import gc
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import PurePath

from chaos.canaries import CANARIES
from chaos.checkers import ALL, Broken, Checker, Panel, Violation
from chaos.checkers.consensus.progress import calm
from chaos.checkers.consensus.statements import promised
from chaos.checkers.federation.one_federation import FleetPanel, OneFederation, unfinished_founding
from chaos.checkers.federation.rollout import SafeRollout, unfinished_rollout
from chaos.checkers.federation.succession import awaited
from chaos.checkers.replication.convergence import converged, forked
from chaos.checkers.tasks.departures import undeleted
from chaos.checkers.tasks.lending import unfinished
from chaos.checkers.tasks.moves import moving
from chaos.checkers.tasks.offers import OffersKnown, outdated_offers
from chaos.checkers.tasks.takeovers import unsettled
from chaos.checkers.workers.hosted import HOSTED_CHECKERS, open_requests
from chaos.checkers.workers.shared_tasks import SHARED_CHECKERS, unrepaired
from chaos.coding.checkers.requests import disagreements
from chaos.coding.checkers.reviews import undecided
from chaos.faults.dispatch import heal, perform
from chaos.scenarios.actions import AnyAction, Task, Write
from chaos.scenarios.scenario import LIVE_ONLY, Scenario, given
from chaos.scenarios.summary import TOO_LATE, Summary
from chaos.simulator.fleet_world import FleetWorld
from chaos.simulator.host import Host
from chaos.simulator.observation import leader, refusals, started
from chaos.simulator.rollout_world import RolloutWorld
from chaos.simulator.rules import Rules
from chaos.simulator.trace import Kind, Trace
from chaos.simulator.world import SECOND, World
from chaos.workloads.messages import caught_up
from chaos.workloads.refund_users import serve_questions
from wire.errors import UsageError
from wire.rng import Rng

_NEW_OBJECTS = 200_000  # allocations between two young garbage collections
_LOOK = SECOND // 10  # the interval between checks for convergence


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The result of a run. Times are virtual microseconds."""

    scenario: Scenario
    violation: Violation | None
    virtual: int
    events: int
    digest: str
    trace: Trace
    settled: int | None  # how long the core took to converge, once it was healed
    core: tuple[str, ...]  # the healed hosts; empty if the run ended during the faults
    summary: Summary = field(default_factory=Summary)
    performed: tuple[AnyAction, ...] = ()  # the faults, with hosts in place of roles


def run(
    scenario: Scenario,
    *,
    checkers: Sequence[type[Checker]] = ALL,
    rules: Callable[[Rng], Rules] | None = None,
    keep: bool = False,
    progress: Callable[[int], None] = lambda now: None,
) -> Report:
    """Run `scenario` to its end or to the first violation. `progress` is called regularly with the virtual time.

    `rules` defaults to the rules of the scenario's injected bug, if it has one. Raises UsageError for an unknown bug,
    or for a scenario that requires real processes.
    """
    if real := [name for name in given(scenario) if name in LIVE_ONLY]:
        raise UsageError(f"the field {real[0]} requires real processes: run this scenario with `zenmesh chaos live`")
    kind, panel = _world_and_panel(scenario, checkers)
    world = kind(scenario, (panel,), rules or rules_of(scenario.canary), keep)
    violation, settled = None, None
    core: list[Host] = []
    with rare_collections():
        try:
            _faults(world, progress)
            core = core_of(world)
            settled = _settle(world, panel, core, progress)
        except Broken as broken:
            violation = broken.violation
        except Exception as error:
            violation = _unforeseen(world, error)
    for action, why in refusals(world):
        world.summary.skip(action, why)
    for action, id_ in started(world):
        world.summary.started(action, id_)
    return Report(
        scenario=scenario,
        violation=violation,
        virtual=world.now,
        events=world.events,
        digest=world.trace.digest,
        trace=world.trace,
        settled=settled,
        core=tuple(host.name for host in core),
        summary=world.summary,
        performed=tuple(world.performed),
    )


def _world_and_panel(scenario: Scenario, checkers: Sequence[type[Checker]]) -> tuple[type[World], Panel]:
    # The checkers of shared tasks assume that no user retries one.
    shared = [checker() for checker in SHARED_CHECKERS] if scenario.shared_per_minute and not scenario.hosted else []
    hosted = [checker() for checker in HOSTED_CHECKERS] if scenario.hosted else []
    if scenario.rollout:
        return RolloutWorld, FleetPanel([SafeRollout(), OffersKnown(), *shared, *hosted])
    if scenario.expect:
        return FleetWorld, FleetPanel([OneFederation(), OffersKnown(), *shared, *hosted])
    return World, Panel([*hosted, *(checker() for checker in checkers)])


def rules_of(canary: str | None) -> Callable[[Rng], Rules]:
    """Return the `Rules` class that injects the bug named `canary`, or the bug-free `Rules` if `canary` is None."""
    if canary is None:
        return Rules
    if canary not in CANARIES:
        raise UsageError(f"unknown injected bug {canary!r}: expected one of {', '.join(CANARIES)}")
    return CANARIES[canary].rules


@contextmanager
def rare_collections() -> Iterator[None]:
    """Reduce the frequency of garbage collection.

    A simulated world has few reference cycles, and collection would otherwise take a tenth of the run time.
    """
    before = gc.get_threshold()
    gc.set_threshold(_NEW_OBJECTS, *before[1:])
    try:
        yield
    finally:
        gc.set_threshold(*before)


def _unforeseen(world: World, error: Exception) -> Violation:
    """Convert an uncaught exception into a violation that reports where it was raised.

    Such an exception would terminate a real daemon.
    """
    place = traceback.extract_tb(error.__traceback__)[-1]
    what = f"{error} (in {place.name}, {PurePath(place.filename).name}:{place.lineno})"
    return Violation(type(error).__name__, world.now, "", what)


def core_of(world: World) -> list[Host]:
    """Return the hosts to heal in the liveness phase. These hosts are called the core.

    Unless the scenario specifies the core, it is a random majority of the hosts. Hostile hosts and hosts with a
    forked log are never chosen, and at least one chosen host can be dialled by all the others. If too few hosts
    qualify, the result is empty and liveness is not checked.
    """
    if isinstance(world, FleetWorld):
        return list(world.hosts.values())
    if world.scenario.core is not None:
        return [world.hosts[name] for name in world.scenario.core if name in world.hosts]
    able, core = _drawn_core(world)
    if not core or any(map(world.steady, core)):
        return core
    meeting = next(filter(world.steady, able), None)
    return [] if meeting is None else [*core, meeting]


def _drawn_core(world: World) -> tuple[list[Host], list[Host]]:
    """Randomly choose the hosts to heal in the liveness phase. Return the eligible hosts and the chosen hosts."""
    rng = world.rng.split("core")
    convicted = forked(world.hosts.values())
    able = [host for host in world.hosts.values() if not host.byzantine and host.home.swarm not in convicted]
    if world.scenario.govern:
        able = [host for host in able if world.member(host)]
        return able, _core_with_a_quorum(world, rng, able)
    least = len(world.colony.homes) // 2 + 1
    return able, rng.sample(able, least + rng.randbelow(len(able) - least + 1)) if len(able) >= least else []


def _core_with_a_quorum(world: World, rng: Rng, able: list[Host]) -> list[Host]:
    """Return a random subset of the hosts in `able` that forms a quorum.

    Returns [] if there is no such subset, or if so many voters were Byzantine that the chain may have forked.
    """
    if not promised(world):
        return []
    order = rng.shuffled(able)
    least = next((size for size in range(1, len(order) + 1) if world.quorate(order[:size])), None)
    return [] if least is None else order[: least + rng.randbelow(len(order) - least + 1)]


def _faults(world: World, progress: Callable[[int], None]) -> None:
    end = world.scenario.faults_s * SECOND
    for action in (*world.scenario.actions, *_steady_load(world.scenario)):
        if action.at_ms * 1_000 < end:
            world.at(action.at_ms * 1_000, partial(perform, world, action))
        else:
            world.summary.skip(action, TOO_LATE)
    for host in list(world.hosts.values()):
        world.start(host)
    if world.scenario.hosted:
        serve_questions(world)
    for second in range(1, world.scenario.faults_s + 1):
        world.run(second * SECOND)
        world.summary.leads(world.now // 1_000, leader(world))
        progress(world.now)


def _steady_load(scenario: Scenario) -> Iterator[AnyAction]:
    """Yield writes and tasks at the scenario's per-minute rates, distributed round-robin over the hosts."""
    writers, submitters = scenario.hosts, scenario.hosts[::2]
    for number in range(scenario.faults_s * scenario.writes_per_minute // 60):
        at_ms = number * 60_000 // scenario.writes_per_minute
        yield Write(at_ms=at_ms, host=writers[number % len(writers)], key=f"steady-{number}")
    for number in range(scenario.faults_s * scenario.tasks_per_minute // 60):
        yield Task(at_ms=number * 60_000 // scenario.tasks_per_minute, host=submitters[number % len(submitters)])


def _settle(world: World, panel: Panel, core: list[Host], progress: Callable[[int], None]) -> int:
    """Heal the hosts in `core`, and run until they converge or `settle_s` expires. Return the time taken."""
    world.trace.note(world.now, "", Kind.FAULT, "heal", " ".join(host.name for host in core))
    began, limit = world.now, world.now + world.scenario.settle_s * SECOND
    heal(world, core)
    world.core = core
    while world.now < limit and (not _is_settled(world, core) or any(outdated_offers(world, core))):
        world.run(world.now + _LOOK)
        world.summary.leads(world.now // 1_000, leader(world))
        progress(world.now)
    panel.ended(world, core)
    return world.now - began


def _is_fleet_settled(world: FleetWorld) -> bool:
    if isinstance(world, RolloutWorld):
        return not world.progress and not any(unfinished_rollout(world))
    return not any(unfinished_founding(world))


def _is_settled(world: World, core: list[Host]) -> bool:
    if any(open_requests(world, core)):
        return False
    if isinstance(world, FleetWorld):
        is_served = _is_fleet_settled(world) and not (world.customers and world.customers.audit())
        return is_served and not any(unrepaired(world))
    return (
        converged(world, core)
        and calm(world, core)
        and not awaited(world, core)
        and not unfinished(world, core)
        and not moving(world, core)
        and not undecided(world, core)
        and not disagreements(world, core)
        and not undeleted(core)
        and not unsettled(world, core)
        and caught_up(world, core)
    )
