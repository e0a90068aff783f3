"""Reads the trace files of a user's own nodes, and renders them as a timeline page."""

from __future__ import annotations

import json
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from pathlib import Path

from chaos.timeline import node_traces, traces_page
from chaos.timeline.node_traces import Line, Traces
from wire.errors import UsageError

MAX_LINES = 1_000_000  # across all files; a browser cannot draw more
_FIELDS = {  # what the page reads of each kind of line
    "alive": {"swarm": str, "peer": str, "started_ms": int},
    "sent": {"peer": str, "channel": str, "type": str, "bytes": int, "crc": int},
    "received": {"peer": str, "crc": int},
    "published": {"topic": str, "type": str, "bytes": int, "crc": int},
    "gossip_received": {"peer": str, "crc": int},
}


def lines_of(file: Path) -> Iterator[Line]:
    """Yield the records of a trace file. Skip invalid lines: a killed process may leave a partial last line."""
    with file.open(encoding="utf-8-sig", errors="replace") as opened:
        for text in opened:
            try:
                line = json.loads(text)
                needed = {"wall_ms": int, "kind": str, **_FIELDS.get(line["kind"], {})}
            except (ValueError, TypeError, KeyError, RecursionError):
                continue
            is_flat = not any(isinstance(value, list | dict) for value in line.values())
            if is_flat and all(isinstance(line.get(name), kind) for name, kind in needed.items()):
                yield line


def read_traces(files: Sequence[Path], last_ms: int) -> tuple[Traces, dict[str, int]]:
    """Read the last `last_ms` milliseconds of each node's trace, and return the traces and the clock offsets.

    Each node's timestamps are corrected by its clock offset, so that all traces use the same clock.

    If a node has several trace files, for example after log rotation, the files are merged into one trace.
    """
    by_node: dict[tuple[str, str], list[Line]] = {}
    for file in dict.fromkeys(files):
        lines = _last_lines(file, last_ms)
        alive = next((line for line in reversed(lines) if line["kind"] == "alive"), None)
        node = (file.stem, str(file)) if alive is None else (alive["swarm"], alive["peer"])
        by_node.setdefault(node, []).extend(lines)
    namesakes = Counter(name for name, _ in by_node)
    traced = {
        name if namesakes[name] == 1 else f"{name} {peer[-4:]}": sorted(lines, key=lambda line: line["wall_ms"])
        for (name, peer), lines in by_node.items()
    }
    offsets = node_traces.clock_offsets(traced)
    since = max(lines[-1]["wall_ms"] - offsets[name] for name, lines in traced.items()) - last_ms
    shifted = {
        name: [{**line, "wall_ms": at} for line in lines if (at := line["wall_ms"] - offsets[name]) >= since]
        for name, lines in traced.items()
    }
    if sum(map(len, shifted.values())) > MAX_LINES:
        raise UsageError(
            f"the traces contain more than {MAX_LINES:,} records in this period: select a shorter period with --last"
        )
    return {name: lines for name, lines in shifted.items() if lines}, offsets


def _last_lines(file: Path, last_ms: int) -> list[Line]:
    kept: deque[Line] = deque(maxlen=MAX_LINES + 1)
    try:
        for line in lines_of(file):
            kept.append(line)
            while kept[0]["wall_ms"] < line["wall_ms"] - last_ms:
                kept.popleft()
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror}") from None
    if not kept:
        raise UsageError(f"{file} is not a node trace: create one with `zenmesh run --trace FILE`")
    return list(kept)


def own_page(traced: Traces) -> str:
    """Return the HTML timeline page for the given traces."""
    begin = min(lines[0]["wall_ms"] for lines in traced.values())
    records = [*node_traces.process_states(traced, begin), *node_traces.records(traced, begin, {})]
    return traces_page(sorted(records, key=lambda record: record.at), list(traced), begin)
