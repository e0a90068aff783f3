"""Raises the open file limit. Each connection and each agent pipe requires a file descriptor.

Shells start programs with a low soft limit (256 on macOS, 1024 on most other systems), which any program may raise.
"""

from __future__ import annotations

import logging
import resource
from contextlib import suppress

from bootstrap.home.config import Config

_OWN = 768  # descriptors for the node itself: control and metrics clients, files, libraries
_OF_AN_AGENT = 8

_LOGGER = logging.getLogger("zenmesh")


def allow_open_files(config: Config) -> None:
    """Raise the open file limit enough for the connections and agents that `config` allows.

    Logs a warning if the limit cannot be raised.
    """
    agents = sum(pool.count for pool in config.agents)
    raise_limit(_OWN + config.limits.max_links + _OF_AN_AGENT * agents, "limits.max_links")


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
