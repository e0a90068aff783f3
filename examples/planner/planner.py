"""Splits a code review among swarms: one subtask for each Python file. Its result is the shared list of findings.

Input: {"swarms": ["alpha", "beta"]}, with a directory or a repository.
"""

from __future__ import annotations

from itertools import cycle

import zenmesh
from zenmesh.agent import Task, agent


@agent(version="1")
def plan(task: Task) -> list[str]:
    """Submit all subtasks, then wait for them."""
    findings = f"review/{task.id}"
    with zenmesh.connect() as node:  # inside a task, this acts for the borrower
        subtasks = {}
        for path, swarm in zip(sorted(task.dir.rglob("*.py")), cycle(task.input["swarms"])):
            name = str(path.relative_to(task.dir))
            work = {"name": name, "source": path.read_text(errors="replace"), "findings": findings}
            # If this task begins again, the key finds the subtask that was submitted before.
            subtasks[name] = node.submit("reviewer", work, to=swarm, key=str(len(subtasks)))
        for done, (name, subtask) in enumerate(subtasks.items(), 1):
            count = subtask.result()
            task.say(f"{subtask.info['swarm']} reviewed {name}: {count} found")
            task.progress(done / len(subtasks))
        return sorted(node.memory.get(findings, []))


if __name__ == "__main__":
    plan.run()
