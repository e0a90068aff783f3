"""Generated programs that break the rules of replay or only seem to, and the oracle for their actions."""

from __future__ import annotations

import asyncio
import io
import random
from functools import partial

from tests.support.generated_workers import Declined, Interpreter, Ledger, answer_call, generate
from zenmesh.agent import Failed

MISTAKES = [
    *("time in a call", "time in a name", "slow work"),
    *("time in a closure", "time in a partial", "time in self", "time in a key", "time in an action", "inner name"),
    *("change in place", "change in self", "change in a buffer", "change in a global", "change in branches"),
    *("flag adds a step", "rollback", "ordinary rollback", "cards", "empty lookup"),
]
# These look similar, and are correct.
LOOKALIKES = [
    *("one name", "cache", "login", "trace", "collect", "done set"),
    *("lost reply", "action", "batch", "alert", "fallback"),
]

DISCOUNTS: dict[str, int] = {}  # each attempt starts with none, like a new process


class Order:
    def __init__(self, number: int = 0) -> None:
        self.number, self.usd, self.token = number, 100, None

    def discount(self) -> None:
        self.usd -= 10

    def log_in(self, ledger: Ledger) -> None:
        self.token = f"token {len(ledger.rows('clock'))}"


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
    if has_succeeded and (unpaid := [one for one in ledger.rows("owed") if one not in payments]):
        return f"the task has succeeded without paying {unpaid}"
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
        DISCOUNTS.clear()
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

    async def _time_in_a_closure(self, site, inner, within):
        order = {"id": self.clock(site)}
        await self.pay_what_was_created(site, lambda: order["id"], order["id"])

    async def _time_in_a_partial(self, site, inner, within):
        await self.pay_what_was_created(site, partial(abs, number := self.clock(site)), number)

    async def _time_in_self(self, site, inner, within):
        order = Order(self.clock(site))
        await self.pay_what_was_created(site, lambda: order.number, order.number)

    async def pay_what_was_created(self, site: str, create, number: int) -> None:
        self.ledger.add("decided", site, await self.task.step_async(site, create))
        await self.task.ask_async(f"{site}?")
        await self.once(f"{site} pay", "paid", site, number)

    async def act_once(self, key: str, site: str, value: object) -> None:
        ledger, row = self.ledger, [site, value]
        await self.task.once_async(key, lambda: ledger.add("paid", *row), happened=lambda: row in ledger.rows("paid"))

    async def _time_in_a_key(self, site, inner, within):
        await self.act_once(f"{site} {(now := self.clock(site))}", site, now)
        await self.task.ask_async(f"{site}?")

    async def _time_in_an_action(self, site, inner, within):
        await self.act_once(site, site, now := self.clock(site))
        await self.task.ask_async(f"{site}?")
        self.ledger.add("owed", site, now)

    async def _inner_name(self, site, inner, within):
        async def bill(month: str) -> None:
            self.ledger.add("owed", f"{site} {month}", 10)
            await self.task.step_async(f"{site} charge", self.charge_what_is_owed, once=True, happened=self.is_paid)

        await self.task.step_async(f"{site} january", bill, "january")
        await self.task.ask_async(f"{site}?")
        await self.task.step_async(f"{site} february", bill, "february")

    def charge_what_is_owed(self) -> bool:
        self.ledger.add("paid", *self.ledger.rows("owed")[-1])
        return True

    def is_paid(self) -> bool:
        return self.ledger.rows("owed")[-1] in self.ledger.rows("paid")

    async def _change_in_self(self, site, inner, within):
        await self.task.step_async(site, (order := Order()).discount)
        await self.approve_and_pay(site, order.usd)

    async def _change_in_a_buffer(self, site, inner, within):
        await self.task.step_async(site, (report := io.StringIO()).write, "90")
        await self.approve_and_pay(site, report.getvalue())

    async def _change_in_a_global(self, site, inner, within):
        await self.task.step_async(site, lambda: DISCOUNTS.update({site: 10}))
        await self.approve_and_pay(site, 100 - DISCOUNTS.get(site, 0))

    async def _change_in_branches(self, site, inner, within):
        fees = []

        async def quote(usd: int) -> None:
            await self.pause(random.Random(f"{self.seed} {usd}"))
            fees.append(usd)

        await asyncio.gather(*(self.task.step_async(f"{site} {usd}", quote, usd) for usd in (1, 2, 4)))
        await self.approve_and_pay(site, sum(fees))

    async def _flag_adds_a_step(self, site, inner, within):
        draft = await self.task.step_async(site, str, "draft")
        if any(one == site for one, _ in self.ledger.rows("decided")):
            draft = await self.task.step_async(f"{site} rewrite", str, "rewritten")
        await self.approve_and_pay(site, draft)

    async def _ordinary_rollback(self, site, inner, within):
        await self.task.step_async(f"{site} book", self.ledger.add, "booked", site)
        try:
            await self.task.step_async(site, self.fail_once, site)
        except Declined:
            await self.task.step_async(f"{site} undo", self.ledger.add, "undone", site)
            raise

    async def _empty_lookup(self, site, inner, within):
        def charge() -> list:
            self.ledger.add("paid", self.fail_once(site), 10)
            return find()

        def find() -> list:
            return [row for row in self.ledger.rows("paid") if row[0] == site]

        self.ledger.add("owed", site, 10)
        await self.task.step_async(site, charge, once=True, happened=find)

    # correct programs

    async def _one_name(self, site, inner, within):
        drafts = []
        for _ in range(3):
            drafts.append(await self.task.step_async(site, lambda: self.clock(site) + len(drafts)))
        await self.approve_and_pay(site, drafts)

    async def _cache(self, site, inner, within):
        if not self.ledger.rows(f"{site} cache"):
            self.ledger.add(f"{site} cache", await self.task.step_async(site, self.clock, site, strict=False))
        await self.approve_and_pay(site, self.ledger.rows(f"{site} cache")[0][0])

    async def _login(self, site, inner, within):
        api_key = f"key {self.clock(site)}"
        await self.task.step_async(f"{site} login", (order := Order()).log_in, self.ledger)
        usd = await self.task.step_async(site, lambda: api_key and (order.token or True) and order.usd)
        await self.approve_and_pay(site, usd)

    async def _trace(self, site, inner, within):
        spans, now = [], self.clock(site)
        await self.task.step_async(f"{site} {now % 2}", lambda: spans.append(now), strict=False)
        await self.approve_and_pay(site, 10)

    async def _collect(self, site, inner, within):
        gate, fees = asyncio.Semaphore(2), []

        async def quote(number: int) -> int:
            await self.pause(random.Random(f"{self.seed} {self.clock(site)}"))
            return 10 * number + len(fees)

        async def add(number: int) -> None:
            async with gate:
                fees.append(await self.task.step_async(f"{site} {number}", quote, number))

        await asyncio.gather(*map(add, range(4)))
        await self.approve_and_pay(site, fees)

    async def _done_set(self, site, inner, within):
        steps = (self.task.step_async(f"{site} {number}", int, number) for number in range(6))
        done, _ = await asyncio.wait({asyncio.create_task(step) for step in steps})
        await self.approve_and_pay(site, [one.result() for one in done])

    async def _lost_reply(self, site, inner, within):
        def charge(card: str) -> bool:
            self.ledger.add("paid", site, card)
            return bool(self.fail_once(site))

        def find(card: str) -> bool:
            return [site, card] in self.ledger.rows("paid")

        try:
            await self.task.step_async(f"{site} a", charge, "a", once=True, happened=find)
        except Declined:
            await self.task.step_async(f"{site} b", charge, "b", once=True, happened=find)

    async def _action(self, site, inner, within):
        now = await self.task.step_async(site, self.clock, site)
        await self.act_once(f"{site} {now}", site, now)
        await self.task.ask_async(f"{site}?")
        self.ledger.add("owed", site, now)

    async def _batch(self, site, inner, within):
        failed = []
        for item in "ab":
            try:
                await self.task.step_async(f"{site} {item}", self.fail_once if item == "a" else str, site)
            except Declined:
                failed.append(item)
        if failed:
            raise RuntimeError(f"not done: {failed}")

    async def _alert(self, site, inner, within):
        try:
            await self.task.step_async(site, self.fail_once, site)
        except Declined:
            await self.task.step_async(f"{site} alert", self.ledger.add, "alert", site, strict=False)
            raise
