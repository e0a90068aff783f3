"""The ledger's totals for each calendar month (UTC), by swarm, type of agent and model."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec import Struct

from lending.protocol.costs.spending import NO_USAGE, Usage
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Natural
from mesh.protocol.outbox import Outbox
from wire import cbor
from zenmesh import results

KEEP_MONTHS = 25  # two years plus the current month
MAX_MODELS = 32  # per account, because a borrower may choose model names
UNKNOWN = ""  # the model name for tokens that were not attributed to a model

ByModel = tuple[tuple[str, Usage], ...]


class MonthAccount(Struct, frozen=True, array_like=True, order=True):
    """The key of a monthly total. `swarm` is the other swarm involved, or this swarm if it used its own agents."""

    month: Natural  # since January of the year 0
    lent: bool
    swarm: bytes
    type: str


class MonthTotal(Struct, frozen=True, array_like=True):
    """The body of a MONTH_USAGE record."""

    account: MonthAccount
    name: str
    models: ByModel


class _Line(NamedTuple):
    swarm: str
    type: str
    model: str
    usage: Usage


class MonthlyUsage:
    """Stores usage totals for the most recent months that have any usage.

    Retention is by number of months rather than by age, so a clock that jumps ahead cannot delete the history.
    """

    def __init__(self) -> None:
        self._months: dict[int, dict[MonthAccount, MonthTotal]] = {}

    def restore(self, body: bytes) -> None:
        self._keep(cbor.decode_as(body, MonthTotal))

    def records(self) -> list[tuple[RecordKind, bytes]]:
        totals = (total for month in self._months.values() for total in month.values())
        return [(RecordKind.MONTH_USAGE, cbor.encode_struct(total)) for total in totals]

    def usage(self, account: MonthAccount) -> Usage:
        return sum(self._models(account).values(), NO_USAGE)

    def add(self, account: MonthAccount, name: str, more: Usage, by_model: ByModel, out: Outbox) -> None:
        """Add the usage `more` to a monthly total.

        `by_model` breaks the usage down by model. If it does not add up to `more`, all of the usage is attributed to
        an unknown model.
        """
        models, adds_up = self._models(account), sum((part for _, part in by_model), NO_USAGE) == more
        for model, part in by_model if adds_up else ((UNKNOWN, more),):
            key = model if model in models or len(models) < MAX_MODELS else UNKNOWN
            models[key] = models.get(key, NO_USAGE) + part
        self._keep(total := MonthTotal(account, name, tuple(models.items())))
        out.persist(RecordKind.MONTH_USAGE, cbor.encode_struct(total))

    def report(self, month: int, name_of: Callable[[bytes, str], str]) -> results.MonthSpending:
        lent, borrowed = list[_Line](), list[_Line]()
        for account, total in sorted(self._months.get(month, {}).items()):
            swarm = name_of(account.swarm, total.name)
            (lent if account.lent else borrowed).extend(_Line(swarm, account.type, *one) for one in total.models)
        return {
            "month": month_text(month),
            "months": list(map(month_text, sorted(self._months))),
            "lent": _side(lent),
            "borrowed": _side(borrowed),
        }

    def _models(self, account: MonthAccount) -> dict[str, Usage]:
        total = self._months.get(account.month, {}).get(account)
        return dict(total.models if total else ())

    def _keep(self, total: MonthTotal) -> None:
        self._months.setdefault(total.account.month, {})[total.account] = total
        if len(self._months) > KEEP_MONTHS:
            del self._months[min(self._months)]


def month_of(day: int) -> int:
    """Convert a day number (days since 1970) to a month number (months since January of the year 0).

    The calculation counts years from March, so that each leap day falls at the end of a year.
    """
    century, quarters = divmod(4 * (day + 719_468) + 3, 146_097)
    year, quarters = divmod(quarters | 3, 1461)
    return 12 * (100 * century + year) + (5 * (quarters // 4) + 2) // 153 + 2


def month_named(text: str, today: int) -> int:
    """Parse "this", "last" or a string such as "2026-03" into a month number."""
    if text in ("this", "last"):
        return month_of(today) - (text == "last")
    return 12 * int(text[:4]) + int(text[5:]) - 1


def month_text(month: int) -> str:
    return f"{month // 12:04}-{month % 12 + 1:02}"


def _side(lines: list[_Line]) -> results.MonthTotals:
    return {
        "total": _amount(sum((line.usage for line in lines), NO_USAGE)),
        "by_swarm": _grouped(lines, "swarm"),
        "by_type": _grouped(lines, "type"),
        "by_model": _grouped(lines, "model"),
        "rows": _grouped(lines, "swarm", "type", "model"),
    }


def _grouped(lines: Iterable[_Line], *fields: str) -> list[results.MonthAmount]:
    """Sum the lines grouped by `fields`, most expensive group first."""
    sums = defaultdict[tuple[str, ...], Usage](Usage)
    for line in lines:
        sums[tuple(getattr(line, field) for field in fields)] += line.usage
    rows = []
    for key in sorted(sums, key=lambda key: (-sums[key].micro_usd, -sums[key].total, key)):
        row, names = _amount(sums[key]), dict(zip(fields, key, strict=True))
        if "swarm" in names:
            row["swarm"] = names["swarm"] or None
        if "type" in names:
            row["type"] = names["type"]
        if "model" in names:
            row["model"] = names["model"] or None
        rows.append(row)
    return rows


def _amount(usage: Usage) -> results.MonthAmount:
    return {"input_tokens": usage.input_tokens, "output_tokens": usage.output_tokens, "cost": usage.cost_shown()}
