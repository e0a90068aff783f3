"""Computes the spans of the timeline: the states of each host, and the faults that have a duration.

A fault's start time comes from the trace, and its duration comes from the scenario's action. A fault ends early if
all the hosts that it affects are healed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from chaos.scenarios.actions import AnyAction, Clog, Cut, Lag, Lie, Link, Pause, Silence
from chaos.scenarios.scenario import Scenario, hosts_of
from chaos.simulator.trace import Kind, TraceRecord
from chaos.timeline.task_history import Outage

Lasting = Cut | Clog | Link | Silence | Pause | Lag | Lie
Stretch = tuple[int, int, str, int]  # from, until, state, the record that began it (-1: none)

_WAITING = "absent"  # not started yet
_STATES = {"started": "running", "resumed": "running", "down": "down", "paused": "paused"}


def lanes(records: Sequence[TraceRecord], hosts: Sequence[str]) -> list[list[Stretch]]:
    """Return the time intervals during which each host was down, paused, or in a given lifecycle state."""
    end = records[-1].at if records else 0
    open_: dict[str, tuple[int, str, int]] = dict.fromkeys(hosts, (0, _WAITING, -1))
    lifecycle: dict[str, str] = {}
    found: dict[str, list[Stretch]] = {host: [] for host in hosts}
    for index, record in enumerate(records):
        host = record.host
        if host not in open_:
            continue
        began, state, cause = open_[host]
        becomes = state
        if record.kind is Kind.STATE:
            becomes = _STATES.get(str(record.values[0]), state)
            if becomes == "down":
                lifecycle.pop(host, None)
        elif record.kind is Kind.NODE and record.values[0] == "lifecycle":
            lifecycle[host] = _lifecycle(str(record.values[1]))
            becomes = lifecycle[host] if state not in ("down", "paused") else state
        if becomes == "running":
            becomes = lifecycle.get(host, becomes)
        if becomes != state:
            found[host].append((began, record.at, state, cause))
            open_[host] = (record.at, becomes, index)
    for host, (began, state, cause) in open_.items():
        found[host].append((began, end, state, cause))
    return [[stretch for stretch in found[host] if stretch[1] > stretch[0]] for host in hosts]


def _lifecycle(detail: str) -> str:
    """Extract the node's state from the text of a lifecycle trace record. Defaults to "running"."""
    return next((word[6:] for word in detail.split() if word.startswith("state=")), "running")


def lasting(
    records: Sequence[TraceRecord],
    scenario: Scenario,
    places: Mapping[str, int],
    faults: Sequence[AnyAction] | None = None,
) -> list[dict[str, Any]]:
    """Return each fault that has a duration, with its start and end times, its name, and the affected hosts.

    `faults` defaults to the scenario's actions.
    """
    end = records[-1].at if records else 0
    actions = _by_start(scenario.actions if faults is None else faults)
    heals = [
        (record.at, set(str(record.values[1] or "").split()))
        for record in records
        if record.kind is Kind.FAULT and record.values[0] == "heal"
    ]
    spans = []
    for index, record in enumerate(records):
        if record.kind is not Kind.FAULT:
            continue
        waiting = actions.get((record.at, str(record.values[0])), [])
        action = waiting.pop(0) if waiting else None
        if action is None:
            continue
        named = hosts_of(action)
        healed = [at for at, core in heals if at >= record.at and core >= set(named)]
        ours, theirs = _sides(action, named)
        spans.append(
            {
                "from": record.at,
                "until": min(record.at + action.for_ms * 1_000, end, *healed),
                "record": index,
                "name": record.values[0],
                "detail": record.values[1],
                "sides": [[places[name] for name in side if name in places] for side in (ours, theirs)],
            }
        )
    return spans


def outages(
    hosts: Sequence[str], stretches: Sequence[Sequence[Stretch]], spans: Sequence[Mapping[str, Any]]
) -> Iterator[Outage]:
    """Yield an `Outage` for each fault that can disturb a task.

    `stretches` contains each host's states over time, as returned by `lanes()`. `spans` contains the faults that have
    a duration, as returned by `lasting()`.
    """
    for host, lane in zip(hosts, stretches, strict=True):
        for begin, end, state, _ in lane:
            if state in ("down", "paused"):
                yield Outage(begin, end, f"{host} is {state}", (host,), is_down=state == "down")
    for span in spans:
        ours, theirs = ([hosts[place] for place in side] for side in span["sides"])
        if span["name"] != "pause":  # the host's lane already has the pause
            peers = theirs or (ours if span["name"] == "link" else ())
            yield Outage(span["from"], span["until"], f"{span['name']}: {span['detail']}", ours, peers)


def _by_start(faults: Sequence[AnyAction]) -> dict[tuple[int, str], list[Lasting]]:
    """Index the scenario's actions by start time and name, for matching trace records to actions.

    Only actions that have a duration are included.
    """
    found: dict[tuple[int, str], list[Lasting]] = {}
    for action in faults:
        if isinstance(action, Lasting):
            found.setdefault((action.at_ms * 1_000, type(action).__name__.lower()), []).append(action)
    return found


def _sides(action: Lasting, named: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    match action:
        case Cut() | Clog() | Link():
            return action.sources, action.targets
        case Silence(host=host, towards=theirs):
            return (host,), theirs
        case _:
            return named, ()
