"""A fault strikes at each step of a move from s1 to s2, and no checker reports a violation.

A step is a message between the two. Right after it is sent, one side crashes, loses its disk, is cut off, or begins
to lie. The borrower s3 still gets its result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

import pytest

from chaos.faults.dispatch import perform
from chaos.scenarios.actions import AnyAction, Crash, Cut, Disk, DiskFault, Left, Lie, Move, Start, Task
from chaos.scenarios.scenario import Scenario
from chaos.simulator.process import Process
from chaos.simulator.rules import Rules
from chaos.simulator.runner import run
from wire.frame import code_of
from wire.rng import Rng
from wire.types import MessageType

# The messages of a move in order, each with its occurrence number.
STEPS = {
    "request": (MessageType.MOVE_REQUEST, 1),
    "accept": (MessageType.MOVE_ANSWER, 1),
    "prepare": (MessageType.MOVE_COPY, 1),
    "prepared": (MessageType.MOVE_COPIED, 1),
    "transfer": (MessageType.MOVE_COPY, 2),
    "confirm": (MessageType.MOVE_COPIED, 2),
    "release": (MessageType.MOVE_HANDOFF, 1),
    "active": (MessageType.MOVE_ACTIVE, 1),
}


def crash(host: str) -> list[AnyAction]:
    return [Crash(at_ms=0, host=host, leaves=Left.POWER_CUT), Start(at_ms=1_000, host=host)]


def loss(host: str) -> list[AnyAction]:
    return [Crash(at_ms=0, host=host), Disk(at_ms=1, host=host, fault=DiskFault.LOST), Start(at_ms=1_000, host=host)]


def partition(host: str) -> list[AnyAction]:
    return [Cut(at_ms=0, sources=("s1",), targets=("s2",), for_ms=5_000, both=host == "s1")]


def lies(host: str) -> list[AnyAction]:
    return [Lie(at_ms=0, host=host, rate=0.3, for_ms=5_000)]


class Strike(Rules):
    """Injects a fault after the given occurrence of a message."""

    def __init__(self, message: MessageType, count: int, actions: Iterable[AnyAction]) -> None:
        self._message, self.left, self._actions = message, count, actions
        self._process: Process | None = None

    def begin(self, rng: Rng) -> Rules:
        super().__init__(rng)
        return self

    def booted(self, process: Process) -> None:
        self._process = process

    def spoken(self, host: str, message: bytes, to: str = "") -> Iterable[bytes]:
        if code_of(message) == self._message:
            self.left -= 1
            if not self.left:
                self._strike()
        return super().spoken(host, message, to)

    def _strike(self) -> None:
        assert self._process is not None, "somebody speaks"
        world = self._process.world
        for action in self._actions:
            world.later(1_000 * action.at_ms, partial(perform, world, action))


REPEATS = {("s1", crash), ("s2", loss), ("s2", partition)}  # CI has these faults on the other side
COVERED = pytest.mark.covered_by(
    "tests/simulation/test_steps_of_moves.py::test_a_fault_at_any_step_of_a_move_breaks_no_invariant",
    "tests/unit/lending/protocol/test_moves.py::test_task_ends_exactly_once_whichever_move_step_fails",
)


@pytest.mark.parametrize(
    ("host", "fault"),
    [
        pytest.param(
            host, fault, marks=[pytest.mark.soak] * ((host, fault) in REPEATS) + [COVERED] * (fault is partition)
        )
        for host in ("s1", "s2")
        for fault in (crash, loss, partition, lies)
    ],
)
def test_a_fault_at_any_step_of_a_move_breaks_no_invariant(
    host: str, fault: Callable[[str], list[AnyAction]]
) -> None:
    liar = {host} if fault is lies else set()
    actions: tuple[AnyAction, ...] = (
        *(Task(at_ms=4_000, host="s3") for _ in range(2)),
        Move(at_ms=4_100, host="s1", other="s2"),
    )
    scenario = Scenario(
        seed=1,
        swarms=3,
        faults_s=10,
        settle_s=150,
        agents=("s1", "s2"),
        core=tuple(name for name in ("s1", "s2", "s3") if name not in liar),
        actions=actions,
    )
    for step, (message, count) in STEPS.items():
        strike = Strike(message, count, fault(host))
        assert run(scenario, rules=strike.begin).violation is None, step
        assert strike.left <= 0, f"{step}: nobody came by"
