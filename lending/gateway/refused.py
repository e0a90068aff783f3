"""Tracks the hosts that tasks were not allowed to access, and reports them to the borrower and the lender."""

from __future__ import annotations

import logging
import shlex
from collections.abc import Sequence

from lending.gateway.addresses import MAX_REFUSED
from lending.protocol.effects.agent_io import Pool
from zenmesh.coding.presets import PRESETS

LOGGER = logging.getLogger("zenmesh.agents")


class RefusedHosts:
    """The hosts most recently blocked for a pool's tasks. The list is reset when the pool changes."""

    def __init__(self, pool: Pool) -> None:
        self.hosts: list[str] = []
        self._pool = pool

    def add(self, host: str) -> bool:
        """Record that the gateway blocked `host`, warn the lender, and return True.

        Some coding agents contact hosts that they do not need. Each agent's preset lists those hosts in `calls_home`.
        If `host` is listed there, do nothing and return False.
        """
        pool = self._pool
        if pool.preset and host in PRESETS[pool.preset].calls_home:
            return False
        if host not in self.hosts:
            self.hosts = [*self.hosts, host][-MAX_REFUSED:]
            advice = f"if you trust the host, run `{allow_command(pool, host)}`"
            LOGGER.warning("agents of type %s: a task was blocked from accessing %s; %s", pool.type, host, advice)
        return True


def with_refused(warning: str, hosts: Sequence[str]) -> str:
    """Return `warning` extended with a list of the hosts that the task was not allowed to access."""
    refusal = (
        f"the task is not allowed to access {', '.join(hosts)} (`zenmesh agents` shows the allowed hosts)"
        if hosts
        else ""
    )
    return "; ".join(filter(None, (refusal, warning)))


def allow_command(pool: Pool, host: str) -> str:
    """Return the command that adds `host` to the pool's allowed hosts."""
    return shlex.join(["zenmesh", "lend", pool.type, "--add-host", host])
