"""Runs benchmarks, and exits with 1 if any exceeds a limit.

`python -m benchmarks` runs the quick ones, and `python -m benchmarks long` runs the rest. Pass names to run
individual benchmarks.
"""

from __future__ import annotations

import importlib
import os
import sys
import time
import traceback

from benchmarks.report import Figure

QUICK = (
    *("commands", "federations", "meeting", "idle", "growth", "under_attack", "consensus", "full_sync"),
    *("newcomers", "transfers", "lending", "task_queues", "plans", "moves", "repositories", "workspaces"),
    *("coding", "talking", "first_turn", "turns", "questions", "home_line", "messages", "first_result"),
    *("waits", "streams", "durable_engines", "captured_data", "task_cost"),
)
LONG = (
    *("hundred", "long_run", "ended_tasks", "ageing", "false_alarms", "healing", "applying", "many_voters"),
    *("world", "month", "web_page", "review_page", "detection", "relay", "images", "large_turns"),
    *("founding", "churn", "open_questions", "targets", "long_tasks", "shared_tasks", "large_steps"),
    *("a2a_echo", "large_shared_tasks", "shared_failover", "hosted", "many_streams"),
    *("sessions", "idle_sessions", "uploads", "deployments", "engine_paths", "adapters", "large_programs"),
    "backups",
)
MODULES = (*QUICK, *LONG)


def main(names: list[str]) -> int:
    """Run the named benchmarks, print each figure as it is measured, and return the exit code."""
    names = list(LONG) if names == ["long"] else names or list(QUICK)
    if unknown := [name for name in names if name not in MODULES]:
        print(f"no benchmark {unknown[0]}; there are: {', '.join(MODULES)}", file=sys.stderr)
        return 2
    began = time.monotonic()
    left_out: list[Figure] = []
    failed = [name for name in names if not _holds(name, left_out)]
    print(f"{(time.monotonic() - began) / 60:.1f} minutes in all")
    if left_out:
        print("not measured on this machine:", *left_out, sep="\n")
    if failed:
        print(f"failed, or over a limit: {', '.join(failed)}")
    return 1 if failed else 0


def _holds(name: str, left_out: list[Figure]) -> bool:
    """Run one benchmark, and return True if it stays within its limits.

    Errors are caught so that the others still run.
    """
    print(name, flush=True)
    os.sync()  # otherwise its fsyncs would wait for the previous benchmark's files
    holds, began = True, time.monotonic()
    try:
        for figure in importlib.import_module(f"benchmarks.{name}").run():
            print(figure, flush=True)
            holds &= not figure.failure
            if figure.lack:
                left_out.append(figure)
    except Exception:
        traceback.print_exc()
        holds = False
    print(f"  ({time.monotonic() - began:.0f} s)", flush=True)
    return holds


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
