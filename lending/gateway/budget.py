"""Checks each model request against the task's spending limits and the borrower's daily quota.

The cost of a request is unknown until it completes. Each request therefore reserves its maximum cost before it
starts, and the reservation is replaced by the actual cost afterwards. A request starts only if the total spent and
reserved is below the limits. If it is not, the request waits for other requests to finish.

When a request is checked against the daily quota, the largest reservation of every other agent process is ignored.
As a result, processes seldom wait for each other, and the quota can be exceeded by at most one request per process,
however many tasks the process runs.

A borrower releases a task's budget in increments. Once the released amount is spent, a request waits up to
`ALLOWANCE_WAIT_S` for the next increment.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

import trio

from lending.protocol.costs.spending import NO_LIMITS, NO_USAGE, Limits, Quota, Usage

ALLOWANCE_WAIT_S = 60  # coding agents give up on a request after some minutes


class ProcessRequests:
    """Groups the requests of all tasks in one agent process, which count against the quota together."""

    def __init__(self) -> None:
        self.queue = trio.Lock()  # only its holder watches the quota, so a change does not wake every request


class Account:
    """One borrower's spending on one day. All of the borrower's runs at this gateway share it."""

    def __init__(self) -> None:
        self.limits = Limits()
        self.spent = NO_USAGE
        self.reserved: dict[ProcessRequests, list[Usage]] = {}
        self._day = -1
        self._changed = trio.Event()

    def update(self, quota: Quota) -> None:
        """Update the borrower's daily limits and spending from a `quota` that the node sent.

        The node's figure may not include the gateway's latest usage reports. If it is lower than the gateway's own
        figure for the same day, the higher figure is kept.
        """
        self.spent = self.spent + (quota.spent - self.spent) if quota.day == self._day else quota.spent
        self.limits, self._day = quota.limits, quota.day
        self.notify()

    def committed(self, requester: Budget) -> Usage:
        """Return the amount spent or reserved today. This determines whether `requester` may start a request.

        For every process other than the requester's, the largest reservation is left out of the total.
        """
        total = self.spent
        for process, reserved in self.reserved.items():
            total += sum(reserved, NO_USAGE) - (NO_USAGE if process is requester.process else _largest(reserved))
        return total

    def notify(self) -> None:
        """Wake all waiting requests."""
        self._changed.set()
        self._changed = trio.Event()

    async def changed(self) -> None:
        """Wait for `notify`."""
        await self._changed.wait()


class Budget:
    """The spending of one run. `on_spent` is called with the total whenever the total grows."""

    def __init__(
        self,
        limit: Limits,
        spent: Usage,
        on_spent: Callable[[Usage], None],
        account: Account | None = None,
        process: ProcessRequests | None = None,
    ) -> None:
        self.limit = limit
        self.spent = spent
        self.account = account or Account()
        self.process = process or ProcessRequests()
        self._on_spent = on_spent
        self._allowed = NO_LIMITS
        self._reserved: list[Usage] = []

    @property
    def is_limited(self) -> bool:
        """Whether the task has a spending limit of its own, apart from the borrower's quota."""
        return self.limit != NO_LIMITS or self._allowed != NO_LIMITS

    @property
    def is_out_of_quota(self) -> bool:
        """Whether the borrower's quota is used up, although the task is within its own limit."""
        return self._is_used_up() and not self.limit.reached_by(self.spent)

    def allow(self, allowed: Limits) -> None:
        """Set how much of the run's budget the borrower has released so far.

        The borrower releases it in increments.
        """
        self._allowed = allowed
        self.account.notify()

    async def reserve(
        self, most: Usage, waiting_for_quota: Callable[[], AbstractContextManager[object]] = nullcontext
    ) -> bool:
        """Wait until a request may start, then reserve `most` for it.

        Return False if a limit is reached, or if the borrower does not release more budget in time.
        `waiting_for_quota` is entered while the rest of the borrower's quota is reserved for other requests.
        """
        account, give_up = self.account, math.inf
        while not self._is_used_up():
            own = sum(self._reserved, self.spent)
            if self.limit.reached_by(own) or self._allowed.reached_by(own):
                needs_more = self._allowed.reached_by(self.spent)
                give_up = min(give_up, trio.current_time() + ALLOWANCE_WAIT_S) if needs_more else math.inf
                with trio.move_on_at(give_up) as waiting:
                    await account.changed()
                if waiting.cancelled_caught:
                    break
            elif self._is_quota_reserved():
                give_up = math.inf
                with waiting_for_quota():
                    async with self.process.queue:
                        while not self._is_used_up() and self._is_quota_reserved():
                            await account.changed()
            else:
                self._reserved.append(most)
                account.reserved.setdefault(self.process, []).append(most)
                return True
        return False

    def settle(self, reserved: Usage, used: Usage) -> None:
        """Replace a reservation with the request's actual cost."""
        account = self.account
        self._reserved.remove(reserved)
        account.reserved[self.process].remove(reserved)
        if not account.reserved[self.process]:
            del account.reserved[self.process]
        self.spent += used
        account.spent += used
        account.notify()
        if used.total:
            self._on_spent(self.spent)

    def _is_used_up(self) -> bool:
        return bool(self.limit.reached_by(self.spent) or self.account.limits.reached_by(self.account.spent))

    def _is_quota_reserved(self) -> bool:
        limits = self.account.limits
        return limits != NO_LIMITS and bool(limits.reached_by(self.account.committed(self)))


def _largest(reserved: list[Usage]) -> Usage:
    return max(reserved, key=lambda usage: (usage.micro_usd, usage.total))
