"""Builds the Prometheus metrics that have an agent type as a label.

A task is counted only by its borrower, a shared task only by the fleet's leader, and a process only by its lender. A
sum over all nodes therefore counts each once.
"""

from __future__ import annotations

from collections.abc import Iterator

from lending.agents.pool import Agents
from lending.protocol.borrower.monitoring.metrics import BUCKETS_S, Backlog, TypeMetrics
from lending.protocol.borrower.records.task import ENDED
from lending.protocol.borrower.scheduling.queue import Queue
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.shared.host import FleetHost
from mesh.api.metrics import Family, Labels
from mesh.protocol.node.node import Node
from wire.time import Instant


def task_families(node: Node, now: Instant) -> list[Family]:
    """Return the metrics of the tasks that this node schedules."""
    backlog = Family("task_backlog", "gauge", "Tasks that are waiting for an agent.")
    oldest = Family("task_oldest_wait_seconds", "gauge", "How long the oldest task in the backlog has been waiting.")
    outcomes = Family("task_outcomes_total", "counter", "Tasks that have ended, after all of their retries.")
    waiting = Family("task_wait_seconds", "histogram", "How long each attempt waited for an agent.")
    running = Family("task_run_seconds", "histogram", "How long each attempt ran.")
    for labels, measured, queued in _measure_types(node, now):
        backlog.add(labels, queued.tasks)
        oldest.add(labels, queued.oldest_ms / 1000)
        for state in ENDED:
            outcomes.add({**labels, "outcome": state.lower()}, measured.outcomes[state])
        for family, histogram in ((waiting, measured.waiting), (running, measured.running)):
            family.add_histogram(labels, BUCKETS_S, histogram.counts, histogram.total_ms / 1000)
    return [backlog, oldest, outcomes, waiting, running]


def _measure_types(node: Node, now: Instant) -> Iterator[tuple[Labels, TypeMetrics, Backlog]]:
    """Yield the types of this node's own tasks, and then those of the shared tasks that it has led."""
    own, host = node.services.find(Tasks), node.services.find(FleetHost)
    shared_queue = Queue() if host.borrower is None else host.borrower.tasks.queue
    for shared, metrics, queue in (("false", own.metrics, own.queue), ("true", host.metrics, shared_queue)):
        backlogs = metrics.measure_backlogs(queue, node.context.wall_ms(now))
        for type_, measured in metrics.types.items():
            yield {"type": type_, "shared": shared}, measured, backlogs.get(type_, Backlog())


def worker_families(agents: Agents) -> list[Family]:
    """Return the metrics of this node's pools. Only its own configuration determines their labels."""
    failures = Family("worker_failures_total", "counter", "Worker processes that crashed or could not start.")
    failing = Family("workers_failing", "gauge", "Worker processes that cannot accept tasks because of an error.")
    for pool in agents.pools:
        failures.add({"type": pool.type}, agents.count_failures(pool))
        failing.add({"type": pool.type}, agents.count_failing(pool))
    return [failures, failing]
