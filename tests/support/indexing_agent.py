"""A JSON-lines agent that indexes text files, and records each file that it reads as one effect.

    python indexing_agent.py DIRECTORY

`DIRECTORY/booked` lists the files, one a line. The agent locks `DIRECTORY/runner` while it works, and creates
`DIRECTORY/twice` if another process has that lock. It saves its partial results, and exits when told to drain.
It does not answer while a test locks `DIRECTORY/end`.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import re
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

_WORD = re.compile(r"[^\W\d_]{2,}")
_LONG = 12  # minimum length for the list of common long words

Lines = list[list[str]]  # the words of each line of a file


def index(directory: Path, tell: Callable[[float, str], None], kept: Path | None = None) -> dict[str, object]:
    """Index all files under `directory`.

    The `tell` callback receives progress updates. `kept` is a directory for caching the words found in each file.
    """
    files = sorted(path for path in directory.rglob("*") if path.is_file())
    places: dict[str, list[tuple[str, int]]] = {}
    counts: Counter[str] = Counter()
    lines = 0
    for number, path in enumerate(files):
        name = path.relative_to(directory).as_posix()
        for line, words in enumerate(_words_of(path, None if kept is None else kept / f"{number}.json"), 1):
            lines += 1
            for word in words:
                counts[word] += 1
                places.setdefault(word, []).append((name, line))
        tell((number + 1) / len(files), f"{number + 1} of {len(files)} files")
    digest = hashlib.sha256()
    for word in sorted(places):
        digest.update(json.dumps([word, places[word]]).encode())
    common = [word for word, _ in counts.most_common() if len(word) >= _LONG][:3]
    return {
        "files": len(files),
        "lines": lines,
        "words": sum(counts.values()),
        "longest_common": common,
        "index": digest.hexdigest(),
    }


def _words_of(path: Path, kept: Path | None) -> Lines:
    """Return the words of each line of a file. `kept` is a cache file, which an earlier process may have written."""
    if kept is not None and kept.exists():
        found: Lines = json.loads(kept.read_text())
        return found
    lines = [_WORD.findall(text.lower()) for text in path.read_text(errors="replace").splitlines()]
    if kept is not None:
        half = kept.with_suffix(".half")
        half.write_text(json.dumps(lines))
        half.replace(kept)  # atomic
    return lines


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
