"""A long-absent node and a late joiner catch up by state sync, and then continue."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import pytest

from bootstrap.client.verify import verify
from bootstrap.home.home import read_genesis
from tests.support.forking import AVAILABLE, forked
from tests.support.processes import Federation, Home, agree

pytestmark = [pytest.mark.processes, pytest.mark.skipif(not AVAILABLE, reason="only forks take a prelude")]

NAMES = ("alpha", "beta", "gamma")
CHECKPOINT_EVERY, LEAP_FROM = 10, 25  # a tenth of the usual numbers of blocks
SMALL = f"""
import functools, bootstrap.daemon.daemon as daemon
daemon.NodeConfig = functools.partial(daemon.NodeConfig, checkpoint_every={CHECKPOINT_EVERY}, leap_from={LEAP_FROM})
"""


def decide(home: Home, until_height: int) -> None:
    """Make decisions up to `until_height`. Use the control socket, since commands would take minutes."""
    number = 0
    while home.call("status")["height"] < until_height:
        for _ in range(8):
            number += 1
            details = {"kind": "task", "target": f"t{number}", "priority": "high"}
            home.call(
                "propose",
                {
                    "subject": "PRIORITY_CHANGE",
                    "action": "set_priority",
                    "details": details,
                    "deadline_s": 60,
                    "wait": True,
                },
            )


def test_absent_node_and_late_joiner_catch_up_from_a_checkpoint(tmp_path: Path) -> None:
    with Federation(tmp_path, partial(forked, prelude=SMALL)) as federation:
        alpha, _, gamma = federation.govern(*NAMES, default="approve")
        gamma.stop()
        decide(alpha, alpha.status()["height"] + LEAP_FROM + 2 * CHECKPOINT_EVERY)
        gamma.run()
        late = federation.home("delta").init()
        late.configure(govern=True, voting={"default": "approve"})
        late.cli("join", alpha.invite())
        late.run()
        height = alpha.call("status")["height"]
        for home in (gamma, late):
            home.wait_until(lambda status: status["height"] >= height, "the height of the others")
            assert home.call("status")["counters"]["leaps"] == 1, "not every block was replayed"
        late.wait_until(lambda status: status["consensus"]["voting"], "a vote of its own")
        told = late.propose("--wait", target="last").json
        for home in (alpha, gamma):
            agree([home, late])
            assert [*home.decisions().items()] == [*late.decisions().items()], "to the last one that is remembered"
        genesis = tmp_path / "genesis"
        alpha.cli("federation", "genesis", "--out", str(genesis))
        assert verify((json.dumps(told, ensure_ascii=False) + "\n").encode(), read_genesis(genesis)).document == told
        assert len(told["proof"]) < told["height"], "state sync skips most of the chain"
        gamma.kill()
        gamma.run()
        gamma.wait_until(lambda status: status["lifecycle"] == "OPERATIONAL", "gamma, by what is on its disk")
        assert gamma.call("status")["height"] >= height
