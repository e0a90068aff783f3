"""An agent that works on a plan which several swarms share. It connects only to its own swarm's node.

    python examples/shared/agent.py HOME

The plan says which swarm does what. Each agent does its swarm's steps, shares its findings, and increments a shared
counter. It exits when the counter shows that all steps are done. `plan.sh` runs it in three swarms.
"""

from __future__ import annotations

import sys

import zenmesh


def main(home: str) -> None:
    """Work until the whole plan is done."""
    with zenmesh.connect(home) as node:
        me = node.status()["swarm"]
        plan = next(node.memory.watch("plan"))
        for step, swarm in plan.items():
            if swarm == me:
                node.memory.add("findings", f"{step}: {len(step)} letters")  # an agent would think here
                node.memory.incr("done", once=step)  # sent twice, it still counts once
                print(f"{me} did {step!r}")
        for done in node.memory.watch("done"):
            if done == len(plan):
                return


if __name__ == "__main__":
    main(sys.argv[1])
