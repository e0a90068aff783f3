"""`backup add` chooses the place of a backup in the order of taking over, and says whether it is ready."""

from __future__ import annotations

import pytest

from bootstrap.identity.backup_request import Request
from bootstrap.identity.backups import named
from frontends.cli.maintenance.backups import copy_text

FEDERATION, SWARM, KEY = bytes(32), bytes(16), bytes(32)


@pytest.mark.parametrize(("peer", "asked", "rank"), [("first", None, 0), ("first", 5, 5), ("new", None, 2)])
def test_a_renewed_backup_keeps_its_rank_and_a_new_one_comes_last(peer, asked, rank):
    backups = [
        {"peer_id": one, "key": KEY.hex(), "rank": place, "expires_ms": 1}
        for place, one in enumerate(("first", "second"))
    ]
    row = {"swarm": "alpha", "swarm_id": SWARM.hex(), "backups": backups}
    request = Request(federation=FEDERATION, swarm=SWARM, name="alpha", peer=peer, key=KEY)
    found = {one.peer: (one.rank, one.not_after_ms) for one in named(row, FEDERATION.hex(), request, asked, 9)}
    assert found == {"first": (0, 1), "second": (1, 1), peer: (rank, 9)}


@pytest.mark.parametrize(("state", "is_ready"), [("linked", True), ("connecting", False), ("copying", False)])
def test_only_a_backup_that_could_take_over_is_up_to_date(state, is_ready):
    copy = {"state": state, "changes": 0, "behind_s": 0, "missing_directories": 0}
    assert ("up to date" in copy_text(copy)) == is_ready
