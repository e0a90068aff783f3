"""The built-in agent of a live run. It simulates waiting for a model by sleeping, and then returns a result.

The agent requests an effect grant before each task, and logs each granted task to a file. The file reveals whether a
task was executed twice. If the task moves to another node, the sleep starts over.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from typing import Any

TYPE = "chaos"
DONE = "done.txt"  # in its working directory: the key of each task that it did


def main() -> None:
    """Run tasks until the node closes stdin or tells the agent to exit."""
    _say("ready", type=TYPE, state=True)
    task: dict[str, Any] = {}
    for heard in map(json.loads, sys.stdin):
        if heard["op"] == "task":
            task = {**heard, "began_ms": time.time_ns() // 1_000_000}
            _say("effect", key="work", poll=True)
        elif heard["op"] == "effect":
            _work(task, granted=heard["granted"])
        elif heard["op"] == "drain":
            return


def _work(task: dict[str, Any], *, granted: bool) -> None:
    if granted:
        with open(DONE, "a") as file:
            file.write(f"{task['key']}\n")
        _say("done", key="work")
    value = {"number": task["input"]["number"], "began_ms": task["began_ms"]}
    nap = threading.Timer(task["input"]["nap_s"], lambda: _say("result", task=task["id"], value=value))
    nap.daemon = True
    nap.start()


def _say(op: str, **members: object) -> None:
    sys.stdout.write(json.dumps({"op": op, **members}) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
