"""A JSON-lines agent that indexes text files. The demo does not use it, but it is kept for compatibility.

The result contains the file, line and word counts, the most common long words, and a SHA-256 hash of the index. The
hash can be used to compare two runs.

The agent caches its progress in its working directory after each file, so that it can resume after a migration.
"""

from __future__ import annotations

import hashlib
import json
import os
import queue
import re
import shutil
import sys
import threading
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


def main() -> None:
    """Run tasks until the node closes stdin."""
    tasks: queue.Queue[dict[str, Any] | None] = queue.Queue()
    draining = threading.Event()

    def listen() -> None:
        for line in sys.stdin:
            order = json.loads(line)
            if order["op"] == "drain":
                draining.set()
            elif order["op"] == "task":
                tasks.put(order)
        draining.set()
        tasks.put(None)

    _say({"op": "ready", "type": "indexer", "version": "1"})
    threading.Thread(target=listen, daemon=True).start()
    while (order := tasks.get()) is not None and not draining.is_set():

        def tell(value: float, note: str, task: object = order["id"]) -> None:
            if draining.is_set():  # the step is done and saved
                sys.stdout.flush()
                os._exit(0)
            _say({"op": "progress", "task": task, "value": value, "note": note})

        kept = Path("kept") / order["id"]
        kept.mkdir(parents=True, exist_ok=True)
        value = index(Path(order["dir"]), tell, kept)
        shutil.rmtree(kept)
        _say({"op": "result", "task": order["id"], "value": value})


def _say(message: dict[str, object]) -> None:
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
