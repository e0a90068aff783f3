"""The shop's support agent. The demo copies this file, and lends it from two nodes."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from zenmesh.agent import Task, agent

WAITING = "Waiting for the warehouse to confirm the return."


@dataclass
class Ticket:
    """A customer's request for a refund."""

    order: int


@agent
async def support(task: Task, ticket: Ticket) -> str:
    """Check that an order was returned, and ask billing for a refund."""

    def look_up(order: int) -> int:
        task.write(f"Order {order} is an espresso machine, which cost $480.\n")
        return 480

    usd = await task.step_async("look up", look_up, ticket.order)
    task.write(f"{WAITING}\n")
    while not Path(os.environ["DEMO_SERVICES"], f"returned-{ticket.order}").exists():  # noqa: ASYNC240
        await task.sleep_async(0.1)
    task.write("It has arrived. Asking billing for a refund.\n")
    receipt = await task.call("refund", {"order": ticket.order, "usd": usd}, to="billing")
    return f"Your refund is on its way ({receipt})."
