"""Runs the command by which a scenario judges its results. It gets them as JSON, while the nodes still run."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from chaos.live.checks import Finding
from chaos.live.cluster import LiveCluster
from chaos.live.settings import SHARED

CHECK_S = 600.0  # its time limit
LINES, WIDTH = 10, 500  # of its output that are reported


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
        return [("", f"{command[0]} did not end within {CHECK_S:.0f} s")]
    except (OSError, ValueError) as error:
        return [("", f"{command[0]} cannot be run: {error}")]
    if done.returncode == 0:
        return []
    lines = [line[:WIDTH] for line in done.stdout.decode(errors="replace").splitlines() if line.strip()]
    return [("", line) for line in lines[-LINES:] or [f"{command[0]} ended with exit code {done.returncode}"]]
