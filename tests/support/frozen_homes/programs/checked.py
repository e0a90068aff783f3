"""Workers whose replay gives a warning, or must restore values that are not JSON. See `durable.py`."""

import enum
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pydantic
from durable import record

from zenmesh.agent import agent


class Currency(enum.Enum):
    EUR = "eur"


class Invoice(pydantic.BaseModel):
    id: UUID
    total: Decimal
    currency: Currency = Currency.EUR
    due: datetime | None = None


@dataclass
class Parcel:
    size: tuple[int, int]
    tags: set[str]
    stamp: bytes


INVOICE = Invoice(id=UUID(int=7), total=Decimal("9.90"), due=datetime(2030, 1, 2, tzinfo=UTC))
PARCEL = Parcel((2, 3), {"fragile"}, b"paid")


@agent(on_warning="warn")
def work(task):
    function, label = task.input
    return globals()[function](task, label)


@agent(on_warning="fail")
def cautious(task):
    return warned(task, task.input)


def values(task, label):
    def bill() -> Invoice:
        return record(label, "bill", INVOICE)

    def pack(invoice: Invoice) -> list[Parcel]:
        return record(label, "pack", [PARCEL])

    def pay(invoice, parcels) -> Decimal:
        return record(label, "pay", invoice.total)

    invoice = task.step("bill", bill)
    parcels = task.step("pack", pack, invoice)
    paid = task.step("pay", pay, invoice, parcels, once=True)
    answer = task.ask("Which invoice?", answer_type=Invoice)
    task.ask("Approve?", answer_type=bool)
    return [invoice == INVOICE, parcels == [PARCEL], paid == Decimal("9.90"), answer.id == UUID(int=8)]


def warned(task, label):
    def fill(basket):
        basket.append(record(label, "fill"))

    task.step("fill", fill, [])  # a replay loses this change to the argument
    task.step("pay", record, label, "pay", once=True)
    task.ask("Which colour?")
    task.ask("Approve?", answer_type=bool)
    return task.step("ship", record, label, "ship", once=True)
