"""The timeline page of a live run. It merges the scenario's steps and the nodes' traces by wall time."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from chaos.checkers import Violation
from chaos.live.conditions import CLEAR, LinkConditions
from chaos.live.liar import RATE
from chaos.scenarios.actions import Cut, Lie, Link
from chaos.scenarios.scenario import Scenario
from chaos.simulator.trace import Kind, Trace, TraceRecord
from chaos.timeline import node_traces, page
from chaos.timeline.events import node_events
from chaos.timeline.node_traces import MILLISECOND, Line
from chaos.timeline.task_history import Outage, task_histories
from mesh.protocol.trace import TraceKind


@dataclass(frozen=True, slots=True, kw_only=True)
class StoryStep:
    """One step of a live run, as shown on its timeline.

    - For a partition, `cut` lists the groups of swarms.
    - For degraded links, `worse` lists the affected swarms and `way` gives the link conditions. If only the links to
      certain swarms are degraded, `towards` lists those swarms.

    Both kinds of fault last until a later step ends them. A step with `healed` set ends all such faults. A step with
    `repairs` set ends the fault whose `text` equals that value.
    """

    wall_ms: int
    text: str
    cut: tuple[tuple[str, ...], ...] = ()
    worse: tuple[str, ...] = ()
    way: LinkConditions = CLEAR
    healed: bool = False
    lies: str = ""  # the swarm that is Byzantine from now on
    killed: tuple[str, ...] = ()
    started: tuple[str, ...] = ()
    paused: tuple[str, ...] = ()
    resumed: tuple[str, ...] = ()
    towards: tuple[str, ...] = ()
    repairs: str = ""

    @property
    def is_fault(self) -> bool:
        return bool(self.cut or self.worse or self.killed or self.paused)


def live_page(
    name: str,
    seed: int,
    swarms: int,
    *,
    deeds: Sequence[StoryStep],
    traced: Mapping[str, Sequence[Line]],
    peers: Mapping[str, str],
    violations: Sequence[tuple[str, str, str]],
    command: str,
    ground: str,
    began_ms: int = 0,
    task_labels: Mapping[str, str] | None = None,
    inconclusive: Sequence[str] = (),
) -> str:
    """Return the HTML page. `peers` maps peer IDs to swarm names. Each violation is (check, swarm, message).

    `began_ms` is the wall clock time at which the scenario began. Earlier setup steps are shown with negative times.
    `task_labels` and `inconclusive` are passed to `chaos.timeline.page`.
    """
    begin = min([step.wall_ms for step in deeds] + [line["wall_ms"] for lines in traced.values() for line in lines])
    trace = Trace(keep=True)
    for record in sorted(
        [*_step_records(deeds, begin), *node_traces.records(traced, begin, peers)], key=lambda record: record.at
    ):
        trace.note(record.at, record.host, record.kind, *record.values)
    end = trace.records[-1].at if trace.records else 0
    scenario = Scenario(name=name, seed=seed, swarms=swarms)
    title = f"{name}, live: {violations[0][0] if violations else 'inconclusive' if inconclusive else 'passed'}"
    broken = [Violation(check, end, swarm, what) for check, swarm, what in violations]
    zero = max(0, began_ms - begin) * MILLISECOND
    return page(
        trace,
        scenario,
        title=title,
        violations=broken,
        command=command,
        ground=ground,
        zero=zero,
        hosts=() if traced.keys() <= set(scenario.hosts) else tuple(traced),
        faults=tuple(_faults(deeds, tuple(traced), begin, end)),
        task_labels=task_labels,
        inconclusive=inconclusive,
    )


def disturbed_tasks(
    steps: Sequence[StoryStep], traced: Mapping[str, Sequence[Line]]
) -> list[tuple[StoryStep, dict[str, bool]]]:
    """Return each fault in `steps`, paired with the tasks that the fault disturbed.

    The tasks are returned as a dictionary keyed by task ID. A value is True if the task was retried after the fault.
    """
    faults = [step for step in steps if step.is_fault]
    end_ms = max(
        [0, *(step.wall_ms for step in steps), *(lines[-1]["wall_ms"] for lines in traced.values() if lines)]
    )
    outages = [
        Outage(
            step.wall_ms * MILLISECOND,
            _end_ms(step, steps, end_ms) * MILLISECOND,
            step.text,
            sum(step.cut[:-1], ()) or step.worse or step.killed or step.paused,
            sum(step.cut[1:], ()) or step.towards or (tuple(traced) if step.worse else ()),
        )
        for step in faults
    ]
    lines = {swarm: [line for line in lines if line["kind"] == TraceKind.TASK] for swarm, lines in traced.items()}
    events = node_events(list(node_traces.records(lines, 0, {})), (TraceKind.TASK,))
    tasks = task_histories(events, outages, end_ms * MILLISECOND)
    return [
        (step, {task.id: task.is_retried_after(outage) for task in tasks if task.is_disturbed_by(outage)})
        for step, outage in zip(faults, outages, strict=True)
    ]


def _end_ms(fault: StoryStep, steps: Sequence[StoryStep], never: int) -> int:
    """Return the wall time of the step that ended `fault`. Return `never` if the fault lasted until the end."""

    def ends_it(step: StoryStep) -> bool:
        if fault.cut or fault.worse:
            return step.healed or step.repairs == fault.text
        return not fault.lies and bool({*fault.killed, *fault.paused} & {*step.started, *step.resumed})

    return next((step.wall_ms for step in steps[steps.index(fault) + 1 :] if ends_it(step)), never)


def _step_records(steps: Sequence[StoryStep], begin: int) -> Iterator[TraceRecord]:
    for step in steps:
        at = (step.wall_ms - begin) * MILLISECOND
        if not step.started:  # a start already shows as a mark on the swarm's lane
            kind = "cut" if step.cut else "link" if step.worse else "lie" if step.lies else "step"
            kind = "fault" if kind == "step" and step.is_fault else kind
            yield TraceRecord(at, "", Kind.FAULT, (kind, step.text.removeprefix(f"{kind}: ")))
        yield from (TraceRecord(at, swarm, Kind.STATE, ("down", step.text)) for swarm in step.killed)
        yield from (TraceRecord(at, swarm, Kind.STATE, ("started", None)) for swarm in step.started)
        yield from (TraceRecord(at, swarm, Kind.STATE, ("paused", step.text)) for swarm in step.paused)
        yield from (TraceRecord(at, swarm, Kind.STATE, ("resumed", None)) for swarm in step.resumed)


def _faults(steps: Sequence[StoryStep], swarms: tuple[str, ...], begin: int, end: int) -> Iterator[Cut | Link | Lie]:
    """Yield a scenario action for each partition, degraded link and Byzantine swarm, so that the page draws it."""
    for step in steps:
        at = step.wall_ms - begin
        for_ms = max(0, _end_ms(step, steps, begin + end // MILLISECOND) - step.wall_ms)
        if len(step.cut) > 1:
            yield Cut(at_ms=at, sources=sum(step.cut[:-1], ()), targets=sum(step.cut[1:], ()), for_ms=for_ms)
        elif step.worse:
            yield Link(
                at_ms=at,
                sources=step.worse,
                targets=tuple(swarm for swarm in step.towards or swarms if swarm not in step.worse),
                for_ms=for_ms,
                delay_ms=step.way.delay_ms,
                jitter_ms=step.way.jitter_ms,
                bytes_per_s=step.way.bytes_per_s,
                loss=step.way.loss,
            )
        elif step.lies:
            yield Lie(at_ms=at, host=step.lies, rate=RATE, for_ms=for_ms)
