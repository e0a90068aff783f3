"""Properties L3, L6: after the faults end, the healed hosts (the core) converge.

These hosts must all be OPERATIONAL and connected, with the same chain and the same state root. A host is exempt if it
has left, was expelled, or is banned because its log has forked. A swarm's log forks if two nodes run with the swarm's
keys, or if the swarm loses batches that it has already signed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.simulator.host import Host
from chaos.simulator.world import World
from crdt.owner_log import Flag
from mesh.protocol.lifecycle import Lifecycle
from mesh.protocol.node.lifecycle_tracker import LifecycleTracker
from mesh.protocol.replication.signing import Signing


def forked(hosts: Iterable[Host]) -> set[bytes]:
    """Return the swarms whose logs have forked according to any of `hosts`. Nodes temporarily ban such swarms."""
    rows = (row for host in hosts if host.process for row in host.process.node.context.replica.rows())
    return {row.swarm for row in rows if row.flag is Flag.FORKED}


def expected(world: World, core: Sequence[Host]) -> list[Host]:
    """Return the hosts in `core` that must converge: all members except those banned for a forked log."""
    banned = forked(core)
    return [host for host in core if host.home.swarm not in banned and world.member(host)]


def converged(world: World, core: Sequence[Host]) -> bool:
    """Return True if all expected hosts are running, OPERATIONAL and connected, and have the same state."""
    hosts = expected(world, core)
    return (
        all(host.process is not None and in_service(world, host) for host in hosts)
        and len(_held(hosts)) <= 1
        and not any(_missed(world, host, hosts) for host in hosts)
    )


def _missed(world: World, host: Host, core: Sequence[Host]) -> list[str]:
    """Return the names of the hosts in `core` that `host` should be connected to, but is not.

    A relayed connection counts as a connection.
    """
    if host.process is None or host.rotten:
        return []
    context = host.process.node.context
    wanted = {swarm for swarm in context.neighbours() if context.links.of_swarm(swarm) is None}
    return [other.name for other in core if other.home.swarm in wanted and world.speaks(other)]


class Convergence(Checker):
    """Checks convergence at the end of a run."""

    name = "convergence"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        if converged(world, core):
            return
        hosts = expected(world, core)
        for host in hosts:
            if host.process is None:
                yield f"{host.name} is down although no fault is active"
            elif not in_service(world, host):
                node = host.process.node
                unsigned = node.services.find(Signing).read_only_reason(host.clocks.monotonic(world.now))
                reason = node.services.find(LifecycleTracker).reason()
                yield f"{host.name} is {node.lifecycle}: {reason}; {unsigned or 'it may sign'}"
            elif missed := _missed(world, host, hosts):
                yield f"{host.name} is not connected to {', '.join(missed)}"
        if len(_held(hosts)) > 1:
            held = ", ".join(f"{names} at state {what}" for what, names in sorted(_held(hosts).items()))
            yield f"the hosts did not converge after the faults ended: {held}"


def in_service(world: World, host: Host) -> bool:
    """Return True if `host` is OPERATIONAL or has a valid reason not to be.

    There are two valid reasons. A host that may have forgotten what it signed is read-only until it starts a new
    term. A queen that was replaced by its backup stays in RECOVERING.
    """
    assert host.process is not None
    member = world.ledger.chain.member(host.home.swarm)
    replaced = member is not None and member.peer != host.peer and member.term > 1
    wanted = (Lifecycle.OPERATIONAL, Lifecycle.RECOVERING) if replaced else (Lifecycle.OPERATIONAL,)
    return host.process.node.lifecycle in wanted or host.rotten or not host.honest


def _held(core: Sequence[Host]) -> dict[str, str]:
    """Group the hosts' names by the hash prefixes of their state root and head block."""
    held: dict[str, str] = {}
    for host in core:
        if host.process is not None:
            context = host.process.node.context
            what = f"{context.replica.root().hex()[:8]} at block {context.chain.head_hash.hex()[:8]}"
            held[what] = f"{held[what]} {host.name}" if what in held else host.name
    return held
