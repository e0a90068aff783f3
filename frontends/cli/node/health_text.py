"""Formats member health and quorum state for display."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from frontends.text.times import duration_text

# The abilities that a node loses without a quorum, by their names in the published schema.
POWERS = {"decide": "decide on proposals or change its membership"}
LOST_VOTERS_HINT = "If voters are permanently lost, run `zenmesh doctor` for recovery steps"


def health_text(health: dict[str, Any] | None, now_ms: float) -> str | None:
    """Return text such as `failed for 2 min 5 s, reported by alpha, beta`, or None for an unmonitored member."""
    if health is None:
        return None
    words = "offline" if health["state"] == "suspected" else str(health["state"])
    if health["since_ms"] is not None:
        words += f" for {duration_text(max(0.0, now_ms - health['since_ms']) / 1000)}"
    # omit the accusers of an active member, because an accusation alone proves nothing
    if health["accused_by"] and health["state"] != "active":
        words += f", reported by {', '.join(health['accused_by'])}"
    return words


def quorum_remedy(status: Mapping[str, Any]) -> str:
    """Return advice for restoring the quorum.

    If this node has a slow disk, the advice is to fix the disk first, because a slow disk causes timeouts even on a
    healthy network.
    """
    if status.get("slow_sync_s"):
        return "start by fixing this node's slow disk"
    return str(status["quorum"]["remedy"])


def tolerance_text(quorum: Mapping[str, Any] | None) -> str | None:
    """Describe how many more voters can fail before the federation loses its quorum.

    Return None if there is no quorum, or if the federation is too small to tolerate any failure.
    """
    if not quorum or "failure_tolerance" not in quorum or "decide" not in quorum["can"] or quorum["total"] < 3:
        return None
    count = quorum["failure_tolerance"]
    return f"failure tolerance {count}: {count or 'no'} more can fail without blocking decisions"


def fleet_text(fleet: Mapping[str, Any] | None) -> str | None:
    """Describe whether autopilot is enabled. Return None if the node is not in a fleet."""
    if not fleet:
        return None
    return f"autopilot is {'on' if fleet['autopilot'] else 'off'} for this node"


def shared_tasks_text(shared: Mapping[str, Any] | None) -> str | None:
    """Name the leader of the fleet's shared tasks. Return None if the fleet has never had one."""
    if not (shared and shared["leader"]):
        return None
    if not shared["serving"]:
        return f"shared tasks are unavailable: their last leader was {shared['leader']}"
    return f"{shared['leader']} leads the shared tasks"


def quorum_facts(quorum: dict[str, Any], governed_by: str) -> dict[str, object]:
    """Return the `facts()` rows that show the quorum's state, the quorum rule, and how to restore a lost quorum.

    There are no rows until the federation's creator has transferred governance to the members.
    """
    if governed_by == "creator":
        return {}
    crashed, hostile = quorum["crash_faults_tolerated"], quorum["byzantine_faults_tolerated"]
    return {
        "quorum": f"{quorum['state']}: {quorum['reason']}",
        "rule": f"{quorum['rule']}: tolerates up to {crashed} crashed and {hostile} Byzantine member(s)",
        "cannot": None if "decide" in quorum["can"] else POWERS["decide"],
        "to fix": quorum["remedy"],
    }
