"""Run every benchmark; exit 1 when a hard limit was passed. `python -m benchmarks [MODULE…]` runs some."""

from __future__ import annotations

import importlib
import sys
import traceback

MODULES = (
    "world",
    "council",
    "false_alarms",
    "long_run",
    "ageing",
    "full_sync",
    "newcomers",
    "transfers",
    "relay",
    "federations",
    "meeting",
    "healing",
    "under_attack",
    "detection",
    "idle",
    "growth",
    "ended_tasks",
    "consensus",
    "lending",
    "task_queues",
    "plans",
    "repositories",
    "workspaces",
    "applying",
    "moves",
    "coding",
    "talking",
    "web_page",
    "commands",
)


def main(names: list[str]) -> int:
    """Print the figures as they come."""
    if unknown := [name for name in names if name not in MODULES]:
        print(f"no benchmark {unknown[0]}; there are: {', '.join(MODULES)}", file=sys.stderr)
        return 2
    failed = [name for name in names or MODULES if not _holds(name)]
    if failed:
        print(f"failed, or over a limit: {', '.join(failed)}")
    return 1 if failed else 0


def _holds(name: str) -> bool:
    """Run one benchmark. If it fails, the others still run."""
    print(name, flush=True)
    holds = True
    try:
        for figure in importlib.import_module(f"benchmarks.{name}").run():
            print(figure, flush=True)
            holds &= not figure.broken
    except Exception:
        traceback.print_exc()
        return False
    return holds


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
