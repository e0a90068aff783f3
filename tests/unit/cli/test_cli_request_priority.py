"""`zenmesh request` with `--priority` and `--wait`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.borrower import pool, sim_of
from tests.support.commands import serving_sim


@pytest.mark.long
def test_request_accepts_priority_and_wait_options(tmp_path: Path) -> None:
    sim, _ = sim_of({"beta": (pool(),)}, "alpha", "beta")
    with serving_sim(sim, tmp_path, "alpha") as (alpha,):
        assert (
            alpha.json("request", "indexer", "--priority", "high", "--for", "20s")["leases"][0]["priority"] == "high"
        )
        assert "busy" in alpha("request", "indexer").error(6)
        assert len(alpha.json("request", "indexer", "--wait", "5m")["leases"]) == 1  # once the first lease has ended
        assert "expected one of" in alpha("request", "indexer", "--priority", "urgent").error(2)
        assert "cannot be used with" in alpha("request", "indexer", "--priority", "high", "--dry-run").error(2)
