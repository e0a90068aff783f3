"""A worker that pays once, saves its progress, and waits until the file `LEDGER.saving` exists."""

import os
from pathlib import Path

from zenmesh.agent import agent

LEDGER = os.environ["LEDGER"]


def record(entry):
    with open(LEDGER, "a") as ledger:
        print(entry, file=ledger)


@agent(version="1")
def saving(task):
    task.once("pay", lambda: record("saving/pay"))
    task.save("paid")
    task.progress(0.5, "paid")
    while not Path(f"{LEDGER}.saving").exists():
        task.sleep(0.1)
    task.once("ship", lambda: record("saving/ship"))
    return "shipped"


saving.run()
