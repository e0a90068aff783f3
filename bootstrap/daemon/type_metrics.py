"""Builds the Prometheus metrics of tasks and workers, most of which have an agent type as a label.

A task is counted only by its borrower, a shared task only by the fleet's leader, and a process only by its lender. A
sum over all nodes therefore counts each once.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import get_args

from lending.agents.pool import Agents
from lending.protocol.borrower.monitoring.metrics import BUCKETS_S, Backlog, TypeMetrics
from lending.protocol.borrower.monitoring.waits import Waits
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import ENDED
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.shared.host import FleetHost
from mesh.api.metrics import Family, Labels
from mesh.protocol.node.node import Node
from wire.time import Instant
from zenmesh.results import WaitKind

_WAIT_KINDS: tuple[str, ...] = get_args(WaitKind)


def task_families(node: Node, now: Instant) -> list[Family]:
    """Return the metrics of the tasks that this node schedules."""
    backlog = Family("task_backlog", "gauge", "Tasks that are waiting for an agent.")
    oldest = Family("task_oldest_wait_seconds", "gauge", "How long the oldest task in the backlog has been waiting.")
    open_ = Family("task_open", "gauge", "Tasks that have not ended, by what they are waiting for.")
    oldest_open = Family("task_open_oldest_seconds", "gauge", "The longest current wait among those tasks.")
    outcomes = Family("task_outcomes_total", "counter", "Tasks that have ended, after all of their retries.")
    waiting = Family("task_wait_seconds", "histogram", "How long each attempt waited for an agent.")
    running = Family("task_run_seconds", "histogram", "How long each attempt ran.")
    for labels, measured, queued, waits in _measure_types(node, now):
        backlog.add(labels, queued.tasks)
        oldest.add(labels, queued.oldest_ms / 1000)
        for kind, tasks in waits.items():
            open_.add({**labels, "waiting_for": kind}, tasks.tasks)
            oldest_open.add({**labels, "waiting_for": kind}, tasks.oldest_ms / 1000)
        for state in ENDED:
            outcomes.add({**labels, "outcome": state.lower()}, measured.outcomes[state])
        for family, histogram in ((waiting, measured.waiting), (running, measured.running)):
            family.add_histogram(labels, BUCKETS_S, histogram.counts, histogram.total_ms / 1000)
    return [backlog, oldest, open_, oldest_open, outcomes, waiting, running, _measure_archives(node)]


def _measure_types(node: Node, now: Instant) -> Iterator[tuple[Labels, TypeMetrics, Backlog, dict[str, Backlog]]]:
    """Yield the types of this node's own tasks, and then those of the shared tasks that it has led."""
    own, host = node.services.find(Tasks), node.services.find(FleetHost)
    yield from _measure_borrower(own, node.services.find(TaskStore), node.context.wall_ms(now))
    if (fleet := host.borrower) is not None:  # its times are those of the fleet's clock
        yield from _measure_borrower(fleet.tasks, fleet.store, fleet.context.wall_ms(now))
        return
    for type_, measured in host.metrics.types.items():
        yield {"type": type_, "shared": "true"}, measured, Backlog(), dict.fromkeys(_WAIT_KINDS, Backlog())


def _measure_borrower(
    tasks: Tasks, store: TaskStore, wall_ms: int
) -> Iterator[tuple[Labels, TypeMetrics, Backlog, dict[str, Backlog]]]:
    backlogs = tasks.metrics.measure_backlogs(tasks.queue, wall_ms)
    waits = tasks.metrics.measure_waits(Waits(store, tasks.queue, tasks.questions), wall_ms)
    for type_, measured in tasks.metrics.types.items():
        by_kind = {kind: waits.get((type_, kind), Backlog()) for kind in _WAIT_KINDS}
        yield (
            {"type": type_, "shared": str(store.is_shared).lower()},
            measured,
            backlogs.get(type_, Backlog()),
            by_kind,
        )


def _measure_archives(node: Node) -> Family:
    fill = Family("task_archive_fill_ratio", "gauge", "The part of the archive's limit that cannot be reclaimed.")
    fill.add({"shared": "false"}, node.services.find(TaskStore).archive_fill)
    if (fleet := node.services.find(FleetHost).borrower) is not None:
        fill.add({"shared": "true"}, fleet.store.archive_fill)
    return fill


def worker_families(agents: Agents) -> list[Family]:
    """Return the metrics of this node's pools. Only its own configuration determines their labels."""
    failures = Family("worker_failures_total", "counter", "Worker processes that crashed or could not start.")
    failing = Family("workers_failing", "gauge", "Worker processes that cannot accept tasks because of an error.")
    for pool in agents.pools:
        failures.add({"type": pool.type}, agents.count_failures(pool))
        failing.add({"type": pool.type}, agents.count_failing(pool))
    return [failures, failing]
