"""The tutorial's agent, which assesses a complaint and pays its refund once."""

import os

import httpx
from pydantic import BaseModel
from pydantic_ai import Agent

from zenmesh.agent import Task, agent

assessor = Agent("openai-chat:gpt-5.5", output_type=bool, instructions="Is a refund due?", defer_model_check=True)
payments = httpx.AsyncClient(base_url=f"http://{os.environ['SERVICES']}/refunds/")


class Ticket(BaseModel):
    order: int
    usd: int
    text: str


async def assess(text: str) -> bool:
    return (await assessor.run(text)).output


async def refund(order: int) -> str:
    return (await payments.post(str(order))).raise_for_status().json()


async def find_receipt(order: int) -> str | None:
    return (await payments.get(str(order))).raise_for_status().json()


@agent(concurrency=100)
async def support(task: Task, ticket: Ticket) -> str:
    """Handle a complaint about an order."""
    if not await task.step_async("assess", assess, ticket.text):
        return "No refund is due."
    if ticket.usd > 100 and not await task.ask_async(f"Refund ${ticket.usd}?", answer_type=bool):
        return "The refund was declined."
    receipt = await task.step_async("refund", refund, ticket.order, once=True, happened=find_receipt, timeout=30)
    return f"Refunded: {receipt}"
