"""The same seed gives the same effects, in any process and with any PYTHONHASHSEED."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.code.scenario import CODE, digest_of_a_life
from tests.code.sources import ROOT

HASH_SEEDS = ("0", "4242")


def in_a_process(hash_seed: str, *arguments: str) -> tuple[int, str]:
    """Run the scenario in a new interpreter. Return the number of effects and their digest."""
    ran = subprocess.run(
        [sys.executable, "-m", "tests.code.scenario", *arguments],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        cwd=ROOT,
        capture_output=True,
        text=True,
    )
    assert ran.returncode == 0, ran.stderr
    effects, digest, code = ran.stdout.split()
    assert code == CODE, "the sources were edited while the tests ran: nothing can be said about one history"
    return int(effects), digest


def test_a_seed_has_one_history() -> None:
    effects, digest = digest_of_a_life(1)
    assert effects > 500
    assert {in_a_process(hash_seed, "1") for hash_seed in HASH_SEEDS} == {(effects, digest)}
    assert digest_of_a_life(2) != (effects, digest)


def test_hash_order_that_reaches_a_node_is_seen() -> None:
    assert len({in_a_process(hash_seed, "1", "--planted") for hash_seed in HASH_SEEDS}) > 1
