"""Finds the key events of a run: leader changes, decisions, moves and failures.

These milestones come from the nodes' own trace records, so they work for both simulated and real runs. Each milestone
includes the time range of the messages that led to the event. The timeline page shows that range when the milestone
is clicked.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from chaos.simulator.trace import TraceRecord
from chaos.timeline.events import NodeEvent, node_events
from mesh.protocol.trace import TraceKind

_OUTCOMES = ("APPROVED", "REJECTED", "EXPIRED")
_ALARMS = {
    TraceKind.BANNED: "bans a peer",
    TraceKind.FORK_FOUND: "finds a forked log",
    TraceKind.DAMAGE: "detects disk damage",
    TraceKind.TAKING_OVER: "takes over as queen",
}
_READ = {TraceKind.CONSENSUS, TraceKind.PROPOSAL, TraceKind.MOVE, *_ALARMS}


class Milestone(NamedTuple):
    """A key event on the timeline.

    `record` is the index of the trace record that marks the event. `kind` is leader, decision, move or alarm.
    """

    record: int
    kind: str
    text: str
    begin: int
    end: int


def milestones(records: Sequence[TraceRecord]) -> list[Milestone]:
    """Return the milestones in the order of their records."""
    events = node_events(records, _READ)
    steps = [event for event in events if event.kind == TraceKind.CONSENSUS]
    found = [*_leaders(steps), *_decisions(events, steps), *_moves(events)]
    found += [
        Milestone(event.record, "alarm", f"{event.host} {_ALARMS[TraceKind(event.kind)]}", event.at, event.at)
        for event in events
        if event.kind in _ALARMS
    ]
    return sorted(found)


def _leaders(steps: Sequence[NodeEvent]) -> Iterator[Milestone]:
    """Yield a milestone for each view change, and for each other change of leader.

    A node counts as the leader only after one of its proposed blocks has been decided. A leader that is cut off from
    the other nodes is therefore never shown, and the timeline may show the same leader before and after a view
    change.
    """
    decided = _decided(steps)
    leader, view, left = "", None, None
    for step in steps:
        if step.fields.get("step") == "view_left" and view in (None, step.fields.get("view")):
            left = step.at if left is None else left
        elif step.fields.get("step") == "proposed" and _block(step) in decided:
            text, end = f"{step.host} leads", decided[_block(step)]
            if left is not None and step.fields.get("view") != view:
                text += f" after a view change (view {step.fields.get('view')})"
                yield Milestone(step.record, "leader", text, left, end)
            elif step.host != leader:
                yield Milestone(step.record, "leader", text, step.at, end)
            leader, view, left = step.host, step.fields.get("view"), None


def _decided(steps: Sequence[NodeEvent]) -> dict[tuple[str | None, ...], int]:
    """Return, for each block, the time at which the last node decided it."""
    return {_block(step): step.at for step in steps if step.fields.get("step") == "decided"}


def _block(step: NodeEvent) -> tuple[str | None, ...]:
    return step.fields.get("view"), step.fields.get("height"), step.fields.get("detail")


def _decisions(events: Sequence[NodeEvent], steps: Sequence[NodeEvent]) -> Iterator[Milestone]:
    """Yield one milestone for each decided proposal.

    The milestone spans the PBFT round that committed the block containing the decision.
    """
    decided = _decided(steps)
    rounds: dict[str | None, list[int]] = {}
    for step in steps:
        if step.fields.get("step") in ("proposed", "decided") and _block(step) in decided:
            rounds.setdefault(step.fields.get("height"), []).append(step.at)
    seen = set()
    for event in events:
        fields = event.fields
        if (
            event.kind == TraceKind.PROPOSAL
            and fields.get("step") in _OUTCOMES
            and fields.get("proposal") not in seen
        ):
            seen.add(fields.get("proposal"))
            times = rounds.get(fields.get("height"), [event.at])
            text = f"{fields.get('action')} is {fields['step'].lower()} at height {fields.get('height')}"
            yield Milestone(event.record, "decision", text, times[0], times[-1])


def _moves(events: Sequence[NodeEvent]) -> Iterator[Milestone]:
    requests: dict[str | None, NodeEvent] = {}
    for event in events:
        if event.kind != TraceKind.MOVE:
            continue
        move, state = event.fields.get("id"), event.fields.get("state")
        if state == "REQUEST":
            requests[move] = event
        elif state in ("DONE", "ABORTED"):
            request = requests.get(move, event)
            agent = request.fields.get("agent") or "an agent"
            text = f"{agent} moves from {event.host} to {event.fields.get('to')}"
            if state == "ABORTED":
                text = f"{agent} stays at {event.host}: {event.fields.get('why')}"
            yield Milestone(event.record, "move", text, request.at, event.at)
