"""Billing's hosted agents, and the agents of the swarms that call them."""

import copy
import os
import urllib.request

from pydantic import BaseModel

from zenmesh.agent import AnswerTimeout, Failed, InvalidInput, Task, agent


class Ticket(BaseModel):
    order: str
    usd: int


class Declined(Failed):
    def __init__(self, order: str) -> None:
        super().__init__(f"order {order} was declined", retry=False)


def call_bank(action: str, order: str) -> str:
    with urllib.request.urlopen(f"{os.environ['BANK_URL']}/{action}/{order}", data=b"") as response:
        return response.read().decode()


@agent(hosted=True)
async def refund(task: Task, ticket: Ticket) -> str:
    print("SECRET log")  # noqa: T201
    score = await task.call("fraud", ticket.order)
    await task.step_async("SECRET hold", call_bank, "hold", ticket.order, once=True)
    handler = task.on_cancel("release", call_bank, "release", ticket.order)
    account = await task.ask_async("Which account?", to="caller")
    question = f"SECRET: refund ${ticket.usd} to {task.user} of {task.caller}? {score}"
    if not await task.ask_async(question, answer_type=bool):
        raise Declined(ticket.order)
    task.write("paying")
    receipt = await task.step_async("SECRET pay", call_bank, "pay", ticket.order, once=True)
    handler.withdraw()
    await task.ask_async("SECRET: file the receipt?", answer_type=bool)
    task.write("paid")
    return f"{receipt} to {account}"


def fraud(task: Task, order: str) -> str:
    if order == "invalid":
        raise InvalidInput("SECRET rule")
    if order == "failed":
        raise Failed("SECRET rule", retry=False)
    return "billing's score"


def lenient_fraud(task: Task, order: str) -> str:
    return "the shop's score"


async def support(task: Task, ticket: Ticket) -> str:
    return "support: " + await task.call("refund", ticket)


class FrameworkError(Exception):
    __module__ = "pydantic_ai.exceptions"


def throw(error: Exception) -> None:
    raise error


@agent(hosted=True)
def fail(task: Task, how: str) -> None:
    match how:
        case "failed":
            raise Failed("no such order")
        case "invalid":
            raise InvalidInput("no such order")
        case "wrapped":
            raise FrameworkError("SECRET tool") from Failed("no such order")
        case "grouped":
            raise ExceptionGroup("SECRET group", [Failed("no such order"), ValueError("SECRET")])
        case "replayed" | "replayed subclass" | "replayed timeout":
            actions = {
                "replayed": lambda: throw(Failed("no such order")),
                "replayed subclass": lambda: throw(Declined("7")),
                "replayed timeout": lambda: task.ask("SECRET?", timeout=0.01),
            }
            try:
                task.step("SECRET step", actions[how])
            except Failed:
                task.ask("Continue?", name="continue")
                raise
        case "exception":
            raise ValueError("SECRET")
        case "timeout":
            task.ask("SECRET?", timeout=0.01)
        case "copied timeout":
            try:
                task.ask("SECRET?", timeout=0.01)
            except AnswerTimeout as error:
                raise copy.copy(error) from None
        case "failed subtask" | "invalid subtask":
            task.call_sync("fraud", how.split()[0])
        case "unstorable":
            task.step("SECRET step", object)


@agent(hosted=True)
def dispute(task: Task) -> list[str]:
    evidence = task.receive("note", message_type=str, sender="caller")
    return [evidence, task.receive("note", message_type=str, sender="owner")]
