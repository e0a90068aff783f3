"""Real nodes lend agents. Whichever process is killed, every task ends and each effect happens once."""

from __future__ import annotations

import os
import random
import signal
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support import posting_agent
from tests.support.processes import Federation, patiently

pytestmark = pytest.mark.processes
KILLS = 50 if os.environ.get("ZENMESH_SOAK") else 6
LETTERS = 4


def agents(letters: Path, home: str = "") -> list[int]:
    """Return the process ids of the agents that post to `letters`: those of `home`, or of all homes."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                environment = (entry / "environ").read_bytes()
                if all(part.encode() in environment for part in (f"LETTERS={letters}", f"POST_OF={home}")):
                    found.append(int(entry.name))
    return found


@pytest.mark.covered_by(
    "tests/unit/lending/protocol/borrower/scheduling/test_tasks.py::test_every_task_ends_while_machines_crash",
    "tests/unit/lending/protocol/borrower/scheduling/test_tasks.py::test_an_effect_is_granted_once_over_all_attempts",
    "tests/unit/lending/protocol/borrower/scheduling/test_tasks.py"
    "::test_task_is_abandoned_if_its_nodes_keep_dying_without_progress",
    "tests/unit/lending/protocol/borrower/scheduling/test_tasks.py::test_a_task_restarts_only_if_its_agent_was_lost",
    "tests/processes/test_moving.py::test_a_node_is_killed_while_an_agent_moves",
    "tests/processes/test_kept_results.py::test_each_batch_result_is_delivered_once_despite_kills",
    "tests/processes/test_agent_trees.py::test_no_descendant_outlives_its_node",
)
def test_every_task_ends_and_each_side_effect_happens_once(tmp_path: Path) -> None:
    rng = random.Random(7)
    letters = tmp_path / "letters"
    with Federation(tmp_path) as federation:
        pools = {
            name: {
                "type": "post",
                "mode": "lines",
                "count": 2,
                "command": ["env", f"LETTERS={letters}", f"POST_OF={name}", sys.executable, posting_agent.__file__],
            }
            for name in ("beta", "gamma")
        }
        homes = federation.form("alpha", "beta", "gamma", agents=pools)
        alpha = homes[0]
        addresses = {home.name: home.addresses()[0].partition("/p2p/")[0] for home in homes}
        alpha.wait_until(lambda status: len(alpha.call("agents")["offers"]) == 2, "both lend agents")
        tasks: dict[str, list[str]] = {}

        def submit() -> None:
            number = len(tasks)
            names = [f"letter-{number}-{index}" for index in range(LETTERS)]
            fields = {"type": "post", "input": {"letters": names, "takes_s": 0.3}, "key": f"round-{number}"}
            tasks[alpha.call("task/submit", fields)["id"]] = names

        def posted() -> list[str]:
            return letters.read_text().split() if letters.exists() else []

        for _ in range(8):
            submit()
        for _ in range(KILLS):
            before = len(posted())
            victim = rng.choice(homes)
            if rng.random() < 0.3 and victim is not alpha:
                for pid in agents(letters, victim.name)[:1]:
                    os.kill(pid, signal.SIGKILL)
            else:
                victim.kill()
                victim.run(listen=[addresses[victim.name]])
                victim.wait_until(lambda status: True, "it answers")
            submit()
            for _ in patiently(40):
                if len(posted()) >= before + LETTERS:
                    break
        for task in tasks:
            for _ in patiently(40):
                row = alpha.call("task/wait", {"task": task, "wait_s": 10})
                if row["state"] not in ("QUEUED", "RUNNING"):
                    break
            assert (row["state"], row["result"]) == ("DONE", LETTERS), [row, *(home.call("agents") for home in homes)]
        assert sorted(posted()) == sorted(name for names in tasks.values() for name in names)
        for home in homes[1:]:
            home.kill()
        for _ in patiently(60):
            if not agents(letters):
                return
        raise AssertionError("agents have outlived their nodes")
