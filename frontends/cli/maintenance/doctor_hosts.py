"""The checks in `zenmesh doctor` that test whether agents can reach their allowed hosts.

The checks use the node's environment variables.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
import psutil

from bootstrap.system.service_variables import variables_of_service
from frontends.cli.maintenance.doctor_machine import Finding
from lending.gateway.private.tokens import IndexToken
from lending.gateway.reach import TRY_S, Targets, Tried
from lending.protocol.effects.agent_io import Pool
from wire.errors import ZenmeshError
from zenmesh.common import launch

_RESTART = (
    "the host is reachable from this shell, so the node is missing your proxy or CA certificate settings. In this"
    " shell, run `zenmesh down` and `zenmesh up`, or `zenmesh service install` if the node is a service"
)
_EGRESS_ADVICE = (
    "start the node from a shell where curl can reach the host. The node uses HTTPS_PROXY, NO_PROXY and"
    " SSL_CERT_FILE. A private address requires its own --add-host. If your proxy refuses the connection, contact its"
    " operator. If the proxy accepts only host names, the server must use HTTPS"
)


def host_findings(home: Path, pools: Sequence[Pool], pid: int | None) -> Iterator[Finding]:
    """Test each pool's hosts and indexes. `pid` is the running node's process ID. Raises ZenmeshError."""
    pools = [pool for pool in pools if pool.allow_hosts]
    if not pools:
        return
    of_node = _tried(pools, _variables_of_node(home, pid))
    has_failed = any(one.problem for found in of_node for one in found)
    of_shell = _tried(pools, os.environ) if has_failed else of_node
    for pool, found, here in zip(pools, of_node, of_shell, strict=True):
        if reached := [one.name + one.note for one in found if not one.problem]:
            yield Finding(f"{pool.type} can reach {', '.join(reached)}")
        for one in found:
            if one.problem:
                advice = _RESTART if (one.name, "") in ((its.name, its.problem) for its in here) else _EGRESS_ADVICE
                yield Finding(f"{pool.type} cannot reach {one.name}: {one.problem}", advice)


def _variables_of_node(home: Path, pid: int | None) -> Mapping[str, str]:
    if pid is not None:
        with suppress(psutil.Error):
            return dict(psutil.Process(pid).environ())
    return variables_of_service(home)


def _tried(pools: Sequence[Pool], variables: Mapping[str, str]) -> list[list[Tried]]:
    try:
        ran = subprocess.run(
            launch.command("lending.gateway.reach"),
            input=msgspec.json.encode([_targets_of(pool) for pool in pools]),
            env=variables,
            cwd="/",
            capture_output=True,
            timeout=4 * TRY_S,
        )
        return msgspec.json.decode(ran.stdout, type=list[list[Tried]])
    except (subprocess.TimeoutExpired, msgspec.DecodeError):
        raise ZenmeshError("failed to test the allowed hosts") from None


def _targets_of(pool: Pool) -> Targets:
    urls = [index.partition("=")[2] for index in pool.indexes]
    urls += [IndexToken.parse(entry).url for entry in pool.index_tokens]
    return Targets(pool.allow_hosts, tuple(dict.fromkeys(urls)))
