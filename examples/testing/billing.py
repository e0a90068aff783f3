"""An agent that charges a customer, and then writes the receipt. It has a bug, which billing.json finds."""

import os
from pathlib import Path

from zenmesh.agent import Task, agent

BANK = Path(os.environ["CHAOS_DIR"], "charges.txt")  # stands for a payment service


def charge(order: str) -> None:
    with BANK.open("a") as bank:
        bank.write(order + "\n")


def is_charged(order: str) -> bool:
    return BANK.exists() and order in BANK.read_text().split()


@agent
def bill(task: Task) -> str:
    order = task.input["order"]
    charge(order)
    task.sleep(6)  # stands for slow work
    return f"receipt for {order}"


bill.run()
