"""Test your own workers and applications, from pytest or any other test runner.

- `run_worker` and `run_with_crashes` test a worker function without a node.
- `replay_task` tries a worker function on a real task's stored steps.
- `Federation` runs real nodes and injects faults. In pytest, use it through the `federation` fixture.
- `run_scenario` runs a scenario file on real nodes.

The names in `__all__` are stable, as described in docs/reference/stability.md. The submodules are internal.
"""

from zenmesh.agent.dry_run.run import TaskReplay
from zenmesh.testing.attempts import Crash, StartedTask, WorkerRun
from zenmesh.testing.federation import AsyncFault, AsyncFederation, Fault, Federation, InvariantViolated
from zenmesh.testing.replays import replay_task
from zenmesh.testing.scenarios import ScenarioFailed, run_scenario
from zenmesh.testing.workers import (
    CrashTestFailed,
    ReplayWarning,
    run_with_crashes,
    run_with_crashes_async,
    run_worker,
    run_worker_async,
)

__all__ = [
    "AsyncFault",
    "AsyncFederation",
    "Crash",
    "CrashTestFailed",
    "Fault",
    "Federation",
    "InvariantViolated",
    "ReplayWarning",
    "ScenarioFailed",
    "StartedTask",
    "TaskReplay",
    "WorkerRun",
    "replay_task",
    "run_scenario",
    "run_with_crashes",
    "run_with_crashes_async",
    "run_worker",
    "run_worker_async",
]
