"""Runs a scenario's check command. The command receives the results as JSON while the nodes are still running."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from chaos.live.checks import Finding
from chaos.live.cluster import LiveCluster
from chaos.live.settings import SHARED

CHECK_S = 600.0  # the timeout of the check command
LINES, WIDTH = 10, 500  # how much of its output is reported


def run_check(command: Sequence[str], folder: Path, cluster: LiveCluster) -> list[Finding]:
    """Run `command` in `folder`. If it fails, return the last lines of its output."""
    facts = {"tasks": cluster.evidence.own_tasks, "homes": {swarm.name: str(swarm.path) for swarm in cluster.swarms}}
    try:
        done = subprocess.run(
            command,
            input=json.dumps(facts).encode(),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=folder,
            env=os.environ | {SHARED: str(cluster.shared)},
            timeout=CHECK_S,
        )
    except subprocess.TimeoutExpired:
        return [("", f"{command[0]} timed out after {CHECK_S:.0f} s")]
    except (OSError, ValueError) as error:
        return [("", f"failed to run {command[0]}: {error}")]
    if done.returncode == 0:
        return []
    lines = [line[:WIDTH] for line in done.stdout.decode(errors="replace").splitlines() if line.strip()]
    return [("", line) for line in lines[-LINES:] or [f"{command[0]} exited with code {done.returncode}"]]
