"""Injects faults into a local federation and checks its invariants, for `zenmesh.testing.Federation`."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from itertools import count, permutations
from typing import Any

import msgspec

from chaos.live.checks import Broken, judge
from chaos.live.cluster import STARTUP_POLL_S, LinkFault, LiveCluster, Stuck
from chaos.live.conditions import CLEAR, CUT, LinkConditions
from chaos.live.networks import LoopbackNetwork
from chaos.live.swarm import Swarm
from chaos.live.timeline import live_page
from chaos.scenarios.roles import agreed_leader
from wire.errors import UsageError

TIMELINE = "timeline.html"
_MEMORY_CHECK = "memory"  # not an invariant here, because a node's memory depends on the application's data


class Controller:
    """Controls a running cluster. Each method that injects a fault returns a number to pass to `undo`."""

    def __init__(self, cluster: LiveCluster) -> None:
        self._cluster = cluster
        self._numbers = count(1)
        self._active: dict[int, Callable[[], None]] = {}  # the function that ends each fault
        self._process_faults: dict[str, int] = {}  # the latest kill or pause of each swarm
        self._broken: list[Broken] = []
        cluster.evidence.began_ms = time.time_ns() // 1_000_000

    def kill(self, swarm: str) -> int:
        node = self._running(swarm)
        self._cluster.look()  # evidence for the checks that compare a node's state before and after a restart
        self._cluster.end(node, signal.SIGKILL)
        return self._add_process_fault(swarm, lambda: self._start(node))

    def restart(self, swarm: str) -> None:
        node = self._cluster.swarm(swarm)
        self._active.pop(self._process_faults.get(swarm, 0), None)
        if node.process is not None:
            self._cluster.look()
            self._cluster.end(self._running(swarm), signal.SIGTERM)
        self._start(node)

    def pause(self, swarm: str) -> int:
        node = self._running(swarm)
        if swarm in self._cluster.paused:
            raise UsageError(f"{swarm} is already paused")
        self._cluster.freeze(node)
        return self._add_process_fault(swarm, lambda: self._cluster.resume(node))

    def partition(self, groups: Sequence[Sequence[str]]) -> int:
        listed = [name for group in groups for name in group]
        if repeated := [name for name in listed if listed.count(name) > 1]:
            raise UsageError(f"{repeated[0]} is listed more than once")
        rest = [name for name in self._cluster.evidence.swarms if name not in listed]
        sides = tuple(tuple(group) for group in (*groups, rest) if group)
        if len(sides) < 2:
            raise UsageError("this partition would cut no link, because all nodes are in one group")
        pairs = [(source, target) for one, other in permutations(sides, 2) for source in one for target in other]
        where = " | ".join(map(" ".join, sides))
        return self._add_link_fault(LinkFault(pairs, CUT, f"cut: {where}"), where, cut=sides)

    def slow(self, swarm: str, conditions: Mapping[str, Any]) -> int:
        try:
            link = msgspec.convert(conditions, LinkConditions)
        except msgspec.ValidationError as error:
            raise UsageError(f"invalid link conditions: {error}") from None
        if min(link.delay_ms, link.jitter_ms) < 0 or not 0 <= link.loss < 1:
            raise UsageError("delay_ms and jitter_ms must not be negative, and loss must be at least 0 and below 1")
        if link.bytes_per_s is not None and link.bytes_per_s <= 0:
            raise UsageError("bytes_per_s must be positive")
        if link == CLEAR:
            raise UsageError("specify at least one of delay_ms, jitter_ms, bytes_per_s and loss")
        pairs = [pair for pair in permutations(self._cluster.evidence.swarms, 2) if swarm in pair]
        if not pairs:
            raise UsageError(f"{swarm} has no links, because it is the only node")
        fault = LinkFault(pairs, link, f"bad links: {swarm}, {link}")
        return self._add_link_fault(fault, swarm, worse=(swarm,), way=link)

    def undo(self, number: int) -> None:
        """End a fault, unless it has already ended."""
        if end := self._active.pop(number, None):
            end()

    def heal(self) -> None:
        """End all faults."""
        for number in list(self._active):
            self.undo(number)

    def leader(self) -> str | None:
        """Return the leader that most nodes report.

        Return None if no majority agrees on a leader, or if the leader is down or paused.
        """
        looks = self._cluster.look()
        named = (status["consensus"]["leader"] for status in looks.values() if status.get("consensus"))
        leader = agreed_leader(named, len(self._cluster.swarms))
        return leader if leader in looks else None

    def is_busy(self, swarm: str, agent: str) -> bool:
        """Return True if the node of `swarm` reports that `agent` is running a task."""
        rows = (
            row for node in self._cluster.awake if node.name == swarm for row in node.ask("agents").get("agents", ())
        )
        return any((row["agent"], row["state"]) == (agent, "busy") for row in rows)

    def verify(self) -> list[dict[str, str]]:
        """End all faults, wait for convergence, and return the violated invariants. The nodes keep running."""
        cluster, evidence = self._cluster, self._cluster.evidence
        try:
            self.heal()
            # Keep the statuses that agreed, because the application may write again before another poll.
            evidence.final, evidence.stuck = cluster.agree(), []
        except Stuck as error:
            evidence.final, evidence.stuck = cluster.look(), [("", str(error))]
        evidence.ended, evidence.traced = cluster.exited(), cluster.read_traces()
        self._broken = [one for one in judge(evidence) if one.check != _MEMORY_CHECK]
        return [asdict(one) for one in self._broken]

    def write_timeline(self, title: str, message: str, command: str) -> None:
        """Stop the nodes, so that their traces are complete, and write the timeline of a failed test."""
        cluster = self._cluster
        tasks = [row for node in cluster.awake for row in node.ask("task/list", results=False).get("tasks", ())]
        cluster.end_all()
        members = (row for seen in cluster.evidence.sightings for row in seen.status["members"])
        page = live_page(
            title,
            0,
            len(cluster.swarms),
            deeds=cluster.deeds,
            traced=cluster.read_traces(),
            peers={row["peer_id"]: row["swarm"] for row in members},
            violations=[(one.check, one.swarm, one.what) for one in self._broken] or [("test", "", message)],
            command=command,
            ground=LoopbackNetwork.name,
            began_ms=cluster.evidence.began_ms,
            task_labels={row["id"]: row["summary"] for row in tasks if row.get("summary")},
        )
        (cluster.directory / TIMELINE).write_text(page, "utf-8", "replace")

    def _running(self, swarm: str) -> Swarm:
        """Return the named swarm, after checking that its node is still running.

        Raises Stuck if the node has exited unexpectedly, so that injecting a fault cannot hide a real crash. Raises
        UsageError if the node was already stopped.
        """
        node = self._cluster.swarm(swarm)
        if node.process is None:
            raise UsageError(f"{swarm} is already down")
        if (code := node.process.poll()) is not None:
            raise Stuck(f"{swarm} exited with code {code} ({node.last_log_line()})")
        return node

    def _start(self, node: Swarm) -> None:
        self._cluster.start(node)
        self._cluster.until(lambda looks: True, f"{node.name} has restarted", [node], poll_s=STARTUP_POLL_S)

    def _add_process_fault(self, swarm: str, end: Callable[[], None]) -> int:
        self._active.pop(self._process_faults.get(swarm, 0), None)  # a kill replaces a pause
        number = self._process_faults[swarm] = next(self._numbers)
        self._active[number] = end
        return number

    def _add_link_fault(self, fault: LinkFault, where: str, **step: Any) -> int:
        self._cluster.add_link_fault(fault, **step)
        self._active[number := next(self._numbers)] = lambda: self._cluster.repair(fault, f"repaired: {where}")
        return number
