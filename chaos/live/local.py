"""The cluster behind `zenmesh.LocalFederation`: its directory, its settings and its lifetime."""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from bootstrap.home.config import check_new_config
from bootstrap.home.secret_file import new_secret, write_secret
from chaos.live.cluster import STARTUP_POLL_S, LiveCluster, Stuck, has_its_agents
from chaos.live.networks import DirectNetwork, LoopbackNetwork
from chaos.live.settings import MAX_SWARMS, RESERVED, merged
from chaos.live.swarm import Launch
from lending.protocol.effects.agent_io import Pool
from mesh.protocol.core.fleet_borrower import FLEET_NAME
from wire.errors import Busy, UsageError

MARKER = ".local-federation"  # lists the swarms. It is locked while they are running
SECRET = ".secret"  # a fleet secret, which shared tasks require
OFFER_S = 5.0  # how long `lend` waits for the other nodes to learn of a pool
REPLACE_S = 10.0  # how long a replaced agent may still show the failure of its predecessor


@contextmanager
def local_cluster(
    names: Sequence[str], directory: Path | None, config: Mapping[str, Any], launch: Launch, *, faults: bool = False
) -> Iterator[LiveCluster]:
    """Start a federation in `directory`, or resume an existing one, and stop it when the block exits.

    If `directory` is None, a temporary directory is used. With `faults`, the nodes write traces and connect through
    relays, which requires Linux and slows them down. Raises UsageError, Busy or Stuck.
    """
    if not 1 <= len(names) <= MAX_SWARMS:
        raise UsageError(f'specify 1 to {MAX_SWARMS} swarm names, for example LocalFederation("search", "shop")')
    if reserved := [name for name in config if name in (*RESERVED, "bootstrap", "map_port", "relays")]:
        raise UsageError(f"config: {reserved[0]} cannot be set, because the local federation manages it")
    for name in names:
        check_new_config({"swarm": name, "project": name, **config})
        if names.count(name) > 1:
            raise UsageError(f"the swarm name {name!r} is used twice")
    with ExitStack() as stack:
        if directory is None:
            directory = Path(tempfile.mkdtemp(prefix="zenmesh-local-")).resolve()
            stack.callback(shutil.rmtree, directory, ignore_errors=True)
        stack.enter_context(_claimed(directory, names))
        network = LoopbackNetwork(len(names), launch) if faults else DirectNetwork(launch)
        stack.callback(network.close)
        cluster = LiveCluster(names, network, directory, lambda step: None)
        stack.callback(cluster.end_all)
        if not (secret := directory / SECRET).exists():
            write_secret(secret, new_secret())
        defaults = {"secret_file": str(secret), "limits": {"agents_per_borrower": 0}}
        settings = {name: merged({"project": name, **defaults}, config) for name in names}
        for swarm in cluster.swarms:  # not in config.toml, which the previous release must be able to read
            swarm.arguments += () if "shared" in config else ("--no-shared",)
        cluster.form(settings=settings, name="local", observed=faults)
        yield cluster


def problems_of(cluster: LiveCluster, lender: str, type_: str) -> set[str]:
    """Return the error messages that the swarm `lender` currently reports for its agents of type `type_`."""
    rows = cluster.swarm(lender).ask("agents").get("agents", ())
    return {row["problem"] for row in rows if row["type"] == type_ and row["problem"]}


def wait_for_pool(cluster: LiveCluster, lender: str, pool: Pool, earlier_problems: set[str]) -> None:
    """Wait until the first of a pool's agents is ready, and every permitted borrower has received the lender's offer.

    `earlier_problems` contains the errors that the agents reported before the pool was changed. The function first
    waits for those errors to clear, so that they are not mistaken for new failures. Raises Stuck if an agent cannot
    start.
    """
    from bootstrap.daemon.releases.startup import START_S

    deadline = time.monotonic() + REPLACE_S
    while earlier_problems & problems_of(cluster, lender, pool.type) and time.monotonic() < deadline:
        time.sleep(STARTUP_POLL_S)
    swarm, deadline = cluster.swarm(lender), time.monotonic() + START_S
    while swarm in cluster.awake and not has_its_agents(swarm, pool.type):
        if time.monotonic() > deadline:
            raise Stuck(f"the agents of type {pool.type} did not start within {START_S:.0f} s")
        time.sleep(STARTUP_POLL_S)
    deadline = time.monotonic() + OFFER_S
    for other in cluster.awake:
        is_borrower = pool.has_default_borrowers or {"*", FLEET_NAME, other.name} & {*pool.lend_to}
        while other is not swarm and is_borrower and time.monotonic() < deadline:
            offers = other.ask("agents").get("offers", ())
            if any((row["swarm"], row["type"], row["total"]) == (lender, pool.type, pool.slots) for row in offers):
                break
            time.sleep(STARTUP_POLL_S)


@contextmanager
def _claimed(directory: Path, names: Sequence[str]) -> Iterator[None]:
    """Lock `directory` for the duration of the block.

    The directory must be empty, or contain a local federation with the same swarm `names`. This prevents a local
    federation from modifying the homes of unrelated nodes.
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if (found := os.listdir(directory)) and MARKER not in found:
        raise UsageError(f"{directory} is not empty and does not contain a local federation: use a new directory")
    with (directory / MARKER).open("a+") as marker:
        try:
            fcntl.flock(marker, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Busy(f"the local federation in {directory} is already running") from None
        marker.seek(0)
        if not (saved := marker.read().split()):
            print(*names, file=marker, flush=True)
        elif sorted(saved) != sorted(names):
            raise UsageError(
                f"{directory} contains the swarms {', '.join(saved)}: use those names, or a new directory"
            )
        yield
