"""Hand-written scenarios of governed federations, with forgotten, doubled, late and conflicting votes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from chaos.checkers.consensus.statements import VOTES, sent_statement
from chaos.scenarios.actions import (
    AnyAction,
    Crash,
    Cut,
    Detail,
    Disk,
    DiskFault,
    Leave,
    Propose,
    Start,
    Stop,
    Twin,
    Write,
)
from chaos.scenarios.scenario import Scenario
from chaos.simulator.process import Process
from chaos.simulator.rules import Rules
from chaos.simulator.runner import Report, run
from chaos.simulator.trace import Kind
from chaos.simulator.world import World
from mesh.protocol.effects import Effect, RecordKind
from mesh.storage.store import Doubt, Recovered
from tests.support.cases import in_soak

Vote = tuple[int, str, str, int]  # at, host, kind, height


def propose(at_ms: int, host: str, number: int) -> Propose:
    details: dict[str, Detail] = {
        "kind": "task", "target": f"t{number}", "priority": "high"
    }  # fmt: skip
    return Propose(at_ms=at_ms, host=host, action="set_priority", details=details)


def story(*actions: AnyAction, swarms: int = 4, **fields: object) -> Scenario:
    """A short scenario of a governed federation. All faults heal at the end."""
    ordered = tuple(sorted(actions, key=lambda action: action.at_ms))
    everyone = tuple(f"s{number}" for number in range(1, swarms + 1))
    told = {"faults_s": 30, "core": everyone, "govern": True, **fields}
    return Scenario(name="story", seed=1, swarms=swarms, actions=ordered, **told)  # type: ignore[arg-type]


@contextmanager
def witnessed(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[list[Vote], list[World]]]:
    """Record every vote that a host sends, and the world."""
    votes: list[Vote] = []
    worlds: list[World] = []
    release = World.release

    def heard(world: World, process: Process, effect: Effect) -> None:
        said = sent_statement(effect)
        if said is not None and said.kind in VOTES:
            votes.append((world.now, process.host.name, said.kind.name, said.height))
        if world not in worlds:
            worlds.append(world)
        release(world, process, effect)

    monkeypatch.setattr(World, "release", heard)
    yield votes, worlds


def held(report: Report) -> None:
    assert report.violation is None
    assert report.settled is not None


def heights(world: World) -> set[int]:
    return {host.process.node.context.chain.height for host in world.hosts.values() if host.process is not None}


AGAIN = (Crash(at_ms=13_000, host="s2"), Start(at_ms=14_000, host="s2"))
# The case with a further restart makes the same assertions.
NO_RESTART = pytest.param(
    (),
    marks=pytest.mark.covered_by(
        "tests/simulation/test_governed_scenarios.py"
        "::test_a_queen_that_forgot_its_votes_abstains_until_the_next_epoch",
        "tests/simulation/test_governed_scenarios.py"
        "::test_a_queen_that_is_shown_a_vote_that_it_does_not_know_abstains_until_the_next_epoch",
        "tests/simulation/test_governed_scenarios.py::test_a_clean_shutdown_does_not_prove_that_no_vote_was_lost",
        "tests/unit/protocol/governance/test_vote_recovery.py"
        "::test_an_unknown_own_vote_makes_a_queen_abstain_and_is_reported_once",
    ),
)


@pytest.mark.parametrize("restarts", [NO_RESTART, AGAIN], ids=["once", "and starts again"])
def test_a_queen_that_forgot_its_votes_abstains_until_the_next_epoch(
    restarts: tuple[AnyAction, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The queen's disk is rolled back by two decisions. The others' copies of its log reveal this only once. At the
    second start its log is complete again, and it must still remember that votes may be missing."""
    amnesia = story(
        *restarts,
        Crash(at_ms=2_000, host="s2"),
        Start(at_ms=3_000, host="s2"),
        Write(at_ms=6_000, host="s2", key="plan"),
        propose(7_000, "s1", 1),
        propose(8_000, "s3", 2),
        Crash(at_ms=9_000, host="s2"),
        Disk(at_ms=9_001, host="s2", fault=DiskFault.ROLLBACK),
        Start(at_ms=10_000, host="s2"),
        propose(16_000, "s1", 3),
        propose(20_000, "s2", 4),
        Propose(at_ms=22_000, host="s1", action="set_weight", other="s3", details={"weight": 2}),
        propose(24_000, "s2", 5),
    )
    with witnessed(monkeypatch) as (votes, worlds):
        held(run(amnesia))
    before = {height for at, host, _, height in votes if host == "s2" and at < 9_000_000}
    after = {height for at, host, _, height in votes if host == "s2" and at > 10_000_000}
    assert (before, after) == ({8, 9}, {13})
    assert heights(worlds[0]) == {13}


def taken_back(*actions: AnyAction) -> Scenario:
    """Return a scenario in which a partition stops decisions, and a disk rollback loses only the votes of s2."""
    return story(
        Crash(at_ms=2_000, host="s2"),
        Start(at_ms=3_000, host="s2"),
        Cut(at_ms=5_500, sources=("s3", "s4"), targets=("s1", "s2"), for_ms=8_000),
        propose(5_600, "s1", 1),
        Crash(at_ms=12_000, host="s2"),
        Disk(at_ms=12_001, host="s2", fault=DiskFault.ROLLBACK),
        Start(at_ms=13_000, host="s2"),
        *actions,
    )


@pytest.mark.parametrize("restarts", [NO_RESTART, (Crash(at_ms=15_000, host="s2"), Start(at_ms=15_500, host="s2"))])
def test_a_queen_that_is_shown_a_vote_that_it_does_not_know_abstains_until_the_next_epoch(
    restarts: tuple[AnyAction, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The queen's disk looks complete, but others have its view changes. It signs no more for that height or view."""
    amnesia = taken_back(
        *restarts,
        propose(16_000, "s1", 2),
        Propose(at_ms=22_000, host="s1", action="set_weight", other="s3", details={"weight": 2}),
        propose(25_000, "s2", 3),
    )
    with witnessed(monkeypatch) as (votes, worlds):
        held(run(amnesia))
    after = {height for at, host, _, height in votes if host == "s2" and at > 12_000_000}
    assert (after, heights(worlds[0])) == ({10}, {10})


class Rotted(Rules):
    """Corrupts the votes of a host that stopped cleanly, but not its shutdown marker."""

    def opened(self, found: Recovered) -> Recovered:
        votes = [record for record in found.records if record.kind == RecordKind.VOTE]
        if not found.clean or not votes:
            return found
        others = [record for record in found.records if record not in votes]
        return replace(found, records=others, doubt=Doubt.DAMAGE)


@pytest.mark.parametrize("restarts", [NO_RESTART, AGAIN], ids=["once", "and starts again"])
def test_a_clean_shutdown_does_not_prove_that_no_vote_was_lost(
    restarts: tuple[AnyAction, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The shutdown marker names only the last write to the node's own log. Votes may still be lost."""
    tired = story(
        *restarts,
        propose(6_000, "s1", 1),
        Stop(at_ms=9_000, host="s2"),
        Start(at_ms=10_000, host="s2"),
        propose(16_000, "s1", 2),
        propose(18_000, "s2", 3),
        Propose(at_ms=20_000, host="s1", action="set_weight", other="s3", details={"weight": 2}),
        propose(23_000, "s2", 4),
    )
    with witnessed(monkeypatch) as (votes, worlds):
        held(run(tired, rules=Rotted))
    before = {height for at, host, _, height in votes if host == "s2" and at < 9_000_000}
    after = {height for at, host, _, height in votes if host == "s2" and at > 10_000_000}
    assert (before, after) == ({8}, {12})
    assert heights(worlds[0]) == {12}


class CutShort(Rules):
    """Truncates the last write at every start, like an unreported power cut or disk corruption."""

    torn = True

    def opened(self, found: Recovered) -> Recovered:
        return replace(found, clean=False, cut=True, torn=self.torn, doubt=Doubt.TAIL)


class Rotten(CutShort):
    torn = False


COVERED_SIZE = pytest.mark.covered_by(
    "tests/simulation/test_governed_scenarios.py::test_all_nodes_recover_from_a_power_cut_during_writes",
)


@pytest.mark.parametrize(("rules", "decided"), [(CutShort, 1), (Rotten, 0)])
@pytest.mark.parametrize("swarms", [3, pytest.param(4, marks=COVERED_SIZE)])
def test_all_nodes_recover_from_a_power_cut_during_writes(
    swarms: int, rules: type[Rules], decided: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A queen keeps voting after a torn write, because a vote that was not fully written was never sent.

    If queens abstained instead, a power cut at all nodes would stop all voting for good.
    """
    with witnessed(monkeypatch) as (_, worlds):
        held(run(story(propose(5_000, "s1", 1), swarms=swarms), rules=rules))
    world = worlds[0]
    assert {height - world.colony.verified.height for height in heights(world)} == {decided}


def test_leader_with_a_twin_cannot_cause_conflicting_decisions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two processes have the first leader's key. Each reaches some of the others, and both propose at each height."""
    lead = leader(World(story()))
    one, other, third = (host for host in ("s1", "s2", "s3", "s4") if host != lead)
    scenario = story(
        Cut(at_ms=5_000, sources=(lead, one), targets=(other, third), for_ms=9_000),
        Twin(at_ms=5_001, host=lead),
        Cut(at_ms=5_002, sources=(lead, one), targets=(f"{lead}'",), for_ms=9_000),
        *(propose(9_400 + 200 * number, host, number) for number, host in enumerate((lead, f"{lead}'") * 4)),
        *(propose(16_000 + 500 * number, host, 20 + number) for number, host in enumerate((one, other, third) * 4)),
        core=(one, other, third),
    )
    with witnessed(monkeypatch) as (votes, _):
        held(run(scenario))
    proposed = [(host, height) for _, host, kind, height in votes if kind == "PRE_PREPARE"]
    both = {height for host, height in proposed if host == lead} & {h for host, h in proposed if host == f"{lead}'"}
    assert both


def leader(world: World) -> str:
    voters = world.ledger.chain.validators()
    return world.owner(voters.leader(0, world.ledger.height + 1).swarm).name


def test_membership_changes_during_a_view_change_break_no_invariant() -> None:
    """The first leader goes down. The next block, in another view, admits a member. A later block removes one."""
    first = leader(World(story(swarms=6, late=("s6",))))
    others = [host for host in ("s1", "s2", "s3", "s4", "s5") if host != first]
    scenario = story(
        Crash(at_ms=5_000, host=first),
        Propose(at_ms=5_001, host=others[0], action="admit", other="s6"),
        Propose(at_ms=5_002, host=others[1], action="expel", other=others[2], details={"reason": "it is time"}),
        Leave(at_ms=9_000, host=others[3]),
        Start(at_ms=20_000, host=first),
        swarms=6,
        late=("s6",),
    )
    report = run(scenario, keep=True)
    held(report)
    records = [record for record in report.trace.records if record.kind is Kind.NODE]
    assert any("step=view_entered" in str(record.values[1]) for record in records)


def test_a_leader_is_expelled_at_its_own_height() -> None:
    first = leader(World(story(swarms=5)))
    others = [host for host in ("s1", "s2", "s3", "s4", "s5") if host != first]
    scenario = story(
        *(propose(5_000 + 40 * number, others[number % 4], number) for number in range(50)),
        Propose(at_ms=6_000, host=first, action="expel", other=first, details={"reason": "it asks for it"}),
        swarms=5,
    )
    held(run(scenario))


COVERED_DECISIONS = pytest.mark.covered_by(
    "tests/simulation/test_governed_scenarios.py::test_all_nodes_continue_after_the_governance_transfer",
)


@pytest.mark.parametrize("handover", [pytest.param(False, marks=COVERED_DECISIONS), True])
def test_all_nodes_continue_after_the_governance_transfer(handover: bool) -> None:
    with_all = story(*(propose(4_000 + 500 * n, f"s{1 + n % 4}", n) for n in range(8)), handover=handover)
    held(run(with_all))


COVERED_EXPIRY = pytest.mark.covered_by(
    "tests/simulation/test_governed_scenarios.py::test_certificates_end_while_queens_decide",
    "tests/unit/protocol/governance/test_certificates_end.py"
    "::test_an_expiry_is_recorded_once_and_the_root_key_restores_the_vote",
)


@pytest.mark.parametrize(
    ("ends", "expired"),
    [
        pytest.param({"s4": 3}, 1, marks=COVERED_EXPIRY),
        ({"s1": 2, "s2": 3, "s3": 3, "s4": 4}, 1),
        ({"s1": 4, "s2": 5, "s3": 5, "s5": 6, "s7": 7}, 2),
    ],
    ids=["one of four", "all of four", "five of seven"],
)
def test_certificates_end_while_queens_decide(
    ends: dict[str, int], expired: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Certificates expire, and queens lose the right to vote while a quorum remains. The rest keep deciding."""
    size = 7 if "s7" in ends else 4
    motions = [propose(2_000 + 3_000 * number, f"s{1 + number % size}", number) for number in range(8)]
    scenario = story(*motions, swarms=size, expire_s=tuple(ends.items()))
    with witnessed(monkeypatch) as (_, worlds):
        held(run(scenario))
    (world,) = worlds
    chains = [host.process.node.context.chain for host in world.hosts.values() if host.process is not None]
    assert {len(chain.validators()) for chain in chains} == {size - expired}
    assert {chain.validators().total for chain in chains} == {size}
    assert min(len(chain.standing.outcomes) for chain in chains) >= 6, "all but what the expired proposed too late"


@pytest.mark.covered_by(
    "tests/unit/protocol/discovery/test_state_sync.py::test_a_long_absent_node_uses_state_sync_and_votes_again",
    "tests/unit/protocol/discovery/test_state_sync.py"
    "::test_a_synced_node_keeps_its_state_after_a_restart_and_serves_state_sync",
)
@pytest.mark.parametrize("every", [4, *in_soak(10)])
def test_a_host_that_was_away_syncs_to_the_decided_state(every: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """One host is down most of the time, and another loses its disk. The checkers verify that both reach the replayed
    state.
    """
    motions = [propose(1_500 + 900 * number, f"s{1 + number % 2}", number) for number in range(30)]
    down = Crash(at_ms=2_000, host="s4"), Start(at_ms=29_000, host="s4")
    again = Crash(at_ms=30_000, host="s4"), Start(at_ms=31_000, host="s4")
    scenario = story(*motions, *down, *again, faults_s=35, checkpoint_every=every)
    with witnessed(monkeypatch) as (_, worlds):
        report = run(scenario)
        held(report)
    (world,) = worlds
    chain = world.hosts["s4"].process.node.context.chain  # type: ignore[union-attr]
    assert chain.first > world.colony.verified.height
    assert heights(world) == {chain.height}


COVERED_RELAYING = pytest.mark.covered_by(
    "tests/simulation/test_governed_scenarios.py::test_unreachable_members_decide_through_relaying_members",
)


@pytest.mark.parametrize(
    "gone", [pytest.param((), marks=COVERED_RELAYING), ("s2",)], ids=["all live", "one of two carriers goes away"]
)
def test_unreachable_members_decide_through_relaying_members(
    gone: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    closed = tuple(f"s{number}" for number in range(3, 7))
    crashes = [Crash(at_ms=8_000, host=host) for host in gone]
    core = tuple(f"s{number}" for number in range(1, 7) if f"s{number}" not in gone)
    hidden = story(propose(5_000, "s3", 1), *crashes, propose(15_000, "s6", 2), swarms=6, closed=closed, core=core)
    with witnessed(monkeypatch) as (_, worlds):
        held(run(hidden))
    assert {len(worlds[0].hosts[name].process.node.context.chain.standing.outcomes) for name in core} == {2}
