"""Renders the timeline of a run as one self-contained HTML page.

Each host has a lane, time runs to the right, and each message is an arrow from sender to receiver. This package
computes the arrows, the process states, the spans of faults, the milestones and each task's attempts;
`page.js` only draws them.

The page loads nothing, and its content security policy allows only its own script. Texts in a trace may come from
hostile peers, so the data block is escaped and the script shows them only as text.
"""

from __future__ import annotations

import hashlib
import html
import json
from base64 import b64encode
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from importlib import resources
from typing import Any

from chaos.checkers.base import Violation
from chaos.scenarios.actions import AnyAction
from chaos.scenarios.named import again
from chaos.scenarios.scenario import Scenario
from chaos.simulator.trace import VALUES, Kind, Trace, TraceRecord, Value
from chaos.timeline import task_history
from chaos.timeline.arrows import arrows
from chaos.timeline.events import node_events
from chaos.timeline.milestones import milestones
from chaos.timeline.spans import lanes, lasting, outages
from chaos.timeline.task_rows import task_rows

KINDS = tuple(Kind)
_PARTS = ("html", "css", "js")
_ESCAPES = str.maketrans({char: f"\\u{ord(char):04x}" for char in "<>&\u2028\u2029"})


def page(
    trace: Trace,
    scenario: Scenario,
    *,
    title: str,
    violations: Sequence[Violation],
    command: str = "",
    ground: str = "",
    zero: int = 0,
    hosts: Sequence[str] = (),
    faults: Sequence[AnyAction] | None = None,
    task_labels: Mapping[str, str] | None = None,
    inconclusive: Sequence[str] = (),
) -> str:
    """Return the HTML of the timeline page.

    `command` is the command that reproduces the run, and defaults to the command for a named scenario. `ground` names
    the network of a live run, and is empty for a simulated run. The page opens at the time `zero`, and shows times
    relative to it.

    `hosts` and `faults` replace the scenario's hosts and actions, for a run that did not follow a scenario file.
    `task_labels` describes tasks, by task ID. `inconclusive` lists the reasons why the run did not test what it
    should have.
    """
    records = with_violations(trace.records, violations)
    facts: dict[str, Any] = {
        "title": title,
        "scenario": scenario.name,
        "seed": scenario.seed,
        "swarms": scenario.swarms,
        "canary": scenario.canary,
        "digest": trace.digest,
        "ground": ground,
        "zero": zero,
        "left_out": trace.count - len(trace.records),
        "command": command or again(scenario),
        "inconclusive": list(inconclusive),
    }
    return _html(facts | model(records, scenario, hosts, faults, task_labels))


def traces_page(records: Sequence[TraceRecord], hosts: Sequence[str], begin_ms: int) -> str:
    """Return the timeline page for trace files from real nodes, which have no scenario or check results."""
    began = datetime.fromtimestamp(begin_ms / 1_000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    return _html(
        {"title": f"{len(hosts)} nodes" if len(hosts) > 1 else hosts[0], "began": began}
        | _drawn(records, hosts, [], {})
    )


def _html(data: dict[str, Any]) -> str:
    parts = {name: resources.files("chaos.timeline").joinpath(f"page.{name}").read_text("utf-8") for name in _PARTS}
    filled = {
        "TITLE": html.escape(data["title"]),
        "STYLE": parts["css"],
        "SCRIPT": parts["js"],
        "STYLE_HASH": _hash(parts["css"]),
        "SCRIPT_HASH": _hash(parts["js"]),
        "DATA": inert(data),
    }
    pieces = parts["html"].split("@@")  # text and placeholders alternate, so no value is substituted twice
    return "".join(filled[piece] if place % 2 else piece for place, piece in enumerate(pieces))


def with_violations(records: Iterable[TraceRecord], violations: Sequence[Violation]) -> list[TraceRecord]:
    """Return the trace records sorted by time, adding a record for each violation that is not in the trace yet."""
    known = list(records)
    told = {record.values for record in known if record.kind is Kind.VIOLATION}
    extra = [
        TraceRecord(one.at, one.host, Kind.VIOLATION, (one.checker, one.what))
        for one in violations
        if (one.checker, one.what) not in told
    ]
    return sorted([*known, *extra], key=lambda record: record.at)


def model(
    records: Sequence[TraceRecord],
    scenario: Scenario,
    hosts: Sequence[str] = (),
    faults: Sequence[AnyAction] | None = None,
    task_labels: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """Return the data that `page.js` draws. The optional arguments are the same as for `page`."""
    names = list(dict.fromkeys([*(hosts or scenario.hosts), *(record.host for record in records if record.host)]))
    return _drawn(records, names, lasting(records, scenario, _places(names), faults), task_labels or {})


def _places(hosts: Sequence[str]) -> dict[str, int]:
    return {name: place for place, name in enumerate(hosts)} | {"": -1}


def _drawn(
    records: Sequence[TraceRecord], hosts: Sequence[str], spans: list[dict[str, Any]], task_labels: Mapping[str, str]
) -> dict[str, Any]:
    """Return the page's data. Each distinct string of the records is stored only once, in `texts`."""
    places, stretches = _places(hosts), lanes(records, hosts)
    end = records[-1].at if records else 0
    events = node_events(records, task_history.KINDS)
    tasks = task_history.task_histories(events, list(outages(hosts, stretches, spans)), end)
    texts: dict[str, int] = {}
    rows = [
        [
            record.at,
            places[record.host],
            KINDS.index(record.kind),
            *(_compact(value, texts) for value in record.values),
        ]
        for record in records
    ]
    return {
        "hosts": hosts,
        "end": end,
        "kinds": list(KINDS),
        "fields": [VALUES[kind] for kind in KINDS],
        "records": rows,
        "arrows": arrows(records, places),
        "lanes": stretches,
        "spans": spans,
        "milestones": milestones(records),
        "texts": list(texts),
        **task_rows(tasks, task_labels, end),
    }


def inert(value: Any) -> str:
    """Return JSON that is safe to embed in a script element. Text that could close the element is escaped."""
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    return text.translate(_ESCAPES)


def _compact(value: Value, texts: dict[str, int]) -> int | bool | None:
    """Encode a value for the page's data, replacing a string with a reference to the string table `texts`.

    The reference is the negative number `-1 - index`. Negative integers are stored as strings, to avoid ambiguity.
    """
    if isinstance(value, str) or (isinstance(value, int) and value < 0):
        return -1 - texts.setdefault(str(value), len(texts))
    return value


def _hash(text: str) -> str:
    return b64encode(hashlib.sha256(text.encode()).digest()).decode()
