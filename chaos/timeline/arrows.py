"""Matches each message's send record with its arrival record, so that the message can be drawn as an arrow.

A direct message has a unique number. It is sent once, and then arrives, is lost, or is still in flight at the end of
the run. A gossip message keeps its number on every hop. The arrow for a hop starts when the forwarding node received
the message, even if the node waited for a heartbeat before forwarding the message. A forged message has no send
record, and is drawn as a vertical arrow.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import IntEnum

from chaos.simulator.trace import Kind, TraceRecord

Arrow = tuple[int, int, int, int, int, int, int]  # start, end, source and target lane, fate, two record indexes


class Fate(IntEnum):
    """The outcome of a message."""

    ARRIVED = 0
    GOSSIP = 1  # arrived by one hop of gossip
    LOST = 2
    NEVER = 3  # neither an arrival nor a loss was recorded


def arrows(records: Sequence[TraceRecord], places: Mapping[str, int]) -> list[Arrow]:
    """Return an arrow for every message, ordered by the time at which it was sent."""
    found: list[Arrow] = []
    sent: dict[object, int] = {}  # message: the record of its departure
    had: dict[tuple[object, str], int] = {}  # (published message, host): the record of its first receipt
    done: set[object] = set()
    for index, record in enumerate(records):
        if record.kind is Kind.SENT:
            sent[record.values[0]] = index
        elif record.kind is Kind.PUBLISHED:
            had[record.values[0], record.host] = index
        elif record.kind is Kind.LOST and record.values[0] in sent:
            start = sent[record.values[0]]
            done.add(record.values[0])
            target = places.get(str(records[start].values[1]), -1)
            found.append((records[start].at, record.at, places[records[start].host], target, Fate.LOST, start, index))
        elif record.kind is Kind.ARRIVED:
            found.append(_arrival(records, index, sent, had, places))
            done.add(record.values[0])
    for message, start in sent.items():
        if message not in done:
            record = records[start]
            target = places.get(str(record.values[1]), -1)
            found.append((record.at, record.at, places[record.host], target, Fate.NEVER, start, -1))
    return sorted(found)


def _arrival(
    records: Sequence[TraceRecord],
    index: int,
    sent: Mapping[object, int],
    had: dict[tuple[object, str], int],
    places: Mapping[str, int],
) -> Arrow:
    record = records[index]
    message, source = record.values[0], str(record.values[1])
    if message in sent:
        start, fate = sent[message], Fate.ARRIVED
    else:
        start, fate = had.get((message, source), -1), Fate.GOSSIP
        had.setdefault((message, record.host), index)
    began = records[start].at if start >= 0 else record.at
    return (began, record.at, places.get(source, -1), places[record.host], fate, start, index)
