"""Shrinks a failing scenario to a minimal one that violates the same invariant.

`ddmin` is delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002) over the
list of actions. Its result is 1-minimal: removing any one action removes the failure. The search then removes swarms,
removes hosts from actions, and shortens the run, and repeats until nothing shrinks. Two failures count as the same if
the same checker reports them.

The hosts to heal (the core) are chosen at random from the hosts that are not hostile, so removing an action could
change them. The search therefore begins by pinning the failing run's core in the scenario.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from msgspec.structs import asdict, replace

from chaos.checkers import Violation
from chaos.scenarios.actions import AnyAction
from chaos.scenarios.roles import GROUPS, ROLES, SINGLE
from chaos.scenarios.scenario import HOST_LISTS, SPARES, Scenario, hosts_of
from chaos.simulator.runner import Report, run

T = TypeVar("T")

LEADS_MS = (0, 1_000, 5_000)  # the idle times to try before the first action


def ddmin(items: Sequence[T], fails: Callable[[Sequence[T]], bool]) -> list[T]:
    """Return a 1-minimal subset of `items` that still fails. `items` itself must fail."""
    left = list(items)
    pieces = 2
    while left:
        size = -(-len(left) // pieces)
        for start in range(0, len(left), size):
            rest = left[:start] + left[start + size :]
            if fails(rest):
                left, pieces = rest, max(2, pieces - 1)
                break
        else:
            if size == 1:
                break
            pieces = min(len(left), 2 * pieces)
    return left


@dataclass(slots=True)
class Minimizer:
    """Searches for a minimal failing scenario.

    `best` is the smallest scenario found so far that fails in the same way as `scenario`, and can be read at any
    time. `on_progress` is called after each candidate has been run.
    """

    scenario: Scenario
    on_progress: Callable[[Minimizer], None] = lambda minimizer: None
    execute: Callable[[Scenario], Report] = run
    best: Scenario = field(init=False)
    violation: Violation | None = None
    runs: int = 0
    _passed: set[Scenario] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.best = self.scenario

    def search(self) -> bool:
        """Minimize the scenario. Return False if it does not fail."""
        report = self.execute(self.scenario)
        self.runs = 1
        if report.violation is None:
            return False
        self._keep(self.scenario, report)
        if report.core:
            self._breaks(core=report.core)
        else:
            self._breaks(faults_s=report.violation.at // 1_000_000 + 1)
        before = None
        while before != self.best:
            before = self.best
            self._fewer_actions()
            self._fewer_swarms()
            self._fewer_hosts()
            self._fewer_closed()
            self._sooner()
        return True

    def _breaks(self, **changes: object) -> bool:
        """Run the scenario `best` with the given changes applied.

        If it still fails in the same way, store the changed scenario as `best` and return True.
        """
        try:
            candidate = replace(self.best, digest=None, **changes)
        except ValueError:  # not a valid scenario: for example, a rollout needs all of its founders
            return False
        if candidate == replace(self.best, digest=None) or candidate in self._passed:
            return False
        report = self.execute(candidate)
        self.runs += 1
        same = _checker(report.violation) == _checker(self.violation)
        if same:
            self._keep(candidate, report)
        else:
            self._passed.add(candidate)
        self.on_progress(self)
        return same

    def _keep(self, candidate: Scenario, report: Report) -> None:
        self.best = replace(candidate, digest=report.digest)
        self.violation = report.violation

    def _fewer_actions(self) -> None:
        ddmin(self.best.actions, lambda actions: self._breaks(actions=tuple(actions)))

    def _fewer_swarms(self) -> None:
        """Try removing each swarm, starting with the last. The swarms after a removed one are renumbered."""
        for number in range(self.best.swarms, 0, -1):
            if self.best.swarms > 1:
                self._breaks(**without(self.best, number))

    def _fewer_hosts(self) -> None:
        """Try removing hosts from each action's host lists, such as `sources` and `targets`."""
        for place in range(len(self.best.actions)):
            for group in GROUPS:
                for host in getattr(self.best.actions[place], group, ()):
                    action = self.best.actions[place]
                    left = tuple(one for one in getattr(action, group) if one != host)
                    if left:
                        actions = list(self.best.actions)
                        actions[place] = replace(action, **{group: left})
                        self._breaks(actions=tuple(actions))

    def _fewer_closed(self) -> None:
        """Try to shrink `Scenario.closed`, the list of hosts that cannot be dialled, by removing one host at a
        time.
        """
        for host in self.best.closed:
            self._breaks(closed=tuple(one for one in self.best.closed if one != host))

    def _sooner(self) -> None:
        """Try shortening the run by removing idle time at its start and end."""
        first = min((action.at_ms for action in self.best.actions), default=0)
        for lead in (lead for lead in LEADS_MS if lead < first):
            moved = tuple(replace(action, at_ms=action.at_ms - first + lead) for action in self.best.actions)
            if self._breaks(actions=moved):
                break
        last = max((action.at_ms for action in self.best.actions), default=0) // 1_000
        broke = 0 if self.violation is None else self.violation.at // 1_000_000
        for second in sorted({last + 1, broke + 1}):
            if second < self.best.faults_s:
                self._breaks(faults_s=second)


def _checker(violation: Violation | None) -> str:
    return "" if violation is None else violation.checker


def without(scenario: Scenario, number: int) -> dict[str, object]:
    """Return the field changes that remove swarm `number` from `scenario` and renumber the remaining swarms.

    If the hosts that remain in the scenario's `core` are no longer a majority, `core` is unset, so that the run
    chooses new hosts to heal.
    """
    gone = {f"s{number}{what}" for what in ("", "'", *SPARES)}  # the swarm, its twin and its backups

    def renamed(host: str) -> str:
        if host in ROLES:
            return host
        digits = host.strip(f"s'{SPARES}")
        return f"s{int(digits) - 1}{host[1 + len(digits) :]}" if int(digits) > number else host

    def moved(action: AnyAction) -> AnyAction | None:
        fields = asdict(action)
        singles = {name: fields[name] for name in SINGLE if fields.get(name) is not None}
        changes: dict[str, object] = {name: renamed(host) for name, host in singles.items()}
        for name in GROUPS:
            if fields.get(name):
                changes[name] = remaining(fields[name])
        return None if gone & set(singles.values()) or () in changes.values() else replace(action, **changes)

    def remaining(listed: Sequence[str]) -> tuple[str, ...]:
        return tuple(renamed(host) for host in listed if host not in gone)

    swarms = scenario.swarms - 1
    core = None if scenario.core is None else remaining(scenario.core)
    return {
        "swarms": swarms,
        **{name: remaining(getattr(scenario, name)) for name in HOST_LISTS},
        "liar": next(iter(remaining([scenario.liar] if scenario.liar else [])), None),
        "tasks_per_minute": scenario.tasks_per_minute if remaining(scenario.agents) else 0,
        "expire_s": tuple((renamed(host), seconds) for host, seconds in scenario.expire_s if host not in gone),
        "core": core if core is not None and len(core) > swarms // 2 else None,
        "actions": tuple(kept for action in scenario.actions if (kept := moved(action)) is not None),
    }


def size(scenario: Scenario) -> str:
    hosts = {host for action in scenario.actions for host in hosts_of(action)}
    return f"{len(scenario.actions)} actions on {len(hosts)} of {scenario.swarms} swarms, {scenario.faults_s} s"
