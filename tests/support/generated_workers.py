"""A worker that interprets a random program, and the oracle that says whether its actions were consistent.

Each construct of a program produces a value, and may act on it in a once-only step that is named after that value.
The services answer differently each time that they are called, so a replay that repeats a decision changes it.
This module is also lent on real nodes, and must import nothing from `tests`.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
from functools import partial
from pathlib import Path

import anyio

from zenmesh import TaskFailed
from zenmesh.agent import agent
from zenmesh.contrib import not_stored

LEAVES = ["step", "retry loop", "timeout", "call", "ask", "once"]
SINCE_0_10 = ["retries", "sleep"]
ANY_LOOP = ["nested", "task group", "race"]
ASYNCIO = ["gather", "as_completed", "wait"]


class Declined(Exception):
    def __init__(self, site: str, *, code: int) -> None:
        super().__init__(f"{site} declined")
        self.code = code


@not_stored
class Ledger:
    """What the outside world has seen. With a path, it outlives the worker's process."""

    def __init__(self, path: str | None = None) -> None:
        self._path, self._rows = path and Path(path), []

    def add(self, *row: object) -> None:
        self._rows.append(list(row))
        if self._path:
            with self._path.open("a") as file:
                file.write(json.dumps(row) + "\n")

    def rows(self, kind: str) -> list[list]:
        rows = map(json.loads, self._path.read_text().splitlines()) if self._path else self._rows
        return [row[1:] for row in rows if row[0] == kind]


@not_stored
class Scope(str):
    """Tells the oracle which try of the enclosing steps has acted. The steps' results do not depend on it."""


def generate(seed: int, kinds: list[str]) -> list:
    """Return a program with at least one question. A construct is [kind, site, whether it acts, inner blocks]."""
    rng = random.Random(seed)

    def block(site: str, depth: int) -> list:
        constructs = []
        for number in range(rng.randint(1, 3 if depth == 2 else 2)):
            kind = rng.choice([one for one in kinds if depth or one in LEAVES + SINCE_0_10])
            here = f"{site}.{number}"
            inner = [] if kind in LEAVES + SINCE_0_10 else [block(here + side, depth - 1) for side in "ab"]
            constructs.append([kind, here, rng.random() < 0.6, inner])
        return constructs

    program = block("p", 2)
    program.insert(rng.randint(1, len(program)), ["ask", "question", False, []])
    return program


def find_contradiction(ledger: Ledger, accounted: list[str]) -> str:
    """No decision may be acted on in two ways, and the last attempt must account for every action."""
    actions = ledger.rows("action")
    for within, site, value in actions:
        if len(ways := [one for one in actions if one[:2] == [within, site]]) > 1:
            return f"{site} was acted on in several ways: {ways}"
        if not within and f"{site} {value}" not in accounted:
            return f"the last attempt does not know about the action {site} {value}"
    return ""


def answer_call(ledger: Ledger, seed: int, site: str) -> int:
    """The other agent."""
    ledger.add("service", site)
    rng = random.Random(f"{seed} {site} {ledger.rows('service').count([site])}")
    if rng.random() < 0.3:
        raise Declined(site, code=0)
    return rng.randrange(100)


class Interpreter:
    """Runs one attempt. `crash_at` ends the process at that visit to a service or an action of the task."""

    def __init__(self, task, ledger: Ledger, seed: int, crash_at: int = 0) -> None:
        self.task, self.ledger, self.seed, self.crash_at = task, ledger, seed, crash_at
        self.accounted: list[str] = []

    async def run(self, program: list) -> list[str]:
        await self.block(program, "")
        return self.accounted

    async def block(self, constructs: list, within: str) -> str:
        values = []
        for kind, site, acts, inner in constructs:
            values.append(value := await getattr(self, "_" + kind.replace(" ", "_"))(site, inner, within))
            if acts:
                await self.act(site, value, within)
        return str(values)

    async def act(self, site: str, value: object, within: str) -> None:
        digest = f"{random.Random(str(value)).getrandbits(40):x}"

        def happened() -> bool:
            return any(row[1:] == [site, digest] for row in self.ledger.rows("action"))

        async def action() -> bool:
            self.ledger.add("action", within, site, digest)
            await self.pause(random.Random(f"{self.seed} {site}"))
            return True

        if not within:  # a step's only output is its result
            self.accounted.append(f"{site} {digest}")
        await self.task.step_async(f"act {site} {digest}", action, once=True, happened=happened)

    async def pause(self, rng: random.Random) -> None:
        if self.crash_at:
            self.ledger.add("point")
            if len(self.ledger.rows("point")) == self.crash_at:
                os._exit(1)
        for _ in range(rng.choice([0, 0, 1, 3, 20, 150])):
            await anyio.lowlevel.checkpoint()

    async def service(self, site: str, may_hang: bool = False) -> int:
        self.ledger.add("service", site)
        rng = random.Random(f"{self.seed} {site} {self.ledger.rows('service').count([site])}")
        await (anyio.sleep_forever() if may_hang and rng.random() < 0.5 else self.pause(rng))
        if rng.random() < 0.3:
            raise Declined(site, code=rng.randrange(100))
        return rng.randrange(100)

    async def attempt(self, site: str, function, *args: object, **options: object) -> object:
        try:
            return await self.task.step_async(site, function, *args, **options)
        except Declined as error:
            return f"declined with {error.code}"
        except TimeoutError:
            return "late"

    async def _step(self, site, inner, within):
        return await self.attempt(site, self.service, site)

    async def _once(self, site, inner, within):
        return await self.attempt(site, self.service, site, once=True, happened=lambda: None)

    async def _retries(self, site, inner, within):
        return await self.attempt(site, self.service, site, retries=1)

    async def _timeout(self, site, inner, within):
        return await self.attempt(site, self.service, site, True, timeout=0.002)

    async def _retry_loop(self, site, inner, within):
        for number in range(3):
            if isinstance(value := await self._step(site, inner, within), int):
                return number, value
        return value

    async def _call(self, site, inner, within):
        try:
            return await self.task.call("other", {**self.task.input, "program": None, "site": site})
        except TaskFailed as error:
            return error.error_type

    async def _ask(self, site, inner, within):
        return await self.task.ask_async(f"{site} {within}?")

    async def _sleep(self, site, inner, within):
        await self.task.sleep_async(random.Random(site).choice([0.001, 0.03]), name=site)

    async def _nested(self, site, inner, within):
        async def enclosing(here: str) -> str:
            return str(
                [await self.block(inner[0], here), await self.task.step_async(f"{site} in", self.service, site)]
            )

        for number in range(2):
            value = await self.attempt(site, partial(enclosing, Scope(f"{within}/{site}#{number}")))
            if not value.startswith("declined"):
                break
        return value

    async def _task_group(self, site, inner, within, is_race=False):
        finished = []

        async def branch(number: int) -> None:
            finished.append((number, await self.block(inner[number], within)))
            if is_race:
                group.cancel_scope.cancel()

        async with anyio.create_task_group() as group:
            for number in range(len(inner)):
                group.start_soon(branch, number)
        return finished

    async def _race(self, site, inner, within):
        return await self._task_group(site, inner, within, is_race=True)

    async def _gather(self, site, inner, within):
        return await asyncio.gather(*(self.block(one, within) for one in inner))

    async def _as_completed(self, site, inner, within):
        branches = [asyncio.ensure_future(self.block(one, within)) for one in inner]
        try:
            return [await one for one in asyncio.as_completed(branches)]
        finally:
            for branch in branches:
                branch.cancel()

    async def _wait(self, site, inner, within):
        branches = [asyncio.ensure_future(self.block(one, within)) for one in inner]
        try:
            done, pending = await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
            winners = [(number, one.result()) for number, one in enumerate(branches) if one in done]
            await self.act(f"{site} first", winners, within)
            await asyncio.gather(*pending)
            return winners
        finally:
            for branch in branches:
                branch.cancel()


# The agents for real nodes. Their input has the `seed`, the `program`, the `ledger`'s path and `crash_at`.


async def interpret(task) -> list[str]:
    given = task.input
    return await Interpreter(task, Ledger(given["ledger"]), given["seed"], given["crash_at"]).run(given["program"])


def other(task) -> int:
    return answer_call(Ledger(task.input["ledger"]), task.input["seed"], task.input["site"])


def __getattr__(name: str):
    if name in ("asyncio_worker", "trio_worker"):
        return agent(loop=name.partition("_")[0])(interpret)
    raise AttributeError(name)
