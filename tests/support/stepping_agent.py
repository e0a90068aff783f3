"""An agent of the first version of the JSON lines contract. It logs each start in its working directory.

    python stepping_agent.py NAME

It works until the file that its input names exists. Its result has the NAME of each start, and the text of the file
`sent` among the task's files.
"""

from __future__ import annotations

import json
import queue
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any


def say(**message: object) -> None:
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


def listen(orders: queue.Queue[dict[str, Any]]) -> None:
    for line in sys.stdin:
        orders.put(order := json.loads(line))
        if order["op"] == "drain":
            return
    orders.put({"op": "drain"})


def main() -> None:
    orders: queue.Queue[dict[str, Any]] = queue.Queue()
    threading.Thread(target=listen, args=(orders,), daemon=True).start()
    say(op="ready", version="1")
    while (task := orders.get())["op"] != "drain":
        if task["op"] != "task":
            continue
        starts = Path(task["key"])
        with starts.open("a") as file:
            file.write(f"{sys.argv[1]} ")
        while not Path(task["input"]).exists():
            say(op="progress", task=task["id"], value=0.5, note=starts.read_text().strip())
            with suppress(queue.Empty):
                if orders.get(timeout=0.1)["op"] == "drain":
                    return
        value = {"starts": starts.read_text().split(), "sent": Path(task["dir"], "sent").read_text()}
        say(op="result", task=task["id"], value=value)


if __name__ == "__main__":
    main()
