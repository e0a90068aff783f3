"""Follows the manual's procedure for recovering a fleet, after a lost quorum and after restoring every voter."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.processes.test_rolling_replacement import check, destroy, start_empty, wait_ready
from tests.support.fleets import fleet, one_federation
from tests.support.processes import agree

pytestmark = [pytest.mark.netns, pytest.mark.processes]

VOTER = "--expect", "3", "--autopilot"


@pytest.mark.parametrize("disaster", ["restored", pytest.param("lost quorum", marks=pytest.mark.soak)])
def test_fleet_is_recovered_with_its_shared_memory_and_workers(tmp_path: Path, disaster: str) -> None:
    with fleet(tmp_path, 4) as machines:
        worker, *voters = machines.homes
        founder = voters[0]
        for home in voters:
            start_empty(machines, home, *VOTER)
        start_empty(machines, worker)
        old = one_federation(machines.homes, voters=3)
        worker.put("own", 1)
        for home in machines.homes:
            home.call("shared/increment", {"key": "count", "by": 5, "id": home.name})
            home.call("shared/add", {"key": "set", "element": home.name})
        agree(machines.homes)

        if disaster == "restored":
            for home in voters:
                home.stop()
                home.cli("home", "export", str(tmp_path / f"{home.name}.tar"), "--with-root-key")
                shutil.rmtree(home.directory)
            for home in voters:
                home.cli("home", "restore", str(tmp_path / f"{home.name}.tar"))
                home.cli("recover", "--new-term")
                machines.up(home, *VOTER)
            for home in machines.homes:
                home.wait_until(lambda status: "needs_recovery" in status, "the advice to recover")
        else:
            for home in voters[1:]:
                destroy(home)
        worker.call("shared/put", {"key": "value", "value": "newer than the archives"})
        agree(machines.homes if disaster == "restored" else [worker, founder])
        for home in worker, founder:
            home.wait_until(lambda status: "decide" not in status["quorum"]["can"], "no quorum")
            home.wait_until(lambda _, home=home: check(home, "/healthz") == 503, "unhealthy")

        created = founder.cli("federation", "create", "--abandon", "--name", "second").json
        assert [created["recovery"][kind] for kind in ("values", "sets", "counters")] == [1, 1, 1]
        assert founder.cli("federation", "create", "--abandon", "--name", "second").json == created
        status = worker.wait_until(lambda status: "zenmesh join" in str(status["warnings"]), "the join command")
        assert status["federation_id"] == old

        founder.cli("federation", "secret", str(machines.secret), "--replace", "--recovery")
        for home in voters[1:] if disaster == "lost quorum" else ():
            start_empty(machines, home, *VOTER)
        for home in machines.homes:
            home.wait_until(lambda status: status["federation_id"] == created["federation_id"], "moved", 120)
        one_federation(machines.homes, voters=3)
        worker.call("shared/increment", {"key": "count", "by": 5, "id": "m2"})  # a retry
        agree(machines.homes)
        for home in machines.homes:
            wait_ready(home)
            shared = [home.call("shared/get", {"key": key})["value"] for key in ("count", "set", "value")]
            assert shared == [20, ["m0", "m1", "m2", "m3"], "newer than the archives"]
            assert home.get("own") == {"m0": 1}
