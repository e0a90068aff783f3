"""Workers that wait. The input is a function's name and a label. Each action adds `LABEL/ACTION` to the ledger."""

import asyncio
import os
from dataclasses import dataclass


@dataclass
class Order:
    item: str
    count: int


def record(label, action, result=None):
    with open(os.environ["LEDGER"], "a") as ledger:
        print(f"{label}/{action}", file=ledger)
    return result or action


def decline(label, card):
    raise ConnectionError(record(label, card))


def work(task):
    function, label = task.input
    return globals()[function](task, label)


def order(task, label):
    def parse() -> Order:
        return record(label, "parse", Order("pen", 3))

    parsed = task.step("parse", parse)
    quote = task.call_sync("plain", f"{label}/quote")
    receipt = task.step("pay", record, label, "pay", once=True)
    colour = task.ask("Which colour?")
    task.ask("Approve?", answer_type=bool)
    return [parsed.count, quote, receipt, colour, task.step("ship", record, label, "ship", once=True)]


def concurrent(task, label):
    async def branch(item):
        await task.step_async(f"find {item}", record, label, f"find-{item}")
        return await task.step_async(f"buy {item}", record, label, f"buy-{item}", once=True)

    async def main():
        bought = await asyncio.gather(branch("ink"), branch("paper"))
        return [*bought, await task.ask_async("Approve?", answer_type=bool)]

    return asyncio.run(main())


def fallback(task, label):
    try:
        card = task.step("visa", decline, label, "visa", once=True)
    except ConnectionError:
        card = task.step("amex", record, label, "amex", once=True)
    task.ask("Approve?", answer_type=bool, to="caller")
    task.session.state = [*(task.session.state or ()), card]
    return task.session.state


def remember(task, label):
    task.session.state = [*(task.session.state or ()), label]
    return task.session.state


def sleep(task, label):
    task.step("pay", record, label, "pay", once=True)
    task.sleep(1200, name="reminder")
    return task.step("remind", record, label, "remind", once=True)


def receive(task, label):
    first = task.receive("note")
    task.step("pay", record, label, "pay", once=True)
    return [first, task.receive("note")]


def reserve(task, label):
    task.step("reserve", record, label, "reserve", once=True)
    task.on_cancel("release", record, label, "release")
    return task.ask("Approve?", answer_type=bool)
