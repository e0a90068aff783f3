"""Tracks whether the pools of the pools file are serving, for `zenmesh status` and `/readyz/pools`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec import Struct

from lending.protocol.effects.agent_io import AgentGone, AgentReady, Hold, Pool
from mesh.runtime.reporting import LOGGER
from zenmesh.codes import Code, Coded

_STATES = {Hold.UNCHECKED: "is being checked", Hold.REFUSED: "failed its checks", None: "has no working process"}


class DeclaredPoolHealth:
    """The reason for each refusal, and which agents have shown that they work."""

    def __init__(self) -> None:
        self._refusals: dict[str, str] = {}  # by type; it applies only while the pool is refused
        self._working: set[str] = set()  # agents that have become ready, and have not failed since

    def observe(self, report: Struct) -> None:
        """Take note of an agent's report. An ordinary restart, such as between two tasks, is not a failure."""
        if isinstance(report, AgentReady):
            self._working.add(report.agent)
        elif isinstance(report, AgentGone) and not report.code:
            self._working.discard(report.agent)

    def refuse(self, type_: str, reason: str) -> None:
        """Record why a pool was refused, and log the reason if it is new."""
        if self._refusals.get(type_) != reason:
            LOGGER.error("%s", reason)
        self._refusals[type_] = reason

    def warnings(self, pools: Sequence[Pool]) -> Iterator[str]:
        return (Coded(Code.POOL_REFUSED, self._refusals[pool.type]) for pool in pools if pool.hold is Hold.REFUSED)

    def problem(self, pools: Sequence[Pool]) -> str:
        """Return why a declared pool is not serving, or "".

        The health checks need no authentication, so this omits the error messages of the pool's code.
        """
        for pool in pools:
            if pool.declared and (pool.hold or self._working.isdisjoint(pool.agents())):
                return f"the pool {pool.type} {_STATES[pool.hold]}: see `zenmesh status`"
        return ""
