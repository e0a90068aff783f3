"""The power fails at each crash point of the write-ahead table.

For each row, a run cuts the power of the first process that writes such a record: before the record is durable,
before dependent messages are sent, or after that. The process restarts. The checkers verify that no sent statement is
forgotten or contradicted, and that all nodes make progress.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum

import pytest

from chaos.scenarios.actions import AnyAction, ByzantineFault, Cut, Deceive, Left, Propose, Start, Write
from chaos.scenarios.scenario import Scenario
from chaos.simulator.disk import Crash
from chaos.simulator.process import Process
from chaos.simulator.rules import Rules
from chaos.simulator.runner import run
from mesh.protocol.effects import Effect
from mesh.protocol.group_commit import Commit
from tests.support.cases import in_soak
from tests.support.write_ahead import ROWS
from wire.rng import Rng

HOSTS = ("s1", "s2", "s3", "s4")
# The rows that share a run. With fewer of them, the power fails at other records of the same kinds.
GROUPS = [tuple(ROWS), *in_soak(*(tuple(ROWS)[first::3] for first in range(3)))]


class Moment(StrEnum):
    """The moment of the power cut."""

    BEFORE = "before it was durable"
    BETWEEN = "durable, and nothing has left"
    BEHIND = "everything has left"


class CutAt(Rules):
    """Cuts the power once for each row, during the first commit that has a matching record."""

    def __init__(self, rows: Sequence[str], moment: Moment) -> None:
        super().__init__(Rng(1))
        self.ahead, self._moment = list(rows), moment

    def booted(self, process: Process) -> None:
        process.host.leaves = Left.POWER_CUT

    def commits(self, effects: Sequence[Effect]) -> Iterator[Commit]:
        for commit in super().commits(effects):
            here = next((row for row in self.ahead if any(map(ROWS[row], commit.records))), None)
            if here:
                self.ahead.remove(here)
            if here and self._moment is Moment.BEFORE:
                raise Crash
            silent = here and self._moment is Moment.BETWEEN
            yield Commit(compact=commit.compact, records=commit.records, rest=()) if silent else commit
            if here:
                raise Crash


def propose(at_ms: int, host: str) -> Propose:
    details = {"lease": bytes(16).hex(), "reason": f"at {at_ms}"}
    return Propose(at_ms=at_ms, host=host, action="preempt_lease", details=details)  # type: ignore[arg-type]


def story(false_accusations: bool) -> Scenario:
    """All hosts write and propose. Each is cut off in turn until a view fails. Optionally, one then accuses the
    others falsely.
    """
    actions: list[AnyAction] = [Start(at_ms=at, host=host) for at in range(2_000, 60_000, 2_000) for host in HOSTS]
    for number, host in enumerate(HOSTS):
        at, others = 8_000 + 11_000 * number, tuple(other for other in HOSTS if other != host)
        actions.append(Cut(at_ms=at, sources=(host,), targets=others, for_ms=7_000))
    for at in range(5_000, 58_000, 1_500):
        actions += [propose(at, HOSTS[at // 500 % 4]), Write(at_ms=at + 100, host=HOSTS[at // 500 % 4], key="plan")]
    actions.append(
        Cut(at_ms=52_500, sources=("s1",), targets=("s2",), for_ms=6_000)
    )  # so that s1 and s2 both receive accusations against themselves
    if false_accusations:
        actions.append(Deceive(at_ms=52_000, host="s4", lie=ByzantineFault.ACCUSES, for_ms=7_000))
    ordered = tuple(sorted(actions, key=lambda action: action.at_ms))
    return Scenario(name="crash-points", seed=1, swarms=4, govern=True, core=HOSTS, settle_s=120, actions=ordered)


@pytest.mark.parametrize("moment", Moment)
@pytest.mark.parametrize("rows", GROUPS, ids=", ".join)
def test_a_power_cut_at_each_crash_point_breaks_no_invariant(rows: tuple[str, ...], moment: Moment) -> None:
    rules = CutAt(rows, moment)
    report = run(story("refutation" in rows), rules=lambda rng: rules)
    assert report.violation is None
    assert rules.ahead == [], "nobody came by"
    assert report.settled is not None
