"""The scenario generator: repeatable seeds, swarm testing, two phases, a surviving quorum, and invalid files."""

from __future__ import annotations

import functools

import pytest
from msgspec.structs import replace

from chaos.scenarios.actions import (
    Amend,
    AnyAction,
    Batch,
    Book,
    ByzantineFault,
    Cancel,
    Cheat,
    Clock,
    Clog,
    Crash,
    Cut,
    Deceive,
    Disk,
    DiskFault,
    Hangup,
    Judge,
    Lag,
    Leave,
    Lie,
    Link,
    Move,
    MoveConversations,
    Pause,
    Pay,
    Propose,
    Remove,
    Roam,
    Say,
    Silence,
    Start,
    Step,
    Stop,
    Task,
    Turn,
    Twin,
    Unbook,
    Vote,
    Workflow,
    Write,
)
from chaos.scenarios.fault_schedule import successions
from chaos.scenarios.generator import AMONG, KINDS, MEMOLESS, few, generate
from chaos.scenarios.governance_schedule import MOTIONS, motions
from chaos.scenarios.scenario import Policy, Scenario, dump, hosts_of, load, spares_of
from chaos.scenarios.shared_tasks import damaged_archives
from chaos.simulator.runner import core_of
from chaos.simulator.world import World
from wire.errors import UsageError
from wire.rng import Rng

SEEDS = range(1, 201)
SWARMS = 7
HOSTS = [f"s{number}" for number in range(1, SWARMS + 1)]


@functools.cache
def scenarios() -> list[Scenario]:
    return [generate(seed, SWARMS) for seed in SEEDS]


# Each kind of fault, and its typical action.
FAULTS: dict[str, type] = {
    "crash": Crash,
    "stop": Stop,
    "pause": Pause,
    "lag": Lag,
    "cut": Cut,
    "clog": Clog,
    "link": Link,
    "hangup": Hangup,
    "roam": Roam,
    "disk": Disk,
    "clock": Clock,
    "twin": Twin,
    "silence": Silence,
    "lie": Lie,
}


def holds(scenario: Scenario, kind: type) -> bool:
    return any(isinstance(action, kind) for action in scenario.actions)


@pytest.mark.long
def test_each_seed_gives_its_own_repeatable_scenario() -> None:
    assert [generate(seed, SWARMS) for seed in SEEDS] == scenarios()
    assert len({scenario.actions for scenario in scenarios()}) == len(scenarios())
    assert all(
        (one.seed, one.swarms, one.name) == (seed, SWARMS, "random")
        for seed, one in zip(SEEDS, scenarios(), strict=True)
    )


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_is_on_in_some_seeds_and_off_in_others(fault: str) -> None:
    on = sum(holds(scenario, FAULTS[fault]) for scenario in scenarios())
    assert len(SEEDS) // 20 <= on <= len(SEEDS) * 19 // 20


@pytest.mark.long
def test_borrower_has_time_to_give_up_on_a_dishonest_lenders_files() -> None:
    scenarios = [generate(seed, swarms=7) for seed in range(40)]
    lied_to = {one.settle_s for one in scenarios for action in one.actions if _lies_as_lender(one, action)}
    assert min(lied_to) > 180


def _lies_as_lender(scenario, action) -> bool:
    return isinstance(action, Lie) and action.host in scenario.agents


def test_every_disk_fault_is_generated() -> None:
    drawn = *scenarios(), damaged_archives(1, 3)
    faults = {action.fault for scenario in drawn for action in scenario.actions if isinstance(action, Disk)}
    assert faults == set(DiskFault)


def test_every_action_is_generated() -> None:
    drawn = {type(action) for scenario in scenarios() for action in scenario.actions}
    work = {Task, Batch, Pay, Move, Turn, Say, Cancel, MoveConversations, Step, Amend, Judge, Book, Unbook, Workflow}
    assert drawn == {*FAULTS.values(), Start, Write, Remove, *work, Propose, Vote, Leave, Deceive, Cheat}


def test_the_shares_of_fault_kinds_vary_between_seeds() -> None:
    """One seed has many crashes and few partitions, and another the opposite."""
    shares = []
    for scenario in scenarios():
        crashes, cuts = (sum(isinstance(action, kind) for action in scenario.actions) for kind in (Crash, Cut))
        if crashes and cuts:
            shares.append(crashes / (crashes + cuts))
    assert min(shares) < 0.3 < 0.7 < max(shares)


@pytest.mark.parametrize("kind", KINDS)
def test_fault_kinds_name_existing_hosts_at_any_federation_size(kind: str) -> None:
    for count in (1, 2, 7):
        hosts = HOSTS[:count]
        for seed in range(20):
            actions: list[AnyAction] = KINDS[kind](Rng(seed), hosts, 1_000)
            assert actions
            named = {host.rstrip("'") for action in actions for host in hosts_of(action)}  # twins count as originals
            assert named <= set(hosts)
            assert min(action.at_ms for action in actions) >= 1_000


@pytest.mark.parametrize("seed", SEEDS[:40])
def test_a_bridge_partition_leaves_one_host_in_both_groups(seed: int) -> None:
    (cut,) = KINDS["bridge"](Rng(seed), HOSTS, 0)
    assert isinstance(cut, Cut)
    assert cut.both
    assert not {*cut.sources} & {*cut.targets}
    assert len({*HOSTS} - {*cut.sources} - {*cut.targets}) == 1


def test_partitions_are_drawn_both_one_way_and_two_way() -> None:
    ways = {
        action.both
        for seed in range(40)
        for action in KINDS["partition"](Rng(seed), HOSTS, 0)
        if isinstance(action, Cut)
    }
    assert ways == {True, False}


def test_hostile_hosts_stay_below_a_third_and_disk_losses_below_a_half() -> None:
    for scenario in scenarios():
        hostile, frail = set(), set()
        for action in scenario.actions:
            if isinstance(action, Twin | Silence | Lie | Cheat):
                hostile.add(action.host)
            if isinstance(action, Disk) and action.fault in (DiskFault.LOST, DiskFault.ROLLBACK, DiskFault.BIT_ROT):
                frail.add(action.host)
        assert 3 * len(hostile) < SWARMS
        assert 2 * len(frail) < SWARMS


def test_host_groups_name_only_existing_fault_kinds() -> None:
    assert set(AMONG) <= set(KINDS)


def test_actions_are_sorted_by_time() -> None:
    for scenario in scenarios():
        times = [action.at_ms for action in scenario.actions]
        assert times == sorted(times)
        asked = [action.host for action in scenario.actions if isinstance(action, Write | Remove)]
        assert sum(host in HOSTS[:SWARMS] for host in asked) == 120  # the others are twins


def test_some_seeds_reverify_every_signature() -> None:
    assert [one.seed for one in scenarios() if not one.memo] == [seed for seed in SEEDS if seed % MEMOLESS == 0]


@pytest.mark.long
@pytest.mark.parametrize("swarms", [1, 2, 3, 4, 7])
def test_core_is_a_majority_without_hostile_hosts(swarms: int) -> None:
    sizes = set()
    for seed in range(1, 25):
        world = World(Scenario(seed=seed, swarms=swarms))
        if swarms > 3:
            world.hosts["s2"].byzantine = True
        core = core_of(world)
        assert len(core) > swarms // 2
        assert len({host.name for host in core}) == len(core)
        assert not any(host.byzantine for host in core)
        assert [host.name for host in core_of(world)] == [host.name for host in core]
        sizes.add(len(core))
    assert (len(sizes) > 1) == (swarms in (3, 7))  # at other sizes, the core needs all healthy hosts


def test_the_core_is_empty_if_too_few_honest_hosts_are_left() -> None:
    world = World(Scenario(seed=1, swarms=3))
    world.hosts["s1"].byzantine = world.hosts["s2"].byzantine = True
    assert core_of(world) == []


def test_core_can_be_specified_explicitly() -> None:
    world = World(Scenario(seed=1, swarms=3, core=("s3", "s1")))
    assert [host.name for host in core_of(world)] == ["s3", "s1"]


def test_scenario_round_trips_through_its_file() -> None:
    for scenario in scenarios()[::20]:
        assert load(dump(scenario)) == scenario


def test_scattered_scenarios_keep_one_host_with_a_fixed_reachable_address() -> None:
    scattered = [scenario for scenario in scenarios() if scenario.closed]
    assert len(SEEDS) // 4 < len(scattered) < len(SEEDS) // 2
    assert {len(set(scenario.closed) & set(HOSTS)) for scenario in scattered} >= {1, SWARMS - 1}
    for scenario in scattered:
        moving = {action.host for action in scenario.actions if isinstance(action, Roam)}
        assert set(HOSTS) - moving - {*scenario.closed, *scenario.late}
    assert not any(holds(scenario, Roam) for scenario in scenarios() if not scenario.closed)


@pytest.mark.long
def test_scattering_a_scenario_changes_none_of_its_other_actions() -> None:
    for seed in range(1, 20):
        plain, scattered = (generate(seed, 5, scattered=choice) for choice in (False, True))
        assert scattered.closed
        assert tuple(action for action in scattered.actions if not isinstance(action, Roam)) == plain.actions
        assert replace(scattered, closed=(), relay=False, actions=plain.actions) == plain


@pytest.mark.long
@pytest.mark.parametrize("govern", [False, True])
def test_the_core_includes_a_host_that_all_others_can_dial(govern: bool) -> None:
    for seed in range(1, 15):
        world = World(Scenario(seed=seed, swarms=5, govern=govern, closed=("s1", "s2", "s3")))
        world.roam(world.hosts["s4"])
        assert "s5" in [host.name for host in core_of(world)]
    world.hosts["s5"].byzantine = True
    assert core_of(world) == []


# federations that govern themselves


@functools.cache
def governed_scenarios() -> list[Scenario]:
    return [scenario for scenario in scenarios() if scenario.govern]


def test_in_nine_of_ten_seeds_the_queens_govern_and_agents_work() -> None:
    assert (
        len(SEEDS) * 0.9
        <= sum(bool(one.agents) for one in governed_scenarios())
        < len(governed_scenarios())
        < len(SEEDS)
    )
    assert {scenario.policy for scenario in governed_scenarios()} == {Policy.APPROVE, Policy.DRAWN, Policy.OPERATORS}
    assert {scenario.votes_to_all for scenario in governed_scenarios()} == {0, 6, 16}
    assert {(scenario.handover, bool(scenario.late)) for scenario in governed_scenarios()} == {
        (False, False),
        (False, True),
        (True, False),
    }
    assert all(holds(scenario, Propose) for scenario in governed_scenarios())
    assert not any(
        holds(scenario, kind) for scenario in scenarios() if not scenario.govern for kind in (Propose, Vote)
    )


def test_the_kind_of_governance_can_be_chosen() -> None:
    assert [generate(seed, 4, govern=True).govern for seed in range(8)] == [True] * 8
    assert [generate(seed, 4, govern=False).govern for seed in range(8)] == [False] * 8
    ruled = next(scenario for scenario in scenarios() if not scenario.govern)
    assert generate(ruled.seed, SWARMS, govern=False) == ruled


def test_every_motion_is_generated_and_fits_its_action() -> None:
    proposed = {
        action.action for one in governed_scenarios() for action in one.actions if isinstance(action, Propose)
    }
    assert proposed == {*MOTIONS, "admit", "expel", "reinstate"}


@pytest.mark.long
def test_at_most_one_swarm_leaves_or_is_expelled() -> None:
    for scenario in governed_scenarios():
        gone = {action.host for action in scenario.actions if isinstance(action, Leave)}
        gone |= {str(a.other) for a in scenario.actions if isinstance(a, Propose) and a.action == "expel"}
        assert len(gone) <= 1
    assert not any(holds(generate(seed, 3, govern=True), Leave) for seed in range(40))


@pytest.mark.long
def test_every_byzantine_fault_is_generated_for_under_a_third_of_the_hosts() -> None:
    told = [(one, action) for one in governed_scenarios() for action in one.actions if isinstance(action, Deceive)]
    assert {action.lie for _, action in told} == set(ByzantineFault)
    assert len({action.rate for _, action in told}) > 2
    honest = [one for one in governed_scenarios() if not holds(one, Deceive)]
    assert len(governed_scenarios()) // 5 < len(honest) < len(governed_scenarios()) * 4 // 5
    assert not any(holds(generate(seed, 3, govern=True), Deceive) for seed in range(40))
    assert not any(holds(one, Deceive) for one in scenarios() if not one.govern)
    for one in governed_scenarios():
        liars = {action.host for action in one.actions if isinstance(action, Deceive)}
        assert 3 * len(liars) < SWARMS


@functools.cache
def backed() -> list[Scenario]:
    return [scenario for scenario in governed_scenarios() if scenario.backups]


def test_some_queens_have_a_backup_or_two_and_fail() -> None:
    assert len(governed_scenarios()) // 4 < len(backed()) < len(governed_scenarios()) * 3 // 4
    assert {len(one.backups) for one in backed()} >= {1, 2}
    assert any(len(set(one.backups)) < len(one.backups) for one in backed())
    assert not any(one.handover or set(one.backups) & set(one.late) for one in backed())
    for one in backed():
        spares = {spare for spares in spares_of(one.backups).values() for spare in spares}
        assert {action.host for action in one.actions if isinstance(action, Write)} >= spares
        failing = {
            host for action in one.actions if isinstance(action, Crash | Pause | Cut) for host in hosts_of(action)
        }
        assert failing >= set(one.backups)


@pytest.mark.parametrize("spares", [("s2b",), ("s2b", "s2c")])
def test_queen_failures_are_generated_with_every_complication(spares: tuple[str, ...]) -> None:
    backups = ("s2",) * len(spares)
    drawn = [successions(Rng(seed), HOSTS, backups, [("s2", 7_000)], 60) for seed in range(80)]
    actions = [action for one in drawn for action in one]
    kinds = {type(action) for action in actions}
    assert kinds == {Crash, Start, Pause, Cut, Write, Propose}
    down = {action.host for action in actions if isinstance(action, Crash)}
    assert down == {"s2", *spares}
    assert any(isinstance(a, Pause) and a.host != "s2" for a in actions)
    apart = {frozenset(action.sources) for action in actions if isinstance(action, Cut)}
    assert apart == {frozenset({"s2"}), frozenset({"s2", *spares[1:]})}
    for one in drawn:
        gone = [a for a in one if not isinstance(a, Write | Propose) and "s2" in hosts_of(a)]
        assert min(action.at_ms for action in gone) == 7_000


def test_departures_happen_near_the_failure_of_a_queen() -> None:
    near = [
        action.at_ms
        for seed in range(60)
        for action in motions(Rng(seed), HOSTS, (), 60, [20_000])
        if isinstance(action, Leave) or (isinstance(action, Propose) and action.action == "expel")
    ]
    assert near
    assert all(20_000 <= at < 34_000 for at in near)


@pytest.mark.parametrize(("members", "most"), [(1, 0), (2, 0), (3, 1), (4, 1), (5, 1), (7, 2), (10, 3)])
def test_hostile_and_frail_hosts_leave_a_quorum(members: int, most: int) -> None:
    hosts = [f"s{number}" for number in range(1, members + 1)]
    drawn = [few(Rng(seed), hosts, members) for seed in range(40)]
    assert {len(groups["hostile"]) + len(groups["frail"]) for groups in drawn} == {most}
    assert {len(groups["hostile"]) for groups in drawn} == (set(range(most + 1)) if members > 3 else {0})
    assert not any(set(groups["hostile"]) & set(groups["frail"]) for groups in drawn)


@pytest.mark.long
def test_no_disk_loses_a_vote_under_the_majority_quorum_rule() -> None:
    """With majority quorums, no disk is lost or rolled back. Two majorities may share only one queen, so one
    forgotten vote would void all guarantees.
    """
    for govern, robbed in ((True, False), (False, True)):
        scenarios = [generate(seed, 3, govern=govern) for seed in range(60)]
        faults = {action.fault for one in scenarios for action in one.actions if isinstance(action, Disk)}
        assert (faults >= {DiskFault.LOST, DiskFault.ROLLBACK}, DiskFault.BIT_ROT in faults) == (robbed, True)


@pytest.mark.long
@pytest.mark.parametrize("swarms", [3, 4, 7])
def test_the_core_of_a_governed_federation_can_decide(swarms: int) -> None:
    for seed in range(1, 15):
        world = World(Scenario(seed=seed, swarms=swarms, govern=True))
        world.hosts["s2"].rotten = True
        core = core_of(world)
        assert world.quorate(core)
        assert world.quorate([host for host in core if host.name != "s2"])


def test_nobody_is_healed_where_no_quorum_is_left() -> None:
    world = World(Scenario(seed=1, swarms=4, govern=True))
    world.hosts["s1"].byzantine = world.hosts["s2"].rotten = True
    assert core_of(world) == []


ONE = '{"seed": 1, "swarms": 3, "actions": [%s]}'
GARBAGE: dict[str, tuple[str, str]] = {
    "nothing": ("", "truncated"),
    "no JSON": ("seed: 1", "malformed"),
    "bytes": ("\udcff\udcfe", "malformed"),
    "a list": ("[]", "object"),
    "no seed": ('{"swarms": 3}', "seed"),
    "too many swarms": ('{"seed": 1, "swarms": 2001}', "swarms: must be between 1 and 2000, got 2001"),
    "no swarm": ('{"seed": 1, "swarms": 0}', "2000, got 0"),
    "a time below nothing": ('{"seed": 1, "swarms": 3, "settle_s": -1}', "settle_s"),
    "an unknown field": ('{"seed": 1, "swarms": 3, "sed": 2}', "sed"),
    "another format": ('{"seed": 1, "swarms": 3, "format": 2}', "format"),
    "an unknown action": (ONE % '{"do": "explode", "at_ms": 1}', "explode"),
    "an action without a time": (ONE % '{"do": "start", "host": "s1"}', "at_ms"),
    "an action with a field too many": (ONE % '{"do": "start", "at_ms": 1, "host": "s1", "other": "s2"}', "other"),
    "a host that is none": (ONE % '{"do": "start", "at_ms": 1, "host": "s4"}', "unknown host 's4'"),
    "a time before the start": (ONE % '{"do": "start", "at_ms": -1, "host": "s1"}', "at_ms"),
    "a rate above one": (ONE % '{"do": "lie", "at_ms": 1, "host": "s1", "rate": 2, "for_ms": 1}', "rate"),
    "an action that nobody can decide": (
        ONE % '{"do": "propose", "at_ms": 1, "host": "s1", "action": "dance"}',
        "unknown action 'dance'",
    ),
    "a proposal about nobody": (
        ONE % '{"do": "propose", "at_ms": 1, "host": "s1", "action": "expel", "other": "s7"}',
        "unknown host 's7'",
    ),
    "a handover by one who keeps it": ('{"seed": 1, "swarms": 3, "handover": true}', "require govern to be true"),
    "a creator that is late": (
        '{"seed": 1, "swarms": 3, "govern": true, "late": ["s1"]}',
        "`late` cannot include s1",
    ),
    "three backups of one queen": (
        '{"seed": 1, "swarms": 3, "govern": true, "backups": ["s2", "s2", "s2"]}',
        "at most 2 backups",
    ),
    "a second backup that is none": (
        ONE.replace('"swarms": 3', '"swarms": 3, "govern": true, "backups": ["s2"]')
        % '{"do": "start", "at_ms": 1, "host": "s2c"}',
        "unknown host 's2c'",
    ),
    "a word of another table": (ONE % '{"do": "crash", "at_ms": 1, "host": "s1", "leaves": "dust"}', "dust"),
}


@pytest.mark.parametrize("name", GARBAGE)
def test_invalid_scenario_file_is_a_usage_error(name: str) -> None:
    text, said = GARBAGE[name]
    with pytest.raises(UsageError, match="invalid scenario") as refused:
        load(text.encode(errors="surrogateescape"))
    assert said in str(refused.value)
