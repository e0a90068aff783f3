"""Spending exceeds a limit by no more than the manual says, however tasks start and end."""

from __future__ import annotations

import random
from collections import defaultdict, deque
from contextlib import nullcontext

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from lending.gateway.budget import ALLOWANCE_WAIT_S, Account, Budget, ProcessRequests
from lending.protocol.costs.spending import NO_USAGE, Limits, Quota, Usage

LARGEST = 40  # the largest request, in tokens and in millionths of a dollar
MEASURES = {
    "tokens": lambda usage: usage.total,
    "micro_usd": lambda usage: usage.micro_usd,
    "unpriced_tokens": lambda usage: usage.unpriced_tokens,
}


def amount(size: int, priced: bool = True) -> Usage:
    return Usage(output_tokens=size, priced_tokens=size * priced, micro_usd=size * priced)


class Day:
    """A borrower's tasks under one daily quota at a gateway. The node learns of their spending with a delay."""

    def __init__(self, quota: Limits, of_a_task: Limits, nursery: trio.Nursery) -> None:
        self.account, self.quota, self.of_a_task = Account(), quota, of_a_task
        self.running: dict[int, Budget] = {}
        self.scopes: dict[Budget, list[trio.CancelScope]] = defaultdict(list)
        self.all: list[Budget] = []
        self.under_way: list[trio.Event] = []
        self.unheard = deque([NO_USAGE])
        self.most_at_once = 0
        self._nursery = nursery
        self.hear()

    def hear(self) -> None:
        spent = self.unheard.popleft() if len(self.unheard) > 1 else self.unheard[0]
        self.account.update(Quota("alice", 1, self.quota, spent))

    def ask(self, task: int, size: int, used: int, priced: bool) -> None:
        if task not in self.running:
            self.all.append(Budget(self.of_a_task, NO_USAGE, self._report, self.account))
            self.running[task] = self.all[-1]
            self.most_at_once = max(self.most_at_once, len(self.running))
            self.hear()
        self._nursery.start_soon(self._request, task, amount(size, priced), amount(min(size, used), priced))

    def answer(self, which: int) -> None:
        if self.under_way:
            self.under_way[which % len(self.under_way)].set()

    def end(self, task: int) -> None:
        for scope in self.scopes.pop(self.running.pop(task, None), ()):
            scope.cancel()

    def spent(self) -> Usage:
        return sum((budget.spent for budget in self.all), NO_USAGE)

    def _report(self, _: Usage) -> None:
        self.unheard.append(self.spent())

    async def _request(self, task: int, most: Usage, used: Usage) -> None:
        budget = self.running[task]
        with trio.CancelScope() as scope:
            self.scopes[budget].append(scope)
            if await budget.reserve(most):
                self.under_way.append(answered := trio.Event())
                try:
                    await answered.wait()
                finally:
                    self.under_way.remove(answered)
                    budget.settle(most, used)


async def play(day: Day, chance: random.Random) -> None:
    """Run random requests, answers and task endings. Most requests spend all that they reserve."""
    for _ in range(20):
        task = chance.randrange(3)
        match chance.choice(["ask", "ask", "answer", "answer", "hear", "end"]):
            case "ask":
                for _ in range(chance.choice([1, 8])):
                    size, used = chance.choices([1, LARGEST // 2, LARGEST], [1, 1, 8], k=2)
                    day.ask(task, size, used, priced=chance.random() < 0.6)
            case "answer":
                day.answer(chance.randrange(99))
            case "hear":
                day.hear()
            case "end":
                day.end(task)
        await wait_all_tasks_blocked()
    while day.under_way:
        day.answer(0)
        await wait_all_tasks_blocked()


@pytest.mark.matrix
@pytest.mark.parametrize("measure", MEASURES)
async def test_limit_is_exceeded_by_at_most_one_request_per_running_task(measure):
    of = MEASURES[measure]
    for seed in range(40):
        chance = random.Random(seed)
        quota, of_a_task = chance.randint(1, 8 * LARGEST), chance.choice([None, None, chance.randint(1, 4 * LARGEST)])
        with trio.fail_after(60):  # no request waits for ever
            async with trio.open_nursery() as nursery:
                await play(day := Day(Limits(**{measure: quota}), Limits(**{measure: of_a_task}), nursery), chance)
        assert of(day.spent()) < quota + max(1, day.most_at_once) * LARGEST, seed
        assert of_a_task is None or all(of(budget.spent) < of_a_task + LARGEST for budget in day.all), seed
        assert day.account.spent == day.spent(), seed


async def test_a_task_does_not_wait_for_the_single_requests_of_others(nursery):
    day = Day(Limits(tokens=10), Limits(), nursery)
    for task in (0, 1, 2, 0):
        day.ask(task, LARGEST, 1, True)
        await wait_all_tasks_blocked()
    assert len(day.under_way) == 3


async def test_a_new_day_or_a_higher_quota_lets_requests_pass():
    budget = Budget(Limits(), NO_USAGE, lambda _: None)
    for day, most, spent, passes in [
        (1, 10, 10, False),
        (1, 10, 0, False),
        (2, 10, 0, True),
        (2, 10, 10, False),
        (2, 99, 10, True),
    ]:
        budget.account.update(Quota("alice", day, Limits(tokens=most), amount(spent)))
        assert await budget.reserve(amount(1)) is passes


async def test_request_beyond_the_allowance_waits_briefly_for_more(autojump_clock):
    budget = Budget(Limits(tokens=100), amount(50), lambda _: None)
    budget.allow(Limits(tokens=50))
    assert not await budget.reserve(amount(1))
    assert trio.current_time() == ALLOWANCE_WAIT_S

    async def allow_more():
        await wait_all_tasks_blocked()
        budget.allow(Limits(tokens=75))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(allow_more)
        assert await budget.reserve(amount(1))


async def test_a_hundred_tasks_of_one_process_exceed_the_quota_by_less_than_one_request():
    account, process, waited = Account(), ProcessRequests(), set()
    account.update(Quota("alice", 1, Limits(tokens=10 * LARGEST + 1), NO_USAGE))

    async def request(task):
        budget = Budget(Limits(), NO_USAGE, lambda _: None, account, process)
        if await budget.reserve(amount(LARGEST), lambda: nullcontext(waited.add(task))):
            await wait_all_tasks_blocked()
            budget.settle(amount(LARGEST), amount(LARGEST))

    async with trio.open_nursery() as nursery:
        for task in range(100):
            nursery.start_soon(request, task)
    assert (account.spent.total, len(waited)) == (11 * LARGEST, 89)
