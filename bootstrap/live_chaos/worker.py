"""The agent of a live run. It sleeps for the given time, as if it waited for a model, and then answers.

It asks for an effect grant before each task, and logs each granted task to a file. The file shows whether a task was
done twice.
"""

from __future__ import annotations

import json
import sys
import time

TYPE = "chaos"
DONE = "done.txt"  # in its working directory: the key of each task that it did


def main() -> None:
    """Run the node's tasks until it closes stdin."""
    _say("ready", type=TYPE)
    task: dict[str, object] = {}
    for line in sys.stdin:
        heard = json.loads(line)
        if heard["op"] == "task":
            task = {**heard, "began_ms": time.time_ns() // 1_000_000}
            _say("effect", key="work")
        elif heard["op"] == "effect":
            _work(task, granted=heard["granted"])


def _work(task: dict[str, object], *, granted: bool) -> None:
    if granted:
        with open(DONE, "a") as file:
            file.write(f"{task['key']}\n")
        _say("done", key="work")
    asked = task["input"]
    assert isinstance(asked, dict), "the submitter of this run made it"
    time.sleep(asked["nap_s"])
    _say("result", task=task["id"], value={"number": asked["number"], "began_ms": task["began_ms"]})


def _say(op: str, **members: object) -> None:
    sys.stdout.write(json.dumps({"op": op, **members}) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
