"""The sets of `asyncio.wait` and `as_completed` do not depend on where their tasks are in memory."""

from __future__ import annotations

import asyncio
import random

import pytest

from zenmesh.testing import run_worker

NUMBERS = list(range(30))


async def echo(number: int) -> int:
    return number


def test_the_tasks_in_a_list_keep_their_order() -> None:
    order = random.Random(0).sample(NUMBERS, len(NUMBERS))

    async def worker(task):
        jobs = [asyncio.create_task(echo(number)) for number in NUMBERS]
        done, _ = await asyncio.wait([jobs[number] for number in order])
        return [[one.result() for one in done], done.pop().result(), len(done), isinstance(done, set)]

    assert run_worker(worker).result == [order, order[0], 29, True]


@pytest.mark.parametrize("is_extended", [False, True])
def test_the_tasks_in_a_set_are_in_the_order_of_their_creation(is_extended: bool) -> None:
    async def worker(task):
        gate = asyncio.Event()

        async def held(number: int) -> int:
            await gate.wait()
            return number

        first = NUMBERS[:10] if is_extended else NUMBERS
        _, pending = await asyncio.wait({asyncio.create_task(held(number)) for number in first}, timeout=0)
        pending |= {asyncio.create_task(held(number)) for number in NUMBERS[len(first) :]}
        gate.set()
        return [one.result() for one in (await asyncio.wait(pending))[0]]

    assert run_worker(worker).result == NUMBERS


def test_as_completed_starts_coroutines_in_their_order() -> None:
    async def worker(task):
        return [await one for one in asyncio.as_completed([echo(number) for number in NUMBERS])]

    assert run_worker(worker).result == NUMBERS
