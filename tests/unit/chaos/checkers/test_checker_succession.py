"""The checker of lost queens (succession), with valid and violating traces."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from chaos.checkers.federation.succession import WITHIN, Succession, awaited
from chaos.scenarios.scenario import Scenario
from consensus.membership import MemberState
from mesh.protocol.config import PROFILES, ProfileName
from mesh.protocol.lifecycle import Lifecycle
from tests.support.hand_made import CheckerHarness, Is, Steps
from tests.support.hand_made_votes import Keeps, mind
from tests.support.outcomes import mentions
from wire.time import SECOND

CORE = ("s1", "s3", "s4", "s2b")
LAN = WITHIN[ProfileName.LAN]
NOBODY = "s2 lost its queen, and after 13.0 s no backup took over"


class Palace(CheckerHarness):
    """A harness in which the queen of s2 is down, while its backup and the other members are connected."""

    def __init__(self, profile: ProfileName = ProfileName.LAN) -> None:
        super().__init__(Succession, Scenario(seed=1, swarms=4, govern=True, backups=("s2",), profile=profile))
        self.chain = self.world.ledger.chain
        self.member = self.chain.member(self.world.hosts["s2"].home.swarm)
        self.queen = self.world.hosts["s2"]
        self.queen.process = None
        self.cut = False
        self.world.core = [self.world.hosts[name] for name in CORE]
        links: Any = SimpleNamespace(linked=lambda one, other: not self.cut)
        self.world.links = links
        self.stands(MemberState.ACTIVE)

    def stands(self, state: MemberState, queen: str = "s2", eligible: tuple[str, ...] = ("s2b",)) -> None:
        """Set the state and the queen of s2 on the chain."""
        host = self.world.hosts[queen]
        stand_in = SimpleNamespace(
            swarm=host.home.swarm,
            name="s2",
            state=state,
            peer=host.peer,
            queen_key=host.home.queen.public,
            backups=self.member.backups if self.member else (),
            eligible=SimpleNamespace(peers=[self.world.hosts[name].peer for name in eligible]),
            term=1 + (queen != "s2"),
        )
        known = self.chain.member
        self.chain.member = lambda swarm: stand_in if swarm == host.home.swarm else known(swarm)  # type: ignore[assignment,method-assign,return-value]

    def after(self, seconds: float) -> list[str]:
        """Let this much time pass, and run one step."""
        self.world.now += round(seconds * SECOND)
        self.checker.every = 1  # type: ignore[misc]
        return self.play(Steps("s1", {}))


@pytest.fixture
def palace() -> Palace:
    return Palace()


def test_no_takeover_is_expected_without_an_eligible_backup(palace: Palace) -> None:
    palace.stands(MemberState.ACTIVE, eligible=())
    assert palace.after(0) == palace.after(100) == []


def test_a_timely_failover_is_not_reported(palace: Palace) -> None:
    assert palace.after(0) == palace.after(LAN.fenced / SECOND) == []
    palace.stands(MemberState.TAKING_OVER, "s2b")
    assert palace.after((LAN.active - LAN.fenced) / SECOND) == []
    palace.stands(MemberState.ACTIVE, "s2b")
    assert palace.after(100) == []


def test_a_missing_takeover_is_reported(palace: Palace) -> None:
    palace.after(0)
    assert palace.after(13) == [NOBODY]


def test_a_successor_that_does_not_become_active_is_reported(palace: Palace) -> None:
    palace.after(0)
    palace.stands(MemberState.TAKING_OVER, "s2b")
    assert palace.after(20) == []
    (violation,) = palace.after(1)
    assert mentions(violation, "s2", "21.0 s", "not ACTIVE")


@pytest.mark.parametrize("state", [MemberState.SUSPENDED, MemberState.TAKING_OVER])
def test_a_suspended_queen_and_one_that_is_taking_over_also_need_a_successor(
    palace: Palace, state: MemberState
) -> None:
    palace.stands(state)
    palace.after(0)
    assert palace.after(13) == [NOBODY]


@pytest.mark.parametrize("state", [MemberState.QUARANTINED, MemberState.EXPELLED, MemberState.LEFT])
def test_a_queen_without_a_vote_needs_no_successor(palace: Palace, state: MemberState) -> None:
    palace.stands(state)
    palace.after(0)
    assert palace.after(100) == []


def test_a_queen_is_not_lost_while_its_twin_responds(palace: Palace) -> None:
    twin = palace.world.add_host(palace.queen.home, "s2'")
    twin.process = palace.world.hosts["s1"].process
    palace.after(0)
    assert palace.after(100) == []
    twin.process = None
    assert palace.after(1) == []
    assert palace.after(13) == [NOBODY]


def test_the_time_limit_runs_only_while_the_core_is_connected(palace: Palace) -> None:
    palace.after(0)
    palace.cut = True
    assert palace.after(100) == []
    palace.cut = False
    assert palace.after(1) == palace.after(12) == []
    assert palace.after(1) == [NOBODY]


def test_the_time_limit_runs_only_while_the_core_is_operational_and_its_clocks_agree(palace: Palace) -> None:
    palace.actors["s3"].lifecycle = Lifecycle.SYNCING
    palace.after(0)
    assert palace.after(100) == []
    palace.actors["s3"].lifecycle = Lifecycle.OPERATIONAL
    hosts = palace.world.hosts
    hosts["s4"].clocks.wall_offset_ms = -100_000_000
    assert palace.after(100) == []
    hosts["s4"].clocks.wall_offset_ms = 0
    assert palace.after(1) == []
    assert palace.after(13) == [NOBODY]


@pytest.mark.parametrize(
    "plight",
    [Is("s3", robbed=True), Is("s3", rotten=True), Is("s2b", byzantine=True), Is("s2b", rotten=True)],
    ids=["no quorum", "no sound quorum", "no honest backup", "no sound backup"],
)
def test_no_failover_is_expected_where_none_is_possible(palace: Palace, plight: Is) -> None:
    palace.play(plight)
    assert awaited(palace.world, palace.world.core) == []


def test_no_failover_is_expected_for_a_healed_or_running_queen(palace: Palace) -> None:
    assert [one.name for one in awaited(palace.world, palace.world.core)] == ["s2"]
    assert awaited(palace.world, [*palace.world.core, palace.queen]) == []
    palace.boot(palace.queen)
    assert awaited(palace.world, palace.world.core) == []


def test_failed_views_extend_the_time_limit(palace: Palace) -> None:
    change = mind("s1").view_change(1, palace.chain.height, palace.chain.head_hash)
    palace.play(Keeps("s1", change), Keeps("s1", change))
    palace.after(0)
    assert palace.after(12 + 21) == [], "three views of 1, 2 and 4 s are ones of 4, 8 and 16 s then"
    assert palace.after(1) != []


@pytest.mark.parametrize("profile", ProfileName)
def test_the_time_limits_exceed_the_timeouts_of_each_profile(profile: ProfileName) -> None:
    timing, bound = PROFILES[profile], WITHIN[profile]
    suspected = timing.probe * (timing.missed_probes + 1)
    assert suspected < bound.fenced
    assert suspected + timing.guard_of(4) < bound.active
