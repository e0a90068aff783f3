"""Generated programs that break the rules of replay, and the oracle that says whether they have acted wrongly."""

from __future__ import annotations

import asyncio
import random

from tests.support.generated_workers import Declined, Interpreter, Ledger, answer_call, generate
from zenmesh.agent import Failed

MISTAKES = ["time in a call", "time in a name", "change in place", "slow work", "rollback", "cards", "fallback"]


def generate_with(seed: int, mistakes: list[str], kinds: list[str]) -> list:
    """Insert the mistakes among the first three constructs of a correct program."""
    rng, program = random.Random(seed), generate(seed, kinds)[:3]
    for number, kind in enumerate(mistakes):
        program.insert(rng.randint(0, len(program)), [kind, f"m{number}", False, []])
    return program


def find_harm(ledger: Ledger, *, has_succeeded: bool) -> str:
    """Each site pays at most once, and acts only on what it decided first. An undone booking is no success."""
    for site, value in (payments := ledger.rows("paid")):
        if sum(other == site for other, _ in payments) > 1:
            return f"{site} has paid twice"
        if (decided := [one for other, one in ledger.rows("decided") if other == site]) and decided[0] != value:
            return f"{site} has decided on {decided[0]}, and paid {value}"
    if has_succeeded and (undone := ledger.rows("undone")):
        return f"the task has succeeded after undoing {undone}"
    return ""


def answer_or_pay(ledger: Ledger, seed: int, given: dict) -> int:
    if "time" not in given:
        return answer_call(ledger, seed, given["site"])
    ledger.add("paid", given["site"], "call")
    return 0


class RuleBreaker(Interpreter):
    def __init__(self, task, ledger: Ledger, seed: int, shown: dict) -> None:
        super().__init__(task, ledger, seed)
        self.shown = shown  # by question: the site, and the value that a person would see

    def clock(self, site: str) -> int:
        self.ledger.add("clock", site)
        return self.ledger.rows("clock").count([site])

    def fail_once(self, site: str) -> str:
        if self.clock(f"{site} service") == 1:
            raise Declined(site, code=0)
        return site

    async def once(self, name: str, *row: object) -> None:
        def act() -> bool:
            self.ledger.add(*row)
            return True

        def happened() -> bool:
            return list(row[1:]) in self.ledger.rows(row[0])

        await self.task.step_async(name, act, once=True, happened=happened)

    async def approve_and_pay(self, site: str, value: object, between=lambda: None) -> None:
        self.shown[f"{site}?"] = site, value
        await self.task.ask_async(f"{site}?")
        between()
        await self.once(f"{site} pay", "paid", site, value)

    async def _time_in_a_call(self, site, inner, within):
        await self.task.call("other", {"site": site, "time": self.clock(site)})
        await self.task.ask_async(f"{site}?")

    async def _time_in_a_name(self, site, inner, within):
        draft = await self.task.step_async(f"{site} {self.clock(site)}", self.clock, f"{site} draft")
        await self.approve_and_pay(site, draft)

    async def _change_in_place(self, site, inner, within):
        await self.task.step_async(site, lambda order: order.update(usd=90), order := {"usd": 100})
        await self.approve_and_pay(site, order["usd"])

    async def _slow_work(self, site, inner, within):
        finished, has_raced, ended = [], [site] in self.ledger.rows("raced"), asyncio.Event()

        async def branch(name: str, function) -> None:
            if has_raced and name == "a":
                await ended.wait()
            await self.task.step_async(f"{site} {name}", function)
            finished.append(name)
            ended.set()

        await asyncio.gather(branch("a", str), branch("b", ended.wait))
        self.ledger.add("raced", site)
        await self.approve_and_pay(site, finished[0])

    async def _rollback(self, site, inner, within):
        await self.once(f"{site} book", "booked", site)
        try:
            await self.task.step_async(site, self.fail_once, site)
        except Declined:
            await self.once(f"{site} undo", "undone", site)
            raise

    async def _cards(self, site, inner, within):
        def charge(card: str) -> bool:
            self.ledger.add("paid", site, self.fail_once(site))
            self.ledger.add("charged", site, card)
            return True

        def find(card: str) -> bool:
            return [site, card] in self.ledger.rows("charged")

        errors = []
        for card in "ab":
            try:
                await self.task.step_async(f"{site} {card}", charge, card, once=True, happened=find)
                break
            except Declined as error:
                errors.append(error)
        if errors:
            raise errors[0]

    async def _fallback(self, site, inner, within):
        def be_busy_once() -> None:
            if self.clock(f"{site} busy") == 1:
                raise Failed("busy")

        try:
            draft = await self.task.step_async(site, self.fail_once, site)
        except Declined:
            draft = await self.task.step_async(f"{site} small", str, "small")
        await self.approve_and_pay(site, draft, be_busy_once)
