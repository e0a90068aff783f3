"""The ledger of tokens and their cost, both for the agents that this node lends and for those it borrows.

There is one row for each day (UTC), side (lent or borrowed), swarm and agent type. A row is written whenever it
grows, so a restart never resets a quota. The lender counts usage at its gateway; the borrower trusts the lender's
reports. Each amount is also added to its month's totals, which are kept longer than the daily rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from lending.protocol.costs.monthly_usage import ByModel, MonthAccount, MonthlyUsage, month_named, month_of
from lending.protocol.costs.spending import NO_USAGE, USD, Limits, Usage
from mesh.protocol.commands import ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.names import ambiguity
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant
from zenmesh import results

DAY_MS = 24 * 3600 * 1000
KEEP_DAYS = 90


@operation("usage")
class GetUsage(ServiceOperation):
    """Return daily usage (UTC), both on this node's agents (`lent`) and by this node's tasks (`borrowed`)."""

    days: Annotated[int, Meta(ge=1, le=KEEP_DAYS)] = 30
    """The number of most recent days to include."""


@operation("usage/month")
class GetMonthUsage(ServiceOperation):
    """Return a month's totals (UTC) by swarm, type and model."""

    month: Annotated[str, Meta(pattern=r"^(this|last|[0-9]{4}-(0[1-9]|1[0-2]))\Z")] = "this"
    """`this`, `last`, or a specific month such as `2026-03`."""


class Account(Struct, frozen=True, array_like=True, order=True):
    """The key of a ledger row. `swarm` is the other party."""

    day: Natural
    lent: bool
    swarm: bytes
    type: str

    @property
    def of_month(self) -> MonthAccount:
        return MonthAccount(month_of(self.day), self.lent, self.swarm, self.type)


class Spent(Struct, frozen=True, array_like=True):
    """The body of a USAGE record: one ledger row.

    The quota fields hold the pool's quotas when the row was written, or 0 if there were none.
    """

    account: Account
    name: str
    usage: Usage
    quota: Natural = 0  # tokens
    quota_micro_usd: Natural = 0
    quota_unpriced: Natural = 0


class Ledger(Service):
    """Records tokens and their cost by day, swarm and type of agent."""

    name = "usage"

    def __init__(self, context: Context) -> None:
        self._context = context
        self._rows: dict[Account, Spent] = {}
        self._months = MonthlyUsage()

    def commands(self) -> Mapping[type, OnCommand]:
        return {GetUsage: self._show, GetMonthUsage: self._show_month}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.USAGE:
            row = cbor.decode_as(body, Spent)
            self._rows[row.account] = row
        elif kind is RecordKind.MONTH_USAGE:
            self._months.restore(body)
        return kind in (RecordKind.USAGE, RecordKind.MONTH_USAGE)

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.USAGE, cbor.encode_struct(row)) for row in self._rows.values()] + self._months.records()

    def begin(self, now: Instant, out: Outbox) -> None:
        """At startup, add any daily usage that is missing from the monthly totals.

        Usage can be missing after an upgrade, or after a crash between writing the daily and the monthly record.
        """
        days = defaultdict[MonthAccount, list[Spent]](list)
        for account, row in self._rows.items():
            if not self._is_duplicate(account):
                days[account.of_month].append(row)
        for month, rows in days.items():
            if (lacking := sum((row.usage for row in rows), NO_USAGE) - self._months.usage(month)).total:
                self._months.add(month, rows[-1].name, lacking, (), out)

    def lent(
        self,
        borrower: PeerId,
        type_: str,
        more: Usage,
        quota: Limits,
        now: Instant,
        out: Outbox,
        by_model: ByModel = (),
    ) -> None:
        """Record tokens that `borrower` spent on this node's agents."""
        self._book(self._account(True, borrower, type_, now), borrower, more, quota, out, by_model)

    def borrowed(self, lender: PeerId, type_: str, more: Usage, now: Instant, out: Outbox) -> None:
        """Record tokens that this node spent at `lender`."""
        self._book(self._account(False, lender, type_, now), lender, more, Limits(), out)

    def usage_today(self, borrower: PeerId, type_: str, now: Instant) -> Usage:
        """Return today's usage of the pool `type_`, summed over all nodes in the borrower's swarm."""
        row = self._rows.get(self._account(True, borrower, type_, now))
        return NO_USAGE if row is None else row.usage

    def workload(self) -> Mapping[str, int]:
        return {
            name: sum((row.usage for key, row in self._rows.items() if key.lent is lent), NO_USAGE).total
            for name, lent in (("tokens_lent", True), ("tokens_borrowed", False))
        }

    def _account(self, lent: bool, peer: PeerId, type_: str, now: Instant) -> Account:
        me = self._context.me
        swarm = me.swarm if peer == me.peer else self._context.swarm_behind(peer)
        return Account(self._context.wall_ms(now) // DAY_MS, lent, swarm or b"", type_)

    def _is_duplicate(self, account: Account) -> bool:
        """Return True if `account` is a borrower-side account for this swarm's use of its own agents.

        The same usage is also recorded in a lender-side account, so including both would count it twice.
        """
        return not account.lent and account.swarm == self._context.me.swarm

    def _name(self, swarm: bytes, name: str) -> str:
        """Return a swarm's display name.

        If another swarm has had the same name, for example before a reinstall, the swarm's ID is appended.
        """
        return f"{name} ({swarm.hex()})" if ambiguity(self._context.chain, name) else name

    def _book(
        self, account: Account, peer: PeerId, more: Usage, quota: Limits, out: Outbox, by_model: ByModel = ()
    ) -> None:
        if not more.total:
            return
        before = self._rows.get(account)
        if before is None:
            self._rows = {key: row for key, row in self._rows.items() if key.day > account.day - KEEP_DAYS}
        usage = (NO_USAGE if before is None else before.usage) + more
        quotas = quota.tokens or 0, quota.micro_usd or 0, quota.unpriced_tokens or 0
        row = self._rows[account] = Spent(account, self._context.name_of_peer(peer), usage, *quotas)
        out.persist(RecordKind.USAGE, cbor.encode_struct(row))
        if not self._is_duplicate(account):
            self._months.add(account.of_month, row.name, more, by_model, out)

    def _show_month(self, request_id: int, asked: GetMonthUsage, now: Instant, out: Outbox) -> None:
        month = month_named(asked.month, self._context.wall_ms(now) // DAY_MS)
        out.reply(request_id, Success(result=self._months.report(month, self._name)))

    def _show(self, request_id: int, operation: GetUsage, now: Instant, out: Outbox) -> None:
        today = self._context.wall_ms(now) // DAY_MS
        rows = [self._rows[key] for key in sorted(self._rows) if key.day > today - operation.days]
        rows = [replace(row, name=self._name(row.account.swarm, row.name)) for row in rows]
        result = results.Spending(lent=[], borrowed=[])
        for row in rows:
            shown = _shown(row)
            if row.account.lent:
                result["lent"].append(shown)
                continue
            if self._is_duplicate(row.account):
                shown["own"] = True
            result["borrowed"].append(shown)
        out.reply(request_id, Success(result=result))


def _shown(row: Spent) -> results.Spent:
    return {
        "day_ms": row.account.day * DAY_MS,
        "swarm": row.name,
        "type": row.account.type,
        "input_tokens": row.usage.input_tokens,
        "output_tokens": row.usage.output_tokens,
        "tokens_per_day": row.quota or None,
        "cost": row.usage.cost_shown(),
        "usd_per_day": row.quota_micro_usd / USD or None,
        "unpriced_tokens_per_day": row.quota_unpriced or None,
    }
