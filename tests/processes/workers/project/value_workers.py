"""Workers that report which fields of the models that they receive are set, and which context they run in."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

from pydantic import BaseModel

from zenmesh.agent import Failed, Task, agent


class Change(BaseModel):
    name: str | None = None
    email: str | None = None
    at: datetime | None = None


class Seen(BaseModel):
    changes: list[Change]


def echo(task: Task, change: Change) -> Change:
    return change


def converse(task: Task, change: Change) -> Seen:
    """Pass a change through a step and a call. The question and the message then make it replay them."""
    stored = task.step("copy", change.model_copy, result_type=Change)
    called = task.call_sync("echo", change, result_type=Change)
    to = "caller" if task.caller != "owner" else None
    answer = task.ask("Which change?", answer_type=Change, to=to)
    message = task.receive("change", message_type=Change, sender="caller" if to else None)
    return Seen(changes=[change, stored, called, answer, message])


def fail_first(task: Task, change: Change):
    if task.once("first", lambda: None):
        raise Failed("the first run fails")
    return change


tenant = contextvars.ContextVar("tenant", default="nobody")
region = contextvars.ContextVar("region", default="nowhere")
POOL = ThreadPoolExecutor(1, initializer=region.set, initargs=("eu",))


def enter(name: str | None) -> str:
    if name is not None:
        tenant.set(name)
    return tenant.get()


def in_pool(name: str | None) -> list[str]:
    POOL.submit(enter, name).result()
    return [POOL.submit(variable.get).result() for variable in (tenant, region)]


def plain(task: Task):
    return [enter(task.input), *in_pool(task.input)]


async def awaiting(task: Task):
    return [enter(task.input), *await asyncio.to_thread(in_pool, task.input)]


@agent(loop="trio")
async def in_trio(task: Task):
    return plain(task)


def wrapping(task: Task):
    """Set the variable before the coroutine starts, as a decorator might."""

    async def read():
        return [tenant.get(), *in_pool(task.input)]

    enter(task.input)
    return read()
