"""Converts the trace files of real nodes into timeline records. This module is pure.

Send and receive records are matched by sender, receiver and checksum. A message is omitted unless the traces cover
both its sender and its receiver. Times are the nodes' wall clocks, with millisecond resolution. A node's clock is
shifted only if messages would otherwise arrive before they were sent.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any

from chaos.simulator.trace import Kind, TraceRecord

MILLISECOND = 1_000  # microseconds
LAST_LINE_MS = 1_100  # a running node writes a line every second
PAUSE_MS = 3_000
_STAMPS = ("at_us", "wall_ms", "kind")
_ARRIVALS = ("received", "gossip_received")

Line = Mapping[str, Any]  # of a node's trace file
Traces = Mapping[str, Sequence[Line]]  # by the name of a lane
_Key = tuple[str, str, int]  # a message's sender, receiver and checksum


def lanes_of_peers(traced: Traces) -> dict[str, str]:
    """Return the timeline lane of each peer ID that has a trace."""
    return {line["peer"]: lane for lane, lines in traced.items() for line in lines if line["kind"] == "alive"}


def records(traced: Traces, begin: int, names: Mapping[str, str]) -> Iterator[TraceRecord]:
    """Yield the timeline records in chronological order.

    `begin` is the wall clock time that becomes time 0. `names` provides names for peers that have no trace.
    """
    lanes = lanes_of_peers(traced)
    names = {**names, **lanes}
    merged = [(lane, line) for lane, lines in traced.items() for line in lines]
    merged.sort(key=lambda one: (one[1]["wall_ms"], one[1]["kind"] in _ARRIVALS))
    under_way: dict[_Key, list[int]] = defaultdict(list)
    for number, (lane, line) in enumerate(merged):
        at, kind, other = (line["wall_ms"] - begin) * MILLISECOND, line["kind"], lanes.get(line.get("peer", ""))
        if kind == "sent" and other and line["wall_ms"] >= traced[other][0]["wall_ms"]:
            under_way[lane, other, line["crc"]].append(number)
            yield TraceRecord(at, lane, Kind.SENT, (number, other, line["channel"], line["type"], line["bytes"]))
        elif kind == "received" and other and (sent := under_way[other, lane, line["crc"]]):
            yield TraceRecord(
                at, lane, Kind.ARRIVED, (sent.pop(), other)
            )  # match the latest send: an identical earlier message may have been lost
        elif kind == "published":
            yield TraceRecord(
                at, lane, Kind.PUBLISHED, (f"{line['crc']:08x}", line["topic"], line["type"], line["bytes"])
            )
        elif kind == "gossip_received" and other:
            yield TraceRecord(at, lane, Kind.ARRIVED, (f"{line['crc']:08x}", other))
        elif kind not in ("sent", "alive", *_ARRIVALS):
            yield TraceRecord(at, lane, Kind.NODE, (kind, _detail(line, names)))


def _detail(line: Line, names: Mapping[str, str]) -> str:
    return " ".join(f"{key}={names.get(str(value), value)}" for key, value in line.items() if key not in _STAMPS)


def process_states(traced: Traces, begin: int) -> Iterator[TraceRecord]:
    """Yield a record for each process start, pause and exit that can be inferred from the traces."""
    end = max(line["wall_ms"] for lines in traced.values() for line in lines)
    for lane, lines in traced.items():
        for wall_ms, state, why in _states(lines, end):
            yield TraceRecord((wall_ms - begin) * MILLISECOND, lane, Kind.STATE, (state, why))


def _states(lines: Sequence[Line], end: int) -> Iterator[tuple[int, str, str | None]]:
    yield lines[0]["wall_ms"], "started", None
    process = None
    for before, line in pairwise(lines):
        process = before.get("started_ms", process)
        if process is not None and line.get("started_ms", process) != process:
            yield before["wall_ms"], "down", "its trace ends"
            yield line["wall_ms"], "started", None
        elif process is not None and line["wall_ms"] - before["wall_ms"] > PAUSE_MS:
            yield before["wall_ms"], "paused", "its trace has a gap"
            yield line["wall_ms"], "resumed", None
    if process is not None and end - lines[-1]["wall_ms"] > LAST_LINE_MS:
        yield lines[-1]["wall_ms"], "down", "its trace ends"


def clock_offsets(traced: Traces) -> dict[str, int]:
    """Return each node's clock offset from the first node, in ms. Offsets are estimated from messages, as in NTP."""
    quickest = _quickest(traced)
    offsets: dict[str, int] = {}
    for first in traced:
        waiting = [] if first in offsets else [first]
        offsets.setdefault(first, 0)
        for known in waiting:
            for lane in traced:
                if lane not in offsets and (known, lane) in quickest and (lane, known) in quickest:
                    there, back = quickest[known, lane], quickest[lane, known]
                    offsets[lane] = offsets[known] + ((there - back) // 2 if min(there, back) < 0 else 0)
                    waiting.append(lane)
    return offsets


def _quickest(traced: Traces) -> dict[tuple[str, str], int]:
    """Return the shortest observed transit time for each (sender, receiver) pair.

    Messages that were sent more than once are ignored, because an arrival cannot be reliably matched to one send.
    """
    lanes = lanes_of_peers(traced)
    sent: dict[_Key, list[int]] = defaultdict(list)
    received: dict[_Key, list[int]] = defaultdict(list)
    for lane, lines in traced.items():
        for line in _with_lane(lines, lanes):
            if line["kind"] == "sent":
                sent[lane, lanes[line["peer"]], line["crc"]].append(line["wall_ms"])
            elif line["kind"] == "received":
                received[lanes[line["peer"]], lane, line["crc"]].append(line["wall_ms"])
    quickest: dict[tuple[str, str], int] = {}
    for key, arrivals in received.items():
        if len(arrivals) == len(sent[key]) == 1:
            took = arrivals[0] - sent[key][0]
            quickest[key[:2]] = min(took, quickest.get(key[:2], took))
    return quickest


def _with_lane(lines: Iterable[Line], lanes: Mapping[str, str]) -> Iterator[Line]:
    return (line for line in lines if line.get("peer") in lanes)
