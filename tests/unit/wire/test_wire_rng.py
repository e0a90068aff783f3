"""Seeded random streams are the same in every process, and independent of each other."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.code.sources import ROOT
from wire.rng import Rng

DRAW = """
from wire.rng import Rng
rng = Rng(7)
print(rng.random(), rng.uniform(2, 3), rng.randbelow(1000), rng.bytes(4).hex(), rng.choice("abc"))
print(rng.sample(range(50), 5), rng.shuffled("abcdef"), rng.split("x").split("y").bytes(8).hex())
"""


def drawn(hash_seed: str) -> str:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)}
    return subprocess.check_output([sys.executable, "-c", DRAW], env=environment, text=True)


def test_another_process_draws_the_same_values() -> None:
    assert drawn("1") == drawn("2")


def test_the_stream_of_a_seed_never_changes() -> None:
    """A seed's random stream must never change, because failing runs are stored only as their seeds."""
    assert Rng(7).bytes(8).hex() == Rng(b"7").bytes(8).hex() == "dee1454940ce250e"
    assert Rng(7).split("probe").bytes(8).hex() == "e92779b379afbfd6"


def test_splitting_a_stream_does_not_advance_it() -> None:
    split, unsplit = Rng(7), Rng(7)
    split.split("probe")
    assert split.bytes(8) == unsplit.bytes(8)


def test_streams_differ_for_different_names_paths_and_seeds() -> None:
    root = Rng(7)
    streams = [root, root.split("a"), root.split("b"), root.split("a").split("b"), root.split("a/b"), Rng(8)]
    assert len({stream.bytes(16) for stream in streams}) == len(streams)


def test_random_values_stay_within_their_bounds() -> None:
    rng = Rng(7)
    assert all(0 <= rng.random() < 1 for _ in range(200))
    assert all(2 <= rng.uniform(2, 3) <= 3 for _ in range(200))
    assert {rng.randbelow(3) for _ in range(200)} == {0, 1, 2}
    assert {rng.choice("abc") for _ in range(200)} == set("abc")
    assert [len(rng.bytes(count)) for count in (0, 1, 33)] == [0, 1, 33]


@pytest.mark.parametrize("count", [0, 1, 3, 6, 9])
def test_a_sample_has_no_duplicates(count: int) -> None:
    drawn = Rng(7).sample("abcdef", count)
    assert len(drawn) == len(set(drawn)) == min(count, 6)


def test_shuffling_loses_nothing_and_changes_the_order() -> None:
    items = list(range(20))
    shuffled = Rng(7).shuffled(items)
    assert sorted(shuffled) == items == list(range(20))
    assert shuffled != items
