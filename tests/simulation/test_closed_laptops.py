"""Members go and return one by one. Whenever those that run are a quorum by the manual, they decide."""

from __future__ import annotations

from itertools import combinations, permutations

import pytest

from chaos.canaries.patching import plant
from chaos.scenarios.actions import Crash, Start
from chaos.scenarios.scenario import Scenario
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from chaos.simulator.runner import run
from consensus.blocks import SuspendTx, encode_tx
from mesh.protocol.commands import FailureKind
from mesh.protocol.failover.detector import Detector
from tests.support.governed import NAMES, propose, refused, result, settled
from tests.support.small_swarms import SimFederation
from wire.time import SECOND

NEEDED = {3: 2, 4: 3, 5: 4}  # the table in docs/operating/members.md
AWAY_S = 80  # longer than older nodes wait before they suspend a member
COVERED = pytest.mark.covered_by(
    "tests/simulation/test_closed_laptops.py::test_all_members_can_go_offline_and_return_in_any_order",
    "tests/simulation/test_closed_laptops.py::test_last_laptop_to_go_offline_is_not_needed_for_a_quorum",
    "tests/unit/protocol/failover/test_health.py::test_node_capabilities_depend_on_the_reachable_weight",
    "tests/unit/protocol/failover/test_detector.py"
    "::test_a_member_that_is_killed_is_confirmed_failed_everywhere_and_keeps_its_vote",
)


def evening(size: int, apart_s: int) -> Scenario:
    """s2 is closed, and later s3. Only s2 is opened again."""
    second_ms = 5_000 + apart_s * 1_000
    back_ms = second_ms + AWAY_S * 1_000
    actions = Crash(at_ms=5_000, host="s2"), Crash(at_ms=second_ms, host="s3"), Start(at_ms=back_ms, host="s2")
    core = tuple(f"s{number}" for number in range(1, size + 1) if number != 3)
    return Scenario(seed=1, swarms=size, govern=True, actions=actions, faults_s=back_ms // 1_000 + 20, core=core)


@pytest.mark.parametrize(("size", "apart_s"), [pytest.param(3, AWAY_S, marks=COVERED), (4, 15)])
def test_last_laptop_to_go_offline_is_not_needed_for_a_quorum(size: int, apart_s: int) -> None:
    assert run(evening(size, apart_s)).violation is None


class Suspending(Rules):
    """An injected bug: a node has a failed member suspended."""

    def booted(self, process: Running) -> None:
        def confirm(detector, swarm, case, voters, now, out):
            before = case.failed_at
            Detector._confirm(detector, swarm, case, voters, now, out)
            if case.failed_at != before:
                evidence = detector.evidence(swarm, detector._context.chain_ms(now))
                detector._driver.on_transaction(encode_tx(SuspendTx(evidence.accusations)), now, out)

        plant(process.node.services.find(Detector)._confirm, confirm)


def test_checker_reports_a_stall_caused_by_a_suspended_vote() -> None:
    violation = run(evening(3, 20), rules=Suspending).violation
    assert violation is not None
    assert violation.checker == "prompt"


def switch(sim: SimFederation, name: str) -> None:
    """Close or open a laptop. Then check that the running members decide if, and only if, they are a quorum."""
    (sim.world.stop if sim[name].process else sim.world.start)(sim[name])
    sim.world.run((15 if sim[name].process else AWAY_S) * SECOND)
    running = [one for one in sim.swarms if sim[one].process]
    if len(running) >= NEEDED[len(sim.swarms)]:
        assert result(propose(sim, running[-1]))["status"] == "APPROVED", running
    elif running:
        assert refused(propose(sim, running[-1])).kind is FailureKind.NO_QUORUM, running


def orders() -> list:
    """Every order of going, with a return in the same order: the last to go stays away for the longest."""
    return [
        pytest.param(
            order, id="-".join(order), marks=[pytest.mark.soak] * (order != NAMES[:size]) + [COVERED] * (size > 3)
        )
        for size in NEEDED
        for order in permutations(NAMES[:size])
    ]


@pytest.mark.long
@pytest.mark.parametrize("order", orders())
def test_all_members_can_go_offline_and_return_in_any_order(order: tuple[str, ...]) -> None:
    sim = settled(len(order))
    for name in order * 2:
        switch(sim, name)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("size", "away"), [(n, away) for n in NEEDED for count in range(n) for away in combinations(NAMES[:n], count)]
)
def test_no_step_of_any_order_changes_the_voters(size: int, away: tuple[str, ...]) -> None:
    """Whoever is away, each other member goes and returns. Every mixed order consists of these steps."""
    sim = settled(size)
    voters = sim.node("alpha").context.chain.validators()
    for name in (*away, *(one for one in NAMES[:size] if one not in away for _ in range(2))):
        switch(sim, name)
        assert all(node.context.chain.validators() == voters for node in sim.nodes())
