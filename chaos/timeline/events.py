"""Parses the nodes' own trace records, which the timeline stores as `name=value` text. This module is pure."""

from __future__ import annotations

import re
from collections.abc import Container, Sequence
from typing import NamedTuple

from chaos.simulator.trace import Kind, TraceRecord

_FIELD = re.compile(r"(\w+)=(.*?)(?= \w+=|\Z)", re.DOTALL)


class NodeEvent(NamedTuple):
    """One trace record of a node. `record` is its index in the timeline's records, and `at` is in microseconds."""

    record: int
    at: int
    host: str
    kind: str
    fields: dict[str, str]


def node_events(records: Sequence[TraceRecord], kinds: Container[str]) -> list[NodeEvent]:
    """Return the events of the given kinds, in the order of `records`."""
    return [
        NodeEvent(index, at, host, str(values[0]), dict(reversed(_FIELD.findall(str(values[1])))))
        for index, (at, host, kind, values) in enumerate(records)
        if kind is Kind.NODE and str(values[0]) in kinds
    ]
