"""A real queen is killed at each crash point of the write-ahead table.

Four nodes decide and write. The first to reach the crash point kills itself, either before the record's fsync or
before any dependent message is sent (`tests.support.crashing_node`). The others continue, and it restarts and votes
again. No node equivocates, and every log has all acknowledged data.
"""

from __future__ import annotations

import signal
import statistics
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest

from tests.support.crashing_node import CrashPoint, Moment
from tests.support.polls import PATIENCE_S, VoteRecords
from tests.support.processes import Federation, Home, Status, agree, patiently
from tests.support.write_ahead import ROWS
from wire.errors import ZenmeshError

pytestmark = pytest.mark.processes

NAMES = ("alpha", "beta", "gamma", "delta")
SILENT = ("VIEW_CHANGE", "NEW_VIEW")  # these are only sent if the leader hangs


class Cluster:
    """Four nodes that the test kills at crash points, with a record of their votes and decisions."""

    def __init__(self, federation: Federation, crash_point: CrashPoint) -> None:
        self.crash_point = crash_point
        self.polls = VoteRecords()
        self.homes = federation.govern(*NAMES, default="approve")
        self.ports = {home.name: home.addresses()[0].split("/p2p/")[0] for home in self.homes}

    def start(self, home: Home) -> None:
        home.run(listen=[self.ports[home.name]])

    def leader(self) -> Home:
        """Return the leader that most nodes follow. One that has just restarted may be behind, or alone in a view."""
        agree(self.homes, PATIENCE_S)
        name = statistics.mode(home.status()["consensus"]["leader"] for home in self.homes)
        return next(home for home in self.homes if home.name == name)

    @contextmanager
    def silent(self, row: str) -> Iterator[Home | None]:
        """Pause the leader, if this crash point needs that."""
        who = self.leader() if row in SILENT else None
        if who is not None:
            who.pause()
        try:
            yield who
        finally:
            if who is not None:
                who.resume()

    def victim(self) -> Home | None:
        return next((home for home in self.homes if home.process and home.process.poll() is not None), None)

    def strike(self, row: str, moment: Moment) -> None:
        """Let one node die at the crash point, and restart it."""
        with self.silent(row) as hangs:
            self.crash_point.strike(row, moment)
            asked = next(home for home in self.homes if home is not hangs)
            number = len(self.polls.acknowledged)
            asking = threading.Thread(target=self.polls.ask, args=(asked, number))
            asking.start()
            self._wait_for_death(row)
        victim = self.victim()
        assert victim is not None, f"nobody came by: {row}"
        assert victim.process is not None
        assert victim.process.returncode == -signal.SIGKILL, victim.log()
        assert not self.crash_point.pending
        self.polls.read(victim)
        self.start(victim)
        asking.join(PATIENCE_S)
        assert len(self.polls.acknowledged) == number + 1, f"nobody decided\n{asked.log()}"

    def _wait_for_death(self, row: str) -> None:
        for _ in patiently(PATIENCE_S):
            if self.victim() is not None:
                return
            if row == "BATCH":
                with suppress(ZenmeshError, OSError):  # the node that is asked may be the one that dies
                    self.homes[0].put("plan", row)
            elif row == "refutation":
                self._accuse_one()

    def _accuse_one(self) -> None:
        """Pause a node that neither leads nor proposes until it is accused. Resume it before its links close."""
        witness, *others = self.homes
        leads = self.leader()
        hangs = next(home for home in others if home is not leads)
        hangs.pause()
        witness.wait_until(lambda status: _accused(status, hangs), "an accusation", PATIENCE_S)
        hangs.resume()
        witness.wait_until(
            lambda status: self.victim() or not _accused(status, hangs), "its death, or its answer", PATIENCE_S
        )


def _all_in_reach(status: Status) -> bool:
    return bool(status["lifecycle"] == "OPERATIONAL" and status["quorum"]["weight"] == len(NAMES))


def _accused(status: Status, home: Home) -> bool:
    return any(row["health"]["accused_by"] for row in status["members"] if row["swarm"] == home.name)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("crashed")
    crash_point = CrashPoint(directory / "doom")
    with Federation(directory, crash_point.launch) as federation:
        yield Cluster(federation, crash_point)


SIMULATED = pytest.mark.covered_by(
    "tests/processes/test_crashed_queens.py::test_federation_recovers_from_each_crash_point",
    "tests/simulation/test_crash_points.py::test_a_power_cut_at_each_crash_point_breaks_no_invariant",
)


@pytest.mark.parametrize(
    "row", [row if row in ("COMMIT", "BATCH") else pytest.param(row, marks=SIMULATED) for row in ROWS]
)
def test_federation_recovers_from_each_crash_point(row: str, cluster: Cluster) -> None:
    for moment in Moment:
        cluster.strike(row, moment)
        for home in cluster.homes:
            home.wait_until(_all_in_reach, "all four in reach", PATIENCE_S)
    agree(cluster.homes, PATIENCE_S)
    for home in cluster.homes:
        cluster.polls.check(home)
    assert {one["status"] for one in cluster.polls.acknowledged} == {"APPROVED"}
