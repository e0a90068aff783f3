"""An agent that posts letters as effects: each must be posted exactly once, even if processes are killed.

Posting appends a line to the file that `$LETTERS` names. The task names the letters and how long each takes.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path


def say(**message: object) -> None:
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


def main() -> None:
    letters = Path(os.environ["LETTERS"])
    say(op="ready", type="post", version="1")
    for line in sys.stdin:
        order = json.loads(line)
        if order["op"] != "task":
            continue
        names = order["input"]["letters"]
        for number, name in enumerate(names):
            say(op="effect", key=name)
            answer = json.loads(sys.stdin.readline())
            while answer["op"] != "effect":
                answer = json.loads(sys.stdin.readline())
            posted = letters.exists() and name in letters.read_text().split()
            if answer["granted"] or (answer["before"] == "unknown" and not posted):
                with letters.open("a") as file:
                    file.write(f"{name}\n")
            say(op="done", key=name)
            done = time.monotonic() + order["input"]["takes_s"]
            while time.monotonic() < done:
                time.sleep(0.01)
            say(op="progress", task=order["id"], value=(number + 1) / len(names))
        say(op="result", task=order["id"], value=len(names))


if __name__ == "__main__":
    main()
