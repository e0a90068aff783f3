"""Plans of live runs: the sizes of the sides, the seed's choices, and impossible options."""

from __future__ import annotations

import pytest

from chaos.live import networks
from chaos.live.named import STORIES, make_plan
from chaos.live.networks import LanNetwork, LoopbackNetwork, make_network
from chaos.live.plans import WORSE, FaultKind, Plan
from chaos.live.writers import Pace
from tests.support.commands import command
from wire.errors import UsageError


def plan(name: str = "partition", seed: int = 1, swarms: int | None = None) -> Plan:
    return make_plan(name, seed=seed, swarms=swarms, seconds=1.0)


@pytest.mark.parametrize(("swarms", "sizes"), [(2, (1, 1)), (3, (2, 1)), (4, (3, 1)), (5, (3, 2)), (7, (5, 2))])
def test_partition_assigns_every_node_to_one_side_with_a_small_minority(swarms: int, sizes: tuple[int, int]) -> None:
    sides = plan(swarms=swarms).sides
    assert tuple(map(len, sides)) == sizes
    assert sorted(sides[0] + sides[1]) == list(range(swarms))


def test_the_seed_decides_who_is_cut_off() -> None:
    assert plan(seed=5) == plan(seed=5)
    assert {number for seed in range(50) for number in plan(seed=seed).sides[1]} == set(range(7))


def test_the_seed_decides_who_lies() -> None:
    assert {plan("byzantine", seed=seed).liar for seed in range(50)} == set(range(4))


def test_seed_determines_all_faults_and_they_span_the_run() -> None:
    plans = [make_plan("random", seed=seed, swarms=3, seconds=30.0).faults for seed in range(20)]
    assert plans == [make_plan("random", seed=seed, swarms=3, seconds=30.0).faults for seed in range(20)]
    assert len(set(plans)) == len(plans)
    assert {fault.trouble for faults in plans for fault in faults} == set(FaultKind)
    assert {fault.swarms for faults in plans for fault in faults} == {(0,), (1,), (2,)}
    assert all(30 <= sum(fault.quiet_s + fault.for_s for fault in faults) < 41 for faults in plans)


@pytest.mark.parametrize("seed", range(5))
def test_all_paths_get_every_impairment_for_the_duration(seed: int) -> None:
    faults = make_plan("degraded", seed=seed, swarms=3, seconds=30.0).faults
    assert sorted(fault.trouble for fault in faults) == sorted(WORSE)
    assert {(fault.swarms, fault.for_s) for fault in faults} == {((0, 1, 2), 10.0)}


@pytest.mark.parametrize(("swarms", "sizes"), [(4, [2, 2]), (5, [2, 3]), (6, [2, 2, 2]), (16, [5, 5, 6])])
def test_swarms_are_spread_over_lans_and_one_of_them_is_cut_off(swarms: int, sizes: list[int]) -> None:
    made = [plan("lans", seed=seed, swarms=swarms) for seed in range(20)]
    for one in made:
        assert sorted(map(len, one.lans)) == sizes
        assert sorted(number for lan in one.lans for number in lan) == list(range(swarms))
        assert one.sides[1] in one.lans
        assert sorted(one.sides[0] + one.sides[1]) == list(range(swarms))
    assert {number for one in made for number in one.sides[1]} == set(range(swarms))


def test_other_scenarios_have_one_lan() -> None:
    assert [name for name in STORIES if plan(name).lans] == ["lans"]


def test_a_fault_has_a_readable_description() -> None:
    faults = plan("degraded", swarms=3).faults + plan("random", swarms=3).faults
    told = [plan(swarms=3).told(fault) for fault in faults]
    assert told[0].startswith("everyone has ")
    assert told[-1].startswith("s")
    assert all(text.endswith(" s") for text in told)


def test_backend_reports_unsupported_faults() -> None:
    lacking = {trouble for trouble, way in WORSE.items() if LanNetwork.lacks(LanNetwork.__new__(LanNetwork), way)}
    assert lacking == {FaultKind.FAR}
    assert not any(LoopbackNetwork.lacks(LoopbackNetwork.__new__(LoopbackNetwork), way) for way in WORSE.values())


def test_multiple_lans_are_unavailable_on_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(UsageError, match="--no-root"):
        make_network(4, root=False, lans=((0, 1), (2, 3)))
    monkeypatch.setattr(networks, "missing", lambda: "the command 'nft' is not installed")
    with pytest.raises(UsageError, match="nft"):
        make_network(4, root=None, lans=((0, 1), (2, 3)))


def test_late_action_does_not_delay_later_ones() -> None:
    pace = Pace(0.5, begin=10.0)
    assert [pace.next(now) for now in (10.0, 10.75, 11.75, 11.75, 12.0)] == [0.5, 0.25, 0.0, 0.25, 0.5]


def test_each_scenario_has_its_own_default_number_of_swarms() -> None:
    assert {name: len(plan(name).names) for name in STORIES} == {
        name: story.swarms for name, story in STORIES.items()
    }


@pytest.mark.parametrize(
    ("name", "swarms", "told"),
    [
        ("tsunami", None, ", ".join(STORIES)),
        ("partition", 1, "2 and 16"),
        ("partition", 17, "2 and 16"),
        ("byzantine", 2, "3 and 16"),
        ("lans", 3, "4 and 16"),
    ],
)
def test_invalid_options_are_rejected(name: str, swarms: int | None, told: str) -> None:
    with pytest.raises(UsageError, match=told):
        plan(name, swarms=swarms)


@pytest.mark.parametrize("arguments", [("tsunami",), ("partition", "--swarms", "99"), ("partition", "--for", "soon")])
def test_a_wrong_command_line_is_a_usage_error(arguments: tuple[str, ...]) -> None:
    assert command("chaos", "live", *arguments).code == 2
