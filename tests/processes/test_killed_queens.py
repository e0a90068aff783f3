"""Queens are killed in turn during decisions. None votes twice, and no decision changes.

Four real nodes decide continuously. Each round kills one once its journal has grown by a random number of bytes, so
that the kill follows a different record each time. It restarts at once, and the next round does not wait for it.
Votes are saved before they are sent, so the journals hold every vote that any node has received.
"""

from __future__ import annotations

import threading
from pathlib import Path
from random import Random

import pytest

from tests.support.polls import PATIENCE_S, VoteRecords, journal
from tests.support.processes import Federation, Home, agree

pytestmark = pytest.mark.processes

NAMES = ("alpha", "beta", "gamma", "delta")
MOST_BYTES = 4_000  # journal growth between a proposal and the kill: about one decision


def grown(home: Home, since: int, by: int) -> bool:
    return sum(map(len, journal(home))) >= since + by


@pytest.mark.parametrize("kills", [4, pytest.param(200, marks=pytest.mark.soak)])
@pytest.mark.covered_by(
    "tests/processes/test_crashed_queens.py::test_federation_recovers_from_each_crash_point",
    "tests/unit/consensus/test_killed_replicas.py"
    "::test_a_replica_killed_after_any_effect_resumes_without_contradicting_itself",
)
def test_kills_never_cause_a_double_vote_or_a_lost_decision(kills: int, tmp_path: Path) -> None:
    chance, polls = Random(kills), VoteRecords()
    with Federation(tmp_path) as federation:
        homes = federation.govern(*NAMES, default="approve")
        ports = {home.name: home.addresses()[0].split("/p2p/")[0] for home in homes}
        for number in range(kills):
            victim, asked = homes[number % 4], homes[(number + 1) % 4]
            before, bytes_more = sum(map(len, journal(victim))), 1 + chance.randrange(MOST_BYTES)
            asking = threading.Thread(target=polls.ask, args=(asked, number))
            asking.start()
            while asking.is_alive() and not grown(victim, before, bytes_more):
                asking.join(0.002)
            victim.kill()
            polls.read(victim)
            victim.run(listen=[ports[victim.name]])
            asking.join(PATIENCE_S)
            assert len(polls.acknowledged) == number + 1, f"nobody decided in round {number}\n{asked.log()}"
        homes[(kills - 1) % 4].wait_ready()
        agree(homes, PATIENCE_S)
        assert {one["status"] for one in polls.acknowledged} == {"APPROVED"}
        for home in homes:
            polls.check(home)
    assert len({place[0] for place in polls.said}) == len(NAMES)
    assert len(polls.said) > 2 * kills
