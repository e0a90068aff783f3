"""Plays a scenario on a live cluster: first its scheduled actions, and then the liveness phase.

One thread injects all faults, and polls the nodes' status between faults. A fault with a duration schedules its own
end. After `faults_s` seconds, every fault ends and all nodes must converge.
"""

from __future__ import annotations

import sched
import signal
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

from msgspec import UNSET

from chaos.faults.network import sides
from chaos.live import worker
from chaos.live.cluster import POLL_S, LinkFault, LiveCluster
from chaos.live.conditions import CLEAR, CUT, LinkConditions
from chaos.live.swarm import Swarm
from chaos.live.users import REQUESTS, NoEffect, Users
from chaos.scenarios.actions import (
    Action,
    AnyAction,
    Clog,
    Crash,
    Cut,
    Left,
    Lie,
    Link,
    Pause,
    Propose,
    Silence,
    Start,
    Stop,
)
from chaos.scenarios.roles import LEADER, PATIENCE_MS, ROLES, Vacant, agreed_leader, aim
from chaos.scenarios.scenario import Scenario, hosts_of
from chaos.scenarios.summary import NO_LINK, TOO_LATE, Summary

LOOK_S = 1.0  # the interval between status polls of all nodes


class Player:
    """Plays one scenario on a federation that is already running. The scenario's files are in `folder`."""

    def __init__(
        self, cluster: LiveCluster, scenario: Scenario, summary: Summary, folder: Path | None = None
    ) -> None:
        self._cluster = cluster
        self._scenario = scenario
        self._summary = summary
        self._users = Users(cluster, scenario, summary, folder)
        self._began = time.monotonic()
        self._agenda = sched.scheduler(self._now, time.sleep)

    def play(self) -> None:
        """Run the scenario's fault phase, and then its liveness phase.

        Raises Stuck if a condition that the run waits for is not met in time.
        """
        with closing(self._users):
            self._schedule()
            self._load()
            self._agenda.run()
            self._settle()

    def _now(self) -> float:
        return time.monotonic() - self._began

    def _schedule(self) -> None:
        left_out = {}
        for action in self._scenario.actions:
            if why := self._lacks(action):
                left_out[f"{action.__struct_config__.tag} at {action.at_ms} ms"] = why
                self._summary.skip(action, why)
            elif action.at_ms >= self._scenario.faults_s * 1_000:
                self._summary.skip(action, TOO_LATE)
            else:
                self._agenda.enterabs(action.at_ms / 1_000, 1, self._perform, (action,))
        self._cluster.leave_out(left_out)
        self._agenda.enterabs(0, 0, self._watch)
        self._agenda.enterabs(self._scenario.faults_s, 2, lambda: None)

    def _later(self, seconds: float, step: Callable[..., None], *arguments: object) -> bool:
        """Schedule a step, unless the fault phase ends before it is due. Return True if it was scheduled."""
        if in_time := self._now() + seconds < self._scenario.faults_s:
            self._agenda.enter(seconds, 0, step, arguments)
        return in_time

    def _lacks(self, action: AnyAction) -> str:
        """Return the reason why this run cannot perform an action, or "" if it can."""
        if type(action) not in (*_FAULTS, *REQUESTS) or not {*hosts_of(action)} <= {*self._scenario.hosts, *ROLES}:
            return "only supported in simulated runs"
        if isinstance(action, Propose) and action.action in ("admit", "expel"):
            return "membership cannot change in a live run"
        if isinstance(action, Cut | Clog | Link | Silence | Pause) and not action.for_ms:
            return "its for_ms is 0"
        if isinstance(action, Link) and _conditions(action) == CLEAR:
            return "it sets no delay, jitter, bandwidth limit or loss"
        return self._cluster.lacks(_conditions(action)) if isinstance(action, Link) else ""

    def _load(self) -> None:
        hosts = self._scenario.hosts
        if self._scenario.writes_per_minute:
            self._cluster.write(60 * len(hosts) / self._scenario.writes_per_minute)
        if self._scenario.tasks_per_minute:
            self._cluster.work(60 * len(hosts[::2]) / self._scenario.tasks_per_minute)

    def _perform(self, action: AnyAction) -> None:
        try:
            aimed: Any = aim(action, self._scenario.hosts, self._holder)
            self._summary.aimed(action, aimed)
            if type(aimed) in REQUESTS:
                self._users.begin(aimed)
            else:
                self._inject(action, aimed)
        except Vacant as vacant:
            waits = self._now() * 1_000 < action.at_ms + PATIENCE_MS
            if not (waits and self._later(POLL_S, self._perform, action)):
                self._summary.skip(action, str(vacant))
        except NoEffect as error:
            self._summary.skip(action, str(error))

    def _inject(self, action: AnyAction, aimed: AnyAction) -> None:
        """Inject the fault that a scenario action describes.

        `action` is the action as written in the scenario. `aimed` is a copy in which roles such as "leader" have been
        replaced by host names.
        """
        earlier = sum(step.is_fault for step in self._cluster.deeds)
        _FAULTS[type(aimed)](self, aimed)
        if not isinstance(action, Start):
            self._summary.causes[earlier] = action
        for name, default in _SIMULATED.get(type(action), {}).items():
            if getattr(action, name) != default:
                self._summary.miss(action, f"{name} is only supported in simulated runs")

    def _settle(self) -> None:
        cluster = self._cluster
        if cluster.link_faults:
            cluster.heal()
        for swarm in cluster.swarms:
            if swarm.process is None:
                cluster.start(swarm)
            elif swarm.name in cluster.paused:
                cluster.resume(swarm)
        cluster.wait_for_writes(1)
        cluster.wait_for_blame()
        self._users.finish()
        cluster.finish_working()
        cluster.finish_writing()
        cluster.agree()
        self._leader()

    # roles

    def _watch(self) -> None:
        self._leader()
        self._later(LOOK_S, self._watch)

    def _holder(self, role: str) -> str | None:
        return self._leader() if role == LEADER else min(self._running(), default=(0, 0, None))[2]

    def _leader(self) -> str | None:
        """Poll all nodes, and return the leader that most of them report."""
        named = (status["consensus"]["leader"] for status in self._cluster.look().values() if status.get("consensus"))
        leader = agreed_leader(named, self._scenario.swarms)
        self._summary.leads(round(self._now() * 1_000), leader)
        return leader

    def _running(self) -> Iterator[tuple[tuple[bool, bool], int, str]]:
        """Yield a tuple (sort key, submission time, lender) for each running task.

        The sort key orders user-defined tasks before built-in tasks. Within each group, remote tasks come before
        tasks that run on the borrower's own swarm.

        A task is included only if its lender confirms that the agent is busy. The borrower's view is not enough,
        because a borrower does not immediately notice that a lender has died.
        """
        awake = {swarm.name: swarm for swarm in self._cluster.awake}
        agents = (row for swarm in awake.values() for row in swarm.ask("agents").get("agents", ()))
        busy = {(row["swarm"], row["agent"]) for row in agents if row["state"] == "busy"}
        for name, swarm in awake.items():
            for row in swarm.ask("task/list", state="RUNNING", results=False).get("tasks", ()):
                if (row["swarm"], row["agent"]) in busy:
                    yield (row["type"] == worker.TYPE, row["swarm"] == name), row["submitted_ms"], row["swarm"]

    # processes

    def _up(self, host: str) -> Swarm:
        swarm = self._cluster.swarm(host)
        if swarm.process is None:
            raise NoEffect(f"{host} is down")
        return swarm

    def _crash(self, action: Crash) -> None:
        swarm = self._up(action.host)
        self._cluster.end(swarm, signal.SIGKILL)
        if action.for_ms is not UNSET:
            self._later(action.for_ms / 1_000, self._restart, swarm)

    def _restart(self, swarm: Swarm) -> None:
        if swarm.process is None:
            self._cluster.start(swarm)

    def _stop(self, action: Stop) -> None:
        self._cluster.end(self._up(action.host), signal.SIGTERM)

    def _start(self, action: Start) -> None:
        swarm = self._cluster.swarm(action.host)
        if swarm.process is not None:
            raise NoEffect(f"{action.host} is running")
        self._cluster.start(swarm)

    def _pause(self, action: Pause) -> None:
        swarm = self._up(action.host)
        if swarm.name in self._cluster.paused:
            raise NoEffect(f"{action.host} is paused")
        self._cluster.freeze(swarm)
        self._later(action.for_ms / 1_000, self._resume, swarm, swarm.process)

    def _resume(self, swarm: Swarm, process: object) -> None:
        if swarm.process is process:
            self._cluster.resume(swarm)

    def _lie(self, action: Lie) -> None:
        if action.host in self._cluster.evidence.hostile:
            raise NoEffect(f"{action.host} is already Byzantine")
        self._cluster.corrupt(self._scenario.hosts.index(action.host))

    # links

    def _cut(self, action: Cut | Clog) -> None:
        both = isinstance(action, Cut) and action.both
        self._spoil(action, both, f"cut: {sides(action)}", cut=(action.sources, action.targets))

    def _silence(self, action: Silence) -> None:
        self._cut(Clog(at_ms=action.at_ms, sources=(action.host,), targets=action.towards, for_ms=action.for_ms))

    def _link(self, action: Link) -> None:
        conditions = _conditions(action)
        self._spoil(
            action,
            True,
            f"bad links: {sides(action)}, {conditions}",
            worse=action.sources,
            towards=action.targets,
            way=conditions,
        )

    def _spoil(self, action: Cut | Clog | Link, both: bool, text: str, **step: Any) -> None:
        """Cut or degrade the links that `action` specifies, and schedule their repair for when the action ends.

        If `both` is true, the reverse direction is affected too. Keyword arguments are stored as `StoryStep` fields.
        """
        pairs = [(source, target) for source in action.sources for target in action.targets if source != target]
        if not pairs:
            raise NoEffect(NO_LINK)
        pairs += [(target, source) for source, target in pairs if both]
        self._cluster.add_link_fault(fault := LinkFault(pairs, step.get("way", CUT), text), **step)
        self._later(action.for_ms / 1_000, self._cluster.repair, fault, f"repaired: {sides(action)}")


def _conditions(action: Link) -> LinkConditions:
    """Return the link conditions of an action.

    The default delay of 1 ms is treated as no added delay, because real links already take about that long.
    """
    delay_ms = action.delay_ms if action.delay_ms > 1 else 0
    return LinkConditions(
        delay_ms=delay_ms, jitter_ms=action.jitter_ms, bytes_per_s=action.bytes_per_s, loss=action.loss
    )


# The fields of faults that real processes ignore, with their default values.
_SIMULATED: Mapping[type[Action], Mapping[str, object]] = {
    Crash: {"leaves": Left.KILL, "steps": 0},
    Link: {"corrupt": 0, "duplicate": 0, "reorder": 0},
}
_FAULTS: Mapping[type[Action], Callable[[Player, Any], None]] = {
    Crash: Player._crash,
    Start: Player._start,
    Stop: Player._stop,
    Pause: Player._pause,
    Lie: Player._lie,
    Cut: Player._cut,
    Clog: Player._cut,
    Silence: Player._silence,
    Link: Player._link,
}
