"""Raises the open file limit. Each connection and each agent pipe requires a file descriptor.

Shells start programs with a low soft limit (256 on macOS, 1024 on most other systems), which any program may raise.
"""

from __future__ import annotations

import logging
import resource
from collections.abc import Sequence
from contextlib import suppress

from bootstrap.home.config import Config
from lending.protocol.effects.agent_io import Pool

_OWN = 768  # descriptors for the node itself: control and metrics clients, files, libraries
_OF_AN_AGENT = 8
_OF_A_SLOT = 3  # a task's socket and its connections

_LOGGER = logging.getLogger("zenmesh")


def allow_open_files(config: Config, pools: Sequence[Pool] | None = None) -> None:
    """Raise the open file limit enough for the connections that `config` allows, and for its agents or `pools`.

    Logs a warning if the limit cannot be raised.
    """
    pools = config.agents if pools is None else pools
    of_agents = sum(_OF_AN_AGENT * pool.count + _OF_A_SLOT * (pool.slots - pool.count) for pool in pools)
    raise_limit(_OWN + config.limits.max_links + of_agents, "limits.max_links")


def raise_limit(wanted: int, setting: str) -> None:
    """Raise the open file limit to `wanted`. If that fails, log a warning that suggests lowering `setting`."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return
    most = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    with suppress(OSError, ValueError):  # macOS enforces an additional system-wide limit
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
        soft = most
    if soft < wanted:
        advice = f"raise the limit (`ulimit -n`, LimitNOFILE in a systemd unit), or lower {setting}"
        _LOGGER.warning("the open file limit is %d, but this node may need %d: %s", soft, wanted, advice)
