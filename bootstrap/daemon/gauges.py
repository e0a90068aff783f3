"""Reads a node's gauges for the metrics endpoint, and the machine's free memory and CPU load."""

from __future__ import annotations

import os

from mesh.protocol.core.eligible_backups import eligible_backups
from mesh.protocol.core.reachability import QuorumState, common_reach, failure_tolerance
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.node.node import Node
from mesh.protocol.node.status import Status
from mesh.runtime import clock

FREE_MEMORY = "MemAvailable:"


def gauges_of(node: Node) -> dict[str, int | float]:
    context = node.context
    now = clock.now()
    seen = common_reach(context, now)
    health = node.services.find(Status).health.counts(now)
    own = context.chain.member(context.me.swarm)
    return {
        "node_links": len(context.links),
        "node_members": len(context.chain.members()),
        **{f"node_members_{word.name.lower()}": count for word, count in health.items()},
        "node_height": context.chain.height,
        "node_epoch": context.chain.epoch,
        "node_quorate": int(seen.state is QuorumState.QUORATE),
        "node_failure_tolerance": failure_tolerance(context, now),
        "node_backups": len(own.backups) if own else 0,
        "node_backups_eligible": len(eligible_backups(context, own, now)) if own else 0,
        "node_weight_in_reach": seen.weight,
        "node_view": node.services.find(ReplicaDriver).replica.view,
        "node_open_proposals": len(context.chain.standing.open),
        "node_decisions_remembered": len(context.chain.standing.outcomes),
        **{f"node_{name}": int(count) for name, count in node.services.find(Status).work().items()},
    }


def cpu_load() -> int:
    """Return the one-minute load average per core, in thousandths."""
    return round(1000 * os.getloadavg()[0] / (os.cpu_count() or 1))


def free_memory() -> int:
    """Return the available memory in bytes, or 0 if /proc/meminfo does not report it."""
    try:
        with open("/proc/meminfo") as file:
            return next(int(line.split()[1]) * 1024 for line in file if line.startswith(FREE_MEMORY))
    except (OSError, StopIteration, ValueError):
        return 0
