"""A town from an image goes on exactly as one that formed itself, and shares nothing with others."""

from __future__ import annotations

import pytest

from mesh.protocol.commands import MemoryPut, Success
from tests.support.images import Memory
from tests.support.small_swarms import Town
from tests.support.small_world import Disk
from wire.time import SECOND


def life(*, formed_itself: bool, monkeypatch: pytest.MonkeyPatch) -> tuple[int, list[Disk]]:
    monkeypatch.setattr(Memory, "wanted", not formed_itself)
    town = Town("alpha", "beta", "gamma", seed=77)
    alpha = town["alpha"]
    town.form()
    assert isinstance(town.world.ask(alpha, MemoryPut(key="plan", value=b"1")), Success)
    town.world.crash(town["beta"])
    town.world.run(20 * SECOND)
    town.world.start(town["beta"])
    town.settle()
    return town.world.now, [host.disk for host in town.hosts.values()]


def test_a_town_from_an_image_lives_as_if_it_had_formed(monkeypatch: pytest.MonkeyPatch) -> None:
    known = len(Memory.images)
    lives = [life(formed_itself=formed, monkeypatch=monkeypatch) for formed in (True, False, False, False)]
    assert len(Memory.images) == known + 1
    assert all(one == lives[0] for one in lives)


def test_what_a_test_sees_of_the_forming_is_not_taken_from_an_image() -> None:
    seen = []
    for _ in range(2):
        town = Town("alpha", "beta", seed=78)
        town.world.tamper = lambda host, peer, send: seen.append(host.name) or send.message  # type: ignore[func-returns-value]
        before = len(seen)
        town.form()
        assert len(seen) > before
