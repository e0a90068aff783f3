"""Workers written against 0.9. The stored steps belong to this code, so do not change it.

Work that precedes the open questions fails unless the variable STAGE is "before", so a repeated step fails its task.
"""

import asyncio
import os
from dataclasses import dataclass


@dataclass
class Order:
    item: str
    count: int


def work(stage, text):
    if os.environ["STAGE"] != stage:
        raise AssertionError(f"{text!r} ran in the stage {os.environ['STAGE']!r}")
    return text


def parse(item) -> Order:
    return Order(work("before", item), 3)


def price(order):
    return work("before", f"{order.count} x {order.item}")


def quote(task):
    return work("before", f"quote for {task.input}")


def in_sequence(task):
    def describe():
        task.write("described")
        return [task.step("inner", work, "before", "inner"), work("before", "outer")]

    order = task.step("parse", parse, task.input)
    seen = [task.step("price", price, order), *task.step("describe", describe)]
    seen += [task.call_sync("quote", order.item), task.call_sync("quote", order.item)]
    seen.append(task.step("reserve", work, "before", "reserved", once=True))
    task.once("notify", lambda: work("before", "notified"))
    seen.append(task.ask("Which colour?"))
    seen.append(task.ask("Approve?", answer_type=bool))
    return [*seen, task.step("pay", work, "after", "paid", once=True), task.step("ship", work, "after", "shipped")]


async def concurrently(task):
    async def branch(item):
        order = await task.step_async(f"parse {item}", parse, item)
        quoted = await task.call("quote", order.item)
        return [quoted, await task.step_async(f"reserve {item}", work, "before", f"reserved {item}", once=True)]

    seen = await asyncio.gather(branch("ink"), branch("paper"))
    approved = await task.ask_async("Approve?", answer_type=bool, name="approval")
    return [*seen, approved, await task.step_async("pay", work, "after", "paid", once=True)]


def delegating(task):
    item = task.step("choose", work, "before", task.input)
    return {"subtask": task.call_sync("in_sequence", item)}
