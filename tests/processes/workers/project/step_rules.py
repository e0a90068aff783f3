"""Workers that observe how their node treats steps, calls and questions. A task's input names one of them."""

import asyncio
import uuid

import zenmesh
from zenmesh.agent import Failed, InvalidInput, UnknownOutcome


async def dispatch(task):
    attempt = uuid.uuid4().hex
    is_first = await task.step_async("attempt", lambda: attempt, strict=False) == attempt
    return await globals()[task.input](task, is_first)


def serve(request):
    match request:
        case "large":
            return "x" * (1 << 20)
        case "invalid":
            raise InvalidInput("no")
        case "permanent":
            raise Failed("no", retry=False)
        case "failed":
            raise Failed("no")
        case "broken":
            raise KeyError("no")
    return uuid.uuid4().hex


def server(task):
    return serve(task.input)


def decline():
    raise ValueError(uuid.uuid4().hex)


async def outcome(awaitable):
    try:
        return await awaitable
    except zenmesh.TaskFailed as error:
        return error.task_id
    except (Failed, TimeoutError, UnknownOutcome, ValueError) as error:
        return f"{type(error).__name__}: {error}"


async def is_kept_by_a_retry(task, is_first, awaitable):
    seen = await outcome(awaitable)
    first = await task.step_async("seen", lambda: seen, strict=False)
    if is_first:
        raise Failed("try again")
    return seen == first


def result_in_a_retry(task, is_first):
    return is_kept_by_a_retry(task, is_first, task.step_async("step", serve, "new"))


def exception_in_a_retry(task, is_first):
    return is_kept_by_a_retry(task, is_first, task.step_async("step", decline))


def call_in_a_retry(task, is_first):
    return is_kept_by_a_retry(task, is_first, task.call("server", "new"))


def failed_call_in_a_retry(task, is_first):
    return is_kept_by_a_retry(task, is_first, task.call("server", "failed"))


def timed_out_question_in_a_retry(task, is_first):
    return is_kept_by_a_retry(task, is_first, task.ask_async("Anyone?", timeout=0.01))


async def failures_of_calls(task, is_first):
    failures = []
    for request in ("invalid", "permanent", "failed", "broken", "large"):
        try:
            await task.call("server", request)
        except zenmesh.TaskFailed as error:
            failures.append([error.error_code, error.error_type])
    return failures


async def other_arguments_in_a_retry(task, is_first):
    seen = await outcome(task.step_async("step", str, is_first))
    if is_first:
        raise Failed("try again")
    return seen


async def step_with_the_name_of_a_call(task, is_first):
    if is_first:
        await task.call("server", "new", name="lookup")
        raise Failed("try again")
    return await outcome(task.step_async("lookup", str))


async def action_after_its_exception(task, is_first):
    await outcome(task.step_async("pay", decline, once=True))
    unchecked = await outcome(task.step_async("pay", lambda: "paid", once=True))
    return [
        unchecked.partition(":")[0],
        await task.step_async("pay", lambda: "paid", once=True, happened=lambda: False),
    ]


async def action_without_a_result(task, is_first):
    await task.once_async("pay", str)
    return await outcome(task.step_async("pay", str, once=True))


async def too_many_open_questions(task, is_first):
    sleeps = [asyncio.create_task(task.sleep_async(3600, name=str(number))) for number in range(33)]
    (ended,), _ = await asyncio.wait(sleeps, return_when=asyncio.FIRST_COMPLETED)
    return await outcome(ended)
