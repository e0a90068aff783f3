"""A fleet's nodes count only live voters towards their health, and report how many more voters can fail."""

from __future__ import annotations

from tests.simulation.test_fleet import Fleet


def stop(fleet: Fleet, *names: str) -> None:
    for name in names:
        fleet.crashed(fleet.hosts[name], "stopped")


def test_health_and_failure_tolerance_count_only_the_voters_that_are_online() -> None:
    fleet = Fleet(5, expect=3, founders=3)
    fleet.settle(*fleet.hosts)

    def seen(name: str) -> tuple[str, int]:
        status = fleet.status(name)
        return status["lifecycle"], status["quorum"]["failure_tolerance"]

    assert seen("s1") == seen("s4") == ("OPERATIONAL", 1)
    stop(fleet, "s3")
    fleet.until(lambda: seen("s1") == seen("s4") == ("OPERATIONAL", 0))
    stop(fleet, "s2")
    fleet.until(lambda: seen("s1") == seen("s4") == ("RECOVERING", 0))
    stop(fleet, "s1", "s5")
    fleet.up("s5")
    fleet.wait(20)
    assert (seen("s4"), seen("s5")) == (("RECOVERING", 0), ("SYNCING", 0))
    assert fleet.status("s4")["waiting_for"] == ["s1", "s2", "s3"]
    fleet.up("s1", "s2", "s3")
    fleet.until(lambda: all(seen(name) == ("OPERATIONAL", 1) for name in fleet.hosts))
