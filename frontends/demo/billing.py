"""Billing's hosted agent. The demo copies this file, and lends it from billing's node."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from zenmesh.agent import Failed, Task, agent


@dataclass
class Refund:
    """The amount to pay back for an order."""

    order: int
    usd: int


def pay(refund: Refund) -> str:
    with Path(os.environ["DEMO_SERVICES"], "payments.txt").open("a") as payments:
        payments.write(f"paid ${refund.usd} for order {refund.order}\n")
    return f"receipt R-{refund.order}"


@agent(hosted=True)
async def refund(task: Task, request: Refund) -> str:
    """Pay a refund, once billing's staff have approved it."""
    if not await task.ask_async(f"Refund ${request.usd} to {task.user}, for {task.caller}?", answer_type=bool):
        raise Failed("billing has declined the refund", retry=False)
    return await task.step_async("pay", pay, request, once=True)
