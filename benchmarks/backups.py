"""What a healthy backup adds to a task, whose every change the queen acknowledges only once the backup has it.

Two swarms of one federation submit tasks in turns to a third. Only one of them has a backup.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.lending import echo_pool
from benchmarks.report import Figure
from tests.support.processes import Federation, Home, all_vote

WARM_UP, TASKS, MAX_RATIO = 20, 400, 2.5
ELIGIBLE_BACKUPS = 9  # the version of the rules that has them


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        backed, alone, _ = federation.form(
            "backed", "alone", "lender", agents={"lender": echo_pool(2)}, voting={"default": "approve"}
        )
        backed.wait_until(all_vote, "all swarms vote", 120)
        spare = federation.home("spare")
        made = spare.cli("init", "--swarm", "backed", "--project", "demo", "--backup-of", backed.invite())
        spare.run()
        backed.cli("backup", "add", made.json["request"])
        spare.wait_ready()
        backed.wait_until(lambda status: status["consensus"]["protocol_version"] >= ELIGIBLE_BACKUPS, "rules", 120)
        backed.wait_offered("echo")
        alone.wait_offered("echo")
        pairs = [(_task_s(backed), _task_s(alone)) for _ in range(WARM_UP + TASKS)][WARM_UP:]
    with_s, without_s = map(statistics.median, zip(*pairs, strict=True))
    yield Figure(
        name="a task of a swarm with a backup",
        value=f"{1000 * with_s:.1f} ms (without: {1000 * without_s:.1f} ms)",
        ratio=with_s / without_s,
        limit=MAX_RATIO,
    )


def _task_s(home: Home) -> float:
    began = time.perf_counter()
    assert home.call("task/submit", {"type": "echo", "input": 1, "wait_s": 20})["state"] == "DONE"
    return time.perf_counter() - began
