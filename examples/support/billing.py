"""The billing agent, in the OpenAI Agents SDK. The model proposes a refund, and ordinary code pays it."""

import os

import httpx
from agents import Agent, OpenAIChatCompletionsModel, Runner, function_tool, set_tracing_disabled
from openai import AsyncOpenAI
from pydantic import BaseModel
from schemas import Complaint, Id, Order

from zenmesh.agent import Task, agent
from zenmesh.contrib.openai_agents import DurableModel, durable_tool

APPROVAL_ABOVE_USD = 100

payments = httpx.AsyncClient(base_url=os.environ["PAYMENTS_URL"], timeout=30)


class Assessment(BaseModel):
    """The model's opinion of a complaint."""

    refund: bool
    reason: str


async def find_order(order_id: Id) -> Order | None:
    """Look up an order."""
    response = await payments.get(f"/orders/{order_id}")
    return None if response.status_code == 404 else Order(**response.raise_for_status().json())


async def refund(order_id: str) -> str:
    response = await payments.post(f"/orders/{order_id}/refund")
    return response.raise_for_status().json()


async def find_receipt(order_id: str) -> str | None:
    order = await find_order(order_id)
    return order and order.receipt


set_tracing_disabled(True)  # by default, the SDK uploads traces to OpenAI
assessor = Agent(
    name="assessor",
    instructions="Look up the order. Refund it only if it is broken or never arrived. Give a one-sentence reason.",
    model=DurableModel(OpenAIChatCompletionsModel(os.environ["ZENMESH_MODEL"], AsyncOpenAI())),
    tools=[durable_tool(function_tool(find_order, failure_error_function=None))],
    output_type=Assessment,
)


@agent(concurrency=20)
async def billing(task: Task, complaint: Complaint) -> str:
    """Assess a complaint about an order, and refund the order if that is justified."""
    order = await task.step_async("order", find_order, complaint.order_id)
    if order is None:
        return f"There is no order {complaint.order_id}."
    if order.receipt:
        return f"Order {order.id} has already been refunded (receipt {order.receipt})."

    message = {"role": "user", "content": complaint.model_dump_json()}
    result = await Runner.run(assessor, [*(task.session.state or []), message])
    task.session.state = result.to_input_list()
    assessment = result.final_output
    if not assessment.refund:
        return f"We cannot refund order {order.id}. {assessment.reason}"

    question = f"Refund ${order.usd} for order {order.id} ({order.item})? {assessment.reason}"
    if order.usd > APPROVAL_ABOVE_USD and not await task.ask_async(question, answer_type=bool):
        return f"A manager has declined to refund order {order.id}."

    receipt = await task.step_async("refund", refund, order.id, once=True, happened=find_receipt, timeout=60)
    return f"We have refunded ${order.usd} for order {order.id} (receipt {receipt})."
