"""No result is lost on real nodes: not by kill -9 during a batch, and not by an upgrade."""

from __future__ import annotations

import json
import random
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count, takewhile
from pathlib import Path
from threading import Event

import pytest

import zenmesh
from benchmarks.lending import ECHO
from tests.support.archives import extract
from tests.support.processes import Federation, Home

pytestmark = pytest.mark.processes

POOL = {"type": "echo", "mode": "lines", "command": [sys.executable, "-c", ECHO, "0"], "count": 2}
EARLIER = Path(__file__).parents[1] / "support" / "home_with_tasks"


def all_rows(home: Home) -> Iterator[dict]:
    page = home.call("task/list")
    yield from page["tasks"]
    while page["next"] is not None:
        page = home.call("task/list", {"before": page["next"]})
        yield from page["tasks"]


@pytest.mark.parametrize("kills", [2, pytest.param(20, marks=pytest.mark.soak)])
def test_each_batch_result_is_delivered_once_despite_kills(tmp_path: Path, kills: int) -> None:
    rng, enough = random.Random(kills), Event()
    with Federation(tmp_path) as federation, ThreadPoolExecutor(1) as thread:
        homes = federation.form("alpha", "beta", agents={"beta": POOL}, limits={"journal_mib": 1})
        alpha, addresses = homes[0], [home.addresses()[0].partition("/p2p/")[0] for home in homes]
        alpha.wait_until(lambda status: alpha.call("agents")["offers"], "agents are offered")
        with zenmesh.connect(alpha.directory) as node:
            inputs = takewhile(lambda number: not enough.is_set(), count())
            mapping = thread.submit(list, node.map("echo", inputs, timeout=120 * kills))
            try:
                for kill in range(kills):
                    goal = alpha.status()["work"]["tasks_done"] + rng.randrange(10, 300)
                    alpha.wait_until(
                        lambda status, goal=goal: status["work"]["tasks_done"] > goal, "more results", 60
                    )
                    homes[kill % 2].kill()
                    homes[kill % 2].run(listen=[addresses[kill % 2]]).wait_ready()
            finally:
                enough.set()
            results = mapping.result()
        assert results == list(range(len(results))) == sorted(row["result"] for row in all_rows(alpha))


def test_a_home_from_before_the_archive_opens_with_all_its_tasks(tmp_path: Path) -> None:
    expected = json.loads((EARLIER / "tasks.json").read_text())
    extract(EARLIER / "home.tar.gz", tmp_path)
    with Federation(tmp_path) as federation:
        home = federation.home("alpha")
        for directory in (home.directory, home.directory / "keys"):
            directory.chmod(0o700)
        home.run().wait_until(lambda status: status["work"]["tasks_done"] == 5, "the open tasks are done")
        assert home.call("task/rm", {"type": "none"})["removed"] == 0  # returns once all ended tasks are archived
        home.kill()
        home.run().wait_until(lambda status: True, "it answers")
        for old, new in zip(expected, all_rows(home), strict=True):
            if old["ended_ms"] is None:
                assert (new["id"], new["result"]) == (old["id"], old["key"])
            else:
                assert {name: new[name] for name in old} == old
        again = home.call("task/submit", {"type": "echo", "key": "first", "input": "first"})
        assert (again["id"], again["warnings"]) == (expected[0]["id"], [])
