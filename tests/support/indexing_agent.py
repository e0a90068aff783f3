"""The demo's indexer (`frontends.demo.agent`), which records each file that it reads as one effect.

    python indexing_agent.py DIRECTORY

`DIRECTORY/booked` lists the files, one a line. The agent locks `DIRECTORY/runner` while it works, and creates
`DIRECTORY/twice` if another process has that lock. It saves its partial results, and exits when told to drain.
It does not answer while a test locks `DIRECTORY/end`.
"""

from __future__ import annotations

import fcntl
import json
import sys
from pathlib import Path
from typing import Any

from frontends.demo.agent import index


def say(**message: object) -> None:
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


def hear(op: str) -> dict[str, Any]:
    """Return the next order of this kind, or exit if the process must end."""
    for line in sys.stdin:
        order: dict[str, Any] = json.loads(line)
        if order["op"] == "drain":
            break
        if order["op"] == op:
            return order
    sys.exit()


def book(books: Path, file: str) -> None:
    """Record that a file was read, unless an earlier process did."""
    say(op="effect", key=file)
    answer = hear("effect")
    booked = books.read_text().splitlines() if books.exists() else []
    assert answer["granted"] or answer["before"] == "unknown" or file in booked, "what was done is there"
    if file not in booked:
        with books.open("a") as lines:
            lines.write(f"{file}\n")
    say(op="done", key=file)


def main() -> None:
    place = Path(sys.argv[1])
    say(op="ready", version="1")
    while True:
        task = hear("task")

        def tell(value: float, note: str, task: object = task["id"]) -> None:
            book(place / "booked", note)
            say(op="progress", task=task, value=value, note=note)

        with (place / "runner").open("w") as runner:
            try:
                fcntl.flock(runner, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                (place / "twice").touch()
            kept = Path("kept")
            kept.mkdir(exist_ok=True)
            value = index(Path(task["dir"]), tell, kept)
        with (place / "end").open("w") as end:
            fcntl.flock(end, fcntl.LOCK_SH)
        say(op="result", task=task["id"], value=value)


if __name__ == "__main__":
    main()
