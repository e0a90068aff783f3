"""The agents of tests/processes/workers/test_chat_scenarios.py. They log their side effects in $CHAT_DIRECTORY."""

import asyncio
import os
from pathlib import Path

from zenmesh.agent import Task, agent

WEEK_S = 7 * 86400


def log(name: str, line: str) -> None:
    with Path(os.environ["CHAT_DIRECTORY"], name).open("a") as file:
        print(line, file=file)


async def ask_model(prompt: str) -> str:
    """Respond once the test has deleted the file "hold", so that a fault interrupts this call."""
    while Path(os.environ["CHAT_DIRECTORY"], "hold").exists():  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.05)
    return prompt.upper()


@agent(concurrency=10)
async def chat(task: Task, message: str) -> list[str]:
    reply = await task.step_async("reply", ask_model, message)
    task.session.state = [*(task.session.state or []), reply]
    return task.session.state


@agent(concurrency=10)
async def writer(task: Task, message: str) -> list[str]:
    task.session.state = [*(task.session.state or []), message]
    await task.step_async("draft", log, "drafts", f"draft {message}", once=True)
    task.on_cancel("discard", log, "drafts", f"discard {message}")
    task.write("typing")
    await task.step_async("reply", asyncio.sleep, 3600 if message == "novel" else 0)
    return task.session.state


@agent(concurrency=10)
async def timer(task: Task, seconds: float) -> float:
    try:
        while True:
            seconds = await task.receive_async("shorten", message_type=float, sender="caller", timeout=seconds)
    except TimeoutError:
        return seconds


@agent(concurrency=10)
async def ticket(task: Task, customer: str) -> str:
    await task.step_async("email", ask_model, customer)
    try:
        return await task.receive_async("reply", message_type=str, sender="caller", timeout=0.2)
    except TimeoutError:
        await task.step_async("escalate", log, "escalations", customer, once=True)
        return "escalated"


@agent(concurrency=10)
async def desk(task: Task, message: str) -> list[str]:
    if message == "refund":
        await task.start("approval", task.session.name)
    task.session.state = [*(task.session.state or []), message]
    return task.session.state


@agent(concurrency=10)
async def approval(task: Task, session: str) -> None:
    is_approved = await task.ask_async("Refund?", answer_type=bool, timeout=WEEK_S)
    await task.start("desk", "approved" if is_approved else "declined", session=session)


@agent(concurrency=10)
async def job(task: Task, name: str) -> None:
    tenant, number = name.split("/")
    await task.step_async("start", log, tenant, f"start {number}", once=True)
    task.write("started")
    await task.step_async("work", ask_model, name)
    await task.step_async("end", log, tenant, f"end {number}", once=True)
