"""Renders a node's metrics in the Prometheus text format (version 0.0.4), without the client library.

The format is simple, and the client library would cost the daemon 4 MB of memory. A test parses this module's output
with the library's own parser. Names follow `zenmesh_<machine>_<noun>_<unit|total>`, and `render` adds `_total` to
counters. Peer IDs are never used as labels, because non-members could then create unlimited time series.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Literal

from mesh.api import process

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
PREFIX = "zenmesh_"

Number = int | float
Labels = Mapping[str, str]

_ILLEGAL = re.compile(r"[^a-zA-Z0-9_]")
_ESCAPES = {"\\": r"\\", "\n": r"\n", '"': r"\""}


@dataclass(slots=True)
class Family:
    """A metric with labels. `name` has no prefix, but includes a counter's `_total`."""

    name: str
    kind: Literal["counter", "gauge", "histogram"]
    help: str
    samples: list[tuple[str, Labels, Number]] = field(default_factory=list)  # the name's suffix, labels and value

    def add(self, labels: Labels, value: Number) -> None:
        self.samples.append(("", labels, value))

    def add_histogram(self, labels: Labels, bounds: Sequence[Number], counts: Sequence[int], total: Number) -> None:
        """Add a histogram. `counts` is not cumulative, and its last entry counts the values above all `bounds`."""
        for bound, count in zip([*(repr(float(one)) for one in bounds), "+Inf"], accumulate(counts), strict=True):
            self.samples.append(("_bucket", {**labels, "le": bound}, count))
        self.samples += [("_sum", labels, total), ("_count", labels, sum(counts))]


@dataclass(frozen=True, slots=True, kw_only=True)
class Metrics:
    """A node's metrics at one moment. Names have no prefix or suffix, for example `node_batches_applied`.

    `counters` only ever grow; `gauges` go up and down; `info` is text (version, lifecycle), exported as the labels
    of one gauge that is always 1.
    """

    counters: Mapping[str, Number] = field(default_factory=dict)
    gauges: Mapping[str, Number] = field(default_factory=dict)
    info: Mapping[str, str] = field(default_factory=dict)
    families: Sequence[Family] = ()


def render(metrics: Metrics) -> str:
    """Return `metrics` and this process's resource usage in the Prometheus text format."""
    lines: list[str] = []
    for name in sorted(metrics.counters):
        lines += _family(f"{PREFIX}{_legal(name)}_total", "counter", _words(name), metrics.counters[name])
    for name in sorted(metrics.gauges):
        lines += _family(f"{PREFIX}{_legal(name)}", "gauge", _words(name), metrics.gauges[name])
    if metrics.info:
        lines += _family(f"{PREFIX}info", "gauge", "Information about this node.", 1, _labels(metrics.info))
    for family in metrics.families:
        name = PREFIX + family.name
        lines += [f"# HELP {name} {family.help}", f"# TYPE {name} {family.kind}"]
        lines += (f"{name}{suffix}{_labels(labels)} {_number(value)}" for suffix, labels, value in family.samples)
    for name, kind, text, value in _process():
        lines += _family(name, kind, text, value)
    return "\n".join(lines) + "\n"


def _process() -> Iterator[tuple[str, str, str, Number]]:
    yield "process_resident_memory_bytes", "gauge", "Resident memory size in bytes.", process.resident_bytes()
    yield "process_cpu_seconds_total", "counter", "User and system CPU time in seconds.", process.cpu_seconds()
    yield "process_open_fds", "gauge", "Number of open file descriptors.", process.open_files()


def _family(name: str, kind: str, text: str, value: Number, labels: str = "") -> list[str]:
    return [f"# HELP {name} {text}", f"# TYPE {name} {kind}", f"{name}{labels} {_number(value)}"]


def _labels(labels: Labels) -> str:
    return "{" + ",".join(f'{_legal(name)}="{_escaped(value)}"' for name, value in sorted(labels.items())) + "}"


def _number(value: Number) -> str:
    return repr(float(value)) if isinstance(value, float) else str(int(value))


def _legal(name: str) -> str:
    return _ILLEGAL.sub("_", name)


def _words(name: str) -> str:
    return _legal(name).replace("_", " ")


def _escaped(value: str) -> str:
    return "".join(_ESCAPES.get(character, character) for character in value)
