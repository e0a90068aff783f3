"""Each named scenario passes, and causes the faults that its name says."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.scenarios.actions import Crash, Cut, Left, Lie, Propose, Remove, Start, Twin, Vote, Write
from chaos.scenarios.named import NAMED, again, named
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import run
from chaos.simulator.trace import Kind
from mesh.protocol.node.node import Node
from wire.errors import UsageError

# Additional federation sizes for each scenario, with their durations.
SIZES: dict[str, dict[int, int]] = {
    "happy-path": {3: 20},
    "partition": {2: 20, 3: 20, 7: 30},
    "apart": {3: 20},
    "byzantine": {3: 20, 4: 30},
    "high-load": {1: 10, 10: 5},
    "recovery": {1: 20, 5: 30},
    "month": {6: 400},
    "founding": {1: 20, 3: 20, 7: 20},
    "rollout": {5: 20},
    "shared": {1: 10, 4: 15},
    "damage": {3: 15, 5: 15},
    "projects": {3: 20},
    "decisions": {1: 10},
    "messages": {3: 15},
    "takeovers": {3: 45},
    "answers": {4: 15},
    "mailboxes": {3: 15},
    "sessions": {3: 15},
    "shared-sessions": {3: 15},
    "hosted": {4: 10},
    "random": {1: 30, 2: 30},
}
REPEATS = {("partition", 7), ("founding", 7), ("damage", 5)}  # `make soak` runs these larger federations
COVERED = {
    ("happy-path", 3): pytest.mark.covered_by(
        "tests/simulation/test_named_scenarios.py::test_a_named_scenario_breaks_no_invariant_and_settles",
        "tests/unit/cli/test_cli_chaos.py::test_text_output_shows_progress_and_result",
    ),
    ("high-load", 1): pytest.mark.covered_by(
        "tests/simulation/test_named_scenarios.py::test_a_named_scenario_breaks_no_invariant_and_settles",
    ),
    ("founding", 3): pytest.mark.covered_by(
        "tests/simulation/test_named_scenarios.py::test_a_named_scenario_breaks_no_invariant_and_settles",
        "tests/simulation/test_fleet.py::test_fleet_founds_one_federation_despite_crashes_partitions_and_wiped_disks",
    ),
    ("shared", 4): pytest.mark.covered_by(
        "tests/simulation/test_named_scenarios.py::test_a_named_scenario_breaks_no_invariant_and_settles",
        "tests/simulation/test_shared_log.py::test_a_rollout_continues_after_torn_writes_make_a_voter_abstain",
    ),
    ("random", 2): pytest.mark.covered_by(
        "tests/simulation/test_named_scenarios.py::test_a_named_scenario_breaks_no_invariant_and_settles",
        "tests/simulation/test_fuzz_sample.py::test_a_sample_of_seeds_breaks_no_invariant",
    ),
}


@pytest.mark.parametrize(
    ("name", "swarms", "seconds"),
    [
        pytest.param(
            name,
            swarms,
            seconds,
            marks=pytest.mark.soak if (name, swarms) in REPEATS else COVERED.get((name, swarms), ()),
        )
        for name, sizes in SIZES.items()
        for swarms, seconds in sizes.items()
    ],
)
def test_a_named_scenario_breaks_no_invariant_and_settles(name: str, swarms: int, seconds: int) -> None:
    report = run(named(name, seed=1, swarms=swarms, faults_s=seconds))
    assert report.violation is None
    assert report.settled is not None
    assert report.virtual >= seconds * 1_000_000


def test_code_that_raises_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    def careless(node: Node, now: int, tick=Node.tick):
        if now > 5_000_000:
            raise KeyError("no such thing")
        return tick(node, now)

    monkeypatch.setattr(Node, "tick", careless)
    violation = run(named("happy-path", faults_s=10)).violation
    assert violation is not None
    assert (violation.checker, violation.at >= 4_000_000) == ("KeyError", True)
    assert "'no such thing' (in careless, test_named_scenarios.py:" in violation.what


def test_every_named_scenario_is_covered() -> None:
    assert set(SIZES) == set(NAMED)


def only(scenario: Scenario, kind: type[Any]) -> list[Any]:
    return [action for action in scenario.actions if isinstance(action, kind)]


@pytest.mark.parametrize(
    ("swarms", "sides"), [(2, (1, 1)), (3, (1, 2)), (4, (1, 3)), (5, (2, 3)), (7, (2, 5)), (20, (2, 18))]
)
def test_a_partition_cuts_a_minority_off_and_both_sides_write(swarms: int, sides: tuple[int, int]) -> None:
    scenario = named("partition", swarms=swarms)
    (cut,) = only(scenario, Cut)
    assert (len(cut.sources), len(cut.targets)) == sides
    assert {*cut.sources, *cut.targets} == {f"s{number}" for number in range(1, swarms + 1)}
    during = {write.host for write in only(scenario, Write) if cut.at_ms < write.at_ms < cut.at_ms + cut.for_ms}
    assert during & {*cut.sources}
    assert during & {*cut.targets}


def test_the_byzantine_scenario_has_one_swarm_that_lies_and_has_a_twin() -> None:
    scenario = named("byzantine", swarms=4)
    assert {lie.host for lie in only(scenario, Lie)} == {twin.host for twin in only(scenario, Twin)} == {"s4"}
    assert scenario.core == ("s1", "s2", "s3")


def test_recovery_stops_all_nodes_together_and_restarts_them_from_disk() -> None:
    scenario = named("recovery", swarms=5, faults_s=10)
    crashes = only(scenario, Crash)
    moments = sorted({crash.at_ms for crash in crashes})
    assert [{crash.host for crash in crashes if crash.at_ms == moment} for moment in moments] == [
        {"s1", "s2", "s3", "s4", "s5"}
    ] * 2
    assert {crash.leaves for crash in crashes} == set(Left)
    report = run(scenario, keep=True)
    starts = [
        record for record in report.trace.records if record.kind is Kind.STATE and record.values[0] == "started"
    ]
    assert len(starts) == 5 + len(only(scenario, Start)) == 15


def test_the_high_load_scenario_has_ten_times_the_writes() -> None:
    calm, load = (named(name, swarms=10, faults_s=30) for name in ("happy-path", "high-load"))
    users = [len(only(scenario, Write) + only(scenario, Remove)) for scenario in (calm, load)]
    assert users == [60, 600]


@pytest.mark.parametrize(
    ("name", "swarms", "governed"), [("recovery", 1, True), ("byzantine", 4, True), ("byzantine", 3, False)]
)
def test_scenarios_are_governed_and_have_votes_unless_one_of_three_swarms_lies(
    name: str, swarms: int, governed: bool
) -> None:
    scenario = named(name, swarms=swarms)
    assert (scenario.govern, bool(only(scenario, Propose)), bool(only(scenario, Vote))) == (governed,) * 3


def test_another_seed_or_length_gives_another_scenario() -> None:
    made = [named("partition", seed=seed, faults_s=seconds) for seed, seconds in ((1, 60), (2, 60), (1, 30))]
    assert len({scenario.actions for scenario in made}) == 3
    assert made[0] == named("partition", seed=1, faults_s=60)


@pytest.mark.parametrize("name", NAMED)
def test_the_replay_command_names_every_parameter(name: str) -> None:
    words = again(named(name, seed=-5, swarms=5, faults_s=7)).split()
    assert words == ["zenmesh", "chaos", "run", name, "--swarms", "5", "--seed", "-5", "--for", "7s"]


@pytest.mark.parametrize(
    ("name", "swarms", "said"),
    [
        ("party", 3, "happy-path"),
        ("partition", 1, "between 2"),
        ("byzantine", 2, "between 3"),
        ("random", 2_001, "2000"),
    ],
)
def test_an_invalid_scenario_is_refused(name: str, swarms: int, said: str) -> None:
    with pytest.raises(UsageError, match=said):
        named(name, swarms=swarms)
