"""Records the spending of running tasks, and passes each borrower's quota to the runtime.

The gateway enforces the limits, because only it sees the requests in flight. This node's ledger provides each
borrower's usage for today, which the gateway loses on restart. A cancelled run is metered until it has stopped.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from lending.protocol.costs.spending import Allowance, Limits, Quota
from lending.protocol.costs.usage import Ledger
from lending.protocol.effects.agent_io import LimitRun, Pool, RunUsage
from lending.protocol.lender.availability import Availability, Pause
from lending.protocol.lender.roster import Run
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant

SHARED_PAUSE_S = 15


@dataclass(slots=True)
class _Meter:
    run: Run
    quota: Quota | None  # as last sent to the runtime

    @property
    def pool(self) -> Pool:
        """The current configuration of the run's pool.

        Using the current configuration ensures that quota changes also apply to running tasks.
        """
        return self.run.lent.agent.pool

    def tell(self, out: Outbox) -> None:
        run = self.run
        order = LimitRun(run=run.name, max_tokens=run.limits.tokens, quota=self.quota, allowed=run.allowed)
        out.add(Instruct(order=order))


class Metering:
    """Tracks the spending of each run until the runtime has finished with it."""

    def __init__(self, ledger: Ledger, availability: Availability) -> None:
        self._ledger = ledger
        self._availability = availability
        self._meters: dict[str, _Meter] = {}

    def has(self, name: str) -> bool:
        """Return True if the run is still being metered.

        Metering continues until the runtime has finished with the run.
        """
        return name in self._meters

    def run(self, name: str) -> Run | None:
        """Return the metered run with this name, or None. A run may still be metered after its lease has ended."""
        return self._meters[name].run if name in self._meters else None

    def runs(self) -> list[Run]:
        return [meter.run for meter in self._meters.values()]

    def open(self, run: Run, now: Instant, out: Outbox) -> Quota | None:
        """Start metering a run, and return its borrower's quota."""
        quota = self._availability.quota(run.payer, run.lent.agent.pool, now)
        self._meters[run.name] = _Meter(run, quota)
        if quota is not None:  # update the other runs too, so that none restores the previous day's quota
            self.share(now, out, run)
        return quota

    def record_usage(self, report: RunUsage, now: Instant, out: Outbox) -> Run | None:
        """Record what a run has spent since its last report. Return the run, if it is still metered."""
        meter = self._meters.get(report.run)
        if meter is None:
            return None
        run, quota = meter.run, meter.quota
        more = report.usage - run.spent
        run.spent += more
        limits = Limits() if quota is None else quota.limits
        self._ledger.lent(run.payer, meter.pool.type, more, limits, now, out, report.by_model)
        for model, usage in report.untagged:  # the borrower pays for these, but none of its tasks does
            self._ledger.lent(run.payer, meter.pool.type, usage, limits, now, out, ((model, usage),))
        self.share(now, out, run)
        return run

    def close(self, name: str, now: Instant, out: Outbox) -> None:
        self._meters.pop(name, None)

    def share(self, now: Instant, out: Outbox, source: Run | None = None) -> None:
        """Send the runtime an updated quota for each run whose borrower's quota has changed.

        `source` is the run that caused the update. A pool's runs share an account at its gateway, so in a pool with
        `concurrency`, the other runs are not told if only the amount spent has changed. Otherwise, each model request
        would cause hundreds of messages.
        """
        quotas: dict[tuple[PeerId, int], Quota | None] = {}
        for meter in self._meters.values():
            run, before = meter.run, meter.quota
            if (key := (run.payer, id(meter.pool))) not in quotas:
                quotas[key] = self._availability.quota(run.payer, meter.pool, now)
            if (quota := quotas[key]) is None or quota == before:
                continue
            meter.quota = quota
            is_neighbour = source is not None and run is not source and run.pool is source.pool
            only_spent = before is not None and replace(before, spent=quota.spent) == quota
            if not (is_neighbour and only_spent and run.pool.concurrency > 1):
                meter.tell(out)

    def allow(self, run: Run, allowance: Allowance, out: Outbox) -> None:
        """Raise a run's spending allowance.

        The allowance is stored in the run's order, so it migrates with the run.
        """
        if (before := run.order.allowance) is not None and (raised := before | allowance) != before:
            run.order = replace(run.order, allowance=raised)
            if (meter := self._meters.get(run.name)) is not None:
                meter.tell(out)

    def ran_out(self, run: Run, now: Instant) -> Pause | None:
        """Return the pause that applies to the borrower after one of its runs hit a spending limit.

        Return None if the run hit the task's own limit rather than the borrower's quota.
        """
        if run.limits.reached_by(run.spent):
            return None
        pool = self._meters[run.name].pool
        why = "the quota was used up, but has since been renewed"
        pause = self._availability.pause(run.payer, pool, now)
        return pause or self._availability.pause_after_error(run.payer, pool, why, SHARED_PAUSE_S, now)
