"""Tokens of running tasks: booking them, and sharing a borrower's quota among its parallel runs.

The gateway enforces one limit for each run. The runs of a swarm get equal shares of what is left of its quota, anew
after each report, so their limits never add up to more than the quota. A cancelled run counts until it has stopped.
"""

from __future__ import annotations

from dataclasses import dataclass

from mesh.protocol.agent_io import LimitRun, Pool, RunUsage
from mesh.protocol.core.context import Context
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from mesh.protocol.work.lender.availability import Availability, Pause
from mesh.protocol.work.lender.roster import Run
from mesh.protocol.work.messages import Usage
from mesh.protocol.work.usage import Ledger
from wire.time import Instant

SHARED_PAUSE_S = 15


@dataclass(slots=True)
class _Meter:
    run: Run
    account: tuple[bytes | None, str]  # swarm and type
    limit: int | None = None  # as the runtime knows it

    @property
    def pool(self) -> Pool:
        """The pool as it is configured now: a new quota binds running tasks too."""
        return self.run.loan.agent.pool

    @property
    def task_limit(self) -> int | None:
        most = self.run.order.max_tokens
        return None if most is None else max(0, most - self.run.spent_before.total)


class Metering:
    """One meter for each run that the runtime has."""

    def __init__(self, context: Context, ledger: Ledger, availability: Availability) -> None:
        self._context = context
        self._ledger = ledger
        self._availability = availability
        self._meters: dict[str, _Meter] = {}

    def has(self, name: str) -> bool:
        """Return True until the runtime is done with the run."""
        return name in self._meters

    def open(self, run: Run, now: Instant, out: Outbox) -> int | None:
        """Start to count; return the run's first limit."""
        meter = self._meters[run.name] = _Meter(run, (self._context.swarm_of(run.borrower), run.pool.type))
        meter.limit = self._limit(meter, now)
        self.share(now, out)
        return meter.limit

    def book(self, report: RunUsage, now: Instant, out: Outbox) -> None:
        """Write down what a run has spent since its last report."""
        meter = self._meters.get(report.run)
        if meter is None:
            return
        run, pool = meter.run, meter.pool
        more = Usage(report.input_tokens, report.output_tokens) - run.spent
        run.spent += more
        quota = 0 if self._availability.tokens_left(run.borrower, pool, now) is None else pool.tokens_per_day
        self._ledger.lent(run.borrower, pool.type, more, quota, now, out)
        self.share(now, out)

    def close(self, name: str, now: Instant, out: Outbox) -> None:
        """Give the rest of a run's share to the others."""
        if self._meters.pop(name, None) is not None:
            self.share(now, out)

    def share(self, now: Instant, out: Outbox) -> None:
        """Tell the runtime each limit that has changed."""
        for name, meter in self._meters.items():
            if (limit := self._limit(meter, now)) != meter.limit:
                meter.limit = limit
                out.add(Instruct(order=LimitRun(run=name, max_tokens=limit)))

    def ran_out(self, run: Run, now: Instant) -> Pause | None:
        """A run reached its limit. Return the borrower's pause; None if the limit was the task's own."""
        meter = self._meters[run.name]
        if meter.limit == meter.task_limit:
            return None
        if self._availability.tokens_left(run.borrower, meter.pool, now) == 0:
            return self._availability.pause(run.borrower, meter.pool, now)
        why = "other tasks of this swarm use the rest of today's quota of tokens"
        return self._availability.troubled(run.borrower, meter.pool, why, SHARED_PAUSE_S, now)

    def _sharers(self, meter: _Meter) -> int:
        return sum(other.account == meter.account for other in self._meters.values())

    def _limit(self, meter: _Meter, now: Instant) -> int | None:
        left = self._availability.tokens_left(meter.run.borrower, meter.pool, now)
        if left is None:
            return meter.task_limit
        share = meter.run.spent.total + left // self._sharers(meter)
        return share if meter.task_limit is None else min(share, meter.task_limit)
