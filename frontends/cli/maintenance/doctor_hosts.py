"""The findings of `zenmesh doctor` about the way out to allowed hosts, tried with the variables of the node."""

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
from mesh.agents.gateway.private.tokens import IndexToken
from mesh.agents.gateway.reach import TRY_S, Targets, Tried
from mesh.protocol.agent_io import Pool
from wire.errors import ZenmeshError
from zenmesh.common import launch

_RESTART = (
    "it works in this shell, so the node lacks your proxy or certificates: run `zenmesh down` and `zenmesh up` here,"
    " or for a service `zenmesh service install`"
)
_MEND = (
    "start the node in a shell where curl reaches it: the node follows HTTPS_PROXY, NO_PROXY and SSL_CERT_FILE. "
    "A private address needs an --add-host of its own. "
    "If your proxy refuses, ask its operator; through one that takes only names, the server needs HTTPS"
)


def host_findings(home: Path, pools: Sequence[Pool], pid: int | None) -> Iterator[Finding]:
    """Try each pool's hosts and indexes. `pid` is the process of the running node. Raises ZenmeshError."""
    pools = [pool for pool in pools if pool.allow_hosts]
    if not pools:
        return
    of_node = _tried(pools, _variables_of_node(home, pid))
    has_failed = any(one.problem for found in of_node for one in found)
    of_shell = _tried(pools, os.environ) if has_failed else of_node
    for pool, found, here in zip(pools, of_node, of_shell, strict=True):
        if reached := [one.name for one in found if not one.problem]:
            yield Finding(f"{pool.type} reaches {', '.join(reached)}")
        for one in found:
            if one.problem:
                advice = _RESTART if Tried(one.name, "") in here else _MEND
                yield Finding(f"{pool.type} does not reach {one.name}: {one.problem}", advice)


def _variables_of_node(home: Path, pid: int | None) -> Mapping[str, str]:
    if pid is not None:
        with suppress(psutil.Error):
            return dict(psutil.Process(pid).environ())
    return variables_of_service(home)


def _tried(pools: Sequence[Pool], variables: Mapping[str, str]) -> list[list[Tried]]:
    try:
        ran = subprocess.run(
            launch.command("mesh.agents.gateway.reach"),
            input=msgspec.json.encode([_targets_of(pool) for pool in pools]),
            env=variables,
            cwd="/",
            capture_output=True,
            timeout=4 * TRY_S,
        )
        return msgspec.json.decode(ran.stdout, type=list[list[Tried]])
    except (subprocess.TimeoutExpired, msgspec.DecodeError):
        raise ZenmeshError("the allowed hosts could not be tried") from None


def _targets_of(pool: Pool) -> Targets:
    urls = [index.partition("=")[2] for index in pool.indexes]
    urls += [IndexToken.parse(entry).url for entry in pool.index_tokens]
    return Targets(pool.allow_hosts, tuple(dict.fromkeys(urls)))
